"""Decides what a statement may do, while SQLite compiles it.

SQLite reports each table, column, function and pragma that a statement will use, also through
triggers and views. The authorizer refuses a write in a query, and anything in a command that could
differ between nodes. It is not asked again for a statement that SQLite has cached.
"""

from __future__ import annotations

import sqlite3
from typing import Final, NamedTuple, Protocol

from replog.sqlite.catalog import SchemaInfo, compile_error, opcodes
from replog.sqlite.foreign_keys import BOOLEANS, KEY_PRAGMAS, ORPHANS_PRAGMA, ForeignKeys
from replog.sqlite.planner import STATISTICS_TABLE, Statistics
from replog.sqlite.probe import IGNORED_TABLE, PROBE
from replog.sqlite.rules import Rules
from replog.sqlite.screening import ONE_TRANSACTION, PRAGMA, QUERY, RECORD_TABLE, TOKENIZER, Mode, Parameters, Screened
from replog.sqlite.statements import has_keyword, is_explain, may_have_keyword
from replog.sqlite.virtual_tables import IndexSettings

_READS: Final = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}
_WRITES: Final = {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE}
_RTREE_SUFFIXES: Final = ("_node", "_parent", "_rowid")
_SCHEMA_PRAGMAS: Final = {"table_info", "table_xinfo", "index_list", "index_info", "index_xinfo", "foreign_key_list"}
_INTERNAL_PRAGMAS: Final = {"data_version", "page_size"}
"""Full-text and R*Tree indexes read these."""
_DIAGNOSTIC_PRAGMAS: Final = {
    *("quick_check", "integrity_check", "table_list", "compile_options"),
    *("page_count", "freelist_count", "schema_version"),
}
"""These describe one node's file or SQLite, so only a query may read them."""
_PHYSICAL_TABLES: Final = {RECORD_TABLE, "dbstat", "sqlite_dbpage", "sqlite_stmt", "sqlite_memstat"}
MAY_BE_ACTION: Final = "that a foreign key's action may cause: set foreign_keys = ON first"
_ACTIONS: Final = {
    sqlite3.SQLITE_TRANSACTION: f"transaction control: {ONE_TRANSACTION}",
    sqlite3.SQLITE_SAVEPOINT: f"transaction control: {ONE_TRANSACTION}",
    sqlite3.SQLITE_ATTACH: "ATTACH: other databases are not replicated",
    sqlite3.SQLITE_DETACH: "DETACH: other databases are not replicated",
    sqlite3.SQLITE_ANALYZE: "ANALYZE: a restarted node could choose another query plan",
}
_CREATES: Final = {
    getattr(sqlite3, f"SQLITE_CREATE_{temporary}{kind}")
    for temporary in ("", "TEMP_")
    for kind in ("TABLE", "INDEX", "TRIGGER", "VIEW")
} | {sqlite3.SQLITE_CREATE_VTABLE}


class Host(Protocol):
    """What the authorizer reads of the `Engine`, to know which rules apply."""

    @property
    def mode(self) -> Mode: ...

    @property
    def rules(self) -> Rules: ...

    @property
    def catalog(self) -> SchemaInfo | None: ...

    @property
    def replicates_statistics(self) -> bool: ...


class Examined(NamedTuple):
    """What the compilation of a statement has shown."""

    opcodes: set[bytes]
    columns: frozenset[tuple[str, str | None]]
    """The table and name of each column that it reads. The name is None for an updated table."""
    is_recursive: bool


