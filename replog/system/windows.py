"""Windows: the counterpart of `replog.system.posix`, which documents each name.

Files are opened with `FILE_SHARE_DELETE`, so they can be renamed and removed while they are open.
Descriptors are those of the C runtime, but positional I/O goes to the handle beneath, because the
runtime has only a shared file position.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress
from ctypes import byref, c_int, c_int64, c_size_t, c_uint32, c_void_p, c_wchar_p
from importlib import import_module
from typing import Any, Final, NoReturn

HAS_OWNERS: Final = False
REUSE_ADDRESS: Final = False
"""Here `SO_REUSEADDR` would let two servers listen on one port."""
NO_BLOCK: Final = 0
KILL: Final = signal.SIGTERM
OWN_PROCESS_GROUP: Final[dict[str, Any]] = {"creationflags": 0x200}  # CREATE_NEW_PROCESS_GROUP

_GENERIC_READ, _GENERIC_WRITE, _DELETE, _SYNCHRONIZE = 0x80000000, 0x40000000, 0x10000, 0x100000
_ADD_FILE, _ADD_SUBDIRECTORY = 2, 4
_SHARE_ALL = 7
_CREATE_NEW, _CREATE_ALWAYS, _OPEN_EXISTING, _OPEN_ALWAYS, _TRUNCATE_EXISTING = 1, 2, 3, 4, 5
_BACKUP_SEMANTICS = 0x02000000  # allows opening a directory
_MOVE_REPLACE, _MOVE_WRITE_THROUGH = 1, 8
_RENAME_REPLACE, _RENAME_POSIX = 1, 2
_END_OF_FILE_INFO, _RENAME_INFO_EX = 6, 22
_LOCK_IMMEDIATELY, _LOCK_EXCLUSIVE = 1, 2
_INVALID_HANDLE = c_void_p(-1).value
_WAIT_TIMEOUT = 258

_ACCESS_DENIED, _LOCK_VIOLATION, _END_OF_FILE = 5, 33, 38
_NOT_SUPPORTED = (1, 50, 87)  # invalid function, not supported, invalid parameter
_NO_SPACE = {39: errno.ENOSPC, 1295: errno.EDQUOT}  # Python maps only ERROR_DISK_FULL

_TRANSFER_BYTES_MAX: Final = 1 << 30
_LOCK_OFFSET: Final = 1 << 40
"""Locked bytes cannot be read, so the lock lies far beyond the holder's pid."""
_RETRY_SECONDS: Final = (0.001, 0.004, 0.015, 0.05, 0.2, 0.7)
_POLL_SECONDS: Final = 0.05
_REMOVED: Final = re.compile(r"\.removed-[0-9a-f]{16}")


class _Overlapped(ctypes.Structure):
    _fields_ = (("status", c_size_t), ("count", c_size_t), ("offset", c_int64), ("event", c_void_p))


_ctypes: Any = ctypes  # its Windows names are unknown to a type checker on other systems
_kernel: Any = None
_runtime: Any = None


def _bind() -> None:
    global _kernel, _runtime
    _kernel, _runtime = _ctypes.WinDLL("kernel32", use_last_error=True), import_module("msvcrt")
    handle = pointer = c_void_p
    for name, result, *arguments in (
        ("CreateFileW", handle, c_wchar_p, c_uint32, c_uint32, pointer, c_uint32, c_uint32, handle),
        ("ReOpenFile", handle, handle, c_uint32, c_uint32, c_uint32),
        ("CloseHandle", c_int, handle),
        ("ReadFile", c_int, handle, pointer, c_uint32, pointer, pointer),
        ("WriteFile", c_int, handle, pointer, c_uint32, pointer, pointer),
        ("FlushFileBuffers", c_int, handle),
        ("SetFileInformationByHandle", c_int, handle, c_int, pointer, c_uint32),
        ("MoveFileExW", c_int, c_wchar_p, c_wchar_p, c_uint32),
        ("LockFileEx", c_int, handle, c_uint32, c_uint32, c_uint32, c_uint32, pointer),
        ("UnlockFileEx", c_int, handle, c_uint32, c_uint32, c_uint32, pointer),
        ("PeekNamedPipe", c_int, handle, pointer, c_uint32, pointer, pointer, pointer),
        ("OpenProcess", handle, c_uint32, c_int, c_uint32),
        ("WaitForSingleObject", c_uint32, handle, c_uint32),
    ):
        function = getattr(_kernel, name)
        function.restype, function.argtypes = result, arguments


