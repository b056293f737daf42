"""Busy is not dead: a peer that is known to be working counts as present, although it is silent.

The driver learns this outside the protocol (`replog.node.driver.pulses`). Like the report that a
peer is down, it restarts timers. It raises no term, acknowledges no entry and answers no heartbeat
round, so it never counts towards a quorum. A busy leader only passes on what it has committed.
"""

from __future__ import annotations

from replog.raft.rules import failover
from replog.raft.rules.election import request_votes
from replog.raft.rules.follower import follow_leader
from replog.raft.rules.roles import follow_membership
from replog.raft.state import State
from replog.types import Index, NodeId, Role, Term


def on_peer_busy(state: State, node: NodeId, term: Term, leader: NodeId, committed_index: Index) -> None:
    """See `RaftCore.peer_busy`."""
    if term != state.term:
        return
    if leader == node and state.leader in (None, node):
        follow_leader(state, node)
        for forwarded in state.reads.forwarded.values():
            forwarded.excused_ticks = forwarded.age_ticks
        learn_commit(state, committed_index)
    elif leader == state.node_id and state.role is Role.CANDIDATE:
        wait_for_slow_voter(state)
    elif leader == state.node_id and node in state.peers:
        state.peers[node].busy_at_tick = state.ticks


def learn_commit(state: State, index: Index) -> None:
    """Adopt the commit index of a busy leader, so that all nodes run a slow command side by side.

    No append has matched the logs, and this one may end in entries of a deposed leader. But if its
    entry at `index` is of the current term, it equals the leader's log up to there (paper 5.3).
    """
    if state.log.term_at(index) == state.term and state.commit_to(index):
        follow_membership(state)


def wait_for_slow_voter(state: State) -> None:
    """A voter is still persisting its vote for this candidate, so restart the election timers.

    Otherwise a disk that needs longer for a vote than the election timeout could never help to
    elect a leader. Those that have voted already restart theirs when they are asked again.
    """
    state.election_elapsed = 0
    failover.postpone(state)
    request_votes(state, [node for node, granted in state.votes.items() if granted and node != state.node_id])
