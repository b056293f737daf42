"""Errors of the write-ahead log."""

from __future__ import annotations

from replog.errors.operators import DirectoryExposed, DirectoryLocked, StorageError, StorageFailed


class WalError(StorageError):
    """Base class of the errors of the write-ahead log."""


class WalLocked(WalError, DirectoryLocked):
    """Another process has the log open for writing. Stop it, or use a `Reader`, which needs no
    lock.
    """


class WalExposed(WalError, DirectoryExposed):
    """The log's directory is writable by another user. See `DirectoryExposed`."""


class WalClosed(WalError):
    """The log or the reader is closed."""


class WalFailed(WalError, StorageFailed):
    """An I/O operation on the log failed.

    After a failed write or fsync, every waiting and later append raises this error. Check the disk,
    then reopen the log.
    """


class WalCorrupt(WalError):
    """The log is corrupt in a way that a torn write cannot explain. Nothing was changed.

    `segment` is the file's path, `offset` the position in it, and `sequence` the first unreadable
    sequence number (`None` if unknown). Inspect the log with `replog wal verify`, then restore it
    from a backup or run `replog wal repair`.
    """

    def __init__(self, segment: str, offset: int, sequence: int | None, reason: str) -> None:
        self.segment, self.offset, self.sequence, self.reason = segment, offset, sequence, reason
        super().__init__(f"{segment}: offset {offset}, sequence {sequence}: {reason}")


class WalEntryCorrupt(WalCorrupt):
    """An entry has a checksum mismatch. Restore the log, or run `replog wal repair`."""


class WalLengthCorrupt(WalCorrupt):
    """An entry's length field is corrupt or exceeds the limit.

    If the entry really is that large, raise `entry_bytes_max`. Otherwise restore the log, or run
    `replog wal repair`.
    """


class WalSegmentShort(WalCorrupt):
    """A sealed segment is truncated in the middle of an entry.

    Restore the log, or run `replog wal repair`.
    """


class WalTrailingBytes(WalCorrupt):
    """A sealed segment has extra bytes after its last entry.

    Restore the log, or run `replog wal repair`.
    """


class WalSegmentGap(WalCorrupt):
    """Entries are missing between two segments. Restore them, or run `replog wal repair`."""


class WalSegmentOverlap(WalCorrupt):
    """Two segments contain the same sequence numbers.

    Remove the segment that does not belong, or run `replog wal repair`.
    """


class WalHeaderCorrupt(WalCorrupt):
    """A segment's header is missing, has the wrong magic number, or does not match the file name.

    Restore the log, or run `replog wal repair`.
    """


class WalFormatUnknown(WalCorrupt):
    """A segment's header names an unknown version, length encoding or checksum type.

    If a newer release wrote it, upgrade. Otherwise restore the log.
    """


class WalEntriesLost(WalCorrupt):
    """The log is missing entries that were durable. Nothing was changed; restore the directory."""


class WalMissing(WalError):
    """The directory contains no log. Create one with `wal.create`, or check the path."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        super().__init__(f"{directory}: no log found")


class WalExists(WalError):
    """The directory already contains a log. Open it, or use another directory."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        super().__init__(f"{directory}: a log already exists")


class WalSequenceUnknown(WalError):
    """The sequence number is outside the log, which holds `first` to `next_sequence - 1`."""

    def __init__(self, sequence: int, first: int, next_sequence: int) -> None:
        self.sequence, self.first, self.next_sequence = sequence, first, next_sequence
        held = (
            f"the log holds {first} to {next_sequence - 1}"
            if next_sequence > first
            else f"the log is empty and its next sequence is {next_sequence}"
        )
        super().__init__(f"sequence {sequence}: {held}")


class WalDiscarded(WalError):
    """The writer truncated entries that this reader had already returned.

    Create a new reader at a sequence number that still exists.
    """

    def __init__(self, segment: str, sequence: int) -> None:
        self.segment, self.sequence = segment, sequence
        super().__init__(f"{segment}: sequence {sequence} was truncated after it was read")


class WalAppendDiscarded(WalError):
    """`truncate_behind` or `reset` discarded the entry while its append waited for an fsync.

    Append it again if it is still needed.
    """

    def __init__(self, sequence: int, next_sequence: int) -> None:
        self.sequence, self.next_sequence = sequence, next_sequence
        super().__init__(
            f"sequence {sequence} was truncated before it was synced; the log now ends before {next_sequence}"
        )
