"""The exceptions of replog, grouped by who must act.

    ReplogError
      TryElsewhere      NotLeader
      TryLater          Busy, Unavailable, DeadlineExceeded, UpgradePending
      OutcomeUnknown, LeaseLost, SessionExpired, HistoryCompacted, IndexUnknown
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

from __future__ import annotations

import re
from collections.abc import Sequence

from replog.text.escaping import quote

__path__: list[str] = []  # keeps the former submodules importable (`replog.deprecated.imports`)
_FOUND_CHARACTERS_MAX = 500
_PRIVATE_KEY = r"(?i)(?<=AGE-SECRET-KEY-)[\w-]+"
"""A backup key may be pasted into any setting, and errors are logged."""


class ReplogError(Exception):
    """Base class of replog's exceptions."""

    def __reduce__(self) -> tuple[object, ...]:
        """Copy and unpickle without `__init__`, whose parameters are usually not `args`."""
        return type(self).__new__, (type(self), *self.args), vars(self)


# -- Retryable errors and unknown outcomes --


class TryElsewhere(ReplogError):
    """Base class of errors after which the request can safely be retried on another node."""


class NotLeader(TryElsewhere):
    """The request needs the leader, and this node is not the leader. Nothing was appended.

    Retry on the node `leader` at `address`. Both are `None` while no leader is known, as during an
    election or a leadership transfer; retry after a short delay. `ReplogClient` follows these
    redirects automatically.
    """

    def __init__(self, leader: str | None = None, address: str | None = None) -> None:
        self.leader = leader
        self.address = address
        where = f"; the leader is {leader} at {address}" if leader else "; no leader is known"
        super().__init__(f"not the leader{where}")


class TryLater(ReplogError):
    """Base class of transient errors. The request had no effect and can safely be retried."""


class Busy(TryLater):
    """Backpressure: the node rejected the request because a limit was reached.

    `what` names the resource, `value` is its usage and `limit` its maximum. Retry with backoff, or
    reduce concurrency.
    """

    def __init__(self, what: str, value: int, limit: int) -> None:
        self.what, self.value, self.limit = what, value, limit
        super().__init__(f"busy: {what} is {value}, the limit is {limit}; try again later")


class Unavailable(TryLater):
    """No leader or quorum was reachable in time, or the node cannot serve the request now.

    Nothing was appended. Retry, and check the cluster's status if the error persists.
    """


class ClientClosed(Unavailable):
    """The client is closed, so the request was not sent. Create a new client."""

    def __init__(self) -> None:
        super().__init__("this client is closed; nothing was sent")


class DeadlineExceeded(TryLater):
    """The timeout expired before the request was sent or appended. It is safe to retry."""


class UpgradePending(TryLater):
    """The command was not applied, because a member of the cluster does not support it yet.

    Upgrade the application on all members, then retry.
    """


class LeaseLost(ReplogError):
    """The lease of a lock expired or was revoked, so another client may hold the lock now.

    Stop the protected work, and acquire the lock again before you resume it.
    """

    def __init__(self, what: str) -> None:
        self.what = what
        super().__init__(f"{what} could not be renewed in time, or was revoked; another client may hold it")


class OutcomeUnknown(ReplogError):
    """The command may or may not have been committed.

    The leader or the connection was lost after the command was sent. Retry only if the command is
    idempotent; otherwise read the state to find out.
    """


class HistoryCompacted(ReplogError):
    """The changes after index `since` are no longer available, because the log was compacted.

    `oldest` is the lowest index that can still be followed. Read the state with `read_with_index`,
    and resume from the index that it returns.
    """

    def __init__(self, since: int, oldest: int) -> None:
        self.since, self.oldest = since, oldest
        super().__init__(
            f"changes since index {since} have been compacted (available since index {oldest}); read the state"
            " with `read_with_index`, and resume from the index that it returns"
        )


