"""The layout of a snapshot file.

::

    | magic "RSNP" | version u16 = 2 | cluster version u16 | index u64 | term u64 |
    | body bytes u64 | body CRC-32 u32 | membership bytes u32 |
    | membership (canonical JSON, `replog.storage.codec`) ... |
    | from cluster version 5 on: a line feed, and the timeline (JSON, `replog.history`) ... |
    | CRC-32 of all preceding bytes u32 |
    | body ... |                                                     to the end of the file

Numbers are little-endian, and `membership bytes` includes the timeline. At cluster version 2 the
header is written as version 1, with zero in place of the cluster version, so that the previous
release can read it. The highest bit of the cluster version is set if the body only lists the state
machine's files (`replog.replica.application.file_list`).

The header is written last, over zeros, because it needs the body's size and checksum. An incomplete
file therefore has no magic number. An incoming `.part` file has its header from the start, since
the sender knows both.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Iterable
from typing import Final, NamedTuple

from replog import history
from replog.cluster_version import VERSION_2, VERSION_14, check_supported
from replog.errors import FormatUnknown, MalformedMessage, SnapshotCorrupt
from replog.storage.codec import decode_membership, encode_membership
from replog.storage.files import with_checksum
from replog.types import INDEX_MAX, TERM_MAX, Index, SnapshotMeta, Term, with_needs_files

MAGIC: Final = b"RSNP"
VERSION: Final = 2
_WITHOUT_CLUSTER_VERSION: Final = 1
_NEEDS_FILES: Final = 0x8000
_PLAUSIBLE_VERSION_MAX: Final = 127
"""Without a checksum that verifies, a higher number is taken for corruption."""
MEMBERSHIP_BYTES_MAX: Final = 1 << 20
"""A larger membership length counts as corruption."""

_FIXED: Final = struct.Struct("<4sHHQQQII")
_CHECK: Final = struct.Struct("<I")
HEADER_BYTES_MIN: Final = _FIXED.size + _CHECK.size
HEADER_BYTES_MAX: Final = HEADER_BYTES_MIN + MEMBERSHIP_BYTES_MAX

_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,20})\.snap")
_PART: Final = re.compile(r"([0-9]{20})-([0-9]{1,20})\.part")
_TEMPORARY: Final = re.compile(r"[0-9]{20}-[0-9]{1,20}\.(?:snap|part)\.tmp")
CORRUPT_SUFFIX: Final = ".damaged"
"""Appended to the name of a corrupt snapshot, which is kept for the operator."""


class SnapshotHeader(NamedTuple):
    """A decoded snapshot header."""

    meta: SnapshotMeta
    body_checksum: int
    body_offset: int
    """Length of the header."""


def snapshot_name(index: Index, term: Term) -> str:
    """``<20 digits index>-<term>.snap``"""
    return f"{index:020d}-{term}.snap"


def part_name(index: Index, term: Term) -> str:
    """The name of a snapshot that is still arriving."""
    return f"{index:020d}-{term}.part"


def parse_snapshot_name(name: str) -> tuple[Index, Term] | None:
    """(index, term); None for any other name."""
    return _parse(_NAME, name)


def snapshots_among(names: Iterable[str]) -> list[tuple[Index, Term]]:
    """The index and term of the snapshots among these file names, oldest first."""
    return sorted(filter(None, map(parse_snapshot_name, names)))


def parse_part_name(name: str) -> tuple[Index, Term] | None:
    """(index, term); None for any other name."""
    return _parse(_PART, name)


def is_temporary_name(name: str) -> bool:
    """Whether this is the temporary file of an unfinished snapshot."""
    return _TEMPORARY.fullmatch(name) is not None


def _parse(pattern: re.Pattern[str], name: str) -> tuple[Index, Term] | None:
    match = pattern.fullmatch(name)
    if match is None:
        return None
    index, term = int(match[1]), int(match[2])
    return (index, term) if 1 <= index <= INDEX_MAX and term <= TERM_MAX else None


def header_bytes(meta: SnapshotMeta) -> int:
    """The size of this snapshot's header, which does not depend on the body."""
    return HEADER_BYTES_MIN + len(_description(meta))


