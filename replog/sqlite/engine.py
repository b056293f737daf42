"""`Engine`: a connection that refuses SQL which would let replicas diverge.

Three mechanisms are needed. Replaced SQL functions also catch calls in defaults, triggers and
views, and arguments that are bound at run time. The authorizer sees what a statement does when it
is compiled. A scan of the keywords finds what neither of them reports.
"""

from __future__ import annotations

import math
import re
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from copy import copy
from datetime import UTC, datetime, timedelta
from functools import lru_cache, partial
from itertools import chain, islice
from operator import length_hint
from typing import Any, Final, Literal, NamedTuple, NoReturn, TypeVar

from replog.cluster_version import (
    VERSION_2,
    VERSION_5,
    VERSION_6,
    VERSION_8,
    VERSION_10,
    VERSION_11,
    VERSION_12,
    VERSION_13,
    VERSION_14,
)
from replog.sqlite.budget import (
    BYTES_PER_STEP,
    CACHED_STATEMENTS,
    DISTINCT_STATEMENTS,
    FINE_TICK_STEPS,
    RESULT_BYTES_MAX,
    STATEMENT_STEPS,
    TICK_STEPS,
    Budget,
    parameter_steps,
)
from replog.sqlite.catalog import Instruction, Recursion, SchemaInfo, compile_error, compiled, opcodes
from replog.sqlite.dates import replace_date_function
from replog.sqlite.failures import Aborted, depends_on_machine, suggests_corruption
from replog.sqlite.foreign_keys import (
    BOOLEANS,
    KEY_ERRORS,
    KEY_PRAGMAS,
    ORPHANS_PRAGMA,
    REPLACES,
    ForeignKeys,
    OwnWrite,
)
from replog.sqlite.functions import (
    CLOCK_KEYWORDS,
    DATE_FUNCTIONS,
    OF_CONNECTION,
    USE_ENTRY_TIME,
    USE_SET_CLOCK,
    VOLATILE,
    RandomStream,
    at_time,
    reads_clock,
)
from replog.sqlite.hidden_keys import KEEPS_REFERENCES, HiddenKeys
from replog.sqlite.library.registry import add_library
from replog.sqlite.planner import STATISTICS_TABLE, Analysis, Statistics, analysis_in, load_afresh
from replog.sqlite.probe import IGNORED_TABLE, NO_ROWID, PROBE, Probe
from replog.sqlite.recursion import INDEX_VALUE_BYTES, Trials, largest_parameter
from replog.sqlite.rowids import TOO_LARGE, guard_rowids, has_large_sequence, unguard_rowids
from replog.sqlite.rows import Rows, fetch
from replog.sqlite.statements import (
    calls,
    has_keyword,
    is_explain,
    keywords,
    may_have_keyword,
    may_recurse,
    renames_table,
    split,
    target_table,
    write_verb,
    written_table,
)
from replog.sqlite.virtual_tables import IndexSettings, index_tables, reload_schema
from replog.system import sqlite_connection
from replog.types import Entry

RECORD_TABLE: Final = "_replog_checkpoint"
LINEAR_PATTERN_BYTES_MAX: Final = 256
"""With a pattern this short, `LIKE` and `GLOB` take linear time."""
Parameters = Sequence[Any] | Mapping[str, Any]
Mode = Literal["command", "query", ""]
"""Whose rules apply. The empty mode is for the node's own statements."""
_T = TypeVar("_T")

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SCHEMA_RELOADS_MAX: Final = 16
_BRIEF_BYTES_MAX: Final = 32 << 10
_BRIEF_TICK_STEPS: Final = 250
_BLOB_BYTES_MAX: Final = 10**9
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
_TRANSACTIONS: Final = "each command is one transaction; raise an exception to roll it back"
_TOKENIZER: Final = "fts3_tokenizer(): it reads and sets memory addresses"
_MAY_BE_ACTION: Final = "that a foreign key's action may cause: set foreign_keys = ON first"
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
_VIOLATION_COLUMNS: Final = ("table", "rowid", "parent", "fkid")
_PRAGMA: Final = r"^[\s;]*PRAGMA\b"
_ADDS_COLUMN: Final = r"(?is)(?!.*(?:\b(?:_rowid_|rowid|oid)\b|RENAME|DROP)).*\bADD\b"
_ADDS_KEY_WITH_DEFAULT: Final = r"(?s)^(?=.*\bREFERENCES\b).*\bDEFAULT\b"
_KEY_WITH_DEFAULT: Final = "Cannot add a REFERENCES column with non-NULL default value"
"""Newer versions of SQLite raise this error only when the statement runs."""
_DEFERRED: Final = r"\bINITIALLY\s+DEFERRED\b"
_KEYWORDS: Final = (
    # These two would abort the transaction that holds all commands since the last checkpoint.
    (r"(?:^[\s;]*|\b(?:OR|CONFLICT)\s+|\bRAISE\s*\(\s*)ROLLBACK\b", f"ROLLBACK: use ABORT; {_TRANSACTIONS}"),
    (_DEFERRED, "a deferred foreign key: use an immediate one"),
    (r"^[\s;]*VACUUM\b", "VACUUM: it cannot run in a transaction"),
    (r"^[\s;]*EXPLAIN\b", "EXPLAIN in a command: its output depends on the SQLite version"),
    (r"(?:^[\s;]*PRAGMA\s+(?:\w+\s*\.\s*)?|\bpragma_)(?:data_version|page_size)\b", "this node-local PRAGMA"),
)


class RefusedSQL(sqlite3.ProgrammingError):
    """The statement could make replicas diverge, or would write in a query. It had no effect."""


class _Unwind(BaseException):
    """Ends a request that retries after a failure or its deadline, despite `except Exception`."""


class _Statement(NamedTuple):
    """What the keywords of a command's statement say."""

    change: str = ""
    """The keyword before `TABLE` if it creates, alters or drops one."""
    write: str = ""
    """From cluster version 6 on: `INSERT`, `UPDATE` or `DELETE`."""
    is_upsert: bool = False
    is_uncounted: bool = False
    """A write for which `sqlite3` has no `rowcount`."""
    is_trigger: bool = False
    is_definition: bool = False
    """The statement may change the schema."""
    is_pragma: bool = False
    may_recurse: bool = False
    returns_rows: bool = False
    """From cluster version 8 on: a write with `RETURNING`."""
    target: str = ""
    """From cluster version 10 on: its `target_table`."""
    own_write: OwnWrite | None = None
    """From cluster version 11 on, for a write."""

    adds_column: bool = False
    """From cluster version 11 on: an `ADD COLUMN` that cannot hide a name of the rowid."""
    analysis: Analysis | None = None
    """From cluster version 14 on, for `ANALYZE` and `PRAGMA optimize`."""

    @property
    def outdates_guards(self) -> bool:
        return self.change in ("ALTER", "VIRTUAL") and not self.adds_column

    @property
    def writes_sequences(self) -> bool:
        return self.own_write is not None and self.own_write.table == "sqlite_sequence"


