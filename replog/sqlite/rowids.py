"""Temporary triggers that keep commands away from the largest rowid.

After that rowid SQLite picks the next at random, so replicas would diverge. With AUTOINCREMENT it
reports a full disk instead and rolls back the open transaction, which would stop every node.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from replog.sqlite.rules import Rules

ROWID_MAX: Final = 2**63 - 2**40
"""The largest rowid that a command may choose. The rest is left for SQLite to count up."""
TOO_LARGE: Final = f"a rowid above {ROWID_MAX}: SQLite would run out of them; use another column"
_NAMES: Final = ("_rowid_", "rowid", "oid")
_ROWID_COLUMN: Final = -1
_UNGUARDED: Final = r"""
    SELECT name FROM main.sqlite_master AS t
    WHERE type = 'table' AND rootpage AND name NOT LIKE 'sqlite\_%' ESCAPE '\'
    AND name NOT IN (SELECT tbl_name FROM sqlite_temp_master)
    AND (? AND sql LIKE '%AUTOINCREMENT%' OR NOT EXISTS (  -- the storage of a virtual table
        SELECT 1 FROM main.sqlite_master WHERE type = 'table' AND NOT rootpage AND instr(t.name, name || '_') = 1
    ))
"""


def guard_rowids(connection: sqlite3.Connection, rules: Rules) -> None:
    """Add the triggers to each ordinary table that lacks them."""
    for (table,) in connection.execute(_UNGUARDED, [rules.guards_autoincrement]).fetchall():
        rowid = rowid_of(connection, table)
        if rowid is None:
            continue
        of = f" OF {', '.join(_rowid_aliases(connection, table))}" if rules.guards_only_rowid_updates else ""
        for event, columns, is_changed in (("INSERT", "", "1"), ("UPDATE", of, f"new.{rowid} != old.{rowid}")):
            connection.execute(
                f"CREATE TEMP TRIGGER {quoted(f'_replog_{event}_{table}')} BEFORE {event}{columns}"
                f" ON main.{quoted(table)} WHEN new.{rowid} > {ROWID_MAX} AND {is_changed}"
                f" BEGIN SELECT RAISE(ABORT, '{TOO_LARGE}'); END"
            )


def _rowid_aliases(connection: sqlite3.Connection, table: str) -> list[str]:
    described = connection.execute(f"PRAGMA main.table_info({quoted(table)})").fetchall()
    return [*_NAMES, *(quoted(name) for _, name, *_, is_key in described if is_key)]


def unguard_rowids(connection: sqlite3.Connection, table: str = "") -> None:
    """Drop the triggers that ALTER TABLE or a new virtual table may outdate.

    Those of `table` suffice unless it is virtual, since its name decides which others are storage.
    """
    triggers = connection.execute("SELECT name, tbl_name FROM sqlite_temp_master").fetchall()
    own = [name for name, guarded in triggers if table and guarded.lower() == table]
    for name in own or [name for name, _ in triggers]:  # a virtual table has none
        connection.execute(f"DROP TRIGGER temp.{quoted(name)}")


def has_large_sequence(connection: sqlite3.Connection) -> bool:
    """Whether an AUTOINCREMENT counter is beyond the limit. No trigger can guard the counters."""
    if not connection.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'").fetchall():
        return False
    large = "SELECT 1 FROM main.sqlite_sequence WHERE CAST(seq AS INTEGER) > ?1 OR rowid > ?1"
    return bool(connection.execute(large, [ROWID_MAX]).fetchall())


def rowid_of(connection: sqlite3.Connection, table: str) -> str | None:
    """A name for the table's rowid, or None if commands have none."""
    # This is a statement, because a view could hide the function `pragma_index_info`.
    if connection.execute(f"PRAGMA index_info({quoted(clustered_index(connection, table))})").fetchall():
        return None  # WITHOUT ROWID
    described = connection.execute(f"PRAGMA table_xinfo({quoted(table)})").fetchall()
    columns = [(name, kind.upper(), is_key) for _, name, kind, _, _, is_key, _ in described]
    keys = [(name, kind) for name, kind, is_key in columns if is_key]
    free = [name for name in _NAMES if all(name != column[0].lower() for column in columns)]
    if free:
        return free[0]
    return quoted(keys[0][0]) if len(keys) == 1 and keys[0][1] == "INTEGER" else None


def clustered_index(connection: sqlite3.Connection, table: str) -> str:
    """The name under which the index pragmas describe the key of a table WITHOUT ROWID.

    For any other table they return no rows. SQLite 3.30 and later accept the table's own name.
    """
    if sqlite3.sqlite_version_info < (3, 30):
        for _, index, _, origin, _ in connection.execute(f"PRAGMA index_list({quoted(table)})").fetchall():
            columns = connection.execute(f"PRAGMA index_xinfo({quoted(index)})").fetchall()
            if origin == "pk" and all(number != _ROWID_COLUMN for _, number, *_ in columns):
                return str(index)
    return table


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
