"""The leader: taking office, ticks, and replies from followers (paper 5.3, 5.4, 8; thesis 6.2).

Sending is in `replog.raft.rules.replication`.
"""

from __future__ import annotations

from replog.errors import MalformedMessage
from replog.raft.messages import AppendEntriesReply, HeartbeatReply
from replog.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from replog.raft.rules import read_index, reconfiguration, replication, thrifty, transfer
from replog.raft.rules.replication import (
    announce_commit,
    append_own_entry,
    broadcast_heartbeat,
    change_progress,
    maybe_commit,
    quorum_is_active,
    send_append,
    window_is_full,
)
from replog.raft.rules.roles import DISK_STALLED, ELECTION_WON, QUORUM_LOST, become, step_down
from replog.raft.state import NOTHING, State
from replog.types import EntryKind, Index, NodeId, Role


def become_leader(state: State) -> None:
    """Become the leader, and append a no-op entry.

    Committing it commits all earlier entries, and proves that the commit index is current (paper
    8).
    """
    become(state, Role.LEADER, state.term, state.node_id, ELECTION_WON)
    next_index = state.log.last_index + 1
    for node in state.membership.nodes:
        if node != state.node_id:
            state.peers[node] = Progress(node, next_index, state.ticks)
    reconfiguration.index_voters(state)
    reconfiguration.report_last_removals(state)
    if state.transfer_target is not None:
        transfer.end(state, succeeded=False, reason="elected again")
    append_own_entry(state, EntryKind.NO_OP, None)
    state.leaderless_ticks = 0
    state.quiet_ticks_left = state.lease_ticks_left = 0
    state.promised = NOTHING  # its voters had nothing that this log lacks


def after_commit(state: State) -> None:
    """The leader has raised the commit index."""
    reconfiguration.after_commit(state)
    thrifty.on_commit(state)
    if state.reads.waiting:
        state.sends_wanted = True


def flush(state: State) -> None:
    """Send what the followers may receive now.

    Runs once per `Ready`, after all inputs, because a later input can revoke what an earlier one
    allowed.
    """
    replication.flush(state)
    reconfiguration.hand_over(state)
    if state.sends_wanted and state.role is Role.LEADER:
        replication.flush(state)


def on_persisted(state: State) -> None:
    """The leader's own durable index advanced. It counts like any other voter's."""
    if maybe_commit(state):
        after_commit(state)
    if state.transfer_target in state.peers and state.config.async_appends:
        transfer.on_match(state, state.peers[state.transfer_target])


def tick(state: State) -> None:
    config = state.config
    if config.check_quorum and not quorum_is_active(state, or_busy=True):
        step_down(state, state.term, None, QUORUM_LOST)
        return
    if state.log.handed_index > state.log.persisted_index and not config.async_appends:
        state.persist_waiting_ticks += 1
        if on_stalled_disk(state):
            return
    if transfer.tick(state):
        return
    reconfiguration.tick(state)
    if not config.announce_commit_immediately:
        announce_commit(state)
    state.heartbeat_elapsed += 1
    thrifty.tick(state)
    if state.heartbeat_elapsed >= config.heartbeat_ticks:
        broadcast_heartbeat(state)


def on_stalled_disk(state: State) -> bool:
    """Give up leadership if the disk has stalled. Returns whether the leader stepped down.

    It starts a transfer after one election timeout, and steps down after two.
    """
    limit = state.config.election_timeout_ticks_min
    if state.persist_waiting_ticks >= 2 * limit:
        step_down(state, state.term, None, DISK_STALLED)
        return True
    if state.persist_waiting_ticks == limit:
        best = transfer.best_target(state)
        if best is not None:
            transfer.start(state, best)
    return False


# -- replies -------------------------------------------------------------------------------------


def on_append_reply(state: State, message: AppendEntriesReply) -> None:
    peer = state.peers.get(message.source)
    if peer is None:
        state.ignore(message, "not a member")
        return
    match_index = message.match_index
    if match_index > state.log.last_index:
        raise MalformedMessage(
            f"{message.source} acknowledges {match_index}, but the leader's log ends at {state.log.last_index}"
        )
    peer.active_at_tick = state.ticks
    peer.wants_commit = message.wants_commit
    if message.rejected_prev_index is not None:
        on_rejected(state, peer, message)
        return

    news = peer.accepted(match_index)
    if peer.state is PROBE:
        if news or match_index == peer.match_index:
            change_progress(state, peer, "accepted", replicate=True)
    elif peer.state is SNAPSHOT:
        if match_index >= state.log.first_index - 1:
            # Our log continues where its log ends, however it got there.
            change_progress(state, peer, "snapshot installed", replicate=True)
        elif match_index >= peer.pending_snapshot:
            change_progress(state, peer, "snapshot installed, but what follows it is compacted")
    peer.may_have_lost_tail = False
    if news:
        if maybe_commit(state):
            after_commit(state)
        transfer.on_match(state, peer)
        reconfiguration.on_match(state, peer)
    # The send window may have opened, or the follower is waiting for the commit index.
    if peer.next_index <= state.log.last_index or peer.lacks_commit(state.log.committed_index):
        state.sends_wanted = True


