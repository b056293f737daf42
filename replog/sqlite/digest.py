"""Checksums of a database's contents, whatever their layout, for `replog.replica.audit`.

Commands wait while the database is read, so one digest covers the schema, the number of rows in
each table, and as many blocks of rows as fit its time. The *sweep* number selects where it begins.

Peers and the file `outcomes` hold these checksums, so they change only with the cluster version.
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

from replog.sqlite.failures import suggests_corruption
from replog.sqlite.rowids import clustered_index, quoted, rowid_of
from replog.sqlite.rules import rules_of
from replog.sqlite.screening import RECORD_TABLE
from replog.statemachine.digests import Digest, Parts

BLOCK_ROWS: Final = 256
_SECONDS: Final = 0.02
_GOLDEN_RATIO: Final = 0.6180339887498949
"""Its multiples spread evenly, so that consecutive sweeps soon cover all blocks."""
_RTREE: Final = r"using '?(?:rtree|rtree_i32|geopoly)\b"
_FTS5: Final = r"using '?fts5\b"
_INDEX_SUFFIXES: Final = {
    _RTREE: ("node", "parent", "rowid"),
    _FTS5: ("data", "idx", "config"),
    r"using '?fts[34]\b": ("segments", "segdir", "stat"),
    r"using '?(?:fts5\b(?!.* columnsize = '?0)|fts4\b(?!.* matchinfo = '?fts3))": ("docsize",),
}
"""The tables of a virtual table's index, by its `_tokens`. They vary with SQLite's version."""
_TOKEN: Final = re.compile(r"""--[^\n]*|/\*.*?\*/|('[^']*')|(\w+|[^\s"`\[\]])""", re.DOTALL)
_encode: Final = msgspec.msgpack.Encoder().encode
_as_text: Final = partial(msgspec.msgpack.Ext, 0)
"""Tells text from a blob without decoding it. SQLite does not validate text."""


class _Definition(NamedTuple):
    name: str
    table: str
    """The one that an index or a trigger belongs to, and otherwise `name`."""
    sql: str
    is_stored: bool
    is_virtual: bool

    def uses(self, module: str) -> bool:
        return self.is_virtual and re.search(module, _tokens(self.sql), re.IGNORECASE | re.DOTALL) is not None


class Table(NamedTuple):
    name: str
    select: str
    """Reads the rows in their stored order, from an offset."""
    select_after_rowid: str
    """Reads those after a rowid, which is the last column. Empty if there is none."""
    blocks: int


def digest(connection: sqlite3.Connection, sweep: int, clock: Callable[[], float], cluster_version: int) -> Digest:
    """A statement that fails leaves out the remaining parts, unless it suggests corruption."""
    began, parts, all_parts = clock(), Parts(), None
    is_complete = rules_of(cluster_version).has_complete_digest
    try:
        tables = survey(connection, parts, is_complete=is_complete)
        all_parts = partial(_all_parts, [*parts], tables)
        connection.text_factory = _as_text if is_complete else bytes
        _replog_digest_rows(connection, tables, sweep, parts, clock)
    except sqlite3.Error as error:
        if suggests_corruption(error):
            raise
        all_parts = None  # the remaining parts may never be readable
    finally:
        connection.text_factory = str
    return Digest(parts, clock() - began, all_parts)


def _all_parts(surveyed: list[str], tables: list[Table]) -> Iterable[str]:
    return chain(surveyed, (_block_name(table, block) for table in tables for block in range(table.blocks)))


def _block_name(table: Table, block: int) -> str:
    return f"table {table.name} from row {block * BLOCK_ROWS + 1}"


def count_rows(connection: sqlite3.Connection) -> int:
    """The number of rows in all tables, which is the same on every node.

    Outcomes depend on it (`replog.sqlite.budget`), so the choice of tables must never change.
    """
    return sum(_count(connection, each.name) for each in _definitions(connection, by_module=False) if each.is_stored)


def has_index_without_content(connection: sqlite3.Connection) -> bool:
    """Whether a full-text table stores only its index, which no digest covers."""
    definitions = _definitions(connection, by_module=True)
    return any(each.uses(r"using '?fts[45]\b.*[(,] content =") for each in definitions)


def _count(connection: sqlite3.Connection, table: str) -> int:
    return int(connection.execute(f"SELECT count(*) FROM main.{quoted(table)}").fetchall()[0][0])  # noqa: S608 - quoted


