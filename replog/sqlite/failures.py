"""Decides whether an error of SQLite is the fault of the request, the machine or the file.

The error code does not say: a stale full-text index reads as corruption, and a large sort as a full
disk. So only `verify` declares a file corrupt, and only for faults that SQL cannot cause.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from replog.errors import LocalFailure, StateCorrupt
from replog.sqlite.budget import TICK_STEPS
from replog.sqlite.functions import declare_functions
from replog.sqlite.rowids import quoted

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
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True)) as connection:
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
