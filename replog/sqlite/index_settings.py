"""Keeps the settings of full-text indexes equal to those that a restart would load.

FTS5 caches its settings in the connection, and a rollback does not restore them. So the indexes are
reloaded after a statement that writes a setting, and after a rollback that may have undone one.
A reload also discards the compiled statements, so the authorizer reports the next such write too.
"""

from __future__ import annotations

import re
import sqlite3
from typing import Final

_SUFFIX: Final = "_config"
"""An index stores its settings in the table with its name and this suffix."""
_STORAGE: Final[dict[str, tuple[str, ...]]] = {
    "3": ("segments", "segdir", "stat"),
    "4": ("segments", "segdir", "stat"),
    "5": ("data", "idx"),
}
"""The tables that an index writes at a savepoint, by the number of its module."""
_IS_VIRTUAL: Final = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND NOT rootpage AND name = ? COLLATE NOCASE"


class IndexSettings:
    """Tracks the writes to settings on one connection."""

    def __init__(self) -> None:
        self.written: set[str] = set()
        """The names of the indexes whose settings may have been written since the last reload."""
        self._reloads = False
        self._is_changed_in_batch = False

    def compiling_write(self, table: str) -> None:
        """Called by the authorizer, which must not run SQL."""
        if table.endswith(_SUFFIX):
            self.written.add(table.removesuffix(_SUFFIX))

    def begin_batch(self, connection: sqlite3.Connection, *, reloads: bool) -> None:
        """The first batch with `reloads` also corrects what the batches before it have left."""
        self._reloads = reloads
        self.after_statement(connection)
        self._is_changed_in_batch = False

    def after_statement(self, connection: sqlite3.Connection) -> None:
        if self._reloads:
            written, self.written = self.written, set()
            if any(connection.execute(_IS_VIRTUAL, [name]).fetchall() for name in written):
                self._is_changed_in_batch = True
                reload_schema(connection)

    def after_rollback(self, connection: sqlite3.Connection) -> None:
        if self._is_changed_in_batch:
            reload_schema(connection)


def reload_schema(connection: sqlite3.Connection) -> None:
    """Make the virtual tables drop their cached settings and statements."""
    connection.execute("SAVEPOINT reload")  # the indexes flush their buffered rows at a savepoint
    connection.execute("RELEASE reload")
    connection.execute("PRAGMA writable_schema = RESET")


def index_tables(connection: sqlite3.Connection) -> set[str]:
    """The tables in which full-text indexes store their segments, in lower case."""
    tables: set[str] = set()
    for name, sql in connection.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table' AND NOT rootpage"):
        if module := re.search(r"(?i)\bUSING\W+fts([345])\b", sql):
            tables.update(f"{name.lower()}_{suffix}" for suffix in _STORAGE[module[1]])
    return tables
