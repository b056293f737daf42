"""The filesystem interface, and its implementation for the operating system.

The log and the storage do all their I/O through these protocols. They are kept small, so that tests
can run the production code on an in-memory filesystem that injects faults (`replog.testing`).

The disk model assumes only this:

* A write is in the page cache when `pwrite` returns, and durable when `sync` returns. A power
  failure in between may persist any subset of the written 512-byte sectors, and any file size
  between the old and the new one.
* Directory operations (create, rename, remove) are durable when `sync_dir` returns. Until then any
  subset of them may persist. `rename` is atomic.
* `truncate` and `allocate` are durable after `sync`. Until then each may or may not persist.
* After a failed `sync` the contents on disk are unknown, even if a later `sync` succeeds.

Paths are strings separated by `/`. Errors are `OSError`, which higher layers translate.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from replog.system import platform
from replog.system.ownership import adopt
from replog.system.permissions import exposure

Bytes = bytes | bytearray | memoryview
"""Buffers that can be written without copying."""

StrPath = str | os.PathLike[str]
"""A path in a public signature. `path_text` converts it to the string that is used internally."""

SECTOR_BYTES: Final = 512
"""The unit in which unsynced writes are lost."""
FILE_MODE: Final = 0o600
"""Files are private, because the log contains all of the application's data."""
DIRECTORY_MODE: Final = 0o700


class LockHeld(OSError):
    """The lock is held by another owner. `pid` is its process, or None if unknown."""

    def __init__(self, path: str, pid: int | None) -> None:
        self.pid = pid
        super().__init__(errno.EWOULDBLOCK, "locked by another process", path)


class Lock(Protocol):
    """A lock that is held until `release`, or until the process exits for any reason."""

    def release(self) -> None: ...


class File(Protocol):
    """An open file with positional reads and writes.

    Any thread may call any method, but the caller must serialize overlapping writes, and must not
    call `close` concurrently with anything else.
    """

    @property
    def path(self) -> str: ...

    def pread(self, length: int, offset: int, /) -> bytes:
        """Up to `length` bytes from `offset`; fewer only at the end of the file."""
        ...

    def pwrite(self, data: Bytes, offset: int, /) -> int:
        """Write `data` at `offset`, growing the file as needed. Holes read as zeros.

        Returns the number of bytes written. After a short write, writing the remainder raises the
        cause (see `write_all`).
        """
        ...

    def sync(self) -> None:
        """Make all earlier writes durable, including the file size (fdatasync)."""
        ...

    def truncate(self, size: int) -> None:
        """Shrink the file to `size` bytes, or extend it with a hole."""
        ...

    def allocate(self, size: int) -> None:
        """Preallocate blocks and grow the file to `size` bytes. Never shrinks it.

        New space reads as zeros. Raises `OSError(ENOSPC)` if the disk is full.
        """
        ...

    def drop_cache(self) -> None:
        """Hint that the file's pages should be evicted from the page cache.

        After a failed sync, Linux still serves the unwritten pages from the cache, but never writes
        them to disk.
        """
        ...

    def size(self) -> int: ...

    def close(self) -> None:
        """Close the file without syncing. Idempotent."""
        ...


class FileSystem(Protocol):
    """A directory tree. Every method may raise OSError."""

    def create(self, path: str) -> File:
        """Create an empty file for reading and writing. Raises `FileExistsError`."""
        ...

    def open(self, path: str, *, writable: bool = False) -> File:
        """Open an existing file.

        Raises `FileNotFoundError`, or `OSError` for a symbolic link or other non-regular file.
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
        """Durably create the directory and its missing parents."""
        ...

    def sync_dir(self, path: str) -> None:
        """Make the directory's entries durable."""
        ...

    def exposure(self, directory: str) -> str:
        """Why another non-root user could write to the directory or its files; empty if none can.

        A symbolic link in the directory is also reported.
        """
        ...

    def rename(self, source: str, target: str) -> None:
        """Rename atomically, replacing `target` if it exists. Open files stay usable."""
        ...

    def remove(self, path: str) -> None: ...

    def lock(self, path: str) -> Lock:
        """Lock a directory or a file exclusively, without blocking.

        A lock file is created if missing, and records the holder's pid. Raises `LockHeld` if the
        lock is taken, even by this process.
        """
        ...


LOCK_NAME: Final = "lock"
"""The name of a directory's lock file."""


def path_text(path: StrPath) -> str:
    """Convert a path object to a string. Any other value is left for the caller to validate."""
    return os.fsdecode(path) if isinstance(path, os.PathLike) else path


