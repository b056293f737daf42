"""The messages that replicas exchange in addition to those of the Raft core."""

from __future__ import annotations

from typing import Final

from replog.raft.messages import CoreMessage, PeerMessage
from replog.types import Index, SnapshotMeta, Term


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


class OutcomeQuery(PeerMessage, frozen=True, kw_only=True):
    """The commands at these indexes failed on the sender (`replog.replica.outcomes`)."""

    indexes: tuple[Index, ...]


class OutcomeReply(PeerMessage, frozen=True, kw_only=True):
    """How those commands ended on the sender. It leaves out those that it has not applied yet."""

    succeeded: tuple[Index, ...]
    failed: tuple[Index, ...]
    forgotten: tuple[Index, ...]


ReplicaMessage = (
    LowSpace | OutcomeQuery | OutcomeReply | SnapshotChunk | SnapshotChunkReply | SnapshotRequest | StateDigest
)
"""Messages that the replica handles without the core."""
REPLICA_MESSAGES: Final = (
    LowSpace,
    OutcomeQuery,
    OutcomeReply,
    SnapshotChunk,
    SnapshotChunkReply,
    SnapshotRequest,
    StateDigest,
)
"""The same as a tuple, because `isinstance` is three times slower with a union."""
Message = CoreMessage | ReplicaMessage
"""Any message between nodes."""
