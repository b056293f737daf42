"""The application's view of the database. It refuses SQL that would let replicas diverge.

Three mechanisms are needed. Replaced SQL functions also catch calls in defaults, triggers and
views, and arguments that are bound at run time. The authorizer sees what a statement does when it
is compiled. A scan of the keywords finds what neither of them reports.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from functools import lru_cache, partial
from typing import Any, Final

from replog.errors import LocalFailure, StateCorrupt
from replog.sqlite.index_settings import IndexSettings
from replog.sqlite.rowids import TOO_LARGE, guard_rowids, unguard_rowids

RECORD_TABLE: Final = "_replog_checkpoint"
Parameters = Sequence[Any] | Mapping[str, Any]

_CORRUPT: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
_LOCAL: Final = {
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_NOLFS,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_READONLY,
}
_USE_ENTRY_TIME: Final = "pass the time in the command, or use entry.time"
_USE_COMMAND: Final = "pass the value in the command"
_VOLATILE: Final = {
    **dict.fromkeys(("current_date", "current_time", "current_timestamp"), _USE_ENTRY_TIME),
    **dict.fromkeys(("random", "randomblob", "sqlite_version", "sqlite_source_id"), _USE_COMMAND),
    **dict.fromkeys(("sqlite_compileoption_get", "sqlite_compileoption_used"), _USE_COMMAND),
}
_OF_CONNECTION: Final = ("changes", "total_changes", "last_insert_rowid")
_DATE_FUNCTIONS: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
_LOCAL_TIMES: Final = {"now", "localtime", "utc"}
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


def local_failure(error: BaseException, path: str) -> LocalFailure | None:
    """The failure of this node's disk or memory that `error` reports; None for any other error."""
    code = getattr(error, "sqlite_errorcode", 0)
    if code & 0xFF in _CORRUPT and code != sqlite3.SQLITE_CORRUPT_VTAB:  # SQL alone can cause that one
        return StateCorrupt(f"{path}: {error}")
    if code & 0xFF in _LOCAL or isinstance(error, MemoryError):
        return LocalFailure(f"{path}: {str(error) or 'out of memory'}")
    return None


@lru_cache(maxsize=256)
def _refused_keyword(sql: str) -> str:
    words = _NOT_KEYWORDS.sub(" ", sql)
    return next((reason for pattern, reason in _KEYWORDS if re.search(pattern, words, re.IGNORECASE)), "")


@lru_cache(maxsize=256)
def _table_change(sql: str) -> str:
    """The keyword before `TABLE` if the statement creates, alters or drops one; otherwise empty."""
    pattern = r"[\s;]*(?:CREATE\s+)?(CREATE|VIRTUAL|ALTER|DROP)\s+TABLE\b"
    found = re.match(pattern, _NOT_KEYWORDS.sub(" ", sql), re.IGNORECASE)
    return found[1].upper() if found else ""


def _has_keyword(sql: str, pattern: str) -> bool:
    return re.search(pattern, _NOT_KEYWORDS.sub(" ", sql), re.IGNORECASE) is not None


def _reads_clock(name: str, arguments: Sequence[object]) -> bool:
    values = arguments[1:] if name == "strftime" else arguments
    texts = [value.decode("latin-1") if isinstance(value, bytes) else value for value in values]
    words = [text.partition("\0")[0].lower() if isinstance(text, str) else "" for text in texts]
    times = words[: 2 if name == "timediff" else 1]  # as a modifier, `subsec` is harmless
    return not words or not _LOCAL_TIMES.isdisjoint(words) or any(word in ("subsec", "subsecond") for word in times)


class Database:
    """Runs SQL for a command or a query. Use it only in the call that it was passed to."""

    def __init__(self, connection: sqlite3.Connection, path: str) -> None:
        self._connection = connection
        self._path = path
        self._mode = ""
        """`command` or `query` while the application is called."""
        self._sql = ""
        """The application's current statement. SQLite may compile others on its behalf."""
        self._refusal = ""
        self._failure: LocalFailure | None = None
        """Kept, because the application may catch it."""
        self._settings = IndexSettings()
        self._plain = sqlite3.connect(":memory:")
        """It still has the built-in functions."""
        connection.set_authorizer(self._authorize)
        for name in (*_VOLATILE, *_OF_CONNECTION):
            connection.create_function(name, -1, partial(self._volatile, name))
        for name in _DATE_FUNCTIONS:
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

    def _run(self, run: Any, sql: str, parameters: object) -> Rows:
        if self._failure is not None:
            raise self._failure
        if not self._mode:
            raise RefusedSQL("the database was used outside of a command or query")
        reason = _refused_keyword(sql) if self._mode == "command" else ""
        if reason:
            raise RefusedSQL(f"refused {reason}")
        self._sql, self._refusal = sql, ""
        change = _table_change(sql) if self._mode == "command" else ""
        if change in ("ALTER", "VIRTUAL"):  # the triggers must be those that a restart would create
            self._internally(unguard_rowids)
        try:
            # A statement left active by a failed fetch would block savepoints, commits and DROP.
            with closing(self._connection.cursor()) as cursor:
                # The authorizer does not see a cached statement again, so its text has the mode.
                run(cursor, f"/* {self._mode} */ {sql}", parameters)
                rows = Rows(cursor.fetchall())
                rows.rowcount = cursor.rowcount
        except (sqlite3.Error, MemoryError) as error:
            self._failure = local_failure(error, self._path)
            if self._failure is not None:
                raise self._failure from error
            if self._refusal or str(error) == TOO_LARGE:
                raise RefusedSQL(f"refused {self._refusal or TOO_LARGE}") from None
            raise
        finally:
            if change and self._failure is None:
                self._internally(guard_rowids)
            if self._settings.written and self._mode == "command" and self._failure is None:
                self._internally(self._settings.after_statement)
        return rows

    def _internally(self, work: Callable[[sqlite3.Connection], None]) -> None:
        """Run statements that the authorizer would refuse the application."""
        mode, self._mode = self._mode, ""
        try:
            work(self._connection)
        except (sqlite3.Error, MemoryError) as error:
            self._failure = local_failure(error, self._path)
            raise self._failure or error from None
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
        if name in _OF_CONNECTION:
            self._refuse(f"{name}(): it changes at a restart; use RETURNING or rowcount")
        if self._mode != "query":
            self._refuse(f"{name}, which is not deterministic: {_VOLATILE[name]}")
        return self._built_in(name, arguments)

    def _date(self, name: str, *arguments: object) -> Any:
        if self._mode != "query" and _reads_clock(name, arguments):
            self._refuse(f"{name}() of the local clock or time zone, which is not deterministic: {_USE_ENTRY_TIME}")
        return self._built_in(name, arguments)

    def _refuse(self, reason: str) -> None:
        self._refusal = reason  # sqlite3 replaces the exception by one without a message
        raise RefusedSQL(reason)

    def _built_in(self, name: str, arguments: Sequence[object]) -> Any:
        return self._plain.execute(f'SELECT "{name}"({",".join("?" * len(arguments))})', arguments).fetchone()[0]
