"""The exceptions of replog, grouped by who must act.

    ReplogError
      TryElsewhere      NotLeader
      TryLater          Busy, Unavailable, DeadlineExceeded, UpgradePending
      OutcomeUnknown, LeaseLost, SessionExpired, HistoryCompacted, IndexUnknown
      VersionConflict, IdConflict, AlreadyCommitted, RecordsRemoved, PositionUnknown
      CallerError       ConfigError, ProposalTooLarge, MembershipRefused, CommandFailed, ...
      PeerError         MalformedMessage, PeerRefused
      OperatorError     PortTaken, ApplicationOutdated, LocalFailure, StateCorrupt
        BackupError     BackupCorrupt, BackupKeyMismatch, BackupNotFound, BackupStoreFailed
        StorageError    DirectoryLocked, DiskFull, CommittedEntriesLost, ...
          WalError      WalCorrupt, WalFailed, ...
      NodeStopped

`TryElsewhere` and `TryLater` mean that the request had no effect, so a retry is safe. After
`OutcomeUnknown` the command may still take effect.
"""

from replog.errors.backups import BackupCorrupt, BackupError, BackupKeyMismatch, BackupNotFound, BackupStoreFailed
from replog.errors.events import AlreadyCommitted, IdConflict, PositionUnknown, RecordsRemoved, VersionConflict
from replog.errors.operators import (
    ApplicationOutdated,
    CommittedEntriesLost,
    DirectoryCopied,
    DirectoryExposed,
    DirectoryLocked,
    DiskFull,
    FormatUnknown,
    HardStateCorrupt,
    IdentityMismatch,
    IncompatibleSchema,
    LocalFailure,
    OperatorError,
    PortTaken,
    ReplayDiverged,
    SnapshotCorrupt,
    StateCorrupt,
    StorageError,
    StorageFailed,
)
from replog.errors.requests import (
    Busy,
    CallerError,
    ClientClosed,
    CommandFailed,
    ConfigError,
    DeadlineExceeded,
    HistoryCompacted,
    IndexUnknown,
    LeaseLost,
    MalformedMessage,
    MembershipChangePending,
    MembershipRefused,
    NodeStopped,
    NotLeader,
    OutcomeUnknown,
    PeerError,
    PeerRefused,
    PermissionDenied,
    ProposalTooLarge,
    QueryFailed,
    RepairPending,
    SessionExpired,
    StateMachineFailed,
    TryElsewhere,
    TryLater,
    Unavailable,
    UnknownCall,
    UnknownNode,
    UpgradePending,
    WalEntryTooLarge,
    WrongClass,
    WrongService,
)
from replog.errors.root import ReplogError
from replog.errors.wal import (
    WalAppendDiscarded,
    WalClosed,
    WalCorrupt,
    WalDiscarded,
    WalEntriesLost,
    WalEntryCorrupt,
    WalError,
    WalExists,
    WalExposed,
    WalFailed,
    WalFormatUnknown,
    WalHeaderCorrupt,
    WalLengthCorrupt,
    WalLocked,
    WalMissing,
    WalSegmentGap,
    WalSegmentOverlap,
    WalSegmentShort,
    WalSequenceUnknown,
    WalTrailingBytes,
)

# Deprecated names.
HardStateDamaged = HardStateCorrupt
SnapshotDamaged = SnapshotCorrupt
WalDamaged = WalCorrupt
WalEntryDamaged = WalEntryCorrupt
WalHeaderDamaged = WalHeaderCorrupt
WalLengthDamaged = WalLengthCorrupt

__all__ = [
    "AlreadyCommitted",
    "ApplicationOutdated",
    "BackupCorrupt",
    "BackupError",
    "BackupKeyMismatch",
    "BackupNotFound",
    "BackupStoreFailed",
    "Busy",
    "CallerError",
    "ClientClosed",
    "CommandFailed",
    "CommittedEntriesLost",
    "ConfigError",
    "DeadlineExceeded",
    "DirectoryCopied",
    "DirectoryExposed",
    "DirectoryLocked",
    "DiskFull",
    "FormatUnknown",
    "HardStateCorrupt",
    "HardStateDamaged",
    "HistoryCompacted",
    "IdConflict",
    "IdentityMismatch",
    "IncompatibleSchema",
    "IndexUnknown",
    "LeaseLost",
    "LocalFailure",
    "MalformedMessage",
    "MembershipChangePending",
    "MembershipRefused",
    "NodeStopped",
    "NotLeader",
    "OperatorError",
    "OutcomeUnknown",
    "PeerError",
    "PeerRefused",
    "PermissionDenied",
    "PortTaken",
    "PositionUnknown",
    "ProposalTooLarge",
    "QueryFailed",
    "RecordsRemoved",
    "RepairPending",
    "ReplayDiverged",
    "ReplogError",
    "SessionExpired",
    "SnapshotCorrupt",
    "SnapshotDamaged",
    "StateCorrupt",
    "StateMachineFailed",
    "StorageError",
    "StorageFailed",
    "TryElsewhere",
    "TryLater",
    "Unavailable",
    "UnknownCall",
    "UnknownNode",
    "UpgradePending",
    "VersionConflict",
    "WalAppendDiscarded",
    "WalClosed",
    "WalCorrupt",
    "WalDamaged",
    "WalDiscarded",
    "WalEntriesLost",
    "WalEntryCorrupt",
    "WalEntryDamaged",
    "WalEntryTooLarge",
    "WalError",
    "WalExists",
    "WalExposed",
    "WalFailed",
    "WalFormatUnknown",
    "WalHeaderCorrupt",
    "WalHeaderDamaged",
    "WalLengthCorrupt",
    "WalLengthDamaged",
    "WalLocked",
    "WalMissing",
    "WalSegmentGap",
    "WalSegmentOverlap",
    "WalSegmentShort",
    "WalSequenceUnknown",
    "WalTrailingBytes",
    "WrongClass",
    "WrongService",
]
