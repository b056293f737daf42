"""The disk boundary: what replog asks of a filesystem, and how the operating system gives it.

Nothing above this module touches `os`. The protocols are small on purpose. So a filesystem in
memory that loses, tears and fails on command (`replog.testing`) can stand in for the disk, and the
code that is tested is the code that ships.

This is assumed of a disk, and nothing more:

* **Writes** are with the operating system when `pwrite` returns, and on the disk when `sync` has
  returned. A power cut in between may leave any subset of the 512-byte sectors that were written,
  in any order, and any file size between the old and the new one.
* **Names** (create, rename, remove) are durable when `sync_dir` of their directory has returned.
  Before that each may or may not have happened, in any order. A `rename` is atomic.
* **truncate** and **allocate** are durable after `sync`. Before that each has happened or not.
* A `sync` that failed says nothing about what is on the disk. A later one that succeeds says
  nothing about what the failed one lost.

Paths are `str` with ``/`` between their parts. Errors are `OSError`; the layers above name them.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from replog.system import file_removal, syscalls
from replog.system.ownership import adopt
from replog.system.permissions import exposure

Bytes = bytes | bytearray | memoryview
"""What can be written without a copy."""

SECTOR_BYTES: Final = 512
"""The unit in which a disk loses what was not synced."""
FILE_MODE: Final = 0o600
"""What is made is for its user alone: a log has everything in it."""
DIRECTORY_MODE: Final = 0o700


class LockHeld(OSError):
    """The lock is taken. `pid` is the process that holds it, None where the system does not say."""

    def __init__(self, path: str, pid: int | None) -> None:
        self.pid = pid
        super().__init__(errno.EWOULDBLOCK, "locked by another process", path)


class Lock(Protocol):
    """A lock, held until `release` or the end of the process, whatever ends it."""

    def release(self) -> None: ...


class File(Protocol):
    """An open file. Reads and writes name their offset, so there is no position to fall behind.

    Any thread may call any method. But the caller keeps apart writes that overlap, and `close` from
    everything else.
    """

    @property
    def path(self) -> str: ...

    def pread(self, length: int, offset: int, /) -> bytes:
        """Up to `length` bytes from `offset`; fewer only at the end of the file."""
        ...

    def pwrite(self, data: Bytes, offset: int, /) -> int:
        """Write `data` at `offset`, growing the file as needed. A hole before it reads as zeros.

        Returns the number of bytes written. If the device took fewer, the write of the rest raises
        the reason (see `write_all`).
        """
        ...

    def sync(self) -> None:
        """Data sync: when it returns, all that was written before survives a power cut.

        So does the size that is needed to read it.
        """
        ...

    def truncate(self, size: int) -> None:
        """Cut the file to `size` bytes, or extend it with a hole, which reads as zeros."""
        ...

    def allocate(self, size: int) -> None:
        """Give the file real blocks up to `size` bytes, and at least that size. Never shrinks it.

        What was not there before reads as zeros. Raises OSError(ENOSPC) when there is no room.
        """
        ...

    def drop_cache(self) -> None:
        """Let the next read come from the disk, and not from the system's memory. Only a hint.

        After a failed sync, Linux still shows what was written, but never writes it to the disk.
        """
        ...

    def size(self) -> int: ...

    def close(self) -> None:
        """Close the file, without a sync. Closing again does nothing."""
        ...


class FileSystem(Protocol):
    """A directory tree. Every method may raise OSError."""

    def create(self, path: str) -> File:
        """A new, empty file, open for reading and writing.

        Raises FileExistsError when the name is taken.
        """
        ...

    def open(self, path: str, *, writable: bool = False) -> File:
        """An existing file.

        Raises FileNotFoundError; OSError for a symbolic link, or anything else that is no regular
        file.
        """
        ...

    def list(self, directory: str) -> list[str]:
        """The names (not paths) of everything in `directory`, sorted.

        Raises FileNotFoundError, NotADirectoryError.
        """
        ...

    def exists(self, path: str) -> bool: ...

    def size(self, path: str) -> int: ...

    def make_dirs(self, path: str) -> None:
        """Create the directory, and those above it that are missing. Their names are durable."""
        ...

    def sync_dir(self, path: str) -> None:
        """Make the names in this directory durable."""
        ...

    def exposure(self, directory: str) -> str:
        """Why another user (root apart) could write in it, in words; empty if none could.

        Its files count, and symbolic links in it.
        """
        ...

    def rename(self, source: str, target: str) -> None:
        """Give the file another name, atomically, in place of a file that had it.

        Open files stay usable.
        """
        ...

    def remove(self, path: str) -> None: ...

    def lock(self, path: str) -> Lock:
        """Take the exclusive lock of a directory or of a file.

        The file is made if it is missing, and gets the pid of the holder. Raises LockHeld at once
        if the lock is taken, also by this process.
        """
        ...


LOCK_NAME: Final = "lock"
"""The file in a directory by which a process keeps all others out."""


def join(directory: str, name: str) -> str:
    """The path of `name` in `directory`."""
    return f"{directory.rstrip('/') or ''}/{name}" if directory else name


def write_all(file: File, data: Bytes, offset: int) -> None:
    """Write all of `data`. Raises OSError; then it is not known what was written."""
    view = memoryview(data)
    stalled = False
    while view:
        written = file.pwrite(view, offset)
        if not written and stalled:
            raise OSError(errno.EIO, f"short write: 0 of {len(view)} bytes at offset {offset}", file.path)
        stalled = not written
        view, offset = view[written:], offset + written


def raw_pwrite(file: File) -> tuple[Callable[[Any, Bytes, int], int], Any]:
    """``write, handle``, so that ``write(handle, data, offset)`` is ``file.pwrite(data, offset)``.

    For a file of the operating system this is the bare system call, which is faster. Do not call it
    once the file is closed.
    """
    if isinstance(file, OsFile):
        return os.pwrite, file.descriptor
    return type(file).pwrite, file


def file_number(file: File) -> int:
    """A number that a copy of the file does not have, and that a rename keeps. 0: there is none."""
    return syscalls.file_number(file.descriptor) if isinstance(file, OsFile) else 0


class OsFile:
    """A file of the operating system.

    `pread` and `pwrite` are the bare system calls, bound to the descriptor, because that is faster.
    """

    __slots__ = ("_fd", "_path", "pread", "pwrite")

    def __init__(self, fd: int, path: str) -> None:
        self._fd = fd
        self._path = path
        self.pread: Callable[[int, int], bytes] = partial(os.pread, fd)
        self.pwrite: Callable[[Bytes, int], int] = partial(os.pwrite, fd)

    @property
    def path(self) -> str:
        return self._path

    @property
    def descriptor(self) -> int:
        """The open descriptor; -1 once closed."""
        return self._fd

    def sync(self) -> None:
        syscalls.data_sync(self._fd)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def allocate(self, size: int) -> None:
        if size > 0:
            syscalls.allocate(self._fd, size)

    def drop_cache(self) -> None:
        syscalls.drop_cache(self._fd)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def close(self) -> None:
        if self._fd < 0:
            return
        fd, self._fd = self._fd, -1
        self.pread = partial(_closed_read, self._path)
        self.pwrite = partial(_closed_write, self._path)
        os.close(fd)


def _closed_read(path: str, length: int, offset: int) -> bytes:
    raise OSError(errno.EBADF, f"read of {length} bytes at {offset} from a closed file", path)


def _closed_write(path: str, data: Bytes, offset: int) -> int:
    raise OSError(errno.EBADF, f"write of {len(data)} bytes at {offset} to a closed file", path)


class OsLock:
    """A flock(2). The system drops it when the process ends."""

    __slots__ = ("_fd", "_process")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._process = os.getpid()

    def release(self) -> None:
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            if os.getpid() == self._process:
                # A child that was forked meanwhile has a copy of the descriptor. If we only closed
                # ours, the child would keep the lock. And the child must not take it from us.
                fcntl.flock(fd, fcntl.LOCK_UN)
            os.close(fd)


class OsFileSystem:
    """The operating system's filesystem: Linux, macOS, and other POSIX systems that have flock."""

    __slots__ = ()

    def create(self, path: str) -> OsFile:
        return OsFile(private(path, os.O_RDWR | os.O_CREAT | os.O_EXCL), path)

    def open(self, path: str, *, writable: bool = False) -> OsFile:
        return OsFile(_open_here(path, os.O_RDWR if writable else os.O_RDONLY), path)

    def list(self, directory: str) -> list[str]:
        return sorted(os.listdir(directory))

    def exists(self, path: str) -> bool:
        return os.path.lexists(path)  # a link that leads nowhere takes the name, too

    def size(self, path: str) -> int:
        return os.stat(path).st_size

    def make_dirs(self, path: str) -> None:
        missing: list[str] = []
        probe = os.path.abspath(path)
        while not os.path.exists(probe):
            missing.append(probe)
            probe = os.path.dirname(probe)
        if not os.path.isdir(probe):
            raise NotADirectoryError(errno.ENOTDIR, "not a directory", probe)
        for directory in reversed(missing):
            os.makedirs(directory, mode=DIRECTORY_MODE, exist_ok=True)
            fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                adopt(fd)
            finally:
                os.close(fd)
            self.sync_dir(os.path.dirname(directory))

    def sync_dir(self, path: str) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            syscalls.directory_sync(fd)
        finally:
            os.close(fd)

    def exposure(self, directory: str) -> str:
        return exposure(directory)

    def rename(self, source: str, target: str) -> None:
        os.replace(source, target)

    def remove(self, path: str) -> None:
        file_removal.remove(path, self.sync_dir)

    def lock(self, path: str) -> OsLock:
        is_directory = os.path.isdir(path)
        directory_flags = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
        fd = os.open(path, directory_flags) if is_directory else _open_here(path, os.O_RDWR | os.O_CREAT)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            try:
                raise LockHeld(path, _holder(fd, is_directory=is_directory)) from None
            finally:
                os.close(fd)
        except OSError as error:
            os.close(fd)
            if is_directory and error.errno in _NO_DIRECTORY_LOCKS:
                return self.lock(join(path, LOCK_NAME))
            raise
        if not is_directory:
            os.ftruncate(fd, 0)
            adopt(fd)
            os.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        return OsLock(fd)


