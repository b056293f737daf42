"""The settings of a log: those that are written into its segments, and those of each open."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from replog.errors import ConfigError


class LengthEncoding(IntEnum):
    """How the length in front of an entry is written. Byte 6 of a segment's header."""

    UINT16 = 1
    UINT32 = 2
    UINT64 = 3
    UVARINT = 4

    @property
    def label(self) -> str:
        """The name for command lines and JSON: ``uint16``, ``uint32``, ``uint64``, ``uvarint``."""
        return self.name.lower()


class ChecksumType(IntEnum):
    """Which checksum stands behind an entry. Byte 7 of a segment's header."""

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
"""No entry gets this one. So the number behind an entry always fits into 64 bits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WalOptions:
    """Settings of a log, checked when they are made (`ConfigError`).

    The first two are written into every segment, and segments of one log may differ. At `open`,
    None means "as in the newest segment", and another value counts from the next rollover on.
    """

    length_encoding: LengthEncoding | None = None
    """None: UINT32 for a new log."""
    checksum_type: ChecksumType | None = None
    """None: CRC32 for a new log."""
    segment_bytes_max: int = 64 << 20
    """An append that finds its segment at this size begins the next one; at least 1.

    So a segment may be one entry longer.
    """
    preallocate_bytes: int | None = None
    """Real blocks that a new segment gets at once. None: `segment_bytes_max`; 0: none."""
    entry_bytes_max: int = ENTRY_BYTES_MAX_DEFAULT
    """Longest data of an entry; at most 1 GiB, as it is written at once.

    A longer append is refused. A longer length in a file counts as damage.
    """
    first_sequence: int = 0
    """Sequence number of the first entry. Only `create` looks at it."""
    sole_writer: bool = False
    """True: no other program writes to this log.

    The Go library leaves bytes behind the end of a log that it has continued. True: they are
    damage. False: `open` puts them aside (`replog.wal.recovery.leftovers`).
    """
    prepare_next: bool = True
    """Make the next segment's file in a thread, so that a rollover finds it ready.

    False: make it at the rollover. No thread is started, and the order of calls is always the same.
    """

    def __post_init__(self) -> None:
        _check_range("segment_bytes_max", self.segment_bytes_max, 1, 2**62)
        if self.preallocate_bytes is not None:
            _check_range("preallocate_bytes", self.preallocate_bytes, 0, 2**62)
        _check_range("entry_bytes_max", self.entry_bytes_max, 0, 2**30)
        _check_range("first_sequence", self.first_sequence, 0, SEQUENCE_MAX - 1)

    @property
    def preallocation(self) -> int:
        """Bytes of blocks that a new segment gets; 0: none."""
        return self.segment_bytes_max if self.preallocate_bytes is None else self.preallocate_bytes


def _check_range(field: str, value: int, low: int, high: int) -> None:
    if type(value) is not int or not low <= value <= high:
        raise ConfigError(field, value, f"{low} to {high}")