def _definitions(connection: sqlite3.Connection, *, by_module: bool) -> list[_Definition]:
    """The replicated objects. Without `by_module`, its name alone makes a table an index's part."""
    rows = connection.execute(
        "SELECT name, tbl_name, ifnull(sql, ''), type = 'table' AND rootpage, type = 'table' AND NOT rootpage"
        " FROM main.sqlite_master WHERE name != ? ORDER BY name, type",
        [RECORD_TABLE],
    )
    objects = [_Definition(*row) for row in rows.fetchall()]
    indexes = {
        f"{each.name}_{suffix}"
        for each in objects
        if each.is_virtual
        for module, suffixes in _INDEX_SUFFIXES.items()
        if not by_module or each.uses(module)
        for suffix in suffixes
    }
    return [each for each in objects if each.table not in indexes]


def survey(connection: sqlite3.Connection, parts: Parts, *, is_complete: bool, counts: bool = True) -> list[Table]:
    """Add the checksums of the schema to `parts`, and return the tables.

    With `counts`, which reads every page, it also finds the tables' sizes, and adds them.
    """
    definitions = _definitions(connection, by_module=is_complete)
    parts["the schema"] = _checksum((each.name, _tokens(each.sql)) for each in definitions)
    if is_complete:
        parts["the user_version"] = _checksum(connection.execute("PRAGMA main.user_version").fetchall())
    tables = []
    for each in definitions:
        name = each.name
        if each.is_stored:
            counted, (select, after_rowid) = name, _selects(connection, name, with_rowid=is_complete)
        elif is_complete and each.uses(_RTREE):  # by rowid, since the order of a scan follows the tree's shape
            counted, after_rowid = f"{name}_rowid", ""
            ids = f"SELECT rowid AS id FROM main.{quoted(f'{name}_rowid')} NOT INDEXED LIMIT -1 OFFSET ?"  # noqa: S608
            select = f"SELECT t.* FROM ({ids}) AS i CROSS JOIN main.{quoted(name)} AS t ON t._rowid_ = i.id"  # noqa: S608
        else:
            if is_complete and each.uses(_FTS5):
                settings = f"SELECT k, hex(v) FROM main.{quoted(f'{name}_config')} WHERE k != 'version' ORDER BY k"  # noqa: S608
                parts[f"the settings of table {name}"] = _checksum(connection.execute(settings).fetchall())
            continue
        rows = _count(connection, counted) if counts else 0
        if counts:
            parts[f"the size of table {name}"] = _checksum([rows])
        tables.append(Table(name, select, after_rowid, -(-rows // BLOCK_ROWS)))
    return tables


def _selects(connection: sqlite3.Connection, table: str, *, with_rowid: bool) -> tuple[str, str]:
    """The two statements of a `Table`. Generated columns follow from the others."""
    names = connection.execute("SELECT name FROM pragma_table_xinfo(?) WHERE NOT hidden", [table]).fetchall()
    columns = [quoted(name) for (name,) in names]
    if rowid := rowid_of(connection, table) if with_rowid else None:
        columns.append(rowid)
    index = clustered_index(connection, table)
    keys = connection.execute("SELECT name, coll, desc FROM pragma_index_xinfo(?) WHERE key", [index]).fetchall()
    order = ", ".join(f"{quoted(key)} COLLATE {quoted(collation)}{' DESC' * desc}" for key, collation, desc in keys)
    source = f"main.{quoted(table)} {f'ORDER BY {order}' if order else 'NOT INDEXED'}"
    select = f"SELECT {', '.join(columns)} FROM {source}"  # noqa: S608 - quoted
    return f"{select} LIMIT -1 OFFSET ?", f"{select} WHERE {rowid} > ?" if rowid else ""


@lru_cache(maxsize=1024)
def _tokens(sql: str) -> str:
    """A definition without comments, spaces, quotes and case, which vary with SQLite's version."""
    return " ".join(text or other.lower() for text, other in _TOKEN.findall(sql) if text or other)


def _replog_digest_rows(
    connection: sqlite3.Connection, tables: list[Table], sweep: int, parts: Parts, clock: Callable[[], float]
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
    for encoded in map(_encode, values):
        checksum = crc32(encoded, checksum)
    return checksum
