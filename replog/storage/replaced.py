"""The directory `replaced`: states that a peer's snapshot has replaced, which may be last copies.

Each is an ordinary snapshot file, which a restore accepts. The latest is kept for each `Reason`.
The node never reads them.
"""

from __future__ import annotations

from contextlib import suppress
from enum import Enum
from typing import Final

from replog.filesystem import FileSystem, join, remove_if_present
from replog.storage.repairs import Repair
from replog.storage.snapshots.files import BodySink
from replog.storage.snapshots.store import write_file
from replog.types import SnapshotMeta, SnapshotWriter

DIRECTORY: Final = "replaced"
KIND: Final = "state_kept"
"""Not a `RepairKind`, because those are counted and raise an alert."""


class Reason(Enum):
    """The name is that of the file, and the value says why the state was replaced."""

    DIVERGED = "it differed from the other nodes' or from this node's record"
    UNCOMPARED = "that peer may have applied the same commands with other code"
    BEHIND = "it was behind, and no majority was there to confirm the snapshot"
    MISMATCHED = "the restored state did not match the digest"
    """This one is the node's own snapshot, which its later snapshots replace."""


_FIRST_FILES: Final = {Reason.DIVERGED: "diverged-first.snap", Reason.UNCOMPARED: "uncompared-first.snap"}
"""The first state is kept too, since every later one descends from the snapshot that replaced it.

Keeping all of them would let a command that is not deterministic fill the disk.
"""


class ReplacedStates:
    def __init__(self, fs: FileSystem, data_directory: str) -> None:
        self._fs = fs
        self._directory = join(data_directory, DIRECTORY)
        self._first = {reason: join(self._directory, name) for reason, name in _FIRST_FILES.items()}
        for reason in Reason:
            self._remove(f"{self.path(reason)}.tmp")
        self._known = [reason for reason in Reason if self._descriptions(reason)]
        """Spares `notes` the disk if nothing was kept."""

    def path(self, reason: Reason) -> str:
        return join(self._directory, f"{reason.name.lower()}.snap")

    def has(self, reason: Reason) -> bool:
        return self._exists(self.path(reason))

    def _exists(self, path: str) -> bool:
        with suppress(OSError):
            return self._fs.exists(path)
        return False

    def write(self, reason: Reason, meta: SnapshotMeta, writer: SnapshotWriter) -> None:
        """Durable on return. Raises `OSError`, or what `writer` raises."""
        self._fs.make_dirs(self._directory)
        temporary, _ = write_file(self._fs, self.path(reason), meta, writer, BodySink)
        self._known = [each for each in Reason if each is reason or each in self._known]
        if (first := self._first.get(reason)) and self._fs.exists(self.path(reason)) and not self._fs.exists(first):
            self._rename(self.path(reason), first)
        self._rename(temporary, self.path(reason))

    def _rename(self, source: str, target: str) -> None:
        self._fs.rename(source, target)
        self._fs.sync_dir(self._directory)

    def remove(self, reason: Reason) -> None:
        self._remove(self.path(reason))

    def _remove(self, path: str) -> None:
        with suppress(OSError):
            remove_if_present(self._fs, path)

    def describe(self, reason: Reason) -> str:
        if reason is Reason.MISMATCHED:
            return f"{self.path(reason)} is the first snapshot for which {reason.value}."
        return f"{self.path(reason)} holds the state that a peer's snapshot has replaced: {reason.value}."

    def _descriptions(self, reason: Reason) -> list[str]:
        texts = [self.describe(reason)] if self.has(reason) else []
        if (first := self._first.get(reason)) and self._exists(first):
            texts.append(
                f"{first} holds the first of several states that a peer's snapshot has replaced: {reason.value}."
                " Only the first and the latest are kept."
            )
        return texts

    def notes(self) -> tuple[Repair, ...]:
        """For the status, until the operator deletes the files."""
        return tuple(Repair(KIND, text) for reason in self._known for text in self._descriptions(reason))
