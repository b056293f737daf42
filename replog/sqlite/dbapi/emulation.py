"""Features of a SQLite connection that the driver provides, because a node's is shared."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from replog.sqlite.hidden_keys import KEEPS_REFERENCES
from replog.sqlite.rowids import quoted
from replog.sqlite.statements import keywords, target_table, tokens, write_verb

LAST_ROWID: Final = "last_insert_rowid()"
_CALLS: Final = re.compile(
    r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|\Z)|(\blast_insert_rowid\s*\(\s*\))""",
    re.DOTALL | re.IGNORECASE,
)
_DEPENDENTS: Final = """
    SELECT type, name, sql FROM sqlite_master
    WHERE type = 'view' OR (type = 'trigger' AND tbl_name != ? COLLATE NOCASE) ORDER BY rowid
"""
_CHILDREN: Final = """
    SELECT t.name FROM sqlite_master AS t, pragma_foreign_key_list(t.name) AS k
    WHERE t.type = 'table' AND k."table" = ?1 COLLATE NOCASE AND t.name != ?1 COLLATE NOCASE
"""


def with_last_rowid(sql: str, value: str) -> str:
    """Replace the calls of `last_insert_rowid()`, unless their value would change between rows."""
    if write_verb(words := keywords(sql)) == "INSERT" and _may_insert_several(tokens(words)):
        return sql
    return _CALLS.sub(lambda found: value if found[1] else found[0], sql)


def _may_insert_several(words: list[str]) -> bool:
    depth = 0
    for at, word in enumerate(words):
        depth += (word == "(") - (word == ")")
        if not depth and (word == "select" or words[at : at + 3] == [")", ",", "("]):
            return True
    return False


def defers_keys(sql: str) -> bool:
    """Whether a statement sets `defer_foreign_keys`, which lasts until the next commit."""
    return bool(re.match(r"(?i)[\s;]*PRAGMA\s+(?:main\s*\.\s*)?defer_foreign_keys\b", keywords(sql)))


def legacy_rename(sql: str, execute: Callable[[str, list[Any]], list[Any]], *, keys_off: bool) -> None:
    """Rename a table as under `PRAGMA legacy_alter_table`. The caller makes this atomic.

    Views and other tables' triggers keep their text. They may name a table that is being rebuilt,
    and so does not exist, which SQLite would otherwise report as an error. While keys are off,
    other tables' foreign keys keep their text too.
    """
    table = target_table(sql)
    children = execute(_CHILDREN, [table]) if keys_off else []
    dependents = execute(_DEPENDENTS, [table])
    drops = [f"DROP {kind} {quoted(name)}" for kind, name, _ in reversed(dependents)]
    rename = KEEPS_REFERENCES + sql if children else sql
    for each in (*drops, rename, *(definition for _, _, definition in dependents)):
        execute(each, [])