def _description(meta: SnapshotMeta) -> bytes:
    membership = encode_membership(meta.membership)
    return membership if meta.timeline is None else b"\n".join((membership, history.encode(meta.timeline)))


def encode_header(meta: SnapshotMeta, body_checksum: int) -> bytes:
    """The header; `meta.size_bytes` is the body's length."""
    membership = _description(meta)
    flagged = meta.cluster_version | (_NEEDS_FILES if meta.needs_files else 0)
    versions = (_WITHOUT_CLUSTER_VERSION, 0) if flagged == VERSION_2 else (VERSION, flagged)
    fixed = _FIXED.pack(MAGIC, *versions, meta.index, meta.term, meta.size_bytes, body_checksum, len(membership))
    return with_checksum(fixed + membership)


def _is_newer(data: bytes, version: int, end: int) -> bool:
    """Whether a header of an unknown `version` is that of a newer release, and not corrupt.

    `end`: where the checksum is in the known layout. If it verifies with a known version in place
    of this one, the version field is corrupt.
    """

    def verifies_as(other: int) -> bool:
        head = MAGIC + other.to_bytes(2, "little") + data[len(MAGIC) + 2 : end]
        return _CHECK.pack(zlib.crc32(head)) == data[end : end + _CHECK.size]

    if version <= VERSION or verifies_as(VERSION) or verifies_as(_WITHOUT_CLUSTER_VERSION):
        return False
    return version <= _PLAUSIBLE_VERSION_MAX or verifies_as(version)


def decode_header(data: bytes, path: str) -> SnapshotHeader:
    """Decode the header from the file's first `HEADER_BYTES_MAX` bytes.

    Raises `SnapshotCorrupt` or `FormatUnknown`.
    """
    if len(data) < HEADER_BYTES_MIN:
        raise SnapshotCorrupt(f"{path}: header is truncated: {len(data)} of at least {HEADER_BYTES_MIN} bytes")
    magic, version, cluster_version, index, term, size, body_checksum, membership_bytes = _FIXED.unpack_from(data)
    if magic != MAGIC:
        raise SnapshotCorrupt(f"{path}: magic is {magic!r}, expected {MAGIC!r}")
    end = _FIXED.size + membership_bytes
    if _is_newer(data, version, end):
        raise FormatUnknown(path, version, VERSION, "snapshot format")
    if version not in (_WITHOUT_CLUSTER_VERSION, VERSION):
        raise SnapshotCorrupt(f"{path}: version is {version}, known: {VERSION}")
    if membership_bytes > MEMBERSHIP_BYTES_MAX or end + _CHECK.size > len(data):
        raise SnapshotCorrupt(f"{path}: a membership of {membership_bytes} bytes does not fit")
    (stored,) = _CHECK.unpack_from(data, end)
    found = zlib.crc32(data[:end])
    if found != stored:
        raise SnapshotCorrupt(f"{path}: checksum of the header is {found:#010x}, expected {stored:#010x}")
    zero = cluster_version if version == _WITHOUT_CLUSTER_VERSION else 0
    needs_files = cluster_version >= _NEEDS_FILES + VERSION_14
    cluster_version -= _NEEDS_FILES if needs_files else 0
    cluster_version = check_supported(cluster_version, path) if version == VERSION else VERSION_2
    if zero or not 1 <= index <= INDEX_MAX or term > TERM_MAX:
        raise SnapshotCorrupt(f"{path}: index {index}, term {term} or the reserved field {zero} is out of range")
    described, _, timeline = data[_FIXED.size : end].partition(b"\n")
    try:
        meta = SnapshotMeta(
            index=index,
            term=term,
            membership=decode_membership(described),
            size_bytes=size,
            cluster_version=cluster_version,
            timeline=history.decode(timeline, history.Timeline) if timeline else None,
        )
    except MalformedMessage as error:
        raise SnapshotCorrupt(f"{path}: {error}") from None
    return SnapshotHeader(with_needs_files(meta, needs_files), body_checksum, end + _CHECK.size)
