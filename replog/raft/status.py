"""Point-in-time status of a core, as returned by `RaftCore.status`."""

from __future__ import annotations

from dataclasses import dataclass

from replog.types import Index, Membership, NodeId, Term


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerStatus:
    """What a leader knows of one follower."""

    node: NodeId
    state: str
    """"probe", "replicate" or "snapshot"; see `replog.raft.progress`."""
    match_index: Index
    next_index: Index
    in_flight_messages: int
    in_flight_bytes: int
    window_bytes: int = 0
    """Most bytes that may be in flight: the configured limit, or a lower one that was measured."""
    recently_active: bool
    is_learner: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreStatus:
    """Everything about a core that a person may want to know.

    Invariant: snapshot_index <= applied_index <= committed_index <= last_index.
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
    """Where the membership in force stands in the log."""
    peers: tuple[PeerStatus, ...] = ()
    """Empty unless this node leads."""
    transfer_target: NodeId | None = None
