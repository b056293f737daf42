"""The module in which Django looks for the backend's `DatabaseWrapper`."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import Error, connections
from django.db.backends.sqlite3 import base as sqlite
from django.db.backends.sqlite3 import features, introspection
from django.db.models.signals import pre_migrate
from django.utils.asyncio import async_unsafe

from replog.django import commands, names, pool
from replog.django.client import DatabaseClient
from replog.django.creation import DatabaseCreation
from replog.django.cursor import FormatCursor
from replog.django.operations import DatabaseOperations
from replog.django.options import connect_options, transaction_mode
from replog.errors import ConfigError
from replog.sqlite.dbapi import Connection
from replog.sqlite.dbapi.internals import has_failed_transaction
from replog.sqlite.protocol import OWN_TABLES

_sqlite_versions: Final[dict[str, tuple[int, ...]]] = {}
"""The version on the nodes of each `HOST`. Django makes a wrapper for each thread or task."""


class DatabaseFeatures(features.DatabaseFeatures):
    """The base class goes by the SQLite and the Python of this process, which run no query."""

    minimum_database_version = (3, 37)
    can_alter_table_drop_column = True
    can_return_columns_from_insert = True
    supports_json_field = True  # the base class would take the write lock to find out
    supports_uuid7_function = True

    @cached_property
    def supports_aggregate_order_by_clause(self) -> bool:
        return bool(self.connection.get_database_version() >= (3, 44))

    @cached_property
    def max_query_params(self) -> int:
        """This process's SQLite may be built with more than the default, unlike a node's."""
        return int(min(super().max_query_params, 32_766))


class DatabaseIntrospection(introspection.DatabaseIntrospection):
    def get_table_list(self, cursor: Any) -> list[Any]:
        tables = super().get_table_list(cursor)
        return [each for each in tables if each.name not in OWN_TABLES and not each.name.startswith("sqlite_")]


class DatabaseWrapper(sqlite.DatabaseWrapper):
    """The backend keeps the `vendor` `sqlite`, so that applications choose their SQL for SQLite."""

    client_class = DatabaseClient
    creation_class = DatabaseCreation
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations

    def get_connection_params(self) -> dict[str, Any]:
        self.transaction_mode = transaction_mode(self.settings_dict)
        return connect_options(self.settings_dict)

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> Connection:
        try:
            connection = pool.connect(name=self.settings_dict["NAME"], **conn_params)
        except ConfigError as error:
            raise ImproperlyConfigured(f"DATABASES[{self.alias!r}]: {error}") from error
        connection.execute("PRAGMA foreign_keys = ON")
        if script := self.settings_dict["OPTIONS"].get("init_command"):
            connection.executescript(script)
        return connection

    def create_cursor(self, name: str | None = None) -> FormatCursor:  # noqa: ARG002
        self.connection.cursors.add(cursor := FormatCursor(self.connection))
        return cursor

    def prepare_database(self) -> None:
        """`migrate` calls this, which records the name of a new database."""
        if commands.only_reads():
            return
        self.check_name()
        with suppress(sqlite3.Error):  # a reader may have nothing to migrate, and a write tries again
            if not names.has_tables(self.connection):
                self.connection.claim_name()
        pre_migrate.connect(_check_migration_plan)

    def check_name(self) -> None:
        self.ensure_connection()
        with self.wrap_database_errors:
            self.connection.check_name()

    def claim_name(self) -> None:
        self.ensure_connection()
        with self.wrap_database_errors:
            self.connection.claim_name()

    def check_reset(self) -> None:
        self.ensure_connection()
        with self.wrap_database_errors:
            self.connection.check_reset()

    def _savepoint_rollback(self, sid: str) -> None:
        with self._postponing_failure():
            super()._savepoint_rollback(sid)

    def _savepoint_commit(self, sid: str) -> None:
        with self._postponing_failure():
            super()._savepoint_commit(sid)

    @contextmanager
    def _postponing_failure(self) -> Iterator[None]:
        """Leave it to the next statement or the commit to report that the transaction has ended.

        If a nested `atomic()` cannot leave its savepoint, Django hides that error, and later rolls
        the outer block back without raising anything.
        """
        try:
            yield
        except Error:
            if not (self.in_atomic_block and self.connection and has_failed_transaction(self.connection)):
                raise

    def get_database_version(self) -> tuple[int, ...]:
        if (cluster := connect_options(self.settings_dict)["cluster"]) not in _sqlite_versions:
            self.ensure_connection()
            with self.wrap_database_errors:
                ((text,),) = self.connection.execute("SELECT sqlite_version()")
            _sqlite_versions[cluster] = tuple(map(int, text.split(".")))
        return _sqlite_versions[cluster]

    def is_in_memory_db(self) -> bool:
        return False


def _check_migration_plan(using: str, plan: Iterable[tuple[Any, bool]] | None = None, **_: object) -> None:
    """Undoing an application's first migration drops its tables, which is a reset like `flush`."""
    if isinstance(connection := connections[using], DatabaseWrapper) and not commands.fakes_migrations():
        for migration, is_backwards in plan or ():
            if is_backwards and all(label != migration.app_label for label, _name in migration.dependencies):
                connection.check_reset()
