"""A cursor with Django's placeholders, and with the conversions that it expects of `sqlite3`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import chain, islice
from typing import Final, Self

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from replog.sqlite.dbapi import Cursor, schema_copy
from replog.sqlite.dbapi.internals import channel_of, run_unobserved
from replog.sqlite.screening import Parameters

_MAY_HAVE_TYPES: Final = re.compile(r"(?i)\bFROM\b(?!\s+sqlite_master\b)")
_INVOLVED: Final = """
    WITH named AS (SELECT type, name FROM sqlite_master WHERE instr(lower(?), lower(name)))
    SELECT type, name, tbl_name, sql FROM sqlite_master
    WHERE type IN ('table', 'view') AND (name IN (SELECT name FROM named) OR 'view' IN (SELECT type FROM named))
"""
"""The tables that a query names, or all tables and views if it names a view."""


class ConvertedByORM(str):
    """A query whose values the ORM converts, so that their declared types need no round trip."""

    __slots__ = ()


def _for_sqlite(sql: str, parameters: Parameters) -> str:
    names = [*parameters] if isinstance(parameters, Mapping) else None
    return str(SQLiteCursorWrapper.convert_query(None, sql, param_names=names))


class FormatCursor(Cursor):
    _is_converted_by_orm = False

    def execute(self, sql: str, parameters: Parameters | None = None, /) -> Self:
        self._is_converted_by_orm = isinstance(sql, ConvertedByORM)
        if parameters is None:  # a percent sign then stands for itself
            return super().execute(str.__str__(sql))
        return super().execute(_for_sqlite(str.__str__(sql), parameters), parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Self:
        first = [*islice(rest := iter(parameters), 1)]
        return super().executemany(_for_sqlite(str.__str__(sql), first[0] if first else ()), chain(first, rest))

    def _declared_types(self, sql: str) -> tuple[str, ...]:
        if self._is_converted_by_orm or not _MAY_HAVE_TYPES.search(sql):
            return ()
        connection = self.connection
        return schema_copy.declared_types(
            tuple(channel_of(connection).rows(run_unobserved(connection, _INVOLVED, "read", [sql]))), sql
        )
