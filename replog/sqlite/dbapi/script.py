"""Runs the statements of a script, for `executescript` and `replog sql`.

Scripts for SQLite expect foreign keys to be off, which is its default. The service has them on
by default. Even while they are off, cluster versions before 12 check them, and those before 13
cannot write to a table whose parent is missing. Unless the connection itself has turned the keys
on, a script gets around this:

- While its commit would fail, the script continues in an *implicit* transaction. Its own
  transactions become savepoints in that one.
- If a write lacks a parent table or its unique index, the statement that creates it runs early.
"""

from __future__ import annotations

import re
import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from itertools import count, islice
from typing import Any, Final, NamedTuple, Protocol

from replog.sqlite.dbapi import dumps
from replog.sqlite.dbapi.parsing import classify
from replog.sqlite.dbapi.settings import ConnectionSettings
from replog.sqlite.statements import lazy_tokens, name_in, target_table, without_prefix
from replog.sqlite.virtual_tables import Definition

_MISSING: Final = "no such table: main."
_MISMATCH: Final = re.compile(r'foreign key mismatch - ".*" referencing "(.*)"')
_SAVEPOINT: Final = "_replog_script"


class ScriptConnection(Protocol):
    _settings: ConnectionSettings

    @property
    def in_transaction(self) -> bool: ...
    def execute(self, sql: str, parameters: Any = (), /) -> Iterator[Any]: ...
    def _running_script(self) -> AbstractContextManager[None]: ...
    def commit(self) -> None: ...
    def rollback(self) -> None: ...


class _Located(NamedTuple):
    line: int
    sql: str

    def __str__(self) -> str:
        return f"in line {self.line}: {' '.join(without_prefix(self.sql)[:1000].split())[:80]}"


def with_line_numbers(statements: Iterable[str]) -> Iterator[_Located]:
    line = 1
    for sql in statements:
        if text := without_prefix(sql):
            yield _Located(line + sql.count("\n", 0, len(sql) - len(text)), sql)
        line += sql.count("\n")


def _created(sql: str) -> tuple[str, str]:
    """`table` or `index` if the statement creates one for a foreign key, and the table's name."""
    words = lazy_tokens(sql)
    if next(words, "") != "create":
        return "", ""
    match [*islice(words, 12)]:
        case ["table", "if", "not", "exists", *rest] | ["table", *rest] if "as" not in rest[1:4:2]:
            return "table", name_in(rest)
        case ["unique", "index", *rest] if "on" in rest:
            return "index", name_in(rest[rest.index("on") + 1 :])
    return "", ""