_QUERY: Final = _Statement()


@lru_cache(maxsize=256)
def _screen(sql: str, cluster_version: int, *, is_schema: bool) -> _Statement:
    """Raises `RefusedSQL`."""
    words, may_defer = keywords(sql), is_schema or cluster_version >= VERSION_6
    if cluster_version >= VERSION_6:
        words = words.replace("\ufeff", " ")  # as SQLite reads it
    for pattern, reason in _KEYWORDS:
        if not (may_defer and pattern == _DEFERRED) and re.search(pattern, words, re.IGNORECASE):
            raise RefusedSQL(f"refused {reason}")
    found = re.match(r"[\s;]*(?:CREATE\s+)?(CREATE|VIRTUAL|ALTER|DROP)\s+TABLE\b", words, re.IGNORECASE)
    change = found[1].upper() if found else ""
    if cluster_version < VERSION_6:
        return _Statement(change)
    if change and re.match(rf"(?is)(?>.*?\bREFERENCES\b).*\b{RECORD_TABLE}\b", sql):
        raise RefusedSQL(f"refused a reference to {RECORD_TABLE}: it would block checkpoints")
    if change and cluster_version >= VERSION_8 and calls(sql, "fts3_tokenizer"):
        raise RefusedSQL(f"refused {_TOKENIZER}")  # the authorizer misses some definitions of columns
    if cluster_version >= VERSION_14 and (analysis := analysis_in(sql)):
        return _Statement(is_pragma=True, analysis=analysis)
    target = target_table(sql) if cluster_version >= VERSION_10 else ""
    if write := write_verb(words):
        is_uncounted = not re.match(r"(?i)[ \t\n]*(?:INSERT|REPLACE|UPDATE|DELETE)", sql)
        is_upsert = "CONFLICT" in words.upper()
        returns_rows = cluster_version >= VERSION_8 and bool(re.search(r"(?i)\bRETURNING\b", words))
        return _Statement(
            write=write,
            is_upsert=is_upsert,
            is_uncounted=is_uncounted,
            may_recurse=may_recurse(sql),
            returns_rows=returns_rows,
            target=target,
            own_write=_own_write(sql, words, write) if cluster_version >= VERSION_11 else None,
        )
    return _Statement(
        change,
        is_trigger=bool(re.match(r"(?i)[\s;]*CREATE\s+TRIGGER\b", words)),
        is_definition=bool(re.match(r"(?i)[\s;]*(?:CREATE|ALTER|DROP)\b", words)),
        is_pragma=bool(re.match(_PRAGMA, words, re.IGNORECASE)),
        may_recurse=may_recurse(sql),
        target=target,
        adds_column=change == "ALTER" and cluster_version >= VERSION_11 and bool(re.match(_ADDS_COLUMN, sql)),
    )


def _own_write(sql: str, words: str, write: str) -> OwnWrite:
    action = {"DELETE": sqlite3.SQLITE_DELETE, "UPDATE": sqlite3.SQLITE_UPDATE}.get(write, sqlite3.SQLITE_INSERT)
    if action == sqlite3.SQLITE_INSERT and re.search(r"(?i)\bDO\s+UPDATE\b", words):
        action = sqlite3.SQLITE_UPDATE
    deletes_all = write == "DELETE" and not re.search(r"(?i)\b(?:WHERE|LIMIT|RETURNING)\b", words)
    return OwnWrite(action, written_table(sql), deletes_all, bool(re.search(REPLACES, words, re.IGNORECASE)))


