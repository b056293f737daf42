"""The statistics of the query planner, which commands may change from cluster version 14 on.

A plan decides the order of rows and the count of steps, so it must be the same on every node.
SQLite plans with a copy of `sqlite_stat1` that it has read with the schema. Neither a write to that
table nor a rollback updates the copy, so a node that restarts would plan unlike its peers.

The invariant is that each statement is planned as on a connection that has just been opened. The
schema is therefore reloaded after whatever may make the two differ, and after its rollback.
"""

# ruff: noqa: S608 - all names are quoted
from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from typing import Final, NamedTuple

from replog.sqlite.probe import PROBE
from replog.sqlite.rowids import quoted, rowid_of
from replog.sqlite.statements import lazy_tokens, located_tokens
from replog.sqlite.virtual_tables import Definition, reload_schema, shadows

STATISTICS_TABLE: Final = "sqlite_stat1"
_LISTS: Final = 0x1
_ANALYZES: Final = 0x2
"""These two are bits in the argument of `PRAGMA optimize`."""
_OUTDATED_FACTOR: Final = 10
_ANALYZE: Final = re.compile(r"(?is)analyze(?: (?:\W?main\W? \. )?(\w+|(?:\"[^\"]*\")+|'[^']*'|`[^`]*`|\[[^\]]*\]))?")
_OPTIMIZE: Final = re.compile(r"(?i)pragma (?:main \. )?optimize(?: [=(] (- )?(0x[\da-f]{1,8}|\d{1,10})(?: \))?)?")


class Analysis(NamedTuple):
    """What an `ANALYZE` or a `PRAGMA optimize` asks for."""

    target: str = ""
    """The SQL name of the schema, a table or an index. It is empty for the pragma."""
    mask: int = _ANALYZES

    @property
    def writes(self) -> bool:
        return self.mask & (_LISTS | _ANALYZES) == _ANALYZES


def analysis_in(sql: str) -> Analysis | None:
    if next(lazy_tokens(sql), "") not in ("analyze", "pragma"):
        return None
    text = " ".join(token[1] for token in located_tokens(sql)).strip("; ")
    if found := _ANALYZE.fullmatch(text):
        name = found[1] or "main"
        return Analysis("main" if name.strip("\"'`[]").lower() == "main" else f"main.{name}")
    if found := _OPTIMIZE.fullmatch(text):
        mask = int(found[2], 16 if "x" in found[2].lower() else 10) if found[2] else _ANALYZES
        return Analysis(mask=-mask if found[1] else mask)
    return None


class Statistics:
    """Keeps the invariant on the connection that applies commands."""

    def __init__(self) -> None:
        self.is_written = False
        """The authorizer sets this. A reload recompiles all statements, so it sees every write."""
        self.is_changed_in_batch = False

    def analyze(self, analysis: Analysis, connection: sqlite3.Connection) -> list[tuple[str]]:
        """Return the statements that the pragma would run, if its argument asks only for those."""
        if not analysis.mask & _ANALYZES:
            return []
        targets = [analysis.target] if analysis.target else [f'"main".{quoted(each)}' for each in _outdated(connection)]
        if not analysis.writes:
            return [(f"ANALYZE {target}",) for target in targets]
        for target in targets:
            connection.execute(f"ANALYZE {target}")
            self.is_written = self.is_changed_in_batch = True
        if targets and _has_statistics(connection):
            _remove_local_details(connection)
        return []

    def after_statement(self, connection: sqlite3.Connection) -> None:
        """Call this if `is_written`, and after a definition, whose name may have statistics."""
        is_written, self.is_written = self.is_written, False
        if is_written:  # the connections of readers reload only after a change of the schema
            connection.execute(f"CREATE VIEW main.{PROBE}_changed AS SELECT 1")
            connection.execute(f"DROP VIEW main.{PROBE}_changed")
        if is_written or _has_statistics(connection):
            self.is_changed_in_batch = True
            load_afresh(connection)

    def after_rollback(self, connection: sqlite3.Connection) -> None:
        if self.is_changed_in_batch:
            load_afresh(connection)


def load_afresh(connection: sqlite3.Connection) -> None:
    reload_schema(connection)
    connection.execute("SELECT 1 FROM sqlite_master LIMIT 0")  # or the next statement would be charged for it


def _has_statistics(connection: sqlite3.Connection) -> bool:
    return bool(connection.execute(f"PRAGMA main.table_info({STATISTICS_TABLE})").fetchall())


def _application_tables(connection: sqlite3.Connection) -> set[str]:
    """The rows of replog's own tables and of shadow tables may differ between nodes."""
    tables = connection.execute("SELECT name, rootpage, sql FROM main.sqlite_master WHERE type = 'table'").fetchall()
    virtual = [Definition("virtual", name, name, sql) for name, is_stored, sql in tables if not is_stored]
    storage = {shadow.lower() for table in virtual for shadow, _ in shadows(table)}
    stored = {name for name, is_stored, _ in tables if is_stored and name.lower() not in storage}
    return {name for name in stored if not name.startswith(("_replog_", "sqlite_"))}


def _remove_local_details(connection: sqlite3.Connection) -> None:
    """Only some builds store samples, and the order of the tables changes at a restart."""
    for samples in ("sqlite_stat3", "sqlite_stat4"):
        connection.execute(f"DROP TABLE IF EXISTS main.{samples}")
    tables = _application_tables(connection)
    rows = connection.execute(f"SELECT * FROM main.{STATISTICS_TABLE} ORDER BY 1, 2, 3").fetchall()
    connection.execute(f"DELETE FROM main.{STATISTICS_TABLE}")
    kept = [row for row in rows if row[0] in tables]
    connection.executemany(f"INSERT INTO main.{STATISTICS_TABLE} VALUES (?, ?, ?)", kept)


def _outdated(connection: sqlite3.Connection) -> Iterator[str]:
    """Yield the tables that have an index without statistics, or have grown or shrunk tenfold.

    SQLite's own pragma goes by the queries that its connection has run, which differ between nodes.
    """
    sizes = f"SELECT tbl, idx, CAST(stat AS INTEGER) FROM main.{STATISTICS_TABLE}"
    rows = connection.execute(sizes) if _has_statistics(connection) else ()
    analyzed = {(table, index): size for table, index, size in rows}
    for table in sorted(_application_tables(connection)):
        indexes = connection.execute(f"PRAGMA main.index_list({quoted(table)})").fetchall()
        # An empty partial index has no row. The key of a table WITHOUT ROWID goes by its name.
        recorded = [
            analyzed.get((table, name)) or (origin == "pk" and analyzed.get((table, table))) or 0
            for _, name, _, origin, is_partial in indexes
            if not is_partial
        ]
        if indexes and _has_other_size(connection, table, min(recorded, default=analyzed.get((table, None)) or 0)):
            yield table


def _has_other_size(connection: sqlite3.Connection, table: str, recorded: int) -> bool:
    """Programs run the pragma for each connection, so the range of rowids spares most counts."""
    source = f"FROM main.{quoted(table)}"
    measures = [f"SELECT count(*) {source}"]
    if rowid := rowid_of(connection, table):
        measures.insert(0, f"SELECT ifnull((SELECT max({rowid}) {source}) - (SELECT min({rowid}) {source}) + 1, 0)")
    sizes = (connection.execute(sql).fetchall()[0][0] for sql in measures)
    return not any(recorded / _OUTDATED_FACTOR <= size <= recorded * _OUTDATED_FACTOR for size in sizes)
