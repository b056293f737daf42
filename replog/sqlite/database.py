"""The application's view of the database. It refuses SQL that would let replicas diverge.

Three mechanisms are needed. Replaced SQL functions also catch calls in defaults, triggers and
views, and arguments that are bound at run time. The authorizer sees what a statement does when it
is compiled. A scan of the keywords finds what neither of them reports.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from itertools import chain
from operator import length_hint
from typing import Any, Final, NoReturn

from replog.cluster_version import VERSION_2, VERSION_6
from replog.sqlite.budget import RESULT_BYTES_MAX, STATEMENT_STEPS, Budget
from replog.sqlite.failures import Aborted, depends_on_machine, suggests_corruption
from replog.sqlite.functions import DATE_FUNCTIONS, OF_CONNECTION, USE_ENTRY_TIME, VOLATILE, reads_clock
from replog.sqlite.index_settings import IndexSettings
from replog.sqlite.rowids import TOO_LARGE, guard_rowids, unguard_rowids

RECORD_TABLE: Final = "_replog_checkpoint"
Parameters = Sequence[Any] | Mapping[str, Any]

_ROW_BYTES: Final = 80
_VALUE_BYTES: Final = 16
"""Roughly what a row and a value take in memory, beyond their contents."""
_READS: Final = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}
_WRITES: Final = {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE}
_RTREE_SUFFIXES: Final = ("_node", "_parent", "_rowid")
_SCHEMA_PRAGMAS: Final = {"table_info", "table_xinfo", "index_list", "index_info", "index_xinfo", "foreign_key_list"}
_INTERNAL_PRAGMAS: Final = {"data_version", "page_size"}
"""Full-text and R*Tree indexes read these."""
_PHYSICAL_TABLES: Final = {RECORD_TABLE, "dbstat", "sqlite_dbpage", "sqlite_stmt", "sqlite_memstat"}
_TRANSACTIONS: Final = "each command is one transaction; raise an exception to roll it back"
_ACTIONS: Final = {
    sqlite3.SQLITE_TRANSACTION: f"transaction control: {_TRANSACTIONS}",
    sqlite3.SQLITE_SAVEPOINT: f"transaction control: {_TRANSACTIONS}",
    sqlite3.SQLITE_ATTACH: "ATTACH: other databases are not replicated",
    sqlite3.SQLITE_DETACH: "DETACH: other databases are not replicated",
    sqlite3.SQLITE_ANALYZE: "ANALYZE: a restarted node could choose another query plan",
}
_CREATES: Final = {
    getattr(sqlite3, f"SQLITE_CREATE_{temporary}{kind}")
    for temporary in ("", "TEMP_")
    for kind in ("TABLE", "INDEX", "TRIGGER", "VIEW")
} | {sqlite3.SQLITE_CREATE_VTABLE}
_NOT_KEYWORDS: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)
_KEYWORDS: Final = (
    # These two would abort the transaction that holds all commands since the last checkpoint.
    (r"(?:^[\s;]*|\b(?:OR|CONFLICT)\s+|\bRAISE\s*\(\s*)ROLLBACK\b", f"ROLLBACK: use ABORT; {_TRANSACTIONS}"),
    (r"\bINITIALLY\s+DEFERRED\b", "a deferred foreign key: use an immediate one"),
    (r"^[\s;]*VACUUM\b", "VACUUM: it cannot run in a transaction"),
    (r"^[\s;]*EXPLAIN\b", "EXPLAIN in a command: its output depends on the SQLite version"),
    (r"(?:^[\s;]*PRAGMA\s+(?:\w+\s*\.\s*)?|\bpragma_)(?:data_version|page_size)\b", "this node-local PRAGMA"),
)


class RefusedSQL(sqlite3.ProgrammingError):
    """The statement could make replicas diverge, or would write in a query. It had no effect."""


class Rows(list[Any]):
    """All rows of a statement's result, as tuples."""

    rowcount = -1
    """The number of rows that an INSERT, UPDATE or DELETE has changed."""

    def fetchone(self) -> Any:
        """Remove and return the first row, or return `None` if there is none."""
        return self.pop(0) if self else None

    def fetchall(self) -> list[Any]:
        """The rows as a plain list."""
        return list(self)


