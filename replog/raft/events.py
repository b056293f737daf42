"""The events in `Ready.events`, for logs, metrics and test traces.

The protocol does not depend on them.
"""

from __future__ import annotations

from dataclasses import dataclass

from replog.types import Index, Membership, NodeId, Role, Term


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleChanged:
    """The node assumed `role` in `term`. `leader` is the leader that it knew at that moment."""

    role: Role
    term: Term
    leader: NodeId | None
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderChanged:
    """The known leader of `term` changed. `None` means that no leader is known."""

    leader: NodeId | None
    term: Term


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderLost:
    """`leader` was reported down. The node votes once `lease_ticks` have passed."""

    leader: NodeId
    lease_ticks: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CampaignStarted:
    """The node started an election or a pre-vote for `term`."""

    term: Term
    pre_vote: bool
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ConflictTruncated:
    """Entries `first_index` to `last_index` conflicted with the leader's and were truncated."""

    first_index: Index
    last_index: Index


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipChanged:
    """The membership entry at `index` took effect.

    If `rolled_back`, it took effect again because a newer one was truncated.
    """

    index: Index
    membership: Membership
    rolled_back: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipCommitted:
    """The membership entry at `index` is committed."""

    index: Index
    membership: Membership


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgressChanged:
    """The leader changed the replication state of `peer`.

    `state` is `"probe"`, `"replicate"`, `"snapshot"`, or `"removed"` when replication to it ends.
    """

    peer: NodeId
    state: str
    match_index: Index
    next_index: Index
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotInstalled:
    """A leader's snapshot has replaced the log."""

    index: Index
    term: Term


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferEnded:
    """The leadership transfer to `target` succeeded or failed."""

    target: NodeId
    succeeded: bool
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LearnerCaughtUp:
    """`learner` has caught up and can be promoted (thesis 4.2.1)."""

    learner: NodeId
    match_index: Index


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageIgnored:
    """A message was dropped. `rule` gives the reason, such as `"stale term"`."""

    source: NodeId
    kind: str
    rule: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RemovedFromMembership:
    """A committed membership no longer includes this node, so it must stop serving."""

    index: Index


Event = (
    RoleChanged
    | LeaderChanged
    | LeaderLost
    | CampaignStarted
    | ConflictTruncated
    | MembershipChanged
    | MembershipCommitted
    | ProgressChanged
    | SnapshotInstalled
    | TransferEnded
    | LearnerCaughtUp
    | MessageIgnored
    | RemovedFromMembership
)
