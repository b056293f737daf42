"""`connect`, `Connection` and `Cursor`."""

from __future__ import annotations

import math
import os
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from functools import lru_cache, partial, wraps
from itertools import chain, islice
from types import GeneratorType
from typing import TYPE_CHECKING, Any, Concatenate, Final, Literal, ParamSpec, Self, TypeVar

from replog.blocking.access import BlockingAccess
from replog.blocking.client import ReplogClient
from replog.blocking.loop_thread import LoopThread
from replog.errors import ConfigError
from replog.security.discovery import Tls, chosen
from replog.sqlite import unsupported
from replog.sqlite.dbapi import conversion, schema_copy
from replog.sqlite.dbapi.channel import SQLChannel, in_parts, statement_of
from replog.sqlite.dbapi.emulation import LAST_ROWID, defers_keys, legacy_rename, with_last_rowid
from replog.sqlite.dbapi.maintenance import is_maintenance, maintain
from replog.sqlite.dbapi.parsing import bindings_of, classify
from replog.sqlite.dbapi.script import Script
from replog.sqlite.dbapi.settings import ConnectionSettings
from replog.sqlite.dbapi.transaction import ClientTransaction
from replog.sqlite.foreign_keys import BOOLEANS
from replog.sqlite.protocol import Bindings, Read, SQLReply, SQLStep, Statement, StepKind, error_of
from replog.sqlite.rowids import quoted
from replog.sqlite.screening import Parameters
from replog.sqlite.statements import keywords, lazy_tokens, renames_table, split, write_verb
from replog.system import sqlite_connection
from replog.text.loggers import named_logger
from replog.validation import parsing
from replog.validation.arguments import check_seconds

if TYPE_CHECKING:
    from replog.blocking.node import Node

_P = ParamSpec("_P")
_T = TypeVar("_T")
_Owner = TypeVar("_Owner", bound="Connection | Cursor")
_READ_COMMITTED: Final = "READ COMMITTED"
_READ_UNCOMMITTED: Final = "READ UNCOMMITTED"
"""This level acts as `READ COMMITTED`. SQLite also ignores it, except with a shared cache."""
_LEVELS: Final = ("", "DEFERRED", "SERIALIZABLE", "IMMEDIATE", "EXCLUSIVE", _READ_COMMITTED, _READ_UNCOMMITTED)
_RELEASE_IS_NO_COMMIT: Final = (
    "rolled back the writes of a released savepoint, which sqlite3 would have committed at the RELEASE;"
    " to keep them, call commit() after it, or connect with emulate=sqlite3"
)
_PRAGMA_IS_NOT_IGNORED: Final = (
    "PRAGMA foreign_keys has turned the keys on within a transaction, where sqlite3 ignores it, so deletes"
    " now cascade; to have it ignored, connect with emulate=sqlite3"
)
_LEGACY_CONTROL: Final = -1
"""The value of `sqlite3.LEGACY_TRANSACTION_CONTROL`, which Python 3.11 lacks."""
_log: Final = named_logger("replog")


class _SharedClient(ReplogClient):
    """Serves all connections of a process to one cluster, so that their commits are batched."""

    def _start(self) -> LoopThread:
        thread = super()._start()
        # During `__del__` weak references still work, so another thread could get a closing client.
        weakref.finalize(self, thread.begin_closing).atexit = False
        return thread

    def __del__(self) -> None:
        """Skip the warning for an unclosed client, since the finalizer closes this one."""


_clients: Final = weakref.WeakValueDictionary[object, _SharedClient]()


def _shared_client(addresses: tuple[str, ...], cluster_id: str, tls: Tls) -> _SharedClient:
    key = os.getpid(), addresses, cluster_id, tls
    client = _clients[key] = _clients.get(key) or _SharedClient([*addresses], cluster_id=cluster_id, tls=tls)
    return client


