"""The bytes of data format 1, and their equivalents today. Numbers are little-endian.

::

    hard_state   | "RPHS" | version u16 = 1 | zero u16 | term u64 | incarnation u64 | epoch u64 |
                 | durable u64 | maybe promised u64 | installing index u64 | installing term u64 |
                 | vote, cluster id, node id: each length u8, text | CRC-32 u32 |
    entry data   | term u64 | index u64 | kind u8 | payload ... |
    snapshot     today's header; the body is the state machine's alone, with no session table

The conversions do not depend on the state machine or on the node, so an entry that two nodes had in
common is still byte-identical on both.
"""

from __future__ import annotations

import zlib
from dataclasses import replace
from struct import Struct
from typing import Final

from replog.errors import HardStateCorrupt, MalformedMessage
from replog.filesystem import File, FileSystem, join
from replog.storage import hard_state as hard_state_file
from replog.storage.files import with_checksum
from replog.storage.hard_state import StoredHardState
from replog.storage.snapshots.files import checksum_of
from replog.storage.snapshots.format import SnapshotHeader
from replog.types import INDEX_MAX, TERM_MAX, EntryKind, HardState

VERSION: Final = 1

_BEGINNING: Final = Struct("<4sH")
_HARD_STATE: Final = Struct("<4sHHQQQQQQQ")
_CHECK: Final = Struct("<I")
_HARD_STATE_BYTES_MAX: Final = _HARD_STATE.size + 3 * 256 + _CHECK.size

ENTRY_HEAD_BYTES: Final = 17
_KIND_OFFSET: Final = 16
_NO_ORIGIN: Final = bytes(24)
"""Cluster time 0 and no session: format 1 had neither."""
_KINDS: Final = {
    1: EntryKind.FORMAT_1_COMMAND,
    # A leader's no-op becomes an empty system entry. As a no-op it would call `begin_term`, but
    # only on the nodes whose snapshot is older than it, and their states would diverge.
    2: EntryKind.SYSTEM,
    3: EntryKind.MEMBERSHIP,
}
_KIND_AND_ORIGIN: Final = {old: bytes((new,)) + _NO_ORIGIN for old, new in _KINDS.items()}

NO_SESSIONS: Final = Struct("<4sHHQQQQI").pack(b"RSES", 1, 0, 0, 0, 0, 0, 0)
"""An empty session table of version 1, to put in front of a snapshot body."""


# -- hard state --


def hard_state_version(fs: FileSystem, directory: str) -> int | None:
    """The version that the hard state claims, unverified. None if it is lost or has no magic."""
    try:
        data = hard_state_file.read(fs, directory)[0] if hard_state_file.exists(fs, directory) else b""
    except HardStateCorrupt:
        return None
    if len(data) < _BEGINNING.size or not data.startswith(hard_state_file.MAGIC):
        return None
    version: int = _BEGINNING.unpack_from(data)[1]
    return version


def load_hard_state(fs: FileSystem, directory: str) -> StoredHardState:
    """Read and verify a hard state of format 1. Raises `HardStateCorrupt`, `StorageFailed`."""
    data, path = hard_state_file.read(fs, directory)[0], join(directory, hard_state_file.FILE_NAME)
    if not _HARD_STATE.size + 3 + _CHECK.size <= len(data) <= _HARD_STATE_BYTES_MAX:
        raise HardStateCorrupt(f"{path}: corrupt hard state of format 1: wrong file size")
    content = data[: -_CHECK.size]
    (stored,), found = _CHECK.unpack_from(data, len(content)), zlib.crc32(content)
    if found != stored:
        raise HardStateCorrupt(f"{path}: checksum is {found:#010x}, stored is {stored:#010x}")
    _, _, zero, term, incarnation, epoch, durable, promised, index, index_term = _HARD_STATE.unpack_from(content)
    names, position = [], _HARD_STATE.size
    while position < len(content):
        start, position = position + 1, position + 1 + content[position]
        names.append(content[start:position].decode("utf-8", "replace"))
    if (
        len(names) != 3
        or position != len(content)
        or zero
        or not incarnation
        or max(term, index_term) > TERM_MAX
        or max(durable, promised, index) > INDEX_MAX
    ):
        raise HardStateCorrupt(f"{path}: a field is out of range")
    vote, cluster_id, node_id = names
    return StoredHardState(
        cluster_id=cluster_id,
        node_id=node_id,
        incarnation=incarnation,
        hard_state=HardState(term=term, vote=vote or None),
        epoch=epoch,
        durable_index=durable,
        maybe_promised=promised,
        installing=(index, index_term) if index else None,
    )


def encode_hard_state(state: StoredHardState) -> bytes:
    """The file that `load_hard_state` reads."""
    numbers = (state.hard_state.term, state.incarnation, state.epoch, state.durable_index, state.maybe_promised)
    content = _HARD_STATE.pack(hard_state_file.MAGIC, VERSION, 0, *numbers, *(state.installing or (0, 0)))
    for name in (state.hard_state.vote or "", state.cluster_id, state.node_id):
        content += bytes((len(name.encode()),)) + name.encode()
    return with_checksum(content)


# -- entries --


def convert_entry(data: bytes) -> bytes:
    """The data of a log entry in today's format. Raises `MalformedMessage`."""
    if len(data) < ENTRY_HEAD_BYTES:
        raise MalformedMessage(f"entry data of {len(data)} bytes; at least {ENTRY_HEAD_BYTES} are needed")
    middle = _KIND_AND_ORIGIN.get(data[_KIND_OFFSET])
    if middle is None:
        raise MalformedMessage(f"entry of kind {data[_KIND_OFFSET]}; format 1 has kinds 1 to {max(_KINDS)}")
    return b"".join((data[:_KIND_OFFSET], middle, data[ENTRY_HEAD_BYTES:]))


# -- snapshots --


def convert_snapshot_header(file: File, header: SnapshotHeader) -> SnapshotHeader:
    """The header for `NO_SESSIONS` followed by the body in `file`, which has been verified."""
    size = header.meta.size_bytes
    checksum = checksum_of(file, header.body_offset, size, zlib.crc32(NO_SESSIONS))
    return header._replace(meta=replace(header.meta, size_bytes=len(NO_SESSIONS) + size), body_checksum=checksum)
