"""The directory `state_machine.files`: the files of snapshots that are in transit.

A snapshot of a `HasStateFiles` state machine only lists its large files. This directory holds them
for as long as the state machine may not: the sender links them here, so that they outlive their
deletion, and the receiver collects them here before it installs the snapshot. It is empty on an
idle node. A hard link takes no space, and is not a second copy.

A file's name here is derived from its name and hash in the listing, so no peer chooses a path.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from errno import ENOENT
from hashlib import sha256
from pathlib import Path
from threading import Lock
from typing import Final

from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.filesystem import free_bytes, is_disk_full, join, list_if_present, remove_if_present, write_all
from replog.statemachine import StateFile

PIECE_BYTES: Final = 256 * 1024


def pieces(path: str, size_bytes: int, *, from_disk: bool = False) -> Iterator[bytes]:
    """The first `size_bytes` of a file, or less if it is shorter. Raises `OSError`."""
    with closing(FILES.open(path)) as file:
        if from_disk:
            with suppress(OSError):  # only a hint
                file.drop_cache()
        for offset in range(0, size_bytes, PIECE_BYTES):
            yield file.pread(min(PIECE_BYTES, size_bytes - offset), offset)


class Draft:
    """A copy of `file` that is being written. Every method raises `OSError`."""

    def __init__(self, file: StateFile, path: str) -> None:
        self.file = file
        self.path = path
        self.size_bytes = 0
        self._hash = sha256()
        remove_if_present(FILES, path)
        FILES.create(path).close()

    @property
    def sha256(self) -> bytes:
        return self._hash.digest()

    def extend(self, parts: Iterable[bytes]) -> Draft:
        """Append `parts`, and sync them."""
        with closing(FILES.open(self.path, writable=True)) as target:
            for data in parts:
                write_all(target, data, self.size_bytes)
                self._hash.update(data)
                self.size_bytes += len(data)
            target.sync()
        return self

    def remove(self) -> None:
        remove_if_present(FILES, self.path)


class FilePool:
    """The pool holds files in transit. Any thread may call its methods, which raise `OSError`.

    Files belong to owners, such as a snapshot or a repair, and `sweep` removes those without one.
    """

    def __init__(self, state_directory: str) -> None:
        self._state_directory = Path(state_directory)
        self.directory = f"{state_directory}.files"
        self.is_swept = not FILES.exists(self.directory)
        self._has_links: bool | None = None
        self._lock = Lock()
        self._owners: dict[Hashable, set[str]] = {}
        self._verified: set[str] = set()
        """The files that this process has checked against their hash."""

    def path(self, file: StateFile) -> str:
        return join(self.directory, _key(file))

    @property
    def free_bytes(self) -> int:
        return free_bytes(str(self._state_directory.parent))

    # -- owners --

    def reserve(self, owner: Hashable, files: Iterable[StateFile]) -> None:
        """Protect `files` from `sweep`, in place of the previous ones of `owner`."""
        keys = set(map(_key, files))
        with self._lock:
            self._owners[owner], self.is_swept = keys, False

    def release(self, owner: Hashable) -> None:
        with self._lock:
            if self._owners.pop(owner, None) is not None:
                self.is_swept = False

    def sweep(self) -> None:
        self.is_swept = True
        for name in list_if_present(FILES, self.directory):
            with self._lock:
                if not any(name.partition(".")[0] in keys for keys in self._owners.values()):
                    self._verified.discard(name)
                    remove_if_present(FILES, join(self.directory, name))

    def unlink_reused(self) -> None:
        """Remove the discarded files that the state machine uses again.

        They are no copies, and would keep their space after the state machine has deleted them.
        """
        if discarded := self._discarded_paths():
            in_use = set(map(_identity, self.state_paths())) - {None}
            for path in discarded:
                if _identity(path) in in_use:
                    FILES.remove(path)

    def evict(self, paths: Iterable[str], free_bytes: int) -> None:
        """Delete discarded files, and then `paths`, until that much is free.

        Files that the pool has taken stay.
        """
        taken = {_identity(join(self.directory, name)) for name in list_if_present(FILES, self.directory)}
        for path in (*self._discarded_paths(), *paths):
            if self.free_bytes < free_bytes and _identity(path) not in taken:
                remove_if_present(FILES, path)

    def can_link(self, path: str) -> bool:
        """Whether the pool can share the state machine's file at `path`. It raises nothing."""
        if self._has_links is None:
            probe = Path(f"{self.directory}.probe")
            try:
                probe.unlink(missing_ok=True)
                probe.hardlink_to(path)
                probe.unlink()
                self._has_links = True
            except OSError as error:
                self._has_links = None if error.errno == ENOENT or is_disk_full(error) else False
        return self._has_links is not False

    # -- adding files --

    def pin(self, owner: Hashable, files: Sequence[StateFile]) -> None:
        """Link the state machine's `files` here, as far as the filesystem has hard links."""
        self.reserve(owner, files)
        FILES.make_dirs(self.directory)
        for file in files:
            with suppress(OSError):
                Path(self.path(file)).hardlink_to(file.path)

    def draft(self, file: StateFile, number: int = 0) -> Draft:
        FILES.make_dirs(self.directory)
        return Draft(file, f"{self.path(file)}.{number}")

    def accept(self, draft: Draft) -> bool:
        """Make `draft` the pool's copy of its file if it has the right hash. See `sync`."""
        if draft.sha256 != draft.file.sha256:
            return False
        FILES.rename(draft.path, self.path(draft.file))
        self._verified.add(_key(draft.file))
        return True

    def sync(self) -> None:
        """Make the files that were added durable."""
        FILES.make_dirs(self.directory)
        FILES.sync_dir(self.directory)

    # -- finding files on this node --

    def has(self, file: StateFile) -> bool:
        """Whether the pool has exactly the contents of `file`. A corrupt copy is removed."""
        path = self.path(file)
        if not FILES.exists(path):
            return False
        if _key(file) in self._verified and FILES.size(path) == file.size_bytes:
            return True
        if self._take(path, [file]):
            return True
        FILES.remove(path)
        return False

    def search(self, files: Sequence[StateFile], paths: Iterable[str]) -> Iterator[list[StateFile]]:
        """Add those of `files` that are among `paths`, or among the node's discarded files.

        Each step reads one file, and yields what it has found.
        """
        wanted: dict[int, list[StateFile]] = {}
        for file in files:
            if self.has(file):
                yield [file]
            else:
                wanted.setdefault(file.size_bytes, []).append(file)
        sizes = {path: _size(path) for path in (*paths, *self._discarded_paths())} if wanted else {}
        # Only an appended file is longer than its listing, so the others are tried first.
        for is_exact in (True, False):
            for path, size_bytes in list(sizes.items()):
                fitting = [size_bytes] if is_exact else [each for each in wanted if each < size_bytes]
                if not (candidates := [file for each in fitting for file in wanted.get(each, ())]):
                    continue
                found = self._take(path, candidates)
                for file in found:
                    wanted[file.size_bytes].remove(file)
                if found:
                    del sizes[path]
                yield found

    def missing_bytes(self, files: Sequence[StateFile]) -> int:
        """The size of those of `files` that `search` could not link. It changes nothing."""
        wanted: dict[int, list[StateFile]] = {}
        for file in files:
            wanted.setdefault(file.size_bytes, []).append(file)
        paths = [*self.state_paths(), *self._discarded_paths()]
        found = {each for path in paths for each in _prefixes(path, wanted.get(_size(path), ()))}
        return sum(each.size_bytes for each in files if each not in found)

    def state_paths(self) -> list[str]:
        """All files in the state machine's directory. It must not be using them.

        A process loses SQLite's locks on a file as soon as it closes any descriptor of that file.
        """
        return self._files_below(self._state_directory.name)

    def _discarded_paths(self) -> list[str]:
        return self._files_below(f"{self._state_directory.name}.discarded*")

    def _files_below(self, pattern: str) -> list[str]:
        directories = self._state_directory.parent.glob(pattern)
        return sorted(str(path) for each in directories for path in each.rglob("*") if path.is_file())

    def _take(self, path: str, candidates: Sequence[StateFile]) -> list[StateFile]:
        """Add those of `candidates` that the file at `path` begins with."""
        found: list[StateFile] = []
        for file in _prefixes(path, candidates):
            temporary = f"{self.path(file)}.0"
            FILES.make_dirs(self.directory)
            # Two files with equal contents need two inodes, since either may be appended to.
            is_whole = not found and _size(path) == file.size_bytes
            if is_whole and (path == self.path(file) or _link(path, temporary)):
                if path != self.path(file):
                    FILES.rename(temporary, self.path(file))
                self._verified.add(_key(file))
            elif not self.accept(self.draft(file).extend(pieces(path, file.size_bytes))):
                continue
            found.append(file)
        return found

    def lend(self, files: Sequence[StateFile]) -> list[StateFile]:
        """`files` with paths that a state machine may move away. The pool keeps them if it can."""
        lent = []
        for file in files:
            path = self.path(file)
            lent.append(replace(file, path=f"{path}.lent" if _link(path, f"{path}.lent") else path))
        return lent


