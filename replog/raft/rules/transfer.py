"""Leadership transfer (thesis 3.10).

1. The leader stops accepting proposals, and brings the target up to date.
2. It sends the target `TimeoutNow`.
3. The transfer ends when this node learns of the next leader. After an election timeout, the leader
   aborts it and resumes.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from replog.errors import MembershipRefused, Unavailable, UnknownNode
from replog.raft.events import TransferEnded
from replog.raft.messages import TimeoutNow
from replog.raft.progress import PROBE, Progress
from replog.raft.rules import thrifty
from replog.raft.rules.replication import is_active
from replog.raft.rules.roles import HANDED_OVER, step_down
from replog.raft.state import State
from replog.types import NodeId, Role


def ask(state: State, target: NodeId | None) -> None:
    """See `RaftCore.transfer_leadership`."""
    membership = state.membership
    if target is None:
        target = best_target(state)
        if target is None:
            raise Unavailable("cannot transfer leadership: no other voter is reachable")
    if target not in membership.nodes:
        raise UnknownNode(target, membership.nodes)
    if target not in membership.voters:
        raise MembershipRefused(f"{target} is not a voter, so it cannot lead")
    if target == state.node_id and state.transfer_target is not None:
        end(state, succeeded=False, reason=f"{target} was asked to stay")
    if target == state.node_id or target == state.transfer_target:
        return
    start(state, target)


def preference(state: State, node: NodeId) -> int:
    """See `RaftCore.preference`."""
    return -2 if node in state.stuck_voters else state.priorities.get(node, 0)


def best_target(state: State, among: Collection[NodeId] | None = None) -> NodeId | None:
    """See `RaftCore.successor`."""
    peers = [peer for peer in state.voter_peers if (among is None or peer.node in among) and is_active(state, peer)]
    best = max(peers, key=lambda peer: (preference(state, peer.node), peer.match_index), default=None)
    return best.node if best is not None else None


def abdicate(state: State, among: Sequence[NodeId]) -> TimeoutNow | None:
    """See `RaftCore.abdicate`.

    It cannot wait for the target to catch up, so only a voter with the longest log is sure to win.
    """
    peers = [peer for peer in state.voter_peers if (peer.node in among if among else is_active(state, peer))]
    best = max(peers, key=lambda peer: (peer.match_index, preference(state, peer.node)), default=None)
    if best is None:
        return None
    state.timeout_now_sent = True
    return TimeoutNow(source=state.node_id, target=best.node, term=state.term)


def start(state: State, target: NodeId) -> None:
    if state.transfer_target is not None:
        end(state, succeeded=False, reason=f"another transfer, to {target}")
    state.transfer_target = target
    thrifty.append_to_all(state)
    state.transfer_asked_tick = state.ticks
    peer = state.peers[target]
    if peer.state is PROBE:
        peer.paused = False
    state.sends_wanted = True
    on_match(state, peer)


def on_match(state: State, peer: Progress) -> None:
    """Send `TimeoutNow` if the target has the whole log.

    It is repeated on each heartbeat reply, in case it was lost.
    """
    if state.transfer_target != peer.node or peer.match_index != state.log.last_index:
        return
    if _is_syncing(state):
        return  # this leader is about to commit those entries, and can still answer their callers
    state.timeout_now_sent = True
    state.before_sync.append(TimeoutNow(source=state.node_id, target=peer.node, term=state.term))


def _is_syncing(state: State) -> bool:
    return state.config.async_appends and state.log.persisted_index < state.log.last_index


def tick(state: State) -> bool:
    """Give up a transfer that takes longer than an election timeout.

    A leader that is no voter any more steps down then. Returns whether it did.
    """
    if state.transfer_target is not None and _is_syncing(state):
        state.transfer_asked_tick = state.ticks  # the wait for the leader's own disk does not count
    if (
        state.transfer_target is None
        or state.ticks - state.transfer_asked_tick < state.config.election_timeout_ticks_min
    ):
        return False
    end(state, succeeded=False, reason="not completed within an election timeout")
    if must_go(state):
        step_down(state, state.term, None, HANDED_OVER)
        return True
    return False


def must_go(state: State) -> bool:
    """Whether a committed membership excludes this leader from the voters (thesis 4.2.2)."""
    return not state.is_voter and state.history.index <= state.log.committed_index


def on_leader_known(state: State, leader: NodeId) -> None:
    """This node does not lead any more, and knows who does: the transfer is over."""
    target = state.transfer_target
    if target is not None and state.role is not Role.LEADER:
        end(state, succeeded=leader == target, reason=f"{leader} leads term {state.term}")


def end(state: State, *, succeeded: bool, reason: str) -> None:
    target = state.transfer_target
    assert target is not None
    state.transfer_target = None
    state.events.append(TransferEnded(target=target, succeeded=succeeded, reason=reason))
