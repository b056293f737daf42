"""Point-in-time status of a core, as returned by `RaftCore.status`."""

from __future__ import annotations

from dataclasses import dataclass

from replog.types import Index, Membership, NodeId, Term


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """The leader's replication progress for one follower."""

    node: NodeId
    state: str
    """The replication state: `probe`, `replicate` or `snapshot`."""
    match_index: Index
    next_index: Index
    in_flight_messages: int
    in_flight_bytes: int
    window_bytes: int = 0
    """The send window: the configured limit, or a lower one from flow control."""
    recently_active: bool
    is_learner: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreStatus:
    """A point-in-time view of a core.

    Invariant: `snapshot_index <= applied_index <= committed_index <= last_index`.
    """

    node: NodeId
    role: str
    term: Term
    vote: NodeId | None
    leader: NodeId | None
    snapshot_index: Index
    first_index: Index
    last_index: Index
    persisted_index: Index
    committed_index: Index
    applied_index: Index
    membership: Membership
    membership_index: Index
    """The log index of the current membership."""
    peers: tuple[PeerStatus, ...] = ()
    """Empty unless this node leads."""
    transfer_target: NodeId | None = None
