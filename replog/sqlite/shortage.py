"""Confirms that a command has failed for lack of this node's disk space or memory.

SQLite also reports a full disk for limits that every node reaches alike, and Python reports a lack
of memory for an absurd size. In doubt the node is short, so the error becomes no command's result.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from typing import Final

_SAMPLE_SECONDS: Final = 0.002
_WRITE_RATE_MAX: Final = 2 << 30
"""In bytes per second."""
_SPARE_DISK_BYTES: Final = 1 << 20
_SPARE_MEMORY_BYTES: Final = 256 << 20


class NoSpace(Exception):
    """A batch has found the disk full, and is rolled back. It can be applied again."""


class DiskWatch:
    """Samples the free space during a command, since SQLite deletes temporary files at an error."""

    def __init__(self, directory: Path) -> None:
        self._directories = directory, _temporary_directory()
        self._never_filled = False

    @contextmanager
    def sampling(self) -> Iterator[None]:
        done = Event()
        thread = Thread(target=self._sample, args=[done, time.monotonic(), self._free_bytes()], name="replog-space")
        with suppress(RuntimeError):  # no more threads
            thread.start()
        try:
            yield
        finally:
            done.set()
            if thread.is_alive():
                thread.join()

    def _sample(self, done: Event, sampled_at: float, free_bytes: int) -> None:
        is_done = False
        while not is_done:
            is_done, now = done.wait(_SAMPLE_SECONDS), time.monotonic()
            if free_bytes < _SPARE_DISK_BYTES + (now - sampled_at) * _WRITE_RATE_MAX:
                return
            sampled_at, free_bytes = now, self._free_bytes()
        self._never_filled = True

    def _free_bytes(self) -> int:
        return min(map(free_bytes_in, self._directories))

    def had_space(self) -> bool:
        """It also writes, because a filesystem may refuse space that it reports as free."""
        if not self._never_filled:
            return False
        try:
            for directory in self._directories:
                with tempfile.TemporaryFile(suffix=".tmp", dir=directory) as file:
                    file.write(os.urandom(_SPARE_DISK_BYTES))
        except OSError:
            return False
        return True


def free_bytes_in(directory: Path) -> int:
    try:
        return shutil.disk_usage(directory).free
    except OSError:
        return 0


def _temporary_directory() -> Path:
    """The one that SQLite chooses."""
    names = ("TMP", "TEMP") if os.name == "nt" else ("SQLITE_TMPDIR", "TMPDIR")
    choices = [*(os.environ.get(name, "") for name in names), "/var/tmp", "/usr/tmp", "/tmp"]  # noqa: S108
    return Path(next((each for each in choices if os.access(each, os.W_OK | os.X_OK)), "."))


def has_spare_memory() -> bool:
    try:
        bytes(_SPARE_MEMORY_BYTES)  # the pages are never touched
    except MemoryError:
        return False
    return True
