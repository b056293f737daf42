"""`SQLService`: serializable SQL transactions on a log of commands.

A transaction runs *speculatively* on the leader, through queries, while it holds the write lock.
Its commit is one command with its writes and the version of the database that they ran on. Every
node runs them if the database still has that version, so they have the results that the application
saw. Otherwise the client runs all steps again, and commits only if no result has changed.

Safety rests on that version alone. The lock, the speculation, the snapshots and the spools are
local to a node, and may be lost at any time.
"""

from __future__ import annotations

import math
import sqlite3
import time as clock
from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future, InvalidStateError, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeVar, final

from prometheus_client.metrics_core import Metric

from replog.cluster_version import VERSION_8, VERSION_11, VERSION_14, VERSION_15
from replog.config import check_range
from replog.errors import DiskFull, LocalFailure, QueryFailed
from replog.service import HasServices, Service, ServiceContext
from replog.sqlite import protocol, unsupported
from replog.sqlite.database import Database
from replog.sqlite.failures import Aborted, free_bytes_in, temporary_directory
from replog.sqlite.files import FILE_NAME
from replog.sqlite.machine import SQLiteStateMachine, is_done_soon
from replog.sqlite.memory import OUT_OF_MEMORY
from replog.sqlite.protocol import SQLReply, Status, connection_of, describe, encode
from replog.sqlite.service import activity, commands, kills, reads, snapshots
from replog.sqlite.service.activity import Activity, Origin
from replog.sqlite.service.gate import WriteGate
from replog.sqlite.service.handover import Handover
from replog.sqlite.service.lock import WriteLock
from replog.sqlite.service.on_node import SQLOnNode
from replog.sqlite.service.read_limits import NO_LIMIT, ReadLimit, limit_for
from replog.sqlite.service.readers import IsolatedRead, ReaderPool
from replog.sqlite.service.reads import WAL_BYTES_MAX, SlowRead
from replog.sqlite.service.speculation import Speculation
from replog.sqlite.service.spools import Spools
from replog.sqlite.service.streams import ResultStream
from replog.sqlite.space import is_full
from replog.sqlite.statements import has_keyword
from replog.sqlite.transaction import OpenTransaction
from replog.statemachine import Checkpoint, Digest, HasMetrics, MachineKind, _answer_each
from replog.types import CommandError, Declined, Entry, Index, Term, Time

_T = TypeVar("_T")
QUICK_SECONDS: Final = 0.025
"""A read that is not done this long after its arrival leaves the thread that applies commands."""
_QUICK_HEAP_BYTES: Final = 1 << 30
"""Ends a compilation that explodes. It is generous, since the whole process shares it."""
_PAUSE_SECONDS: Final = 0.0002
_HOLD_SECONDS: Final = 0.5
"""Every query gets a reply this soon, or its client would try another node."""
_ABANDONED_SECONDS: Final = 5.0
_ABANDONED_WRITE_SECONDS: Final = 30.0
"""Longer, since its client's polls may wait for a command that waits for this write."""
_NO_SPACE: Final = "database or disk is full: the statement does not fit the leader's data or temporary directory"
_AMPLE_BYTES: Final = 512 << 20
_EXPORTS_MAX: Final = 4
_LONG_SECONDS: Final = 0.1
"""A statement that has run this long starts over if reads wait for a checkpoint behind it."""
_LONG_COMMIT_SECONDS: Final = 0.25
"""Such a commit gets a checkpoint. Otherwise reads would wait for its redo after an interrupt."""
_READS_MAX: Final = 1024
_SMALL_READ_BYTES: Final = 16 << 10


