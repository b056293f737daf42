"""Errors for which a person has to look at the machine, the disk or the installation."""

from __future__ import annotations

from replog.errors.root import ReplogError
from replog.text.escaping import quote


class OperatorError(ReplogError):
    """The machine, the disk or the installation needs a person. Do what the message says."""


class PortTaken(OperatorError):
    """Another process listens on the address. Stop it, or configure another address."""

    def __init__(self, address: str, reason: str) -> None:
        self.address = address
        super().__init__(f"cannot listen on {address}: {reason}; configure another address, or stop what listens there")


class ApplicationOutdated(OperatorError):
    """The log has a command that this version of the application does not know.

    The node stops here, because its state would differ from the others'. Start it with the newer
    version; it goes on where it stopped.
    """


class StorageError(OperatorError):
    """The data directory or its disk cannot be used. Look at the path in the message."""


class DirectoryLocked(StorageError):
    """Another process has the directory open. Stop it, or use another directory."""

    def __init__(self, path: str, pid: int | None) -> None:
        self.path, self.pid = path, pid
        holder = f"process {pid}" if pid is not None else "another process"
        super().__init__(f"{path}: locked by {holder}")


class DirectoryExposed(StorageError):
    """Another user could change what this node has promised.

    Give the directory to the node's user alone: ``chown -R``, ``chmod -R go-w``. Put a file in the
    place of a symbolic link.
    """

    def __init__(self, path: str, exposure: str) -> None:
        self.path, self.exposure = path, exposure
        super().__init__(
            f"{path}: {exposure}; only the node's own user may change a data directory: use chown -R and "
            "chmod -R go-w, for a container's volume in a container that runs as root"
        )


class IdentityMismatch(StorageError):
    """The directory is that of another node or cluster. Point the node at its own."""

    def __init__(self, path: str, field: str, found: object, expected: object) -> None:
        self.path, self.field, self.found, self.expected = path, field, found, expected
        super().__init__(f"{path}: {field} is {found!r} in this directory, but the configuration says {expected!r}")


class HardStateDamaged(StorageError):
    """The file with term and vote is missing, does not verify, or is older than the log.

    Put the directory aside, and let the node rejoin as a learner.
    """


class DirectoryCopied(StorageError):
    """The directory is a copy of another one, which may have promised more since.

    Say that it was moved (`replog moved`), or let the node rejoin as a learner.
    """

    def __init__(self, path: str, node_id: str) -> None:
        self.path = path
        super().__init__(
            f"{path}: this is a copy of the data directory of {node_id}, the only voter that it knows. "
            f"If {node_id} has not run elsewhere since, and its cluster has not grown: "
            f"`replog moved {quote(path)} --yes`. "
            f"Else put the directory aside, start {node_id} without initial_members, and add it as a learner"
        )


class FormatUnknown(StorageError):
    """The data is intact, but another release of replog wrote it. Use that release."""

    def __init__(self, path: str, version: int, known: int, name: str = "format") -> None:
        """`name`: what `version` is a version of. `known`: the newest one of this release."""
        self.path, self.version, self.known, self.name = path, version, known, name
        if version > known:
            text = f"{name} {version} is newer than this release supports (up to {known}); upgrade replog"
        else:
            text = f"written in {name} {version}, this replog reads {known}; nothing is damaged: use the replog"
            text += " that wrote it"
        super().__init__(f"{path}: {text}")


class CommittedEntriesLost(StorageError):
    """The log ends before entries that were durable.

    Restore the directory, or put it aside and let the node rejoin as a learner.
    """


class DiskFull(StorageError):
    """There is no room; nothing of this write was acknowledged. Make room, then open again."""


class StorageFailed(StorageError):
    """A write or sync failed, and nothing is tried again on that file.

    Look at the disk, then start the node again.
    """


class SnapshotDamaged(StorageError):
    """A snapshot does not verify. An older one is used, if there is one.

    If there is none, restore it, or let the node rejoin as a learner.
    """
