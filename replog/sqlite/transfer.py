"""Imports a SQLite file or dump into the SQL service, and exports a file."""

# ruff: noqa: S608 - all names are quoted
from __future__ import annotations

import math
import os
import re
import sqlite3
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from graphlib import CycleError, TopologicalSorter
from itertools import chain, groupby, pairwise
from pathlib import Path
from typing import Final, NamedTuple

from replog.filesystem import OS_FILE_SYSTEM
from replog.sqlite import unsupported
from replog.sqlite.dbapi.channel import in_parts, statement_of
from replog.sqlite.dbapi.connection import Connection
from replog.sqlite.dbapi.script import with_line_numbers
from replog.sqlite.foreign_keys import orphans_by_table
from replog.sqlite.library.registry import add_library
from replog.sqlite.library.zones import definition_with_rules, without_rules
from replog.sqlite.planner import STATISTICS_TABLE
from replog.sqlite.protocol import OWN_TABLES, UNCHECKED_DROP, ExportFile, Statement
from replog.sqlite.rowids import quoted, rowid_of
from replog.sqlite.script_text import lines_of, statements_in
from replog.sqlite.statements import tokens
from replog.system import sqlite_connection
from replog.text.loggers import named_logger

_log: Final = named_logger("replog")
_CONTENTLESS: Final = r"""(?i)\bcontent\s*=\s*(?:''|""|[,)])"""
_DERIVED: Final = r"(?i)\bUSING\W+(?:fts5vocab|fts4aux|fts3tokenize)\b"
_LATE_INDEXES: Final = """
    SELECT name FROM sqlite_master AS this WHERE type = 'index' AND NOT EXISTS (
        SELECT 1 FROM sqlite_master WHERE tbl_name = this.tbl_name AND rowid >= this.rowid AND sql LIKE 'CREATE UNIQUE%'
    )
"""
"""Building an index after its rows is much faster, but a foreign key may need a unique one earlier.

The indexes of a table keep their order, which decides between plans of equal cost.
"""


def import_file(connection: Connection, path: Path) -> int:
    """Add all of the file's objects and rows atomically, and return the number of rows."""
    with _source(path) as source:
        _begin_reading(source)
        if (finding := source.execute("PRAGMA integrity_check(1)").fetchone()[0]) != "ok":
            raise sqlite3.DatabaseError(f"the database is corrupt: {finding}")
        orphans = _count_orphans(source)
        plan = _ImportPlan(source)
        connection.execute("BEGIN")
        try:  # a name that is taken, or refused SQL, should not wait for the upload
            for sql in plan.before + plan.after:
                connection.execute(sql)
            present = {name for (name,) in connection.execute("SELECT lower(name) FROM sqlite_master")}
        finally:
            connection.rollback()
        reply = connection._open().write(plan.statements(present), sequences=plan.sequences)
        unsupported.report(source.execute(unsupported.SCHEMA_QUERY))
        if orphans:
            _log.warning("imported references to missing rows: %d; `PRAGMA foreign_key_check` lists them", orphans)
        return max(0, reply.rowcount - len(plan.statistics))


def _begin_reading(source: sqlite3.Connection) -> None:
    source.execute("BEGIN")
    try:
        source.execute("PRAGMA schema_version")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:  # its text would suggest the cluster's lock
            error.args = ("another program has locked the file; stop it first",)
        raise


def _count_orphans(source: sqlite3.Connection) -> int:
    """SQLite cannot check a table whose parent key is not unique, so its rows do not count."""
    return int(sum(count for count in orphans_by_table(source).values() if count < math.inf))


@contextmanager
def _source(path: Path) -> Iterator[sqlite3.Connection]:
    if sqlite3.sqlite_version_info < (3, 37):
        raise sqlite3.NotSupportedError(f"an import needs SQLite 3.37 or newer; this is {sqlite3.sqlite_version}")
    with path.open("rb") as file, tempfile.TemporaryDirectory(prefix="replog-import-") as directory:
        if not file.peek(16).startswith(b"SQLite format 3\0"):
            path = Path(directory, "dump.sqlite3")
            _load_dump(lines_of(file), path)
        with closing(
            sqlite_connection.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True, isolation_level=None)
        ) as source:
            add_library(source)
            yield source


def _load_dump(lines: Iterable[str], path: Path) -> None:
    with closing(sqlite_connection.connect(path, isolation_level=None)) as database:
        database.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)  # a dump must not write other files
        add_library(database)
        database.execute("PRAGMA synchronous = OFF")
        for statement in with_line_numbers(statements_in(lines)):
            try:
                database.execute(statement.sql)
            except sqlite3.Error as error:
                error.args = (f"{error}, {statement}",)
                raise
        if database.in_transaction:
            raise sqlite3.DatabaseError("the dump is truncated: its transaction has no COMMIT")