def connect(
    cluster: str | Sequence[str] | ReplogClient | Node,
    *,
    timeout: float = 30.0,
    isolation_level: str | None = "DEFERRED",
    cluster_id: str = "",
    tls: Tls = None,
    detect_types: int = 0,
    autocommit: bool | int = _LEGACY_CONTROL,
    emulate: Literal["sqlite3"] | None = None,
    statement_timeout: float | None = None,
) -> Connection:
    """Connect to a cluster that runs `SQLService`.

    - `cluster`: the `host:port` of some nodes, as a list or separated by commas. Or a client or
      node of `replog.blocking`, which stays open after the connection.
    - `timeout`: how many seconds a call waits for a leader, the write lock, a dry run or a commit.
    - `isolation_level`: see `Connection.isolation_level`.
    - `cluster_id`, `tls`: as for `replog.ReplogClient`. They apply only to addresses.
    - `detect_types`: as for `sqlite3.connect`. `PARSE_DECLTYPES` adds a round trip to each query.
    - `autocommit`: see `Connection.autocommit`.
    - `emulate`: `"sqlite3"` for a program that was written for that module. Foreign keys are then
      off at first, and transactions begin and end as they do there.
    - `statement_timeout`: see `Connection.statement_timeout`.
    """
    connection = Connection(open_channel(cluster, timeout=timeout, cluster_id=cluster_id, tls=tls))
    connection._start(isolation_level, detect_types, autocommit, emulate, statement_timeout)
    return connection


def open_channel(
    cluster: str | Sequence[str] | ReplogClient | Node,
    *,
    timeout: float = 30.0,
    cluster_id: str = "",
    tls: Tls = None,
    channel: type[SQLChannel] = SQLChannel,
) -> SQLChannel:
    """Check the arguments of `connect`, and return a channel for them."""
    check_seconds("timeout", timeout)
    if not timeout:
        raise ConfigError("timeout", timeout, "more than 0 seconds")
    if isinstance(cluster, BlockingAccess):
        return channel(lambda: cluster, timeout)
    needs_tls = parsing.endpoints("cluster", [*cluster] if isinstance(cluster, tuple) else cluster)
    files = chosen(tls, [*needs_tls])
    if files is None and any(needs_tls.values()):
        raise ConfigError("cluster", cluster, "https:// only with a certificate: pass tls")
    return channel(partial(_shared_client, (*needs_tls,), cluster_id, files or ""), timeout)


def _exclusive(method: Callable[Concatenate[_Owner, _P], _T]) -> Callable[Concatenate[_Owner, _P], _T]:
    """Make a method wait for the calls that other threads or tasks have begun on its connection."""

    @wraps(method)
    def call(self: _Owner, /, *arguments: _P.args, **options: _P.kwargs) -> _T:
        owner: Connection | Cursor = self
        with (owner.connection if isinstance(owner, Cursor) else owner)._open().mutex:
            return method(self, *arguments, **options)

    return call


