"""Decides from SQL text whether a write is cheap enough to log without a dry run.

The text is that of the statement, and of the tables, indexes and triggers that it may involve.

1. A write is costly if that text has a query, or a function that can multiply a value.
2. Otherwise an insert is cheap, and so is a change of a few rows that a unique key names.
3. Any other write may change the whole database. It is cheap if the leader can afford that, unless
   a trigger or a foreign key may repeat the scan for each row.

No result depends on this, so it may change in any release.
"""

from __future__ import annotations

import math
import re
import sqlite3
from collections.abc import Callable, Sequence, Sized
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
    r"|(?<!into )(?<!table )\b(?:zeroblob|randomblob|printf|format|replace|instr) ?\("
)
_GROWS: Final = re.compile(
    r"\|\|(?! ?\?)|(?<!into )(?<!table )\b(?:hex|quote|concat\w*|jsonb?_(?:array|object|quote|pretty)"
    r"|jsonb?_(?:set|insert|replace|patch)(?! ?\([\w.]+(?: ?, ?\?)+\))) ?\("
)
"""Each may make a value eight times as large. Adding a parameter to a value does not count."""
_CHANGES_ROWS: Final = re.compile(r"(?<!\bon )(?<!before )(?<!after )\b(?:update|delete|replace)\b")
_WHERE: Final = re.compile(r"\bwhere (?!.*\bor\b)(.*?)(?: returning .*|[ ;]*)$")
_KEY: Final = re.compile(r"(?:\w+\.)?(\w+) ?(?:= ?\?|in ?\([?, ]+\))")


@lru_cache(maxsize=256)
def shape_of(sql: str) -> str:
    """The statement in lower case, without comments and needless quotes, with `?` for values."""
    return _TOKENS.sub(lambda found: " " if found[1] else "?" if found[2] else found[3] or found[0], sql.lower())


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
    verb = write_verb(keywords(shape))
    definitions, has_children = _definitions(shape, connection) if verb else ("", False)
    text = f"{shape} {definitions}"
    growths, changes_rows = len(_GROWS.findall(text)), _CHANGES_ROWS.search(text)
    if not definitions or _COSTLY.search(text) or (growths and changes_rows):  # stored values may have any size
        return Allowance()
    rows = 1 + shape.replace(" ", "").count("),(") if verb == "INSERT" else _count_keys(shape, connection)
    if has_children or _CHANGES_ROWS.search(definitions):
        if rows > _FEW_ROWS:
            return Allowance()
        rows = math.inf
    return Allowance(_VALUE_BYTES_MAX >> 3 * growths, rows if changes_rows else 0, "returning" in shape)


def _definitions(shape: str, connection: sqlite3.Connection) -> tuple[str, bool]:
    """The shapes of what a write may involve, and whether it may delete rows that have children."""
    sql = "SELECT lower(tbl_name), type, sql FROM main.sqlite_master WHERE sql NOT NULL"
    schema, tables, statements = connection.execute(sql).fetchall(), set[str](), shape
    while found := {table for table, _, _ in schema if table not in tables and _names(statements, table)}:
        tables |= found
        statements += "".join(
            f" {shape_of(sql)}" for table, kind, sql in schema if table in found and kind == "trigger"
        )
    has_children = {"delete", "replace"} & {*_CHANGES_ROWS.findall(statements)} and any(
        _names(shape_of(sql), table, "references ") for _, _, sql in schema for table in tables if table in sql.lower()
    )
    return " ".join([shape_of(sql) for table, _, sql in schema if table in tables]), bool(has_children)


def _names(shape: str, table: str, prefix: str = "") -> bool:
    return table in shape and bool(re.search(rf"""{prefix}(?<!\w)["`\[]?{re.escape(table)}(?!\w)""", shape))


def _count_keys(shape: str, connection: sqlite3.Connection) -> float:
    """How many rows the `WHERE` of an UPDATE or DELETE names by a unique key; else infinity."""
    table, where = quoted(target_table(shape)), _WHERE.search(shape)
    terms = [*filter(None, map(_KEY.fullmatch, where[1].split(" and ")))] if where else []
    primary = {name.lower() for _, name, *_, in_key in connection.execute(f"PRAGMA table_info({table})") if in_key}
    keys = [{"rowid"}, primary or {"rowid"}]
    for _, index, is_unique, _, is_partial in connection.execute(f"PRAGMA index_list({table})").fetchall():
        if is_unique and not is_partial:
            keys.append(
                {(name or "").lower() for *_, name in connection.execute(f"PRAGMA index_info({quoted(index)})")}
            )
    if any(key <= {term[1] for term in terms} for key in keys):
        return math.prod(term[0].count("?") for term in terms)
    return math.inf
