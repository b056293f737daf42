"""The Raft messages, as immutable values. Replicas add more in `replog.replica.messages`.

Every message has `source`, `target` and the sender's `term`. Pre-vote messages instead carry the
term in which the sender would campaign (thesis 9.6).

The core describes the entries of an `AppendEntries` as an index range. The replica attaches their
bytes as `frames`, which the receiving core passes through to `Ready.entries`.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from replog.types import Index, Membership, NodeId, SnapshotMeta, Term


class EntryRange(Struct, frozen=True, kw_only=True):
    """Metadata of a non-empty range of consecutive entries."""

    first_index: Index
    last_index: Index
    terms: tuple[tuple[Index, Term], ...]
    """Runs of equal term, ascending: (first index of the run, term).

    The first run starts at `first_index`.
    """
    size_bytes: int = 0
    """The size of the frames, estimated if the range is part of a larger batch."""
    memberships: tuple[tuple[Index, Membership], ...] = ()
    """The membership entries among them, by index."""

    @property
    def count(self) -> int:
        """The number of entries."""
        return self.last_index - self.first_index + 1


class PeerMessage(Struct, frozen=True, kw_only=True):
    """The fields common to all messages."""

    source: NodeId
    target: NodeId
    term: Term


class PreVoteRequest(PeerMessage, frozen=True, kw_only=True):
    """Asks whether the receiver would grant a vote in `term`, the sender's term plus one.

    It changes no state on either side (thesis 9.6).
    """

    last_index: Index
    last_term: Term


class PreVoteReply(PeerMessage, frozen=True, kw_only=True):
    """The reply to a `PreVoteRequest`. For `conditional`, see `VoteReply`.

    `term` is the proposed term if granted or conditional, and otherwise the sender's own.
    """

    granted: bool
    conditional: bool = False


class VoteRequest(PeerMessage, frozen=True, kw_only=True):
    """The RequestVote RPC (paper 5.2).

    `transfer` marks an election requested by the leader, which overrides leader stickiness (thesis
    3.10).
    """

    last_index: Index
    last_term: Term
    transfer: bool = False


class VoteReply(PeerMessage, frozen=True, kw_only=True):
    """The reply to a `VoteRequest`: `granted`, `conditional`, or refused if neither.

    A conditional vote counts only in a unanimous election. It comes from a voter that has lost
    entries that it may have acknowledged, and that the candidate may lack too.
    """

    granted: bool
    conditional: bool = False


class AppendEntries(PeerMessage, frozen=True, kw_only=True):
    """The AppendEntries RPC (paper 5.3).

    Without `entries` it probes for a match at `prev_index`, or announces the commit index.
    """

    prev_index: Index
    prev_term: Term
    committed_index: Index
    entries: EntryRange | None = None
    frames: Any = None
    """The bytes of `entries` (an `EntryFrames`), attached by the replica."""


class AppendEntriesReply(PeerMessage, frozen=True, kw_only=True):
    """The reply to an `AppendEntries` or `InstallSnapshot`.

    If `rejected_prev_index` is `None`, the follower's durable log matches the leader's up to
    `match_index`. Otherwise the consistency check failed at that index, and `hint_index` and
    `hint_term` give the latest possible match, so that the leader can skip a whole term (paper
    5.3).

    Index 0 always matches, so its rejection says nothing about either log. It only tells a leader
    or candidate the sender's term, or that the sender is alive but waiting for its disk.
    """

    match_index: Index = 0
    rejected_prev_index: Index | None = None
    hint_index: Index = 0
    hint_term: Term = 0
    last_index: Index = 0
    wants_commit: bool = False
    """The follower has waiters for the next commit, and wants it announced immediately."""


class Heartbeat(PeerMessage, frozen=True, kw_only=True):
    """Maintains leadership, and announces the commit index.

    Replies to `round` from a quorum confirm all reads that were pending when it began (thesis 6.4).
    `confirmed_round`, `newest_index` and `echo` let the follower bound its staleness.
    """

    committed_index: Index
    """Capped at the follower's match index, so that it can commit without a log check."""
    round: int = 0
    confirmed_round: int = 0
    """The latest round that a quorum has acknowledged."""
    newest_index: Index = 0
    """The leader's uncapped commit index.

    It is 0 if the leader has not yet committed in its term, or if the round is only for reads.
    """
    echo: int = 0
    """The `clock` of the follower's last `HeartbeatReply`, or 0 if there was none."""
    waives_lease: bool = False
    """The leader has no lease, and takes none from this round (`replog.raft.rules.lease`)."""


class HeartbeatReply(PeerMessage, frozen=True, kw_only=True):
    """Acknowledges the heartbeat `round`, and all earlier ones."""

    round: int = 0
    clock: int = 0
    """The sender's time, opaque to the receiver, or 0 if unknown."""


class InstallSnapshot(PeerMessage, frozen=True, kw_only=True):
    """The InstallSnapshot RPC (paper 7), without the snapshot's body.

    It appears in `Ready.snapshots_to_send`, and the driver streams the body. Deliver it to the
    receiving core once the body is complete and verified. The reply is an `AppendEntriesReply` with
    `match_index` equal to `meta.index`, sent once the snapshot is durable.
    """

    meta: SnapshotMeta
    committed_index: Index = 0


class TimeoutNow(PeerMessage, frozen=True, kw_only=True):
    """Tells the target of a leadership transfer to campaign without pre-vote (thesis 3.10)."""


class ReadIndexRequest(PeerMessage, frozen=True, kw_only=True):
    """A follower's request for a read index. `context` identifies the request."""

    context: int


class ReadIndexReply(PeerMessage, frozen=True, kw_only=True):
    """The reply to the `ReadIndexRequest` with this `context`."""

    context: int
    read_index: Index | None
    """`None` if the sender is not the leader or is overloaded. The read should be retried."""


CoreMessage = (
    PreVoteRequest
    | PreVoteReply
    | VoteRequest
    | VoteReply
    | AppendEntries
    | AppendEntriesReply
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexReply
)
"""The messages that `RaftCore.receive` accepts."""
