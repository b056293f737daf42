"""The recovery decision table: the meaning of each finding in each place, and the action.

Every row has its own test. A finding without a row is a bug.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

from replog.errors import (
    WalCorrupt,
    WalEntryCorrupt,
    WalFormatUnknown,
    WalHeaderCorrupt,
    WalLengthCorrupt,
    WalSegmentGap,
    WalSegmentOverlap,
    WalSegmentShort,
    WalTrailingBytes,
)
from replog.wal.format.header import HeaderFault


class Location(Enum):
    """Where in the log a finding is."""

    LAST = "last segment"
    SEALED = "sealed segment"
    ONLY = "only segment"
    BETWEEN = "between two segments"
    DIRECTORY = "directory"


class Symptom(Enum):
    """What was found. The first ten describe the bytes after a segment's last valid entry."""

    CLEAN_END = "end of file"
    ZEROS = "zeros"
    MISSING_SECTOR = "a sector's share of the entry is all zeros"
    FILE_ENDS = "the file ends inside the entry"
    PREFIX = "the end of the entry was never written"
    BAD_ENTRY = "the entry does not match its checksum, and no lost sector explains it"
    BYTE_CHANGED = "the entry is whole but for one byte"
    BAD_LENGTH = "the length is over the limit, or no number of 64 bits"
    LENGTH_CHANGED = "the entry is whole but for its length, or good entries stand inside of it"
    LEFT_OVER = "the rest of an entry that another program has written over"
    TRAILING_BYTES = "bytes behind the last entry"
    GAP = "sequence numbers missing between segments"
    OVERLAP = "sequence numbers in two segments"
    NAME_MISMATCH = "header and file name disagree"
    HEADER_MISSING = "shorter than a header, or all zeros"
    MAGIC_UNKNOWN = "bad magic"
    VERSION_UNKNOWN = "unknown version"
    ENCODING_UNKNOWN = "unknown length encoding"
    CHECKSUM_UNKNOWN = "unknown checksum type"
    TEMPORARY = "a temporary file of ours"
    RESET = "a reset that was not finished"


class Action(Enum):
    """What `open` does."""

    OPEN = "nothing"
    CUT = "cut there, zero what follows, sync, count it"
    KEEP_AND_CUT = "keep what follows in a file of its own, then cut there"
    REMOVE = "remove, count it"
    FINISH = "finish it"
    REFUSE = "refuse, change nothing"


class Row(NamedTuple):
    """One row of the table."""

    found: Symptom
    place: Location
    meaning: str
    action: Action
    error: type[WalCorrupt] | None = None


_NO = Action.REFUSE
RECOVERY_TABLE: Final[tuple[Row, ...]] = (
    Row(Symptom.CLEAN_END, Location.LAST, "clean end", Action.OPEN),
    Row(Symptom.ZEROS, Location.LAST, "clean end of a preallocated segment", Action.OPEN),
    Row(Symptom.MISSING_SECTOR, Location.LAST, "torn write", Action.CUT),
    Row(Symptom.FILE_ENDS, Location.LAST, "torn write", Action.CUT),
    Row(Symptom.PREFIX, Location.LAST, "torn write", Action.CUT),
    Row(Symptom.BAD_ENTRY, Location.LAST, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.BYTE_CHANGED, Location.LAST, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.BAD_LENGTH, Location.LAST, "damaged length", _NO, WalLengthCorrupt),
    Row(Symptom.LENGTH_CHANGED, Location.LAST, "damaged length", _NO, WalLengthCorrupt),
    Row(
        Symptom.LEFT_OVER,
        Location.LAST,
        "rest of a torn write that another program has written over",
        Action.KEEP_AND_CUT,
    ),
    Row(Symptom.HEADER_MISSING, Location.LAST, "crash while it was created", Action.REMOVE),
    Row(Symptom.CLEAN_END, Location.SEALED, "sealed", Action.OPEN),
    Row(Symptom.ZEROS, Location.SEALED, "trailing zeros in a sealed segment", _NO, WalTrailingBytes),
    Row(Symptom.TRAILING_BYTES, Location.SEALED, "trailing bytes in a sealed segment", _NO, WalTrailingBytes),
    Row(Symptom.FILE_ENDS, Location.SEALED, "short sealed segment", _NO, WalSegmentShort),
    Row(Symptom.MISSING_SECTOR, Location.SEALED, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.PREFIX, Location.SEALED, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.BAD_ENTRY, Location.SEALED, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.BYTE_CHANGED, Location.SEALED, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.BAD_LENGTH, Location.SEALED, "damaged length", _NO, WalLengthCorrupt),
    Row(Symptom.LENGTH_CHANGED, Location.SEALED, "damaged length", _NO, WalLengthCorrupt),
    Row(Symptom.LEFT_OVER, Location.SEALED, "damaged entry", _NO, WalEntryCorrupt),
    Row(Symptom.HEADER_MISSING, Location.SEALED, "header missing", _NO, WalHeaderCorrupt),
    Row(Symptom.HEADER_MISSING, Location.ONLY, "header missing", _NO, WalHeaderCorrupt),
    Row(Symptom.GAP, Location.BETWEEN, "missing entries", _NO, WalSegmentGap),
    Row(Symptom.OVERLAP, Location.BETWEEN, "entries twice", _NO, WalSegmentOverlap),
    *(
        Row(found, place, meaning, _NO, error)
        for found, meaning, error in (
            (Symptom.NAME_MISMATCH, "renamed segment", WalHeaderCorrupt),
            (Symptom.MAGIC_UNKNOWN, "not a segment", WalHeaderCorrupt),
            (Symptom.VERSION_UNKNOWN, "another version", WalFormatUnknown),
            (Symptom.ENCODING_UNKNOWN, "another length encoding", WalFormatUnknown),
            (Symptom.CHECKSUM_UNKNOWN, "another checksum type", WalFormatUnknown),
        )
        for place in (Location.LAST, Location.SEALED, Location.ONLY)
    ),
    Row(Symptom.TEMPORARY, Location.DIRECTORY, "crash before rename", Action.REMOVE),
    Row(Symptom.RESET, Location.DIRECTORY, "crash during a reset", Action.FINISH),
)
ROWS: Final = {(row.found, row.place): row for row in RECOVERY_TABLE}

HEADER_FAULTS: Final = {
    HeaderFault.MISSING: Symptom.HEADER_MISSING,
    HeaderFault.MAGIC: Symptom.MAGIC_UNKNOWN,
    HeaderFault.VERSION: Symptom.VERSION_UNKNOWN,
    HeaderFault.LENGTH_ENCODING: Symptom.ENCODING_UNKNOWN,
    HeaderFault.CHECKSUM_TYPE: Symptom.CHECKSUM_UNKNOWN,
}
