"""Decides from SQL text whether a write is cheap enough to log without a dry run.

The text is that of the statement, and of the tables, indexes and triggers that it may involve.

1. A write is costly if that text has a query, or a function that can multiply a value.
2. Otherwise an insert is cheap, and so is a change of a few rows that a unique key names.
3. Any other write may change the whole database. It is cheap if the leader can afford that, unless
   a trigger or a foreign key may repeat the scan for each row.
4. Nothing interrupts a logged write. So if it has a time limit, and no unique key names its rows,
   the leader must also have found its search to be short (`searches`).

No result depends on this, so it may change in any release.
"""

from __future__ import annotations

import math
import re
import sqlite3
from collections.abc import Callable, Iterator, Sequence, Sized
from functools import lru_cache
from typing import Final, NamedTuple

from replog.sqlite.rowids import quoted
from replog.sqlite.statements import keywords, target_table, write_verb

SQL_BYTES_MAX: Final = 64 << 10
"""Longer text is not even scanned, since that happens on the event loop."""
_VALUE_BYTES_MAX: Final = 4 << 20
_ROW_BYTES_MIN: Final = 16
_RESULT_FACTOR: Final = 16
_FEW_ROWS: Final = 32
_TOKENS: Final = re.compile(
    r"((?:\s|--[^\n]*|/\*.*?(?:\*/|\Z))+)"
    r"|((?:zero|random)blob ?\(\d{1,3}\)|x?(?:'[^']*')+|\?\d*|[:@$]\w+|0x\w+|(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?)"
    r"""|["`\[](?!from\b)(\w+)["`\]]|"[^"]*"|`[^`]*`|\[[^\]]*\]?|(?:[\w$]|[^\0-\x7f])+""",
    re.DOTALL,
)
_COSTLY: Final = re.compile(
    r"""(?<!delete )(?<!distinct )(?<!["`\[])\bfrom\b|\bin [^(]"""
    r"|(?<!into )(?<!table )\b(?:zeroblob|randomblob|printf|format|replace|instr|repeat|[lr]pad) ?\("
    r"|\bregexp\b"
)
_GROWS: Final = re.compile(
    r"\|\|(?! ?\?)|(?<!into )(?<!table )\b(?:hex|quote|concat\w*|jsonb?_(?:array|object|quote|pretty)"
    r"|jsonb?_(?:set|insert|replace|patch)(?! ?\([\w.]+(?: ?, ?\?)+\))) ?\("
)
"""Each may make a value eight times as large. Adding a parameter to a value does not count."""
_CHANGES_ROWS: Final = re.compile(r"(?<!\bon )(?<!before )(?<!after )\b(?:update|delete|replace)\b")
_WHERE: Final = re.compile(r"\bwhere (?!.*\bor\b)(.*?)(?: returning .*|[ ;]*)$")
_ASSIGNED: Final = re.compile(r"(?:\bset |, ?)(\w+) ?=")
_KEY: Final = re.compile(r"(?:\w+\.)?(\w+) ?(?:= ?\?|in ?\([?, ]+\))")


@lru_cache(maxsize=256)
def shape_of(sql: str) -> str:
    """The statement in lower case, without comments and needless quotes, with `?` for values."""
    return _TOKENS.sub(lambda found: " " if found[1] else "?" if found[2] else found[3] or found[0], sql.lower())


class _Definition(NamedTuple):
    table: str
    kind: str
    sql: str


class _Scan(NamedTuple):
    """A search that a foreign key or a trigger may make for each row of a write."""

    table: str
    change: str
    """`update` or `delete`, or empty if the rows that it finds stay as they are."""


class Resources(NamedTuple):
    """The size of the database, and what the leader can spare."""

    used_bytes: int
    disk_bytes: int
    temporary_bytes: int
    memory_bytes: float


class Allowance(NamedTuple):
    """When a shape is cheap. By default it never is."""

    total_bytes: int = -1
    """Of the values in all of its runs."""
    rows: float = 0
    """How many existing rows one run may change."""
    returns: bool = False
    searches: bool = False
    """Whether the statement is an `UPDATE` or `DELETE` that selects by no unique key."""
    has_virtual_tables: bool = False

    def covers(self, literal_bytes: int, bindings: Sequence[Sized], measure: Callable[[], Resources]) -> bool:
        size, scans = sum(map(len, bindings)) + max(0, literal_bytes) * len(bindings), self.rows == math.inf
        if size > self.total_bytes or (scans and len(bindings) > 1):
            return False
        if self.rows * len(bindings) <= _FEW_ROWS:
            return True
        used, disk, temporary, memory = measure()
        copied = size * used // _ROW_BYTES_MIN if scans else 0  # into every row
        return (
            2 * used < temporary  # the statement's journal
            and (_RESULT_FACTOR * used + copied if self.returns else 2 * used) < memory  # its rows, or a rollback
            and 2 * (used + copied) < disk
        )


