"""The SQL that differs from what Django writes for a local database."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

from django.db.backends.sqlite3 import operations

from replog.django import commands
from replog.django.batches import fitting_count
from replog.sqlite.dbapi.parsing import bindings_of
from replog.sqlite.library.zones import with_rules, without_rules
from replog.system import sqlite_connection


class _ZoneName(str):
    """A time zone's name, which gains its rules when it is bound or written into a definition."""

    __slots__ = ()

    def __conform__(self, _protocol: object) -> str:
        return with_rules(str(self))


class DatabaseOperations(operations.DatabaseOperations):
    compiler_module = "replog.django.compiler"

    def _convert_tznames_to_sql(self, tzname: str | None) -> tuple[str | None, ...]:
        return tuple([name and _ZoneName(name) for name in super()._convert_tznames_to_sql(tzname)])

    def _quote_params_for_last_executed_query(self, params: Sequence[object]) -> tuple[str, ...]:
        """The base class asks the database, which would double the round trips under `DEBUG`."""
        with closing(sqlite_connection.connect(":memory:")) as local:
            literals = [local.execute("SELECT quote(?)", [value]).fetchone()[0] for value in bindings_of(params)]
        return tuple(map(without_rules, literals))

    def bulk_batch_size(self, fields: Sequence[Any], objs: Sequence[Any]) -> int:
        return fitting_count(fields, objs, super().bulk_batch_size(fields, objs), self.connection)

    def sql_flush(self, *arguments: Any, **options: Any) -> Any:
        if not commands.only_reads():
            self.connection.check_reset()  # `flush` would hide the message of a later refusal
        return super().sql_flush(*arguments, **options)

    def force_group_by(self) -> list[str]:
        """SQLite accepts `HAVING` without a `GROUP BY` from 3.39 on."""
        return [] if self.connection.get_database_version() >= (3, 39) else ["GROUP BY TRUE"]
