"""System calls that differ between Linux, macOS and other POSIX systems.

macOS has no `fdatasync`, and its `fsync` does not flush the drive's volatile cache, so
`F_FULLFSYNC` is used. Its `F_PREALLOCATE` reserves blocks without changing the file size.

If a filesystem does not support a call (network shares, USB sticks), the next best one is used. Any
other error is raised: a failed fsync is never retried.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import sys
from collections.abc import Callable
from typing import Final

_UNKNOWN_CALL: Final = frozenset(
    getattr(errno, name) for name in ("EINVAL", "ENOTSUP", "EOPNOTSUPP", "ENOSYS", "ENOTTY") if hasattr(errno, name)
)
"""The errors that mean "not supported by this filesystem"."""
_FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""None everywhere but on macOS."""
_PREALLOCATE: Final = 42
"""macOS: `F_PREALLOCATE`, which Python has no name for."""
_ALLOCATE_ALL: Final = 4
_FROM_PHYSICAL_END: Final = 3
_STORE: Final = struct.Struct("=Iiqqq")
"""macOS: `fstore_t`, of flags, position mode, offset, length, and the bytes that were allocated."""
_ZEROS: Final = bytes(1 << 20)
_GET_GENERATION: Final = 0x80087601
"""Linux: FS_IOC_GETVERSION."""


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
directory_sync: Final[Callable[[int], None]] = _full_sync if _FULL_SYNC is not None else os.fsync
"""`directory_sync(descriptor)` makes the directory's entries durable."""


def allocate(descriptor: int, size: int) -> None:
    """Preallocate blocks and grow the file to at least `size` bytes.

    Raises `OSError(ENOSPC)`, leaving the size unchanged.
    """
    for reserve in (_reserve_posix, _reserve_macos):
        try:
            if reserve(descriptor, size):
                return
        except OSError as error:
            if error.errno not in _UNKNOWN_CALL:
                raise
    _write_zeros(descriptor, size)


def _reserve_posix(descriptor: int, size: int) -> bool:
    reserve: Callable[[int, int, int], None] | None = getattr(os, "posix_fallocate", None)
    if reserve is not None:
        reserve(descriptor, 0, size)
    return reserve is not None


def _reserve_macos(descriptor: int, size: int) -> bool:
    """Reserve all missing blocks or none, so that a full disk fails here and not in an append."""
    if _FULL_SYNC is None:
        return False
    missing = size - os.fstat(descriptor).st_size
    if missing > 0:
        fcntl.fcntl(descriptor, _PREALLOCATE, _STORE.pack(_ALLOCATE_ALL, _FROM_PHYSICAL_END, 0, missing, 0))
        os.ftruncate(descriptor, size)
    return True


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
