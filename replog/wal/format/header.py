"""The first 16 bytes of a segment, little-endian.

::

    | magic "WAL\\0" | version u16 = 1 | length encoding u8 | checksum type u8 |
    | first sequence u64 |
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from replog.wal.options import ChecksumType, LengthEncoding, WalOptions

MAGIC: Final = b"WAL\0"
VERSION: Final = 1
HEADER_BYTES: Final = 16

_HEADER: Final = Struct("<4sHBBQ")


class Header(NamedTuple):
    """A valid segment header."""

    length_encoding: LengthEncoding
    checksum_type: ChecksumType
    first_sequence: int


class HeaderFault(IntEnum):
    """Why a header is invalid. Each has its own row in the recovery table."""

    MISSING = 1
    """Shorter than a header, or all zeros."""
    MAGIC = 2
    VERSION = 3
    LENGTH_ENCODING = 4
    CHECKSUM_TYPE = 5


def new_header(options: WalOptions, first_sequence: int) -> Header:
    """The header of a log's first segment, with the defaults for what `options` leaves open."""
    return Header(
        options.length_encoding or LengthEncoding.UINT32, options.checksum_type or ChecksumType.CRC32, first_sequence
    )


def encode_header(header: Header) -> bytes:
    return _HEADER.pack(MAGIC, VERSION, header.length_encoding, header.checksum_type, header.first_sequence)


def decode_header(data: bytes) -> Header | tuple[HeaderFault, str]:
    """Decode the header at the start of `data`, or return the fault and its description."""
    if len(data) < HEADER_BYTES:
        return HeaderFault.MISSING, f"header is truncated: {len(data)} of {HEADER_BYTES} bytes"
    magic, version, encoding, checksum_type, first_sequence = _HEADER.unpack_from(data)
    if not any(data[:HEADER_BYTES]):
        return HeaderFault.MISSING, "header is all zeros"
    if magic != MAGIC:
        return HeaderFault.MAGIC, f"magic is {magic!r}, expected {MAGIC!r}"
    if version != VERSION:
        # A header has no checksum, so a newer version cannot be told from a corrupt one.
        advice = "; if a newer release wrote it, upgrade replog, and do not repair it" if version > VERSION else ""
        return HeaderFault.VERSION, f"version is {version}, known: {VERSION}{advice}"
    if encoding not in LengthEncoding._value2member_map_:
        return HeaderFault.LENGTH_ENCODING, f"length encoding is {encoding}, known: {_known(LengthEncoding)}"
    if checksum_type not in ChecksumType._value2member_map_:
        return HeaderFault.CHECKSUM_TYPE, f"checksum type is {checksum_type}, known: {_known(ChecksumType)}"
    return Header(LengthEncoding(encoding), ChecksumType(checksum_type), first_sequence)


def _known(kind: type[IntEnum]) -> str:
    return ", ".join(f"{member.value} ({member.name.lower()})" for member in kind)
