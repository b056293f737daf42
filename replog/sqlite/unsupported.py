"""Finds the objects of a schema that the SQL service accepts, but that fail when they are used.

SQLite resolves the names in a view, a trigger, a default or a foreign key only when a statement
needs them. So the schema is copied into an empty database, where such statements are compiled.
"""

# ruff: noqa: S608 - all names are quoted
from __future__ import annotations

import re
import sqlite3
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, suppress
from functools import cache
from itertools import pairwise, takewhile
from typing import Any, Final

from replog.sqlite.functions import DATE_FUNCTIONS, OF_CONNECTION
from replog.sqlite.library.registry import add_library
from replog.sqlite.rowids import quoted
from replog.sqlite.statements import has_keyword, lazy_tokens, name_in, tokens
from replog.sqlite.virtual_tables import Definition
from replog.system import sqlite_connection
from replog.text.loggers import named_logger

SCHEMA_QUERY: Final = """
    SELECT type || '', name || '', tbl_name || '', sql || '' FROM sqlite_master WHERE sql NOT NULL ORDER BY rowid
"""
_SUSPECT: Final = re.compile(r"(?i)\b(?:VIEW|TRIGGER|REFERENCES|DEFAULT\s*\()|'(?:now|localtime|utc)'")
_UNKNOWN: Final = ("no such function", "unknown function", "no such collation")
_STALE: Final = "'now' in an index, a constraint or a generated column fails each write that evaluates it, as in SQLite"
_log: Final = named_logger("replog")


def is_suspect(sql: str) -> bool:
    """Whether a definition has any part that may fail later."""
    if _SUSPECT.search(sql) is None:
        return False
    words = tokens(sql)
    if words[1:2] != ["view"] or "collate" in words:
        return True
    return any(after == "(" and word not in _built_in_functions() for word, after in pairwise(words))


@cache
def _built_in_functions() -> frozenset[str]:
    """The names that a view may call. SQLite before 3.30 lists none."""
    with closing(sqlite_connection.connect(":memory:")) as plain:
        add_library(plain)
        return frozenset(name for name, *_ in plain.execute("PRAGMA function_list")).difference(OF_CONNECTION)


def may_remove_parent_key(sql: str, *, is_complete: bool) -> bool:
    """Whether a statement may break the foreign keys of tables that it does not name.

    A rebuild ends with a rename. Until then, its `DROP TABLE` leaves the schema incomplete.
    """
    drops = r"(?:INDEX|TABLE)" if is_complete else "INDEX"
    return has_keyword(sql, rf"(?s)^[\s;]*(?:DROP\s+{drops}|ALTER\b.*\bRENAME\s+TO)\b")


def defined_names(sql: str) -> set[str]:
    """The names of what a statement creates or alters, among some keywords."""
    return {name_in([word]) for word in takewhile(lambda word: word not in ("(", "on", "as"), lazy_tokens(sql))}


def report(
    rows: Iterable[Any], names: Collection[str] | None = None, *, is_complete: bool = True, all_keys: bool = False
) -> None:
    """Log a warning for each failing object among the `rows` of `SCHEMA_QUERY`.

    `names` selects objects, in lower case, and `all_keys` adds the tables that have a foreign key.
    Unless the schema `is_complete`, a missing parent table may still follow.
    """
    schema = [Definition(*row) for row in rows]
    suspects = [
        each
        for each in schema
        if ((names is None or each.name.lower() in names) and is_suspect(each.sql))
        or (all_keys and has_keyword(each.sql, r"\bREFERENCES\b"))
    ]
    if not suspects:
        return
    with closing(sqlite_connection.connect(":memory:", isolation_level=None)) as copy:
        add_library(copy)
        for each in sorted(schema, key=lambda each: not each.sql.startswith("CREATE VIRTUAL")):
            if each.kind != "trigger":
                with suppress(sqlite3.Error):  # such as a shadow table, which exists already
                    copy.execute(each.sql)
        for each in suspects:
            for cause in dict.fromkeys([*_refused_calls(each), *_unresolved(copy, each, is_complete=is_complete)]):
                _log.warning("the SQL service cannot honour the %s %s: %s", each.kind, each.name, cause)


def _is_stored(definition: Definition, enclosing: list[str]) -> bool:
    return definition.kind == "index" or (definition.kind == "table" and not {"check", "as"}.isdisjoint(enclosing))


def _refused_calls(definition: Definition) -> Iterator[str]:
    words = tokens(definition.sql)
    enclosing: list[str] = []  # the word before each open parenthesis
    for previous, word in zip(["", *words], words, strict=False):
        if word == "(":
            enclosing.append(previous)
        elif word == ")":
            if previous == "(" and enclosing[-1] in OF_CONNECTION:
                yield f"each statement that calls its {enclosing[-1]}() fails"
            elif previous == "(" and enclosing[-1] in DATE_FUNCTIONS and _is_stored(definition, enclosing):
                yield _STALE  # the time defaults to 'now'
            del enclosing[-1:]
        elif enclosing and enclosing[-1] in DATE_FUNCTIONS and definition.kind != "view":
            if word in ("'localtime'", "'utc'"):
                yield f"each write that evaluates its {word} fails, since time zones differ between nodes; store UTC"
            elif word == "'now'" and _is_stored(definition, enclosing):
                yield _STALE


def _unresolved(copy: sqlite3.Connection, definition: Definition, *, is_complete: bool) -> Iterator[str]:
    kind, table = definition.kind, quoted(definition.table)
    uses = [f"SELECT * FROM {table}"] if kind == "view" else [f"INSERT INTO {table} DEFAULT VALUES"]
    copy.execute(f"PRAGMA foreign_keys = {int(kind == 'table')}")
    try:
        if kind == "trigger":
            copy.execute(definition.sql)
            columns = [quoted(name) for _, name, *_ in copy.execute(f"PRAGMA table_info({table})")]
            uses += [f"DELETE FROM {table}", f"UPDATE {table} SET {', '.join(f'{each} = NULL' for each in columns)}"]
    except sqlite3.Error:
        uses = []
    for sql in uses:
        try:
            copy.execute(f"EXPLAIN {sql}").close()
        except sqlite3.Error as error:
            lacks_parent = is_complete and kind == "table" and str(error).startswith("no such table: main.")
            if str(error).startswith(_UNKNOWN):
                yield f"each statement that uses it fails ({error}), since the nodes cannot run a client's code"
            elif lacks_parent or str(error).startswith("foreign key mismatch"):
                yield (
                    f"until its foreign key has a parent table with a unique key, each write fails ({error})"
                    " while foreign keys are on, and is slow while they are off"
                )
    if kind == "trigger":
        copy.execute(f"DROP TRIGGER IF EXISTS {quoted(definition.name)}")
