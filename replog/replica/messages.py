"""The messages that replicas exchange in addition to those of the Raft core."""

from __future__ import annotations

from typing import Final

from replog.raft.messages import CoreMessage, PeerMessage
from replog.replica.claims import Claim
from replog.types import EntryId, Index, Membership, SnapshotMeta, Term


class SnapshotChunk(PeerMessage, frozen=True, kw_only=True):
    """A piece of a snapshot's body (`replog.storage.snapshots.chunks`)."""

    meta: SnapshotMeta
    offset: int
    data: bytes
    checksum: int
    """CRC-32 of `data`."""
    body_checksum: int
    """CRC-32 of the whole body, the same in each chunk."""
    done: bool
    """This chunk ends the body."""
    requested: bool = False
    """True if the receiver requested this snapshot, false if the leader initiated it."""


class SnapshotChunkReply(PeerMessage, frozen=True, kw_only=True):
    """The receiver has stored everything before `next_offset`, and expects that offset next."""

    snapshot_index: Index
    snapshot_term: Term
    next_offset: int
    refused: str = ""
    """The reason if the receiver rejects the snapshot, which aborts the transfer."""


class SnapshotRequest(PeerMessage, frozen=True, kw_only=True):
    """A node with a diverged state requests a snapshot.

    It is repeated as a keepalive; the transfer stops when the requests do.
    """

    snapshot_index: Index
    """The minimum snapshot index. A node without such a snapshot takes one."""


class StateDigest(PeerMessage, frozen=True, kw_only=True):
    """The digest of the sender's state at `index` (`replog.replica.guards.state_digest`)."""

    index: Index
    digest: bytes
    """8 bytes."""


class LowSpace(PeerMessage, frozen=True, kw_only=True):
    """The sender's disk is nearly full (`replog.replica.disk_space`). It is repeated."""


class LeadershipRequest(PeerMessage, frozen=True, kw_only=True):
    """A healthy follower asks to lead (`replog.replica.preferred_leader`). It is repeated."""

    priority: int


class OutcomeQuery(PeerMessage, frozen=True, kw_only=True):
    """The commands at these indexes failed on the sender (`replog.replica.outcomes`)."""

    indexes: tuple[Index, ...]


class OutcomeReply(PeerMessage, frozen=True, kw_only=True):
    """How those commands ended on the sender. It leaves out those that it has not applied yet."""

    succeeded: tuple[Index, ...]
    failed: tuple[Index, ...]
    forgotten: tuple[Index, ...]


class RepairRequest(PeerMessage, frozen=True, kw_only=True):
    """Asks any member for entries that are corrupt here. Sent only at cluster version 4."""

    context: int
    """Echoed in the reply, to tell it from replies to an earlier process."""
    first_index: Index
    last_index: Index
    lineage: tuple[EntryId, ...]
    """Identifies the log that they belong to (`replog.storage.corruption.lineage`)."""


class RepairReply(PeerMessage, frozen=True, kw_only=True):
    """Some of the requested entries, and the state of the sender's own log."""

    context: int
    first_index: Index
    frames: bytes
    """Empty if the sender has no good copy of the entry `first_index`."""
    lineage: tuple[EntryId, ...]
    """Of the log that `frames` come from."""
    snapshot_index: Index
    last: EntryId
    is_leader: bool
    """The sender has led the term of `last`, and has every entry that was committed until then."""
    was_leader: bool
    """The same before its last restart, so it may have lost its last entries unnoticed."""
    is_damaged: bool
    """The sender may have acknowledged and lost entries from `first_index` on."""
    membership: Membership


class ClaimMessage(PeerMessage, frozen=True, kw_only=True):
    """The sender's claim has changed, or it needs its leader's (`replog.replica.admission`)."""

    claim: Claim


ReplicaMessage = (
    LeadershipRequest
    | RepairReply
    | RepairRequest
    | LowSpace
    | OutcomeQuery
    | OutcomeReply
    | SnapshotChunk
    | SnapshotChunkReply
    | SnapshotRequest
    | StateDigest
)
"""Messages that the replica handles without the core."""
REPLICA_MESSAGES: Final = (
    LeadershipRequest,
    LowSpace,
    OutcomeQuery,
    OutcomeReply,
    RepairReply,
    RepairRequest,
    SnapshotChunk,
    SnapshotChunkReply,
    SnapshotRequest,
    StateDigest,
)
"""The same as a tuple, because `isinstance` is three times slower with a union."""
Message = CoreMessage | ReplicaMessage | ClaimMessage
"""Any message between nodes."""
