"""`SQLiteStateMachine`: runs all SQL in one thread, in log order, so the event loop stays free."""

from __future__ import annotations

import hashlib
import math
import sqlite3
import time as clock
from abc import abstractmethod
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from threading import Lock, get_ident
from typing import Any, BinaryIO, ClassVar, Final, NamedTuple, TypeVar

from replog.cluster_version import VERSION_2
from replog.errors import LocalFailure, QueryFailed
from replog.service.query_deadline import current_deadline, run_query
from replog.sqlite.budget import Budget
from replog.sqlite.database import Database
from replog.sqlite.engine import Engine
from replog.sqlite.failures import NoSpace, free_bytes_in
from replog.sqlite.files import Copy, DatabaseFile
from replog.sqlite.memory import HEAP, SpareMemory
from replog.sqlite.rules import rules_of
from replog.sqlite.screening import RECORD_TABLE
from replog.sqlite.transaction import OpenTransaction
from replog.sqlite.whole_digest import WholeDigest
from replog.statemachine import AppliesInSteps, Checkpoint, DiskStateMachine, ScreensCommands
from replog.statemachine.digests import Digest
from replog.statemachine.hooks import BuiltInStateMachine
from replog.statemachine.kinds import MachineKind, Traits
from replog.system.memory import MemoryMeter
from replog.text.loggers import named_logger
from replog.types import CommandError, Entry, EntryKind, Index, SnapshotWriter, Term, Time

_T = TypeVar("_T")
_Results = list[bytes | CommandError]
_WAIT_SECONDS: Final = 0.001
"""How long the event loop waits for the thread before it turns to other work."""
_RETRY_SECONDS: Final = 1.0
_RETRY_SECONDS_MAX: Final = 30.0
"""The exponential backoff of a batch that finds the disk full."""
logger = named_logger("replog.node")


class _PendingBatch(NamedTuple):
    """Commands that the thread has been given, and whose results the node has not taken yet."""

    entries: list[Entry]
    results: Future[_Results]


class _Stall(NamedTuple):
    """The wait of a batch for disk space."""

    retry_at: float
    seconds: float
    free_bytes: int
    """What was not enough. With that much the disk counts as low, so a leader hands over."""


