"""Keeps settings with another `NAME` from writing to a project's database.

On a database server, "shop" and "shop_staging" at one `HOST` are two databases, but a cluster has
only one. So the first write to an empty database records its `NAME` in a table, and other names can
then only read.

A database from an import or an earlier release has tables, but no name. Its next writer may well be
staging, so only an operator can record one. Until then, every name may write, but not reset it.
"""

# ruff: noqa: S608 - the name of the table is a constant
from __future__ import annotations

from pathlib import PureWindowsPath

from django.core.exceptions import ImproperlyConfigured

from replog.sqlite.dbapi import Connection
from replog.sqlite.protocol import NAMES_TABLE, OWN_TABLES
from replog.text.loggers import named_logger

logger = named_logger("replog.sqlite")


def comparable(name: object) -> str:
    """A `NAME` that is left over from SQLite is a path, whose directory differs between servers."""
    return PureWindowsPath(str(name or "").partition("?")[0]).name


def check(connection: Connection, name: str) -> bool:
    """Raise if the database belongs to another name. Return whether it belongs to any."""
    if not connection._run("SELECT 1 FROM sqlite_master WHERE name = ?", "read", [NAMES_TABLE]).rows:
        return False
    names = [each for (each,) in connection._run(f"SELECT name FROM {NAMES_TABLE}", "read", []).rows]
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
    tables = connection._run("SELECT name FROM sqlite_master WHERE type = 'table'", "read", []).rows
    return any(name not in OWN_TABLES for (name,) in tables)


def _is_unprotected(connection: Connection, name: str) -> bool:
    """Return whether the database has data, which settings with any name can change."""
    return bool(name) and not check(connection, name) and has_tables(connection)


def _recording_statement(name: str) -> str:
    literal = name.replace("'", "''")
    return f"CREATE TABLE {NAMES_TABLE} AS SELECT '{literal}' AS name"


def warn_if_unprotected(connection: Connection, name: str) -> None:
    if _is_unprotected(connection, name):
        logger.warning(
            "the cluster has only one database, and no NAME is recorded for it, so settings with any other NAME, such"
            " as those for staging, change the same rows. If the data belongs to %r, run this with `replog sql`: %s",
            name,
            _recording_statement(name),
        )


def check_reset(connection: Connection, name: str) -> None:
    """Raise unless the data is known to belong to this name."""
    if _is_unprotected(connection, name):
        raise ImproperlyConfigured(
            f"NAME is {name!r} in DATABASES, but the cluster has only one database, whose data may belong to another"
            " name. If this is the data that you want to delete, and no other name needs to write to it,"
            f" first run this with `replog sql`: {_recording_statement(name)}"
        )


def record(connection: Connection, name: str) -> None:
    """One statement creates and fills the table, so only one of two concurrent names succeeds."""
    connection._run(f"CREATE TABLE IF NOT EXISTS {NAMES_TABLE} AS SELECT ? AS name", "definition", [name])
    check(connection, name)