def _fetch(cursor: sqlite3.Cursor, bytes_max: float) -> Rows:
    """All rows, unless they would exhaust the node's memory."""
    rows, size, count = Rows(), 0, 2
    while True:
        rows += (some := cursor.fetchmany(count))
        if len(some) < count:
            return rows
        sample = some[:: 1 if count < 256 else 7]  # measuring every small row would cost a fifth more
        lengths = sum(map(length_hint, chain.from_iterable(sample)))
        added = count * (lengths // len(sample) + _ROW_BYTES + _VALUE_BYTES * len(some[0]))
        size += added
        if size > bytes_max:
            raise sqlite3.DataError(f"the result exceeds {bytes_max:,} bytes; read it in parts, with LIMIT")
        count = min(2 * count, 256) if added < 1 << 20 else max(count // 2, 1)


@lru_cache(maxsize=256)
def _screen(sql: str, cluster_version: int) -> str:
    """The keyword before `TABLE` if a command creates, alters or drops one. Raises `RefusedSQL`."""
    words = _NOT_KEYWORDS.sub(" ", sql)
    if cluster_version >= VERSION_6:
        words = words.replace("\ufeff", " ")  # as SQLite reads it
    for pattern, reason in _KEYWORDS:
        if re.search(pattern, words, re.IGNORECASE):
            raise RefusedSQL(f"refused {reason}")
    found = re.match(r"[\s;]*(?:CREATE\s+)?(CREATE|VIRTUAL|ALTER|DROP)\s+TABLE\b", words, re.IGNORECASE)
    if found and cluster_version >= VERSION_6 and re.search(rf"(?is)\bREFERENCES\b.*\b{RECORD_TABLE}\b", sql):
        raise RefusedSQL(f"refused a reference to {RECORD_TABLE}: it would block checkpoints")
    return found[1].upper() if found else ""


def _has_keyword(sql: str, pattern: str) -> bool:
    return re.search(pattern, _NOT_KEYWORDS.sub(" ", sql), re.IGNORECASE) is not None


class Database:
    """Runs SQL for a command or a query. Use it only in the call that it was passed to."""

    def __init__(self, connection: sqlite3.Connection, path: str, is_cancelled: Callable[[], bool] = bool) -> None:
        self._is_cancelled = is_cancelled
        self._query_bytes_max: float = RESULT_BYTES_MAX
        self._connection = connection
        self._path = path
        self._mode = ""
        """`command` or `query` while the application is called."""
        self._sql = ""
        """The application's current statement. SQLite may compile others on its behalf."""
        self._refusal = ""
        self._failure: Aborted | None = None
        """Kept, because the application may catch it."""
        self._budget = Budget()
        """That of the current command, and otherwise unlimited."""
        self._cluster_version = VERSION_2
        self._settings = IndexSettings()
        self._plain = sqlite3.connect(":memory:")
        """It still has the built-in functions."""
        connection.set_authorizer(self._authorize)
        for name in (*VOLATILE, *OF_CONNECTION):
            connection.create_function(name, -1, partial(self._volatile, name))
        for name in DATE_FUNCTIONS:
            connection.create_function(name, -1, partial(self._date, name), deterministic=True)

    def execute(self, sql: str, parameters: Parameters = ()) -> Rows:
        """Run one statement, and return all of its rows.

        Raises `RefusedSQL`, or another `sqlite3.Error` such as `IntegrityError`.
        """
        return self._run(sqlite3.Cursor.execute, sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters]) -> Rows:
        """Run an INSERT, UPDATE or DELETE once for each item of `parameters`."""
        return self._run(sqlite3.Cursor.executemany, sql, parameters)

    def executescript(self, script: str) -> None:
        """Run several statements that are separated by semicolons."""
        statement = ""
        for piece in script.split(";"):
            statement += piece + ";"
            if sqlite3.complete_statement(statement):
                self.execute(statement)
                statement = ""
        if statement:
            self.execute(statement)

    def allow_steps(self, steps: int) -> None:
        """Raise this command's limit to `steps` instructions of SQLite's virtual machine.

        Call it before the first statement, with the same value on every node.
        """
        if self._mode != "command" or self._budget.steps:
            raise sqlite3.ProgrammingError("allow_steps must precede the first statement of a command")
        self._budget.allowed = max(self._budget.allowed, steps)

    def _run(self, run: Any, sql: str, parameters: object) -> Rows:
        budget = self._budget
        budget.steps += STATEMENT_STEPS
        is_cancelled = self._is_cancelled()  # short statements never reach the progress handler
        if budget.must_stop or (is_cancelled and self._mode == "command"):
            self._abort(sqlite3.OperationalError("interrupted"))
        if self._failure is not None:
            raise self._failure
        if not self._mode:
            raise RefusedSQL("the database was used outside of a command or query")
        if is_cancelled:
            raise sqlite3.OperationalError("interrupted")
        self._sql, self._refusal = sql, ""
        change = _screen(sql, self._cluster_version) if self._mode == "command" else ""
        if change in ("ALTER", "VIRTUAL"):  # the triggers must be those that a restart would create
            self._internally(unguard_rowids)
        cursor = self._connection.cursor()
        try:
            # The authorizer does not see a cached statement again, so its text has the mode.
            run(cursor, f"/* {self._mode if budget.rows is None else 'exact'} */ {sql}", parameters)
            is_limited = cursor.description and (self._mode == "query" or self._cluster_version >= VERSION_6)
            bytes_max = self._query_bytes_max if self._mode == "query" else RESULT_BYTES_MAX
            rows = _fetch(cursor, bytes_max) if is_limited else Rows(cursor.fetchall())
            rows.rowcount = cursor.rowcount
        except (sqlite3.Error, MemoryError) as error:
            self._check(error)
            if self._refusal or str(error) == TOO_LARGE:
                raise RefusedSQL(f"refused {self._refusal or TOO_LARGE}") from None
            raise
        finally:
            cursor.close()  # a statement left active by a failed fetch would block savepoints, commits and DROP
            if change and self._failure is None:
                self._internally(self._guard_rowids)
            if self._settings.written and self._mode == "command" and self._failure is None:
                self._internally(self._settings.after_statement)
        return rows

    def _check(self, error: Exception) -> None:
        """Raise `Aborted` if the transaction cannot continue after `error`."""
        if self._mode == "command" and getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT:
            self._abort(error)  # only the budget decides whether that is its result
        if suggests_corruption(error) or depends_on_machine(error) or not self._connection.in_transaction:
            self._abort(error)

    def _abort(self, error: Exception) -> NoReturn:
        self._failure = self._failure or Aborted(self._path, error)
        raise self._failure from error

    def _guard_rowids(self, connection: sqlite3.Connection) -> None:
        guard_rowids(connection, all_sequences=self._cluster_version >= VERSION_6)

    def _internally(self, work: Callable[[sqlite3.Connection], None]) -> None:
        """Run statements that the authorizer would refuse the application."""
        mode, self._mode = self._mode, ""
        try:
            work(self._connection)
        except (sqlite3.Error, MemoryError) as error:
            self._check(error)
            raise
        finally:
            self._mode = mode

    def _authorize(self, action: int, first: str | None, second: str | None, database: str | None, _: object) -> int:
        reason = self._objection(action, (first or "").lower(), (second or "").lower(), database) if self._mode else ""
        if not reason:
            if action in _WRITES:
                self._settings.compiling_write(first or "")
            return sqlite3.SQLITE_OK
        self._refusal = self._refusal or reason
        return sqlite3.SQLITE_DENY

    def _objection(self, action: int, first: str, second: str, database: str | None) -> str:
        if action in _ACTIONS:
            return _ACTIONS[action]
        if action == sqlite3.SQLITE_PRAGMA:
            is_allowed = first in _SCHEMA_PRAGMAS or (first in _INTERNAL_PRAGMAS and not second)
            if first == "quick_check":  # ADD COLUMN uses it to check a new constraint
                is_allowed = _has_keyword(self._sql, r"^[\s;]*ALTER\b")
            return "" if is_allowed else f"PRAGMA {first}: it is local to a node"
        if self._mode == "query":
            # SQLite compiles an update of its schema when it first opens a virtual table.
            is_internal = action == sqlite3.SQLITE_UPDATE and first == "sqlite_master"
            if action in _WRITES and first.endswith(_RTREE_SUFFIXES):  # and an R*Tree compiles its writes
                is_internal = not _has_keyword(self._sql, r"\b(?:INTO|UPDATE|DELETE|DROP)\b")
            return "" if action in _READS or is_internal else "a write in a query: use a command"
        # `CREATE TRIGGER temp.name` shows its database only in the insert into the schema.
        if database == "temp" and (action in _CREATES or action == sqlite3.SQLITE_INSERT):
            return "a temporary table, view or trigger: it would not survive a restart"
        # SQLite does these on behalf of ALTER TABLE and DROP TABLE.
        sets_rowid = first == "sqlite_sequence" and action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE)
        is_guard = action == sqlite3.SQLITE_DROP_TEMP_TRIGGER
        if (sets_rowid or is_guard) and not _has_keyword(self._sql, r"^[\s;]*(?:ALTER|DROP)\s+TABLE\b"):
            return f"a change of {first}: it keeps the rowids in range"
        if first in _PHYSICAL_TABLES or (action != sqlite3.SQLITE_READ and second in _PHYSICAL_TABLES):
            return f"the table {first if first in _PHYSICAL_TABLES else second}: it differs between nodes"
        return ""

    def _volatile(self, name: str, *arguments: object) -> Any:
        if name in OF_CONNECTION:
            self._refuse(f"{name}(): it changes at a restart; use RETURNING or rowcount")
        if self._mode != "query":
            self._refuse(f"{name}, which is not deterministic: {VOLATILE[name]}")
        return self._built_in(name, arguments)

    def _date(self, name: str, *arguments: object) -> Any:
        if self._mode != "query" and reads_clock(name, arguments):
            self._refuse(f"{name}() of the local clock or time zone, which is not deterministic: {USE_ENTRY_TIME}")
        return self._built_in(name, arguments)

    def _refuse(self, reason: str) -> None:
        self._refusal = reason  # sqlite3 replaces the exception by one without a message
        raise RefusedSQL(reason)

    def _built_in(self, name: str, arguments: Sequence[object]) -> Any:
        return self._plain.execute(f'SELECT "{name}"({",".join("?" * len(arguments))})', arguments).fetchone()[0]
