"""The statements with which `sqlite3 .dump` restores virtual tables."""

# ruff: noqa: S608 - all names are quoted
from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from replog.sqlite.rowids import quoted
from replog.sqlite.statements import lazy_tokens, without_prefix
from replog.sqlite.virtual_tables import Definition, shadows

_VIRTUAL_TABLE: Final = re.compile(
    r"INSERT INTO sqlite_(?:master|schema)\(type,name,tbl_name,rootpage,sql\)VALUES"
    r"\('table','((?:[^']|'')*)','\1',0,'(CREATE VIRTUAL TABLE (?:[^']|'')*)'\);+\s*"
)
_STORED: Final = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"


def prepares_schema(sql: str) -> bool:
    """Whether a statement only prepares a dump's writes to SQLite's own tables."""
    match [*islice(lazy_tokens(sql), 6)]:
        case ["pragma", "writable_schema", "=", *_] | ["create", "table", "if", "not", "exists", "sqlite_sequence"]:
            return True
    return False


def virtual_table_in(sql: str) -> Definition | None:
    """The virtual table that a dump inserts directly into the schema with this statement."""
    if found := _VIRTUAL_TABLE.fullmatch(without_prefix(sql)):
        name, definition = (text.replace("''", "'") for text in found.groups())
        return Definition("virtual", name, name, definition)
    return None


def create_over_shadows(table: Definition, query: Callable[..., Iterable[Any]]) -> Iterator[str]:
    """The statements that create a virtual table whose shadow tables a dump has already filled.

    The last `DROP TABLE` makes every node forget what the new table has cached.
    """
    stored = [row for shadow, _ in shadows(table) for row in query(_STORED, [shadow])]
    moves = [(quoted(name), quoted(f"_replog_moved_{name}"), sql) for name, sql in stored]
    for shadow, moved, _ in moves:
        yield f"CREATE TABLE {moved} AS SELECT * FROM {shadow}"
        yield f"DROP TABLE {shadow}"
    yield table.sql
    for shadow, moved, sql in moves:
        yield sql.replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS", 1)  # FTS3 creates one only on demand
        yield f"DELETE FROM {shadow}"
        yield f"INSERT INTO {shadow} SELECT * FROM {moved}"
        yield f"DROP TABLE {moved}"
