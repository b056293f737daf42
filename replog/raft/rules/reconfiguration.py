"""The leader's rules for membership changes (paper 6; thesis 4).

- One change at a time, and none before an entry of the leader's term is committed. Otherwise
  changes from different terms could have disjoint quorums (thesis 4.1 and its erratum).
- The leader leaves joint consensus automatically once it is committed.
- A removed or demoted leader continues until the change is committed, then transfers leadership.
- A removed node still receives its removal and the commit of it, so that it can stop.
"""

from __future__ import annotations

from collections.abc import Sequence

from replog.config import VOTERS_MAX
from replog.errors import Busy, MembershipChangePending, MembershipRefused, UnknownNode
from replog.raft.events import LearnerCaughtUp, ProgressChanged
from replog.raft.progress import PROBE, Progress
from replog.raft.rules import thrifty, transfer
from replog.raft.rules.membership import (
    AddVoter,
    AnyChange,
    IntendVoters,
    MembershipChange,
    UpdateMember,
    enter_joint,
    leave_joint,
    simple,
    voters_changed,
)
from replog.raft.rules.replication import append_own_entry, is_active
from replog.raft.rules.roles import HANDED_OVER, step_down
from replog.raft.state import State
from replog.types import INDEX_MAX, EntryId, EntryKind, Index, Member, Membership, NodeId

REMOVED_MAX = 16
"""The maximum number of removed nodes that are being notified concurrently."""
REMOVED_TIMEOUTS = 10
"""The number of maximum election timeouts after which a silent removed node is abandoned."""


# -- validation ----------------------------------------------------------------------------------


def change(state: State, changes: Sequence[AnyChange], *, force: bool, joint: bool | None, auto_leave: bool) -> EntryId:
    """Append the membership that `changes` make. See `RaftCore.change_membership`."""
    current = state.membership
    if state.transfer_target is not None:
        raise Busy("leadership transfers in progress", 1, 0)
    if state.history.index > state.log.committed_index:
        raise MembershipChangePending(f"the change at index {state.history.index} is not committed yet; retry shortly")
    if not state.committed_in_term:
        raise MembershipChangePending(f"no entry of term {state.term} is committed yet; retry shortly")
    if not changes:
        membership = leave_joint(current)
    else:
        for one in changes:
            if not isinstance(one, IntendVoters):
                check_change(current, one)
        if joint is None:
            joint = voters_changed(current, changes) > 1
        membership = enter_joint(current, changes, auto_leave=auto_leave) if joint else simple(current, changes)
    if len(membership.voters) > VOTERS_MAX:
        raise MembershipRefused(f"{len(membership.voters)} voters; at most {VOTERS_MAX} are allowed")
    if not force:
        check_promotions(state, membership)
        check_health(state, membership)
        check_stuck_voters(state, membership)
    return append_membership(state, membership)


def check_change(current: Membership, one: MembershipChange) -> None:
    """Raise if the change is invalid for the member that it names."""
    known = current.members.get(one.node)
    if isinstance(one, UpdateMember) and known is None:
        raise UnknownNode(one.node, current.nodes)
    if not isinstance(one, UpdateMember | AddVoter) or known is None or not one.incarnation or not known.incarnation:
        return
    if one.incarnation != known.incarnation and (isinstance(one, AddVoter) or current.is_voter(one.node)):
        raise MembershipRefused(
            f"{one.node}: incarnation {one.incarnation} is not the recorded {known.incarnation}; "
            "it has lost its log and votes, and must rejoin as a learner"
        )


def check_promotions(state: State, membership: Membership) -> None:
    """Raise if `membership` makes a voter of a learner that is barred from that."""
    for node in state.membership.learners:
        if node in membership.voters and node in state.unfit_to_vote:
            raise MembershipRefused(f"{node} {state.unfit_to_vote[node]}; correct that node, or force the change")


def check_health(state: State, membership: Membership) -> None:
    """Raise unless a quorum of each half of `membership` is reachable.

    A node whose address changes counts as unreachable, since it may not run there yet.
    """
    if state.is_only_voter and len(membership.voters) <= 2:
        return  # the second voter cannot have replied yet, and two voters need this step
    for voters in (membership.voters, membership.voters_outgoing):
        silent = [
            node
            for node in voters
            if node != state.node_id and (not node_is_active(state, node) or _moves(state, membership, node))
        ]
        needed = len(voters) // 2 + 1
        if voters and len(voters) - len(silent) < needed:
            raise MembershipRefused(
                f"the change would lose quorum: {needed} of the voters {', '.join(voters)} must be reachable, "
                f"but {', '.join(silent)} are unreachable or changing address; "
                "bring them back, add new ones as learners first, or force the change"
            )


