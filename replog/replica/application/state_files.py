"""`StateFiles`: lists, reads, scrubs and restores the files of a `HasStateFiles` machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from hashlib import sha256
from typing import Any, BinaryIO, Final

from replog.errors import SnapshotCorrupt
from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.replica.application.file_list import FileList, read_contents
from replog.statemachine import HasStateFiles, StateFile
from replog.storage.corruption.scrub import CorruptStateFile, Step
from replog.storage.file_pool import FilePool, pieces
from replog.storage.files import is_medium_error

INCOMING: Final = "incoming"
"""The owner in the pool of the files of a snapshot that is being received or restored."""
_COPIES_IN_REPAIR: Final = 4
"""Three corrupt copies of a file, and the one that is made of them."""
_NAME_BYTES_MAX: Final = 255
_HASH_BYTES: Final = 32
_PAIRS: Final = (("snapshot", "snapshot_without_files"), ("restore", "restore_with_files"))

Guard = Callable[[str, Callable[[], Any], Any], Any]
"""Calls the hook of that name. If it fails, that is logged, and the last argument is returned."""


class StateFiles:
    def __init__(self, machine: HasStateFiles, directory: str, guard: Guard) -> None:
        self.machine = machine
        self.pool = FilePool(directory)
        self._guard = guard
        self._listing: tuple[object, tuple[StateFile, ...] | None] = ((), ())
        """What the hook has last returned, and its validated form."""
        self._counted: tuple[object, int] = (None, 0)
        # The inherited methods would bypass what a subclass has added to `snapshot` or `restore`.
        self._covers_state = all(_depth(machine, partial) <= _depth(machine, whole) for whole, partial in _PAIRS)

    # -- the listing --

    def _checked(self) -> tuple[StateFile, ...] | None:
        def call() -> tuple[StateFile, ...] | None:
            found, listing = self.machine.state_files(), self._listing
            if found is not listing[0] or not isinstance(found, tuple):
                listing = self._listing = (found, _validated(found))
            return listing[1]

        checked: tuple[StateFile, ...] | None = self._guard("state_files", call, None)
        return checked

    def listed(self) -> tuple[StateFile, ...]:
        """The files of the last flush; none if the hook fails."""
        return self._checked() or ()

    def for_snapshot(self) -> tuple[StateFile, ...] | None:
        """The same, if a snapshot may list them in place of their contents."""
        files = self._checked() if self._covers_state else None
        return files if files is not None and all(each.sha256 for each in files) else None

    def spared_bytes(self) -> int:
        """How much less space the node needs than for a snapshot that contains these files."""
        listed = self.listed()
        if listed is not self._counted[0]:
            files = self.for_snapshot()
            sizes = [each.size_bytes for each in files] if files and self.pool.can_link(files[-1].path) else []
            self._counted = (listed, max(0, sum(sizes) - _COPIES_IN_REPAIR * max(sizes, default=0)))
        return self._counted[1]

    def suspects(self) -> list[StateFile]:
        """The files in which the state machine has met corruption since the last call."""
        found: list[StateFile] = self._guard("corrupt_files", lambda: list(self.machine.corrupt_files()), [])
        return found

    # -- reading, in a worker thread --

    def read(self, file: StateFile, offset: int, size_bytes: int) -> bytes:
        """This node's bytes of a file that any member has listed; fewer if it lacks them."""
        with suppress(OSError), closing(FILES.open(self.pool.path(file))) as pinned:
            return pinned.pread(size_bytes, offset)
        return self.read_own(file, offset, size_bytes)

    def read_own(self, file: StateFile, offset: int, size_bytes: int) -> bytes:
        """As `read`, but only from the state machine."""

        def call() -> bytes:
            with suppress(OSError):  # the file was deleted meanwhile, or is unreadable
                return bytes(self.machine.read_state_file(file.name, offset, size_bytes))[:size_bytes]
            return b""

        data: bytes = self._guard("read_state_file", call, b"")
        return data

    def scrub(self, files: Sequence[StateFile] | None = None) -> Iterator[Step]:
        """Verify `files`, by default all, step by step. Raises `OSError`.

        A finding may be about a file that the state machine has deleted meanwhile.
        """
        for file in self.listed() if files is None else files:
            if not file.sha256:
                continue
            running = sha256()
            try:
                for data in pieces(file.path, file.size_bytes, from_disk=True):
                    running.update(data)
                    yield len(data)
            except OSError as error:
                if not (isinstance(error, FileNotFoundError) or is_medium_error(error)):
                    raise
                yield CorruptStateFile(file, f"{file.path}: {error.strerror}")
                continue
            if running.digest() != file.sha256:
                yield CorruptStateFile(file, f"{file.path} does not match its hash")

    # -- restoring, in a worker thread --

    def missing(self, files: Sequence[StateFile], paths: Sequence[str] | None = None) -> list[StateFile]:
        """Collect `files` in the pool, and return those that are nowhere on this node.

        If the state machine is not open, the caller gives the `paths` of its files.
        """
        self.pool.reserve(INCOMING, files)
        steps = self.pool.search(files, [each.path for each in self.listed()] if paths is None else paths)
        found = {each for step in steps for each in step}
        return [each for each in files if each not in found]

    def for_restore(self, listing: FileList, source: BinaryIO) -> list[StateFile]:
        """The files to give to the state machine. `source` is read up to that machine's own part.

        Raises `SnapshotCorrupt`, `MalformedMessage` or `OSError`.
        """
        missing = set(self.missing(listing.files))
        for file in listing.files if listing.has_contents else ():
            if file not in missing:
                source.seek(file.size_bytes, 1)
            elif self.pool.accept(self.pool.draft(file).extend(read_contents(source, file))):
                missing.remove(file)
        if missing:
            name = min(each.name for each in missing)
            raise SnapshotCorrupt(f"the snapshot's file {name!r} is missing or corrupt")
        self.pool.sync()
        return self.pool.lend(listing.files)


def _depth(machine: object, method: str) -> int:
    """How many classes precede the one that defines `method`."""
    return next(depth for depth, each in enumerate(type(machine).__mro__) if method in vars(each))


def _validated(found: Sequence[StateFile]) -> tuple[StateFile, ...]:
    files = tuple(found)
    for file in files:
        if not isinstance(file, StateFile):
            raise TypeError(f"it returned a {type(file).__name__}, not a StateFile")
        if type(file.sha256) is not bytes or len(file.sha256) not in (0, _HASH_BYTES):
            raise ValueError(
                f"the hash of {file.name!r} must be the {_HASH_BYTES} bytes of `hashlib.sha256().digest()`"
            )
        if not 0 < len(file.name.encode()) <= _NAME_BYTES_MAX:
            raise ValueError(f"the name {file.name!r:.80} must have 1 to {_NAME_BYTES_MAX} bytes")
    if len({each.name for each in files}) != len(files):
        raise ValueError("it returned two files with the same name")
    return files