class Connection:
    """A connection from `connect`, for one call at a time. It survives failovers and outages.

    In a forked child, a connection to addresses reconnects by itself.
    As a context manager it commits, or rolls back after an exception, and stays open.
    """

    row_factory: Callable[[Cursor, tuple[Any, ...]], Any] | None = None
    """Converts the rows of new cursors, as in `sqlite3`. It may be `sqlite3.Row`."""
    text_factory: Callable[[bytes], Any] = str
    """Converts the UTF-8 of each text in a result, as in `sqlite3`."""
    total_changes = 0
    """The sum of `rowcount` over this connection's writes, which omits the changes of triggers."""

    def __init__(self, _channel: SQLChannel, /) -> None:
        self._channel: SQLChannel | None = _channel
        self._transaction: ClientTransaction | None = None
        self._isolation_level: str | None = None
        self._autocommit: bool | int = _LEGACY_CONTROL
        self._emulates_sqlite3 = False
        self._deferral = ""
        """A `PRAGMA defer_foreign_keys` that waits for the first write of the next transaction."""
        self._was_ended_by_sql = False
        """A `COMMIT` or `ROLLBACK` statement has ended the last transaction."""
        self._settings = ConnectionSettings()
        self._last_rowid: int | None = 0
        """None after `executemany`, whose reply does not have it."""
        self._ends_at_release = False
        """Without an isolation level, releasing the outermost savepoint commits."""
        self._began_with_savepoint = False
        self._has_released_writes = False
        """At `READ COMMITTED`: `sqlite3` would have committed writes that are still open here."""
        self._definitions: list[str] = []
        """The schema changes that have not been checked for objects that will fail."""
        self._is_in_script = False
        self._statement_timeout: float | None = None
        self._trace: Callable[[str], object] | None = None

    def _start(
        self,
        isolation_level: str | None = "DEFERRED",
        detect_types: int = 0,
        autocommit: bool | int = _LEGACY_CONTROL,
        emulate: str | None = None,
        statement_timeout: float | None = None,
    ) -> None:
        """Apply these arguments of `connect`, and check that the cluster runs the SQL service."""
        if emulate not in (None, "sqlite3"):
            raise ConfigError("emulate", emulate, "'sqlite3' or None")
        self._settings.detect_types, self._emulates_sqlite3 = detect_types, emulate is not None
        self.isolation_level, self.autocommit = isolation_level, autocommit
        self._settings.switches["foreign_keys"] = emulate is None
        self.statement_timeout = statement_timeout
        self._open().greet()

    @property
    def statement_timeout(self) -> float | None:
        """The seconds after which a statement is interrupted, and raises `OperationalError`.

        They include waits for the write lock and for rows, but not the time between two fetches.
        A commit is never interrupted. `None`, the default, and 0 set no limit.
        """
        return self._statement_timeout

    @statement_timeout.setter
    def statement_timeout(self, seconds: float | None) -> None:
        if seconds is not None:
            check_seconds("statement_timeout", seconds)
        self._statement_timeout = seconds

    def _time_limit(self) -> AbstractContextManager[None]:
        return self._open().time_limit(self._statement_timeout) if self._statement_timeout else nullcontext()

    @property
    def isolation_level(self) -> str | None:
        """When a transaction begins, and when it takes the write lock.

        - `"DEFERRED"`: any statement begins a transaction. Without `BEGIN`, each read sees the
          newest data. The first write locks, and fails if the result of a read has changed.
        - `"SERIALIZABLE"`: the same, but all reads see one snapshot, as they do after `BEGIN`.
        - `"IMMEDIATE"`: its first statement locks, so it waits for others and does not conflict.
        - `"READ COMMITTED"`: as in `sqlite3`, an INSERT, UPDATE or DELETE begins the transaction.
          Before that, each read sees the newest data, and a schema change commits by itself.
        - `None`: each statement outside of `BEGIN` commits by itself. Setting this commits.

        With `emulate="sqlite3"`, every level but `None` means `"READ COMMITTED"`, as it does there.
        """
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is None and not self._is_always_in_transaction:
            self.commit()
        elif level is not None and str(level).upper() not in _LEVELS:
            raise ValueError(
                f"isolation_level is {level!r};"
                " it must be 'DEFERRED', 'SERIALIZABLE', 'IMMEDIATE', 'READ COMMITTED' or None"
            )
        self._isolation_level = level and level.upper()

    @property
    def autocommit(self) -> bool | int:
        """Whether statements commit by themselves, as in `sqlite3` of Python 3.12.

        - `True`: each statement outside of `BEGIN` commits by itself. Setting this commits.
        - `False`: with `emulate`, a serializable transaction is always open. Without it,
          `isolation_level` decides, and its default then has that effect.
        - `-1`, the default, which is `sqlite3.LEGACY_TRANSACTION_CONTROL`: the level decides.
        """
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool | int) -> None:
        if self._emulates_sqlite3 and value not in (True, False, _LEGACY_CONTROL):
            raise ValueError(f"autocommit is {value!r}; it must be True, False or {_LEGACY_CONTROL}")
        if value == 1:
            self.commit()
        self._autocommit = value if value == _LEGACY_CONTROL else value == 1
        self._was_ended_by_sql = False

    @property
    def _is_always_in_transaction(self) -> bool:
        """`sqlite3` then begins the next one in `commit` and `rollback`, but not after `COMMIT`."""
        return self._emulates_sqlite3 and self._autocommit is False and not self._was_ended_by_sql

    @property
    def _level(self) -> str | None:
        """The isolation level in force, given `autocommit` and `emulate`."""
        if self._is_in_script or self._autocommit is True:
            return None
        if self._emulates_sqlite3 and self._autocommit is False:
            return "DEFERRED" if self._is_always_in_transaction else None
        if self._emulates_sqlite3 and self._isolation_level is not None:
            return _READ_COMMITTED
        return _READ_COMMITTED if self._isolation_level == _READ_UNCOMMITTED else self._isolation_level

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. A read also opens one, except at `READ COMMITTED`."""
        return self._transaction is not None

    def cursor(self) -> Cursor:
        """A new cursor."""
        self._open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = (), /) -> Cursor:
        """Call `execute` on a new cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Cursor:
        """Call `executemany` on a new cursor."""
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """Call `executescript` on a new cursor."""
        return self.cursor().executescript(script)

    def create_function(self, name: str, narg: int, func: object, *, deterministic: bool = False) -> None:  # noqa: ARG002
        """Accept a definition as `sqlite3` does. A statement that calls the function fails."""
        self._settings.define(name, func)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: object) -> None:  # noqa: ARG002
        """See `create_function`."""
        self._settings.define(name, aggregate_class)

    def create_window_function(self, name: str, num_params: int, aggregate_class: object, /) -> None:  # noqa: ARG002
        """See `create_function`."""
        self._settings.define(name, aggregate_class)

    def create_collation(self, name: str, compare: object, /) -> None:
        """Accept a definition as `sqlite3` does. A statement that needs the collation fails."""
        if (name := name.upper()) == "BINARY":
            raise sqlite3.NotSupportedError("the SQL service cannot replace BINARY, the collation of all text")
        if compare is None:
            self._settings.collations.discard(name)
        elif name in ("NOCASE", "RTRIM"):  # a node reports any other as missing
            self._settings.collations.add(name)

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        """Call a function with the text of each statement, without the values of its parameters."""
        self._trace = trace_callback

    def set_progress_handler(self, progress_handler: Callable[[], object] | None, n: int) -> None:
        """Call a function twice a second while a statement waits. A true result interrupts it."""
        self._open().progress_handler = progress_handler if n > 0 else None

    def interrupt(self) -> None:
        """From any thread, make a statement that is running raise `OperationalError`."""
        if channel := self._channel:
            channel.is_interrupted = True

    def set_authorizer(self, authorizer_callback: object) -> None:
        """Accept only `None`, since the nodes cannot ask a client for permission."""
        if authorizer_callback is not None:
            raise sqlite3.NotSupportedError("the SQL service cannot call the function of set_authorizer")

    def enable_load_extension(self, enable: bool, /) -> None:
        """Does nothing. The nodes load no extensions."""

    def getlimit(self, category: int, /) -> int:
        """A limit of this process's SQLite, which is that of the nodes if they have the same."""
        with closing(sqlite_connection.connect(":memory:")) as local:
            return local.getlimit(category)

    @_exclusive
    def commit(self) -> None:
        """Make the transaction durable on a majority. If this raises, call `rollback`.

        After any `sqlite3.Error` but `CommitUnknown`, nothing was committed.
        """
        self._open()
        self._was_ended_by_sql = self._settings.has_begun = False
        if self._transaction is not None:
            with self._open().time_limit(math.inf):
                self._transaction.commit()
            self._transaction.has_ended = True
            self._transaction, self._deferral = None, ""
            self._report_schema(is_complete=len(self._definitions) > 1)

    @_exclusive
    def rollback(self) -> None:
        """Drop the transaction. This succeeds even if the cluster is unreachable."""
        channel = self._open()
        transaction, self._transaction = self._transaction, None
        self._was_ended_by_sql = self._settings.has_begun = False
        if not self._is_in_script:
            self._definitions = []
        if transaction is not None:
            self._deferral, transaction.has_ended = "", True
            transaction.unlock()  # first, since a cancelled task may not get past one request
            if self._has_released_writes:
                _log.warning(_RELEASE_IS_NO_COMMIT)
        channel.delete_spools()

    def close(self) -> None:
        """Roll back, and close the connection. Closing twice is harmless."""
        if self._channel is not None:
            with (channel := self._open()).mutex:
                if not channel.is_closed:
                    self.rollback()
                    self._channel, channel.is_closed = None, True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self.commit()
        finally:
            self.rollback()

    @property
    def _keys_off(self) -> bool:
        return self._settings.keys_off

    @contextmanager
    def _running_script(self) -> Iterator[None]:
        """Only `BEGIN` begins a transaction, and the schema is checked after the last statement."""
        self._is_in_script = True
        try:
            yield
        finally:
            self._is_in_script = False
        self._report_schema(is_complete=True)

    def _report_schema(self, *, is_complete: bool) -> None:
        if not self._definitions or self._is_in_script or self._transaction is not None:
            return
        definitions, self._definitions = self._definitions, []
        all_keys = any(unsupported.may_remove_parent_key(sql, is_complete=is_complete) for sql in definitions)
        if all_keys or any(map(unsupported.is_suspect, definitions)):
            names = {name for sql in definitions for name in unsupported.defined_names(sql)}
            with suppress(sqlite3.Error):  # the commit has succeeded
                channel, step = self._open(), SQLStep(StepKind.READ, statement_of(unsupported.SCHEMA_QUERY, [[]]))
                rows = channel.rows(channel.query(Read(channel.serial(), [step])))
                unsupported.report(rows, names, is_complete=is_complete, all_keys=all_keys)

    def _open(self) -> SQLChannel:
        if self._channel is None:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")
        if (channel := self._channel.in_this_process()) is not self._channel:
            self._channel = channel
            if (inherited := self._transaction) is not None:
                self._transaction = inherited.after_fork(channel)
        return self._channel

    def _begin(self, level: str | None) -> ClientTransaction:
        if self._transaction is None:
            self._transaction = ClientTransaction(
                self._open(),
                locks=level in ("IMMEDIATE", "EXCLUSIVE"),
                checks_reads=level != _READ_COMMITTED,
                keeps_snapshot=level == "SERIALIZABLE" or self._autocommit is False or self._settings.has_begun,
            )
            self._ends_at_release, self._began_with_savepoint, self._has_released_writes = level is None, False, False
        return self._transaction

    def _begin_writing(self) -> ClientTransaction:
        transaction, deferral, self._deferral = self._begin(self._level), self._deferral, ""
        if deferral:
            transaction.execute(StepKind.WRITE, statement_of(deferral, [[]], keys_off=self._keys_off))
        return transaction

    def _schema(self) -> schema_copy.Schema:
        return tuple(self._open().rows(self._run(unsupported.SCHEMA_QUERY, "read", [])))

    def _prepared(self, sql: str, kind: str) -> str:
        """Return the SQL to send under this connection's settings, or raise if it must not run."""
        self._settings.check_against_schema(sql, kind, self._schema)
        return self._settings.applied_to(sql, kind)

    def _traced(self, sql: str) -> None:
        if self._trace is not None:
            with suppress(Exception):  # as in `sqlite3`
                self._trace(sql)

    def _execute(self, sql: str, bindings: Bindings) -> SQLReply:
        kind, argument = classify(sql)
        self._traced(sql)
        is_tolerant = self._is_in_script or (kind == "definition" and self._settings.tolerates_maintenance)
        if kind == "optimize" or (is_tolerant and is_maintenance(sql)):
            # Hooks run the pragma for each connection, even while their own thread holds the lock.
            return maintain(sql, partial(self._run_aside, waits_for_lock=kind != "optimize"))
        if kind not in ("read", "write", "definition", "drop_table"):
            return self._control(kind, argument)
        sql = self._prepared(sql, kind)
        if kind == "definition" and self._settings.switches["legacy_alter_table"] and renames_table(sql):
            return self._rename_as_legacy(sql)
        if kind != "definition" and self._last_rowid is not None and "last_insert_rowid" in sql.lower():
            value = f"CAST({self._last_rowid} AS INTEGER)"
            reply = self._run(with_last_rowid(sql, value), kind, bindings)
            reply.columns = tuple([name.replace(value, LAST_ROWID) for name in reply.columns])
        else:
            reply = self._run(sql, kind, bindings)
        self.total_changes += max(reply.rowcount, 0)
        if reply.lastrowid is not None:
            self._last_rowid = reply.lastrowid
        if kind in ("definition", "drop_table"):
            self._definitions.append(sql)
            self._report_schema(is_complete=False)
        return reply

    def _run_aside(self, sql: str, kind: str, bindings: Bindings, *, waits_for_lock: bool) -> SQLReply:
        """Run a statement in the transaction that has the write lock, or else outside of any."""
        sql = self._prepared(sql, kind)
        if self._transaction is not None and self._transaction._locks:
            return self._run(sql, kind, bindings)
        channel = self._open().sibling()
        channel.statement_ends_at, channel.waits_for_lock = self._open().statement_ends_at, waits_for_lock
        return Connection(channel)._run(sql, kind, bindings)

    def _rename_as_legacy(self, sql: str) -> SQLReply:
        def execute(sql: str, bindings: Bindings) -> list[Any]:
            return [*self._open().rows(self._run(sql, classify(sql)[0], bindings))]

        commits = self._transaction is None and self._level in (None, _READ_COMMITTED)
        transaction = self._begin("IMMEDIATE" if commits else self._level)
        try:
            with transaction.atomically():
                legacy_rename(sql, execute, keys_off=self._keys_off)
            if commits:
                self.commit()
        finally:
            if commits:
                self.rollback()
        return SQLReply()

    def _begins_transaction(self, sql: str, kind: str) -> bool:
        if (level := self._level) != _READ_COMMITTED:
            return level is not None
        # `sqlite3` looks only at the first keyword, so a write that begins with WITH commits.
        return kind == "write" and not (self._emulates_sqlite3 and next(lazy_tokens(sql)) == "with")

    def _run(self, sql: str, kind: str, bindings: Bindings) -> SQLReply:
        # With foreign keys on, DROP TABLE would delete the child rows of a table that is rebuilt.
        statement = statement_of(sql, [bindings], keys_off=self._keys_off or kind == "drop_table")
        if self._transaction is not None or self._begins_transaction(sql, kind):
            if kind == "read":
                return self._begin(self._level).execute(StepKind.READ, statement)
            return self._begin_writing().execute(StepKind.WRITE, statement)
        channel = self._open()
        if kind != "read":
            self._deferral = sql if self._emulates_sqlite3 and kind == "definition" and defers_keys(sql) else ""
            return channel.autocommit(statement)
        reply = channel.query(Read(channel.serial(), [SQLStep(StepKind.READ, statement)], streams=True))
        if reply.error:
            raise error_of(reply.error)
        return reply

    def _execute_many(self, sql: str, statements: Iterator[Statement]) -> int:
        if self._transaction is None and not self._begins_transaction(sql, "write"):
            return self._open().autocommit(next(statements), statements).rowcount
        transaction, first = self._begin_writing(), [*islice(statements, 2)]
        if len(first) == 1:
            return transaction.execute(StepKind.WRITE, first[0]).rowcount
        with transaction.atomically():
            return sum(transaction.execute(StepKind.WRITE, each).rowcount for each in chain(first, statements))

    def _control(self, kind: str, argument: str) -> SQLReply:
        match kind:
            case "begin":
                if self._transaction is not None and self._level is not None and self._transaction.has_only_read:
                    self.rollback()  # in `sqlite3`, reads would not have begun one
                if self._transaction is not None:
                    raise sqlite3.OperationalError("cannot start a transaction within a transaction")
                transaction = self._begin(argument.upper())
                transaction.keep_snapshot()
                try:
                    if argument:
                        transaction.speculate([])
                except BaseException:
                    self.rollback()
                    raise
            case "commit":
                self.commit()
                self._was_ended_by_sql = True
            case "rollback":
                self.rollback()
                self._was_ended_by_sql = True
            case "savepoint" | "release" | "rollback_to":
                self._savepoint(StepKind[kind.upper()], argument)
            case "pragma":
                return self._pragma(*argument.split("=", 1))
        return SQLReply()

    def _pragma(self, name: str, value: str) -> SQLReply:
        if name == "foreign_keys" and value and (self._transaction is not None or self._is_always_in_transaction):
            if self._emulates_sqlite3:
                return SQLReply()
            if self._level == _READ_COMMITTED and self._keys_off and BOOLEANS[value]:
                _log.warning(_PRAGMA_IS_NOT_IGNORED)
        return self._settings.pragma(name, value)

    def _savepoint(self, kind: StepKind, name: str) -> None:
        begins = self._transaction is None
        if begins and kind is not StepKind.SAVEPOINT:
            raise sqlite3.OperationalError(f"no such savepoint: {name}")
        level = self._level
        # In `sqlite3`, a savepoint outside of a transaction is a BEGIN, whatever the level.
        transaction = self._begin(None if self._emulates_sqlite3 and level == _READ_COMMITTED else level)
        self._began_with_savepoint |= begins
        transaction.keep_snapshot()
        transaction.savepoint(kind, name)
        if self._began_with_savepoint and not transaction.depth:
            if self._ends_at_release:
                self.commit()
            elif self._level == _READ_COMMITTED and not transaction.has_only_read:
                self._has_released_writes = True


