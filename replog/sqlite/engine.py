"""`Engine`: a connection that refuses SQL which would let replicas diverge.

The engine runs each statement within the budget of its command, and decides what a failure means
for the open transaction. Three parts find the SQL to refuse, and each sees what the others miss:

- `screening` reads the keywords of a statement before it is compiled;
- `authorizer` sees what the statement does, as SQLite compiles it;
- `replaced_functions` catches the calls of nondeterministic functions while it runs.

`recursive_statements` ends a recursion whose cost the step limit does not bound.
"""

from __future__ import annotations

import math
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import chain, islice
from operator import length_hint
from typing import Any, Final, NoReturn, TypeVar

from replog.cluster_version import (
    VERSION_2,
)
from replog.sqlite.authorizer import MAY_BE_ACTION, Authorizer
from replog.sqlite.budget import (
    CACHED_STATEMENTS,
    DISTINCT_STATEMENTS,
    FINE_TICK_STEPS,
    RESULT_BYTES_MAX,
    STATEMENT_STEPS,
    TICK_STEPS,
    Budget,
    parameter_steps,
)
from replog.sqlite.catalog import Instruction, Recursion, SchemaInfo, compiled, opcodes
from replog.sqlite.failures import Aborted, depends_on_machine, suggests_corruption
from replog.sqlite.failures import RefusedSQL as RefusedSQL
from replog.sqlite.foreign_keys import KEY_ERRORS, ForeignKeys, OwnWrite, is_parent
from replog.sqlite.hidden_keys import KEEPS_REFERENCES, HiddenKeys
from replog.sqlite.library.registry import add_library
from replog.sqlite.planner import Analysis, Statistics, analysis_in, load_afresh
from replog.sqlite.probe import NO_ROWID, Probe
from replog.sqlite.recursive_statements import RecursiveStatements
from replog.sqlite.replaced_functions import ReplacedFunctions
from replog.sqlite.rowids import TOO_LARGE, guard_rowids, has_large_sequence, unguard_rowids
from replog.sqlite.rows import SHIFTED_ROWS_MAX, SHIFTS_MAX, Rows, fetch
from replog.sqlite.rules import rules_of
from replog.sqlite.screening import PRAGMA, QUERY, Mode, Parameters, Screened, screen
from replog.sqlite.statements import has_keyword, renames_table, split
from replog.sqlite.stored_dates import StoredDates
from replog.sqlite.virtual_tables import IndexSettings, index_tables, reload_schema
from replog.types import Entry

LINEAR_PATTERN_BYTES_MAX: Final = 256
"""With a pattern this short, `LIKE` and `GLOB` take linear time."""
_T = TypeVar("_T")

_SCHEMA_RELOADS_MAX: Final = 16
_BRIEF_BYTES_MAX: Final = 32 << 10
_BRIEF_TICK_STEPS: Final = 250
_VIOLATION_COLUMNS: Final = ("table", "rowid", "parent", "fkid")
_ADDS_KEY_WITH_DEFAULT: Final = r"(?s)^(?=.*\bREFERENCES\b).*\bDEFAULT\b"
_KEY_WITH_DEFAULT: Final = "Cannot add a REFERENCES column with non-NULL default value"
"""Newer versions of SQLite raise this error only when the statement runs."""
_DROP_ADVICE: Final = (
    "DROP TABLE {table} runs no ON DELETE action, so create the table again with its rows in the same command,"
    " or, to run those actions, which may delete rows of other tables, run DELETE FROM {table} before you drop it"
)