def allowance(shape: str, connection: sqlite3.Connection) -> Allowance:
    if not (verb := write_verb(keywords(shape))):
        return Allowance()
    sql = "SELECT lower(tbl_name), type, sql FROM main.sqlite_master WHERE sql NOT NULL"
    schema = [_Definition(*row) for row in connection.execute(sql)]
    tables, triggers = _involved(shape, schema)
    definitions = " ".join([shape_of(each.sql) for each in schema if each.table in tables])
    text = f"{shape} {definitions}"
    growths, changes_rows = len(_GROWS.findall(text)), _CHANGES_ROWS.search(text)
    if not definitions or _COSTLY.search(text) or (growths and changes_rows):  # stored values may have any size
        return Allowance()
    rows = 1 + shape.replace(" ", "").count("),(") if verb == "INSERT" else _count_keys(shape, connection)
    searches = rows == math.inf
    children = [*_children(f"{shape} {triggers}", tables, schema, connection)] if changes_rows else []
    if children or _CHANGES_ROWS.search(definitions):
        if rows > _FEW_ROWS or any(_scans_again(*each, schema) for each in (*children, *_scans(triggers, connection))):
            return Allowance()
        rows = math.inf
    return Allowance(
        total_bytes=_VALUE_BYTES_MAX >> 3 * growths,
        rows=rows if changes_rows else 0,
        returns="returning" in shape,
        searches=searches,
        has_virtual_tables="create virtual " in definitions,
    )


def _involved(shape: str, schema: list[_Definition]) -> tuple[set[str], str]:
    """The tables that a write or its triggers name, and the shapes of those triggers."""
    tables, triggers = set[str](), ""
    while found := {table for table, _, _ in schema if table not in tables and _names(shape + triggers, table)}:
        tables |= found
        triggers += "".join(f" {shape_of(sql)};" for table, kind, sql in schema if table in found and kind == "trigger")
    return tables, triggers


def _referring_to(table: str, schema: list[_Definition]) -> list[str]:
    mentions = [each for each in schema if each.kind == "table" and table in each.sql.lower()]
    return [each.table for each in mentions if _names(shape_of(each.sql), table, "references ")]


def _children(
    statements: str, tables: set[str], schema: list[_Definition], connection: sqlite3.Connection
) -> Iterator[_Scan]:
    """The scans for the children of rows that the statements may delete, or give another key."""
    deletes = not {"delete", "replace"}.isdisjoint(_CHANGES_ROWS.findall(statements))
    assigned = {*_ASSIGNED.findall(statements)}
    for table in tables:
        for child in _referring_to(table, schema):
            keys = connection.execute(f"PRAGMA foreign_key_list({quoted(child)})").fetchall()
            for _, _, parent, _, key, on_update, on_delete, _ in keys:
                if parent.lower() != table:
                    continue
                if deletes:
                    yield _Scan(child, "delete" if on_delete == "CASCADE" else "update" * on_delete.startswith("SET"))
                if assigned & ({key.lower()} if key else _primary_key(table, connection)):
                    yield _Scan(child, "update" * on_update.startswith(("SET", "CASCADE")))


def _scans(triggers: str, connection: sqlite3.Connection) -> Iterator[_Scan]:
    """The steps of triggers that may change many rows."""
    for step in re.split(r";|\bbegin\b", re.sub(r"\b(?:new|old)\.\w+", "?", triggers)):
        if (table := target_table(step)) and _count_keys(step, connection) > _FEW_ROWS:
            yield _Scan(table, step.split()[0])


def _scans_again(table: str, change: str, schema: list[_Definition]) -> bool:
    """Whether a trigger or a foreign key may do further work for each row that a scan changes."""
    has_trigger = any(each[:2] == (table, "trigger") for each in schema)
    return bool(change and has_trigger) or (change == "delete" and bool(_referring_to(table, schema)))


def _primary_key(table: str, connection: sqlite3.Connection) -> set[str]:
    columns = connection.execute(f"PRAGMA table_info({quoted(table)})")
    return {name.lower() for _, name, *_, in_key in columns if in_key}


def _names(shape: str, table: str, prefix: str = "") -> bool:
    return table in shape and bool(re.search(rf"""{prefix}(?<!\w)["`\[]?{re.escape(table)}(?!\w)""", shape))


def _count_keys(shape: str, connection: sqlite3.Connection) -> float:
    """How many rows the `WHERE` of an UPDATE or DELETE names by a unique key; else infinity."""
    table, where = target_table(shape), _WHERE.search(shape)
    terms = [*filter(None, map(_KEY.fullmatch, where[1].split(" and ")))] if where else []
    keys = [{"rowid"}, _primary_key(table, connection) or {"rowid"}]
    for _, index, is_unique, _, is_partial in connection.execute(f"PRAGMA index_list({quoted(table)})").fetchall():
        if is_unique and not is_partial:
            keys.append(
                {(name or "").lower() for *_, name in connection.execute(f"PRAGMA index_info({quoted(index)})")}
            )
    if any(key <= {term[1] for term in terms} for key in keys):
        return math.prod(term[0].count("?") for term in terms)
    return math.inf