if sys.platform == "win32":
    _bind()


def _fail(path: str | None = None) -> NoReturn:
    """Raise the error of this thread's last call."""
    code = _ctypes.get_last_error()
    message = _ctypes.FormatError(code).strip()
    raise OSError(_NO_SPACE[code], message, path) if code in _NO_SPACE else OSError(0, message, path, code)


def require_posix(feature: str) -> None:
    raise OSError(errno.ENOTSUP, "not supported on Windows", feature)


def describe(error: OSError) -> str:
    return error.strerror or str(error)


# -- Files ----------------------------------------------------------------------------------------


def _open_handle(path: str, access: int, disposition: int = _OPEN_EXISTING, flags: int = 0) -> int:
    if "\0" in path:
        raise ValueError("embedded null character in path")
    handle: int = _kernel.CreateFileW(path, access, _SHARE_ALL, None, disposition, flags, None)
    if handle == _INVALID_HANDLE:
        _fail(path)
    return handle


@contextmanager
def _closing(handle: int) -> Iterator[int]:
    try:
        yield handle
    finally:
        _kernel.CloseHandle(handle)


def open_file(path: str, flags: int, _mode: int) -> int:
    """A new file inherits its directory's access control list."""
    path = os.fspath(path)
    if os.path.islink(path):
        raise OSError(errno.ELOOP, "a symbolic link", path)
    if os.path.isdir(path) and not flags & os.O_EXCL:
        raise OSError(errno.EISDIR, "not a regular file", path)
    access = _GENERIC_WRITE | _GENERIC_READ if flags & (os.O_WRONLY | os.O_RDWR) else _GENERIC_READ
    if flags & os.O_CREAT:
        disposition = _CREATE_NEW if flags & os.O_EXCL else _CREATE_ALWAYS if flags & os.O_TRUNC else _OPEN_ALWAYS
    else:
        disposition = _TRUNCATE_EXISTING if flags & os.O_TRUNC else _OPEN_EXISTING
    handle = _open_handle(path, access, disposition)
    try:
        return int(_runtime.open_osfhandle(handle, flags & os.O_APPEND | getattr(os, "O_NOINHERIT", 0)))
    except OSError:
        _kernel.CloseHandle(handle)
        raise


def pread(descriptor: int, length: int, offset: int, /) -> bytes:
    handle, count = _runtime.get_osfhandle(descriptor), c_uint32()
    buffer = (ctypes.c_char * length).from_buffer(data := bytearray(length))
    done = 0
    while done < length:
        wanted, where = min(length - done, _TRANSFER_BYTES_MAX), _Overlapped(offset=offset + done)
        if not _kernel.ReadFile(handle, byref(buffer, done), wanted, byref(count), byref(where)):
            if _ctypes.get_last_error() == _END_OF_FILE:
                break
            _fail()
        done += count.value
        if count.value < wanted:
            break
    return bytes(memoryview(data)[:done])


def pwrite(descriptor: int, data: bytes | bytearray | memoryview, offset: int, /) -> int:
    handle, count, data = _runtime.get_osfhandle(descriptor), c_uint32(), bytes(data)
    length = min(len(data), _TRANSFER_BYTES_MAX)
    if not _kernel.WriteFile(handle, data, length, byref(count), byref(_Overlapped(offset=offset))):
        _fail()
    return count.value


def data_sync(descriptor: int, /) -> None:
    handle = _runtime.get_osfhandle(descriptor)
    if _kernel.FlushFileBuffers(handle):
        return
    if _ctypes.get_last_error() != _ACCESS_DENIED:
        _fail()
    # Unlike fsync, a flush needs write access. It was refused, so this is no retry of a failed one.
    writable = _kernel.ReOpenFile(handle, _GENERIC_WRITE, _SHARE_ALL, 0)
    if writable == _INVALID_HANDLE:
        _fail()
    with _closing(writable):
        if not _kernel.FlushFileBuffers(writable):
            _fail()


