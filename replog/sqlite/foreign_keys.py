"""Deferred and disabled foreign keys, for one command.

SQLite checks deferred keys at a commit, and ignores `PRAGMA foreign_keys` in a transaction. A
command is only a savepoint, so both are emulated. While keys are *off*, they are deferred, and
`DROP TABLE` finds no child rows.

An *orphan* is a row that lacks its parent. Before cluster version 12 no command may leave one. From
then on, a command keeps those that it makes while keys are off, and otherwise must not add any.
SQLite's counts of violations are zero between commands in either case. So a checkpoint can always
commit, and no result depends on when a node has last committed.

SQLite compiles an action such as `ON DELETE CASCADE` as a trigger without a name. The authorizer
sees the action's write, and next a read for its `WHERE`. From cluster version 11 on that read gives
NULL while keys are off, so the action finds no rows. Earlier versions refuse the statement.

An action on the statement's own table can look like the statement's own write. Their order alone
cannot tell them apart, because SQLite may compile a statement again at any time. Such an action is
prevented by refusing the write to its parent. From cluster version 12 on, a `DELETE` is instead
compiled once in advance, which shows after how many deletes the next compilation begins. From
version 13 on, `replog.sqlite.hidden_keys` runs the statements that this emulation cannot.
"""

from __future__ import annotations

import math
import sqlite3
from contextlib import closing
from typing import Final, NamedTuple

from replog.sqlite.catalog import SchemaInfo, compile_error
from replog.sqlite.probe import Probe
from replog.sqlite.rowids import quoted
from replog.sqlite.statements import has_keyword

KEY_PRAGMAS: Final = ("foreign_keys", "defer_foreign_keys")
BOOLEANS: Final = dict.fromkeys(("1", "on", "yes", "true"), True) | dict.fromkeys(("0", "off", "no", "false"), False)
ORPHANS_PRAGMA: Final = "replog_keeps_orphans"
"""A driver of 0.18.0 tests with it whether orphans are kept. SQLite ignores it."""
REPLACES: Final = r"\bREPLACE\b(?!\s*\()"
"""The resolution of a conflict, which deletes rows without asking the authorizer."""
MISMATCH: Final = "foreign key mismatch"
KEY_ERRORS: Final = (MISMATCH, "no such table: main.")
"""The errors for a parent key that is not unique, and for a parent table that is missing."""
_Write = tuple[int, str, str]
"""The authorizer's action, a table, and the column of an update."""


class OwnWrite(NamedTuple):
    """What a statement itself may delete or update, apart from its triggers and actions."""

    action: int
    table: str
    deletes_all: bool
    replaces: bool
    period: float = 0
    """The deletes from `table` in one compilation, of which the first is its own. 0 if unknown."""


