"""Reads a command's statement before SQLite compiles it.

This refuses what the authorizer is never asked about, such as `OR ROLLBACK`, and tells the `Engine`
which checks the statement needs. The result depends only on the text and the cluster version.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple

from replog.sqlite.failures import RefusedSQL
from replog.sqlite.foreign_keys import REPLACES, OwnWrite
from replog.sqlite.planner import Analysis, analysis_in
from replog.sqlite.rules import Rules
from replog.sqlite.statements import calls, keywords, may_recurse, target_table, write_verb, written_table

RECORD_TABLE: Final = "_replog_checkpoint"
Parameters = Sequence[Any] | Mapping[str, Any]
Mode = Literal["command", "query", ""]
"""Whose rules apply. The empty mode is for the node's own statements."""

ONE_TRANSACTION: Final = "each command is one transaction; raise an exception to roll it back"
TOKENIZER: Final = "fts3_tokenizer(): it reads and sets memory addresses"
PRAGMA: Final = r"^[\s;]*PRAGMA\b"
_ADDS_COLUMN: Final = r"(?is)(?!.*(?:\b(?:_rowid_|rowid|oid)\b|RENAME|DROP)).*\bADD\b"
_DEFERRED: Final = r"\bINITIALLY\s+DEFERRED\b"
_KEYWORDS: Final = (
    # These two would abort the transaction that holds all commands since the last checkpoint.
    (r"(?:^[\s;]*|\b(?:OR|CONFLICT)\s+|\bRAISE\s*\(\s*)ROLLBACK\b", f"ROLLBACK: use ABORT; {ONE_TRANSACTION}"),
    (_DEFERRED, "a deferred foreign key: use an immediate one"),
    (r"^[\s;]*VACUUM\b", "VACUUM: it cannot run in a transaction"),
    (r"^[\s;]*EXPLAIN\b", "EXPLAIN in a command: its output depends on the SQLite version"),
    (r"(?:^[\s;]*PRAGMA\s+(?:\w+\s*\.\s*)?|\bpragma_)(?:data_version|page_size)\b", "this node-local PRAGMA"),
)


class Screened(NamedTuple):
    """What the keywords of a command's statement say."""

    change: str = ""
    """The keyword before `TABLE` if it creates, alters or drops one."""
    write: str = ""
    """From cluster version 6 on: `INSERT`, `UPDATE` or `DELETE`."""
    is_upsert: bool = False
    is_uncounted: bool = False
    """A write for which `sqlite3` has no `rowcount`."""
    is_trigger: bool = False
    is_definition: bool = False
    """The statement may change the schema."""
    is_pragma: bool = False
    may_recurse: bool = False
    returns_rows: bool = False
    """From cluster version 8 on: a write with `RETURNING`."""
    target: str = ""
    """From cluster version 10 on: its `target_table`."""
    own_write: OwnWrite | None = None
    """From cluster version 11 on, for a write."""

    adds_column: bool = False
    """From cluster version 11 on: an `ADD COLUMN` that cannot hide a name of the rowid."""
    analysis: Analysis | None = None
    """From cluster version 14 on, for `ANALYZE` and `PRAGMA optimize`."""

    @property
    def outdates_guards(self) -> bool:
        return self.change in ("ALTER", "VIRTUAL") and not self.adds_column

    @property
    def writes_sequences(self) -> bool:
        return self.own_write is not None and self.own_write.table == "sqlite_sequence"


QUERY: Final = Screened()
"""Stands for every statement of a query, since those are not screened."""


@lru_cache(maxsize=256)
def screen(sql: str, rules: Rules, *, is_schema: bool) -> Screened:
    """Describe a statement of a command by its text. Raises `RefusedSQL`."""
    words, may_defer = keywords(sql), is_schema or rules.allows_deferred_keys
    if rules.classifies_statements:
        words = words.replace("\ufeff", " ")  # as SQLite reads it
    for pattern, reason in _KEYWORDS:
        if not (may_defer and pattern == _DEFERRED) and re.search(pattern, words, re.IGNORECASE):
            raise RefusedSQL(f"refused {reason}")
    found = re.match(r"[\s;]*(?:CREATE\s+)?(CREATE|VIRTUAL|ALTER|DROP)\s+TABLE\b", words, re.IGNORECASE)
    change = found[1].upper() if found else ""
    if not rules.classifies_statements:
        return Screened(change)
    if change and re.match(rf"(?is)(?>.*?\bREFERENCES\b).*\b{RECORD_TABLE}\b", sql):
        raise RefusedSQL(f"refused a reference to {RECORD_TABLE}: it would block checkpoints")
    if change and rules.refuses_tokenizer and calls(sql, "fts3_tokenizer"):
        raise RefusedSQL(f"refused {TOKENIZER}")  # the authorizer misses some definitions of columns
    if rules.replicates_statistics and (analysis := analysis_in(sql)):
        return Screened(is_pragma=True, analysis=analysis)
    target = target_table(sql) if rules.tracks_actions_by_target else ""
    if write := write_verb(words):
        is_uncounted = not re.match(r"(?i)[ \t\n]*(?:INSERT|REPLACE|UPDATE|DELETE)", sql)
        is_upsert = "CONFLICT" in words.upper()
        returns_rows = rules.ends_returning_writes and bool(re.search(r"(?i)\bRETURNING\b", words))
        return Screened(
            write=write,
            is_upsert=is_upsert,
            is_uncounted=is_uncounted,
            may_recurse=may_recurse(sql),
            returns_rows=returns_rows,
            target=target,
            own_write=_own_write(sql, words, write) if rules.turns_actions_off else None,
        )
    return Screened(
        change,
        is_trigger=bool(re.match(r"(?i)[\s;]*CREATE\s+TRIGGER\b", words)),
        is_definition=bool(re.match(r"(?i)[\s;]*(?:CREATE|ALTER|DROP)\b", words)),
        is_pragma=bool(re.match(PRAGMA, words, re.IGNORECASE)),
        may_recurse=may_recurse(sql),
        target=target,
        adds_column=change == "ALTER" and rules.guards_only_rowid_updates and bool(re.match(_ADDS_COLUMN, sql)),
    )


def _own_write(sql: str, words: str, write: str) -> OwnWrite:
    action = {"DELETE": sqlite3.SQLITE_DELETE, "UPDATE": sqlite3.SQLITE_UPDATE}.get(write, sqlite3.SQLITE_INSERT)
    if action == sqlite3.SQLITE_INSERT and re.search(r"(?i)\bDO\s+UPDATE\b", words):
        action = sqlite3.SQLITE_UPDATE
    deletes_all = write == "DELETE" and not re.search(r"(?i)\b(?:WHERE|LIMIT|RETURNING)\b", words)
    return OwnWrite(action, written_table(sql), deletes_all, bool(re.search(REPLACES, words, re.IGNORECASE)))