class IndexUnknown(ReplogError):
    """Index `since` is not from this log, which ends at `newest`.

    The cluster was recreated or recovered, or it is a different cluster. Read the state with
    `read_with_index`, and resume from the index that it returns.
    """

    def __init__(self, since: int, newest: int, *, is_recovered: bool = False) -> None:
        self.since, self.newest = since, newest
        cause = (
            f"the cluster was recovered, so changes up to index {since} may have been lost"
            if is_recovered
            else f"index {since} is beyond the end of the log ({newest}): this is a recreated or different cluster"
        )
        super().__init__(f"{cause}; read the state with `read_with_index`, and resume from the index that it returns")


class SessionExpired(ReplogError):
    """The client session expired, so this attempt of the command was not applied.

    An earlier attempt may have been applied before the session expired. Read the state to find out.
    """

    def __init__(self, message: str = "the session has ended; this command was not applied now", time: int = 0) -> None:
        """`time` is the cluster time, which the client uses to open its next session."""
        super().__init__(message)
        self.time = time


# -- Invalid requests --


class CallerError(ReplogError):
    """Base class of errors in the request itself. Retrying it unchanged does not help."""


class ConfigError(CallerError):
    """A setting has an invalid value.

    `field` names the setting, `value` is what was given and `allowed` describes the valid values.
    """

    def __init__(self, field: str, value: object, allowed: str) -> None:
        self.field, self.value, self.allowed = field, value, allowed
        found = repr(value)
        if len(found) > _FOUND_CHARACTERS_MAX:
            found = found[:_FOUND_CHARACTERS_MAX] + "..."
        super().__init__(re.sub(_PRIVATE_KEY, "...", f"{field}: found {found}, allowed: {allowed}"))


class ProposalTooLarge(CallerError):
    """A command exceeds `entry_bytes_max`, or a batch exceeds `uncommitted_bytes_max`.

    Nothing was appended. Split the proposal, or raise the limit on all nodes.
    """

    def __init__(self, size_bytes: int, limit_bytes: int, field: str = "entry_bytes_max") -> None:
        self.size_bytes, self.limit_bytes = size_bytes, limit_bytes
        super().__init__(f"proposal of {size_bytes} bytes; the limit is {limit_bytes} bytes ({field})")


class WalEntryTooLarge(CallerError):
    """The entry exceeds `entry_bytes_max` or the limit of the log's length encoding.

    Nothing was written. Split the entry, raise the limit, or use a wider encoding.
    """

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        self.size_bytes, self.limit_bytes = size_bytes, limit_bytes
        super().__init__(f"entry of {size_bytes} bytes; the limit of this log is {limit_bytes} bytes")


class PermissionDenied(CallerError):
    """The role in the client's certificate does not permit this request.

    The request had no effect. Use a certificate with the role that the message names.
    """


class MembershipRefused(CallerError):
    """The membership change is invalid or unsafe now. The message gives the reason."""


class MembershipChangePending(MembershipRefused):
    """Another membership change is in progress, or the leader has not yet committed in its term.

    Retry after a short delay.
    """


class UnknownNode(CallerError):
    """`node` is not a member of the cluster. `known` lists the members."""

    def __init__(self, node: str, known: tuple[str, ...]) -> None:
        self.node, self.known = node, known
        super().__init__(f"unknown node {node!r}; the members are {', '.join(known) or '(none)'}")


class CommandFailed(CallerError):
    """The state machine raised an exception while applying the command.

    The command is committed, and fails in the same way on every node. `kind` is the name of the
    exception's class and `detail` its message.
    """

    def __init__(self, kind: str, message: str) -> None:
        self.kind, self.detail = kind, message
        super().__init__(f"{kind}: {message}")


class QueryFailed(CallerError):
    """The state machine raised an exception while answering the query.

    `kind` is the name of the exception's class and `detail` its message.
    """

    def __init__(self, kind: str, message: str) -> None:
        self.kind, self.detail = kind, message
        super().__init__(f"{kind}: {message}")


class UnknownCall(CallerError):
    """The cluster has no such object, command or query. Fix the call, or upgrade the nodes."""


class WrongClass(CallerError, TypeError):
    """A `Replicated` class has an invalid definition, such as a type that cannot be encoded."""


