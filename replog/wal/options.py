"""Settings of a write-ahead log."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from replog.errors import ConfigError


class LengthEncoding(IntEnum):
    """The encoding of each entry's length prefix. Stored in byte 6 of the segment header."""

    UINT16 = 1
    UINT32 = 2
    UINT64 = 3
    UVARINT = 4

    @property
    def label(self) -> str:
        """The name for command lines and JSON: ``uint16``, ``uint32``, ``uint64``, ``uvarint``."""
        return self.name.lower()


class ChecksumType(IntEnum):
    """The checksum that follows each entry. Stored in byte 7 of the segment header."""

    CRC32 = 1
    """IEEE 802.3, 4 bytes."""
    CRC64 = 2
    """CRC-64/GO-ISO, 8 bytes."""

    @property
    def label(self) -> str:
        """The name for command lines and JSON: ``crc32``, ``crc64``."""
        return self.name.lower()


ENTRY_BYTES_MAX_DEFAULT: Final = 64 << 20
SEQUENCE_MAX: Final = 2**64 - 1
"""Never assigned to an entry, so that the next sequence number always fits in 64 bits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalOptions:
    """Settings of a log. An invalid value raises `ConfigError`.

    `length_encoding` and `checksum_type` are stored in each segment, and may differ between
    segments. For `open`, `None` keeps the newest segment's value, and any other value takes effect
    at the next rollover.
    """

    length_encoding: LengthEncoding | None = None
    """Encoding of entry lengths. A new log defaults to `UINT32`."""
    checksum_type: ChecksumType | None = None
    """Checksum of entries. A new log defaults to `CRC32`."""
    segment_bytes_max: int = 64 << 20
    """Size in bytes at which the next append rolls over to a new segment.

    A segment can exceed it by one entry.
    """
    preallocate_bytes: int | None = None
    """Bytes to preallocate per segment. `None` means `segment_bytes_max`; 0 disables it."""
    entry_bytes_max: int = ENTRY_BYTES_MAX_DEFAULT
    """Maximum size of an entry's data, at most 1 GiB.

    A larger append is rejected, and a larger length on disk counts as corruption.
    """
    first_sequence: int = 0
    """Sequence number of the first entry. Used only by `create`."""
    sole_writer: bool = False
    """Whether only replog ever writes to this log.

    The Go library can leave stale bytes after the end of a log. If true, such bytes count as
    corruption; if false, `open` moves them to a separate file.
    """
    prepare_next: bool = True
    """Prepare the next segment's file in a background thread, so that rollover is fast.

    If false, the rollover creates the file, and the order of I/O calls is deterministic.
    """

    def __post_init__(self) -> None:
        _check_range("segment_bytes_max", self.segment_bytes_max, 1, 2**62)
        if self.preallocate_bytes is not None:
            _check_range("preallocate_bytes", self.preallocate_bytes, 0, 2**62)
        _check_range("entry_bytes_max", self.entry_bytes_max, 0, 2**30)
        _check_range("first_sequence", self.first_sequence, 0, SEQUENCE_MAX - 1)

    @property
    def preallocation(self) -> int:
        """The effective number of bytes to preallocate per segment."""
        return self.segment_bytes_max if self.preallocate_bytes is None else self.preallocate_bytes


def _check_range(field: str, value: int, low: int, high: int) -> None:
    if type(value) is not int or not low <= value <= high:
        raise ConfigError(field, value, f"{low} to {high}")
