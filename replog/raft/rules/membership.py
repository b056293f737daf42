"""Membership changes as pure functions (paper section 6; thesis chapter 4).

A *simple* change adds or removes at most one voter, so any old and new majorities overlap. Every
other change uses *joint consensus*, where each decision needs a majority of both halves::

    voters     --enter_joint-->  voters && voters_outgoing  --leave_joint-->  voters
    (1 2 3)                      (3 4 5) && (1 2 3)                           (3 4 5)

A voter that is being demoted waits in `learners_next`, and votes in the outgoing half until joint
consensus ends.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from replog.errors import MembershipRefused
from replog.types import Member, Membership, NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class AddVoter:
    """Add `node` as a voter, or promote it if it is a learner.

    An existing member keeps its address and incarnation unless they are given.
    """

    node: NodeId
    address: str = ""
    incarnation: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class AddLearner:
    """Add `node` as a non-voting learner, or demote it if it is a voter.

    An existing member keeps its address and incarnation unless they are given.
    """

    node: NodeId
    address: str = ""
    incarnation: int = 0
    stays: bool = False
    """Keep it as a read replica that is never promoted automatically."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveNode:
    """Remove `node`, a voter or a learner, from the cluster."""

    node: NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateMember:
    """Change a member's address or incarnation. `None` leaves a field unchanged.

    A voter's incarnation can be set only once.
    """

    node: NodeId
    address: str | None = None
    incarnation: int | None = None


MembershipChange = AddVoter | AddLearner | RemoveNode | UpdateMember


@dataclass(frozen=True, slots=True, kw_only=True)
class RetireNode(RemoveNode):
    """Remove `node`, and list its data directory in `Membership.retired`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IntendVoters:
    """Set `Membership.intended_voters`."""

    count: int


AnyChange = MembershipChange | IntendVoters
"""Includes the changes that only the leader itself makes."""

RETIRED_MAX = 64
"""Older directories are forgotten, and return only by an operator's command."""


def simple(current: Membership, changes: Sequence[AnyChange]) -> Membership:
    """`current` with `changes`, in one step.

    Raises `MembershipRefused` if `current` is joint, if no voter would be left, or if more than one
    voter changes.
    """
    if current.is_joint:
        raise MembershipRefused("the membership is joint; leave joint consensus before another change")
    changed = _apply(current, changes)
    moved = frozenset(current.voters) ^ frozenset(changed.voters)
    if len(moved) > 1:
        raise MembershipRefused(
            f"{len(moved)} voters change in one step ({', '.join(sorted(moved))}); "
            "more than one needs a joint membership"
        )
    return changed


def enter_joint(current: Membership, changes: Sequence[AnyChange], *, auto_leave: bool) -> Membership:
    """The joint membership of `current` and of `current` with `changes`.

    Raises `MembershipRefused` if `current` is joint, or if no voter would be left.
    """
    if current.is_joint:
        raise MembershipRefused("the membership is already joint")
    if not current.voters:
        raise MembershipRefused("a membership without voters cannot become joint")
    both = replace(current, voters_outgoing=current.voters, learners_next=(), auto_leave=auto_leave)
    return _apply(both, changes)


def leave_joint(current: Membership) -> Membership:
    """The incoming half alone. Raises `MembershipRefused` if `current` is not joint."""
    if not current.is_joint:
        raise MembershipRefused("cannot leave joint consensus: the membership is not joint")
    learners = tuple(sorted({*current.learners, *current.learners_next}))
    return _with_members(
        current,
        frozenset(current.voters),
        frozenset(),
        frozenset(learners),
        frozenset(),
        dict(current.members),
        auto_leave=False,
    )


def voters_changed(current: Membership, changes: Sequence[AnyChange]) -> int:
    """How many nodes become a voter or stop being one."""
    return len(frozenset(current.voters) ^ frozenset(_apply(current, changes).voters))


def _apply(current: Membership, changes: Sequence[AnyChange]) -> Membership:
    """Apply `changes` in order. A change without effect is not an error."""
    voters, learners, learners_next = set(current.voters), set(current.learners), set(current.learners_next)
    outgoing = frozenset(current.voters_outgoing)
    members = dict(current.members)
    for change in changes:
        if isinstance(change, IntendVoters) or not (node := change.node):
            continue
        match change:
            case AddVoter():
                learners.discard(node)
                learners_next.discard(node)
                voters.add(node)
                members[node] = _merged(members.get(node), change.address, change.incarnation)
            case AddLearner():
                voters.discard(node)
                learners_next.discard(node)
                learners.discard(node)
                (learners_next if node in outgoing else learners).add(node)
                members[node] = _merged(members.get(node), change.address, change.incarnation, stays=change.stays)
            case RemoveNode():
                voters.discard(node)
                learners.discard(node)
                learners_next.discard(node)
            case UpdateMember():
                known = members.get(node)
                if known is not None:
                    members[node] = Member(
                        address=known.address if change.address is None else change.address,
                        incarnation=known.incarnation if change.incarnation is None else change.incarnation,
                        stays_learner=known.stays_learner,
                    )
    if not voters:
        raise MembershipRefused("the change would leave no voters")
    changed = _with_members(current, voters, outgoing, learners, learners_next, members, auto_leave=current.auto_leave)
    return replace(
        changed,
        intended_voters=_intended_voters(current, changed, changes),
        retired=_retired(current, changed, changes),
    )


def _intended_voters(current: Membership, changed: Membership, changes: Sequence[AnyChange]) -> int:
    """The size falls when an operator removes a member, or makes it a read replica.

    A voter that is demoted to an ordinary learner is expected back, and so still counts.
    """
    size = next((one.count for one in changes if isinstance(one, IntendVoters)), current.intended_voters)
    eligible = {*changed.voters, *changed.learners, *changed.learners_next}
    eligible = {node for node in eligible if not changed.members[node].stays_learner}
    has_shrunk = len(changed.voters) < len(current.voters) and not eligible.issuperset(current.voters)
    return min(size, len(changed.voters) if has_shrunk else len(eligible))


def _retired(current: Membership, changed: Membership, changes: Sequence[AnyChange]) -> tuple[int, ...]:
    """A directory that has returned leaves the list, so that an operator can remove it for good."""
    added = [current.members[one.node].incarnation for one in changes if isinstance(one, RetireNode)]
    present = {member.incarnation for member in changed.members.values()}
    return tuple(each for each in (*current.retired, *added) if each not in present)[-RETIRED_MAX:]


def _merged(known: Member | None, address: str, incarnation: int, *, stays: bool = False) -> Member:
    if known is None:
        return Member(address=address, incarnation=incarnation, stays_learner=stays)
    return Member(address=address or known.address, incarnation=incarnation or known.incarnation, stays_learner=stays)


def _with_members(
    current: Membership,
    voters: set[NodeId] | frozenset[NodeId],
    outgoing: frozenset[NodeId],
    learners: set[NodeId] | frozenset[NodeId],
    learners_next: set[NodeId] | frozenset[NodeId],
    members: dict[NodeId, Member],
    *,
    auto_leave: bool,
) -> Membership:
    """A membership with sorted tuples, and with exactly the members they name."""
    named = sorted({*voters, *outgoing, *learners, *learners_next})
    return replace(
        current,
        voters=tuple(sorted(voters)),
        voters_outgoing=tuple(sorted(outgoing)),
        learners=tuple(sorted(learners)),
        learners_next=tuple(sorted(learners_next)),
        auto_leave=auto_leave,
        members={node: members.get(node) or Member(address="") for node in named},
    )
