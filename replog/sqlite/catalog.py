"""What the rules of cluster version 8 need to know of the schema and of compiled statements."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from typing import Any, Final

from replog.sqlite.failures import depends_on_machine, suggests_corruption
from replog.sqlite.reentry import Definition, find_hazards
from replog.sqlite.statements import may_recurse, without_prefix

_DEFINITIONS: Final = """
    SELECT iif(type = 'table' AND NOT rootpage, 'virtual', type), name, tbl_name, sql
    FROM (SELECT * FROM main.sqlite_master UNION ALL SELECT * FROM sqlite_temp_master) WHERE sql NOT NULL ORDER BY 2, 1
"""
_MATTERS: Final = "SELECT 1 FROM main.sqlite_master WHERE NOT rootpage AND (type = 'table' OR sql LIKE '%UNION%')"
_serial: Final = count()


class Catalog:
    """Valid until the schema changes, or a change of it is rolled back."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        rows = connection.execute(_DEFINITIONS).fetchall() if connection.execute(_MATTERS).fetchall() else []
        schema = [Definition(*row) for row in rows]
        self.has_virtual_tables = any(each.kind == "virtual" for each in schema)
        self.may_recurse = any(each.kind in ("view", "trigger") and may_recurse(each.sql) for each in schema)
        self.hazards = find_hazards(connection, schema, partial(opcodes, connection))
        self.not_recursive: set[str] = set()
        """Statements that need not be compiled again to find that out."""


def uncached(sql: str) -> str:
    """The statement in a form that SQLite compiles anew, and whose steps it counts from zero."""
    return f"/* {next(_serial)} */ {sql}"


def opcodes(connection: sqlite3.Connection, sql: str, parameters: Any = ()) -> set[bytes]:
    """Compile a statement with its triggers. An invalid one has no instructions."""
    try:
        with _undecoded(connection), closing(connection.cursor()) as cursor:
            return {row[1] for row in cursor.execute(uncached(f"EXPLAIN {without_prefix(sql)}"), parameters)}
    except sqlite3.Error as error:
        if ends_transaction(error):
            raise
        return set()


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