class Engine:
    """The node's interface to a SQLite connection. An application gets only a `Database`."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: str,
        is_cancelled: Callable[[], bool] = bool,
        *,
        has_library: bool = True,
        limits_recursion: bool = False,
    ) -> None:
        self.is_cancelled = is_cancelled
        self.query_bytes_max: float = RESULT_BYTES_MAX
        self.memory_bytes = math.inf
        """What a call may take outside of SQLite. A logged command has no limit."""
        self._connection = connection
        self._path = path
        self._mode: Mode = ""
        """`command` or `query` while the application is called."""
        self._sql = ""
        """The application's current statement. SQLite may compile others on its behalf."""
        self._statement = _QUERY
        self._is_nested = False
        """A statement that begins now comes from the parameters of an `executemany`."""
        self._refusal = ""
        self._is_function_interrupted = False
        """`sqlite3` reports that like any other exception of a function."""
        self._pragma: tuple[str, str] | None = None
        """The setting of foreign keys that the last statement has requested."""
        self._is_in_action = False
        """The authorizer's next read belongs to a foreign key's action, which must find no rows."""
        self._index_tables: set[str] = set()
        """Up to date while a trigger is created."""
        self.catalog: SchemaInfo | None = None
        """From cluster version 8 on, it is up to date during a command's statement."""
        self._is_schema_changed = False
        """In this batch, so that a rollback outdates the catalog."""
        self.has_run_definition = False
        """The current command may have changed the schema."""
        self.dropped_tables: dict[str, int] = {}
        """The tables that the current command has dropped, and the other rows that each changed."""
        self._schema_reloads: int | None = None
        """The rollbacks since the last schema change; None once that is committed."""
        self._limits_recursion = limits_recursion
        self._may_recurse = False
        """Whether the current statement may need a trial."""
        self._is_recursive = False
        """Set when the authorizer sees a recursion."""
        self._columns: set[tuple[str, str | None]] | None = None
        """While a statement is examined, the authorizer adds the columns that it reads."""
        self._is_schema = False
        self._now: datetime | None = None
        self._clock_values: dict[str, str] = {}
        """`CURRENT_TIMESTAMP` and the like at `_now`, since SQLite asks again for each row."""
        self._random: RandomStream | Entry | bytes | None = None
        """A seed, until it is first used."""
        self._probe = Probe(connection)
        self._keys = ForeignKeys(self._probe)
        self._failure: Aborted | None = None
        """Kept, because the application may catch it."""
        self._budget = self._unlimited = Budget()
        """The budget of the current command, or an unlimited one between commands."""
        self._distinct: set[str] = set()
        """The command's first statements."""
        self._tick = TICK_STEPS
        self.cluster_version = VERSION_2
        self._settings = IndexSettings()
        self._statistics = Statistics()
        self._plain = sqlite_connection.connect(":memory:", check_same_thread=False)
        """This connection still has the built-in functions."""
        connection.set_authorizer(self._authorize)
        for name in (*VOLATILE, *OF_CONNECTION):
            replacement = self._clock_keyword if name in CLOCK_KEYWORDS else self._volatile
            connection.create_function(name, -1, partial(replacement, name))
        for name in DATE_FUNCTIONS:
            replace_date_function(connection, name, self._plain, self._date)
        self.has_library = has_library
        if has_library:
            add_library(connection, self)

    # -- the connection --

    def attach_probe(self) -> None:
        """Prepare the connection for commands, before its first transaction."""
        self._probe.attach()

    def close(self) -> None:
        self._connection.close()
        self._plain.close()

    def interrupt(self) -> None:
        """End the current statement, from another thread."""
        self._connection.interrupt()

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def add_library(self) -> None:
        add_library(self._connection, self)
        self.has_library = True
        load_afresh(self._connection)  # the schema was parsed without the functions

    def use_rules_of(self, cluster_version: int) -> None:
        if (self.cluster_version >= VERSION_11) != (cluster_version >= VERSION_11):
            self.internally(unguard_rowids)
        self.cluster_version, self.catalog = cluster_version, None
        self._schema_reloads = 0
        self.internally(self._guard_rowids)

    def load_schema(self) -> None:
        """Call this before work that may be interrupted, since a rollback may have unloaded it.

        SQLite ignores an interrupt while it loads the statistics, and continues with a part of
        them. Commands would then get other plans, and so other results, than on the other nodes.
        """
        self.read_own("SELECT 1 FROM sqlite_master LIMIT 0")

    def current_catalog(self) -> SchemaInfo:
        catalog = self.catalog = self.catalog or self.internally(SchemaInfo)
        return catalog

    def forget_catalog(self) -> None:
        self.catalog = None

    # -- calls and batches --

    def call(self, mode: Mode, work: Callable[[Engine], _T], budget: Budget | None = None) -> _T:
        """Call the application. Its exceptions propagate, unless the transaction is `Aborted`."""
        self._mode, self._budget = mode, budget or self._unlimited
        try:
            return work(self)
        finally:
            self._mode, self._budget = "", self._unlimited
            if self._failure is not None:
                raise self._failure
            if not self._connection.in_transaction or (budget and not budget.is_kept):
                self.abort(sqlite3.OperationalError("the transaction was rolled back"))

    @contextmanager
    def reading(self, is_cancelled: Callable[[], bool]) -> Iterator[None]:
        """Allow queries on a connection that never runs commands."""
        self.set_tick()
        self._mode, self.is_cancelled = "query", is_cancelled
        try:
            yield
        finally:
            self._mode, self.is_cancelled = "", bool

    def create_schema(self, script: str) -> None:
        self._is_schema = True
        self.call("command", lambda _: self.executescript(script))
        self._is_schema = False
        self.check_command()

    def begin_batch(self) -> None:
        self.internally(partial(self._settings.begin_batch, reloads=self.cluster_version >= VERSION_5))
        self._is_schema_changed = self._statistics.is_changed_in_batch = False

    @property
    def keeps_reloading_schema(self) -> bool:
        """Until a schema change is committed, each rollback makes SQLite compile all SQL again."""
        return (self._schema_reloads or 0) > _SCHEMA_RELOADS_MAX

    def after_commit(self) -> None:
        self._schema_reloads = None

    def after_rollback(self) -> None:
        if self._schema_reloads is not None:
            self._schema_reloads += 1
        if self._is_schema_changed:
            self.catalog = None
        self.internally(self._settings.after_rollback)
        self.internally(self._statistics.after_rollback)

    def seed_from(self, entry: Entry) -> None:
        self._random = entry

    def end_unlogged_call(self) -> None:
        self._now, self._random, self.memory_bytes = None, None, math.inf

    @property
    def is_exact(self) -> bool:
        """Whether the current command must count its steps as every other node does."""
        return self._budget.is_exact

    # -- foreign keys --

    def switch_keys(self, *, is_off: bool, checks_while_off: bool) -> None:
        checks_while_off &= self._keeps_orphans
        if (is_off, checks_while_off) != (self._keys.is_off, self._keys.checks_while_off):
            self._keys.checks_while_off = checks_while_off
            self.execute(f"PRAGMA foreign_keys = {int(not is_off)}")

    def forget_key_pragma(self) -> None:
        """Act as if a statement had followed the last pragma, which may not end a command."""
        self._pragma = None

    def find_key_actions(self) -> None:
        self.internally(self._keys.find_actions)

    # -- reads that limit their own memory --

    def set_limit(self, category: int, value: int) -> int:
        """Set one of SQLite's limits, and return its previous value."""
        return self._connection.setlimit(category, value)

    def get_limit(self, category: int) -> int:
        return self._connection.getlimit(category)

    def decode_text_with(self, factory: Callable[[bytes], str]) -> None:
        self._connection.text_factory = factory

    def program_of(self, sql: str, parameters: Parameters, count_max: int) -> list[Instruction]:
        return compiled(self._connection, sql, parameters, count_max)

    def opcodes_of(self, sql: str, parameters: Parameters) -> set[bytes]:
        return opcodes(self._connection, sql, parameters)

    def read_briefly(self, sql: str, parameters: Parameters, steps_max: int, seconds: float = math.inf) -> Rows | None:
        """Run a query on short values. None if it fails, exceeds a limit, or has a large result."""
        connection, rows, size = self._connection, Rows(), 0
        self.load_schema()
        self._prepare(sql, _QUERY)
        cursor, limit = connection.cursor(), connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _BRIEF_BYTES_MAX)
        pattern_limit = connection.setlimit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, LINEAR_PATTERN_BYTES_MAX)
        ticks, deadline = iter(range(1, steps_max // _BRIEF_TICK_STEPS)), time.monotonic() + seconds
        connection.set_progress_handler(lambda: not next(ticks, 0) or time.monotonic() > deadline, _BRIEF_TICK_STEPS)
        try:
            for row in cursor.execute(f"/* brief */ {sql}", parameters):
                if (size := size + sum(map(length_hint, row))) > _BRIEF_BYTES_MAX:
                    return None
                rows.append(row)
            rows.columns = tuple([column[0] for column in cursor.description or ()])
        except Exception:  # noqa: BLE001 - an ordinary run decides what it means
            return None
        finally:
            cursor.close()
            connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)
            connection.setlimit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, pattern_limit)
            self.set_tick()
        return rows

    def copy_to(self, target: sqlite3.Connection, progress: Callable[[int, int, int], None]) -> None:
        self._connection.backup(target, pages=1024, progress=progress)

    # -- statements; `Database` documents those that applications call --

    def execute(self, sql: str, parameters: Parameters = ()) -> Rows:
        self._budget.steps += parameter_steps(parameters)
        return self.run(self._execute_one, sql, parameters)

    def _execute_one(self, cursor: sqlite3.Cursor, sql: str, parameters: Parameters) -> Rows:
        if self._may_recurse and (recursion := self._recursion(sql, parameters)):
            return self._run_recursion(recursion, partial(self._fetch, cursor, parameters), sql, parameters)
        return self._rows(cursor.execute(sql, parameters))

    def _fetch(self, cursor: sqlite3.Cursor, parameters: Parameters, sql: str) -> Rows:
        return self._rows(cursor.execute(sql, parameters))

    def _rows(self, cursor: sqlite3.Cursor) -> Rows:
        is_limited = cursor.description and (self._mode == "query" or self.cluster_version >= VERSION_6)
        bytes_max = self.query_bytes_max if self._mode == "query" else RESULT_BYTES_MAX
        memory_bytes = self.memory_bytes / (1 if self._mode == "query" else 3)  # a dry run also encodes them
        try:
            rows = fetch(cursor, bytes_max, memory_bytes) if is_limited else Rows(cursor.fetchall())
        except sqlite3.Error:
            if self._may_recurse:
                cursor.execute("")  # an active statement would block the trial's savepoint
            raise
        rows.rowcount = cursor.rowcount
        return rows

    def executemany(self, sql: str, parameters: Iterable[Parameters]) -> Rows:
        return self.run(self._execute_outer, sql, parameters)

    def _execute_outer(self, cursor: sqlite3.Cursor, sql: str, parameters: Iterable[Parameters]) -> Rows:
        """Run `executemany`, whose parameters may come from a generator that runs statements."""
        was_nested, self._is_nested = self._is_nested, True
        try:
            return self._execute_many(cursor, sql, parameters)
        finally:
            self._is_nested = was_nested

    def _execute_many(self, cursor: sqlite3.Cursor, sql: str, parameters: Iterable[Parameters]) -> Rows:
        rows, text, statement, is_recursive = Rows(), self._sql, self._statement, False
        if self._budget.is_limited:
            parameters = map(self._charged, parameters)

        def recursion_for(each: Parameters) -> Recursion | None:
            self._prepare(text, statement)  # a generator of parameters may have run other statements
            return self._recursion(sql, each)

        def execute(each: Parameters, sql: str) -> int:
            # Versions of `executemany` differ on a statement with rows, and some leave it active.
            if self.cluster_version < VERSION_8:
                return cursor.executemany(sql, [each]).rowcount
            with closing(self._connection.cursor()) as own:
                if not statement.returns_rows:
                    return own.executemany(sql, [each]).rowcount
                count = self._fetch(own, each, sql).rowcount
                rows.columns = tuple([column[0] for column in own.description or ()])
                return count

        if self._may_recurse:
            first = [*islice(parameters := iter(parameters), 1)]
            parameters, is_recursive = chain(first, parameters), any(map(recursion_for, first))
        if not (statement.is_uncounted or statement.returns_rows or is_recursive):
            count = cursor.executemany(sql, parameters).rowcount
            rows = self._rows(cursor)
            rows.rowcount = count  # without what the fetch has added
            return rows
        rows.rowcount = 0
        for each in parameters:
            if is_recursive and (recursion := recursion_for(each)):
                count = self._run_recursion(recursion, partial(execute, each), sql, each)
            else:
                count = execute(each, sql)
            rows.rowcount += self.internally(lambda _: self._probe.changes()) if statement.is_uncounted else count
        rows += self._rows(cursor)
        return rows

    def _charged(self, parameters: Parameters) -> Parameters:
        self._budget.steps += parameter_steps(parameters)
        if self._budget.must_stop:
            self.abort(sqlite3.OperationalError("interrupted"))
        return parameters

    def _recursion(self, sql: str, parameters: Parameters) -> Recursion | None:
        """Describe the current statement if it is recursive, even if its parameters are invalid."""
        catalog, recursion = self.catalog, None
        assert catalog is not None
        if sql in catalog.recursions:
            return catalog.recursions[sql]
        self._is_recursive, self._columns = False, set()
        program = opcodes(self._connection, sql, parameters)
        columns, self._columns, self._refusal = frozenset(self._columns), None, ""
        uses_index = catalog.has_virtual_tables and not program.isdisjoint((b"VOpen", b"VUpdate"))
        if self._is_recursive:
            hides_limit = uses_index or self._statement.is_definition or not program.isdisjoint((b"printf", b"format"))
            sizes = self.internally(partial(catalog.measure, columns)) if self._budget.is_exact else (0, 0)
            recursion = Recursion(uses_index, hides_limit, *sizes)
        # With invalid parameters, only a node that had cached `uses_index` would flush the indexes.
        if program and not (recursion and uses_index):
            if len(catalog.recursions) >= CACHED_STATEMENTS:
                catalog.recursions.clear()
            catalog.recursions[sql] = recursion
        return recursion

    def _run_recursion(
        self, recursion: Recursion, execute: Callable[[str], _T], sql: str, parameters: Parameters
    ) -> _T:
        writes, result = bool(self._statement.write or self._statement.is_definition), None
        try:
            if writes:  # also in a redo, since it flushes indexes
                self.internally(lambda connection: connection.execute("SAVEPOINT trial"))
            if recursion.uses_index:  # or their caches would make the trials differ between nodes
                self.internally(reload_schema)
            if self._budget.is_limited:
                size = largest_parameter(sql, parameters)
                if writes and not (recursion.hides_limit or self._budget.is_exact):
                    size = max(size, INDEX_VALUE_BYTES)  # only stricter, and it saves most rollbacks
                trials = Trials(self._connection, recursion, self._budget, self._on_tick, size)
                while not trials.have_passed:
                    result = self._run_trial(trials, recursion, execute, sql, writes=writes)
            if writes:
                self.internally(lambda connection: connection.execute("RELEASE trial"))
        except Exception as error:  # noqa: BLE001 - nothing of a trial may remain
            self.abort(error)
        return execute(sql) if result is None else result

    def _run_trial(
        self, trials: Trials, recursion: Recursion, execute: Callable[[str], _T], sql: str, *, writes: bool
    ) -> _T | None:
        """Return its result, or take back all of its effects."""
        catalog, budget, steps = self.catalog, self._budget, self._budget.steps
        assert catalog is not None
        random = copy(self._random) if isinstance(self._random, RandomStream) else self._random
        # SQLite would notice another schema only after the start, and compile under the limit.
        prefix = f"/* {catalog.serial} {trials.value_bytes} */ "
        self._count_distinct(prefix + sql)
        result = trials.run(execute, prefix, sql, self._tick)
        self.set_tick()
        if result is not None:
            return result
        if not budget.is_kept:
            raise sqlite3.OperationalError("interrupted")

        def undo(connection: sqlite3.Connection) -> None:
            if writes:
                connection.execute("ROLLBACK TO trial")
                self._probe.forget_rowid()
            # A rollback reloads them too, but only if the schema has changed since the checkpoint.
            if recursion.uses_index or (writes and catalog.has_virtual_tables):
                reload_schema(connection)
            connection.execute("SELECT 1 FROM sqlite_master LIMIT 0")  # loading the schema takes steps

        self.internally(undo)
        budget.steps, self._random, self._refusal = steps, random, ""
        if not recursion.hides_limit:
            budget.drift += trials.tick
        return None

    def read_own(self, sql: str) -> list[Any]:
        """Read one of replog's tables, without the checks and the charge for a statement."""
        return self.internally(lambda connection: connection.execute(sql).fetchall())

    def update_own(self, sql: str, parameters: Parameters) -> None:
        """Update one of replog's rows. Its few steps matter only to an exact run."""
        if self._budget.is_exact:
            self.execute(sql, parameters)
        else:
            self._pragma = None
            self.internally(lambda connection: connection.execute(sql, parameters))

    def executescript(self, script: str) -> None:
        for statement in split(script):
            self.execute(statement)

    def set_clock(self, unix_seconds: float) -> None:
        self._require_version_6("set_clock")
        self._now = _EPOCH + timedelta(0, unix_seconds)
        self._clock_values.clear()

    def set_seed(self, seed: bytes) -> None:
        self._require_version_6("set_seed")
        self._random = bytes(memoryview(seed))

    def _require_version_6(self, method: str) -> None:
        if not self._mode:
            raise RefusedSQL("the database was used outside of a command or query")
        if self._mode == "command" and self.cluster_version < VERSION_6:
            raise RefusedSQL(f"{method} needs cluster version 6; upgrade all nodes")

    def allow_steps(self, steps: int) -> None:
        if self._mode != "command" or self._budget.steps:
            raise sqlite3.ProgrammingError("allow_steps must precede the first statement of a command")
        self._budget.allowed = max(self._budget.allowed, steps)

    def forget_statements(self) -> None:
        """Empty the caches. `sqlite3` drops a compiled statement only for a newer one."""
        _screen.cache_clear()
        self._keys.hinder.clear()
        for number in range(CACHED_STATEMENTS):
            self._connection.execute(f"-- {number}")

    def _count_distinct(self, sql: str) -> None:
        if len(self._distinct) < DISTINCT_STATEMENTS and self._budget.is_limited:
            self._distinct.add(sql)
            if len(self._distinct) == DISTINCT_STATEMENTS:
                self.set_tick()

    def set_tick(self) -> None:
        steps = self._tick = TICK_STEPS if len(self._distinct) < DISTINCT_STATEMENTS else FINE_TICK_STEPS
        self._connection.set_progress_handler(partial(self._on_tick, steps), steps)

    def _on_tick(self, steps: int) -> bool:
        """Whether to interrupt the statement. The node's own are not charged."""
        if self._mode:
            self._budget.steps += steps
        return bool(self._mode and self._budget.must_stop) or self.is_cancelled()

    def run(self, run: Callable[[sqlite3.Cursor, str, Any], Rows], sql: str, parameters: object) -> Rows:
        """Check a statement, and let `run` execute it and consume its rows."""
        if not self._mode:
            raise RefusedSQL("the database was used outside of a command or query")
        is_cancelled = self.is_cancelled()  # short statements never reach the progress handler
        # Retries after a local failure are not charged, or this node alone would exceed the limit.
        if self._failure is not None or (is_cancelled and self._mode == "query"):
            raise _Unwind("interrupted")
        budget = self._budget
        budget.steps += STATEMENT_STEPS
        if budget.must_stop or is_cancelled:
            self.abort(sqlite3.OperationalError("interrupted"))
        statement = _QUERY
        if self._mode == "command":
            statement = _screen(sql, self.cluster_version, is_schema=self._is_schema)
            self._count_distinct(sql)
            if self._keys.are_hidden and (statement.is_definition or statement.is_pragma):
                raise RefusedSQL("refused a schema change or a pragma in the parameters of this executemany")
            if statement.analysis:
                run = partial(self._analyze, statement.analysis)
        elif "optimize" in str(sql).lower() and (analysis := analysis_in(sql)) and not analysis.writes:
            sql, parameters = self._listing(analysis), ()
        rows = self._run_statement(run, sql, parameters, statement)
        if self._pragma is not None:
            apply = partial(self._keys.apply_pragma, *self._pragma, self.catalog, keeps_orphans=self._keeps_orphans)
            self.internally(apply)
        return rows

    def _analyze(self, analysis: Analysis, *_: object) -> Rows:
        """Run `ANALYZE` without charging steps, which differ by build; the data bounds them."""
        if self._is_nested:
            raise RefusedSQL("refused ANALYZE in the parameters of an executemany")
        return Rows(self.internally(partial(self._statistics.analyze, analysis)))

    def _listing(self, analysis: Analysis) -> str:
        """Return a query for the rows of a `PRAGMA optimize` that only lists its work."""
        rows = self.internally(partial(self._statistics.analyze, analysis))
        values = "".join(f", ({self._built_in('quote', row)})" for row in rows)
        return f"SELECT column1 AS optimize FROM (VALUES (NULL){values}) WHERE column1 NOT NULL"  # noqa: S608 - quoted

    @property
    def _keeps_orphans(self) -> bool:
        return self.cluster_version >= VERSION_12

    @property
    def _replicates_statistics(self) -> bool:
        return self._mode == "command" and self.cluster_version >= VERSION_14

    def _prepare(self, sql: str, statement: _Statement) -> None:
        self._sql, self._statement, self._refusal = sql, statement, ""
        self._may_recurse = self._is_in_action = False
        self._keys.lookalikes = 0
        if self.cluster_version >= VERSION_8 and self._mode == "command":
            catalog = self.current_catalog()
            if self._limits_recursion and not statement.is_pragma:  # that takes effect when it is compiled
                self._may_recurse = statement.may_recurse or catalog.may_recurse
        if self._pragma is not None and has_keyword(sql, r"\w"):
            self._pragma = None
        if statement.write == "INSERT" and (statement.is_upsert or self._probe.may_lack_rowids):
            self.internally(lambda _: self._probe.forget_rowid())  # it may change rows, and insert no rowid
        elif statement.is_trigger:
            self._index_tables = self.internally(index_tables)
        elif statement.change:
            self._probe.note_table(sql)
        if statement.outdates_guards:  # the triggers must be those that a restart would create
            self.internally(partial(unguard_rowids, table=statement.target))

    def _run_statement(self, run: Any, sql: str, parameters: object, statement: _Statement) -> Rows:
        self._prepare(sql, statement)
        cursor, hidden, text = self._connection.cursor(), None, sql
        try:
            if self._keeps_orphans and (own := statement.own_write) and self._keys.may_cascade_to(own):
                self._measure_period(sql, statement, own)
            if self._keys.is_off and self._is_hindered_by_keys(sql, statement):
                hidden, self._keys.are_hidden = self._or_abort(partial(HiddenKeys, sql)), True
                text = hidden.hidden_in(sql) if statement.change == "ALTER" else sql
            # The authorizer does not see a cached statement again, so its text has the mode.
            mode = self._mode if self._budget.rows is None else "exact"
            changes_before = self._connection.total_changes if statement.change == "DROP" else None
            rows: Rows = run(cursor, f"/* {mode} {self.cluster_version} {self._keys.is_off} */ {text}", parameters)
            if changes_before is not None and statement.target:
                self._note_drop(statement.target, self._connection.total_changes - changes_before)
            if cursor.description:
                rows.columns = tuple([column[0] for column in cursor.description])
            if rows.rowcount < 0 and statement.write:
                rows.rowcount = self.internally(lambda _: self._probe.changes())
            if statement.write == "INSERT" and rows.rowcount and cursor.lastrowid != NO_ROWID:
                rows.lastrowid = cursor.lastrowid
            if rows.columns == _VIOLATION_COLUMNS and has_keyword(sql, _PRAGMA):
                rows.sort(key=lambda row: row[0])  # SQLite's order of tables changes at a restart
        except (sqlite3.Error, MemoryError) as error:
            self._check(error)
            if self._refusal or str(error) == TOO_LARGE:
                raise RefusedSQL(f"refused {self._refusal or TOO_LARGE}") from None
            raise
        finally:
            cursor.close()  # a statement left active by a failed fetch would block savepoints, commits and DROP
            if hidden is not None:
                self._keys.are_hidden = False
                if self._failure is None:
                    self._or_abort(hidden.restore)
            if statement.change and self._failure is None:
                self.internally(self._keys.find_actions)
                if statement.change != "ALTER" or statement.outdates_guards:
                    self.internally(self._guard_rowids)
            if statement.is_definition and self._failure is None:
                if not statement.change and self.cluster_version >= VERSION_10:  # it may be about a trigger
                    self.internally(self._keys.find_actions)
                self._check_definition()
            if self._settings.written and self._mode == "command" and self._failure is None:
                self.internally(self._settings.after_statement)
            may_change_plans = statement.is_definition or self._statistics.is_written
            if may_change_plans and self._replicates_statistics and self._failure is None:
                self._or_abort(self._statistics.after_statement)
            if statement.writes_sequences and self._failure is None and self.internally(has_large_sequence):
                self.abort(RefusedSQL(f"refused {TOO_LARGE}"))
        return rows

    def _note_drop(self, table: str, changes: int) -> None:
        """`changes` includes the table's own rows, which SQLite deletes first if it is a parent."""
        self.dropped_tables.setdefault(table, 0)
        if changes and not self._keys.is_off:
            self.dropped_tables[table] += changes - self.internally(lambda _: self._probe.changes())

    def _measure_period(self, sql: str, statement: _Statement, own: OwnWrite) -> None:
        """Prepare a `DELETE` so that the authorizer can tell it from the cascades to its table."""
        self._prepare(sql, statement._replace(own_write=own._replace(period=math.inf)))
        opcodes(self._connection, sql, object())  # invalid parameters end it after exactly one compilation
        self._prepare(sql, statement._replace(own_write=own._replace(period=self._keys.lookalikes)))

    def _is_hindered_by_keys(self, sql: str, statement: _Statement) -> bool:
        """Whether a statement can run only with hidden keys, although they are off.

        A fresh compilation decides. Waiting for the statement's own error would not do: a node that
        has cached it fails later than the others, after it has consumed parameters.
        """
        keys = self._keys
        # After a reload of the schema, an outer statement would be compiled with this one's rules.
        if self.cluster_version < VERSION_13 or self._is_nested:
            return False
        if statement.change == "ALTER":  # the keys are stored unseen, so SQLite must have accepted them
            is_legacy_rename = sql.startswith(KEEPS_REFERENCES) and renames_table(sql)
            is_hindered = is_legacy_rename or has_keyword(sql, _ADDS_KEY_WITH_DEFAULT)
            return is_hindered and self._compile(sql) in ("", _KEY_WITH_DEFAULT)
        if statement.change == "DROP":
            return bool(keys.children and self._compile(sql))
        if not (statement.write and self.internally(partial(keys.may_hinder, statement.own_write))):
            return False
        if sql not in keys.hinder:
            if len(keys.hinder) >= CACHED_STATEMENTS:
                keys.hinder.clear()
            error = self._compile(sql)
            keys.hinder[sql] = error.startswith(KEY_ERRORS) or error.endswith(_MAY_BE_ACTION)
        return keys.hinder[sql]

    def _compile(self, sql: str) -> str:
        """Return why the current statement would be rejected, and leave no trace of the attempt."""
        error = compile_error(self._connection, sql)
        error, self._refusal = self._refusal or error, ""
        self._keys.lookalikes, self._is_in_action = 0, False
        return error

    def _or_abort(self, work: Callable[[sqlite3.Connection], _T]) -> _T:
        """Like `internally`, for work that must not remain half done."""
        try:
            return self.internally(work)
        except sqlite3.Error as error:
            self.abort(error)

    def _check_definition(self) -> None:
        """Abort if the statement has made a virtual table unsafe. Even a savepoint could crash."""
        self._schema_reloads, self.has_run_definition = 0, True
        if (before := self.catalog) is not None:
            self.catalog, self._is_schema_changed = self.internally(SchemaInfo), True
            for table, cause in self.catalog.hazards.items():
                if table not in before.hazards:
                    self.abort(RefusedSQL(f"refused a schema in which {cause}"))
            if before.has_virtual_tables:  # FTS4 may take its columns from another table as it opens
                self.internally(reload_schema)

    def check_command(self) -> None:
        """Raise what a commit of the command would."""
        if self._keys.is_off and self._pragma is not None:
            raise RefusedSQL("refused PRAGMA foreign_keys = OFF as the last statement: it ends with its command")
        if self._keys.is_deferred or self._probe.may_defer:
            self.internally(partial(self._keys.check, keeps_orphans=self._keeps_orphans))

    def reset(self) -> None:
        """Forget what a command has set."""
        is_fine = len(self._distinct) == DISTINCT_STATEMENTS
        self._distinct.clear()
        if is_fine:
            self.set_tick()
        self._now, self._random, self._pragma = None, None, None
        if self.has_run_definition:
            self.has_run_definition, self.dropped_tables = False, {}
        self._keys.checks_while_off = False  # it is set before a pragma, which may have failed
        if self._keys.is_deferred and self._failure is None:
            self.internally(self._keys.reset)

    def _check(self, error: Exception) -> None:
        """Raise `Aborted` if the transaction cannot continue after `error`."""
        if self._is_function_interrupted:
            self._is_function_interrupted, error.args = False, ("interrupted",)
            vars(error).update(sqlite_errorcode=sqlite3.SQLITE_INTERRUPT, sqlite_errorname="SQLITE_INTERRUPT")
        if self._mode != "query" and getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT:
            self.abort(error)  # only the budget decides whether that is its result
        if suggests_corruption(error) or depends_on_machine(error) or not self._connection.in_transaction:
            self.abort(error)

    def abort(self, error: Exception) -> NoReturn:
        self._failure = self._failure or Aborted(self._path, error)
        raise self._failure from error

    def _guard_rowids(self, connection: sqlite3.Connection) -> None:
        guard_rowids(connection, self.cluster_version)

    def internally(self, work: Callable[[sqlite3.Connection], _T]) -> _T:
        """Run statements that the authorizer would refuse the application."""
        mode, self._mode = self._mode, ""
        try:
            return work(self._connection)
        except (sqlite3.Error, MemoryError) as error:
            self._mode = mode  # an interrupted query aborts nothing, and may run again as a slow read
            self._check(error)
            raise
        finally:
            self._mode = mode

    def _authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, trigger: str | None
    ) -> int:
        name, detail = (first or "").lower(), (second or "").lower()
        if action == sqlite3.SQLITE_PRAGMA and name == "user_version":
            detail, database = "" if second is None else "set", database and database.lower()  # '' sets it too
        if self._is_ignored(action, name, detail):
            return sqlite3.SQLITE_IGNORE
        reason = self._objection(action, name, detail, database) if self._mode else ""
        if reason and reason != _TOKENIZER and self._mode == "query" and is_explain(self._sql):
            # The statement will not run, but a pragma takes effect when it is compiled.
            return sqlite3.SQLITE_IGNORE if action == sqlite3.SQLITE_PRAGMA else sqlite3.SQLITE_OK
        emulates_keys_off = self._keys.is_off and not self._keys.are_hidden and self._mode == "command"
        if emulates_keys_off and (own := self._statement.own_write):
            if trigger is None and self._keys.is_action((action, name, detail), own):
                self._is_in_action = True
            elif self._keys.may_hide_action((action, name, detail), own):
                reason = reason or f"a change of {own.table} {_MAY_BE_ACTION}"
        if self._mode == "command" and self.catalog is not None and self.catalog.hazards:
            reason = reason or self._objection_to_hazard(self.catalog.hazards, action, name, trigger)
        if not reason:
            self._is_recursive |= action == sqlite3.SQLITE_RECURSIVE
            if self._columns is not None and action in (sqlite3.SQLITE_READ, sqlite3.SQLITE_UPDATE):
                self._columns.add((first or "", second if action == sqlite3.SQLITE_READ else None))
            if action in _WRITES:
                self._settings.compiling_write(first or "")
                self._statistics.is_written |= name == STATISTICS_TABLE and self._replicates_statistics
            return sqlite3.SQLITE_OK
        self._refusal = self._refusal or reason
        return sqlite3.SQLITE_DENY

    def _is_ignored(self, action: int, first: str, second: str) -> bool:
        """Whether SQLite is to skip the action, or to read NULL."""
        if action == sqlite3.SQLITE_REINDEX and first.startswith(f"sqlite_autoindex_{PROBE}"):
            return True  # a bare REINDEX covers attached databases too
        if self._mode != "command" or self.cluster_version < VERSION_6:
            return not self._mode and action == sqlite3.SQLITE_INSERT and first == IGNORED_TABLE
        if action == sqlite3.SQLITE_READ and self._is_in_action:
            self._is_in_action = False
            return True
        if action == sqlite3.SQLITE_PRAGMA and first in KEY_PRAGMAS and second in BOOLEANS:
            self._pragma = first, second
            return True
        is_drop = self._keys.is_off and self._statement.change == "DROP"
        # A virtual table reads its storage as it opens, which not all nodes do in this statement.
        if self.cluster_version >= VERSION_8 and first not in self._keys.children:
            return False
        return is_drop and action == sqlite3.SQLITE_READ and not first.startswith("sqlite_")

    def _allows_pragma(self, name: str, value: str) -> bool:
        if self._mode == "query" and name in _DIAGNOSTIC_PRAGMAS:
            return not (value and name == "schema_version")
        if name == ORPHANS_PRAGMA:
            return self._mode == "query" and self._keeps_orphans
        if name == "quick_check":  # ADD COLUMN uses it to check a new constraint
            return has_keyword(self._sql, r"^[\s;]*ALTER\b")
        if self._mode == "query" or self.cluster_version >= VERSION_6:
            if name == "foreign_key_check":
                return self._mode == "query" or has_keyword(self._sql, _PRAGMA)
            if name in ("user_version", "foreign_keys"):
                return not value or (name, self._mode) == ("user_version", "command")
        return name in _SCHEMA_PRAGMAS or (name in _INTERNAL_PRAGMAS and not value)

    def _objection(self, action: int, first: str, second: str, database: str | None) -> str:
        if action in _ACTIONS:
            return _ACTIONS[action]
        if database == PROBE or first.startswith(PROBE) or second.startswith(PROBE):
            return f"the name {PROBE}: it is reserved"
        is_tokenizer = action == sqlite3.SQLITE_FUNCTION and second == "fts3_tokenizer"
        if is_tokenizer and (self._mode == "query" or self.cluster_version >= VERSION_8):
            return _TOKENIZER
        if action == sqlite3.SQLITE_PRAGMA:
            is_allowed = self._allows_pragma(first, second) and (first, database) != ("user_version", "temp")
            return "" if is_allowed else f"PRAGMA {first}: it is local to a node"
        if self._mode == "query":
            # SQLite compiles an update of its schema when it first opens a virtual table.
            is_internal = action == sqlite3.SQLITE_UPDATE and first == "sqlite_master"
            if action in _WRITES and first.endswith(_RTREE_SUFFIXES):  # and an R*Tree compiles its writes
                is_internal = not may_have_keyword(self._sql, r"\b(?:INTO|UPDATE|DELETE|DROP)\b")
            return "" if action in _READS or is_internal else "a write in a query: use a command"
        return self._objection_in_command(action, first, second, database)

    def _objection_in_command(self, action: int, first: str, second: str, database: str | None) -> str:
        statement = self._statement
        refuses_actions = self._keys.is_off and statement.write and self.cluster_version < VERSION_11
        if refuses_actions and self._keys.may_be_action(action, first, second, statement.target):
            return f"a change of {first} {_MAY_BE_ACTION}"
        if action == sqlite3.SQLITE_CREATE_TRIGGER and self._statement.is_trigger and second in self._index_tables:
            return f"a trigger on {second}, which is part of a full-text index: it can crash SQLite"
        # `CREATE TRIGGER temp.name` shows its database only in the insert into the schema.
        if database == "temp" and (action in _CREATES or action == sqlite3.SQLITE_INSERT):
            return "a temporary table, view or trigger: it would not survive a restart"
        # SQLite does these on behalf of ALTER TABLE and DROP TABLE.
        sets_rowid = first == "sqlite_sequence" and action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE)
        sets_rowid &= not statement.writes_sequences  # its result is checked instead
        is_guard = action == sqlite3.SQLITE_DROP_TEMP_TRIGGER
        if (sets_rowid or is_guard) and not has_keyword(self._sql, r"^[\s;]*(?:ALTER|DROP)\s+TABLE\b"):
            return f"a change of {first}: it keeps the rowids in range"
        if first in _PHYSICAL_TABLES or (action != sqlite3.SQLITE_READ and second in _PHYSICAL_TABLES):
            return f"the table {first if first in _PHYSICAL_TABLES else second}: it differs between nodes"
        return ""

    def _objection_to_hazard(self, hazards: dict[str, str], action: int, name: str, trigger: str | None) -> str:
        """An unsafe virtual table from `schema` or an earlier version can be read and dropped."""
        is_drop = self._statement.change == "DROP" and trigger is None
        return f"a write while {hazards[name]}" if action in _WRITES and name in hazards and not is_drop else ""

    def _clock_keyword(self, name: str, *arguments: object) -> Any:
        if self._now is None or arguments:
            return self._volatile(name, *arguments)
        return self._clock_values.get(name) or self._clock_values.setdefault(name, self._volatile(name))

    def _volatile(self, name: str, *arguments: object) -> Any:
        if name in OF_CONNECTION:
            self.refuse(f"{name}(): it changes at a restart; use RETURNING or rowcount")
        is_new = self._mode == "query" or self.cluster_version >= VERSION_6
        if is_new and name in CLOCK_KEYWORDS and not arguments:
            return self._date(CLOCK_KEYWORDS[name])
        if is_new and self._random is not None and (name, len(arguments)) in (("random", 0), ("randomblob", 1)):
            stream = self._random_stream()
            return stream.blob(self._blob_size(arguments)) if arguments else stream.integer()
        if self._mode != "query":
            self.refuse(f"{name}, which is not deterministic: {VOLATILE[name]}")
        return self._built_in(name, arguments)

    def _blob_size(self, arguments: Sequence[object]) -> int:
        size: int = self._plain.execute("SELECT max(1, ifnull(CAST(? AS INTEGER), 1))", arguments).fetchone()[0]
        self.reserve(size)
        return size

    def random_bytes(self, size: int) -> bytes:
        if self._random is None:
            return bytes(self._volatile("randomblob", size))
        self._budget.steps += size // BYTES_PER_STEP
        return self._random_stream().blob(size)

    def _random_stream(self) -> RandomStream:
        assert self._random is not None
        if not isinstance(self._random, RandomStream):
            self._random = RandomStream(self._random)
        return self._random

    def current_time(self) -> datetime:
        return datetime.fromisoformat(self._date("strftime", "%Y-%m-%d %H:%M:%f"))

    def charge(self, steps: int) -> None:
        if self._on_tick(steps):
            self._is_function_interrupted = True
            raise InterruptedError

    def reserve(self, size: int) -> None:
        self._budget.steps += min(size, _BLOB_BYTES_MAX) // BYTES_PER_STEP
        is_too_long = self._mode == "query" and size > self._connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        if size > _BLOB_BYTES_MAX or is_too_long or self._budget.must_stop:
            raise OverflowError  # SQLite reports "string or blob too big"
        if 2 * size > self.memory_bytes:  # SQLite copies it
            raise MemoryError

    def _date(self, name: str, *given: object) -> Any:
        arguments = at_time(self._now, name, given) if self._now else given
        if self._mode != "query" and reads_clock(name, arguments):
            remedy = USE_SET_CLOCK if self.cluster_version >= VERSION_6 else USE_ENTRY_TIME
            self.refuse(f"{name}() of the local clock or time zone, which is not deterministic: {remedy}")
        return self._built_in(name, arguments)

    def refuse(self, reason: str) -> NoReturn:
        self._refusal = reason  # sqlite3 replaces the exception by one without a message
        raise RefusedSQL(reason)

    def _built_in(self, name: str, arguments: Sequence[object]) -> Any:
        return self._plain.execute(f'SELECT "{name}"({",".join("?" * len(arguments))})', arguments).fetchone()[0]
