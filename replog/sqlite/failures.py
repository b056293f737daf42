"""Decides whether an error of SQLite is the fault of the request, the machine or the file.

The error code does not say: a stale full-text index reads as corruption, and a large sort as a full
disk. So only `verify` declares a file corrupt, and only for faults that SQL cannot cause.

SQLite also reports a full disk for limits that every node reaches alike, and Python reports a lack
of memory for an absurd size. In doubt the node is short, so the error becomes no command's result.
"""

from __future__ import annotations

import os
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from typing import Final

from replog.errors import LocalFailure, StateCorrupt
from replog.filesystem import free_bytes
from replog.sqlite.budget import TICK_STEPS
from replog.sqlite.functions import declare_functions
from replog.sqlite.rowids import quoted
from replog.system import sqlite_connection

_CORRUPT: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
_OF_MACHINE: Final = {
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_NOLFS,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_READONLY,
}
_SAMPLE_SECONDS: Final = 0.002
_WRITE_RATE_MAX: Final = 2 << 30
"""In bytes per second."""
_SPARE_DISK_BYTES: Final = 1 << 20
_SPARE_MEMORY_BYTES: Final = 256 << 20


class RefusedSQL(sqlite3.ProgrammingError):
    """The statement could make replicas diverge, or would write in a query. It had no effect."""

    __module__ = "replog.sqlite.engine"  # pickles and the results of commands record this name


class Aborted(LocalFailure):
    """A request has left the open transaction unusable (`replog.sqlite.transaction`)."""

    def __init__(self, path: Path | str, error: Exception) -> None:
        super().__init__(f"{path}: {str(error) or 'out of memory'}")
        self.error = error


def suggests_corruption(error: BaseException) -> bool:
    code: int = getattr(error, "sqlite_errorcode", 0)
    return code & 0xFF in _CORRUPT and code != sqlite3.SQLITE_CORRUPT_VTAB  # that one harms no transaction


def depends_on_machine(error: BaseException) -> bool:
    """Whether another node, with another disk or more memory, may not get this error."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in _OF_MACHINE or isinstance(error, MemoryError)


@contextmanager
def as_local_failure(path: Path) -> Iterator[None]:
    """For replog's own statements and file operations, whose errors never depend on a request."""
    try:
        yield
    except (sqlite3.Error, OSError, MemoryError) as error:
        if suggests_corruption(error):
            verify(path)
        raise LocalFailure(f"{path}: {str(error) or 'out of memory'}") from error


def verify(path: Path, is_cancelled: Callable[[], bool] | None = None) -> None:
    """Read the last checkpoint on a new connection. Raises `StateCorrupt` or `LocalFailure`."""
    try:
        with closing(sqlite_connection.connect(f"{path.as_uri()}?mode=rw", uri=True)) as connection:
            connection.set_progress_handler(is_cancelled, TICK_STEPS)
            fault = first_fault(connection)
    except (sqlite3.Error, MemoryError) as error:
        raise LocalFailure(f"{path}: {str(error) or 'out of memory'}") from error
    if fault:
        raise StateCorrupt(f"{path}: {fault}")


def first_fault(connection: sqlite3.Connection) -> str:
    """A fault in the file's structure; empty for none. Raises errors that depend on the machine.

    Only pages count. Commands can cause SQLite's other findings on all nodes alike, even an index
    that differs from its table.
    """
    declare_functions(connection)
    connection.text_factory = lambda text: text.decode(errors="replace")
    try:
        connection.execute("PRAGMA ignore_check_constraints = ON")
        tables = connection.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage").fetchall()
        try:
            return _check(connection, "PRAGMA quick_check(1)")
        except sqlite3.Error as error:
            if not suggests_corruption(error):
                raise
        for (table,) in tables:  # that check has also read full-text indexes, which commands can break
            if fault := _check(connection, f"PRAGMA quick_check({quoted(table)})"):
                return fault
    except sqlite3.Error as error:
        if not suggests_corruption(error):
            raise
        return str(error)
    return ""


def _check(connection: sqlite3.Connection, pragma: str) -> str:
    try:
        findings = connection.execute(pragma).fetchall()
    except sqlite3.Error as error:
        if suggests_corruption(error) or depends_on_machine(error):
            raise
        return ""
    return next((" ".join(text.split())[:300] for (text,) in findings if text.startswith("*** in database")), "")


class NoSpace(Exception):
    """A batch has found the disk full, and is rolled back. It can be applied again."""


class DiskWatch:
    """Samples the free space during a command, since SQLite deletes temporary files at an error."""

    def __init__(self, directory: Path) -> None:
        self._directories = directory, temporary_directory()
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
        return free_bytes(str(directory))
    except OSError:
        return 0


def temporary_directory() -> Path:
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