def anchored(fs: FileSystem, path: StrPath) -> str:
    """`path` for later use, such that a change of the working directory does not redirect it."""
    text = path_text(path)
    is_relative = isinstance(fs, OsFileSystem) and text and not os.path.isabs(text)
    return os.path.join(os.getcwd(), text) if is_relative else text


def expand_home(path: str) -> str:
    """`path` with a leading `~` replaced by the home directory, as a shell would.

    A node may have its data in a directory that is literally named `~`, and must find it there. So
    a path that exists as written is kept, as is one that could not be created in the home
    directory. It is then returned with `./` in front, so that no path below it is expanded.
    """
    if path != "~" and not path.startswith(("~/", f"~{os.sep}")):
        return path
    expanded = os.path.expanduser(path)
    is_usable = os.path.lexists(expanded) or os.access(os.path.expanduser("~"), os.W_OK)
    return expanded if is_usable and not os.path.lexists(path) else f"./{path}"


def join(directory: str, name: str) -> str:
    """The path of `name` in `directory`."""
    return f"{directory.rstrip('/') or ''}/{name}" if directory else name


def is_disk_full(error: OSError) -> bool:
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


def list_if_present(fs: FileSystem, directory: str) -> list[str]:
    return fs.list(directory) if fs.exists(directory) else []


def remove_if_present(fs: FileSystem, path: str) -> None:
    if fs.exists(path):
        fs.remove(path)


def write_all(file: File, data: Bytes, offset: int) -> None:
    """Write all of `data`. After an `OSError` it is unknown how much was written."""
    view = memoryview(data)
    stalled = False
    while view:
        written = file.pwrite(view, offset)
        if not written and stalled:
            raise OSError(errno.EIO, f"short write: 0 of {len(view)} bytes at offset {offset}", file.path)
        stalled = not written
        view, offset = view[written:], offset + written


def raw_pwrite(file: File) -> tuple[Callable[[Any, Bytes, int], int], Any]:
    """Return `write, handle` such that `write(handle, data, offset)` equals `file.pwrite`.

    For an `OsFile` this is the bare system call, which is faster. Do not call it after `close`.
    """
    if isinstance(file, OsFile):
        return platform.pwrite, file.descriptor
    return type(file).pwrite, file


def file_number(file: File) -> int:
    """A file identity that survives a rename but not a copy, or 0 if there is none."""
    return platform.file_number(file.descriptor) if isinstance(file, OsFile) else 0


def disk_space(fs: FileSystem, path: str) -> tuple[int, int] | None:
    """The free and total bytes of the filesystem at `path`; None if they are unknown.

    A `FileSystem` reports them with the optional method `space(path)`.
    """
    space: Callable[[str], tuple[int, int] | None] | None = getattr(fs, "space", None)
    try:
        return space(path) if space is not None else None
    except OSError:
        return None


def free_bytes(path: str) -> int:
    """The bytes that can still be written at `path`.

    A filesystem that reports no size, as some FUSE mounts do, counts as unlimited.
    """
    space = disk_space(OS_FILE_SYSTEM, path)
    return space[0] if space is not None else sys.maxsize


class OsFile:
    """A file of the operating system.

    `pread` and `pwrite` are the bare system calls, bound to the descriptor, because that is faster.
    """

    __slots__ = ("descriptor", "path", "pread", "pwrite")

    def __init__(self, fd: int, path: str) -> None:
        self.descriptor = fd
        """-1 once closed."""
        self.path = path
        self.pread: Callable[[int, int], bytes] = partial(platform.pread, fd)
        self.pwrite: Callable[[Bytes, int], int] = partial(platform.pwrite, fd)

    def sync(self) -> None:
        platform.data_sync(self.descriptor)

    def truncate(self, size: int) -> None:
        platform.truncate(self.descriptor, size)

    def allocate(self, size: int) -> None:
        if size > 0:
            platform.allocate(self.descriptor, size)

    def drop_cache(self) -> None:
        platform.drop_cache(self.descriptor)

    def size(self) -> int:
        return os.fstat(self.descriptor).st_size

    def close(self) -> None:
        if self.descriptor < 0:
            return
        fd, self.descriptor = self.descriptor, -1
        self.pread = partial(_closed_read, self.path)
        self.pwrite = partial(_closed_write, self.path)
        os.close(fd)


def _closed_read(path: str, length: int, offset: int) -> bytes:
    raise OSError(errno.EBADF, f"read of {length} bytes at {offset} from a closed file", path)


