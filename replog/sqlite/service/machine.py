"""`SQLService`: serializable SQL transactions on a log of commands.

A transaction runs *speculatively* on the leader, through queries, while it holds the write lock.
Its commit is one command with its writes and the version of the database that they ran on. Every
node runs them if the database still has that version, so they have the results that the application
saw. Otherwise the client runs all steps again, and commits only if no result has changed.

Safety rests on that version alone. The lock, the speculation, the snapshots and the spools are
local to a node, and may be lost at any time. `dispatcher` connects those parts; this module
applies the commands and takes the checkpoints.
"""

from __future__ import annotations

import math
import sqlite3
import time as clock
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, BinaryIO, Final, TypeVar, final

from prometheus_client.metrics_core import Metric

from replog.cluster_version import VERSION_8
from replog.config import check_range
from replog.errors import LocalFailure
from replog.service import Service, ServiceContext
from replog.sqlite import protocol, unsupported
from replog.sqlite.database import Database
from replog.sqlite.engine import Engine
from replog.sqlite.failures import Aborted, as_local_failure
from replog.sqlite.machine import SQLiteStateMachine, is_done_soon
from replog.sqlite.protocol import connection_of, describe
from replog.sqlite.service import activity, commands
from replog.sqlite.service.dispatcher import Dispatcher
from replog.sqlite.service.flushes import Flushes
from replog.sqlite.service.handover import Handover
from replog.sqlite.service.inline import few_statements_of
from replog.sqlite.service.on_node import SQLOnNode
from replog.sqlite.service.speculation import CHEAP_SECONDS, Speculation
from replog.sqlite.service.worker import Worker
from replog.sqlite.statements import has_keyword
from replog.sqlite.transaction import OpenTransaction
from replog.statemachine import Checkpoint, HasMetrics
from replog.statemachine.batches import answer_each
from replog.statemachine.digests import Digest
from replog.statemachine.kinds import MachineKind, Traits
from replog.types import CommandError, Declined, Entry, Index, Term, Time

_T = TypeVar("_T")
_AMPLE_BYTES: Final = 512 << 20
_LONG_COMMIT_SECONDS: Final = 0.25
"""Such a commit gets a checkpoint. Otherwise reads would wait for its redo after an interrupt."""
_SKIPPED_SECONDS_MAX: Final = 60.0
"""After digests have been skipped for this long, the next transaction does not prevent one."""


def _unlogged(error: CommandError) -> CommandError:
    """An SQL error is the client's to handle, and no fault of the node."""
    return Declined(error.kind, error.message) if isinstance(error.cause, protocol.SQLFailed) else error


def _are_single_writes(entries: list[Entry]) -> bool:
    """Whether there are several commands, and none of them reads the version of the database."""
    return len(entries) > 1 and all(
        protocol.is_single_write(each.payload) or protocol.is_hello(each.payload) for each in entries
    )