def private(path: str, flags: int) -> int:
    """For ``open(path, mode, opener=private)``: a file that is made is for its user alone.

    A symbolic link is not followed.
    """
    fd = os.open(path, flags | os.O_NOFOLLOW | os.O_CLOEXEC, FILE_MODE)
    adopt(fd)
    return fd


def _open_here(path: str, flags: int) -> int:
    """Open the regular file of this name.

    A symbolic link is refused: it would have another file read, or overwritten.
    """
    try:
        fd = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, FILE_MODE)
    except OSError as error:
        if error.errno == errno.ELOOP and os.path.islink(path):
            raise OSError(
                errno.ELOOP,
                f"a symbolic link to {os.readlink(path)}, which is not followed; put the file itself there",
                path,
            ) from None
        raise
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(errno.EINVAL, "not a regular file", path)
    return fd


def _holder(fd: int, *, is_directory: bool) -> int | None:
    """The process that holds the lock: from the lock file if there is one, else from the system."""
    if not is_directory:
        text = os.pread(fd, 32, 0).strip()
        if text.isdigit():
            return int(text)
    return syscalls.lock_holder(fd)


_NO_DIRECTORY_LOCKS: Final = (errno.EBADF, errno.EINVAL, errno.EISDIR, errno.ENOTSUP, errno.EOPNOTSUPP)
"""What flock says of a directory on a file system that locks only files open for writing (NFS).

Then a file in it is locked.
"""
OS_FILE_SYSTEM: Final[FileSystem] = OsFileSystem()
"""The only instance that is needed: it has no state."""
