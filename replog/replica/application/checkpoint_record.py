"""The record that a `DiskStateMachine` stores atomically with its state.

::

    | magic "RPCK" | version u16 = 1 | cluster version u16 | index u64 | term u64 |   little-endian
    | session table (`replog.replica.sessions.format`) ... | CRC-32 of all before it u32 |

The term ties the state to one history. The membership is not needed: the log is never compacted
beyond a checkpoint, so the newest snapshot file and the log give the membership at `index`.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from io import BytesIO
from typing import Final, NamedTuple

from replog.cluster_version import check_supported
from replog.errors import FormatUnknown, StateCorrupt
from replog.storage.files import (
    CHECKSUM_BYTES,
    is_intact,
    with_checksum,
)
from replog.types import Index, SnapshotWriter, Term

MAGIC: Final = b"RPCK"
VERSION: Final = 1
_HEAD: Final = struct.Struct("<4sHHQQ")


@dataclass(frozen=True, slots=True, kw_only=True)
class FrozenCheckpoint:
    """Implements `replog.statemachine.Checkpoint`."""

    index: Index
    term: Term
    cluster_version: int
    sessions: SnapshotWriter

    def encode(self) -> bytes:
        sink = BytesIO()
        sink.write(_HEAD.pack(MAGIC, VERSION, self.cluster_version, self.index, self.term))
        self.sessions.write(sink)
        return with_checksum(sink.getvalue())


class StoredCheckpoint(NamedTuple):
    last_index: Index
    term: Term
    cluster_version: int
    sessions: bytes


def decode_record(record: bytes, directory: str) -> StoredCheckpoint:
    """Raises `StateCorrupt`, or `FormatUnknown` if a newer release wrote it."""
    data = record[:-CHECKSUM_BYTES]
    if len(data) < _HEAD.size or not data.startswith(MAGIC) or not is_intact(record):
        raise StateCorrupt(f"{directory}: the checkpoint record ({len(record)} bytes) fails its checksum")
    _, version, cluster_version, index, term = _HEAD.unpack_from(data)
    if version != VERSION:
        raise FormatUnknown(directory, version, VERSION, "checkpoint format")
    return StoredCheckpoint(index, term, check_supported(cluster_version, directory), data[_HEAD.size :])