@final
@HasMetrics.register  # as a base, it would conflict with a subclass that lists the mixin first
class SQLService(SQLiteStateMachine):
    """A SQL database for `replog.sqlite.dbapi`, SQLAlchemy and `replog sql`.

    Pass `SQLService()` to a node, or host it with `replog up sql`. A read that runs for longer
    than `read_seconds_max` is interrupted; 0 means no limit.
    """

    schema = commands.SCHEMA
    limits_recursion = True
    _replog_traits = Traits(kind=MachineKind.SQL_SERVICE, sqlite_version=sqlite3.sqlite_version)
    _cluster_version = VERSION_8
    _keeps_speculation = False
    _batch_began_at = 0.0
    _skips_digests_since = math.inf
    _defers_version_from = math.inf
    """The first index of the batch that the thread is running, if that sets the version once."""
    _role: Callable[[], tuple[Term, bool]] = staticmethod(lambda: (0, True))
    _read_seconds_max = 0.0
    _is_open = False
    _dispatcher: Dispatcher
    _flushes: Flushes

    def __init__(self, *, read_seconds_max: float = 0.0) -> None:
        super().__init__()
        check_range("read_seconds_max", read_seconds_max, 0, math.inf)
        self._read_seconds_max = read_seconds_max

    def node_services(self, context: ServiceContext) -> Sequence[Service]:
        """Create the service that has the database's roles, warnings and drain."""
        self._role = lambda: (context.term, context.is_leader)
        return [SQLOnNode(context, lambda: self._dispatcher if self._is_open else None)]

    def state_metrics(self) -> Iterator[Metric]:
        """The age of the write lock, and the number of writers that wait for it."""
        return activity.metrics_of(self._dispatcher.writers.lock.activities(()) if self._is_open else [])

    @property
    def _speculation(self) -> Speculation:
        return self._dispatcher.speculator.speculation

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
        return self._dispatcher.writers.screen(payloads)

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
        if self._is_open:  # the node will refuse it, and deletions must not wait for its lock
            self._dispatcher.writers.deferred.cancel(connection_of(command))
        return False

    def apply_batch(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes]
    ) -> list[bytes | CommandError]:
        """Apply the commands, and wait for them."""
        return self._on_applied(term, payloads, super().apply_batch(first_index, term, time, payloads))

    def apply_in_steps(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> list[bytes | CommandError]:
        if self._batch is None:
            if hellos := [commands.HELLO_RESULT for _ in takewhile(protocol.is_hello, payloads)]:
                return self._on_applied(term, payloads, [*hellos])  # waiting writers end no speculation
            if (rehearsal := self._speculation.rehearsal) and rehearsal.payload == payloads[0]:
                payloads = payloads[:1]
            if not self._dispatcher.reads.pin_snapshots():
                return []  # the node calls again in its next turn
            self._batch_began_at = clock.monotonic() - (self._speculation.seconds if rehearsal else 0)
        outcomes = super().apply_in_steps(first_index, term, time, payloads, is_over)
        is_long = (
            self._dispatcher.writers.lock.is_contended
            and clock.monotonic() - self._batch_began_at > _LONG_COMMIT_SECONDS
        )
        outcomes = self._on_applied(term, payloads, outcomes)
        if outcomes and is_long:
            self._flushes.want_all()
        return outcomes

    def _on_applied(
        self, term: Term, payloads: Sequence[bytes], outcomes: list[bytes | CommandError]
    ) -> list[bytes | CommandError]:
        for payload in payloads[: len(outcomes)]:
            self._flushes.changes += not protocol.is_hello(payload)
            self._dispatcher.writers.on_applied(payload, term)
        self._dispatcher.serve_granted()
        return [each if isinstance(each, bytes) else _unlogged(each) for each in outcomes]

    def _submit(self, work: Callable[[], _T]) -> Future[_T]:
        """Commands, checkpoints and digests must never see a speculation."""

        def without_speculation() -> _T:
            if self._is_open:
                self._speculation.end()
            return work()

        return super()._submit(work if self._keeps_speculation else without_speculation)

    def _replog_submit_batch(
        self, transaction: OpenTransaction, entries: list[Entry]
    ) -> Future[list[bytes | CommandError]]:
        inline, statements = self._dispatcher.inline, few_statements_of(entries)
        speculation, version = self._speculation, self._cluster_version
        if attempt := inline.run(self._apply_inline, transaction, entries, statements):
            self._last = Future()
            self._last.set_result(attempt)
            return self._last

        def apply() -> list[bytes | CommandError]:
            if attempt is not None:
                transaction.undo(is_aborted=self._file.engine.has_failed)
            if rehearsal := speculation.keep(entries, version):
                return transaction.adopt(entries[0], version, partial(rehearsal.finish, entries[0]), rehearsal.budget)
            if _are_single_writes(entries):
                results = self._apply_single_statements(transaction, entries, version)
            else:
                results = transaction.apply(entries, version)
            if statements and all(isinstance(each, bytes) for each in results):
                with suppress(sqlite3.Error, MemoryError):
                    transaction.read(partial(inline.learn, statements), trims=False)
            return results

        return super()._submit(apply)

    def _apply_inline(
        self, transaction: OpenTransaction, entries: list[Entry], statements: list[protocol.Statement]
    ) -> list[bytes | CommandError] | None:
        """Return None if the batch was not tried, and no results if the attempt must be undone."""
        inline, db = self._dispatcher.inline, self._file.engine
        if not (self._speculation.ends_quickly and inline.accepts_writes(statements)):
            return None
        finish: Callable[[Engine], object] = bool
        try:
            with as_local_failure(self._file.path):
                self._speculation.end()
                if db.catalog is None or commands.has_uploads(db):  # a write may delete an abandoned upload
                    return None
            if _are_single_writes(entries):
                last = next(each for each in reversed(entries) if protocol.is_write(each.payload))
                self._defers_version_from, finish = entries[0].index, partial(commands.set_version, last)
            results = transaction.apply_together(entries, self._cluster_version, finish)
        except LocalFailure as error:
            self._failure = error
            return None
        finally:
            self._defers_version_from = math.inf
        return results or []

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
        """Skipped during a long transaction, which could not finish if each digest restarted it.

        A queue of such transactions may never end, so now and then one of them has to run twice.
        """
        lock = self._dispatcher.writers.lock if self._is_open else None
        due_at = self._skips_digests_since + _SKIPPED_SECONDS_MAX
        may_skip = lock is not None and lock.is_contended and lock.granted_at <= due_at
        # The speculation knows the cost of a statement or a dry run only once that has ended.
        if may_skip and (wait([self._last], CHEAP_SECONDS).not_done or self._speculation.is_costly):
            self._skips_digests_since = min(self._skips_digests_since, clock.monotonic())
            return Digest({})
        self._skips_digests_since = math.inf
        return (yield from super()._replog_digest(sweep))

    # -- queries --

    def query(self, request: bytes) -> bytes:  # noqa: ARG002
        """Refused, because it would block the node. Use the driver."""
        raise sqlite3.NotSupportedError("the SQL service accepts only the queries of replog.sqlite.dbapi")

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[object]:
        last, was_idle = self._last, self._last.done()
        replies = answer_each(self._dispatcher.respond, requests)
        # Most work ends at once, and a reply that is done spares the loop a task switch.
        if was_idle and self._last is not last and isinstance(replies[-1], Future):
            is_done_soon(replies[-1])
        return replies

    def _is_cancelled(self) -> bool:
        if self._is_open:
            self._dispatcher.speculator.poll()
            if self._dispatcher.inline.is_overdue():
                return True
        return super()._is_cancelled()

    def _replog_run_background_step(self) -> None:
        super()._replog_run_background_step()
        self._dispatcher.tick()

    # -- files --

    def open(self, directory: str) -> bytes | None:
        """Open or create the database in `directory`."""
        record, handover = super().open(directory), Handover(self._role)
        if (meter := self._replog_meter) and meter.available_bytes() < _AMPLE_BYTES:
            meter.release(collects=False)  # from now on, freed rows do not count against the next read
        if record is not None:
            handover.note_gap()
        self._flushes = Flushes(changes=int(record is None))
        self._dispatcher = Dispatcher(Worker(self, self._read_seconds_max), handover, self._flushes)
        self._is_open = True
        self._report_schema()
        return record

    def _report_schema(self) -> None:
        """A restored or upgraded database arrives without a client that could be warned."""

        def read() -> list[Any]:
            with suppress(sqlite3.Error):  # the next command meets the same fault
                return self._file.run(unsupported.SCHEMA_QUERY)
            return []

        unsupported.report(self._submit(read).result())

    def needs_checkpoint(self) -> bool:
        """Also when a slow read or a snapshot waits for one."""
        is_restart = self._batch is not None and self._is_committed
        # The pages of a large speculation also grow the WAL, and a checkpoint would only end it.
        is_useless = self._flushes.changes == self._flushes.flushed and self._dispatcher.writers.lock.is_contended
        wanted = self._flushes.changes if self._wants_flush else self._flushes.wanted
        return (super().needs_checkpoint() and not is_useless) or (wanted > self._flushes.flushed and not is_restart)

    @property
    def _wants_flush(self) -> bool:
        if self._file.engine.keeps_reloading_schema and not self._speculation.is_costly:
            return True  # each transaction ends with the rollback of its speculation
        return self._dispatcher.reads.snapshots.need_checkpoint

    def _replog_needs_only_flush(self) -> bool:
        """Under load a snapshot may need one for each write, so it must be cheap."""
        return self._wants_flush and not super().needs_checkpoint()

    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        """Commit the commands since the last checkpoint, which shows them to slow reads."""
        changes = self._flushes.changes
        kept_wal_bytes = self._dispatcher.reads.snapshots.kept_wal_bytes if self._replog_needs_only_flush() else 0

        def commit() -> None:
            self._replog_commit(checkpoint, kept_wal_bytes)
            self._flushes.flushed = changes

        self._is_committed = True
        self._flushes.commit = self._submit_at_applied(commit)
        return self._flushes.commit.result

    def checkpoint_space_needed(self) -> int:
        """Includes the pages of an open transaction."""
        self._keeps_speculation = True
        try:
            return super().checkpoint_space_needed()
        finally:
            self._keeps_speculation = False

    def restore(self, source: BinaryIO) -> None:
        """Replace the database file."""
        self._dispatcher.end_queries("the node is restoring a snapshot")
        wait([self._submit(bool)])  # ends the speculation, unless the connection has failed
        self._dispatcher.speculator.reset()
        super().restore(source)
        self._dispatcher.writers.handover.note_gap()
        self._report_schema()
        self._flushes.flushed = self._flushes.changes

    def close(self) -> None:
        """Interrupt all reads, and close the database."""
        if self._is_open:
            self._dispatcher.end_queries("the node is stopping")
            self._dispatcher.results.close()
        super().close()
        self._is_open = False