class Cursor:
    """Runs statements, and iterates over the rows of the last one."""

    arraysize = 1
    """The default size of `fetchmany`."""
    description: tuple[tuple[str, None, None, None, None, None, None], ...] | None = None
    """An item for each column of the result, which begins with its name."""
    rowcount = -1
    """The number of rows that an INSERT, UPDATE or DELETE has changed."""
    lastrowid: int | None = None
    """As in `sqlite3`, the last rowid that the connection had inserted when `execute` returned."""

    def __init__(self, connection: Connection, /) -> None:
        self.connection = connection
        self.row_factory = connection.row_factory
        self._rows: Iterator[Any] | None = iter(())
        self._convert: Callable[[tuple[Any, ...]], tuple[Any, ...]] | None = None

    @_exclusive
    def execute(self, sql: str, parameters: Parameters = (), /) -> Self:
        """Run one statement, with parameters for `?` or `:name`. If it fails, it has no effect."""
        self._reset()
        with self.connection._time_limit():
            reply = self.connection._execute(sql, bindings_of(parameters))
        self._choose_conversion(sql, reply)
        self.description = tuple([(name, None, None, None, None, None, None) for name in reply.columns]) or None
        self.rowcount = reply.rowcount
        self.lastrowid = self.lastrowid if self.connection._last_rowid is None else self.connection._last_rowid
        self._rows = self.connection._open().rows(reply) if reply.more else iter(reply.rows)
        return self

    def _choose_conversion(self, sql: str, reply: SQLReply) -> None:
        connection, self._convert = self.connection, None
        detect_types = connection._settings.detect_types
        if not reply.columns or not (detect_types or connection.text_factory is not str):
            return
        declared = self._declared_types(sql) if reply.rows and classify(sql)[0] == "read" else ()
        converters = conversion.converters_of(reply.columns, declared, detect_types)
        if any(converters) or connection.text_factory is not str:
            self._convert = partial(conversion.converted, converters, connection.text_factory)
        if detect_types & sqlite3.PARSE_COLNAMES:
            reply.columns = tuple(map(conversion.without_type, reply.columns))

    def _declared_types(self, sql: str) -> tuple[str, ...]:
        if self.connection._settings.detect_types & sqlite3.PARSE_DECLTYPES:
            return schema_copy.declared_types(self.connection._schema(), sql)
        return ()

    @_exclusive
    def executemany(self, sql: str, parameters: Iterable[Parameters], /) -> Self:
        """Run an INSERT, UPDATE or DELETE for each item. If one fails, none has an effect."""
        self._reset()
        if (kind := classify(sql)[0]) not in ("write", "definition"):
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        self.connection._traced(sql)
        sql = self.connection._prepared(sql, kind)
        parts, keys_off = in_parts(map(bindings_of, parameters)), self.connection._keys_off
        if write_verb(keywords(sql)) == "INSERT":
            self.connection._last_rowid = None
        statements = (statement_of(sql, part, keys_off=keys_off) for part in parts)
        with self.connection._time_limit():
            self.rowcount = self.connection._execute_many(sql, statements)
        self.connection.total_changes += max(self.rowcount, 0)
        return self

    @_exclusive
    def executescript(self, script: str, /) -> Self:
        """Commit, and run several statements. Outside of `BEGIN`, each commits by itself.

        An error has a note with its statement and line. With `emulate`, this does not commit
        first if `autocommit` is `True` or `False`, as in `sqlite3`.
        """
        connection = self.connection
        if not connection._emulates_sqlite3 or connection.autocommit == _LEGACY_CONTROL:
            connection.commit()
        elif connection._is_always_in_transaction:
            connection._begin(connection._level)
        Script(connection, self.execute).run(split(script))
        return self

    def fetchone(self) -> Any:
        """The next row, or `None`."""
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Up to `size` further rows."""
        return [*islice(self, self.arraysize if size is None else size)]

    def fetchall(self) -> list[Any]:
        """All remaining rows."""
        rows = self._open()
        is_plain = self._convert is None and self.row_factory is None and type(self).__next__ is Cursor.__next__
        return [*rows] if is_plain and not isinstance(rows, GeneratorType) else [*self]  # a fetch may fail

    def close(self) -> None:
        """Drop the remaining rows."""
        self._rows = None

    def setinputsizes(self, sizes: object, /) -> None:
        """Does nothing."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Does nothing."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        rows, factory = self._open(), self.row_factory
        try:
            row = next(rows)
        except StopIteration:
            raise
        except BaseException:
            self.close()  # or the result would seem complete at the next call
            raise
        if self._convert is not None:
            row = self._convert(row)
        if factory is None:
            return row
        is_row = isinstance(factory, type) and issubclass(factory, sqlite3.Row)
        return factory(_described(self.description) if is_row else self, row)

    def _open(self) -> Iterator[Any]:
        self.connection._open()
        if self._rows is None:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        return self._rows

    def _reset(self) -> None:
        self._open()
        self._rows, self.description, self.rowcount = iter(()), None, -1


@lru_cache(maxsize=256)
def _described(description: tuple[tuple[str, ...], ...]) -> Any:
    """`sqlite3.Row` takes its names only from a cursor of `sqlite3`."""
    with closing(sqlite_connection.connect(":memory:")) as local:
        return local.execute(f"SELECT {', '.join(f'0 AS {quoted(column[0])}' for column in description)} LIMIT 0")
