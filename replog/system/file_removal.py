"""Removes large files without stalling fsync.

Freeing 64 MiB in one step takes about 40 ms, and blocks every fsync on that disk. So the file is
unlinked immediately, and a thread truncates it in small steps. If the process exits first, the
kernel frees the rest.

The truncation must never be observable:

* The unlink is made durable first, so a power failure cannot bring back a shorter file.
* A file that has another hard link, or is open elsewhere, is not truncated.
"""

from __future__ import annotations

import os
import signal
import stat
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

if sys.platform == "linux":
    import fcntl

LARGE_BYTES: Final = 16 << 20
_STEP_BYTES: Final = 4 << 20
_PAUSE_SECONDS: Final = 0.02
_FREE_BYTES_MIN: Final = 1 << 30
"""With less free space than this, blocks are freed immediately."""
_threads: Final = threading.Semaphore(8)
"""Bounds the background threads. Further files are freed in one step."""


def remove(path: str, sync_directory: Callable[[str], None]) -> None:
    """As `os.unlink`. Raises OSError."""
    with ExitStack() as held:
        descriptor = _open_if_large(path)
        if descriptor is not None:
            held.callback(os.close, descriptor)
        os.unlink(path)
        if descriptor is None or not _threads.acquire(blocking=False):
            return
        held.callback(_threads.release)
        sync_directory(os.path.dirname(path) or ".")
        handed = held.pop_all()
        try:
            threading.Thread(target=_free, args=(descriptor, handed), name="replog-remove", daemon=True).start()
        except RuntimeError:  # cannot start a thread
            handed.close()


def _open_if_large(path: str) -> int | None:
    with suppress(OSError):  # the plain unlink will report the error
        found = os.lstat(path)
        if stat.S_ISREG(found.st_mode) and found.st_size >= LARGE_BYTES:
            disk = os.statvfs(path)
            if disk.f_bavail * disk.f_frsize >= _FREE_BYTES_MIN + found.st_size:
                return os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
    return None


def _free(descriptor: int, held: ExitStack) -> None:
    with suppress(OSError), held:  # on any error, closing frees the rest
        time.sleep(_PAUSE_SECONDS)  # lets an open() that raced with the unlink finish
        if _is_ours_alone(descriptor):
            for size in range(os.fstat(descriptor).st_size - _STEP_BYTES, 0, -_STEP_BYTES):
                os.ftruncate(descriptor, size)
                time.sleep(_PAUSE_SECONDS)


def _is_ours_alone(descriptor: int) -> bool:
    """Whether nothing else has the file open. Linux grants a write lease only in that case."""
    if sys.platform == "linux" and not os.fstat(descriptor).st_nlink:
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # the default, SIGIO, would kill the process
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            return True
    return False
