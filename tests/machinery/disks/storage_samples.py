"""Fixtures for storage tests: a location to open, and sample entries and snapshots."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from typing import Any, BinaryIO, Final, Protocol

from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    ReplogError,
)
from replog.storage.changes import LogWrite
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.interface import Storage
from replog.types import EntryFrames, EntryKind, Index, Member, Membership, SnapshotMeta, Term

CLUSTER: Final = ClusterConfig(cluster_id="suite")
NODE: Final = NodeConfig(
    node_id="n1", data_dir="/data", segment_bytes_max=4096, preallocate=False, snapshots_retained=2
)
VOTERS: Final = Membership(
    voters=("n1", "n2"), members={"n1": Member(address="h1:1", incarnation=7), "n2": Member(address="h2:1")}
)
CODEC: Final = EntryFrameCodec.of(CLUSTER)


class BodyWriter:
    """A `SnapshotWriter` of given bytes, written in pieces."""

    def __init__(self, body: bytes) -> None:
        self.body = body

    def write(self, sink: BinaryIO) -> None:
        sink.writelines(self.body[start : start + 1000] for start in range(0, len(self.body), 1000))


def payload_of(index: Index, term: Term = 1) -> bytes:
    """The payload that the suite gives to the entry (index, term)."""
    return (b"entry %d of term %d " % (index, term)).ljust(40, b".")


def frames_of(
    first: Index, count: int, term: Term = 1, *, kind: EntryKind = EntryKind.COMMAND, codec: EntryFrameCodec = CODEC
) -> EntryFrames:
    """`count` entries of one term."""
    return codec.encode(first, term, kind, [payload_of(index, term) for index in range(first, first + count)])


def append(storage: Storage, first: Index, count: int, term: Term = 1, *, batch: int = 10) -> None:
    """Write `count` entries from `first` on, in batches."""
    for start in range(first, first + count, batch):
        storage.persist(LogWrite(frames=(frames_of(start, min(batch, first + count - start), term),)))


def read_all(storage: Storage, bytes_max: int = 1000) -> list[tuple[Index, Term, bytes]]:
    """Every entry as (index, term, payload)."""
    found: list[tuple[Index, Term, bytes]] = []
    first = storage.first_index
    while first <= storage.last_index:
        frames = storage.read_frames(first, storage.last_index, bytes_max)
        assert frames.first_index == first
        assert frames.count >= 1
        assert CODEC.decode(frames.buffer, first).payloads == frames.payloads
        found += [
            (first + position, term_of(frames, first + position), payload)
            for position, payload in enumerate(frames.payloads)
        ]
        first = frames.last_index + 1
    return found


def term_of(frames: EntryFrames, index: Index) -> Term:
    """The term of one entry in a batch."""
    return next(term for start, term in reversed(frames.terms) if start <= index)


def expected(first: Index, last: Index, term: Term = 1) -> list[tuple[Index, Term, bytes]]:
    """What `read_all` finds after `append` wrote these entries."""
    return [(index, term, payload_of(index, term)) for index in range(first, last + 1)]


def send(
    storage: Storage, meta: SnapshotMeta, body: bytes, *, chunk_bytes: int = 64, start: int = 0, stop: int | None = None
) -> tuple[int, bool]:
    """Send the chunks of a snapshot from `start` up to `stop`. Returns the last response."""
    offset = start
    while True:
        data = body[offset : offset + chunk_bytes]
        end = offset + len(data)
        response = storage.receive_chunk(
            meta, offset, data, checksum=zlib.crc32(data), body_checksum=zlib.crc32(body), done=end == len(body)
        )
        offset = end
        if end >= (len(body) if stop is None else stop):
            return response


def refused(kind: type[ReplogError], call: Callable[..., object], *arguments: Any, **named: Any) -> ReplogError:
    """Make a call that must raise an error of this kind, and return the error."""
    try:
        call(*arguments, **named)
    except kind as error:
        return error
    raise AssertionError(f"expected {kind.__name__}")


class StoragePlace(Protocol):
    """Where a storage keeps its data between two process runs."""

    def open(self, cluster: ClusterConfig, node: NodeConfig) -> Storage:
        """Begin a process run."""

    def abandon(self, storage: Storage) -> None:
        """End a process run as a kill does: nothing is closed, but the lock is free."""