def _closed_write(path: str, data: Bytes, offset: int) -> int:
    raise OSError(errno.EBADF, f"write of {len(data)} bytes at {offset} to a closed file", path)


class OsLock:
    """A file lock, which the kernel releases when the process exits."""

    __slots__ = ("_fd", "_process")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._process = os.getpid()

    def release(self) -> None:
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            if os.getpid() == self._process:
                # A forked child shares the descriptor, so merely closing ours would leave it
                # locked. The child itself must not unlock the parent's lock.
                platform.unlock(fd)
            os.close(fd)


class OsFileSystem:
    """The operating system's filesystem: Windows, or a POSIX system that has flock."""

    __slots__ = ()

    def create(self, path: str) -> OsFile:
        return OsFile(private(path, os.O_RDWR | os.O_CREAT | os.O_EXCL), path)

    def open(self, path: str, *, writable: bool = False) -> OsFile:
        return OsFile(_open_here(path, os.O_RDWR if writable else os.O_RDONLY), path)

    def list(self, directory: str) -> list[str]:
        return sorted(platform.list_directory(directory))

    def exists(self, path: str) -> bool:
        return os.path.lexists(path)  # a dangling symbolic link also occupies the name

    def size(self, path: str) -> int:
        return os.stat(path).st_size

    def space(self, path: str) -> tuple[int, int] | None:
        """See `disk_space`."""
        free, total = platform.disk_space(path)
        return (free, total) if total else None

    def make_dirs(self, path: str) -> None:
        missing: list[str] = []
        probe = os.path.abspath(path)
        while not os.path.exists(probe) and probe not in missing:  # a drive may be missing too
            missing.append(probe)
            probe = os.path.dirname(probe)
        if not os.path.isdir(probe):
            raise NotADirectoryError(errno.ENOTDIR, "not a directory", probe)
        for directory in reversed(missing):
            os.makedirs(directory, mode=DIRECTORY_MODE, exist_ok=True)
            if (fd := platform.open_directory(directory, follow=False)) is not None:
                try:
                    adopt(fd)
                finally:
                    os.close(fd)
            self.sync_dir(os.path.dirname(directory))

    def sync_dir(self, path: str) -> None:
        platform.sync_directory(path)

    def exposure(self, directory: str) -> str:
        return exposure(directory)

    def rename(self, source: str, target: str) -> None:
        platform.replace(source, target)

    def remove(self, path: str) -> None:
        platform.remove(path, self.sync_dir)

    def lock(self, path: str) -> OsLock:
        is_directory = os.path.isdir(path)
        fd = platform.open_directory(path) if is_directory else _open_here(path, os.O_RDWR | os.O_CREAT)
        if fd is None:
            return self.lock(join(path, LOCK_NAME))
        try:
            platform.lock(fd)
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
            platform.truncate(fd, 0)
            adopt(fd)
            platform.pwrite(fd, f"{os.getpid()}\n".encode(), 0)
        return OsLock(fd)


def private(path: str, flags: int) -> int:
    """An `opener` for `open()` that creates files with mode 0600 and follows no symbolic link."""
    fd = platform.open_file(path, flags, FILE_MODE)
    adopt(fd)
    return fd


def _open_here(path: str, flags: int) -> int:
    """Open a regular file. A symbolic link is refused, as it could redirect reads and writes."""
    try:
        fd = platform.open_file(path, flags | platform.NO_BLOCK, FILE_MODE)
    except OSError as error:
        if error.errno == errno.ELOOP and os.path.islink(path):
            raise OSError(
                errno.ELOOP,
                f"a symbolic link to {os.readlink(path)}, which is not followed; replace it with the file",
                path,
            ) from None
        raise
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(errno.EINVAL, "not a regular file", path)
    return fd


def _holder(fd: int, *, is_directory: bool) -> int | None:
    """The pid of the lock's holder, from the lock file or else from the kernel."""
    if not is_directory:
        text = platform.pread(fd, 32, 0).strip()
        if text.isdigit():
            return int(text)
    return platform.lock_holder(fd)


_NO_DIRECTORY_LOCKS: Final = (errno.EBADF, errno.EINVAL, errno.EISDIR, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS)
"""Errors of flock on a directory where only writable files can be locked (NFS).

The fallback is a lock file in the directory.
"""
OS_FILE_SYSTEM: Final[FileSystem] = OsFileSystem()
"""The shared, stateless instance."""