@dataclass(slots=True)
class _Job:
    """The work for a query and its repetitions."""

    work: Future[bytes | None] | None
    """Without it, or without a result, the job waits for `reader` to start."""
    reader: SlowRead | None = None
    changes: int = 0
    """The reader needs a checkpoint with this many."""
    polled_at: float = 0.0
    size_bytes: int = 0
    is_delivered: bool = False
    reply: Future[bytes] = field(default_factory=Future)
    is_speculation: bool = False
    free_bytes: list[int] = field(default_factory=list)
    """In the directories that it writes to, when the work was first seen to run."""
    cancellation: str = ""
    """Why the speculation is interrupted."""
    may_restart: bool = False
    """Whether the client repeats this speculation after `Status.STALE`."""
    must_restart: bool = False
    running_since: float = 0.0
    quick_until: float = math.inf
    """The deadline of `work` while that is a read in the thread that applies commands."""
    snapshot: snapshots.Snapshot | None = None
    origin: Origin = field(default_factory=Origin)
    may_stream: bool = False
    stream: ResultStream | None = None
    limit: ReadLimit = NO_LIMIT
    read_seconds: float = 0.0
    """How long `reader` has run until `timed_at`, without its waits for the client's fetches."""
    timed_at: float = 0.0

    def is_overdue(self, now: float) -> bool:
        """Call it with every tick, since it also keeps the time."""
        work = self.work
        if self.timed_at and work and work.running() and not (self.stream and self.stream.is_paused):
            self.read_seconds += now - self.timed_at
        self.timed_at = now
        return self.read_seconds > self.limit.seconds

    @property
    def is_streaming(self) -> bool:
        """Whether its read continues after the first reply."""
        return self.stream is not None and self.stream.is_open and not self.stream.has_ended

    @property
    def is_reading(self) -> bool:
        return self.reader is not None and not self.reader.is_cancelled and (self.is_streaming or not self.is_delivered)

    def is_over(self, now: float) -> bool:
        if self.is_delivered:
            return self.stream is None or not self.is_streaming or self.stream.is_abandoned
        return self.is_abandoned(now)

    def reply_after(self, work: Future[bytes | None]) -> None:
        work.add_done_callback(self.deliver)
        if self.stream is not None:
            self.stream.on_open(self.deliver_first_page)

    def deliver_first_page(self, page: bytes) -> None:
        with suppress(InvalidStateError):
            self.reply.set_result(page)
            self.is_delivered = True

    @property
    def is_pinned(self) -> bool:
        return self.snapshot is not None and self.snapshot.is_pinned

    def is_abandoned(self, now: float) -> bool:
        """The polls of a large read repeat it, so they may be refused while memory is short."""
        is_large = self.reader is not None and self.size_bytes > protocol.PART_BYTES
        return now - self.polled_at > (_ABANDONED_WRITE_SECONDS if is_large else _ABANDONED_SECONDS)

    def has_filled(self, *directories: Path) -> bool:
        free_bytes = [*map(free_bytes_in, directories)]
        self.free_bytes = self.free_bytes or free_bytes
        return any(left < before // 8 for left, before in zip(free_bytes, self.free_bytes, strict=True))

    def deliver(self, work: Future[bytes | None]) -> None:
        with suppress(InvalidStateError):
            if error := work.exception():
                self.reply.set_exception(error)
            elif (result := work.result()) is None:
                if self.work is work:
                    self.work = None
                    if self.quick_until != math.inf and self.size_bytes <= _SMALL_READ_BYTES:
                        _resolve(self.reply, Status.RUNNING)  # its next poll starts the reader before the next tick
                return
            else:
                self.reply.set_result(result)
            self.is_delivered = True


@dataclass(slots=True)
class _DeferredWrite:
    payload: bytes
    job: _Job
    is_long: bool
    """The write's statements have already run, so its dry run is only for the sake of reads."""

    @property
    def has_passed(self) -> bool:
        return bool((work := self.job.work) and work.done() and work.exception() is None and work.result())

    @property
    def has_failed(self) -> bool:
        return bool((work := self.job.work) and work.done() and work.exception() is not None)


def _resolve(reply: Future[bytes], status: Status, cause: str = "") -> None:
    with suppress(InvalidStateError):
        reply.set_result(encode(SQLReply(status, cause)))


def _in_place_of(command: bytes) -> bytes:
    """What the leader logs for a command that must wait. Its result makes the client repeat it."""
    return protocol.pack(connection_of(command), protocol.Hello())


def _unlogged(error: CommandError) -> CommandError:
    """An SQL error is the client's to handle, and no fault of the node."""
    return Declined(error.kind, error.message) if isinstance(error.cause, protocol.SQLFailed) else error


def _resumes(query: protocol.Speculate) -> bool:
    """Whether its transaction has already had the lock. Drivers before 0.16.0 do not say so."""
    has_written = any(step.digest and step.kind is protocol.StepKind.WRITE for step in query.steps)
    return query.resumes or bool(query.after) or has_written


def _encoded(work: Callable[..., SQLReply | None], *arguments: Any) -> bytes | None:
    try:
        reply = work(*arguments)
    except sqlite3.Error as error:
        raise protocol.SQLFailed(describe(error)) from None
    except MemoryError:
        raise protocol.SQLFailed(describe(sqlite3.OperationalError(OUT_OF_MEMORY))) from None
    return None if reply is None else encode(reply)


@final
@HasServices.register
@HasMetrics.register  # as a base, it would conflict with a subclass that lists the mixin first
class SQLService(SQLiteStateMachine):
    """A SQL database for `replog.sqlite.dbapi`, SQLAlchemy and `replog sql`.

    Pass `SQLService()` to a node, or host it with `replog up sql`. A read that runs for longer
    than `read_seconds_max` is interrupted; 0 means no limit.
    """

    schema = commands.SCHEMA
    limits_recursion = True
    _replog_kind = MachineKind.SQL_SERVICE
    _cluster_version = VERSION_8
    _keeps_speculation = False
    _changes: int
    _flushed: int
    _wanted: int
    _running: _Job | None = None
    """The speculation that the thread is running."""
    _batch_began_at = 0.0
    _defers_version_from = math.inf
    """The first index of the batch that the thread is running, if that sets the version once."""
    _held_for_handover: list[Future[bytes]]
    _restarted_for: int
    """The last value of `_wanted` for which a statement has started over."""

    _role: Callable[[], tuple[Term, bool]] = staticmethod(lambda: (0, True))

    _read_seconds_max = 0.0
    _is_stopping = False

    def __init__(self, *, read_seconds_max: float = 0.0) -> None:
        super().__init__()
        check_range("read_seconds_max", read_seconds_max, 0, math.inf)
        self._read_seconds_max = read_seconds_max

    def node_services(self, context: ServiceContext) -> Sequence[Service]:
        """Create the service that has the database's roles, warnings and drain."""
        self._role = lambda: (context.term, context.is_leader)
        return [SQLOnNode(context, self)]

    # -- commands --

    def set_cluster_version(self, version: int) -> None:
        """At least 8, as on any node with this class, so a new cluster needs only a majority."""
        super().set_cluster_version(max(version, VERSION_8))

    def execute(self, db: Database, entry: Entry) -> bytes:  # noqa: ARG002
        """Apply a command of the driver."""
        try:
            return commands.apply(self._file.engine, entry, defers_version=entry.index >= self._defers_version_from)
        except sqlite3.Error as error:
            raise protocol.SQLFailed(describe(error)) from None

    def screen(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        """Defer the writes that need a dry run, or would overtake a transaction."""
        if not any(map(protocol.killed_by, payloads)):
            return self._screen_writes(payloads)
        screened = {each: self._screen_kill(each) for each in payloads if protocol.killed_by(each)}
        others = iter(self._screen_writes([each for each in payloads if each not in screened]))
        return [screened.get(each) or next(others) for each in payloads]

    def _screen_kill(self, command: bytes) -> bytes:
        """A kill acts before it is applied, since an earlier command may wait for its target."""
        activity_id = protocol.killed_by(command)
        is_recorded = (
            self._cluster_version >= VERSION_15
            and not any(job.reader and job.origin.id == activity_id for job in self._jobs.values())
            and self._lock.take_over(activity_id, connection_of(command))
        )
        self._kill(activity_id)
        return kills.recording(command) if is_recorded else _in_place_of(command)

    def _screen_writes(self, payloads: Sequence[bytes]) -> Sequence[bytes]:
        lock = self._lock
        if lock.killed:
            payloads = [_in_place_of(each) if connection_of(each) in lock.killed else each for each in payloads]
        if self._handover.is_waiting:
            payloads = [each if self._handover.passes(each) else _in_place_of(each) for each in payloads]
        is_contended = lock.is_contended
        if payloads and not is_contended:  # the next transaction waits until these are applied
            lock.acquire(connection_of(payloads[-1]), is_exclusive=False)
        return [
            each
            if not each.startswith(protocol.FORMAT)
            or (self._passes(each) and (not is_contended or lock.is_held_by(connection_of(each))))
            else _in_place_of(each)
            for each in payloads
        ]

    def _passes(self, payload: bytes) -> bool:
        deferred = self._deferred.get(connection := connection_of(payload))
        if deferred is None or deferred.payload != payload:
            self._drop_deferred(connection)
            assert self._speculation is not None
            is_long = self._speculation.has_long_writes(connection) and protocol.is_write(payload)
            is_cheap = self._gate.passes(payload)
            if is_cheap and not is_long:
                return True
            if is_long:  # a later checkpoint would end the rehearsal
                self._wanted = self._changes
            deferred = _DeferredWrite(payload, _Job(None, is_speculation=True, may_restart=True), is_cheap)
        deferred.job.polled_at, self._deferred[connection] = clock.monotonic(), deferred
        return deferred.has_passed

    def _drop_deferred(self, connection: bytes) -> None:
        if deferred := self._deferred.pop(connection, None):
            deferred.job.cancellation = "interrupted"
            self._lock.release(connection)

    def _is_deferred(self, connection: bytes) -> bool:
        """Not if the examination of another write has meanwhile shown it to be cheap."""
        deferred = self._deferred.get(connection)
        if deferred and not deferred.is_long and deferred.job.work is None and self._gate.passes(deferred.payload):
            self._drop_deferred(connection)
        return connection in self._deferred

    def _try_deferred(self, connection: bytes, wake: Callable[[], None] | None = None) -> _Job | None:
        """The dry run of the connection's deferred write; None while that waits for the lock."""
        deferred = self._deferred[connection]
        job = deferred.job
        job.polled_at = clock.monotonic()
        if not (deferred.has_failed or self._lock.acquire(connection, is_exclusive=True, wake=wake)):
            return None
        if job.work is None:
            job.must_restart = False
            work = job.work = self._submit_query(self._dry_run, deferred, self._cluster_version)
            work.add_done_callback(job.deliver)
            self._jobs[connection, -id(job)] = job  # supervised even if no query waits for it
        return job

    def frees_space(self, command: bytes) -> bool:
        """`DELETE` and `DROP` are accepted while the disks are nearly full."""
        if protocol.killed_by(command):
            return True
        with suppress(sqlite3.Error):
            match protocol.unpack(protocol.COMMANDS, command):
                case protocol.RunStatements(statements, parts=0):
                    if all(has_keyword(each.sql, r"^[\s;]*(?:DELETE|DROP)\b") for each in statements):
                        return True
                case protocol.Hello() | protocol.Discard():
                    return True
        if self._thread is not None:  # the node will refuse it, and deletions must not wait for its lock
            self._drop_deferred(connection_of(command))
        return False

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        """Apply the commands, and wait for them."""
        return self._on_applied(term, payloads, super().apply_batch(first_index, term, time, payloads))

    def apply_in_steps(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> list[bytes | CommandError]:
        assert self._speculation is not None
        if self._batch is None:
            if hellos := [commands.HELLO_RESULT for _ in takewhile(protocol.is_hello, payloads)]:
                return self._on_applied(term, payloads, [*hellos])  # waiting writers end no speculation
            if (rehearsal := self._speculation.rehearsal) and rehearsal.payload == payloads[0]:
                payloads = payloads[:1]
            if not self._pin_snapshots():
                return []  # the node calls again in its next turn
            self._batch_began_at = clock.monotonic() - (self._speculation.seconds if rehearsal else 0)
        outcomes = super().apply_in_steps(first_index, term, time, payloads, is_over)
        is_long = self._lock.is_contended and clock.monotonic() - self._batch_began_at > _LONG_COMMIT_SECONDS
        outcomes = self._on_applied(term, payloads, outcomes)
        if outcomes and is_long:
            self._wanted = self._changes
        return outcomes

    def _pin_snapshots(self) -> bool:
        """Return whether a write may begin. Otherwise this has waited a little."""
        snapshots, had_asked = self._snapshots, self._snapshots.need_checkpoint
        if had_asked and self._commit is not None and self._is_flushing and not is_done_soon(self._commit):
            return False
        if snapshots.before_write(is_flushed=self._flushed >= self._changes, wal_bytes=self._file.wal_bytes):
            return True
        if had_asked or not snapshots.need_checkpoint:  # the node begins a checkpoint after this call
            clock.sleep(_PAUSE_SECONDS)
        return False

    def _on_applied(
        self, term: Term, payloads: Sequence[bytes], outcomes: list[bytes | CommandError]
    ) -> list[bytes | CommandError]:
        for payload in payloads[: len(outcomes)]:
            self._gate.on_applied(payload)
            if activity_id := protocol.killed_by(payload):
                self._kill(activity_id)
            else:
                self._handover.on_applied(payload, term)
            self._changes += not protocol.is_hello(payload)
            self._lock.on_applied(connection := connection_of(payload), ends_transaction=protocol.is_write(payload))
            if connection in self._deferred and protocol.is_write(payload):
                del self._deferred[connection]
            elif self._deferred and self._is_deferred(
                connection
            ):  # the driver of an embedded follower sends no query here
                self._try_deferred(connection)
        return [each if isinstance(each, bytes) else _unlogged(each) for each in outcomes]

    def _submit(self, work: Callable[[], _T]) -> Future[_T]:
        """Commands, checkpoints and digests must never see a speculation."""

        def without_speculation() -> _T:
            if self._speculation is not None:
                self._speculation.end()
            return work()

        return super()._submit(work if self._keeps_speculation else without_speculation)

    def _replog_submit_batch(
        self, transaction: OpenTransaction, entries: list[Entry]
    ) -> Future[list[bytes | CommandError]]:
        speculation, version = self._speculation, self._cluster_version
        assert speculation is not None

        def apply() -> list[bytes | CommandError]:
            if rehearsal := speculation.keep(entries, version):
                return transaction.adopt(entries[0], version, partial(rehearsal.finish, entries[0]), rehearsal.budget)
            payloads = (each.payload for each in entries)
            if len(entries) > 1 and all(protocol.is_single_write(each) or protocol.is_hello(each) for each in payloads):
                return self._apply_single_statements(transaction, entries, version)
            return transaction.apply(entries, version)

        return super()._submit(apply)

    def _apply_single_statements(
        self, transaction: OpenTransaction, entries: list[Entry], cluster_version: int
    ) -> list[bytes | CommandError]:
        """None of them reads the version, so only the last stores it. That saves a fifth."""
        self._defers_version_from = entries[0].index
        try:
            results = transaction.apply(entries, cluster_version)
        finally:
            self._defers_version_from = math.inf
        for entry, result in zip(reversed(entries), reversed(results), strict=True):
            if isinstance(result, bytes) and protocol.is_write(entry.payload):
                try:
                    self._file.command(partial(commands.set_version, entry))
                except (Aborted, sqlite3.Error, MemoryError):
                    transaction.undo(is_aborted=True)
                    return transaction.apply(entries, cluster_version)
                break
        return results

    def _replog_digest(self, sweep: int) -> Generator[None, None, Digest]:
        """Skipped during a long transaction, which could not finish if each digest restarted it."""
        if self._speculation is not None and self._speculation.is_costly and self._lock.is_contended:
            return Digest({})
        return (yield from super()._replog_digest(sweep))

    def _submit_query(self, work: Callable[..., SQLReply | None], *arguments: Any) -> Future[bytes | None]:
        return super()._submit(partial(_encoded, work, *arguments))

    # -- queries --

    def query(self, request: bytes) -> bytes:  # noqa: ARG002
        """Refused, because it would block the node. Use the driver."""
        raise sqlite3.NotSupportedError("the SQL service accepts only the queries of replog.sqlite.dbapi")

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[object]:
        last, was_idle = self._last, self._last.done()
        replies = _answer_each(self._respond, requests)
        # Most work ends at once, and a reply that is done spares the loop a task switch.
        if was_idle and self._last is not last and isinstance(replies[-1], Future):
            is_done_soon(replies[-1])
        return replies

    def _respond(self, request: bytes) -> bytes | Future[bytes]:
        query = protocol.unpack(protocol.QUERIES, request)
        connection = protocol.public_name(connection_of(request))
        reply: Future[bytes] = Future()
        self._lock.touch(connection)
        if isinstance(query, protocol.Unlock) and query.keeps_lock:
            self._cancel_speculations(connection, query.serial)
            return encode(SQLReply())
        if isinstance(query, protocol.Unlock | protocol.Speculate | protocol.Share) and self._lock.is_overtaken(
            connection, query.serial, unlocks=isinstance(query, protocol.Unlock)
        ):
            return encode(SQLReply(Status.STALE))
        if isinstance(query, protocol.Unlock):
            self._unlock(connection, query.serial)
            return encode(SQLReply())
        if isinstance(query, protocol.ListActivity):
            return encode(self._list_activity())
        if isinstance(query, protocol.Fetch) and (done := self._fetch_at_once(connection, query)):
            return encode(done)
        if connection in self._lock.killed and isinstance(query, protocol.Speculate | protocol.Share):
            raise protocol.SQLFailed(describe(protocol.interruption(protocol.KILLED)))
        job = self._jobs.get((connection, query.serial))
        if job is None and isinstance(query, protocol.Speculate | protocol.Share):
            self._snapshots.release(connection)
            is_exclusive, wake = isinstance(query, protocol.Speculate), partial(_resolve, reply, Status.RUNNING)
            if not self._lock.is_writer(connection) or (is_exclusive and self._handover.redirects(connection)):
                return encode(SQLReply(Status.UNKNOWN_WRITER))
            if not self._may_queue(connection, query):
                self._held_for_handover.append(reply)
                return self._hold(reply, Status.RUNNING, protocol.AWAITS_HANDOVER)
            if not is_exclusive and self._is_deferred(connection):
                is_granted = (job := self._try_deferred(connection, wake)) is not None
            else:
                self._deferred.pop(connection, None)
                is_granted = self._lock.acquire(connection, is_exclusive=is_exclusive, wake=wake)
            self._lock.note(connection, query)
            if not is_granted:
                return self._hold(reply, Status.LOCKED, self._lock.describe_holder())
            if not (is_exclusive or job):
                return encode(SQLReply())
            if is_exclusive and not self._handover.is_announced(connection):
                return encode(SQLReply(Status.UNKNOWN_WRITER))
        if job is None and isinstance(query, protocol.Read) and not self._may_hold(len(request)):
            return self._hold(reply, Status.RUNNING)
        if job is None:
            job = self._start(connection, query, reply)
        else:
            _resolve(job.reply, Status.RUNNING)
        self._jobs[connection, query.serial] = job
        job.reply, job.polled_at, job.size_bytes = reply, clock.monotonic(), len(request)
        if work := job.work:
            job.reply_after(work)
        elif job.reader:
            self._advance(job, job.reader)
        return reply

    def _cancel_speculations(self, connection: bytes, serial: int) -> None:
        """Interrupt the statements before `serial`, including one that has yet to arrive."""
        self._lock.is_overtaken(connection, serial, unlocks=True)
        for (owner, earlier), job in self._jobs.items():
            if owner == connection and earlier < serial:
                job.cancellation = job.cancellation or "interrupted"

    def _unlock(self, connection: bytes, serial: int) -> None:
        if self._lock.is_held_by(connection) and self._speculation is not None:
            self._submit_query(self._speculation.end, connection)
        self._lock.release(connection)
        self._lock.killed.discard(connection)
        self._handover.has_no_lock(connection)
        self._deferred.pop(connection, None)
        for (owner, earlier), job in self._jobs.items():
            if owner == connection:
                job.cancellation = "interrupted"
                if job.reader and not job.is_delivered and earlier < serial:
                    job.reader.cancel("its client has cancelled it")
        self._release_after_handover()

    def _fetch_at_once(self, connection: bytes, query: protocol.Fetch) -> SQLReply | None:
        """Do the part of a `Fetch` that needs no file. None leaves the reply to a job."""
        if self._snapshots.release(connection, query.spool):
            return SQLReply()
        stream = self._streams.get(query.spool)
        if query.offset == protocol.KEEPALIVE:
            self._spools.keep_alive(query.spool)
            return stream.keep_alive() if stream else SQLReply(Status.STALE)
        if stream and query.offset is None:
            stream.close()
        return None

    def _hold(self, reply: Future[bytes], status: Status, cause: str = "") -> Future[bytes]:
        """Delay a reply after which the client repeats its query."""
        self._waiters.append((clock.monotonic(), reply, status, cause if self._cluster_version >= VERSION_11 else ""))
        return reply

    def _release_after_handover(self) -> None:
        """Let the clients that a new leader has held back repeat their queries at once."""
        if self._held_for_handover and not self._handover.is_waiting:
            held, self._held_for_handover = self._held_for_handover, []
            for reply in held:
                _resolve(reply, Status.RUNNING)

    def _may_queue(self, connection: bytes, query: protocol.Speculate | protocol.Share) -> bool:
        if isinstance(query, protocol.Share):
            return self._handover.may_propose(connection)
        return self._handover.admits(connection, resumes=_resumes(query))

    def _may_hold(self, size_bytes: int) -> bool:
        """Whether another read fits those that are queued. Otherwise its client keeps it."""
        if size_bytes <= _SMALL_READ_BYTES:
            return True
        held_bytes = sum([job.size_bytes for job in self._jobs.values() if job.reader and not job.is_delivered])
        return held_bytes <= protocol.PART_BYTES or 8 * held_bytes < self._replog_memory.measured().available_bytes

    def _start(self, connection: bytes, query: protocol.Query, reply: Future[bytes]) -> _Job:
        if isinstance(query, protocol.Speculate):
            job = _Job(None, reply=reply, is_speculation=True, may_restart=True)
            job.limit = limit_for(query, self._read_seconds_max, self.query_seconds_max)
            job.work = self._submit_query(
                self._speculate, job, Speculation.run, connection, query, self._cluster_version, job.limit.seconds
            )
            return job
        if len(self._jobs) >= _READS_MAX:
            raise sqlite3.OperationalError(f"the node has {_READS_MAX} queries in flight; retry later")
        if isinstance(query, protocol.Fetch):
            if query.offset is not None and (stream := self._streams.get(query.spool)):
                return _Job(self._readers.submit(_encoded, stream.fetch, query.offset), reply=reply)
            return _Job(self._fetcher.submit(_encoded, self._fetch, query), reply=reply)
        if isinstance(query, protocol.Read):
            return self._start_read(connection, query, reply)
        export = reads.LocalRead(self._file.path, partial(reads.export, self._spools))
        return _Job(None, export, self._changes, reply=reply, origin=Origin(connection, sql="-- export"))

    def _start_read(self, connection: bytes, query: protocol.Read, reply: Future[bytes]) -> _Job:
        job, path = _Job(None, changes=self._changes, reply=reply, origin=Origin(connection)), self._file.path
        job.origin.note(query)
        job.limit = limit_for(query, self._read_seconds_max, self.query_seconds_max)
        job.may_stream = query.streams and self._cluster_version >= VERSION_14
        if query.snapshot:
            job.snapshot = self._snapshots.use(connection, query.snapshot)
            job.reader = snapshots.SnapshotRead(path, query.steps, self._children, job.snapshot)
            job.changes += self._batch is not None  # a snapshot that is not pinned includes that batch
        else:
            job.reader = IsolatedRead(path, query.steps, self._children)
        if not (job.is_pinned or self._is_thread_busy(job)):
            job.quick_until = clock.monotonic() + QUICK_SECONDS
            job.work = self._submit_query(self._read_quickly, query, job)
        return job

    def _is_thread_busy(self, read: _Job) -> bool:
        """Whether `read` should go around a long statement of another connection."""
        if (long := self._running) is None:
            return False
        is_possible = long.may_restart or read.changes <= self._flushed
        return is_possible and clock.monotonic() - long.running_since > QUICK_SECONDS

    def _fetch(self, query: protocol.Fetch) -> SQLReply:
        if query.offset is not None:
            return self._spools.fetch(query.spool, query.offset)
        self._spools.delete(query.spool)
        return SQLReply()

    def _read_quickly(self, query: protocol.Read, job: _Job) -> SQLReply | None:
        """None leaves it to a `SlowRead`."""
        assert self._speculation is not None
        deadline = job.quick_until
        if self._speculation.is_costly or not clock.monotonic() - 10 * QUICK_SECONDS < deadline < math.inf:
            return None
        self._speculation.end()
        work = partial(reads.read_quickly, self._spools, query.steps)
        try:
            # Reports that were queued ahead may have used up its time. A point read needs little,
            # and would otherwise wait while their processes start.
            seconds = max(deadline - clock.monotonic(), QUICK_SECONDS / 4)
            return self._replog_contain(partial(self._replog_call, work, seconds, bytes_max=_QUICK_HEAP_BYTES))
        except (QueryFailed, reads.NotQuick, MemoryError):
            return None
        except sqlite3.OperationalError as error:
            # Only the time limit interrupts a quick read, so that is never the client's result.
            if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT:
                return None
            raise

    def _dry_run(self, deferred: _DeferredWrite, cluster_version: int) -> SQLReply | None:
        """None if it must start over, after a checkpoint."""
        job, run = deferred.job, partial(Speculation.dry_run, is_long=deferred.is_long)
        try:
            while self._speculate(job, run, deferred.payload, cluster_version).status is Status.STALE:
                if job.must_restart:
                    return None
                if deferred.is_long:  # any other runs once more, to count its steps exactly
                    break
        except (sqlite3.Error, MemoryError):
            if job.cancellation or not deferred.is_long:
                raise
        return SQLReply()

    def _speculate(self, job: _Job, run: Callable[..., SQLReply], *arguments: object) -> SQLReply:
        assert self._speculation is not None
        job.running_since, self._running = clock.monotonic(), job
        try:
            return self._replog_contain(partial(run, self._speculation, *arguments), trims=False)
        except LocalFailure:
            raise
        except Exception as error:
            self._speculation.end()
            if job.cancellation or is_full(error) or isinstance(error, DiskFull):
                raise sqlite3.OperationalError(job.cancellation or _NO_SPACE) from None
            if job.must_restart or (not isinstance(error, MemoryError) and self._speculation.retry_exactly()):
                return SQLReply(Status.STALE)
            if isinstance(error, QueryFailed) and clock.monotonic() - job.running_since > job.limit.seconds:
                raise protocol.interruption(f"the query was interrupted: {job.limit.cause}") from None
            raise
        finally:
            self._running = None

    def _is_cancelled(self) -> bool:
        """A stopping node has no more ticks, and its last checkpoint waits for the statement."""
        if job := self._running:
            if self._is_stopping and self._is_flushing:
                job.must_restart = True  # its client repeats it at the next leader
            elif clock.monotonic() - max(job.polled_at, job.running_since) > _ABANDONED_WRITE_SECONDS:
                job.cancellation = job.cancellation or "interrupted"
            if job.cancellation or job.must_restart:
                self._replog_interrupt()
        return super()._is_cancelled()

    def _run_background_step(self) -> None:
        super()._run_background_step()
        now = clock.monotonic()
        self._handover.observe_role()
        self._release_after_handover()
        self._lock.expire()
        self._snapshots.expire(snapshots.SECONDS_MAX)
        while self._waiters and now - self._waiters[0][0] > _HOLD_SECONDS:
            _resolve(*self._waiters.popleft()[1:])
        for name in self._spools.idle():
            if name not in self._streams:
                self._fetcher.submit(self._spools.delete, name)
        for name, stream in self._streams.copy().items():
            if stream.is_abandoned:
                self._streams.pop(name).close()
                self._fetcher.submit(self._spools.delete, name)
        if self._children.claim_spare():
            self._readers.submit(self._children.start_spare)
        for child in self._children.expired():
            self._fetcher.submit(child.close)
        for connection, deferred in [*self._deferred.items()]:
            if deferred.has_failed:
                self._lock.release(connection)
            elif deferred.job.must_restart and deferred.job.work is None and self._lock.is_held_by(connection):
                self._try_deferred(connection)
            if now - deferred.job.polled_at > _ABANDONED_WRITE_SECONDS:
                del self._deferred[connection]
        for key, job in [*self._jobs.items()]:
            if now - job.polled_at > _HOLD_SECONDS:
                _resolve(job.reply, Status.RUNNING)
            if job.is_speculation and job.work and not job.work.done():
                if job.work.running():
                    self._supervise(key[0], job, now)
            elif job.is_over(now):
                del self._jobs[key]
                if key[0] not in self._deferred:
                    job.work = None  # its callback refers to the job, and that cycle would keep the result
                if job.reader and (job.is_streaming or not job.is_delivered):
                    job.reader.cancel("its client has gone")
                if job.stream:
                    job.stream.forget_first_page()
            elif job.reader:
                if job.is_overdue(now):
                    job.reader.cancel(job.limit.cause)
                self._advance(job, job.reader)

    def _supervise(self, connection: bytes, job: _Job, now: float) -> None:
        """Interrupt a speculation whose client has gone, or before it leaves the log no space."""
        if job.has_filled(self._file.path.parent, temporary_directory()):
            job.cancellation = _NO_SPACE
        elif now - job.polled_at > self._patience_with(connection, job):
            job.cancellation = "interrupted"
        elif (
            job is self._running
            and job.may_restart
            and now - job.running_since > _LONG_SECONDS
            and self._is_flushing
            and self._flushed < self._wanted != self._restarted_for
        ):
            # The queued checkpoint would end the speculation anyway, but only after this statement.
            job.must_restart, self._restarted_for = True, self._wanted
        if job.cancellation or (job.must_restart and job is self._running):
            self._replog_interrupt()

    def _patience_with(self, connection: bytes, job: _Job) -> float:
        """A speculation ends with its client's lock, unless this node may be delaying the polls."""
        may_be_delayed = self._batch is not None or self._is_flushing or job.size_bytes > _SMALL_READ_BYTES
        if may_be_delayed or connection in self._deferred or self._lock.is_held_by(connection):
            return _ABANDONED_WRITE_SECONDS
        return min(_ABANDONED_SECONDS, _ABANDONED_WRITE_SECONDS)

    def _advance(self, job: _Job, reader: SlowRead) -> None:
        reader.poll(self._file.wal_bytes)
        work = job.work  # another thread may clear it
        if work and clock.monotonic() > job.quick_until and not work.done() and self._is_thread_busy(job):
            work = None  # it is still queued, and will do nothing without a deadline
        if work is None:
            job.work, job.quick_until, is_pinned = None, math.inf, job.is_pinned
            if not is_pinned:
                if self._file.wal_bytes > WAL_BYTES_MAX:  # only a checkpoint without readers truncates it
                    job.changes = self._changes = max(self._changes, self._flushed + 1)
                self._wanted = max(self._wanted, min(job.changes, self._changes))
            if reader.is_cancelled or is_pinned or (job.changes <= self._flushed and reader.may_start()):
                if job.may_stream and job.stream is None and isinstance(reader, IsolatedRead):
                    job.stream = reader.stream = ResultStream(self._spools, self._streams.__setitem__)
                threads = self._readers if isinstance(reader, IsolatedRead) else self._exporters
                work = job.work = threads.submit(_encoded, reader.run)
                job.reply_after(work)
        elif work.running() and job.has_filled(temporary_directory()):
            reader.cancel("the node's temporary directory is nearly full")

    # -- operators --

    def _activities(self) -> list[Activity]:
        jobs = self._jobs.copy()
        running = {owner for (owner, _), job in jobs.items() if job.is_speculation and not job.is_delivered}
        return self._lock.activities(running) + [
            Activity.of(job.origin, "paused" if job.stream and job.stream.is_paused else "running")
            for job in jobs.values()
            if job.is_reading
        ]

    def _list_activity(self) -> SQLReply:
        if self._cluster_version < VERSION_14:
            return SQLReply(Status.STALE)
        return SQLReply(columns=Activity._fields, rows=[*self._activities()])

    def _kill(self, activity_id: str) -> None:
        if self._cluster_version < VERSION_14:  # an older node would forward it for any writer
            return
        if (connection := self._lock.kill(activity_id)) and self._speculation is not None:
            self._deferred.pop(connection, None)
            self._submit_query(self._speculation.end, connection)
        for (owner, _), job in self._jobs.items():
            if owner == connection:
                job.cancellation = protocol.KILLED
            elif job.reader and job.origin.id == activity_id:
                job.reader.cancel("an operator has ended it")

    def _lock_warning(self) -> str:
        return activity.lock_warning(self._lock.activities(())) if self._thread else ""

    def state_metrics(self) -> Iterator[Metric]:
        """The age of the write lock, and the number of writers that wait for it."""
        return activity.metrics_of(self._lock.activities(()) if self._thread else [])

    # -- planned stops --

    def _drain_readers(self, idle_seconds: float) -> bool:
        """Prepare reads for a stop. Returns whether one runs, or was continued this recently."""
        self._is_stopping = True
        # A client that knows the digest of its whole result can fetch the rest from another node.
        for stream in self._streams.copy().values():
            stream.run_to_end()
        since = clock.monotonic() - idle_seconds
        is_reading = any(job.is_reading for job in self._jobs.values())
        return is_reading or self._spools.was_used_since(since) or self._snapshots.was_used_since(since)

    def _continues_read(self, request: bytes) -> bool:
        connection = protocol.public_name(connection_of(request))
        with suppress(sqlite3.Error):
            match protocol.unpack(protocol.QUERIES, request):
                case protocol.Fetch(_, name):
                    return name in self._spools or self._snapshots.has(connection, name)
                case protocol.Read(serial, _, name):
                    return (connection, serial) in self._jobs or self._snapshots.has(connection, name)
                case protocol.ExportFile(serial):
                    return (connection, serial) in self._jobs
        return False

    # -- files --

    def open(self, directory: str) -> bytes | None:
        """Open or create the database in `directory`."""
        self._speculation: Speculation | None = None
        self._lock, self._handover = WriteLock(), Handover(self._role)
        self._spools = Spools(lambda: self._replog_memory.measured(0).available_bytes)
        self._waiters: deque[tuple[float, Future[bytes], Status, str]] = deque()
        self._held_for_handover = []
        self._jobs: dict[tuple[bytes, int], _Job] = {}
        self._streams: dict[bytes, ResultStream] = {}
        self._deferred: dict[bytes, _DeferredWrite] = {}
        self._snapshots = snapshots.Snapshots(Path(directory, FILE_NAME).absolute())
        self._commit: Future[None] | None = None
        self._restarted_for, self._is_stopping = 0, False
        self._start_readers()
        self._fetcher = ThreadPoolExecutor(1, "replog-sql-fetch")
        try:
            record = super().open(directory)
        finally:  # `close` follows a failure too
            self._children = ReaderPool(self._spools, self._replog_memory)
        if (meter := self._replog_meter) and meter.available_bytes() < _AMPLE_BYTES:
            meter.release(collects=False)  # from now on, freed rows do not count against the next read
        if record is not None:
            self._handover.note_gap()
        # Counts of changes: all, those in the last checkpoint, and those that a reader waits for.
        self._changes, self._flushed, self._wanted = int(record is None), 0, 0
        self._speculation = self._new_speculation()
        self._report_schema()
        return record

    def _report_schema(self) -> None:
        """A restored or upgraded database arrives without a client that could be warned."""

        def read() -> list[Any]:
            with suppress(sqlite3.Error):  # the next command meets the same fault
                return self._file.run(unsupported.SCHEMA_QUERY)
            return []

        unsupported.report(self._submit(read).result())

    def _start_readers(self) -> None:
        # Each job may have a thread. `Lanes` and `ThreadLane` limit how many of them read.
        self._readers = ThreadPoolExecutor(2 * _READS_MAX, "replog-sql-read")
        self._exporters = ThreadPoolExecutor(_EXPORTS_MAX, "replog-sql-export")

    def _new_speculation(self) -> Speculation:
        self._gate = WriteGate(self._file, self._replog_memory)
        return Speculation(
            self._file,
            self._spools,
            self._gate,
            self._replog_memory,
            self._replog_call,
            self._replog_discard_changes,
        )

    def needs_checkpoint(self) -> bool:
        """Also when a slow read or a snapshot waits for one."""
        is_restart = self._batch is not None and self._is_committed
        # The pages of a large speculation also grow the WAL, and a checkpoint would only end it.
        is_useless = self._changes == self._flushed and self._lock.is_contended
        wanted = self._changes if self._snapshots.need_checkpoint else self._wanted
        return (super().needs_checkpoint() and not is_useless) or (wanted > self._flushed and not is_restart)

    def _replog_needs_only_flush(self) -> bool:
        """Under load a snapshot may need one for each write, so it must be cheap."""
        return self._snapshots.need_checkpoint and not super().needs_checkpoint()

    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        """Commit the commands since the last checkpoint, which shows them to slow reads."""
        changes = self._changes
        kept_wal_bytes = self._snapshots.kept_wal_bytes if self._replog_needs_only_flush() else 0

        def commit() -> None:
            self._replog_commit(checkpoint, kept_wal_bytes)
            self._flushed = changes

        self._is_committed = True
        self._commit = self._submit_at_applied(commit)
        return self._commit.result

    @property
    def _is_flushing(self) -> bool:
        return self._commit is not None and not self._commit.done()

    def checkpoint_space_needed(self) -> int:
        """Includes the pages of an open transaction."""
        self._keeps_speculation = True
        try:
            return super().checkpoint_space_needed()
        finally:
            self._keeps_speculation = False

    def restore(self, source: BinaryIO) -> None:
        """Replace the database file."""
        self._end_reads("the node is restoring a snapshot")
        self._start_readers()
        wait([self._submit(bool)])  # ends the speculation, unless the connection has failed
        self._speculation = self._new_speculation()
        super().restore(source)
        self._handover.note_gap()
        self._report_schema()
        self._flushed = self._changes

    def close(self) -> None:
        """Interrupt all reads, and close the database."""
        if self._thread is not None:
            self._end_reads("the node is stopping")
            super().close()
            self._fetcher.shutdown()
            for child in self._children.expired(0):
                child.close()
            for name in self._spools.idle(0):
                self._spools.delete(name)

    def _end_reads(self, cause: str) -> None:
        """Their clients repeat them."""
        jobs, self._jobs, self._deferred = self._jobs, {}, {}
        for job in [*jobs.values()]:
            _resolve(job.reply, Status.RUNNING)  # first, or a fetch would report its read's cancellation
        for job in jobs.values():
            job.cancellation = cause
            if job.reader:
                job.reader.cancel(cause)
        self._replog_interrupt()
        self._readers.shutdown()
        self._exporters.shutdown()
        self._streams.clear()
        self._snapshots.close()