@AppliesInSteps.register  # as bases, these would conflict with a subclass that lists a mixin first
@ScreensCommands.register
class SQLiteStateMachine(DiskStateMachine, BuiltInStateMachine):
    """Base class of a state machine whose state is a SQLite database.

    Set `schema`, and implement `execute` and `read`. They run in the state machine's own thread,
    one at a time, and must keep all state in the database. Transactions, checkpoints, snapshots and
    disk errors are handled here.
    """

    schema: ClassVar[str] = ""
    """SQL that initializes an empty database. An edit is refused, so change it with commands."""
    query_seconds_max: ClassVar[float] = 10.0
    """A query that runs longer fails, because commands wait for it."""
    query_bytes_max: ClassVar[float] = 1 << 30
    """A statement of a query fails if its rows take about this much memory."""
    limits_recursion: ClassVar[bool] = False
    """A command fails if it recurses for long over large values. All nodes must agree on it."""

    _queries_on_loop = False
    _cluster_version = VERSION_2
    _file: DatabaseFile
    __open_transaction: OpenTransaction
    _thread: ThreadPoolExecutor | None = None
    _batch: _PendingBatch | None = None
    __measuring: Future[None] | None = None
    _failure: LocalFailure | None = None
    __stall: _Stall | None = None
    __running: tuple[int, object] | None = None
    _replog_traits = Traits(kind=MachineKind.SQLITE, sqlite_version=sqlite3.sqlite_version)
    _replog_meter: MemoryMeter | None = None
    """The node sets it before `open`."""
    __submitted_bytes = __measured_bytes = 0
    """The size of all commands so far, and of those that the file's last measurement includes."""

    @abstractmethod
    def execute(self, db: Database, entry: Entry) -> bytes:
        """Apply the command `entry.payload`, and return its result.

        An exception rolls back this command alone, and becomes its result, except that
        `ApplicationOutdated` stops the node. It may be called again for a command whose first call
        was rolled back.
        """

    def read(self, db: Database, request: bytes) -> bytes:
        """Answer a query. `db` is read-only."""
        raise NotImplementedError(f"{type(self).__name__} does not override SQLiteStateMachine.read")

    # -- the thread --

    def _submit(self, work: Callable[[], _T]) -> Future[_T]:
        if self._thread is None:
            raise LocalFailure(f"{type(self).__name__} is not open; outside a node, call open(directory) first")
        self._last: Future[Any] = self._thread.submit(self._guarded, work)
        return self._last

    def _guarded(self, work: Callable[[], _T]) -> _T:
        """Nothing may follow a local failure, which may have ended the open transaction."""
        if self._failure is not None:
            raise self._failure
        try:
            with self._replog_mutex:
                return work()
        except LocalFailure as error:
            self._failure = error
            raise

    def _submit_at_applied(self, work: Callable[[], _T]) -> Future[_T]:
        """Run `work` on the state that the node has applied, without the batch in flight."""
        if self._batch is None:
            return self._submit(work)
        self._submit(self.__open_transaction.undo)
        future = self._submit(work)
        self._begin(self._batch.entries)
        return future

    def _is_cancelled(self) -> bool:
        return self._failure is not None or clock.monotonic() > self._deadline

    def _replog_call_in_thread(self) -> tuple[int, object] | None:
        return self.__running

    # -- commands --

    def set_cluster_version(self, version: int) -> None:
        """Select the rules for the commands that follow. An override must call this."""
        self._cluster_version = version

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """See `ScreensCommands`. By default, all commands are logged as they are."""
        return payloads

    def apply(self, entry: Entry) -> bytes:
        """Apply one command through `execute`, and wait for it."""
        (result,) = self.apply_batch(entry.index, entry.term, entry.time, [entry.payload])
        if isinstance(result, CommandError):
            assert result.cause is not None
            raise result.cause
        return result

    def apply_batch(self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]) -> _Results:
        """Apply the commands through `execute`, and wait for them."""
        try:
            return self.__apply(first_index, term, time, payloads, lambda: False)
        except NoSpace as error:  # this caller cannot pause
            self._failure = LocalFailure(str(error))
            raise self._failure from None

    def apply_in_steps(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> _Results:
        """Like `apply_batch`, but return no results while the thread is still running them."""
        stall = self.__stall
        if stall is not None and clock.monotonic() < stall.retry_at:
            clock.sleep(_WAIT_SECONDS)  # or the node would spin
            return []
        try:
            return self.__apply(first_index, term, time, payloads, is_over)
        except NoSpace as error:
            seconds = min(2 * stall.seconds, _RETRY_SECONDS_MAX) if stall else _RETRY_SECONDS
            self.__stall = _Stall(clock.monotonic() + seconds, seconds, free_bytes_in(self._file.path.parent))
            logger.warning("%s; free some space; retrying in %g s", error, seconds)
            return []

    def __apply(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> _Results:
        batch = self._batch
        if batch is not None and (batch.entries[0].index != first_index or len(batch.entries) > len(payloads)):
            self._submit(self.__open_transaction.undo)
            batch = None
        if batch is None:
            numbered = enumerate(payloads, first_index)
            batch = self._begin([Entry(index, term, EntryKind.COMMAND, payload, time) for index, payload in numbered])
        while not is_done_soon(batch.results):
            if is_over():
                return []
        self._batch, self._is_committed = None, False
        results, self.__stall = batch.results.result(), None
        return results

    def _begin(self, entries: list[Entry]) -> _PendingBatch:
        self.__submitted_bytes += sum([len(entry.payload) for entry in entries])
        self._batch = _PendingBatch(entries, self._replog_submit_batch(self.__open_transaction, entries))
        return self._batch

    def _replog_submit_batch(self, transaction: OpenTransaction, entries: list[Entry]) -> Future[_Results]:
        return self._submit(partial(transaction.apply, entries, self._cluster_version))

    def _execute(self, entry: Entry, db: Engine) -> bytes:
        db.seed_from(entry)
        self.__running = get_ident(), entry
        try:
            return _as_bytes("execute", self.execute(self._file.database, entry))
        finally:
            self.__running = None

    # -- queries --

    def query(self, request: bytes) -> bytes:
        """Answer a query through `read`, and wait for it."""
        return self._submit_at_applied(partial(self.__read_until, current_deadline(), request)).result()

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[object]:
        """They may see the batch in flight, which is committed in the log."""
        if not self._replog_may_use_threads:
            return self.query_batch(requests)
        is_idle = self._last.done()
        futures = [self._submit(partial(self.__read_until, current_deadline(), request)) for request in requests]
        if is_idle:
            wait(futures[-1:], _WAIT_SECONDS)
        return futures

    def __read_until(self, deadline: float, request: bytes) -> bytes:
        """`query_seconds_max` ends only SQL. The caller's deadline also ends Python code."""
        return run_query(deadline - clock.monotonic(), self._read, request)

    def _read(self, request: bytes) -> bytes:
        def work(_: Engine) -> bytes:
            self.__running = get_ident(), object()
            try:
                return _as_bytes("read", self.read(self._file.database, request))
            finally:
                self.__running = None

        return self._replog_contain(partial(self._replog_call, work, self.query_seconds_max))

    def _replog_contain(self, work: Callable[[], _T], *, trims: bool = True) -> _T:
        """Run `work`, which keeps no change. If it aborts the open transaction, that is redone."""
        return self.__open_transaction.read(work, trims=trims)

    def _replog_discard_changes(self) -> None:
        self.__open_transaction.discard_changes()

    def _replog_call(
        self, work: Callable[[Engine], _T], seconds: float, budget: Budget | None = None, bytes_max: float = math.inf
    ) -> _T:
        """Run `work`, which is not logged and so can be interrupted. With a budget it may write."""
        self._file.offer_library(self._cluster_version)  # a query may precede the first batch
        self._file.fit_cache(self._replog_memory.measured().available_bytes)
        db = self._file.engine
        self._file.call("query", Engine.load_schema)
        self._deadline = clock.monotonic() + seconds
        db.query_bytes_max = self.query_bytes_max
        try:
            with (
                self._replog_memory.share() as share,
                HEAP.limited(min(share.heap_bytes(writes=bool(budget)), bytes_max), spills=not budget),
            ):
                db.memory_bytes = share.size_bytes
                return self._file.call("command" if budget else "query", work, budget)
        except LocalFailure:
            raise
        except BaseException as error:
            if clock.monotonic() > self._deadline:
                raise _timeout(seconds) from error
            if isinstance(error, StopIteration) or not isinstance(error, Exception):
                raise QueryFailed(type(error).__name__, str(error)) from error  # it would end the caller's task
            raise
        finally:
            db.end_unlogged_call()
            with self.__interrupting:
                deadline, self._deadline = self._deadline, math.inf
            if clock.monotonic() > deadline:
                self._file.end_interrupt(_timeout(seconds))

    def _replog_interrupt(self) -> None:
        """Make a `_replog_call` in flight overdue."""
        with self.__interrupting:
            if self._deadline != math.inf:
                self._deadline = -math.inf

    def _replog_run_background_step(self) -> None:
        """End an overdue query whose steps are so slow that SQLite rarely polls the deadline."""
        with self.__interrupting:
            if clock.monotonic() > self._deadline:
                self._file.interrupt()

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:
        work = partial(self._file.digest, sweep, self._step_clock, self._cluster_version)
        future = self._submit_at_applied(partial(self.__open_transaction.read, work))
        while self._replog_may_use_threads and not is_done_soon(future):
            yield
        return Digest({}) if isinstance(future.exception(), sqlite3.Error | MemoryError) else future.result()

    def _replog_whole_digest(self) -> Generator[None, None, Digest]:
        digest = WholeDigest(self._step_clock)
        work = partial(self._file.inspect, digest.read_slice)
        while True:
            future = self._submit_at_applied(partial(self.__open_transaction.read, work))
            while self._replog_may_use_threads and not is_done_soon(future):
                yield
            if isinstance(future.exception(), sqlite3.Error | MemoryError):
                return Digest({})
            if future.result():
                return Digest(digest.parts)
            yield

    def _replog_digest_rows(self) -> bytes:
        """For tests: a digest of the schema and all rows, whatever their layout in the file."""

        def digest(db: Engine) -> bytes:
            schema = db.execute("SELECT type, name, sql FROM sqlite_master WHERE name != ? ORDER BY 2", [RECORD_TABLE])
            tables = [name.replace('"', '""') for kind, name, _ in schema if kind == "table"]
            rows = [db.execute(f'SELECT * FROM "{name}"') for name in tables]  # noqa: S608 - quoted
            return hashlib.sha256(repr((schema, rows)).encode()).digest()

        self._submit(partial(self._file.command, lambda _: None))  # full-text indexes flush at a savepoint
        return self._submit_at_applied(partial(self._file.call, "query", digest)).result()

    # -- files --

    def open(self, directory: str) -> bytes | None:
        """Open or create the database in `directory`."""
        self._thread = ThreadPoolExecutor(1, "replog-sqlite")
        self._batch = self._failure = self.__stall = None
        self._deadline, self._is_committed = math.inf, False
        self.__interrupting = Lock()
        self._replog_mutex = Lock()
        """Held while the connection is in use."""
        self._replog_memory: SpareMemory = SpareMemory(self._replog_meter)
        self._file = DatabaseFile(
            directory,
            self.schema,
            self._is_cancelled,
            limits_recursion=self.limits_recursion,
            memory_bytes=self._replog_meter.available_bytes() if self._replog_meter else math.inf,
            guards_schema=self._replog_traits.kind is MachineKind.SQLITE,
        )
        self.__open_transaction = OpenTransaction(self._file, self._execute)
        return self._submit(self._file.open).result()

    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        """Commit the transaction that holds the commands since the last checkpoint."""
        self._is_committed = True
        return self._submit_at_applied(partial(self._replog_commit, checkpoint)).result

    def _replog_commit(self, checkpoint: Checkpoint, kept_wal_bytes: int = 0) -> None:
        stamps_schema = rules_of(self._cluster_version).stamps_schema
        self.__open_transaction.commit(checkpoint.encode(), kept_wal_bytes, stamps_schema=stamps_schema)

    def needs_checkpoint(self) -> bool:
        """Whether the commands since the last checkpoint, or their changes, exceed 32 MiB."""
        if self._failure is not None:
            raise self._failure
        if self._batch is not None:  # a checkpoint restarts the batch, and includes none of its changes
            return not self._is_committed and self.__open_transaction.was_checkpoint_due
        return self.__open_transaction.needs_checkpoint

    def checkpoint_space_needed(self) -> int:
        """Space for the new pages, and for two copies of those in use."""
        if self._last is not self.__measuring:  # the thread has had other work since
            self.__measuring = self._submit(partial(self.__measure_pages, self.__submitted_bytes))
            if not self._replog_may_use_threads:
                wait([self.__measuring])
        # The measurement lags behind. Later commands count for the file and its two copies.
        unmeasured_bytes = self.__submitted_bytes - self.__measured_bytes
        stalled_bytes = self.__stall.free_bytes if self.__stall else 0
        return self._file.pages.needed_bytes(self._file.path) + 3 * unmeasured_bytes + stalled_bytes

    def __measure_pages(self, submitted_bytes: int) -> None:
        self._file.measure()
        self.__measured_bytes = submitted_bytes

    def snapshot(self) -> SnapshotWriter:
        """A verified copy of the database file."""
        return _Pinned(self._submit_at_applied(partial(self._file.pin, is_committed=self._is_committed)))

    def restore(self, source: BinaryIO) -> None:
        """Replace the database file."""
        wait([self._last])
        self._batch = self._failure = self.__stall = None
        self._is_committed = False
        self.__open_transaction = OpenTransaction(self._file, self._execute)
        self._submit(partial(self._file.replace, source)).result()

    def close(self) -> None:
        """Close the database, interrupting a long statement. Uncommitted changes are dropped."""
        thread, self._thread = self._thread, None
        if thread is not None:
            # An interrupted command must not be committed by a checkpoint that is still queued.
            self._failure = self._failure or LocalFailure(f"{self._file.path}: the database is closed")
            thread.submit(self._file.close)
            thread.shutdown()


class _Pinned:
    def __init__(self, copy: Future[Copy]) -> None:
        self._copy = copy

    def write(self, sink: BinaryIO) -> None:
        self._copy.result().write(sink)


def is_done_soon(future: Future[Any]) -> bool:
    """Several times cheaper than `wait`."""
    try:
        future.exception(_WAIT_SECONDS)
    except TimeoutError:
        return False
    return True


def _timeout(seconds: float) -> QueryFailed:
    return QueryFailed("TimeoutError", f"the query ran longer than {seconds} s (query_seconds_max)")


def _as_bytes(method: str, result: object) -> bytes:
    if not isinstance(result, bytes | bytearray | memoryview):
        raise TypeError(f"{method} returned {type(result).__name__}; it must return bytes")
    return bytes(result)
