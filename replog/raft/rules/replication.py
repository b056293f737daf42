"""The leader's outgoing appends, heartbeats and snapshots, and the commit rule (paper 5.3, 7).

`flush` runs once per `Ready`, so a batch of proposals reaches each follower in one message, as far
as its `Progress` allows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from replog.raft.events import ProgressChanged
from replog.raft.log import OWN_ENTRY_BYTES
from replog.raft.messages import AppendEntries, EntryRange, Heartbeat, InstallSnapshot
from replog.raft.progress import PROBE, REPLICATE, Progress
from replog.raft.quorum import majority_index
from replog.raft.ready import EntriesToWrite
from replog.raft.rules import lease, read_index
from replog.raft.state import State
from replog.types import INDEX_MAX, EntryKind, Index, Membership

LARGE_BATCH_ENTRIES: Final = 256
"""Applying more entries than this takes longer than a round trip."""
PROBE_BYTES_MAX: Final = 4096


def append_own_entry(state: State, kind: EntryKind, membership: Membership | None) -> Index:
    """Append an entry that the leader makes itself. The replica encodes it."""
    index = state.log.append(1, state.term, OWN_ENTRY_BYTES)
    state.entries.append(
        EntriesToWrite(
            first_index=index,
            last_index=index,
            terms=((index, state.term),),
            frames=None,
            kind=kind,
            membership=membership,
        )
    )
    state.sends_wanted = True
    return index


def flush(state: State) -> None:
    """Send each follower the entries that it may receive, or else a commit index that it wants."""
    state.sends_wanted = False
    if read_index.wants_round(state):
        broadcast_heartbeat(state, state.reads.thrifty_peers)
    log = state.log
    last, committed = log.last_index, log.committed_index
    announce = state.config.announce_commit_immediately
    for peer in state.peers.values():
        if peer.state is REPLICATE:
            if peer.is_spared and not peer.wants_commit:
                continue
            end = min(peer.last_wanted, last)
            if peer.next_index <= end:
                while peer.next_index <= end and not window_is_full(state, peer) and send_append(state, peer, end):
                    pass
            elif committed > peer.commit_sent and (announce or peer.wants_commit):
                send_append(state, peer, 0)
        elif peer.state is PROBE and not peer.paused:
            send_probe(state, peer, min(last, peer.last_wanted))


def send_probe(state: State, peer: Progress, end: Index) -> None:
    """Send a probe. It may be rejected or repeated, so it carries only a small backlog."""
    log, first = state.log, peer.next_index
    is_large = log.first_index <= first <= end and log.size_bytes(first, end) > PROBE_BYTES_MAX
    send_append(state, peer, 0 if is_large else end)


def window_is_full(state: State, peer: Progress) -> bool:
    """Whether the follower's send window is exhausted."""
    config = state.config
    return (
        len(peer.in_flight) >= config.in_flight_messages_max
        or peer.in_flight_bytes >= peer.window_bytes
        or peer.in_flight_bytes >= config.in_flight_bytes_max
    )


def announce_commit(state: State) -> None:
    """Send the commit index to the followers that no append has carried it to, or soon will.

    After a large batch another is likely to follow, and would have to wait while the follower
    applies. So the announcement is deferred by one tick, unless the follower has waiters.
    """
    committed = state.log.committed_index
    for peer in state.peers.values():
        if (
            peer.state is REPLICATE
            and committed > peer.commit_sent
            and peer.next_index > min(state.log.last_index, peer.last_wanted)
        ):
            is_large = committed - peer.commit_sent > LARGE_BATCH_ENTRIES
            if is_large and not peer.wants_commit and peer.commit_held <= peer.commit_sent:
                peer.commit_held = committed
            else:
                send_append(state, peer, 0)