def truncate(descriptor: int, size: int, /) -> None:
    """`os.ftruncate` would write zeros at the file position, which concurrent reads move."""
    handle = _runtime.get_osfhandle(descriptor)
    if not _kernel.SetFileInformationByHandle(handle, _END_OF_FILE_INFO, byref(c_int64(size)), 8):
        _fail()


def allocate(descriptor: int, size: int) -> None:
    """NTFS reserves the clusters when a file is extended, unless it is sparse or compressed."""
    if size > os.fstat(descriptor).st_size:
        truncate(descriptor, size)


def drop_cache(_descriptor: int, _length: int = 0) -> None:
    """There is no such call."""


def file_number(_descriptor: int) -> int:
    """File IDs are not stable on every filesystem, and a changed one would look like a copy."""
    return 0


@contextmanager
def temporary_path(data: bytes, _name: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "data")
        with open(path, "wb") as file:
            file.write(data)
        yield path


# -- Directories ----------------------------------------------------------------------------------


def sync_directory(path: str) -> None:
    """Flushes the directory's handle. Some network filesystems cannot, which is not an error."""
    try:
        handle = _open_handle(path, _ADD_FILE, flags=_BACKUP_SEMANTICS)
    except PermissionError:  # as in the root of a drive, where users may only add directories
        handle = _open_handle(path, _ADD_SUBDIRECTORY, flags=_BACKUP_SEMANTICS)
    with _closing(handle):
        if not _kernel.FlushFileBuffers(handle) and _ctypes.get_last_error() not in _NOT_SUPPORTED:
            _fail(path)


def list_directory(path: str) -> list[str]:
    """Hides the files that `remove` has renamed, and deletes those that a crash has left."""
    names = os.listdir(path)
    removed = set(filter(_REMOVED.fullmatch, names))
    for name in removed:
        with suppress(OSError):
            os.unlink(os.path.join(path, name))
    return [name for name in names if name not in removed]


def replace(source: str, target: str) -> None:
    """Replacing an open file needs NTFS and Windows 10. It is never done in two steps."""
    if os.path.isdir(source) and os.path.isdir(target):
        os.rmdir(target)  # POSIX replaces a directory too, if it is empty
    for pause in (*_RETRY_SECONDS, None):  # virus scanners and indexers hold files open briefly
        try:
            if not _kernel.MoveFileExW(source, target, _MOVE_REPLACE | _MOVE_WRITE_THROUGH):
                _fail(source)
        except PermissionError:
            if _replace_open(source, target):
                return
            if pause is None:
                raise
            time.sleep(pause)
        else:
            return


def _replace_open(source: str, target: str) -> bool:
    name = os.path.abspath(target).encode("utf-16-le", "surrogatepass")
    request = struct.pack("IPI", _RENAME_REPLACE | _RENAME_POSIX, 0, len(name)) + name + bytes(4)  # FILE_RENAME_INFO
    with suppress(OSError), _closing(_open_handle(source, _DELETE, flags=_BACKUP_SEMANTICS)) as handle:
        return bool(_kernel.SetFileInformationByHandle(handle, _RENAME_INFO_EX, request, len(request)))
    return False


def remove(path: str, _sync_directory: Callable[[str], None]) -> None:
    """A deleted file may keep its name until its last handle is closed, so it is renamed first."""
    if os.path.isdir(path):
        raise OSError(errno.EISDIR, "a directory", path)
    removed = os.path.join(os.path.dirname(path), f".removed-{os.urandom(8).hex()}")
    replace(path, removed)
    with suppress(OSError):  # left to `list_directory`
        os.unlink(removed)


def disk_space(path: str) -> tuple[int, int]:
    usage = shutil.disk_usage(path)
    return usage.free, usage.total


def open_directory(_path: str, *, follow: bool = True) -> int | None:  # noqa: ARG001
    return None


# -- Locks ----------------------------------------------------------------------------------------


