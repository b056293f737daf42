"""An in-memory filesystem, and the operations that change it. All fake disks are built on it.

As on a real disk, a name points to an inode and an open file holds its inode, so open files stay
usable after a rename or a remove.

It loses nothing. Subclasses see each change as a `FileOperation`, and derive what a crash
leaves: `replog.testing.disks.virtual` one random outcome, `tests.machinery.disks.enumerator` all of
them. A sync makes earlier operations durable: `sync` those on the contents of its file, `sync_dir`
those on the names in its directory. Until then an operation is *pending*, and a crash may lose it,
or any sector of it::

    create a | write a 0..100 | sync a | sync_dir . | write a 100..700 | rename b c || crash
    durable    durable                                pending            pending
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Mapping
from threading import RLock
from typing import Final, TypeVar

from msgspec import Struct

from replog.filesystem import SECTOR_BYTES, Bytes, File, Lock, LockHeld

_T = TypeVar("_T")
LOCK_PID: Final = 4711
"""The process that `LockHeld` names."""


class Created(Struct, frozen=True):
    path: str
    inode: int


class FileWritten(Struct, frozen=True):
    path: str
    inode: int
    offset: int
    data: bytes

    def pieces(self, block_bytes: int = SECTOR_BYTES) -> list[tuple[int, int]]:
        """The ranges ``(start, stop)`` of `data` that lie in different blocks of the file."""
        pieces, start = [], 0
        while start < len(self.data):
            stop = min(len(self.data), start + block_bytes - (self.offset + start) % block_bytes)
            pieces.append((start, stop))
            start = stop
        return pieces


class Truncated(Struct, frozen=True):
    path: str
    inode: int
    size: int


class Allocated(Struct, frozen=True):
    path: str
    inode: int
    size: int


class Synced(Struct, frozen=True):
    path: str
    inode: int


class Renamed(Struct, frozen=True):
    source: str
    target: str
    inode: int


class Removed(Struct, frozen=True):
    path: str


class DirectorySynced(Struct, frozen=True):
    path: str


ContentOperation = FileWritten | Truncated | Allocated
NameOperation = Created | Renamed | Removed
FileOperation = ContentOperation | NameOperation | Synced | DirectorySynced


class Inode:
    """The contents of a file, whatever its name is."""

    __slots__ = ("__weakref__", "content", "number")

    def __init__(self, number: int, content: Bytes = b"") -> None:
        self.number = number
        self.content = bytearray(content)

    def write(self, data: Bytes, offset: int) -> None:
        """Put `data` at `offset`. A hole before it becomes zeros."""
        content = self.content
        if offset > len(content):
            content.extend(bytes(offset - len(content)))
        content[offset : offset + len(data)] = data

    def apply(self, operation: ContentOperation) -> None:
        if isinstance(operation, FileWritten):
            self.write(operation.data, operation.offset)
        elif operation.size > len(self.content):
            self.write(b"", operation.size)
        elif isinstance(operation, Truncated):
            del self.content[operation.size :]


def apply_to_names(names: dict[str, _T], operation: NameOperation, inode: _T) -> None:
    """Apply an operation on `inode`. A rename names it even if its create was lost."""
    match operation:
        case Created(path=path):
            names[path] = inode
        case Renamed(source=source, target=target):
            if names.get(source) == inode:
                del names[source]
            names[target] = inode
        case Removed(path=path):
            names.pop(path, None)


def normal(path: str) -> str:
    """The canonical form of a path: no leading, trailing or double slashes."""
    return "/".join(part for part in path.split("/") if part not in {"", "."})


def directory_of(name: str) -> str:
    """The directory of a canonical path. The root is the empty string."""
    return name.rpartition("/")[0]


class MemoryFile:
    """An open file of a `MemoryFileSystem`."""

    __slots__ = ("_closed", "_observe", "_writable", "inode", "path")

    def __init__(self, files: MemoryFileSystem, path: str, inode: Inode, *, writable: bool) -> None:
        self.path = path
        self.inode = inode
        self._observe = files.observe
        self._writable = writable
        self._closed = False

    def pread(self, length: int, offset: int, /) -> bytes:
        self._check()
        return bytes(self.inode.content[offset : offset + length])

    def pwrite(self, data: Bytes, offset: int, /) -> int:
        self._check(writing=True)
        if self._observe is not None:
            self._observe(FileWritten(self.path, self.inode.number, offset, bytes(data)), self.inode)
        self.inode.write(data, offset)
        return len(data)

    def sync(self) -> None:
        self._check()
        if self._observe is not None:
            self._observe(Synced(self.path, self.inode.number), self.inode)

    def truncate(self, size: int) -> None:
        self._resize(Truncated(self.path, self.inode.number, size))

    def allocate(self, size: int) -> None:
        self._resize(Allocated(self.path, self.inode.number, size))

    def drop_cache(self) -> None:
        self._check()

    def size(self) -> int:
        self._check()
        return len(self.inode.content)

    def close(self) -> None:
        self._closed = True

    def _resize(self, operation: Truncated | Allocated) -> None:
        self._check(writing=True)
        if self._observe is not None:
            self._observe(operation, self.inode)
        self.inode.apply(operation)

    def _check(self, *, writing: bool = False) -> None:
        if self._closed:
            raise OSError(errno.EBADF, "the file is closed", self.path)
        if writing and not self._writable:
            raise OSError(errno.EBADF, "the file is open for reading only", self.path)


class _MemoryLock:
    def __init__(self, held: set[str], name: str) -> None:
        self._held, self._name = held, name

    def release(self) -> None:
        self._held.discard(self._name)


class MemoryFileSystem:
    """A `replog.filesystem.FileSystem` in memory. It is thread-safe."""

    def __init__(self, files: Mapping[str, bytes] | None = None, directories: Iterable[str] = ()) -> None:
        """Start with these `files` (content by path) and `directories`."""
        self.inodes: dict[str, Inode] = {}
        self.directories: set[str] = {""}
        self.locks: set[str] = set()
        self.observe: Callable[[FileOperation, Inode], None] | None = None
        """Called before each change, with the inode that it concerns. It may raise to fail it."""
        self._mutex = RLock()
        self._last_number = 0
        for directory in directories:
            self.make_dirs(directory)
        for path, content in (files or {}).items():
            self.make_dirs(directory_of(normal(path)))
            self.inodes[normal(path)] = self._new_inode(content)

    def __getstate__(self) -> dict[str, object]:
        """A deep copy serves as a backup of the disk. It gets a mutex of its own."""
        return {name: value for name, value in vars(self).items() if name != "_mutex"}

    def __setstate__(self, state: dict[str, object]) -> None:
        vars(self).update(state, _mutex=RLock())

    def files(self) -> dict[str, bytes]:
        """A copy of every file's content, by sorted path."""
        with self._mutex:
            return {path: bytes(inode.content) for path, inode in sorted(self.inodes.items())}

    def create(self, path: str) -> File:
        with self._mutex:
            return self._file(path, self._create(path), writable=True)

    def open(self, path: str, *, writable: bool = False) -> File:
        with self._mutex:
            return self._file(path, self._inode(path), writable=writable)

    def list(self, directory: str) -> list[str]:
        with self._mutex:
            name = self._directory(normal(directory))
            paths = (*self.inodes, *self.directories)
        return sorted(path[len(name) :].lstrip("/") for path in paths if path != name and directory_of(path) == name)

    def exists(self, path: str) -> bool:
        name = normal(path)
        with self._mutex:
            return name in self.inodes or name in self.directories

    def size(self, path: str) -> int:
        with self._mutex:
            return len(self._inode(path).content)

    def make_dirs(self, path: str) -> None:
        name = normal(path)
        with self._mutex:
            while name not in self.directories:
                if name in self.inodes:
                    raise NotADirectoryError(errno.ENOTDIR, "not a directory", name)
                self.directories.add(name)
                name = directory_of(name)

    def sync_dir(self, path: str) -> None:
        with self._mutex:
            name = self._directory(normal(path))
            if self.observe is not None:
                self.observe(DirectorySynced(name), Inode(0))

    def rename(self, source: str, target: str) -> None:
        with self._mutex:
            inode = self._inode(source)
            self._directory(directory_of(normal(target)))
            self._change_names(Renamed(normal(source), normal(target), inode.number), inode)

    def remove(self, path: str) -> None:
        with self._mutex:
            self._change_names(Removed(normal(path)), self._inode(path))

    def exposure(self, directory: str) -> str:  # noqa: ARG002 - memory has one user
        return ""

    def lock(self, path: str) -> Lock:
        name = normal(path)
        with self._mutex:
            if name in self.locks:
                raise LockHeld(path, LOCK_PID)
            if not self.exists(name):
                self._create(path)
            self.locks.add(name)
            return _MemoryLock(self.locks, name)

    def _file(self, path: str, inode: Inode, *, writable: bool) -> File:
        return MemoryFile(self, path, inode, writable=writable)

    def _new_inode(self, content: bytes = b"") -> Inode:
        self._last_number += 1
        return Inode(self._last_number, content)

    def _create(self, path: str) -> Inode:
        name = normal(path)
        self._directory(directory_of(name))
        if self.exists(name):
            raise FileExistsError(errno.EEXIST, "the name is taken", path)
        inode = self._new_inode()
        self._change_names(Created(name, inode.number), inode)
        return inode

    def _change_names(self, operation: NameOperation, inode: Inode) -> None:
        if self.observe is not None:
            self.observe(operation, inode)
        apply_to_names(self.inodes, operation, inode)

    def _inode(self, path: str) -> Inode:
        name = normal(path)
        inode = self.inodes.get(name)
        if inode is None:
            if name in self.directories:
                raise IsADirectoryError(errno.EISDIR, "a directory", path)
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        return inode

    def _directory(self, name: str) -> str:
        if name in self.inodes:
            raise NotADirectoryError(errno.ENOTDIR, "not a directory", name)
        if name not in self.directories:
            raise FileNotFoundError(errno.ENOENT, "no such directory", name)
        return name
