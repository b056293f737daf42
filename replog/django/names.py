"""Keeps settings with another `NAME` from writing to a project's database.

On a database server, "shop" and "shop_staging" at one `HOST` are two databases, but a cluster has
only one. So the first write records its `NAME` in a table, and other names can then only read.

A database may have tables, but no name, until Django first writes to it. A reset such as `flush`
cannot be that first write, since it may well come from staging.
"""

# ruff: noqa: S608 - the name of the table is a constant
from __future__ import annotations

from pathlib import PureWindowsPath

from django.core.exceptions import ImproperlyConfigured

from replog.sqlite.dbapi import Connection
from replog.sqlite.dbapi.internals import run_unobserved
from replog.sqlite.protocol import NAMES_TABLE, OWN_TABLES


def comparable(name: object) -> str:
    """A `NAME` that is left over from SQLite is a path, whose directory differs between servers."""
    return PureWindowsPath(str(name or "").partition("?")[0]).name


def check(connection: Connection, name: str) -> bool:
    """Raise if the database belongs to another name. Return whether it belongs to any."""
    if not run_unobserved(connection, "SELECT 1 FROM sqlite_master WHERE name = ?", "read", [NAMES_TABLE]).rows:
        return False
    names = [each for (each,) in run_unobserved(connection, f"SELECT name FROM {NAMES_TABLE}", "read", []).rows]
    if name and name not in names:
        owner = " or ".join(repr(each) for each in names if each) or "settings without a NAME"
        literal = name.replace("'", "''")
        raise ImproperlyConfigured(
            f"NAME is {name!r} in DATABASES, but the cluster has only one database, which belongs to {owner}."
            " A separate database needs a cluster of its own. To use the same data under this name too,"
            f" run this with `replog sql`: INSERT INTO {NAMES_TABLE} VALUES ('{literal}')"
        )
    return True


def has_tables(connection: Connection) -> bool:
    tables = run_unobserved(connection, "SELECT name FROM sqlite_master WHERE type = 'table'", "read", []).rows
    return any(name not in OWN_TABLES for (name,) in tables)


def check_reset(connection: Connection, name: str) -> None:
    """Raise unless the data is known to belong to this name."""
    if name and not check(connection, name) and has_tables(connection):
        literal = name.replace("'", "''")
        raise ImproperlyConfigured(
            f"NAME is {name!r} in DATABASES, but the cluster has only one database, whose data may belong to another"
            " name. If this is the data that you want to delete, and no other name needs to write to it,"
            f" first run this with `replog sql`: CREATE TABLE {NAMES_TABLE} AS SELECT '{literal}' AS name"
        )


def record(connection: Connection, name: str) -> None:
    """One statement creates and fills the table, so only one of two concurrent names succeeds."""
    run_unobserved(connection, f"CREATE TABLE IF NOT EXISTS {NAMES_TABLE} AS SELECT ? AS name", "definition", [name])
    check(connection, name)
