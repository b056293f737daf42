"""Elections: pre-vote, vote, and the answers (paper 5.2, 5.4.1; thesis 9.6, 4.2.3).

A candidate first asks whether it could win (pre-vote). That changes nobody's term or vote. Only
then does it raise the term. A node that has had a message of a leader within the least election
timeout refuses both questions, unless that leader asked for the election (leader stickiness).

A learner votes like a voter. The candidate's membership may have made it a voter already, by an
entry that the learner does not have yet. Without its vote there might never be a leader.

A node may have lost entries that it has acknowledged: recovery cut the damaged end of its log, or
its disk is empty and nobody can tell a first start from a loss. `State.promised` is the last
position (term, index) that it may have acknowledged. It votes as usual only for a log that ends
there or later::

    promised (term 2, index 5)     last entry of the candidate's log
    term 3, any index              yes: the leader of term 3 had all that was committed before
    term 2, index 5 or more        yes: it has all that the leader of term 2 sent up to there
    term 2, index 4                it may lack entry 5
    term 1, index 9                it may lack entry 5: its own entry 5 is another one

If the candidate may lack something, but its log is up to date, it gets a *conditional* vote. Such a
vote counts only if every member votes for the candidate, conditionally or not. Then no log that is
left has an entry that the candidate lacks. So whatever was committed and is still on any disk
survives (paper 5.4.3, with "every" for "a majority"). Learners are asked as well, because a lost
entry may have made one a voter. A conditional vote is kept like any other, so a term has one
leader.

This does not save an entry whose every copy is lost. Nor does it help in one rare case: a new node
became a voter without being a learner first, the number of voters is even, and the half that had
that change lost it. So add nodes as learners.

`State.promises_restored` makes the node an ordinary voter again, once a leader has brought its log
to the promised index or to an entry of a later term. That leader had everything, because its term
is not below any in which the node acknowledged something. A first member with an empty log waits
for an entry of the present leader's term, because nothing is known of its promises.
"""

from __future__ import annotations

from collections.abc import Mapping

from replog.raft.events import CampaignStarted
from replog.raft.messages import PreVoteReply, PreVoteRequest, VoteReply, VoteRequest
from replog.raft.quorum import VoteResult, vote_result
from replog.raft.rules import leader, read_index, reconfiguration, transfer
from replog.raft.rules.roles import ELECTION_LOST, ELECTION_TIMEOUT, PRE_VOTE_LOST, PRE_VOTE_WON, become, step_down
from replog.raft.state import ANYTHING, NOTHING, State
from replog.types import NodeId, Role

LAST_RESORT_TIMEOUTS = 10
"""Election timeouts without a leader after which a node campaigns in spite of lost promises.

By then every other node may be in the same state.
"""


def is_promotable(state: State) -> bool:
    """Whether the node may campaign now.

    A node that lacks what it may have acknowledged leaves that to the others, until
    `LAST_RESORT_TIMEOUTS`. There are two exceptions. An only voter has nobody to get the entries
    from. And first members with empty logs must elect somebody at the first start.
    """
    if not state.is_elector:
        return False
    waited = state.leaderless_ticks >= LAST_RESORT_TIMEOUTS * state.election_timeout
    return state.promised in (NOTHING, ANYTHING) or state.is_only_voter or waited


def tick(state: State) -> None:
    """One tick of a node that does not lead."""
    state.election_elapsed += 1
    state.leaderless_ticks += 1
    if state.quiet_ticks_left:
        state.quiet_ticks_left -= 1
    if state.reads.forwarded:
        read_index.tick_follower(state)
    if state.transfer_target is not None and state.election_elapsed >= state.config.election_timeout_ticks_min:
        transfer.end(state, succeeded=False, reason="no leader known after an election timeout")
    if state.election_elapsed >= state.election_timeout and is_promotable(state):
        campaign(state, ELECTION_TIMEOUT, pre_vote=state.config.pre_vote)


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
    """Raise the term and vote for oneself. Both are durable before any request leaves."""
    become(state, Role.CANDIDATE, state.term + 1, None, reason)
    state.events.append(CampaignStarted(term=state.term, pre_vote=False, reason=reason))
    state.vote = state.node_id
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
    if state.promised != NOTHING:
        state.conditional_votes.add(state.node_id)


