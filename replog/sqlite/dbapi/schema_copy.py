"""Answers questions about a statement by compiling it in an empty local copy of the schema.

Only connections with an unusual setting need this. A `Schema` is the result of `SCHEMA_QUERY`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import lru_cache
from graphlib import CycleError, TopologicalSorter
from itertools import takewhile
from typing import Final

from replog.sqlite.library.registry import add_library
from replog.sqlite.statements import name_in, tokens, without_parameters
from replog.system import sqlite_connection

Schema = tuple[tuple[str, str, str, str], ...]
_EVENTS: Final = {sqlite3.SQLITE_INSERT: "insert", sqlite3.SQLITE_UPDATE: "update", sqlite3.SQLITE_DELETE: "delete"}


@contextmanager
def _copy_of(schema: Schema) -> Iterator[sqlite3.Connection]:
    with closing(sqlite_connection.connect(":memory:", isolation_level=None, cached_statements=0)) as copy:
        add_library(copy)
        for *_, sql in sorted(schema, key=lambda each: not each[3].startswith("CREATE VIRTUAL")):
            with suppress(sqlite3.Error):  # such as a shadow table, which exists already
                copy.execute(sql)
        copy.execute("PRAGMA foreign_keys = ON")
        yield copy


@lru_cache(maxsize=256)
def declared_types(schema: Schema, sql: str) -> tuple[str, ...]:
    """The declared type of each column of a query. Any other statement has none."""
    with _copy_of(schema) as copy, suppress(sqlite3.Error):
        copy.execute(f"CREATE TEMP VIEW _replog_query AS {without_parameters(sql)}")
        return tuple([column[2] for column in copy.execute("PRAGMA temp.table_info(_replog_query)")])
    return ()


@lru_cache(maxsize=256)
def uses_collation(schema: Schema, sql: str, name: str) -> bool:
    """Whether a statement needs this built-in collation, if only through a column or an index."""
    with _copy_of(schema) as copy:
        copy.create_collation(name, None)
        try:
            copy.execute(f"EXPLAIN {without_parameters(sql)}")
        except sqlite3.Error as error:  # the node reports any other
            return "no such collation" in str(error) or "no query solution" in str(error)
    return False


@lru_cache(maxsize=256)
def recursive_trigger(schema: Schema, sql: str) -> str:
    """The name of a trigger that a write may run more often with `recursive_triggers`, or ''."""
    with _copy_of(schema) as copy:
        without, writes = _trigger_actions(copy, sql, "OFF"), _trigger_actions(copy, sql, "ON")
    if of_replaced_rows := writes.keys() - without.keys():
        return min(of_replaced_rows)
    events = {name: _events_of(table, text) for kind, name, table, text in schema if kind == "trigger"}
    fires = {name: [other for other in events if events[other] & writes[name]] for name in writes}
    try:
        TopologicalSorter(fires).prepare()
    except CycleError as error:
        return str(error.args[1][0])
    return ""


def _trigger_actions(copy: sqlite3.Connection, sql: str, is_recursive: str) -> dict[str, set[tuple[str, str, str]]]:
    """The triggers that a statement may run, each with the events that it causes."""
    actions: dict[str, set[tuple[str, str, str]]] = {}

    def record(action: int, table: str | None, column: str | None, _database: object, trigger: str | None) -> int:
        if trigger:
            events = actions.setdefault(trigger, set())
            if action in _EVENTS and table:
                events.update((_EVENTS[action], table.lower(), each.lower()) for each in ("", column or ""))
        return sqlite3.SQLITE_OK

    copy.execute(f"PRAGMA recursive_triggers = {is_recursive}")
    copy.set_authorizer(record)
    with suppress(sqlite3.Error):  # the node reports it
        copy.execute(f"EXPLAIN {without_parameters(sql)}")
    return actions


def _events_of(table: str, trigger: str) -> set[tuple[str, str, str]]:
    """What runs a trigger: a verb, its table, and a column of `UPDATE OF` or else ''."""
    head = [*takewhile(lambda word: word != "on", tokens(trigger))]
    at = next(at for at, word in enumerate(head) if word in _EVENTS.values())
    return {(head[at], table.lower(), name_in([column])) for column in head[at + 2 :: 2] or [""]}
