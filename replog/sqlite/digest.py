"""Checksums of a database's contents, whatever their layout, for `replog.replica.audit`.

Commands wait while the database is read, so one digest covers the schema, the number of rows in
each table, and as many blocks of rows as fit its time. The *sweep* number selects where it begins.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import lru_cache, partial
from itertools import chain, islice
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from replog.sqlite.database import RECORD_TABLE
from replog.sqlite.failures import suggests_corruption
from replog.sqlite.rowids import quoted
from replog.statemachine import Digest, Parts

BLOCK_ROWS: Final = 256
_SECONDS: Final = 0.02
_GOLDEN_RATIO: Final = 0.6180339887498949
"""Its multiples spread evenly, so that consecutive sweeps soon cover all blocks."""
_INDEX_SUFFIXES: Final = ("data", "idx", "docsize", "config", "segments", "segdir", "stat", "node", "parent", "rowid")
"""The tables in which a virtual table keeps its index. Their contents vary between versions."""
_TOKEN: Final = re.compile(r"""--[^\n]*|/\*.*?\*/|('[^']*')|(\w+|[^\s"`\[\]])""", re.DOTALL)
_encode: Final = msgspec.msgpack.Encoder().encode


class _Table(NamedTuple):
    name: str
    select: str
    blocks: int


def digest(connection: sqlite3.Connection, sweep: int, clock: Callable[[], float]) -> Digest:
    """A statement that fails leaves out the remaining parts, unless it suggests corruption."""
    began, parts, all_parts = clock(), Parts(), None
    try:
        tables = _survey(connection, parts)
        all_parts = partial(_all_parts, [*parts], tables)
        connection.text_factory = bytes  # SQLite does not validate text
        _digest_rows(connection, tables, sweep, parts, clock)
    except sqlite3.Error as error:
        if suggests_corruption(error):
            raise
        all_parts = None  # the remaining parts may never be readable
    finally:
        connection.text_factory = str
    return Digest(parts, clock() - began, all_parts)


def _all_parts(surveyed: list[str], tables: list[_Table]) -> Iterable[str]:
    return chain(surveyed, (_block_name(table, block) for table in tables for block in range(table.blocks)))


def _block_name(table: _Table, block: int) -> str:
    return f"table {table.name} from row {block * BLOCK_ROWS + 1}"


def count_rows(connection: sqlite3.Connection) -> int:
    """The number of rows in all tables, which is the same on every node."""
    return sum(_count(connection, name) for name, _, is_table in _definitions(connection) if is_table)


def _count(connection: sqlite3.Connection, table: str) -> int:
    return int(connection.execute(f"SELECT count(*) FROM main.{quoted(table)}").fetchall()[0][0])  # noqa: S608 - quoted


def _definitions(connection: sqlite3.Connection) -> list[tuple[str, str, bool]]:
    """The name and SQL of each replicated object, and whether it is a table with stored rows."""
    objects = connection.execute(
        "SELECT type, name, tbl_name, rootpage > 0, sql FROM main.sqlite_master WHERE name != ? ORDER BY name, type",
        [RECORD_TABLE],
    ).fetchall()
    virtual = [name for kind, name, _, is_stored, _ in objects if kind == "table" and not is_stored]
    indexes = {f"{name}_{suffix}" for name in virtual for suffix in _INDEX_SUFFIXES}
    return [
        (name, sql or "", kind == "table" and is_stored)
        for kind, name, table, is_stored, sql in objects
        if table not in indexes
    ]


def _survey(connection: sqlite3.Connection, parts: Parts) -> list[_Table]:
    definitions = _definitions(connection)
    parts["the schema"] = _checksum((name, _tokens(sql)) for name, sql, _ in definitions)
    tables = []
    for name in (name for name, _, is_table in definitions if is_table):
        # Generated columns follow from the others.
        columns = connection.execute("SELECT name FROM pragma_table_xinfo(?) WHERE NOT hidden", [name]).fetchall()
        keys = connection.execute("SELECT name, coll, desc FROM pragma_index_xinfo(?) WHERE key", [name]).fetchall()
        order = ", ".join(f"{quoted(key)} COLLATE {quoted(collation)}{' DESC' * desc}" for key, collation, desc in keys)
        source = f"main.{quoted(name)} {f'ORDER BY {order}' if order else 'NOT INDEXED'}"
        rows = _count(connection, name)
        parts[f"the size of table {name}"] = _checksum([rows])
        select = f"SELECT {', '.join(quoted(column) for (column,) in columns)} FROM {source} LIMIT -1 OFFSET ?"  # noqa: S608
        tables.append(_Table(name, select, -(-rows // BLOCK_ROWS)))
    return tables


@lru_cache(maxsize=1024)
def _tokens(sql: str) -> str:
    """A definition without comments, spaces, quotes and case, which vary with SQLite's version."""
    return " ".join(text or other.lower() for text, other in _TOKEN.findall(sql) if text or other)


def _digest_rows(
    connection: sqlite3.Connection, tables: list[_Table], sweep: int, parts: Parts, clock: Callable[[], float]
) -> None:
    began = clock()
    skipped = int(sweep * _GOLDEN_RATIO % 1 * sum(table.blocks for table in tables))
    later, earlier = [], []
    for table in tables:
        split = min(max(skipped, 0), table.blocks)
        later.append((table, range(split, table.blocks)))
        earlier.append((table, range(split)))
        skipped -= table.blocks
    for table, blocks in (each for each in later + earlier if each[1]):
        with closing(connection.execute(table.select, [blocks[0] * BLOCK_ROWS])) as rows:
            for block in blocks:
                parts[_block_name(table, block)] = _checksum(islice(rows, BLOCK_ROWS))
                if clock() - began > _SECONDS:
                    return


def _checksum(values: Iterable[Any]) -> int:
    checksum = 0
    for value in values:
        checksum = crc32(_encode(value), checksum)
    return checksum
