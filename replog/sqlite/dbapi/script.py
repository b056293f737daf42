"""Runs the statements of a script, for `executescript` and `replog sql`."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, Protocol

from replog.sqlite.dbapi.parsing import classify
from replog.sqlite.statements import target_table, without_prefix

_MISSING: Final = "no such table: main."


class ScriptConnection(Protocol):
    @property
    def in_transaction(self) -> bool: ...
    @property
    def _keys_off(self) -> bool: ...
    def commit(self) -> None: ...
    def rollback(self) -> None: ...


class _Located(NamedTuple):
    line: int
    sql: str

    def __str__(self) -> str:
        return f"in line {self.line}: {' '.join(without_prefix(self.sql)[:1000].split())[:80]}"


class Script:
    """The connection must be in autocommit mode. An error gets a note with its statement and line.

    The service checks foreign keys at each commit, even while they are off. A script that loads a
    child row before its parent therefore continues in an *implicit* transaction, until it turns the
    keys on, begins a transaction of its own, or ends.
    """

    def __init__(self, connection: ScriptConnection, execute: Callable[[str], object]) -> None:
        self._connection, self._execute = connection, execute
        self._implicit: _Located | None = None
        """The statement that has begun the implicit transaction."""
        self._drops: list[_Located] = []
        """The `DROP TABLE` statements that are held back, since more of them may follow."""

    def run(self, statements: Iterable[str]) -> None:
        line = 1
        try:
            for sql in statements:
                if text := without_prefix(sql):
                    self._run(_Located(line + sql.count("\n", 0, len(sql) - len(text)), sql))
                line += sql.count("\n")
            self._finish_drops()
            self._commit_implicit()
        finally:
            if self._implicit:
                self._connection.rollback()

    def _run(self, statement: _Located) -> None:
        kind, _ = classify(statement.sql)
        if kind != "drop_table":
            self._finish_drops()
        if kind in ("begin", "commit", "rollback", "savepoint") or not self._connection._keys_off:
            self._commit_implicit()
        try:
            self._execute_deferring_keys(statement)
        except sqlite3.Error as error:
            # SQLite cannot drop a table whose child has already lost another parent. That works
            # again once the script has dropped the child.
            missing = str(error).removeprefix(_MISSING).lower()
            if kind == "drop_table" and str(error).startswith(_MISSING) and missing != target_table(statement.sql):
                self._drops.append(statement)
                return
            self._note(error, statement)
            raise

    def _execute_deferring_keys(self, statement: _Located) -> None:
        connection = self._connection
        try:
            self._execute(statement.sql)
        except sqlite3.IntegrityError as error:
            if connection.in_transaction or not connection._keys_off or "FOREIGN KEY" not in str(error):
                raise
            self._execute("BEGIN")
            self._implicit = statement
            self._execute(statement.sql)

    def _finish_drops(self) -> None:
        while self._drops:
            statement = self._drops.pop()
            try:
                self._execute_deferring_keys(statement)
            except sqlite3.Error as error:
                self._note(error, statement)
                raise

    def _commit_implicit(self) -> None:
        if self._implicit:
            try:
                self._connection.commit()
            except sqlite3.Error as error:
                error.add_note(f"at the commit of the statements that begin {self._implicit}")
                raise
            self._implicit = None

    def _note(self, error: sqlite3.Error, statement: _Located) -> None:
        undone = f" (the statements from line {self._implicit.line} on were rolled back)" if self._implicit else ""
        error.add_note(f"{statement}{undone}")
