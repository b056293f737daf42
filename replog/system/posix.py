"""Linux, macOS and other POSIX systems. `replog.system.windows` defines the same names.

macOS has no `fdatasync`, and its `fsync` does not flush the drive's volatile cache, so
`F_FULLFSYNC` is used. Its `F_PREALLOCATE` reserves blocks without changing the file size.

If a filesystem does not support a call (network shares, USB sticks), the next best one is used, and
a hint is skipped. Any other error is raised: a failed fsync is never retried.
"""

from __future__ import annotations

import errno
import glob
import os
import select
import signal
import struct
import sys
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final

from replog.system import file_removal

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from subprocess import Popen

if sys.platform != "win32":
    import fcntl
    import grp
    import pwd
    import resource

    pread: Final = os.pread
    pwrite: Final = os.pwrite
    yield_processor: Final = os.sched_yield
    NO_BLOCK: Final = os.O_NONBLOCK
    """The flag that keeps `open_file` from waiting on a FIFO."""
    KILL: Final = signal.SIGKILL
    _FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
    """None everywhere but on macOS."""
else:  # unused there, but tools import every module
    _FULL_SYNC = None

HAS_OWNERS: Final = True
"""Whether the owner and the mode of a file say who can access it."""
REUSE_ADDRESS: Final = True
"""Whether servers set `SO_REUSEADDR`."""
OWN_PROCESS_GROUP: Final[dict[str, Any]] = {"process_group": 0}
"""Arguments of `Popen` that shield the process from the terminal's Ctrl-C."""

truncate: Final = os.ftruncate
replace: Final = os.replace
list_directory: Final = os.listdir
remove: Final = file_removal.remove

_PEER_CLOSED: Final = getattr(select, "POLLRDHUP", 0)
"""0 where the platform lacks it."""
_UNKNOWN_CALL: Final = frozenset(
    getattr(errno, name) for name in ("EINVAL", "ENOTSUP", "EOPNOTSUPP", "ENOSYS", "ENOTTY") if hasattr(errno, name)
)
"""The errors that mean "not supported by this filesystem"."""
_PREALLOCATE: Final = 42
"""macOS: `F_PREALLOCATE`, which Python has no name for."""
_ALLOCATE_ALL: Final = 4
_FROM_PHYSICAL_END: Final = 3
_STORE: Final = struct.Struct("=Iiqqq")
"""macOS: `fstore_t`, of flags, position mode, offset, length, and the bytes that were allocated."""
_ZEROS: Final = bytes(1 << 20)
_GET_GENERATION: Final = 0x80087601
"""Linux: FS_IOC_GETVERSION."""


def require_posix(feature: str) -> None:
    """On Windows, raise an `OSError` that says that `feature` is not supported."""


def describe(error: OSError) -> str:
    """The system's text for the error, without what asyncio adds to it."""
    return os.strerror(error.errno) if error.errno else str(error)


# -- Files ----------------------------------------------------------------------------------------


def open_file(path: str, flags: int, mode: int) -> int:
    """As `os.open`, but a symbolic link raises `OSError(ELOOP)`."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_CLOEXEC, mode)


def _full_sync(descriptor: int) -> None:
    assert _FULL_SYNC is not None
    try:
        fcntl.fcntl(descriptor, _FULL_SYNC)
    except OSError as error:
        if error.errno not in _UNKNOWN_CALL:
            raise
        os.fsync(descriptor)


data_sync: Final[Callable[[int], None]] = _full_sync if _FULL_SYNC is not None else getattr(os, "fdatasync", os.fsync)
"""`data_sync(descriptor)` makes the file's contents durable."""
_directory_sync: Final[Callable[[int], None]] = _full_sync if _FULL_SYNC is not None else os.fsync


def allocate(descriptor: int, size: int) -> None:
    """Preallocate blocks and grow the file to at least `size` bytes.

    Raises `OSError(ENOSPC)`, leaving the size unchanged.
    """
    try:
        if hasattr(os, "posix_fallocate"):
            os.posix_fallocate(descriptor, 0, size)
            return
        if _FULL_SYNC is not None:
            # macOS: all missing blocks or none, so that a full disk fails here, not in an append.
            if (missing := size - os.fstat(descriptor).st_size) > 0:
                fcntl.fcntl(descriptor, _PREALLOCATE, _STORE.pack(_ALLOCATE_ALL, _FROM_PHYSICAL_END, 0, missing, 0))
                os.ftruncate(descriptor, size)
            return
    except OSError as error:
        if error.errno not in _UNKNOWN_CALL:
            raise
    _write_zeros(descriptor, size)


def _write_zeros(descriptor: int, size: int) -> None:
    """The slow, portable fallback."""
    before = offset = os.fstat(descriptor).st_size
    try:
        while offset < size:
            offset += os.pwrite(descriptor, memoryview(_ZEROS)[: size - offset], offset)
    except OSError:
        os.ftruncate(descriptor, before)
        raise


def drop_cache(descriptor: int, length: int = 0) -> None:
    """Hint that the first `length` bytes (0: all) should leave the page cache. No-op on macOS."""
    advise: Callable[[int, int, int, int], None] | None = getattr(os, "posix_fadvise", None)
    if advise is not None:
        with suppress(OSError):  # such as ENOSYS, or EPERM from a sandbox
            advise(descriptor, 0, length, os.POSIX_FADV_DONTNEED)  # type: ignore[attr-defined,unused-ignore]