class Script:
    """Outside of a transaction, each statement commits. An error's note names its line."""

    def __init__(self, connection: ScriptConnection, execute: Callable[[str], object]) -> None:
        """`execute` runs the script's own statements, and may print their rows."""
        self._connection, self._execute = connection, execute
        self._unread: Iterator[_Located] = iter(())
        self._ahead: deque[_Located] = deque()
        """The statements that were read, but have not run."""
        self._implicit: _Located | None = None
        """The statement that has begun the implicit transaction."""
        self._is_nested = False
        """The script's own transaction is open, as a savepoint."""
        self._is_deferring = False
        """The open transaction has deferred the keys, which are on."""
        self._orphans_before = 0
        """The database had this many when the script deferred the keys."""
        self._drops: list[_Located] = []
        """The `DROP TABLE` statements that are held back, since more of them may follow."""
        self._virtual_tables: list[tuple[_Located, Definition]] = []
        """The virtual tables of a dump, which are created once their shadow tables are complete."""

    def run(self, statements: Iterable[str]) -> None:
        self._unread = with_line_numbers(statements)
        with self._connection._running_script():
            self._run_all()

    def _run_all(self) -> None:
        try:
            while self._has_ahead(0):
                self._run(self._ahead.popleft())
            self._finish_drops()
            self._create_virtual_tables()
            if self._is_nested:  # it has no COMMIT
                self._execute(f"ROLLBACK TO {_SAVEPOINT}")
            self._commit_implicit()
        finally:
            if self._implicit:
                self._connection.rollback()

    def _has_ahead(self, position: int) -> bool:
        self._ahead.extend(islice(self._unread, position >= len(self._ahead)))
        return position < len(self._ahead)

    def _run(self, statement: _Located) -> None:
        kind, _ = classify(statement.sql)
        if kind != "drop_table":
            self._finish_drops()
        if self._connection._settings.requires_keys and not self._is_nested:
            self._commit_implicit()
        if table := dumps.virtual_table_in(statement.sql):
            self._virtual_tables.append((statement, table))
        elif kind in ("begin", "commit", "rollback"):
            self._create_virtual_tables()
            self._control(kind, statement)
        elif not dumps.prepares_schema(statement.sql):
            with self._noting(statement):
                try:
                    self._execute_despite_keys(statement)
                except sqlite3.Error as error:
                    # SQLite cannot drop a table whose child has already lost another parent. That
                    # works again once the script has dropped the child.
                    if kind != "drop_table" or _missing_table(error) in ("", target_table(statement.sql)):
                        raise
                    self._drops.append(statement)

    def _control(self, kind: str, statement: _Located) -> None:
        if self._implicit and not self._is_nested and not (kind == "begin" and self._has_violations()):
            self._commit_implicit()
        with self._noting(statement):
            if self._is_nested and kind != "begin":
                if kind == "rollback":
                    self._execute(f"ROLLBACK TO {_SAVEPOINT}")
                self._execute(f"RELEASE {_SAVEPOINT}")
                self._is_nested = self._is_deferring = False
            elif self._implicit and not self._is_nested:
                self._execute(f"SAVEPOINT {_SAVEPOINT}")
                self._is_nested = True
            elif kind == "commit" and self._may_repair_keys():
                self._implicit = statement
            else:
                self._execute(statement.sql)
                self._is_deferring = False

    def _may_repair_keys(self) -> bool:
        """Whether the open transaction violates a key, and later statements follow."""
        is_lenient = self._is_deferring or self._connection._settings.keys_off
        return is_lenient and self._connection.in_transaction and self._has_violations() and self._has_ahead(0)

    def _has_violations(self) -> bool:
        if self._connection._settings.keys_off:
            return False
        count = self._count_orphans(self._orphans_before + 1)
        return count is None or count > self._orphans_before

    def _count_orphans(self, count_max: int | None = None) -> int | None:
        try:
            return sum(1 for _ in islice(self._connection.execute("PRAGMA foreign_key_check"), count_max))
        except sqlite3.OperationalError:  # a parent may still lack its index; the commit decides
            return None

    def _execute_despite_keys(self, statement: _Located) -> None:
        has_deferred = False
        created: set[_Located] = set()
        while True:
            try:
                self._execute(statement.sql)
            except sqlite3.Error as error:
                if self._connection._settings.requires_keys:
                    raise
                if isinstance(error, sqlite3.IntegrityError) and "FOREIGN KEY" in str(error):
                    if has_deferred or not self._has_ahead(0):
                        raise
                    has_deferred = True
                    self._defer_keys(statement)
                elif (definition := self._take_definition(statement, error)) and definition not in created:
                    created.add(definition)
                    self._execute(definition.sql)
                else:
                    raise
            else:
                return

    def _defer_keys(self, statement: _Located) -> None:
        if not self._connection.in_transaction:
            self._execute("BEGIN")
            self._implicit = statement
        if not self._connection._settings.keys_off:
            if self._implicit in (None, statement):
                self._orphans_before = self._count_orphans() or 0
            self._execute("PRAGMA defer_foreign_keys = ON")
            self._is_deferring = True

    def _take_definition(self, statement: _Located, error: sqlite3.Error) -> _Located | None:
        """The later statement that creates what a foreign key lacks, according to `error`."""
        mismatch = _MISMATCH.fullmatch(str(error))
        wanted = ("index", mismatch[1].lower()) if mismatch else ("table", _missing_table(error))
        if not wanted[1] or classify(statement.sql)[0] != "write":
            return None
        is_dropped = False
        for position in count():
            if not self._has_ahead(position):
                break
            later = self._ahead[position]
            if _created(later.sql) == wanted:
                if not is_dropped:  # otherwise it must run again
                    del self._ahead[position]
                return later
            is_dropped |= next(lazy_tokens(later.sql)) == "drop" and target_table(later.sql) == wanted[1]
        return None

    def _finish_drops(self) -> None:
        while self._drops:
            with self._noting(statement := self._drops.pop()):
                self._execute_despite_keys(statement)

    def _create_virtual_tables(self) -> None:
        tables, self._virtual_tables = self._virtual_tables, []
        for statement, table in tables:
            with self._noting(statement):
                for sql in dumps.create_over_shadows(table, self._connection.execute):
                    self._execute(sql)

    def _commit_implicit(self) -> None:
        if self._implicit:
            try:
                self._connection.commit()
            except sqlite3.Error as error:
                error.add_note(f"at the commit that was postponed {self._implicit}")
                raise
            self._implicit, self._is_deferring = None, False

    @contextmanager
    def _noting(self, statement: _Located) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            undone = f" (nothing was committed from line {self._implicit.line} on)" if self._implicit else ""
            error.add_note(f"{statement}{undone}")
            raise


def _missing_table(error: sqlite3.Error) -> str:
    """SQLite adds `main.` to the name of a table that a foreign key or a trigger needs."""
    return str(error).removeprefix(_MISSING).lower() if str(error).startswith(_MISSING) else ""
