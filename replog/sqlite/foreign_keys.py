"""Deferred and disabled foreign keys, for one command. All keys hold between commands.

SQLite checks deferred keys at a commit, and ignores `PRAGMA foreign_keys` in a transaction. A
command is only a savepoint, so both are emulated. While keys are *off*, they are deferred, and
`DROP TABLE` finds no child rows.

SQLite compiles an action such as `ON DELETE CASCADE` as a trigger without a name. The authorizer
sees the action's write, and next a read for its `WHERE`. From cluster version 11 on that read gives
NULL while keys are off, so the action finds no rows. Earlier versions refuse the statement.

An action on the statement's own table can look like the statement's own write. Their order cannot
tell them apart, because SQLite may compile a statement again at any time. Such an action is
prevented by refusing the write to its parent.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple

from replog.sqlite.probe import Probe
from replog.sqlite.rowids import quoted
from replog.sqlite.statements import has_keyword

KEY_PRAGMAS: Final = ("foreign_keys", "defer_foreign_keys")
BOOLEANS: Final = dict.fromkeys(("1", "on", "yes", "true"), True) | dict.fromkeys(("0", "off", "no", "false"), False)
REPLACES: Final = r"\bREPLACE\b(?!\s*\()"
"""The resolution of a conflict, which deletes rows without asking the authorizer."""
_Write = tuple[int, str, str]
"""The authorizer's action, a table, and the column of an update."""


class OwnWrite(NamedTuple):
    """What a statement itself may delete or update, apart from its triggers and actions."""

    action: int
    table: str
    deletes_all: bool
    replaces: bool


class ForeignKeys:
    """The methods that take the connection run SQL."""

    def __init__(self, probe: Probe) -> None:
        self._probe = probe
        self.is_deferred = False
        """All keys are, until the command ends."""
        self.is_off = False
        self.children: set[str] = set()
        """While keys are off: the tables that have one, in lower case."""
        self._actions: set[_Write] = set()
        """The writes of all actions, as the authorizer sees them."""
        self._may_cause_own_actions: set[str] = set()
        """The tables that reference themselves or have a trigger."""
        self._causes: set[tuple[_Write, int, str]] = set()
        """Each write to a parent, with the kind and the table of an action that it runs."""
        self._schema_replaces = False

    def apply_pragma(self, pragma: str, value: str, connection: sqlite3.Connection) -> None:
        is_on, is_switch = BOOLEANS[value], pragma == "foreign_keys"
        if is_on != is_switch and not self.is_deferred:
            self.check(connection)  # versions of SQLite differ in how they count across this change
            connection.execute("PRAGMA defer_foreign_keys = ON")
            self.is_deferred = True
        if is_switch:
            self.is_off = not is_on
            self.find_actions(connection)

    def find_actions(self, connection: sqlite3.Connection) -> None:
        """Called after each change of a table, and after a new trigger."""
        if not self.is_off:
            return
        connection.execute("PRAGMA defer_foreign_keys = ON")  # cached statements are authorized again
        self._actions.clear()
        self.children.clear()
        self._causes.clear()
        definitions = connection.execute("SELECT sql FROM main.sqlite_master WHERE sql LIKE '%REPLACE%'").fetchall()
        self._schema_replaces = any(has_keyword(sql, REPLACES) for (sql,) in definitions)
        triggers = connection.execute("SELECT tbl_name FROM main.sqlite_master WHERE type = 'trigger'")
        self._may_cause_own_actions = {table.lower() for (table,) in triggers}
        for table in _tables(connection):
            keys = connection.execute(f"PRAGMA foreign_key_list({quoted(table)})").fetchall()
            for _, _, parent, column, key, on_update, on_delete, _ in keys:
                if parent.lower() == table.lower():
                    self._may_cause_own_actions.add(table.lower())
                self.children.add(table.lower())
                if on_delete == "CASCADE":
                    self._actions.add((sqlite3.SQLITE_DELETE, table.lower(), ""))
                if on_delete.startswith("SET") or on_update.startswith(("SET", "CASCADE")):
                    self._actions.add((sqlite3.SQLITE_UPDATE, table.lower(), column.lower()))
                self._add_causes(connection, table.lower(), parent, key, on_update, on_delete)

    def _add_causes(
        self, connection: sqlite3.Connection, child: str, parent: str, key: str | None, on_update: str, on_delete: str
    ) -> None:
        if on_delete.startswith(("SET", "CASCADE")):
            action = sqlite3.SQLITE_DELETE if on_delete == "CASCADE" else sqlite3.SQLITE_UPDATE
            self._causes.add(((sqlite3.SQLITE_DELETE, parent.lower(), ""), action, child))
        if on_update.startswith(("SET", "CASCADE")):
            columns = [key] if key else _primary_key(connection, parent)
            for column in (*columns, "rowid"):
                self._causes.add(
                    ((sqlite3.SQLITE_UPDATE, parent.lower(), column.lower()), sqlite3.SQLITE_UPDATE, child)
                )

    def is_action(self, write: _Write, own: OwnWrite) -> bool:
        """Whether a write outside of a named trigger is certainly an action."""
        return write in self._actions and write[:2] != own[:2]

    def may_hide_action(self, write: _Write, own: OwnWrite) -> bool:
        """Whether a write may run an action that looks like the statement's own write."""
        if own.deletes_all:  # the action can only delete rows that the statement would delete
            return False
        may_replace = (own.replaces or self._schema_replaces) and write[:2] == own[:2]
        return (write, *own[:2]) in self._causes or (may_replace and self.may_be_action(*write, own.table))

    def may_be_action(self, action: int, table: str, column: str, target: str) -> bool:
        """`target` is the table that the statement names, if the rules exempt that.

        An action can write to it only after a write to its parent. Without a trigger, that takes an
        action on another table, which is refused.
        """
        is_exempt = table == target and table not in self._may_cause_own_actions
        return not is_exempt and (action, table, column) in self._actions

    def check(self, connection: sqlite3.Connection) -> None:
        """Raise `IntegrityError` for a violated key, which would fail the next checkpoint."""
        if self.is_deferred:
            for table in _tables(connection):
                cursor = connection.execute(f"PRAGMA foreign_key_check({quoted(table)})")
                is_violated = cursor.fetchone() is not None
                cursor.close()
                if is_violated:
                    raise _violation(f" in table {table}")
            self.reset(connection)
        if self._probe.may_defer and self._probe.has_violations():
            raise _violation("")

    def reset(self, connection: sqlite3.Connection) -> None:
        connection.execute("PRAGMA defer_foreign_keys = OFF")  # it also clears SQLite's count of violations
        self.is_deferred = self.is_off = False


def _tables(connection: sqlite3.Connection) -> list[str]:
    sql = "SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage ORDER BY name"
    return [name for (name,) in connection.execute(sql)]


def _primary_key(connection: sqlite3.Connection, table: str) -> list[str]:
    is_stored = "SELECT 1 FROM main.sqlite_master WHERE type = 'table' AND rootpage AND name = ? COLLATE NOCASE"
    if not connection.execute(is_stored, [table]).fetchall():  # describing a view could fail
        return []
    return [name for _, name, *_, is_key in connection.execute(f"PRAGMA main.table_info({quoted(table)})") if is_key]


def _violation(where: str) -> sqlite3.IntegrityError:
    error = sqlite3.IntegrityError(f"FOREIGN KEY constraint failed{where}")
    error.sqlite_errorcode, error.sqlite_errorname = (
        sqlite3.SQLITE_CONSTRAINT_FOREIGNKEY,
        "SQLITE_CONSTRAINT_FOREIGNKEY",
    )
    return error
