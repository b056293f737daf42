"""Reads and resets the state of a connection for which `sqlite3` has no interface.

It uses a small attached database in memory, which the application cannot access.
"""

# ruff: noqa: S608 - the statements contain only a constant
from __future__ import annotations

import re
import sqlite3
from typing import Final

PROBE: Final = "_replog_7c1e94b05fd3"
"""The name of that database, and the prefix of its tables. It is random, to avoid collisions."""
IGNORED_TABLE: Final = f"{PROBE}_ignored"
"""The authorizer turns an insert into it into a statement that does nothing."""
NO_ROWID: Final = 2**63 - 1
_ORPHAN: Final = 2
"""A row of the child table with this value lacks its parent."""
_ADOPTIONS_MAX: Final = 5000
"""How far below zero a count is cleared. A command that violates a key costs this many rows."""
_SCHEMA: Final = f"""
    ATTACH ':memory:' AS {PROBE};
    CREATE TABLE {PROBE}.{PROBE}_ignored (x);
    CREATE TABLE {PROBE}.{PROBE}_rowid (x);
"""
_CHILD_WITH_FUNCTION: Final = f"""
    CREATE TABLE {PROBE}.{PROBE}_parent (id INTEGER PRIMARY KEY);
    CREATE TABLE {PROBE}.{PROBE}_child (
        x, parent AS ({PROBE}(x)) REFERENCES {PROBE}_parent DEFERRABLE INITIALLY DEFERRED
    );
    INSERT INTO {PROBE}.{PROBE}_child VALUES (1);
"""
_CHILD_WITH_COLLATION: Final = f"""
    CREATE TABLE {PROBE}.{PROBE}_parent (id TEXT COLLATE {PROBE} PRIMARY KEY);
    CREATE TABLE {PROBE}.{PROBE}_child (parent TEXT REFERENCES {PROBE}_parent DEFERRABLE INITIALLY DEFERRED);
    PRAGMA foreign_keys = OFF;
    INSERT INTO {PROBE}.{PROBE}_child VALUES ('orphan');
    PRAGMA foreign_keys = ON;
"""
"""SQLite before 3.31 has no generated columns, so a collation reports the scan of the child table.

Later versions cannot use it too: it takes other steps, and those count against a command's budget.
"""


class Probe:
    """The flags only save work. They may be set needlessly, which changes no result."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._is_scanned = False
        self.may_defer = False
        """A foreign key may be deferred."""
        self.may_lack_rowids = False
        """A table may have no rowid."""

    def attach(self) -> None:
        """Call it before the first transaction."""
        if sqlite3.sqlite_version_info >= (3, 31):
            self._connection.create_function(PROBE, 1, self._on_scan, deterministic=True)
            self._connection.executescript(_SCHEMA + _CHILD_WITH_FUNCTION)
        else:
            self._connection.create_collation(PROBE, self._on_comparison)
            self._connection.executescript(_SCHEMA + _CHILD_WITH_COLLATION)
        for (sql,) in self._connection.execute("SELECT CAST(sql AS BLOB) FROM sqlite_master WHERE type = 'table'"):
            self.note_table(sql.decode("latin-1"))

    def note_table(self, sql: str) -> None:
        """Called with each statement that defines or alters a table."""
        self.may_defer |= bool(re.search("(?i)DEFERRED", sql))
        self.may_lack_rowids |= bool(re.search("(?i)WITHOUT|VIRTUAL", sql))

    def _on_scan(self, value: object) -> int | None:
        self._is_scanned = True
        return _ORPHAN if value == _ORPHAN else None

    def _on_comparison(self, left: str, right: str) -> int:
        self._is_scanned = True
        return (left > right) - (left < right)

    def has_violations(self) -> bool:
        """Whether SQLite's count of violated deferred keys is not zero, in constant time.

        SQLite looks for the children of a new parent row only while it counts a violation.
        """
        self._is_scanned = False
        self._connection.execute(f"INSERT INTO {PROBE}.{PROBE}_parent VALUES (1)")
        is_scanned = self._is_scanned
        self._connection.execute(f"DELETE FROM {PROBE}.{PROBE}_parent")
        return is_scanned

    def clear_negative_count(self) -> None:
        """Raise a negative count of violations to zero, and leave a positive one as it is.

        While the count is not zero, SQLite subtracts all children of a new parent, even orphans
        from earlier commits. Here each insert adds one, and each delete subtracts one unless the
        count is zero.
        """
        child = f"{PROBE}.{PROBE}_child"
        self._connection.execute(
            f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {_ADOPTIONS_MAX})"
            f" INSERT INTO {child} SELECT {_ORPHAN} FROM n"
        )
        self._connection.execute(f"DELETE FROM {child} WHERE rowid > 1")

    def changes(self) -> int:
        """The rows that the last write changed, which `sqlite3` does not report after `WITH`."""
        return self._connection.execute(f"INSERT INTO {PROBE}.{PROBE}_ignored VALUES (1)").rowcount

    def forget_rowid(self) -> None:
        """Set the last inserted rowid, which depends on the connection's history, to `NO_ROWID`."""
        self._connection.execute(f"REPLACE INTO {PROBE}.{PROBE}_rowid (rowid) VALUES (?)", [NO_ROWID])
