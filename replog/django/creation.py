"""Test databases. A cluster has only one database, so tests never use the cluster in `HOST`."""

# ruff: noqa: ARG002 - Django passes these arguments
from __future__ import annotations

import atexit
import shutil
import tempfile
from contextlib import closing
from functools import cached_property
from pathlib import Path

from django.db import connections
from django.db.backends.base.creation import BaseDatabaseCreation

from replog.django import pool, private_node
from replog.sqlite import dbapi, transfer


class DatabaseCreation(BaseDatabaseCreation):
    @cached_property
    def _temporary_directory(self) -> str:
        directory = tempfile.mkdtemp(prefix="replog-django-")
        atexit.register(shutil.rmtree, directory, ignore_errors=True)
        return directory

    def _get_test_db_name(self) -> str:
        """As with SQLite, only a test database that has a name can be kept for the next run."""
        name = self.connection.settings_dict["TEST"]["NAME"]
        path = Path(self._temporary_directory, "test") if name in (None, "", ":memory:") else Path(name).absolute()
        return f"{private_node.NAME_PREFIX}{path}{self._suffix}.replog"

    @cached_property
    def _suffix(self) -> str:
        """Separates this alias from an earlier one whose test database has the same name.

        They share a database only if they have one `HOST`, and the project has chosen that name.
        Under xdist, pytest-django makes one up, which is the same for all aliases without a `NAME`.
        """
        own, alias = self.connection.settings_dict, self.connection.alias
        name = own["TEST"]["NAME"]
        namesakes = {
            other: each["HOST"]
            for other, each in connections.settings.items()
            if (each["ENGINE"], each["TEST"]["NAME"]) == (own["ENGINE"], name) and not each["TEST"]["MIRROR"]
        }
        if not str(name).startswith(f"test_{own['NAME']}_"):
            alias = next((other for other, host in namesakes.items() if host == own["HOST"]), alias)
        return "" if alias == next(iter(namesakes), alias) else f"-{alias}"

    def test_db_signature(self) -> tuple[str]:
        return (self._get_test_db_name(),)

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        name = self._get_test_db_name()
        private_node.stop(name)
        if not keepdb:
            self._destroy_test_db(name, verbosity)
        private_node.start(name)
        return name

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        """A clone is always made anew, since a kept one would lack the newest migrations."""
        name = self.get_test_db_clone_settings(suffix)["NAME"]
        self._destroy_test_db(name, verbosity)
        private_node.start(name)
        if self.connection.introspection.table_names():
            copy = private_node.directory_of(name) / "original.sqlite3"
            transfer.export_file(self.connection.connection, copy)
            with closing(dbapi.connect(private_node.address_of(name), tls="", isolation_level=None)) as clone:
                transfer.import_file(clone, copy)

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        """Delete the directory only if the node of a test database has run in it."""
        directory = private_node.directory_of(test_database_name)
        if test_database_name.startswith(private_node.NAME_PREFIX) and (directory / "address").exists():
            pool.forget(private_node.address_of(test_database_name))
            private_node.stop(test_database_name)
            shutil.rmtree(directory)