def _storage_of_virtual_tables(source: sqlite3.Connection, kinds: dict[str, str]) -> set[str]:
    """SQLite goes by names, so it counts `f_content` even as the external content of `f`."""
    virtual = source.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table' AND NOT rootpage")
    external = {f"{name}_content".lower() for name, sql in virtual if ("content", "=") in pairwise(tokens(sql))}
    return {name for name, kind in kinds.items() if kind == "shadow" and name.lower() not in external}


class _Key(NamedTuple):
    """A foreign key. The names of the parent are in lower case."""

    parent: str
    columns: tuple[str, ...]
    parent_columns: tuple[str, ...]
    """Empty names stand for the primary key."""


def _stand_in(table: str, keys: set[tuple[str, ...]]) -> str:
    """A table that has these unique keys. One whose names are empty is the primary key."""
    columns, constraints = set(), []
    for key in sorted(keys):
        names = [quoted(name or f"_replog_{at}") for at, name in enumerate(key)]
        columns.update(names)
        constraints.append(f"{'UNIQUE' if key[0] else 'PRIMARY KEY'} ({', '.join(names)})")
    return f"CREATE TABLE {quoted(table)} ({', '.join([*sorted(columns), *constraints])})"


class _ImportPlan:
    """The statements that rebuild a database. Triggers come last, so that they do not fire."""

    def __init__(self, source: sqlite3.Connection) -> None:
        self._source = source
        self._kinds = {name: kind for _, name, kind, *_ in source.execute("PRAGMA main.table_list")}
        storage = _storage_of_virtual_tables(source, self._kinds)
        objects = [
            (kind, name, definition_with_rules(sql))
            for kind, name, table, sql in source.execute("SELECT type, name, tbl_name, sql FROM sqlite_master")
            if sql and table not in OWN_TABLES and not name.startswith("sqlite_") and name not in storage
        ]
        if not objects:
            raise sqlite3.DataError("the file has no tables")
        self._tables = {name: sql for kind, name, sql in objects if kind == "table"}
        for name, sql in self._tables.items():
            if self._kinds[name] == "virtual" and re.search(_CONTENTLESS, sql):
                raise sqlite3.NotSupportedError(f"{name} is a contentless full-text index, whose text cannot be read")
        late = {name for (name,) in source.execute(_LATE_INDEXES)}
        objects = [("late" if kind == "index" and name in late else kind, name, sql) for kind, name, sql in objects]
        self.before = [sql for wanted in ("table", "index", "view") for kind, _, sql in objects if kind == wanted]
        self.after = [sql for wanted in ("late", "trigger") for kind, _, sql in objects if kind == wanted]
        if user_version := source.execute("PRAGMA user_version").fetchone()[0]:
            self.after.append(f"PRAGMA user_version = {user_version}")
        counters = "SELECT name, max(CAST(seq AS INTEGER)) FROM sqlite_sequence WHERE seq NOT NULL GROUP BY name"
        rows = source.execute(counters).fetchall() if "sqlite_sequence" in self._kinds else []
        self.sequences = {name: value for name, value in rows if name in self._tables}
        rows = source.execute(f"SELECT * FROM {STATISTICS_TABLE}").fetchall() if STATISTICS_TABLE in self._kinds else []
        self.statistics = [row for row in rows if row[0] in self._tables]

    def statements(self, present: set[str]) -> Iterator[Statement]:
        """`present` has the names of the service's and the file's objects, in lower case."""
        order = self._parents_first()
        scaffolding = [*self._stand_ins(present), *self._child_indexes(order)]
        for sql in (*self.before, *(create for create, _ in scaffolding)):
            yield statement_of(sql, [[]])
        for table in order:
            yield from self._inserts(table)
        for sql in (*(drop for _, drop in scaffolding), *self.after):
            yield statement_of(sql, [[]], keys_off=True)
        if self.statistics:
            yield statement_of("ANALYZE sqlite_master", [[]], keys_off=True)  # this only creates their table
            yield statement_of(f"INSERT INTO {STATISTICS_TABLE} VALUES (?, ?, ?)", self.statistics, keys_off=True)

    def _keys(self, table: str) -> Iterator[_Key]:
        sql = 'SELECT id, lower("table"), "from", lower("to") FROM pragma_foreign_key_list(?) ORDER BY id, seq'
        for _, rows in groupby(self._source.execute(sql, [table]).fetchall(), lambda row: row[0]):
            _, parents, columns, parent_columns = zip(*rows, strict=True)
            yield _Key(parents[0], columns, tuple([name or "" for name in parent_columns]))

    def _stand_ins(self, present: set[str]) -> Iterator[tuple[str, str]]:
        """Create and drop each missing parent table, which cluster version 12 needs for a write."""
        keys: dict[str, set[tuple[str, ...]]] = {}
        for key in chain.from_iterable(map(self._keys, self._tables)):
            if key.parent not in present:
                keys.setdefault(key.parent, set()).add(key.parent_columns)
        for parent, columns in keys.items():
            yield _stand_in(parent, columns), f"{UNCHECKED_DROP}DROP TABLE {quoted(parent)}"

    def _child_indexes(self, order: list[str]) -> Iterator[tuple[str, str]]:
        """Create and drop an index for each key whose parent is not complete before its child."""
        unfilled = {table.lower() for table in order}
        for at, table in enumerate(order):
            for number, key in enumerate(self._keys(table)):
                if key.parent in unfilled:
                    name, columns = f"_replog_import_{at}_{number}", ", ".join(map(quoted, key.columns))
                    yield f"CREATE INDEX {name} ON {quoted(table)} ({columns})", f"DROP INDEX {name}"
            unfilled.discard(table.lower())

    def _parents_first(self) -> list[str]:
        """While a row lacks its parent, SQLite searches the children for each new parent."""
        names, sql = {name.lower(): name for name in self._tables}, 'SELECT "table" FROM pragma_foreign_key_list(?)'
        parents = {
            table: sorted(
                {names.get(parent.lower(), table) for (parent,) in self._source.execute(sql, [table])} - {table}
            )
            for table in self._tables
        }
        while True:
            try:
                return [*TopologicalSorter(parents).static_order()]
            except CycleError as cycle:
                parent, child, *_ = cycle.args[1]
                parents[child].remove(parent)

    def _inserts(self, table: str) -> Iterator[Statement]:
        if self._kinds[table] == "virtual" and re.search(_DERIVED, self._tables[table]):
            return
        described = self._source.execute(f"PRAGMA table_xinfo({quoted(table)})").fetchall()
        columns = [quoted(name) for _, name, *_, is_hidden in described if not is_hidden]
        if self._kinds[table] == "virtual" and ("languageid", "=") in pairwise(tokens(self._tables[table])):
            columns.append(quoted(described[-1][1]))
        if self._kinds.get(f"{table}_config") == "shadow":  # the settings of FTS5, such as its ranking
            settings = self._source.execute(f"SELECT k, v FROM {quoted(f'{table}_config')} WHERE k != 'version'")
            for setting in settings:
                sql = f"INSERT INTO {quoted(table)} ({quoted(table)}, rank) VALUES (?, ?)"
                yield statement_of(sql, [setting], keys_off=True)
        if (rowid := rowid_of(self._source, table)) and rowid not in columns:
            columns.insert(0, rowid)
        insert = f"INSERT INTO {quoted(table)} ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})"
        for part in in_parts(self._source.execute(f"SELECT {', '.join(columns)} FROM {quoted(table)}")):
            yield statement_of(insert, part, keys_off=True)


def _remove_zone_rules(path: Path) -> None:
    """Let Django's own SQLite backend use the definitions that have a time zone."""
    with closing(sqlite_connection.connect(path)) as copy, copy:
        copy.execute("PRAGMA writable_schema = ON")  # it also tolerates the syntax of a newer SQLite
        for rowid, sql in copy.execute("SELECT rowid, sql FROM sqlite_master WHERE sql LIKE '%django%'").fetchall():
            if (plain := without_rules(sql)) != sql:
                copy.execute("UPDATE sqlite_master SET sql = ? WHERE rowid = ?", [plain, rowid])


def export_file(connection: Connection, path: Path) -> None:
    """Write the database as of one moment. The file appears only when it is complete."""
    channel = connection._open()
    with tempfile.TemporaryDirectory(prefix=".replog-export-", dir=path.parent) as directory:
        partial = Path(directory, "partial")
        partial.touch(mode=0o600)
        with partial.open("wb") as file:
            file.writelines(piece for (piece,) in channel.rows(channel.query(ExportFile(channel.serial()))))
            file.flush()
            os.fsync(file.fileno())
        _remove_zone_rules(partial)
        partial.rename(path)
    OS_FILE_SYSTEM.sync_dir(str(path.parent))