def count(state: State) -> VoteResult:
    """The result so far.

    Conditional votes count only if every member has voted for us. An only voter has nobody to wait
    for.
    """
    membership, conditional = state.membership, state.conditional_votes
    votes: Mapping[NodeId, bool] = state.votes
    if conditional and not state.is_only_voter:
        if all(votes.get(node) or node in conditional for node in membership.nodes):
            return VoteResult.WON
        votes = {node: granted for node, granted in votes.items() if node not in conditional}
    return vote_result(votes, membership.voters, membership.voters_outgoing)


def on_grant(state: State, message: PreVoteReply | VoteReply) -> VoteResult:
    """Note the first answer of each node, and count."""
    if message.source not in state.votes:
        state.votes[message.source] = message.granted
        if message.conditional:
            if not state.conditional_votes:
                request_votes(state, sorted(set(state.membership.nodes) - state.membership.all_voters))
            state.conditional_votes.add(message.source)
    return count(state)


# -- requests ------------------------------------------------------------------------------------


def refuses_by_stickiness(state: State, message: VoteRequest | PreVoteRequest) -> bool:
    """Whether a leader was there too recently to help elect another one (thesis 4.2.3).

    Checked before the term is taken over, so that the message leaves no trace.
    """
    if isinstance(message, VoteRequest) and message.transfer:
        return False
    if not state.config.check_quorum:
        return False
    if state.role is Role.LEADER:
        return True
    return state.quiet_ticks_left > 0


def on_sticky_request(state: State, message: VoteRequest | PreVoteRequest) -> None:
    state.ignore(message, "leader stickiness")
    if state.role is Role.LEADER:
        reconfiguration.report_removal(state, message.source)


def evaluate_vote(state: State, message: VoteRequest | PreVoteRequest, *, may_vote: bool) -> tuple[bool, bool]:
    """Returns (granted, conditional) for a candidate's log.

    A log must be up to date for either (paper 5.4.1). The vote is conditional if that log may lack
    what this node has acknowledged and lost.
    """
    fits = may_vote and state.log.is_up_to_date(message.last_index, message.last_term)
    lacks = (message.last_term, message.last_index) < state.promised
    return fits and not lacks, fits and lacks


def on_vote_request(state: State, message: VoteRequest) -> None:
    """One vote a term, conditional or not, first come first served."""
    may_vote = state.vote == message.source or (state.vote is None and state.leader is None)
    granted, conditional = evaluate_vote(state, message, may_vote=may_vote)
    if granted or conditional:
        state.vote = message.source
        state.election_elapsed = 0
    state.after_sync.append(
        VoteReply(
            source=state.node_id, target=message.source, term=state.term, granted=granted, conditional=conditional
        )
    )


def on_pre_vote_request(state: State, message: PreVoteRequest) -> None:
    """Neither term nor vote changes. `message.term` is the term that would come."""
    may_vote = (
        message.term > state.term or state.vote == message.source or (state.vote is None and state.leader is None)
    )
    granted, conditional = evaluate_vote(state, message, may_vote=may_vote)
    is_behind = may_vote and not (granted or conditional)
    is_free = state.role is Role.FOLLOWER and not state.quiet_ticks_left  # no lease counts on us
    if is_behind and is_free and state.config.quickest_majority_after:
        # Neither of us hears a leader, and the other one cannot win: it may have been spared the
        # last entries. So do not wait much longer. What is left keeps several of us apart.
        state.election_elapsed += max(0, state.election_timeout - state.election_elapsed) * 7 // 8
    term = message.term if granted or conditional else state.term
    state.after_sync.append(
        PreVoteReply(source=state.node_id, target=message.source, term=term, granted=granted, conditional=conditional)
    )


# -- answers -------------------------------------------------------------------------------------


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
