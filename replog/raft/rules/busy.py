"""Busy is not dead: a peer that is known to be working counts as present, although it is silent.

The driver learns this outside the protocol (`replog.node.driver.pulses`). Like the report that a
peer is down, it changes only timers. It raises no term, acknowledges no entry and answers no
heartbeat round, so no commit, read or lease ever depends on it.
"""

from __future__ import annotations

from replog.raft.rules import failover
from replog.raft.rules.election import request_votes
from replog.raft.rules.follower import follow_leader
from replog.raft.state import State
from replog.types import NodeId, Role, Term


def on_peer_busy(state: State, node: NodeId, term: Term, leader: NodeId) -> None:
    """See `RaftCore.peer_busy`."""
    if term != state.term:
        return
    if leader == node and state.leader in (None, node):
        follow_leader(state, node)
        for forwarded in state.reads.forwarded.values():
            forwarded.excused_ticks = forwarded.age_ticks
    elif leader == state.node_id and state.role is Role.CANDIDATE:
        wait_for_slow_voter(state)
    elif leader == state.node_id and node in state.peers:
        state.peers[node].busy_at_tick = state.ticks


def wait_for_slow_voter(state: State) -> None:
    """A voter is still persisting its vote for this candidate, so restart the election timers.

    Otherwise a disk that needs longer for a vote than the election timeout could never help to
    elect a leader. Those that have voted already restart theirs when they are asked again.
    """
    state.election_elapsed = 0
    failover.postpone(state)
    request_votes(state, [node for node, granted in state.votes.items() if granted and node != state.node_id])