def file_number(descriptor: int) -> int:
    """The file's inode number combined with its generation, or 0 without generations.

    Only ext4, xfs, btrfs and f2fs have them. Elsewhere an inode number may be reused, or change
    after a reboot.
    """
    try:
        answer = fcntl.ioctl(descriptor, _GET_GENERATION, bytes(8))
    except OSError:
        return 0
    generation = int.from_bytes(answer[:4], sys.byteorder)
    return (os.fstat(descriptor).st_ino & 0xFFFFFFFF) << 32 | generation


@contextmanager
def temporary_path(data: bytes, name: str) -> Iterator[str]:
    """The path of a private file with `data`. If possible it is in memory, and reaches no disk."""
    import tempfile

    with open(os.memfd_create(name), "wb") if hasattr(os, "memfd_create") else tempfile.TemporaryFile() as file:
        file.write(data)
        file.seek(0)
        yield f"/dev/fd/{file.fileno()}"


# -- Directories ----------------------------------------------------------------------------------


def open_directory(path: str, *, follow: bool = True) -> int | None:
    """A descriptor of the directory; None on a system that has none."""
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC | (0 if follow else os.O_NOFOLLOW))


def sync_directory(path: str) -> None:
    """Make the directory's entries durable.

    Shares such as SMB and VirtualBox's have no such call, and leave that to their server.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        _directory_sync(descriptor)
    except OSError as error:
        if error.errno not in _UNKNOWN_CALL:
            raise
    finally:
        os.close(descriptor)


def disk_space(path: str) -> tuple[int, int]:
    """The bytes that this user can still write, and the total."""
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize


# -- Locks ----------------------------------------------------------------------------------------


def lock(descriptor: int) -> None:
    """Lock exclusively, until `unlock` or the process exits. Raises `BlockingIOError`."""
    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def unlock(descriptor: int) -> None:
    fcntl.flock(descriptor, fcntl.LOCK_UN)


def lock_holder(descriptor: int) -> int | None:
    """The pid that holds the flock on this file, or None if unknown."""
    status = os.fstat(descriptor)
    inode = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}:{status.st_ino}"
    try:
        with open("/proc/locks", encoding="ascii", errors="replace") as table:
            lines = table.read().splitlines()
    except OSError:
        return None
    for line in lines:
        # "1: FLOCK  ADVISORY  WRITE 4711 08:01:1234 0 EOF". A waiter has "->" after the number.
        fields = line.split()
        if len(fields) >= 6 and fields[1] == "FLOCK" and fields[5] == inode:
            return int(fields[4]) or None
    return None


# -- Users ----------------------------------------------------------------------------------------


def is_root() -> bool:
    return os.geteuid() == 0


def members_of_group(group: int) -> list[str]:
    """The known members of the group, other than root and this process's user.

    Many systems give each user a private group, whose write access is harmless.
    """
    try:
        members = set(grp.getgrgid(group).gr_mem)
    except KeyError:
        members = set()  # an orchestrator's volume group has no entry
    users = pwd.getpwall()
    members.update(user.pw_name for user in users if user.pw_gid == group)
    return sorted(members.difference(user.pw_name for user in users if user.pw_uid in (0, os.geteuid())))


# -- Processes and sockets ------------------------------------------------------------------------


def descriptor_limit() -> int | None:
    """The number of files and sockets that this process may have open; None if unlimited."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if limit == resource.RLIM_INFINITY else limit


def raise_descriptor_limit(wanted: int) -> None:
    """Raise the soft limit towards `wanted`, as far as the hard limit allows."""
    now, allowed = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = wanted if allowed == resource.RLIM_INFINITY else min(allowed, wanted)
    if now != resource.RLIM_INFINITY and now < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, allowed))


def on_signals(loop: AbstractEventLoop, names: tuple[str, ...], callback: Callable[[int], object]) -> None:
    """Have `loop` call `callback(number)` on each signal of `names` that the system has."""
    for name in names:
        loop.add_signal_handler(signal.Signals[name], callback, signal.Signals[name])
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.Signals[name]})


@contextmanager
def ignoring_interrupts() -> Iterator[None]:
    """Processes started in this block ignore Ctrl-C, which only the parent handles."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def process_exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except OSError:
        return True  # another user's
    return True


def descendants(pid: int) -> list[int]:
    """Return the children of a process, and all of theirs. Without `/proc`, there are none."""
    children: dict[int, list[int]] = {}
    for path in glob.glob("/proc/[0-9]*/stat"):
        with suppress(OSError, IndexError), open(path, "rb") as file:  # the process may have ended
            parent = file.read().rpartition(b")")[2].split()[1]  # its name can contain anything
            children.setdefault(int(parent), []).append(int(path.split("/")[2]))
    found = children.pop(pid, [])
    for each in found:
        found += children.pop(each, [])
    return found


def ask_to_stop(process: Popen[bytes]) -> None:
    """Start the clean shutdown of a node that has `stop_with_stdin` set."""
    process.terminate()


def pass_pipe(descriptor: int) -> tuple[int, dict[str, Any]]:
    """The pipe's number in a child process, and the arguments of `Popen` that pass it on."""
    return descriptor, {"pass_fds": (descriptor,)}


def wait_for_pipe_end(number: int) -> None:
    """Block until the write end is closed. `number` is from `pass_pipe` or a `Connection`."""
    while os.read(number, 1):
        pass


async def stdin_lines() -> AsyncGenerator[bytes, None]:
    """The lines of standard input, which must be a pipe or a socket."""
    import asyncio

    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    try:
        while line := await reader.readline():
            yield line
    finally:
        transport.close()


def peer_has_closed(descriptor: int) -> bool:
    """Whether the other end has closed the socket, even if we have not read that far."""
    asked = select.poll()
    asked.register(descriptor, _PEER_CLOSED)
    return any(found & _PEER_CLOSED for _, found in asked.poll(0))
