"""Roles and their transition table (paper figure 4; thesis 9.6 and 4.2.1).

::

                 election timeout          pre-vote won            election won
      FOLLOWER ---------------------> PRE_CANDIDATE -----> CANDIDATE -----------> LEADER
         ^  ^                               |                  |                     |
         |  +-- leader known, vote lost ----+------------------+                     |
         +------ higher term, quorum lost, handed over, disk stalled, stepped down --+

A learner is a follower that never campaigns. Only `become` and `follow_membership` change the role,
and only as the table allows.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from replog.raft.events import LeaderChanged, RoleChanged
from replog.raft.rules import read_index
from replog.raft.state import State
from replog.types import NodeId, Role, Term

FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER, LEARNER = (
    Role.FOLLOWER,
    Role.PRE_CANDIDATE,
    Role.CANDIDATE,
    Role.LEADER,
    Role.LEARNER,
)


class TermRule(Enum):
    """A transition's effect on the term. The vote is cleared whenever the term increases."""

    SAME = "same"
    NEXT = "term + 1"
    HIGHER = "any higher"


@dataclass(frozen=True, slots=True, kw_only=True)
class Transition:
    reason: str
    before: Role
    after: Role
    term: TermRule = TermRule.SAME


def _rows(
    reason: str, before: tuple[Role, ...], after: tuple[Role, ...], term: TermRule = TermRule.SAME
) -> list[Transition]:
    return [Transition(reason=reason, before=one, after=other, term=term) for one in before for other in after]


HIGHER_TERM = "higher term"
LEADER_KNOWN = "the leader of this term is known"
ELECTION_TIMEOUT = "election timeout"
LEADER_DOWN = "the leader is down"
LEADER_SILENT = "the leader is silent"
OUTRANKED = "another candidate takes precedence"
CAMPAIGN_ASKED = "campaign asked for"
TRANSFER = "leadership transferred here"
PRE_VOTE_WON = "pre-vote won"
PRE_VOTE_LOST = "pre-vote lost"
ELECTION_WON = "election won"
ELECTION_LOST = "election lost"
QUORUM_LOST = "quorum lost"
HANDED_OVER = "not a voter any more"
DISK_STALLED = "disk stalled"
STEPPED_DOWN = "asked to step down"
MEMBERSHIP = "membership changed"

_NON_LEADING = (FOLLOWER, LEARNER)

TRANSITIONS: tuple[Transition, ...] = (
    *_rows(HIGHER_TERM, (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER), (FOLLOWER,), TermRule.HIGHER),
    *_rows(HIGHER_TERM, (LEARNER, LEADER), (LEARNER,), TermRule.HIGHER),
    *_rows(LEADER_KNOWN, (PRE_CANDIDATE, CANDIDATE), (FOLLOWER,)),
    *_rows(ELECTION_TIMEOUT, (FOLLOWER, PRE_CANDIDATE, CANDIDATE), (PRE_CANDIDATE,)),
    *_rows(ELECTION_TIMEOUT, (FOLLOWER, CANDIDATE), (CANDIDATE,), TermRule.NEXT),
    *_rows(CAMPAIGN_ASKED, (FOLLOWER, PRE_CANDIDATE, CANDIDATE), (PRE_CANDIDATE,)),
    *_rows(CAMPAIGN_ASKED, (FOLLOWER, PRE_CANDIDATE, CANDIDATE), (CANDIDATE,), TermRule.NEXT),
    *_rows(LEADER_DOWN, (FOLLOWER, PRE_CANDIDATE, CANDIDATE), (PRE_CANDIDATE,)),
    *_rows(LEADER_SILENT, (FOLLOWER,), (PRE_CANDIDATE,)),
    *_rows(OUTRANKED, (PRE_CANDIDATE,), (FOLLOWER,)),
    *_rows(TRANSFER, (FOLLOWER,), (CANDIDATE,), TermRule.NEXT),
    *_rows(PRE_VOTE_WON, (PRE_CANDIDATE,), (CANDIDATE,), TermRule.NEXT),
    *_rows(PRE_VOTE_LOST, (PRE_CANDIDATE,), (FOLLOWER,)),
    *_rows(ELECTION_WON, (CANDIDATE,), (LEADER,)),
    *_rows(ELECTION_LOST, (CANDIDATE,), (FOLLOWER,)),
    *_rows(QUORUM_LOST, (LEADER,), _NON_LEADING),
    *_rows(HANDED_OVER, (LEADER,), _NON_LEADING),
    *_rows(DISK_STALLED, (LEADER,), _NON_LEADING),
    *_rows(STEPPED_DOWN, (LEADER,), _NON_LEADING),
    *_rows(STEPPED_DOWN, (PRE_CANDIDATE, CANDIDATE), (FOLLOWER,)),
    *_rows(MEMBERSHIP, (FOLLOWER,), (LEARNER,)),
    *_rows(MEMBERSHIP, (LEARNER,), (FOLLOWER,)),
)
"""All permitted transitions."""

_TABLE = {(row.reason, row.before, row.after): row.term for row in TRANSITIONS}


def non_leading_role(state: State) -> Role:
    """The node's role when it is neither campaigning nor leading.

    A demoted voter becomes a learner only once the demotion is committed, because it may have to
    campaign until then.
    """
    return LEARNER if state.node_id in state.membership.learners and not state.is_elector else FOLLOWER


def become(state: State, role: Role, term: Term, leader: NodeId | None, reason: str) -> None:
    """Take `role` in `term`. Role, term, vote and timers change together, and only here."""
    rule = _TABLE.get((reason, state.role, role))
    assert rule is not None, (reason, state.role, role)
    if rule is TermRule.SAME:
        assert term == state.term
    elif rule is TermRule.NEXT:
        assert term == state.term + 1
    else:
        assert term > state.term

    old_leader, old_term = state.leader, state.term
    was_leader = state.role is LEADER
    if term != state.term:
        state.term = term
        state.vote = None
        state.timeout_now_sent = False
        state.succession_turn = None
    state.role = role
    state.leader = leader
    if leader is not None:
        state.failover = None
    state.votes.clear()
    state.conditional_votes.clear()
    state.heartbeat_elapsed = 0
    state.persist_waiting_ticks = 0
    if reason not in (LEADER_DOWN, LEADER_SILENT, OUTRANKED):  # these must not delay the random timer
        state.election_elapsed = 0
        state.election_timeout = state.draw_timeout()
    if was_leader and role is not LEADER:
        state.peers.clear()
        state.voter_peers = []
        state.voter_peers_outgoing = []
        state.removed_members.clear()
        state.last_range = None
        state.snapshots_to_send = []
    if (leader, term) != (old_leader, old_term):
        read_index.fail_all(state)
    state.events.append(RoleChanged(role=role, term=term, leader=leader, reason=reason))
    if leader != old_leader:
        state.events.append(LeaderChanged(leader=leader, term=term))


def step_down(state: State, term: Term, leader: NodeId | None, reason: str) -> None:
    """Stop campaigning or leading."""
    become(state, non_leading_role(state), term, leader, reason)


def follow_membership(state: State) -> None:
    """Switch between follower and learner when a membership takes effect or is committed."""
    if state.role is not LEARNER and not state.membership.learners:
        return
    role = non_leading_role(state)
    if state.role in _NON_LEADING and state.role is not role:
        before = state.role
        rule = _TABLE.get((MEMBERSHIP, before, role))
        assert rule is TermRule.SAME
        state.role = role
        state.events.append(RoleChanged(role=role, term=state.term, leader=state.leader, reason=MEMBERSHIP))
