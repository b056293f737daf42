"""Errors that need an operator: the host, the disk or the installation is at fault."""

from __future__ import annotations

from collections.abc import Sequence

from replog.errors.root import ReplogError
from replog.text.escaping import quote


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
        self.problems = tuple(dict.fromkeys(problems))  # several checks may find the same one
        super().__init__(". ".join(self.problems))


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
