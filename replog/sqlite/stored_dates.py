"""Finds the date functions that a statement evaluates for an index, a constraint or a column.

SQLite refuses `'now'` there, because a stored result would go stale. It leaves that check to the
function, and a replaced function cannot see who calls it. The compiled statement tells: SQLite
evaluates an index, a `CHECK` constraint and a generated column with the opcode `PureFunc`.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from replog.sqlite.budget import CACHED_STATEMENTS
from replog.sqlite.catalog import SchemaInfo, function_calls
from replog.sqlite.functions import DATE_FUNCTIONS
from replog.sqlite.statements import name_in, tokens, without_parameters

_NAMES_DATE_FUNCTION: Final = re.compile(rf"""(?i)\b(?:{"|".join(DATE_FUNCTIONS)})["`\]]?\s*[(/-]""")
_DEFINITIONS: Final = "SELECT sql FROM main.sqlite_master WHERE rootpage AND sql NOT NULL"


class _StoredCall(NamedTuple):
    function: str
    names_clock: bool
    """The definition itself has the `'now'`, as opposed to a value in a row."""


class StoredDates:
    """Caches the answers for the statements of one schema."""

    def __init__(self) -> None:
        self._schema: SchemaInfo | None = None
        self._calls: set[_StoredCall] | None = None
        """The calls in the schema's definitions. None until a statement needs them."""
        self._by_statement: dict[str, frozenset[str]] = {}

    def may_concern(self, sql: str, schema: SchemaInfo, *, is_definition: bool) -> bool:
        """A fast test, which spares most statements the call of `functions_of`."""
        if schema is not self._schema:
            self._schema, self._calls, self._by_statement = schema, None, {}
        return bool(_NAMES_DATE_FUNCTION.search(sql)) if is_definition else self._calls != set()

    def functions_of(self, sql: str, connection: sqlite3.Connection, *, is_definition: bool) -> frozenset[str]:
        """Return the date functions that must not read the clock during this statement."""
        if self._calls is None and not is_definition:
            self._calls = {call for (each,) in connection.execute(_DEFINITIONS) for call in _stored_calls(each)}
        calls = set(_stored_calls(sql)) if is_definition else self._calls
        if not calls:
            return frozenset()
        if sql not in self._by_statement:
            if len(self._by_statement) >= CACHED_STATEMENTS:
                self._by_statement.clear()
            stored, other = function_calls(connection, without_parameters(sql))
            # A statement may use one function in both ways, as in `SET day = date('now')` with an
            # index on `date(day)`. That must succeed, unless a definition reads the clock too.
            allowed = other - {call.function for call in calls if call.names_clock}
            self._by_statement[sql] = frozenset(stored.intersection(DATE_FUNCTIONS) - allowed)
        return self._by_statement[sql]


@lru_cache(maxsize=1024)
def _stored_calls(definition: str) -> tuple[_StoredCall, ...]:
    return tuple(_find_stored_calls(definition)) if _NAMES_DATE_FUNCTION.search(definition) else ()


def _find_stored_calls(definition: str) -> Iterator[_StoredCall]:
    """Yield each call of a date function in a table or an index, except in a column's default."""
    words = tokens(definition)
    enclosing: list[str] = []  # the word before each open parenthesis
    for previous, word in zip(["", *words], words, strict=False):
        if word == "(":
            enclosing.append(name_in([previous]))
        if word in ("(", ")", "'now'") and "default" not in enclosing:
            names_clock = word == "'now'" or (previous, word) == ("(", ")")
            yield from (_StoredCall(each, names_clock) for each in enclosing if each in DATE_FUNCTIONS)
        if word == ")":
            del enclosing[-1:]