def majority(drafts: Collection[Draft]) -> Iterator[bytes]:
    """Each bit as at least two of three equally long copies have it."""
    for parts in zip(*(pieces(each.path, each.size_bytes) for each in drafts), strict=True):
        first, second, third = map(int.from_bytes, parts)
        yield (first & second | first & third | second & third).to_bytes(len(parts[0]))


def patch(path: str, good: Draft) -> bool:
    """Make the file at `path` begin with `good`, and return whether that has changed it.

    It is changed in place, which also repairs its links and leaves room for concurrent appends.
    Only wrong bytes are overwritten, so a crash makes nothing worse.
    """
    if not FILES.exists(path):
        FILES.create(path).close()
        FILES.sync_dir(str(Path(path).parent))
    offset, has_changed = 0, False
    with closing(FILES.open(path, writable=True)) as file:
        for data in pieces(good.path, good.size_bytes):
            stored = b""
            with suppress(OSError):  # a write replaces an unreadable sector
                stored = file.pread(len(data), offset)
            if stored != data:
                write_all(file, data, offset)
                has_changed = True
            offset += len(data)
        file.sync()
    return has_changed


def _prefixes(path: str, candidates: Sequence[StateFile]) -> list[StateFile]:
    """Those of `candidates` that the file begins with. An unreadable part matches none."""
    found, running, offset = [], sha256(), 0
    with suppress(OSError), closing(FILES.open(path)) as source:
        for file in sorted(candidates, key=lambda each: each.size_bytes):
            while data := source.pread(min(PIECE_BYTES, file.size_bytes - offset), offset):
                running.update(data)
                offset += len(data)
            if running.digest() == file.sha256:
                found.append(file)
    return found


def _link(source: str, target: str) -> bool:
    remove_if_present(FILES, target)
    try:
        Path(target).hardlink_to(source)
    except OSError:
        return False
    return True


def _identity(path: str) -> tuple[int, int] | None:
    """What hard links have in common. This does not open the file."""
    try:
        found = Path(path).stat()
    except OSError:
        return None
    return found.st_dev, found.st_ino


def _size(path: str) -> int:
    try:
        return FILES.size(path)
    except OSError:
        return -1


def _key(file: StateFile) -> str:
    return sha256(file.sha256 + file.name.encode()).hexdigest()