def on_rejected(state: State, peer: Progress, message: AppendEntriesReply) -> None:
    rejected = message.rejected_prev_index
    assert rejected is not None
    if peer.may_have_lost_tail and peer.state is PROBE and rejected == peer.match_index > message.last_index:
        peer.lost_tail()
    probe_index = message.hint_index
    if message.hint_term > 0:
        # The follower has skipped what cannot match in its log. Now skip what cannot match in ours.
        probe_index = state.log.find_conflict_by_term(message.hint_index, message.hint_term)[0]
    if peer.rejected(rejected, probe_index):
        if peer.state is REPLICATE:
            change_progress(state, peer, f"rejected {rejected}", probe_from=peer.next_index)
        state.sends_wanted = True
    else:
        state.ignore(message, "stale rejection")


def on_heartbeat_reply(state: State, message: HeartbeatReply) -> None:
    peer = state.peers.get(message.source)
    if peer is None:
        state.ignore(message, "not a member")
        return
    if message.round > state.reads.round:
        raise MalformedMessage(
            f"{message.source} answers round {message.round}, but the leader's last was {state.reads.round}"
        )
    peer.active_at_tick = state.ticks
    peer.clock = message.clock
    if message.round > peer.acked_round:
        peer.acked_round = message.round
        read_index.confirm(state)
    if peer.removal_round and message.round >= peer.removal_round:
        reconfiguration.forget_removed(state, peer)
        return
    if state.transfer_target is not None:
        transfer.on_match(state, peer)
    elif peer.match_index == state.log.last_index and peer.state is REPLICATE:
        return  # fully caught up
    if state.config.async_appends:
        # A follower answers every read round during its sync, which is no sign of a lost message.
        if state.ticks < peer.retry_at_tick:
            return
        peer.retry_at_tick = state.ticks + (state.config.heartbeat_ticks + 1) // 2
    wanted = min(state.log.last_index, peer.last_wanted)
    if peer.state is PROBE and peer.paused:
        peer.paused = False  # the probe or its reply may have been lost
        state.sends_wanted = True
    elif (
        peer.state is REPLICATE
        and peer.match_index < wanted
        and (peer.next_index > wanted or window_is_full(state, peer))
    ):
        # Everything is sent but not acknowledged, so a message may have been lost. An empty append
        # is rejected if an append was lost, and otherwise repeats the lost reply.
        send_append(state, peer, 0)


# -- what the replica reports --------------------------------------------------------------------


def on_snapshot_sent(state: State, target: NodeId, index: Index) -> None:
    """See `RaftCore.snapshot_sent`."""
    peer = state.peers.get(target)
    # The replica may have sent a newer snapshot, which it took for this follower.
    if peer is not None and peer.state is SNAPSHOT and peer.pending_snapshot <= index <= state.log.committed_index:
        change_progress(state, peer, "snapshot sent", probe_from=index + 1)
        peer.paused = True


def on_snapshot_replaced(state: State, target: NodeId, index: Index) -> None:
    """See `RaftCore.snapshot_replaced`. If the probe fails, the leader offers its own again."""
    peer = state.peers.get(target)
    if peer is not None and peer.state is SNAPSHOT:
        change_progress(state, peer, "snapshot sent", probe_from=min(index, state.log.last_index) + 1)
        peer.paused = True


def on_snapshot_failed(state: State, target: NodeId) -> None:
    """See `RaftCore.snapshot_failed`."""
    peer = state.peers.get(target)
    if peer is not None and peer.state is SNAPSHOT:
        change_progress(state, peer, "snapshot failed")
        peer.paused = True


def on_connection_lost(state: State, target: NodeId) -> None:
    """See `RaftCore.peer_lost`."""
    state.connection_lost_at[target] = state.ticks
    peer = state.peers.get(target)
    if peer is None:
        return
    peer.may_have_lost_tail = True
    thrifty.ask_all(state)
    # A follower in PROBE stays paused until it answers a heartbeat. Otherwise every probe to a
    # node that is down would be lost immediately, and cause the next one.
    if peer.state is REPLICATE:
        change_progress(state, peer, "connection lost")
