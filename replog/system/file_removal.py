"""Removing a large file without holding anybody up.

To free 64 MiB at once takes some 40 ms, and every sync on that disk waits for it. So the name goes
at once, and a thread gives the blocks back in small steps. If the process ends before, the system
frees the rest.

The steps cut the file. Nobody may see that, so:

* The removal of the name is durable first. No power cut brings a shorter file back.
* A file that has another name, or that somebody has open, is not cut.
"""

from __future__ import annotations

import fcntl
import os
import signal
import stat
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Final

LARGE_BYTES: Final = 16 << 20
_STEP_BYTES: Final = 4 << 20
_PAUSE_SECONDS: Final = 0.02
_FREE_BYTES_MIN: Final = 1 << 30
"""With less room on the disk, the blocks may be needed now."""
_threads: Final = threading.Semaphore(8)
"""More files than this at a time are freed at once."""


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
        except RuntimeError:  # no thread is to be had
            handed.close()


def _open_if_large(path: str) -> int | None:
    with suppress(OSError):  # then it is removed in the plain way, which says what is wrong
        found = os.lstat(path)
        if stat.S_ISREG(found.st_mode) and found.st_size >= LARGE_BYTES:
            disk = os.statvfs(path)
            if disk.f_bavail * disk.f_frsize >= _FREE_BYTES_MIN + found.st_size:
                return os.open(path, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
    return None


def _free(descriptor: int, held: ExitStack) -> None:
    with suppress(OSError), held:  # whatever goes wrong, closing frees the rest
        time.sleep(_PAUSE_SECONDS)  # who had found the name has opened the file by now
        if _is_ours_alone(descriptor):
            for size in range(os.fstat(descriptor).st_size - _STEP_BYTES, 0, -_STEP_BYTES):
                os.ftruncate(descriptor, size)
                time.sleep(_PAUSE_SECONDS)


def _is_ours_alone(descriptor: int) -> bool:
    """Only Linux can tell: it gives a write lease to nobody but a file's only user."""
    if sys.platform == "linux" and not os.fstat(descriptor).st_nlink:
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)  # a lease's usual signal would end the process
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            return True
    return False
