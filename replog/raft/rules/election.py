"""Leader election with pre-vote (paper 5.2, 5.4.1; thesis 9.6, 4.2.3).

A node first runs a pre-vote, which changes no term or vote, and increments its term only if it
could win. A node that has heard from a leader within the minimum election timeout refuses both
kinds of request, unless that leader initiated the election (leader stickiness).
`replog.raft.rules.succession` orders the first attempts after a leader has fallen silent, and
`replog.raft.rules.failover` shortens both waits when the leader is known to be down.

Learners vote when asked. The candidate's membership may already count one as a voter, by an entry
that the learner lacks, and without its vote there might never be a leader.

A node may have lost entries that it acknowledged: recovery truncated its log, or its disk is empty
and a first start cannot be told from data loss. `State.promised` is the last (term, index) that it
may have acknowledged. It grants an ordinary vote only to a log that ends there or later::

    promised (term 2, index 5)     last entry of the candidate's log
    term 3, any index              yes: the leader of term 3 had all earlier commits
    term 2, index 5 or more        yes: it has all that the leader of term 2 sent up to there
    term 2, index 4                it may lack entry 5
    term 1, index 9                it may lack entry 5: its own entry 5 is a different one

A candidate that may lack such entries, but is otherwise up to date, gets a *conditional* vote,
which counts only if every member votes for it. Then no surviving log has an entry that the
candidate lacks, so every committed entry that is still on any disk is preserved (paper 5.4.3, with
"every" for "a majority"). Learners are asked too, because a lost entry may have promoted one. A
conditional vote is persisted like any other, so a term still has at most one leader.

A node with a corrupt log sets `State.lost` in the same way, and `State.lost_required` to withhold
even the conditional vote (`replog.replica.repair.rebuild`).

This cannot save an entry whose every copy is lost. It also fails in one rare case: a node was added
directly as a voter, the number of voters is even, and the half that had the change lost it. So add
nodes as learners first.

`State.promises_restored` makes the node an ordinary voter again once a leader has brought its log
to the promised index, or to an entry of a later term. That leader had all committed entries,
because its term is at least that of any acknowledgement. A founding member with an empty log waits
for an entry of the current leader's term, because its acknowledgements are unknown.
"""

from __future__ import annotations

from collections.abc import Mapping

from replog.raft.events import CampaignStarted
from replog.raft.messages import PreVoteReply, PreVoteRequest, VoteReply, VoteRequest
from replog.raft.quorum import VoteResult, vote_result
from replog.raft.rules import failover, leader, read_index, reconfiguration, succession, transfer
from replog.raft.rules.roles import (
    ELECTION_LOST,
    ELECTION_TIMEOUT,
    LEADER_DOWN,
    LEADER_SILENT,
    OUTRANKED,
    PRE_VOTE_LOST,
    PRE_VOTE_WON,
    become,
    step_down,
)
from replog.raft.state import ANYTHING, State
from replog.types import NodeId, Role

LAST_RESORT_TIMEOUTS = 10
"""Election timeouts without a leader after which a node with lost entries campaigns anyway.

By then, all other nodes may be in the same state.
"""


def is_promotable(state: State) -> bool:
    """Whether the node may campaign now.

    A node that may have lost acknowledged entries defers to the others for `LAST_RESORT_TIMEOUTS`.
    The exceptions are a sole voter, which cannot get them back, and founding members with empty
    logs, which must elect the first leader.
    """
    if not state.is_elector or state.barred_by or (state.log.last_term, state.log.last_index) < state.required:
        return False
    waited = state.leaderless_ticks >= LAST_RESORT_TIMEOUTS * state.election_timeout
    return not state.may_have_lost_entries or state.promised == ANYTHING or state.is_only_voter or waited


def abstains(state: State) -> bool:
    """Whether a lease may still depend on a promise of the previous run (`RaftCore.abstain`)."""
    return state.ticks < state.abstains_until and not state.is_only_voter


