"""Validation and progress tracking for the chunks of an incoming snapshot.

::

    body     0 ......... received_bytes ........................ size_bytes
             | on disk   | expected next |
    chunk                | offset, data  |                done: it ends where the body ends

Chunks arrive in order. An out-of-order chunk is answered with the expected offset, so transfers
resume after a disconnect and duplicates are harmless.

Each chunk has its own checksum, and the body's is computed incrementally. Index, term, size and
checksum together identify a body, because two nodes may serialize the same state differently.
"""

from __future__ import annotations

import zlib
from typing import Final

from replog.errors import MalformedMessage
from replog.types import INDEX_MAX, TERM_MAX, SnapshotMeta

SIZE_BYTES_MAX: Final = 2**63 - 1


def check_chunk(
    meta: SnapshotMeta,
    offset: int,
    data: bytes,
    *,
    checksum: int,
    body_checksum: int,
    done: bool,
    newest: SnapshotMeta | None,
) -> None:
    """Raise `MalformedMessage` if the chunk is invalid, or its snapshot is not after `newest`."""
    name = f"chunk at {offset} of snapshot {meta.index}-{meta.term} ({meta.size_bytes} bytes)"
    if not 1 <= meta.index <= INDEX_MAX or not 0 <= meta.term <= TERM_MAX or not 0 <= meta.size_bytes <= SIZE_BYTES_MAX:
        raise MalformedMessage(f"{name}: index, term or size is out of range")
    if not 0 <= body_checksum < 2**32:
        raise MalformedMessage(f"{name}: checksum {body_checksum} of the body is out of range")
    if meta.is_checkpoint:
        raise MalformedMessage(f"{name}: a checkpoint, which holds no state")
    # A node that has lost the state of its checkpoint can use a snapshot at the same index.
    if newest is not None and meta.index < newest.index + (0 if newest.is_checkpoint or newest.needs_files else 1):
        raise MalformedMessage(f"{name}: not newer than the snapshot {newest.index}-{newest.term} that is here")
    if not 0 <= offset <= meta.size_bytes:
        raise MalformedMessage(f"{name}: begins outside the body")
    end = offset + len(data)
    if end > meta.size_bytes:
        raise MalformedMessage(f"{name}: ends at {end}, behind the body's end")
    if not data and meta.size_bytes:
        raise MalformedMessage(f"{name}: empty")
    if done != (end == meta.size_bytes):
        raise MalformedMessage(f"{name}: ends at {end}, but is {'' if done else 'not '}marked as the last one")
    found = zlib.crc32(data)
    if found != checksum:
        raise MalformedMessage(f"{name}: checksum of the data is {found:#010x}, the chunk says {checksum:#010x}")


class IncomingSnapshot:
    """The progress of one incoming snapshot.

    Invariant: `checksum` covers the first `received_bytes` of the body.
    """

    __slots__ = ("body_checksum", "checksum", "is_complete", "meta", "received_bytes")

    def __init__(self, meta: SnapshotMeta, body_checksum: int) -> None:
        self.meta = meta
        self.body_checksum = body_checksum
        self.received_bytes = 0
        self.checksum = 0
        self.is_complete = False
        """The whole body has arrived and is verified."""

    def is_same(self, meta: SnapshotMeta, body_checksum: int) -> bool:
        """Whether a chunk of (`meta`, `body_checksum`) belongs to this body."""
        mine = self.meta
        return (mine.index, mine.term, mine.size_bytes, self.body_checksum) == (
            meta.index,
            meta.term,
            meta.size_bytes,
            body_checksum,
        )

    def add(self, data: bytes) -> None:
        """The next piece of the body has been stored."""
        assert self.received_bytes + len(data) <= self.meta.size_bytes
        self.checksum = zlib.crc32(data, self.checksum)
        self.received_bytes += len(data)

    def complete(self) -> None:
        """Verify the complete body. Raises `MalformedMessage` on a checksum mismatch."""
        assert self.received_bytes == self.meta.size_bytes
        if self.checksum != self.body_checksum:
            raise MalformedMessage(
                f"snapshot {self.meta.index}-{self.meta.term}: checksum of the body is {self.checksum:#010x}, "
                f"the sender says {self.body_checksum:#010x}"
            )
        self.is_complete = True