class StateMachineFailed(CallerError):
    """The state machine's method `hook` raised an exception or returned an invalid value.

    `index` is the log index of the state concerned, or `None`. Nothing was changed. This is a bug
    in the state machine.
    """

    def __init__(self, hook: str, index: int | None, detail: str) -> None:
        self.hook, self.index, self.detail = hook, index, detail
        where = f" at index {index}" if index is not None else ""
        super().__init__(f"the state machine failed in {hook}{where}: {detail}")


# -- Peer errors --


class PeerError(ReplogError):
    """Base class of protocol violations by a peer. The connection is closed; check that peer."""


class MalformedMessage(PeerError):
    """A message from the network is invalid. The receiver should close the connection."""


class PeerRefused(PeerError):
    """The peer handshake failed: cluster id, configuration, node id or incarnation do not match.

    The message shows both values. Fix the configuration on one side.
    """


# -- Shutdown --


class NodeStopped(ReplogError):
    """The node is stopping, has stopped or has failed. A failure is chained as `__cause__`.

    Use another node, or restart this one.
    """


# -- The host, the disk or the installation --


class OperatorError(ReplogError):
    """Base class of errors that need an operator. The message names the remedy."""


class PortTaken(OperatorError):
    """The node cannot listen on `address`, usually because another process does.

    Stop that process, or configure another address.
    """

    def __init__(self, address: str, reason: str) -> None:
        self.address = address
        super().__init__(f"cannot listen on {address}: {reason}; stop the process that uses it, or choose another")


class ApplicationOutdated(OperatorError):
    """The log contains a command that this version of the application does not know.

    The node stops, because skipping the command would make its state diverge. Restart it with the
    newer version; it resumes at that command.
    """


class IncompatibleSchema(ApplicationOutdated):
    """The code of a replicated object has no place for stored state or for a logged command.

    The node refuses to start, or stops, and nothing is lost. Each of the `problems` says what to
    declare: a rename, a removal or a migration.
    """

    def __init__(self, problems: Sequence[str]) -> None:
        self.problems = tuple(problems)
        super().__init__(". ".join(problems))


class ReplayDiverged(ApplicationOutdated):
    """A logged command would now do something else than when it was first applied.

    It is one of the entries from `first_index` to `last_index`. No peer could send a snapshot that
    covers it, so the node refuses to start, or stops. Nothing is lost, and the previous code
    still starts.
    """

    def __init__(self, message: str, first_index: int = 0, last_index: int = 0) -> None:
        self.first_index = first_index
        self.last_index = last_index
        super().__init__(message)


class LocalFailure(OperatorError):
    """Raise this from a state machine whose own disk or database has failed on this node.

    Other nodes may well apply the command, so the error must not become its result. The node stops
    instead. Fix the cause and restart it; it then applies the command again.
    """


class StateCorrupt(LocalFailure):
    """Raise this from a `DiskStateMachine` whose own files are corrupt. The node stops.

    Check the disk and restart the node. It then discards the files, and rebuilds the state from its
    own snapshot and log, or from another member. A cluster's only member may need a backup.
    """


class StorageError(OperatorError):
    """Base class of errors of the data directory or its disk. The message names the path."""


class DirectoryLocked(StorageError):
    """Another process holds the lock on the directory `path`.

    `pid` is that process, or `None` if unknown. Stop it, or use another directory.
    """

    def __init__(self, path: str, pid: int | None, advice: str = "") -> None:
        self.path, self.pid = path, pid
        holder = f"process {pid}" if pid is not None else "another process"
        super().__init__(f"{path}: locked by {holder}" + (advice and f"; {advice}"))


class DirectoryExposed(StorageError):
    """The data directory is writable by another user, or contains a symbolic link.

    That user could alter the node's log and votes. Restrict the directory to the node's user with
    `chown -R` and `chmod -R go-w`, and replace symbolic links with their targets.
    """

    def __init__(self, path: str, exposure: str) -> None:
        self.path, self.exposure = path, exposure
        super().__init__(
            f"{path}: {exposure}; a data directory must be writable only by the node's user: run chown -R and "
            "chmod -R go-w (for a container's volume, from a container that runs as root)"
        )