class Authorizer:
    """The authorizer of one connection, with what it has seen of the current statement."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        host: Host,
        keys: ForeignKeys,
        settings: IndexSettings,
        statistics: Statistics,
    ) -> None:
        self._connection, self._host = connection, host
        self._keys, self._settings, self._statistics = keys, settings, statistics
        self.sql = ""
        """The application's current statement. SQLite may compile others on its behalf."""
        self.statement = QUERY
        self.refusal = ""
        """Why the statement was refused. SQLite's own error says only "not authorized"."""
        self.key_pragma: tuple[str, str] | None = None
        """The setting of foreign keys that the last statement has requested."""
        self._is_in_action = False
        """The next read belongs to a foreign key's action, which must find no rows."""
        self._index_tables: set[str] = set()
        self._is_recursive = False
        self._columns: set[tuple[str, str | None]] | None = None
        """Collects the columns for `examine`; None at other times."""
        connection.set_authorizer(self.authorize)

    # -- the current statement --

    def begin(self, sql: str, statement: Screened) -> None:
        self.sql, self.statement, self.refusal = sql, statement, ""
        self._keys.lookalikes, self._is_in_action = 0, False

    def protect_from_triggers(self, tables: set[str]) -> None:
        """Name the tables of the full-text indexes, before a statement that creates a trigger."""
        self._index_tables = tables

    def record_refusal(self, reason: str) -> None:
        self.refusal = reason

    def forget_refusal(self) -> None:
        self.refusal = ""

    def forget_key_pragma(self) -> None:
        self.key_pragma = None

    def compile_error(self, sql: str) -> str:
        """Return why the current statement would be rejected, and leave no trace of the attempt."""
        error = compile_error(self._connection, sql)
        error, self.refusal = self.refusal or error, ""
        self._keys.lookalikes, self._is_in_action = 0, False
        return error

    def examine(self, sql: str, parameters: Parameters) -> Examined:
        """Compile the current statement without running it."""
        self._is_recursive, self._columns = False, set()
        program = opcodes(self._connection, sql, parameters)
        columns, self._columns, self.refusal = frozenset(self._columns), None, ""
        return Examined(program, columns, self._is_recursive)

    # -- the rules --

    def authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, trigger: str | None
    ) -> int:
        """The callback of `sqlite3.Connection.set_authorizer`."""
        name, detail = (first or "").lower(), (second or "").lower()
        if action == sqlite3.SQLITE_PRAGMA and name == "user_version":
            detail, database = "" if second is None else "set", database and database.lower()  # '' sets it too
        if self._is_ignored(action, name, detail):
            return sqlite3.SQLITE_IGNORE
        reason = self._objection(action, name, detail, database) if self._host.mode else ""
        if reason and reason != TOKENIZER and self._host.mode == "query" and is_explain(self.sql):
            # The statement will not run, but a pragma takes effect when it is compiled.
            return sqlite3.SQLITE_IGNORE if action == sqlite3.SQLITE_PRAGMA else sqlite3.SQLITE_OK
        emulates_keys_off = self._keys.is_off and not self._keys.are_hidden and self._host.mode == "command"
        if emulates_keys_off and (own := self.statement.own_write):
            if trigger is None and self._keys.is_action((action, name, detail), own):
                self._is_in_action = True
            elif self._keys.may_hide_action((action, name, detail), own):
                reason = reason or f"a change of {own.table} {MAY_BE_ACTION}"
        if self._host.mode == "command" and self._host.catalog is not None and self._host.catalog.hazards:
            reason = reason or self._objection_to_hazard(self._host.catalog.hazards, action, name, trigger)
        if not reason:
            self._is_recursive |= action == sqlite3.SQLITE_RECURSIVE
            if self._columns is not None and action in (sqlite3.SQLITE_READ, sqlite3.SQLITE_UPDATE):
                self._columns.add((first or "", second if action == sqlite3.SQLITE_READ else None))
            if action in _WRITES:
                self._settings.compiling_write(first or "")
                if name == STATISTICS_TABLE and self._host.replicates_statistics:
                    self._statistics.is_written = True
            return sqlite3.SQLITE_OK
        self.refusal = self.refusal or reason
        return sqlite3.SQLITE_DENY

    def _is_ignored(self, action: int, first: str, second: str) -> bool:
        """Whether SQLite is to skip the action, or to read NULL."""
        if action == sqlite3.SQLITE_REINDEX and first.startswith(f"sqlite_autoindex_{PROBE}"):
            return True  # a bare REINDEX covers attached databases too
        if self._host.mode != "command" or not self._host.rules.allows_pragmas:
            return not self._host.mode and action == sqlite3.SQLITE_INSERT and first == IGNORED_TABLE
        if action == sqlite3.SQLITE_READ and self._is_in_action:
            self._is_in_action = False
            return True
        if action == sqlite3.SQLITE_PRAGMA and first in KEY_PRAGMAS and second in BOOLEANS:
            self.key_pragma = first, second
            return True
        is_drop = self._keys.is_off and self.statement.change == "DROP"
        # A virtual table reads its storage as it opens, which not all nodes do in this statement.
        if self._host.rules.drop_ignores_only_children and first not in self._keys.children:
            return False
        return is_drop and action == sqlite3.SQLITE_READ and not first.startswith("sqlite_")

    def _allows_pragma(self, name: str, value: str) -> bool:
        if self._host.mode == "query" and name in _DIAGNOSTIC_PRAGMAS:
            return not (value and name == "schema_version")
        if name == ORPHANS_PRAGMA:
            return self._host.mode == "query" and self._host.rules.keeps_orphans
        if name == "quick_check":  # ADD COLUMN uses it to check a new constraint
            return has_keyword(self.sql, r"^[\s;]*ALTER\b")
        if self._host.mode == "query" or self._host.rules.allows_pragmas:
            if name == "foreign_key_check":
                return self._host.mode == "query" or has_keyword(self.sql, PRAGMA)
            if name in ("user_version", "foreign_keys"):
                return not value or (name, self._host.mode) == ("user_version", "command")
        return name in _SCHEMA_PRAGMAS or (name in _INTERNAL_PRAGMAS and not value)

    def _objection(self, action: int, first: str, second: str, database: str | None) -> str:
        """Return why the application may not do this; empty if it may."""
        if action in _ACTIONS:
            return _ACTIONS[action]
        if database == PROBE or first.startswith(PROBE) or second.startswith(PROBE):
            return f"the name {PROBE}: it is reserved"
        is_tokenizer = action == sqlite3.SQLITE_FUNCTION and second == "fts3_tokenizer"
        if is_tokenizer and (self._host.mode == "query" or self._host.rules.refuses_tokenizer):
            return TOKENIZER
        if action == sqlite3.SQLITE_PRAGMA:
            is_allowed = self._allows_pragma(first, second) and (first, database) != ("user_version", "temp")
            return "" if is_allowed else f"PRAGMA {first}: it is local to a node"
        if self._host.mode == "query":
            # SQLite compiles an update of its schema when it first opens a virtual table.
            is_internal = action == sqlite3.SQLITE_UPDATE and first == "sqlite_master"
            if action in _WRITES and first.endswith(_RTREE_SUFFIXES):  # and an R*Tree compiles its writes
                is_internal = not may_have_keyword(self.sql, r"\b(?:INTO|UPDATE|DELETE|DROP)\b")
            return "" if action in _READS or is_internal else "a write in a query: use a command"
        return self._objection_in_command(action, first, second, database)

    def _objection_in_command(self, action: int, first: str, second: str, database: str | None) -> str:
        statement = self.statement
        refuses_actions = self._keys.is_off and statement.write and not self._host.rules.turns_actions_off
        if refuses_actions and self._keys.may_be_action(action, first, second, statement.target):
            return f"a change of {first} {MAY_BE_ACTION}"
        if action == sqlite3.SQLITE_CREATE_TRIGGER and self.statement.is_trigger and second in self._index_tables:
            return f"a trigger on {second}, which is part of a full-text index: it can crash SQLite"
        # `CREATE TRIGGER temp.name` shows its database only in the insert into the schema.
        if database == "temp" and (action in _CREATES or action == sqlite3.SQLITE_INSERT):
            return "a temporary table, view or trigger: it would not survive a restart"
        # SQLite does these on behalf of ALTER TABLE and DROP TABLE.
        sets_rowid = first == "sqlite_sequence" and action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE)
        sets_rowid &= not statement.writes_sequences  # its result is checked instead
        is_guard = action == sqlite3.SQLITE_DROP_TEMP_TRIGGER
        if (sets_rowid or is_guard) and not has_keyword(self.sql, r"^[\s;]*(?:ALTER|DROP)\s+TABLE\b"):
            return f"a change of {first}: it keeps the rowids in range"
        if first in _PHYSICAL_TABLES or (action != sqlite3.SQLITE_READ and second in _PHYSICAL_TABLES):
            return f"the table {first if first in _PHYSICAL_TABLES else second}: it differs between nodes"
        return ""

    def _objection_to_hazard(self, hazards: dict[str, str], action: int, name: str, trigger: str | None) -> str:
        """An unsafe virtual table from `schema` or an earlier version can be read and dropped."""
        is_drop = self.statement.change == "DROP" and trigger is None
        return f"a write while {hazards[name]}" if action in _WRITES and name in hazards and not is_drop else ""