def tick(state: State) -> None:
    """Advance a non-leader by one tick."""
    state.election_elapsed += 1
    state.leaderless_ticks += 1
    if state.quiet_ticks_left:
        state.quiet_ticks_left -= 1
    if state.lease_ticks_left:
        state.lease_ticks_left -= 1
    if state.reads.forwarded:
        read_index.tick_follower(state)
    if state.transfer_target is not None and state.election_elapsed >= state.config.election_timeout_ticks_min:
        transfer.end(state, succeeded=False, reason="no leader known after an election timeout")
    succession.tick(state)
    if abstains(state):
        return
    if succession.awaits_turn(state):
        if succession.has_turn(state) and is_promotable(state):
            become_pre_candidate(state, LEADER_SILENT)
    elif state.election_elapsed >= state.election_timeout and is_promotable(state):
        campaign(state, ELECTION_TIMEOUT, pre_vote=state.config.pre_vote)
    elif succession.repeats_request(state):
        request_votes(state, [node for node in whom_to_ask(state) if node not in state.votes])
    elif state.failover is not None:
        failover.tick(state, state.failover)
        campaign_early(state)


def campaign_early(state: State) -> None:
    """Start a pre-vote if the leader is down, and it is this node's turn."""
    if is_promotable(state) and not abstains(state) and failover.take_turn(state):
        become_pre_candidate(state, LEADER_DOWN)


def campaign(state: State, reason: str, *, pre_vote: bool) -> None:
    if pre_vote:
        become_pre_candidate(state, reason)
    else:
        become_candidate(state, reason, transfer=False)


def become_pre_candidate(state: State, reason: str) -> None:
    become(state, Role.PRE_CANDIDATE, state.term, None, reason)
    state.events.append(CampaignStarted(term=state.term + 1, pre_vote=True, reason=reason))
    vote_for_oneself(state)
    if count(state) is VoteResult.WON:
        become_candidate(state, PRE_VOTE_WON, transfer=False)
        return
    request_votes(state, whom_to_ask(state))


def become_candidate(state: State, reason: str, *, transfer: bool) -> None:
    """Increment the term and vote for ourselves. Both are durable before requests are sent."""
    become(state, Role.CANDIDATE, state.term + 1, None, reason)
    state.events.append(CampaignStarted(term=state.term, pre_vote=False, reason=reason))
    state.vote = state.node_id
    failover.postpone(state)
    vote_for_oneself(state)
    if count(state) is VoteResult.WON:
        leader.become_leader(state)
        return
    request_votes(state, whom_to_ask(state), transfer=transfer)


def whom_to_ask(state: State) -> list[NodeId]:
    """The other voters. Every other member if our own vote is conditional."""
    asked = state.membership.nodes if state.conditional_votes else state.membership.all_voters
    return sorted(set(asked) - {state.node_id})


def request_votes(state: State, nodes: list[NodeId], *, transfer: bool = False) -> None:
    """Ask `nodes` for their votes, or for pre-votes."""
    last_index, last_term = state.log.last_index, state.log.last_term
    for node in nodes:
        state.after_sync.append(
            PreVoteRequest(
                source=state.node_id, target=node, term=state.term + 1, last_index=last_index, last_term=last_term
            )
            if state.role is Role.PRE_CANDIDATE
            else VoteRequest(
                source=state.node_id,
                target=node,
                term=state.term,
                last_index=last_index,
                last_term=last_term,
                transfer=transfer,
            )
        )


def vote_for_oneself(state: State) -> None:
    state.votes[state.node_id] = True
    if state.may_have_lost_entries:
        state.conditional_votes.add(state.node_id)


def count(state: State) -> VoteResult:
    """The election's result so far.

    Conditional votes count only if every member has voted for us, or if we are the sole voter.
    """
    membership, conditional = state.membership, state.conditional_votes
    votes: Mapping[NodeId, bool] = state.votes
    if conditional and not state.is_only_voter:
        if all(votes.get(node) or node in conditional for node in membership.nodes):
            return VoteResult.WON
        votes = {node: granted for node, granted in votes.items() if node not in conditional}
    return vote_result(votes, membership.voters, membership.voters_outgoing)


def on_grant(state: State, message: PreVoteReply | VoteReply) -> VoteResult:
    """Record each node's first reply, and tally the votes."""
    if message.source not in state.votes:
        state.votes[message.source] = message.granted
        if message.conditional:
            if not state.conditional_votes:
                request_votes(state, sorted(set(state.membership.nodes) - state.membership.all_voters))
            state.conditional_votes.add(message.source)
    return count(state)


# -- requests ------------------------------------------------------------------------------------


def refuses_by_stickiness(state: State, message: VoteRequest | PreVoteRequest) -> bool:
    """Whether a leader was heard from too recently to vote for another (thesis 4.2.3).

    This is checked before adopting the message's term, so that the request has no effect.
    """
    if isinstance(message, VoteRequest) and message.transfer:
        return False
    if not state.config.check_quorum:
        return False
    if state.role is Role.LEADER or abstains(state):
        return True
    return state.quiet_ticks_left > 0 or failover.shares_outage(state, message.source)