def lock(descriptor: int) -> None:
    handle, where = _runtime.get_osfhandle(descriptor), _Overlapped(offset=_LOCK_OFFSET)
    if not _kernel.LockFileEx(handle, _LOCK_EXCLUSIVE | _LOCK_IMMEDIATELY, 0, 1, 0, byref(where)):
        if _ctypes.get_last_error() == _LOCK_VIOLATION:
            raise BlockingIOError(errno.EWOULDBLOCK, "locked")
        _fail()


def unlock(descriptor: int) -> None:
    if not _kernel.UnlockFileEx(_runtime.get_osfhandle(descriptor), 0, 1, 0, byref(_Overlapped(offset=_LOCK_OFFSET))):
        _fail()


def lock_holder(_descriptor: int) -> int | None:
    return None


# -- Users ----------------------------------------------------------------------------------------


def is_root() -> bool:
    return False


def members_of_group(_group: int) -> list[str]:
    return []


# -- Processes and sockets ------------------------------------------------------------------------


def descriptor_limit() -> int | None:
    """Sockets are handles, which have no such limit."""
    return None


def raise_descriptor_limit(_wanted: int) -> None:
    pass


def on_signals(loop: asyncio.AbstractEventLoop, names: tuple[str, ...], callback: Callable[[int], object]) -> None:
    """Ctrl-Break stands in for SIGTERM, which no other process can send. There is no SIGHUP."""

    def handle(number: int, _frame: object) -> None:
        with suppress(RuntimeError):  # the loop has closed
            loop.call_soon_threadsafe(callback, signal.SIGINT if number == signal.SIGINT else signal.SIGTERM)

    for name in names:
        if number := getattr(signal, "SIGBREAK" if name == "SIGTERM" else name, None):
            signal.signal(number, handle)


@contextmanager
def ignoring_interrupts() -> Iterator[None]:
    """Signals cannot be blocked, so Ctrl-C interrupts the new processes too."""
    yield


def yield_processor() -> None:
    time.sleep(0)


def process_exists(pid: int) -> bool:
    """`os.kill(pid, 0)` would send Ctrl-C."""
    handle = _kernel.OpenProcess(_SYNCHRONIZE, False, pid)
    if not handle:
        return bool(_ctypes.get_last_error() == _ACCESS_DENIED)
    with _closing(handle):
        return bool(_kernel.WaitForSingleObject(handle, 0) == _WAIT_TIMEOUT)


def descendants(_pid: int) -> list[int]:
    return []


def ask_to_stop(process: subprocess.Popen[bytes]) -> None:
    """`terminate` would kill it, so this closes its standard input."""
    assert process.stdin is not None
    with suppress(OSError):
        process.stdin.close()


def pass_pipe(descriptor: int) -> tuple[int, dict[str, Any]]:
    handle = _runtime.get_osfhandle(descriptor)
    _os: Any = os
    _os.set_handle_inheritable(handle, True)
    startup = import_module("subprocess").STARTUPINFO(lpAttributeList={"handle_list": [handle]})
    return handle, {"startupinfo": startup}


def _bytes_waiting(handle: int) -> int | None:
    """None at the end of the pipe. A blocking read would stall every other use of the handle."""
    count = c_uint32()
    return count.value if _kernel.PeekNamedPipe(handle, None, 0, None, byref(count), None) else None


def wait_for_pipe_end(handle: int) -> None:
    while _bytes_waiting(handle) is not None:
        time.sleep(_POLL_SECONDS)


async def stdin_lines() -> AsyncGenerator[bytes, None]:
    """Polls, because the event loop cannot wait for an anonymous pipe."""
    descriptor, rest = sys.stdin.fileno(), b""
    while (count := _bytes_waiting(_runtime.get_osfhandle(descriptor))) is not None:
        *lines, rest = (rest + os.read(descriptor, count)).split(b"\n")
        for line in lines:
            yield line + b"\n"
        await asyncio.sleep(_POLL_SECONDS)
    if rest:
        yield rest


def peer_has_closed(_descriptor: int) -> bool:
    """Unknown until the input has been read, as on macOS."""
    return False
