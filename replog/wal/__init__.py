"""A write-ahead log (WAL) of checksummed entries in segment files, usable without Raft.

    from replog import wal

    wal.create("/var/lib/app/wal")
    with wal.open("/var/lib/app/wal") as log:  # locks, recovers and verifies the log
        sequence = log.append(b"an entry")     # durable on return (group commit)
        first = log.append_many([b"one", b"two"])
        assert log.read(sequence) == b"an entry"

    for sequence, data in wal.Reader("/var/lib/app/wal"):
        ...

`WalOptions` holds the settings. A sync policy (`GroupedSync`, `ImmediateSync`, `PeriodicSync` or
`NoSync`) decides when an append is durable. The file format is shared with a Go library.
"""

from replog.errors import (
    DiskFull,
    WalClosed,
    WalCorrupt,
    WalDiscarded,
    WalEntryTooLarge,
    WalError,
    WalExists,
    WalExposed,
    WalFailed,
    WalLocked,
    WalMissing,
    WalSequenceUnknown,
)
from replog.wal.format import Codec, codec_of
from replog.wal.log import Log, RolloverCallback, SegmentInfo
from replog.wal.opening import create, exists
from replog.wal.opening import open_log as open  # noqa: A004 - the public name is `wal.open`
from replog.wal.options import ChecksumType, LengthEncoding, WalOptions
from replog.wal.reader import Reader
from replog.wal.recovery.apply import Recovery
from replog.wal.recovery.inspect import Inspection, inspect
from replog.wal.segment_set import Frames
from replog.wal.sync import GroupedSync, ImmediateSync, NoSync, PeriodicSync, SyncPolicy

__all__ = [
    "ChecksumType",
    "Codec",
    "DiskFull",
    "Frames",
    "GroupedSync",
    "ImmediateSync",
    "Inspection",
    "LengthEncoding",
    "Log",
    "NoSync",
    "PeriodicSync",
    "Reader",
    "Recovery",
    "RolloverCallback",
    "SegmentInfo",
    "SyncPolicy",
    "WalClosed",
    "WalCorrupt",
    "WalDiscarded",
    "WalEntryTooLarge",
    "WalError",
    "WalExists",
    "WalExposed",
    "WalFailed",
    "WalLocked",
    "WalMissing",
    "WalOptions",
    "WalSequenceUnknown",
    "codec_of",
    "create",
    "exists",
    "inspect",
    "open",
]
