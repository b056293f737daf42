"""The messages between nodes: those of the core, and those that the replica takes itself."""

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
    """The receiver has asked for this snapshot. False: the sender leads."""


class SnapshotChunkReply(PeerMessage, frozen=True, kw_only=True):
    """The receiver has everything before `next_offset` on its disk, and wants what follows."""

    snapshot_index: Index
    snapshot_term: Term
    next_offset: int
    refused: str = ""
    """Why the receiver does not want this snapshot; empty: it does. The sender then gives it up."""


class SnapshotRequest(PeerMessage, frozen=True, kw_only=True):
    """The sender's own state has diverged, and it wants a snapshot of the receiver's.

    Repeated while it is wanted: a node that is not asked any more stops sending.
    """

    snapshot_index: Index
    """Least index that helps. A node that has no such snapshot takes one."""


class StateDigest(PeerMessage, frozen=True, kw_only=True):
    """The digest of the sender's state at `index` (`replog.replica.guards.state_digest`)."""

    index: Index
    digest: bytes
    """8 bytes."""


ReplicaMessage = SnapshotChunk | SnapshotChunkReply | SnapshotRequest | StateDigest
"""What the replica takes itself. The core never sees it."""
REPLICA_MESSAGES: Final = (SnapshotChunk, SnapshotChunkReply, SnapshotRequest, StateDigest)
"""The same for `isinstance`, which takes three times as long to ask a union."""
Message = CoreMessage | ReplicaMessage
"""Everything that travels between nodes."""