class _Unwind(BaseException):
    """Ends a request that retries after a failure or its deadline, despite `except Exception`."""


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
        self.mode: Mode = ""
        """`command` or `query` while the application is called."""
        self._is_nested = False
        """A statement that begins now comes from the parameters of an `executemany`."""
        self.catalog: SchemaInfo | None = None
        """From cluster version 8 on, it is up to date during a command's statement."""
        self._is_schema_changed = False
        """In this batch, so that a rollback outdates the catalog."""
        self._dropped_parent = ""
        """The last referenced table that the current command has dropped while keys were on."""
        self._stored_dates = StoredDates()
        self._schema_reloads: int | None = None
        """The rollbacks since the last schema change; None once that is committed."""
        self._limits_recursion = limits_recursion
        self._may_recurse = False
        """Whether the current statement may need a trial."""
        self._is_schema = False
        self._probe = Probe(connection)
        self._keys = ForeignKeys(self._probe)
        self._failure: Aborted | None = None
        """Kept, because the application may catch it."""
        self._budget = self._unlimited = Budget()
        """The budget of the current command, or an unlimited one between commands."""
        self._distinct: set[str] = set()
        """The command's first statements."""
        self.tick = TICK_STEPS
        """The steps between two calls of `on_tick`."""
        self.cluster_version, self.rules = VERSION_2, rules_of(VERSION_2)
        self._settings = IndexSettings()
        self._statistics = Statistics()
        self._authorizer = Authorizer(connection, self, self._keys, self._settings, self._statistics)
        self._functions = ReplacedFunctions(connection, self, self._authorizer)
        self._recursions = RecursiveStatements(connection, self, self._authorizer, self._functions, self._probe)
        self.has_library = has_library
        if has_library:
            add_library(connection, self._functions)

    # -- the connection --

    def attach_probe(self) -> None:
        """Prepare the connection for commands, before its first transaction."""
        self._probe.attach()

    def close(self) -> None:
        self._connection.close()
        self._functions.close()

    def interrupt(self) -> None:
        """End the current statement, from another thread."""
        self._connection.interrupt()

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def add_library(self) -> None:
        add_library(self._connection, self._functions)
        self.has_library = True
        load_afresh(self._connection)  # the schema was parsed without the functions

    def use_rules_of(self, cluster_version: int) -> None:
        rules = rules_of(cluster_version)
        if rules.guards_only_rowid_updates != self.rules.guards_only_rowid_updates:
            self.internally(unguard_rowids)
        self.cluster_version, self.rules, self.catalog = cluster_version, rules, None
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
        self.mode, self._budget = mode, budget or self._unlimited
        try:
            return work(self)
        finally:
            self.mode, self._budget = "", self._unlimited
            if self._failure is not None:
                raise self._failure
            if not self._connection.in_transaction or (budget and not budget.is_kept):
                self.abort(sqlite3.OperationalError("the transaction was rolled back"))

    @contextmanager
    def reading(self, is_cancelled: Callable[[], bool]) -> Iterator[None]:
        """Allow queries on a connection that never runs commands."""
        self.set_tick()
        self.mode, self.is_cancelled = "query", is_cancelled
        try:
            yield
        finally:
            self.mode, self.is_cancelled = "", bool

    def create_schema(self, script: str) -> None:
        self._is_schema = True
        self.call("command", lambda _: self.executescript(script))
        self._is_schema = False
        self.check_command()

    def begin_batch(self) -> None:
        self.internally(partial(self._settings.begin_batch, reloads=self.rules.reloads_index_settings))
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
        self._functions.set_randomness(entry)

    def end_unlogged_call(self) -> None:
        self._functions.forget_clock_and_seed()
        self.memory_bytes = math.inf

    @property
    def budget(self) -> Budget:
        return self._budget

    @property
    def is_exact(self) -> bool:
        """Whether the current command must count its steps as every other node does."""
        return self._budget.is_exact

    # -- foreign keys --

    def switch_keys(self, *, is_off: bool, checks_while_off: bool) -> None:
        checks_while_off &= self.rules.keeps_orphans
        if (is_off, checks_while_off) != (self._keys.is_off, self._keys.checks_while_off):
            self._keys.checks_while_off = checks_while_off
            self.execute(f"PRAGMA foreign_keys = {int(not is_off)}")

    def forget_key_pragma(self) -> None:
        """Act as if a statement had followed the last pragma, which may not end a command."""
        self._authorizer.forget_key_pragma()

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
        self._prepare(sql, QUERY)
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
        if self._may_recurse and (recursion := self._recursions.describe(sql, parameters)):
            return self._recursions.run(recursion, partial(self._fetch, cursor, parameters), sql, parameters)
        return self._rows(cursor.execute(sql, parameters))

    def _fetch(self, cursor: sqlite3.Cursor, parameters: Parameters, sql: str) -> Rows:
        return self._rows(cursor.execute(sql, parameters))

    def _rows(self, cursor: sqlite3.Cursor) -> Rows:
        is_limited = cursor.description and (self.mode == "query" or self.rules.limits_results)
        bytes_max = self.query_bytes_max if self.mode == "query" else RESULT_BYTES_MAX
        memory_bytes = self.memory_bytes / (1 if self.mode == "query" else 3)  # a dry run also encodes them
        try:
            rows = fetch(cursor, bytes_max, memory_bytes) if is_limited else Rows(cursor.fetchall())
        except sqlite3.Error:
            if self._may_recurse:
                cursor.execute("")  # an active statement would block the trial's savepoint
            raise
        rows.rowcount = cursor.rowcount
        if len(rows) > SHIFTED_ROWS_MAX and (self.mode == "query" or self.rules.defers_row_removal):
            rows._shifts_left = SHIFTS_MAX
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
        rows, text, statement, is_recursive = Rows(), self._authorizer.sql, self._authorizer.statement, False
        if self._budget.is_limited:
            parameters = map(self._charged, parameters)

        def recursion_for(each: Parameters) -> Recursion | None:
            self._prepare(text, statement)  # a generator of parameters may have run other statements
            return self._recursions.describe(sql, each)

        def execute(each: Parameters, sql: str) -> int:
            # Versions of `executemany` differ on a statement with rows, and some leave it active.
            if not self.rules.ends_returning_writes:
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
                count = self._recursions.run(recursion, partial(execute, each), sql, each)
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

    def read_own(self, sql: str) -> list[Any]:
        """Read one of replog's tables, without the checks and the charge for a statement."""
        return self.internally(lambda connection: connection.execute(sql).fetchall())

    def update_own(self, sql: str, parameters: Parameters) -> None:
        """Update one of replog's rows. Its few steps matter only to an exact run."""
        if self._budget.is_exact:
            self.execute(sql, parameters)
        else:
            self._authorizer.forget_key_pragma()
            self.internally(lambda connection: connection.execute(sql, parameters))

    def executescript(self, script: str) -> None:
        for statement in split(script):
            self.execute(statement)

    def set_clock(self, unix_seconds: float) -> None:
        self._require_clock_and_seed("set_clock")
        self._functions.set_clock(unix_seconds)

    def set_seed(self, seed: bytes) -> None:
        self._require_clock_and_seed("set_seed")
        self._functions.set_randomness(bytes(memoryview(seed)))

    def _require_clock_and_seed(self, method: str) -> None:
        if not self.mode:
            raise RefusedSQL("the database was used outside of a command or query")
        if self.mode == "command" and not self.rules.has_clock_and_seed:
            raise RefusedSQL(f"{method} needs cluster version 6; upgrade all nodes")

    def allow_steps(self, steps: int) -> None:
        if self.mode != "command" or self._budget.steps:
            raise sqlite3.ProgrammingError("allow_steps must precede the first statement of a command")
        self._budget.allowed = max(self._budget.allowed, steps)

    def forget_statements(self) -> None:
        """Empty the caches. `sqlite3` drops a compiled statement only for a newer one."""
        screen.cache_clear()
        self._keys.hinder.clear()
        for number in range(CACHED_STATEMENTS):
            self._connection.execute(f"-- {number}")

    def count_distinct(self, sql: str) -> None:
        if len(self._distinct) < DISTINCT_STATEMENTS and self._budget.is_limited:
            self._distinct.add(sql)
            if len(self._distinct) == DISTINCT_STATEMENTS:
                self.set_tick()

    def set_tick(self) -> None:
        steps = self.tick = TICK_STEPS if len(self._distinct) < DISTINCT_STATEMENTS else FINE_TICK_STEPS
        self._connection.set_progress_handler(partial(self.on_tick, steps), steps)

    def on_tick(self, steps: int) -> bool:
        """Whether to interrupt the statement. The node's own are not charged."""
        if self.mode:
            self._budget.steps += steps
        return bool(self.mode and self._budget.must_stop) or self.is_cancelled()

    def run(self, run: Callable[[sqlite3.Cursor, str, Any], Rows], sql: str, parameters: object) -> Rows:
        """Check a statement, and let `run` execute it and consume its rows."""
        if not self.mode:
            raise RefusedSQL("the database was used outside of a command or query")
        is_cancelled = self.is_cancelled()  # short statements never reach the progress handler
        # Retries after a local failure are not charged, or this node alone would exceed the limit.
        if self._failure is not None or (is_cancelled and self.mode == "query"):
            raise _Unwind("interrupted")
        budget = self._budget
        budget.steps += STATEMENT_STEPS
        if budget.must_stop or is_cancelled:
            self.abort(sqlite3.OperationalError("interrupted"))
        statement = QUERY
        if self.mode == "command":
            statement = screen(sql, self.rules, is_schema=self._is_schema)
            self.count_distinct(sql)
            if self._keys.are_hidden and (statement.is_definition or statement.is_pragma):
                raise RefusedSQL("refused a schema change or a pragma in the parameters of this executemany")
            if statement.analysis:
                run = partial(self._analyze, statement.analysis)
        elif "optimize" in str(sql).lower() and (analysis := analysis_in(sql)) and not analysis.writes:
            sql, parameters = self._listing(analysis), ()
        if statement.change == "DROP" and self._spares_children_of(statement.target):
            return self._drop_parent(partial(self._run_statement, run, sql, parameters, statement), statement.target)
        rows = self._run_statement(run, sql, parameters, statement)
        if self._authorizer.key_pragma is not None:
            apply = partial(
                self._keys.apply_pragma,
                *self._authorizer.key_pragma,
                self.catalog,
                keeps_orphans=self.rules.keeps_orphans,
            )
            self.internally(apply)
        return rows

    def _spares_children_of(self, table: str) -> bool:
        """SQLite would first delete the rows of the dropped table, and run `ON DELETE` actions."""
        return (
            self.rules.drops_keep_children
            and not self._keys.is_off
            and self.internally(partial(is_parent, parent=table))
        )

    def _drop_parent(self, drop: Callable[[], Rows], table: str) -> Rows:
        """Drop a table with keys off. The command fails if it ends with rows that lack it."""

        def switch_keys(value: str) -> None:
            self.internally(partial(self._keys.apply_pragma, "foreign_keys", value, self.catalog, keeps_orphans=True))

        self._keys.checks_while_off = True
        try:
            switch_keys("off")
            rows, self._dropped_parent = drop(), table
        finally:
            self._keys.checks_while_off = False
            if self._keys.is_off and self._failure is None:
                switch_keys("on")
        return rows

    def _analyze(self, analysis: Analysis, *_: object) -> Rows:
        """Run `ANALYZE` without charging steps, which differ by build; the data bounds them."""
        if self._is_nested:
            raise RefusedSQL("refused ANALYZE in the parameters of an executemany")
        return Rows(self.internally(partial(self._statistics.analyze, analysis)))

    def _listing(self, analysis: Analysis) -> str:
        """Return a query for the rows of a `PRAGMA optimize` that only lists its work."""
        rows = self.internally(partial(self._statistics.analyze, analysis))
        values = "".join(f", ({self._functions.built_in('quote', row)})" for row in rows)
        return f"SELECT column1 AS optimize FROM (VALUES (NULL){values}) WHERE column1 NOT NULL"  # noqa: S608 - quoted

    @property
    def replicates_statistics(self) -> bool:
        return self.mode == "command" and self.rules.replicates_statistics

    def _prepare(self, sql: str, statement: Screened) -> None:
        self._authorizer.begin(sql, statement)
        self._may_recurse = False
        if self.rules.limits_values and self.mode == "command":
            catalog = self.current_catalog()
            if self.rules.refuses_stored_clock and not statement.is_pragma:
                self._guard_stored_dates(sql, catalog, is_definition=statement.is_definition)
            if self._limits_recursion and not statement.is_pragma:  # that takes effect when it is compiled
                self._may_recurse = statement.may_recurse or catalog.may_recurse
        if self._authorizer.key_pragma is not None and has_keyword(sql, r"\w"):
            self._authorizer.forget_key_pragma()
        if statement.write == "INSERT" and (statement.is_upsert or self._probe.may_lack_rowids):
            self.internally(lambda _: self._probe.forget_rowid())  # it may change rows, and insert no rowid
        elif statement.is_trigger:
            self._authorizer.protect_from_triggers(self.internally(index_tables))
        elif statement.change:
            self._probe.note_table(sql)
        if statement.outdates_guards:  # the triggers must be those that a restart would create
            self.internally(partial(unguard_rowids, table=statement.target))

    def _guard_stored_dates(self, sql: str, catalog: SchemaInfo, *, is_definition: bool) -> None:
        functions = frozenset[str]()
        if self._stored_dates.may_concern(sql, catalog, is_definition=is_definition):
            functions = self.internally(partial(self._stored_dates.functions_of, sql, is_definition=is_definition))
        self._functions.deny_clock_to(functions)

    def _run_statement(self, run: Any, sql: str, parameters: object, statement: Screened) -> Rows:
        self._prepare(sql, statement)
        cursor, hidden, text = self._connection.cursor(), None, sql
        try:
            if self.rules.keeps_orphans and (own := statement.own_write) and self._keys.may_cascade_to(own):
                self._measure_period(sql, statement, own)
            if self._keys.is_off and self._is_hindered_by_keys(sql, statement):
                hidden, self._keys.are_hidden = self._or_abort(partial(HiddenKeys, sql)), True
                text = hidden.hidden_in(sql) if statement.change == "ALTER" else sql
            # The authorizer does not see a cached statement again, so its text has the mode.
            mode = self.mode if self._budget.rows is None else "exact"
            rows: Rows = run(cursor, f"/* {mode} {self.cluster_version} {self._keys.is_off} */ {text}", parameters)
            if cursor.description:
                rows.columns = tuple([column[0] for column in cursor.description])
            if rows.rowcount < 0 and statement.write:
                rows.rowcount = self.internally(lambda _: self._probe.changes())
            if statement.write == "INSERT" and rows.rowcount and cursor.lastrowid != NO_ROWID:
                rows.lastrowid = cursor.lastrowid
            if rows.columns == _VIOLATION_COLUMNS and has_keyword(sql, PRAGMA):
                rows.sort(key=lambda row: row[0])  # SQLite's order of tables changes at a restart
        except (sqlite3.Error, MemoryError) as error:
            self._check(error)
            if self._authorizer.refusal or str(error) == TOO_LARGE:
                raise RefusedSQL(f"refused {self._authorizer.refusal or TOO_LARGE}") from None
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
                if not statement.change and self.rules.tracks_actions_by_target:  # it may be about a trigger
                    self.internally(self._keys.find_actions)
                self._check_definition()
            if self._settings.written and self.mode == "command" and self._failure is None:
                self.internally(self._settings.after_statement)
            may_change_plans = statement.is_definition or self._statistics.is_written
            if may_change_plans and self.replicates_statistics and self._failure is None:
                self._or_abort(self._statistics.after_statement)
            if statement.writes_sequences and self._failure is None and self.internally(has_large_sequence):
                self.abort(RefusedSQL(f"refused {TOO_LARGE}"))
        return rows

    def _measure_period(self, sql: str, statement: Screened, own: OwnWrite) -> None:
        """Prepare a `DELETE` so that the authorizer can tell it from the cascades to its table."""
        self._prepare(sql, statement._replace(own_write=own._replace(period=math.inf)))
        opcodes(self._connection, sql, object())  # invalid parameters end it after exactly one compilation
        self._prepare(sql, statement._replace(own_write=own._replace(period=self._keys.lookalikes)))

    def _is_hindered_by_keys(self, sql: str, statement: Screened) -> bool:
        """Whether a statement can run only with hidden keys, although they are off.

        A fresh compilation decides. Waiting for the statement's own error would not do: a node that
        has cached it fails later than the others, after it has consumed parameters.
        """
        keys = self._keys
        # After a reload of the schema, an outer statement would be compiled with this one's rules.
        if not self.rules.hides_keys or self._is_nested:
            return False
        if statement.change == "ALTER":  # the keys are stored unseen, so SQLite must have accepted them
            is_legacy_rename = sql.startswith(KEEPS_REFERENCES) and renames_table(sql)
            is_hindered = is_legacy_rename or has_keyword(sql, _ADDS_KEY_WITH_DEFAULT)
            return is_hindered and self._authorizer.compile_error(sql) in ("", _KEY_WITH_DEFAULT)
        if statement.change == "DROP":
            return bool(keys.children and self._authorizer.compile_error(sql))
        if not (statement.write and self.internally(partial(keys.may_hinder, statement.own_write))):
            return False
        if sql not in keys.hinder:
            if len(keys.hinder) >= CACHED_STATEMENTS:
                keys.hinder.clear()
            error = self._authorizer.compile_error(sql)
            keys.hinder[sql] = error.startswith(KEY_ERRORS) or error.endswith(MAY_BE_ACTION)
        return keys.hinder[sql]

    def _or_abort(self, work: Callable[[sqlite3.Connection], _T]) -> _T:
        """Like `internally`, for work that must not remain half done."""
        try:
            return self.internally(work)
        except sqlite3.Error as error:
            self.abort(error)

    def _check_definition(self) -> None:
        """Abort if the statement has made a virtual table unsafe. Even a savepoint could crash."""
        self._schema_reloads = 0
        if (before := self.catalog) is not None:
            self.catalog, self._is_schema_changed = self.internally(SchemaInfo), True
            for table, cause in self.catalog.hazards.items():
                if table not in before.hazards:
                    self.abort(RefusedSQL(f"refused a schema in which {cause}"))
            if before.has_virtual_tables:  # FTS4 may take its columns from another table as it opens
                self.internally(reload_schema)

    def check_command(self) -> None:
        """Raise what a commit of the command would."""
        if self._keys.is_off and self._authorizer.key_pragma is not None:
            raise RefusedSQL("refused PRAGMA foreign_keys = OFF as the last statement: it ends with its command")
        if self._keys.is_deferred or self._probe.may_defer:
            try:
                self.internally(partial(self._keys.check, keeps_orphans=self.rules.keeps_orphans))
            except sqlite3.IntegrityError as error:
                if self._dropped_parent:
                    error.args = (f"{error}; {_DROP_ADVICE.format(table=self._dropped_parent)}",)
                raise

    def reset(self) -> None:
        """Forget what a command has set."""
        is_fine = len(self._distinct) == DISTINCT_STATEMENTS
        self._distinct.clear()
        if is_fine:
            self.set_tick()
        self._functions.forget_clock_and_seed()
        self._authorizer.forget_key_pragma()
        self._dropped_parent = ""
        self._keys.checks_while_off = False  # it is set before a pragma, which may have failed
        if self._keys.is_deferred and self._failure is None:
            self.internally(self._keys.reset)

    def _check(self, error: Exception) -> None:
        """Raise `Aborted` if the transaction cannot continue after `error`."""
        if self._functions.take_interruption():
            error.args = ("interrupted",)
            vars(error).update(sqlite_errorcode=sqlite3.SQLITE_INTERRUPT, sqlite_errorname="SQLITE_INTERRUPT")
        if self.mode != "query" and getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT:
            self.abort(error)  # only the budget decides whether that is its result
        if suggests_corruption(error) or depends_on_machine(error) or not self._connection.in_transaction:
            self.abort(error)

    def abort(self, error: Exception) -> NoReturn:
        self._failure = self._failure or Aborted(self._path, error)
        raise self._failure from error

    def _guard_rowids(self, connection: sqlite3.Connection) -> None:
        guard_rowids(connection, self.rules)

    def internally(self, work: Callable[[sqlite3.Connection], _T]) -> _T:
        """Run statements that the authorizer would refuse the application."""
        mode, self.mode = self.mode, ""
        try:
            return work(self._connection)
        except (sqlite3.Error, MemoryError) as error:
            self.mode = mode  # an interrupted query aborts nothing, and may run again as a slow read
            self._check(error)
            raise
        finally:
            self.mode = mode