def check_stuck_voters(state: State, membership: Membership) -> None:
    """Raise if `membership` would make writes depend on a voter that stores no entries.

    A voter that only lags may catch up, so that refusal is one for which callers wait. A change
    that leaves the cluster no worse off passes, because it may be the remedy.
    """

    def surplus(voters: Sequence[NodeId], unfit: frozenset[NodeId]) -> int:
        running = {node for node in voters if node == state.node_id or node_is_active(state, node)}
        return len(running - unfit) - (len(voters) // 2 + 1)

    for unfit, error, cause in (
        (state.full_voters, MembershipRefused, "cannot take new entries; correct that first"),
        (state.stuck_voters, MembershipChangePending, "lags; repeat the change when it has caught up"),
    ):
        needed = sorted(unfit.intersection(membership.voters))
        if needed and surplus(membership.voters, unfit) < min(0, surplus(state.membership.voters, unfit)):
            raise error(
                f"the change would stop writes: a quorum of the voters {', '.join(membership.voters)} needs "
                f"{', '.join(needed)}, which {cause}, or force the change"
            )


def _moves(state: State, membership: Membership, node: NodeId) -> bool:
    known = state.membership.members.get(node)
    return known is not None and known.address != "" and known.address != membership.members[node].address


def node_is_active(state: State, node: NodeId) -> bool:
    peer = state.peers.get(node)
    return peer is not None and is_active(state, peer)


# -- applying a change ---------------------------------------------------------------------------


def append_membership(state: State, membership: Membership) -> EntryId:
    """Append a membership entry, which takes effect immediately."""
    before = state.membership
    index = append_own_entry(state, EntryKind.MEMBERSHIP, membership)
    state.adopt_membership(index, membership)
    for node in membership.nodes:
        if node == state.node_id:
            continue
        peer = state.peers.get(node)
        if peer is None:
            # A new voter counts as active for an election timeout, so that it has time to answer.
            # A new learner counts as active only once it has answered.
            silent_since = (
                state.ticks if membership.is_voter(node) else state.ticks - state.config.election_timeout_ticks_min
            )
            state.peers[node] = Progress(node, index, silent_since)
            _begin_round(state, state.peers[node], state.log.committed_index)
            continue
        peer.last_wanted = INDEX_MAX
        peer.removal_round = 0
        returns = state.removed_members.pop(node, None) is not None
        old, new = before.members.get(node), membership.members[node]
        if returns or (old is not None and old.incarnation and old.incarnation != new.incarnation):
            # It may have a new data directory, so earlier acknowledgements are void.
            peer.lost_tail()
            peer.become_probe(index)
    for peer in state.peers.values():
        if peer.node not in membership.members and peer.last_wanted == INDEX_MAX:
            peer.last_wanted = index
            state.removed_members[peer.node] = before.members[peer.node]
    index_voters(state)
    return EntryId(state.term, index)


def index_voters(state: State) -> None:
    """Rebuild the lists of peers that count toward each half's quorum."""
    thrifty.ask_all(state)
    state.reads.lease_start = None  # a quorum of the new voters may exclude all who promised it
    peers = state.peers
    state.voter_peers = [peers[node] for node in state.membership.voters if node != state.node_id]
    state.voter_peers_outgoing = [peers[node] for node in state.membership.voters_outgoing if node != state.node_id]


def after_commit(state: State) -> None:
    """The commit index rose. If it covers a joint membership, that can be left now."""
    membership = state.membership
    if (
        membership.voters_outgoing
        and membership.auto_leave
        and state.history.index <= state.log.committed_index
        and state.committed_in_term
    ):
        append_membership(state, leave_joint(membership))


def hand_over(state: State) -> None:
    """Give up leadership if a committed membership excludes this node from the voters.

    `leader.flush` calls this after announcing that commit. Doing it when the commit index rises
    would be too early, since the batch may have more inputs.
    """
    if state.node_id in state.membership.voters or state.transfer_target is not None or not transfer.must_go(state):
        return
    best = transfer.best_target(state)
    if best is None:
        step_down(state, state.term, None, HANDED_OVER)
    else:
        transfer.start(state, best)


# -- learners ------------------------------------------------------------------------------------


def has_caught_up(state: State, peer: Progress, lag_from: Index | None = None) -> bool:
    """Whether `peer` has enough of the log to become a voter. Every promotion uses this rule.

    It must be within `promote_lag_entries` of `lag_from`, by default the commit index, and hold all
    that was committed at some time within the last maximum election timeout. The count alone is
    not enough: a thousand entries may be gigabytes, and writes would wait for them as soon as a
    quorum needs the new voter.

    The time is measured in rounds (thesis 4.2.1), which this call advances. A round ends when the
    peer has what was committed at its start. So a distant peer passes under a steady load, although
    it never has the latest entry.
    """
    # A new leader's commit index may be far too low until it has committed an entry.
    committed = state.log.committed_index if state.committed_in_term else state.log.last_index
    if peer.match_index >= committed:
        _begin_round(state, peer, committed)  # it supersedes the present round, and ends at once
    if peer.match_index >= peer.catch_up_index:
        peer.current_until_tick = peer.catch_up_deadline_tick
        _begin_round(state, peer, committed)
    is_near = peer.match_index + state.config.promote_lag_entries >= (committed if lag_from is None else lag_from)
    return is_near and state.ticks < peer.current_until_tick


def _begin_round(state: State, peer: Progress, committed_index: Index) -> None:
    peer.catch_up_index = committed_index
    peer.catch_up_deadline_tick = state.ticks + state.config.election_timeout_ticks_max


def on_match(state: State, peer: Progress) -> None:
    """A follower holds more entries. If it is a learner, it may have caught up (thesis 4.2.1)."""
    if not state.membership.learners or peer.node not in state.membership.learners:
        return
    if not has_caught_up(state, peer):
        return
    if not peer.caught_up_reported:
        peer.caught_up_reported = True
        state.events.append(LearnerCaughtUp(learner=peer.node, match_index=peer.match_index))
    if state.config.auto_promote and not (state.defers_promotions or state.membership.members[peer.node].stays_learner):
        promote(state, peer.node)


def promote(state: State, learner: NodeId) -> None:
    """Make a learner a voter, if a change is allowed now. If not, `tick` tries again."""
    if state.transfer_target is not None or state.membership.is_joint or len(state.membership.voters) >= VOTERS_MAX:
        return
    if state.history.index > state.log.committed_index or not state.committed_in_term or learner in state.unfit_to_vote:
        return
    membership = simple(state.membership, [AddVoter(node=learner)])
    append_membership(state, membership)


def tick(state: State) -> None:
    """Retry pending promotions, and abandon silent removed nodes."""
    if state.config.auto_promote:
        for node in state.membership.learners:
            peer = state.peers.get(node)
            if peer is not None and peer.caught_up_reported and is_active(state, peer):
                on_match(state, peer)
    if state.removed_members:
        limit = REMOVED_TIMEOUTS * state.config.election_timeout_ticks_max
        for node in list(state.removed_members):
            peer = state.peers[node]
            if state.ticks - peer.active_at_tick >= limit:
                forget_removed(state, peer)


# -- removed nodes -------------------------------------------------------------------------------


def report_removal(state: State, node: NodeId) -> None:
    """A non-member is requesting votes, so it has missed its removal. Send it that entry."""
    member = state.history.last_member(node)
    if member is not None and state.history.index <= state.log.committed_index:
        replicate_to_removed(state, node, member)


def report_last_removals(state: State) -> None:
    """As a new leader, notify the nodes that the latest membership removed.

    The previous leader may have been one of them, and may not have finished.
    """
    index = state.history.index
    if index >= state.log.first_index:
        for node, member in sorted(state.history.at(index - 1).members.items()):
            if node not in state.membership.members:
                replicate_to_removed(state, node, member)


def replicate_to_removed(state: State, node: NodeId, member: Member) -> None:
    """Treat a removed node as a follower whose log is to end with its removal."""
    if node in state.peers or node == state.node_id or len(state.removed_members) >= REMOVED_MAX:
        return
    peer = Progress(node, max(state.history.index, 1), state.ticks)
    peer.last_wanted = state.history.index
    state.peers[node] = peer
    state.removed_members[node] = member
    state.sends_wanted = True
    state.events.append(
        ProgressChanged(
            peer=node,
            state=PROBE.value,
            match_index=0,
            next_index=peer.next_index,
            reason="removed, and does not know it",
        )
    )


def forget_removed(state: State, peer: Progress) -> None:
    """Send nothing more to a removed node: it knows of its removal, or it stays silent.

    The event is `ProgressChanged` with the state "removed".
    """
    del state.peers[peer.node]
    del state.removed_members[peer.node]
    state.events.append(
        ProgressChanged(
            peer=peer.node, state="removed", match_index=peer.match_index, next_index=peer.next_index, reason="removed"
        )
    )