class IdentityMismatch(StorageError):
    """The data directory belongs to another node or cluster.

    `field` is the setting that differs, `found` the stored value and `expected` the configured one.
    Point the node at its own directory.
    """

    def __init__(self, path: str, field: str, found: object, expected: object) -> None:
        self.path, self.field, self.found, self.expected = path, field, found, expected
        super().__init__(f"{path}: {field} is {found!r} in this directory, but the configuration says {expected!r}")


class HardStateCorrupt(StorageError):
    """The `hard_state` file (term and vote) is missing, corrupt or older than the log.

    Run `replog reset` on the data directory, and the node rejoins as a learner.
    """


class DirectoryCopied(StorageError):
    """The data directory is a copy, and the original may have voted or acknowledged entries since.

    If the directory was only moved, confirm that with `replog moved`. Otherwise let the node rejoin
    as a learner.
    """

    def __init__(self, path: str, node_id: str) -> None:
        self.path = path
        super().__init__(
            f"{path}: this is a copy of the data directory of {node_id}, its only known voter. "
            f"If {node_id} has not run elsewhere since, and its cluster has not grown: "
            f"`replog moved {quote(path)} --yes`. "
            f"Otherwise run `replog reset {quote(path)} --yes`, and start {node_id} without initial_members"
        )


class FormatUnknown(StorageError):
    """The data is intact, but its format version is not supported by this release.

    Use the release that wrote it, or a later one.
    """

    def __init__(self, path: str, version: int, known: int, name: str = "format") -> None:
        """`name` says what is versioned; `known` is the newest version of this release."""
        self.path, self.version, self.known, self.name = path, version, known, name
        if version > known:
            text = f"{name} {version} is newer than this release supports (up to {known}); upgrade replog"
        else:
            text = f"written in {name} {version}, this replog reads {known}; it is intact: use the release"
            text += " that wrote it"
        super().__init__(f"{path}: {text}")


class CommittedEntriesLost(StorageError):
    """The log is missing entries that were durable.

    Restore the data directory, or run `replog reset` on it, and the node rejoins as a learner.
    """


class DiskFull(StorageError):
    """The disk is full, nearly full, or over its quota. The write was not acknowledged.

    From a proposal, it means that nothing was appended. The cluster still serves reads and commands
    that free space, and accepts writes again once data is deleted or space is added. A stand-alone
    log must be reopened.

    A proposal also fails with it when the nodes are near their memory limits.
    """


class StorageFailed(StorageError):
    """A write or fsync failed. It is not retried, because the file's contents are now unknown.

    Check the disk, then restart the node.
    """


class SnapshotCorrupt(StorageError):
    """A snapshot is corrupt or missing.

    The node falls back to an older snapshot if it has one. Otherwise restore the file, or let the
    node rejoin as a learner.
    """


# -- Backups --


class BackupError(OperatorError):
    """Base class of backup errors. The message names the location, and never a credential."""


class BackupCorrupt(BackupError):
    """A backup is truncated, fails a checksum, or lacks one of its files.

    Use another backup, or restore to an earlier point. `replog backup verify` lists all defects.
    """


class BackupNotFound(BackupError):
    """There is no backup at the location, or the requested point does not select exactly one.

    `replog backup list` shows what can be restored.
    """


class BackupStoreFailed(BackupError):
    """The folder or object store is unreachable or full, or it rejected the credentials."""


class BackupKeyMismatch(BackupError):
    """A file is encrypted and no given key opens it, or a key was given and it is not encrypted.

    Pass the private keys as `identities`. `allow_unencrypted` accepts plain files beside them.
    """


# -- The write-ahead log --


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


# Deprecated names.
HardStateDamaged = HardStateCorrupt
SnapshotDamaged = SnapshotCorrupt
WalDamaged = WalCorrupt
WalEntryDamaged = WalEntryCorrupt
WalHeaderDamaged = WalHeaderCorrupt
WalLengthDamaged = WalLengthCorrupt

__all__ = [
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
    "ProposalTooLarge",
    "QueryFailed",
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
]