def send_append(state: State, peer: Progress, end: Index) -> bool:
    """Send one append with the entries from `next_index` to `end`, within the size limits.

    The append is empty if `end` precedes `next_index`. Returns False if those entries are
    compacted; the follower then gets a snapshot instead.
    """
    log = state.log
    first = peer.next_index
    prev_index = first - 1
    prev_term = log.term_at(prev_index)
    if prev_term is None:
        send_snapshot(state, peer)
        return False
    entries: EntryRange | None = None
    frames: Any = None
    if first <= end:
        # Half the window, so that one append is in flight while the follower syncs the other.
        bytes_max = min(state.config.append_bytes_max, peer.window_bytes // 2)
        entries = range_of(state, first, end, bytes_max)
        if state.entries:
            proposed = state.entries[-1]
            if proposed.first_index == first and proposed.last_index == entries.last_index:
                frames = proposed.frames  # the common case; otherwise the replica fetches them
    state.before_sync.append(
        AppendEntries(
            source=state.node_id,
            target=peer.node,
            term=state.term,
            prev_index=prev_index,
            prev_term=prev_term,
            committed_index=min(log.committed_index, peer.last_wanted),
            entries=entries,
            frames=frames,
        )
    )
    peer.commit_sent = log.committed_index
    if entries is not None:
        peer.sent(entries.last_index, entries.size_bytes)
    elif peer.state is PROBE:
        peer.paused = True
    return True


def range_of(state: State, first: Index, end: Index, bytes_max: int) -> EntryRange:
    """The range from `first` to `end`, within the size limits. Followers in step share it."""
    cached, entries_max = state.last_range, state.config.append_entries_max
    if (
        cached is not None
        and cached.first_index == first
        and cached.last_index == end
        and cached.size_bytes <= bytes_max
    ):
        return cached
    log = state.log
    last = log.last_within(first, end, bytes_max, entries_max)
    if cached is not None and cached.first_index == first and cached.last_index == last:
        return cached
    state.last_range = entries = EntryRange(
        first_index=first,
        last_index=last,
        terms=log.runs(first, last),
        size_bytes=log.size_bytes(first, last),
        memberships=state.history.between(first, last),
    )
    return entries


def send_snapshot(state: State, peer: Progress) -> None:
    """The follower needs compacted entries: let the replica stream it a snapshot (paper 7)."""
    meta = state.snapshot
    assert meta is not None, "a log that does not begin at 1 has a snapshot before it"
    if not is_active(state, peer):
        # Do not send a large snapshot to an unresponsive follower; wait for a heartbeat reply.
        peer.become_probe(peer.next_index)
        peer.paused = True
        return
    change_progress(state, peer, "needs compacted entries", snapshot_index=meta.index)
    state.snapshots_to_send.append(
        InstallSnapshot(
            source=state.node_id,
            target=peer.node,
            term=state.term,
            meta=meta,
            committed_index=state.log.committed_index,
        )
    )


def broadcast_heartbeat(state: State, only: Sequence[Progress] = ()) -> None:
    """Start a round: send a heartbeat to all followers, or to those in `only`.

    The commit index is capped at each follower's match index, so that it can commit without a log
    check.
    """
    number = read_index.begin_round(state)
    waives_lease = lease.waive_unless_used(state)
    committed = state.log.committed_index
    newest = committed if not only and state.committed_in_term else 0
    freshness = state.freshness
    if newest and state.now_ticks is not None:
        freshness.begun(state.term, number, state.now_ticks, newest)
    for peer in only or state.peers.values():
        known = min(peer.match_index, committed)
        if known >= peer.last_wanted and not peer.removal_round:
            peer.removal_round = number
        state.before_sync.append(
            Heartbeat(
                source=state.node_id,
                target=peer.node,
                term=state.term,
                committed_index=known,
                round=number,
                confirmed_round=freshness.confirmed_round if newest else 0,
                newest_index=newest,
                echo=peer.clock,
                waives_lease=waives_lease,
            )
        )
    if not only:
        state.heartbeat_elapsed = 0
        read_index.confirm(state)  # the leader alone may be a quorum


def is_active(state: State, peer: Progress) -> bool:
    """Whether the follower was heard from within the minimum election timeout."""
    return state.ticks - peer.active_at_tick < state.config.election_timeout_ticks_min


def quorum_is_active(state: State, within_ticks: int | None = None, *, or_busy: bool = False) -> bool:
    """Whether a majority of each half, counting this node, was heard from `within_ticks`.

    The default is the minimum election timeout. With `or_busy`, busy followers count too:
    they commit nothing for now, but another leader would fare no better.
    """
    since = state.ticks - (within_ticks or state.config.election_timeout_ticks_min)
    for voters, peers in (
        (state.membership.voters, state.voter_peers),
        (state.membership.voters_outgoing, state.voter_peers_outgoing),
    ):
        active = sum(1 for peer in peers if peer.active_at_tick > since or (or_busy and peer.busy_at_tick > since))
        active += state.node_id in voters
        if voters and active < len(voters) // 2 + 1:
            return False
    return True


def maybe_commit(state: State) -> bool:
    """Commit the highest durable index of a quorum, if it is of our term (paper 5.4.2).

    The leader counts only its own durable entries.
    """
    log = state.log
    persisted = log.persisted_index
    membership = state.membership
    match = [peer.match_index for peer in state.voter_peers]
    if state.node_id in membership.voters:
        match.append(persisted)
    index = majority_index(match)
    if membership.voters_outgoing:
        match = [peer.match_index for peer in state.voter_peers_outgoing]
        if state.node_id in membership.voters_outgoing:
            match.append(persisted)
        index = min(index, majority_index(match))
    if persisted < index < INDEX_MAX and state.config.async_appends:
        # Raft would allow a quorum of followers alone. But the repair of a corrupt log relies on a
        # leader's disk having all that it has committed (`replog.replica.repair.rebuild`).
        index = persisted
    if index <= log.committed_index or index == INDEX_MAX or log.term_at(index) != state.term:
        return False
    return state.commit_to(index)


def change_progress(
    state: State,
    peer: Progress,
    reason: str,
    *,
    replicate: bool = False,
    probe_from: Index = 0,
    snapshot_index: Index = 0,
) -> None:
    """Change a follower's replication state, and emit the event.

    The new state is PROBE unless `replicate` or `snapshot_index` is given.
    """
    if replicate:
        peer.become_replicate()
    elif snapshot_index:
        peer.become_snapshot(snapshot_index)
    else:
        peer.become_probe(probe_from or None)
    state.sends_wanted = True
    state.events.append(
        ProgressChanged(
            peer=peer.node,
            state=peer.state.value,
            match_index=peer.match_index,
            next_index=peer.next_index,
            reason=reason,
        )
    )