class ForeignKeys:
    """The methods that take the connection run SQL."""

    def __init__(self, probe: Probe) -> None:
        self._probe = probe
        self.is_deferred = False
        """All keys are, until the command ends."""
        self.is_off = False
        self.checks_while_off = False
        """Keys that are off are still checked. This is set for `DROP TABLE`."""
        self._orphans_max: dict[str, float] | None = None
        """The orphans that each table had when the check began. None if they are not checked."""
        self.children: set[str] = set()
        """While keys are off: the tables that have one, in lower case."""
        self._actions: set[_Write] = set()
        """The writes of all actions, as the authorizer sees them."""
        self._may_cause_own_actions: set[str] = set()
        """The tables that reference themselves or have a trigger."""
        self._causes: set[tuple[_Write, int, str]] = set()
        """Each write to a parent, with the kind and the table of an action that it runs."""
        self._schema_replaces = False
        self._schema: SchemaInfo | None = None
        """The schema in which these were found, if it is known."""
        self.lookalikes = 0
        """The writes seen so far that are the statement's own, or actions that look the same."""
        self.are_hidden = False
        """SQLite knows no keys during the current statement, so nothing is emulated."""
        self.hinder: dict[str, bool] = {}
        """Whether a statement needs hidden keys, for those that were compiled to find out."""
        self._lacks_parent = False
        self._has_mismatch: bool | None = None
        """Whether a parent key is not unique. It is None until a statement needs to know."""

    def apply_pragma(
        self, pragma: str, value: str, schema: SchemaInfo | None, connection: sqlite3.Connection, *, keeps_orphans: bool
    ) -> None:
        is_on, is_switch = BOOLEANS[value], pragma == "foreign_keys"
        if is_on != is_switch and not self.is_deferred:
            # Versions of SQLite differ in how they count across this change.
            self.check(connection, keeps_orphans=keeps_orphans)
            connection.execute("PRAGMA defer_foreign_keys = ON")
            self.is_deferred = True
        if is_switch:
            self.is_off = not is_on
            # Logs before version 12 need the search, which affects the cached statements and steps.
            self.find_actions(connection, schema if keeps_orphans else None)
        if keeps_orphans and self.is_off and not self.checks_while_off:
            self._orphans_max = None
        elif self.is_deferred and self._orphans_max is None:
            self._orphans_max = orphans_by_table(connection) if keeps_orphans else {}

    def find_actions(self, connection: sqlite3.Connection, schema: SchemaInfo | None = None) -> None:
        """Called after each change of a table, and a new trigger. It searches a `schema` once."""
        if not self.is_off:
            return
        connection.execute("PRAGMA defer_foreign_keys = ON")  # cached statements are authorized again
        if schema is not None and schema is self._schema:
            return
        self._schema = None
        self._actions.clear()
        self.children.clear()
        self._causes.clear()
        self.hinder.clear()
        self._lacks_parent, self._has_mismatch = False, None
        definitions = connection.execute("SELECT sql FROM main.sqlite_master WHERE sql LIKE '%REPLACE%'").fetchall()
        self._schema_replaces = any(has_keyword(sql, REPLACES) for (sql,) in definitions)
        triggers = connection.execute("SELECT tbl_name FROM main.sqlite_master WHERE type = 'trigger'")
        self._may_cause_own_actions = {table.lower() for (table,) in triggers}
        tables = _tables(connection)
        names = {table.lower() for table in tables}
        for table in tables:
            keys = connection.execute(f"PRAGMA foreign_key_list({quoted(table)})").fetchall()
            for _, _, parent, column, key, on_update, on_delete, _ in keys:
                self._lacks_parent |= parent.lower() not in names
                if parent.lower() == table.lower():
                    self._may_cause_own_actions.add(table.lower())
                self.children.add(table.lower())
                if on_delete == "CASCADE":
                    self._actions.add((sqlite3.SQLITE_DELETE, table.lower(), ""))
                if on_delete.startswith("SET") or on_update.startswith(("SET", "CASCADE")):
                    self._actions.add((sqlite3.SQLITE_UPDATE, table.lower(), column.lower()))
                self._add_causes(connection, table.lower(), parent, key, on_update, on_delete)
        self._schema = schema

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

    def may_hinder(self, own: OwnWrite | None, connection: sqlite3.Connection) -> bool:
        """Whether a key may keep a write from running, although keys are off."""
        if self._has_mismatch is None:
            self._has_mismatch = bool(self.children and compile_error(connection, "PRAGMA main.foreign_key_check"))
        if self._lacks_parent or self._has_mismatch:
            return True
        is_update = own is not None and own.action == sqlite3.SQLITE_UPDATE and own.table in self._may_cause_own_actions
        return is_update and bool(self._actions)

    def is_action(self, write: _Write, own: OwnWrite) -> bool:
        """Whether a write outside of a named trigger is certainly an action. This counts it."""
        if write not in self._actions:
            return False
        if write[:2] != own[:2]:
            return True
        self.lookalikes += 1
        return bool(own.period and (self.lookalikes - 1) % own.period)

    def may_cascade_to(self, own: OwnWrite) -> bool:
        """Whether it is a `DELETE` from a table from which an action deletes too."""
        return self.is_off and own.action == sqlite3.SQLITE_DELETE and (own.action, own.table, "") in self._actions

    def may_hide_action(self, write: _Write, own: OwnWrite) -> bool:
        """Whether a write may run an action that looks like the statement's own write."""
        if own.period:
            return False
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

    def check(self, connection: sqlite3.Connection, *, keeps_orphans: bool) -> None:
        """Raise `IntegrityError` for a violation of the command's own."""
        if self.is_deferred:
            if self._orphans_max is not None:
                _check_orphans(connection, self._orphans_max)
            self.reset(connection)
        if self._probe.may_defer and self._probe.has_violations():
            if keeps_orphans:
                self._probe.clear_negative_count()
            if not keeps_orphans or self._probe.has_violations():
                raise _violation("")

    def reset(self, connection: sqlite3.Connection) -> None:
        connection.execute("PRAGMA defer_foreign_keys = OFF")  # it also clears SQLite's count of violations
        self.is_deferred = self.is_off = self.checks_while_off = False
        self._orphans_max = None


def count_orphans(connection: sqlite3.Connection, table: str, count_max: float = math.inf) -> int:
    """A row counts once for each key that it violates."""
    count = 0
    with closing(connection.execute(f"PRAGMA foreign_key_check({quoted(table)})")) as cursor:
        while count < count_max and cursor.fetchone() is not None:
            count += 1
    return count


def orphans_by_table(connection: sqlite3.Connection) -> dict[str, float]:
    """A table whose parent key is not unique cannot be checked, so it gets no limit."""
    counts: dict[str, float] = {}
    for table in _tables(connection):
        try:
            counts[table] = count_orphans(connection, table)
        except sqlite3.OperationalError as error:
            if not str(error).startswith(MISMATCH):
                raise
            counts[table] = math.inf
    return counts


def _check_orphans(connection: sqlite3.Connection, before: dict[str, float]) -> None:
    """Raise if a table has gained orphans. A new name may be that of a table that was renamed."""
    tables = _tables(connection)
    renamed = sum(before[table] for table in before.keys() - tables)
    for table in tables:
        allowed = before.get(table, renamed)
        if allowed < math.inf and count_orphans(connection, table, allowed + 1) > allowed:
            raise _violation(f" in table {table}")


def is_parent(connection: sqlite3.Connection, parent: str) -> bool:
    """Whether another table has a foreign key to `parent`, which is in lower case."""
    return any(
        target.lower() == parent != table.lower()
        for table in _tables(connection)
        for _, _, target, *_ in connection.execute(f"PRAGMA foreign_key_list({quoted(table)})").fetchall()
    )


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