def owes_lease(state: State) -> bool:
    """Whether a leader, even of an earlier term, may still rely on this node not to vote."""
    return state.config.check_quorum and (state.lease_ticks_left > 0 or abstains(state))


def on_sticky_request(state: State, message: VoteRequest | PreVoteRequest) -> None:
    state.ignore(message, "leader stickiness")
    if state.role is Role.LEADER:
        reconfiguration.report_removal(state, message.source)


def evaluate_vote(state: State, message: VoteRequest | PreVoteRequest, *, may_vote: bool) -> tuple[bool, bool]:
    """Returns (granted, conditional) for a candidate's log.

    A log must be up to date for either (paper 5.4.1). The vote is conditional if that log may lack
    what this node has acknowledged and lost.
    """
    last = (message.last_term, message.last_index)
    fits = may_vote and state.log.is_up_to_date(message.last_index, message.last_term) and last >= state.required
    lacks = last < max(state.promised, state.lost)
    return fits and not lacks, fits and lacks


def on_vote_request(state: State, message: VoteRequest) -> None:
    """Grant at most one vote per term, conditional or not, first come first served."""
    may_vote = state.vote == message.source or (state.vote is None and state.leader is None)
    if may_vote and state.vote is None and owes_lease(state) and not message.transfer:
        # Another message has raised our term already, so stickiness was not checked.
        state.ignore(message, "leader stickiness")
        return
    granted, conditional = evaluate_vote(state, message, may_vote=may_vote)
    if granted or conditional:
        state.vote = message.source
        state.election_elapsed = 0
        failover.postpone(state)
    state.after_sync.append(
        VoteReply(
            source=state.node_id, target=message.source, term=state.term, granted=granted, conditional=conditional
        )
    )


def on_pre_vote_request(state: State, message: PreVoteRequest) -> None:
    """Reply without changing term or vote. `message.term` is the proposed term."""
    if failover.outranks(state, message) or succession.outranks(state, message):
        if state.failover is not None:
            state.failover.outranked.add(message.source)
        request_votes(state, [message.source])  # it may have been sticky when it was first asked
        return
    may_vote = (
        message.term > state.term or state.vote == message.source or (state.vote is None and state.leader is None)
    )
    granted, conditional = evaluate_vote(state, message, may_vote=may_vote)
    is_behind = may_vote and not (granted or conditional)
    is_free = state.role is Role.FOLLOWER and not state.quiet_ticks_left  # no lease depends on us
    if is_behind and is_free and state.config.thrifty_after_requests:
        # Neither node hears a leader, and the requester cannot win, perhaps because thrifty
        # replication skipped it. Shorten our timeout, but keep some jitter against split votes.
        state.election_elapsed += max(0, state.election_timeout - state.election_elapsed) * 7 // 8
    if is_behind and is_free:
        succession.move_up(state)
    if granted and (state.failover is not None or state.succession_turn is not None):
        failover.postpone(state)
        succession.give_up_turn(state)
        if state.role is Role.PRE_CANDIDATE:
            step_down(state, state.term, None, OUTRANKED)
    term = message.term if granted or conditional else state.term
    state.after_sync.append(
        PreVoteReply(source=state.node_id, target=message.source, term=term, granted=granted, conditional=conditional)
    )
    if is_behind and is_free and failover.inherits_turn(state):
        campaign_early(state)


# -- replies -------------------------------------------------------------------------------------


def on_pre_vote_reply(state: State, message: PreVoteReply) -> None:
    if state.role is not Role.PRE_CANDIDATE or message.term != state.term + (
        1 if message.granted or message.conditional else 0
    ):
        state.ignore(message, "no such pre-vote is open")
        return
    match on_grant(state, message):
        case VoteResult.WON:
            become_candidate(state, PRE_VOTE_WON, transfer=False)
        case VoteResult.LOST:
            step_down(state, state.term, None, PRE_VOTE_LOST)
        case VoteResult.PENDING:
            pass


def on_vote_reply(state: State, message: VoteReply) -> None:
    if state.role is not Role.CANDIDATE:
        state.ignore(message, "no such vote is open")
        return
    match on_grant(state, message):
        case VoteResult.WON:
            leader.become_leader(state)
        case VoteResult.LOST:
            step_down(state, state.term, None, ELECTION_LOST)
        case VoteResult.PENDING:
            pass
