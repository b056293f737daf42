"""Keeps virtual tables from overflowing SQLite's stack, and from caching stale settings.

A virtual table keeps its data in ordinary *shadow tables*, and writes them with SQL. Such a write
calls a virtual table again in two ways. A trigger can write to one. Or the write opens a savepoint,
as it does for a trigger, a foreign key or a constraint, and a full-text index flushes its segments
at every savepoint. The findings are rules of cluster version 8.

FTS5 caches its settings in the connection, and a rollback does not restore them. So the indexes are
reloaded after a statement that writes a setting, and after a rollback that may have undone one.
A reload also discards the compiled statements, so the authorizer reports the next such write too.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from replog.sqlite.probe import PROBE
from replog.sqlite.rowids import quoted
from replog.sqlite.statements import tokens

_FTS3: Final = ("segments", "segdir", "stat", "content")
_SHADOWS: Final[dict[str, tuple[str, ...]]] = {
    "fts3": _FTS3,
    "fts4": (*_FTS3, "docsize"),
    "fts5": ("data", "idx", "config", "content", "docsize"),
    **dict.fromkeys(("rtree", "rtree_i32", "geopoly"), ("node", "parent", "rowid")),
}
_OPTIONAL: Final = {"content": r"[(,] content =", "docsize": r"[(,] (?:columnsize = 0|matchinfo = fts3)"}
"""With these options, a table of that name belongs to the application."""
_FLUSHED: Final = {
    "data": "(id INTEGER PRIMARY KEY, block BLOB)",
    "idx": "(segid, term, pgno, PRIMARY KEY(segid, term)) WITHOUT ROWID",
    "segments": "(blockid INTEGER PRIMARY KEY, block BLOB)",
    "segdir": "(level INTEGER, idx INTEGER, start_block INTEGER, leaves_end_block INTEGER, end_block INTEGER,"
    " root BLOB, PRIMARY KEY(level, idx))",
    "stat": "(id INTEGER PRIMARY KEY, value BLOB)",
}
"""The tables that a flush writes. Their definitions are part of SQLite's file format."""
_SUFFIX: Final = "_config"
"""An index stores its settings in the table with its name and this suffix."""
_IS_VIRTUAL: Final = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND NOT rootpage AND name = ? COLLATE NOCASE"


class Definition(NamedTuple):
    """A row of the schema. `kind` is its type, or `virtual`."""

    kind: str
    name: str
    table: str
    sql: str


def find_hazards(
    connection: sqlite3.Connection, schema: list[Definition], opcodes: Callable[[str], set[bytes]]
) -> dict[str, str]:
    """The cause for each virtual table that is unsafe to write, by its name in lower case."""
    owners = {shadow: (each.name, suffix) for each in schema for shadow, suffix in shadows(each)}
    if not owners:
        return {}
    parents = {
        _folded(key[2]): each.name
        for each in schema
        if each.kind == "table" and "REFERENCES" in each.sql.upper()
        for key in connection.execute(f"PRAGMA foreign_key_list({quoted(each.name)})").fetchall()
    }

    def cause(each: Definition, suffix: str) -> str:
        child = parents.get(_folded(each.table))
        if each.kind in ("view", "virtual"):
            return "is not an ordinary table"
        if suffix not in _FLUSHED:
            # SQLite itself hides virtual tables from a module's inserts and updates.
            delete = f"DELETE FROM {quoted(each.table)}"  # noqa: S608 - quoted
            writes = (each.kind == "trigger" or child is not None) and b"VUpdate" in opcodes(delete)
            return "fires a trigger that writes to a virtual table" if writes else ""
        if each.kind != "table":
            return f"has the {each.kind} {each.name}"
        if child is not None:
            return f"is referenced by {child}"
        return "" if tokens(each.sql)[3:] == tokens(_FLUSHED[suffix]) else "has a changed definition"

    hazards = {}
    for each in schema:
        owner, suffix = owners.get(_folded(each.table), ("", ""))
        if suffix and (found := cause(each, suffix)):
            hazards[owner.lower()] = f"{each.table}, which is part of {owner}, {found}; that can crash SQLite"
    return hazards


def shadows(table: Definition) -> Iterator[tuple[str, str]]:
    """The name and the suffix of each shadow table that a virtual table may have."""
    if table.kind == "virtual":
        words = tokens(table.sql)
        module, *arguments = [word.strip("'\"`[]") for word in words[words.index("using") + 1 :]]
        for suffix in _SHADOWS.get(module, ()):
            if suffix not in _OPTIONAL or not re.search(_OPTIONAL[suffix], " ".join(arguments)):
                yield _folded(f"{table.name}_{suffix}"), suffix


def _folded(name: str) -> str:
    """SQLite ignores the case of ASCII letters only."""
    return name.encode().lower().decode()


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
    if sqlite3.sqlite_version_info < (3, 37):
        # These versions ignore RESET, but they reload all schemas when a change of one is undone.
        connection.execute(f"CREATE TABLE {PROBE}.{PROBE}_undone (x)")
        connection.execute("ROLLBACK TO reload")
    connection.execute("RELEASE reload")
    connection.execute("PRAGMA writable_schema = RESET")


def index_tables(connection: sqlite3.Connection) -> set[str]:
    """The tables in which full-text indexes store their segments, in lower case."""
    tables: set[str] = set()
    for name, sql in connection.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table' AND NOT rootpage"):
        if module := re.search(r"(?i)\bUSING\W+fts([345])\b", sql):
            tables.update(f"{name.lower()}_{suffix}" for suffix in _SHADOWS[f"fts{module[1]}"] if suffix in _FLUSHED)
    return tables
