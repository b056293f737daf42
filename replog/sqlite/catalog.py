"""What the rules of cluster version 8 need to know of the schema and of compiled statements."""

from __future__ import annotations

import sqlite3
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import count, islice
from typing import Any, Final, NamedTuple

from replog.sqlite.failures import depends_on_machine, suggests_corruption
from replog.sqlite.rowids import quoted
from replog.sqlite.statements import may_recurse, without_prefix
from replog.sqlite.virtual_tables import Definition, find_hazards

_DEFINITIONS: Final = """
    SELECT CASE WHEN type = 'table' AND NOT rootpage THEN 'virtual' ELSE type END, name, tbl_name, sql
    FROM (SELECT * FROM main.sqlite_master UNION ALL SELECT * FROM sqlite_temp_master) WHERE sql NOT NULL ORDER BY 2, 1
"""
_MATTERS: Final = "SELECT 1 FROM main.sqlite_master WHERE NOT rootpage AND (type = 'table' OR sql LIKE '%UNION%')"
_TABLES: Final = "SELECT name FROM main.sqlite_master WHERE type = 'table' AND rootpage"
_serial: Final = count()
Columns = frozenset[tuple[str, str | None]]
"""Pairs of a table and a column, or `None` for all columns."""


class Recursion(NamedTuple):
    """What the trials need to know of a recursive statement."""

    uses_index: bool
    hides_limit: bool
    """A value beyond the limit may become NULL or cause another error, so no trial is kept."""
    rows: int = 0
    """Those of the tables that it reads. They are measured only for an exact run."""
    row_bytes: int = 0
    """The sum of the largest values of the columns that it reads."""


class SchemaInfo:
    """Valid until the schema changes, or a change of it is rolled back."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        rows = connection.execute(_DEFINITIONS).fetchall() if connection.execute(_MATTERS).fetchall() else []
        schema = [Definition(*row) for row in rows]
        self.has_virtual_tables = any(each.kind == "virtual" for each in schema)
        self.may_recurse = any(each.kind in ("view", "trigger") and may_recurse(each.sql) for each in schema)
        self.hazards = find_hazards(connection, schema, partial(opcodes, connection))
        self.serial = next(_serial)
        self.recursions: dict[str, Recursion | None] = {}
        """By statement, so that it need not be compiled again."""
        self.has_printf: bool | None = None
        """Whether any definition may call it. None until a read needs to know."""
        self.uses: dict[str, int] = {}
        self.brief_reads: set[str] = set()
        self.brief_writes: set[str] = set()
        """What `service.inline` has learnt about the statements that run on this schema."""
        self._sizes: dict[Columns, tuple[int, int]] = {}

    def measure(self, columns: Columns, connection: sqlite3.Connection) -> tuple[int, int]:
        """`Recursion.rows` and `row_bytes` as of the first call: this scan is not charged."""
        if columns not in self._sizes:
            rows = row_bytes = 0
            for table in {table for table, _ in columns} & {name for (name,) in connection.execute(_TABLES)}:
                sizes = [
                    f", max(length(CAST({quoted(name)} AS BLOB)))"
                    for _, name, *_ in connection.execute(f"PRAGMA main.table_info({quoted(table)})")
                    if (table, name) in columns or (table, None) in columns
                ]
                scan = f"SELECT count(*){''.join(sizes)} FROM main.{quoted(table)}"  # noqa: S608 - quoted
                ((found, *largest),) = connection.execute(scan)
                rows, row_bytes = rows + found, row_bytes + sum(filter(None, largest))
            self._sizes[columns] = rows, row_bytes
        return self._sizes[columns]


class Instruction(NamedTuple):
    """A row of `EXPLAIN`."""

    opcode: str
    p1: int
    p2: int
    p3: int
    p4: str


def opcodes(connection: sqlite3.Connection, sql: str, parameters: Any = ()) -> set[bytes]:
    """A call appears as the name of its function."""
    program = _explain(connection, sql, parameters)
    return {row[5].partition(b"(")[0] if row[1] in (b"Function", b"PureFunc") else row[1] for row in program}


def function_calls(connection: sqlite3.Connection, sql: str) -> tuple[set[str], set[str]]:
    """The functions that a statement calls for the expressions of the schema, and its others."""
    stored, other = set[str](), set[str]()
    for row in _explain(connection, sql, ()):
        if row[1].startswith((b"PureFunc", b"Function")):
            (stored if row[1].startswith(b"Pure") else other).add(row[5].partition(b"(")[0].decode().lower())
    return stored, other


def compiled(connection: sqlite3.Connection, sql: str, parameters: Any, count_max: int) -> list[Instruction]:
    """Empty if it has more instructions."""
    with closing(_explain(connection, sql, parameters)) as all_rows:
        rows = [*islice(all_rows, count_max + 1)]
    program = [Instruction(row[1].decode(), row[2], row[3], row[4], (row[5] or b"").decode("latin-1")) for row in rows]
    return program if len(program) <= count_max else []


def compile_error(connection: sqlite3.Connection, sql: str) -> str:
    """The error, if any, with which SQLite rejects a statement. The statement does not run."""
    invalid_parameters: Any = object()
    try:
        connection.execute(f"/* {next(_serial)} */ EXPLAIN {without_prefix(sql)}", invalid_parameters)
    except Exception as error:
        if ends_transaction(error):
            raise
        return str(error) if hasattr(error, "sqlite_errorcode") else ""
    return ""


def _explain(connection: sqlite3.Connection, sql: str, parameters: Any) -> Generator[Any, None, None]:
    """Compile a statement anew, with its triggers. Empty if it or a parameter is invalid."""
    try:
        with _undecoded(connection), closing(connection.cursor()) as cursor:
            yield from cursor.execute(f"/* {next(_serial)} */ EXPLAIN {without_prefix(sql)}", parameters)
    except Exception as error:
        if ends_transaction(error):
            raise


def ends_transaction(error: Exception) -> bool:
    is_interrupt = getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT
    return is_interrupt or suggests_corruption(error) or depends_on_machine(error)


@contextmanager
def _undecoded(connection: sqlite3.Connection) -> Iterator[None]:
    connection.text_factory = bytes
    try:
        yield
    finally:
        connection.text_factory = str
