"""One connection's requests to the service: waits for the lock, uploads, and pages of results."""

from __future__ import annotations

import asyncio
import math
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, suppress
from functools import partial
from hashlib import blake2b
from itertools import chain, count, islice
from typing import TYPE_CHECKING, Any, Final, TypeVar

from msgspec import DecodeError

from replog import errors
from replog.blocking.client import ReplogClient
from replog.client.requests import Consistency
from replog.sqlite import protocol
from replog.sqlite.dbapi.parsing import needs_dry_run
from replog.sqlite.dbapi.renewal import LockRenewal
from replog.sqlite.protocol import PART_BYTES, SQLReply, SQLStep, Statement, Status, StepKind, encode, error_of

if TYPE_CHECKING:
    from replog.blocking.node import Node

_T = TypeVar("_T")
_RETRY_SECONDS: Final = 0.05
_CLEANUP_SECONDS: Final = 1.0
_SECONDS_PER_PART: Final = 2.0
"""Added to the timeout of a write for each of its parts."""
_OUT_OF_STEPS: Final = "look for an endless recursion"
"""In the errors of both limits on steps, which have no code of their own."""
_SEED_KEY: Final = os.urandom(32)
_seeds: Final = count()
_NOT_SQL: Final = "the cluster does not seem to run the SQL service (`replog up sql --dir NEW_DIR` starts one)"


class CommitUnknown(sqlite3.DatabaseError):
    """No response came in time, so the transaction may or may not have been committed.

    It is applied at most once. Read the database to find out.
    """


def statement_of(sql: str, bindings: list[protocol.Bindings], *, keys_off: bool = False) -> Statement:
    # Not `os.urandom`, which releases the GIL and so costs a switch between busy threads.
    now, unique = time.time_ns(), b"%d %d" % (os.getpid(), next(_seeds))
    seed = blake2b(b"%d %b" % (now, unique), key=_SEED_KEY, digest_size=16).digest()
    return Statement(sql, bindings, now // 1_000_000, seed, keys_off)


def in_parts(items: Iterable[_T]) -> Iterator[list[_T]]:
    """At least one list. Only a single item exceeds `PART_BYTES`."""
    part: list[_T] = []
    size = 0
    for item in items:
        added = len(encode(item))
        if part and size + added > PART_BYTES:
            yield part
            part, size = [], 0
        part.append(item)
        size += added
    yield part


def _translated(error: Exception, *, may_commit: bool = False) -> sqlite3.Error:
    kind, detail = getattr(error, "kind", type(error).__name__), getattr(error, "detail", str(error))
    if kind == protocol.SQLFailed.__name__:
        return error_of(detail)
    if isinstance(error, errors.CommandFailed) and kind in protocol.ERRORS:  # it has aborted
        return error_of(f"{kind} {sqlite3.SQLITE_ERROR} SQLITE_ERROR {detail}")
    if may_commit and isinstance(error, errors.OutcomeUnknown | errors.SessionExpired | errors.NodeStopped):
        return CommitUnknown(f"the transaction may have been committed: {error}")
    if isinstance(error, errors.ProposalTooLarge):
        return sqlite3.DataError(f"a statement or row is too large: {error}")
    return sqlite3.OperationalError(str(error))


def _decoded(data: bytes) -> SQLReply:
    try:
        return protocol.REPLIES.decode(data)
    except (DecodeError, ValueError):
        raise sqlite3.InterfaceError(_NOT_SQL) from None


class SQLChannel:
    """All methods raise only `sqlite3.Error`."""

    _new_mutex: Callable[[], AbstractContextManager[object]] = staticmethod(threading.RLock)

    def __init__(self, get_client: Callable[[], ReplogClient | Node], timeout: float) -> None:
        """`get_client` returns the client for the current process."""
        self._get_client, self._pid = get_client, os.getpid()
        self._client, self._timeout = get_client(), timeout
        self._is_embedded = not isinstance(self._client, ReplogClient)
        self._secret = os.urandom(16)
        self._name = protocol.public_name(self._secret)
        self.mutex = self._new_mutex()
        """Held during each call of the program, so that overlapping calls run one after another."""
        self.serial = count(1).__next__
        self.renewal = LockRenewal(self._client, self._secret, self.serial)
        self._handover_seconds = 0.0
        """How long new leaders have held this connection back."""
        self._holder = ""
        """Describes the transaction for which this connection has last waited."""
        self.is_interrupted = False
        """Any thread may set this, to end the query that is waiting."""
        self.progress_handler: Callable[[], object] | None = None
        self._abandoned: list[bytes] = []
        """Spools to delete later, because the garbage collector must not block."""

    def in_this_process(self) -> SQLChannel:
        """A forked child needs a new channel, since the lock and the sockets are its parent's."""
        return self if self._pid == os.getpid() else type(self)(self._get_client, self._timeout)

    def greet(self) -> None:
        """Another state machine must never get a command of this one."""
        try:
            self._query(protocol.Unlock(0), "linearizable", self._timeout)
        except sqlite3.Error as error:
            if isinstance(error.__cause__, errors.QueryFailed):
                raise sqlite3.InterfaceError(f"{_NOT_SQL}: {error}") from error.__cause__
            raise

    def _send(self, method: str, arguments: tuple[object, ...], timeout: float) -> bytes:
        """Call the client's `query` or `propose`. This is where a connection to addresses waits."""
        request: Callable[[], bytes] = partial(getattr(self._client, method), *arguments, timeout=timeout)
        if asyncio._get_running_loop() is None:
            return request()
        # The client refuses to block a loop, but programs and notebooks use `sqlite3` there.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(request).result()

    def _wait(self, future: Future[Any], timeout: float) -> None:
        """Wait for work of the client's event loop, which continues if this call is interrupted."""
        wait([future], timeout)

    def _request(self, timeout: float, method: str, *arguments: object) -> SQLReply:
        """A client waits for a leader by itself, but an embedded node does not."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                if (renewal := self.renewal.pause()) and not renewal.done():
                    self._wait(renewal, timeout)
                return _decoded(self._send(method, arguments, timeout))
            except (errors.Unavailable, errors.Busy):  # nothing was appended
                timeout = deadline - time.monotonic() - _RETRY_SECONDS
                if timeout < _RETRY_SECONDS or not self._is_embedded:
                    raise
            finally:
                self.renewal.resume()
            time.sleep(_RETRY_SECONDS)

    def _query(self, query: protocol.Query, consistency: Consistency, timeout: float) -> SQLReply:
        request = protocol.pack(self._secret, query)
        # The client batches queries that have equal timeouts, and a batch waits for its slowest.
        timeout += int.from_bytes(self._name[:4]) * 1e-12
        try:
            return self._request(timeout, "query", request, consistency)
        except (errors.ReplogError, protocol.SQLFailed, OSError) as error:
            raise _translated(error) from error

    def _propose(self, command: protocol.Command, seconds: float = 0) -> SQLReply:
        payload = protocol.pack(self._name, command)
        try:
            return self._request(self._timeout + seconds, "propose", payload)
        except errors.ReplogError as error:
            raise _translated(error, may_commit=isinstance(command, protocol.RunStatements)) from error

    def _now(self) -> float:
        """The clock of all deadlines. It stands still while a new leader holds writes back."""
        return time.monotonic() - self._handover_seconds

    def deadline(self) -> float:
        return self._now() + self._timeout

    def check(self, deadline: float) -> None:
        if self._now() > deadline:
            message = f"database is locked: {self._holder}" if self._holder else "database is locked"
            self.unlock()
            raise error_of(f"OperationalError {sqlite3.SQLITE_BUSY} SQLITE_BUSY {message}")

    def query(
        self, query: protocol.Query, consistency: Consistency = "linearizable", *, seconds: float = math.inf
    ) -> SQLReply:
        """Wait for the lock until the timeout, and `seconds` longer for the statement."""
        self.delete_spools()
        deadline, self.is_interrupted = self.deadline(), False
        while True:
            began = time.monotonic()
            reply = self._query(query, consistency, self._timeout)
            self._holder = reply.error if reply.status is Status.LOCKED else ""
            if reply.status in (Status.LOCKED, Status.UNKNOWN_WRITER):
                self.check(deadline)
            elif reply.status is not Status.RUNNING:
                return reply
            elif reply.error == protocol.AWAITS_HANDOVER:
                self._handover_seconds += time.monotonic() - began
            elif self._now() > deadline + seconds:
                raise sqlite3.OperationalError(
                    f"the statement timed out after {self._timeout + seconds:g} s, and nothing was changed;"
                    " raise the timeout, or run it in a transaction"
                )
            if self.is_interrupted or (self.progress_handler and self.progress_handler()):
                if not isinstance(query, protocol.Read | protocol.Fetch):
                    self.unlock()  # the node then interrupts the statement
                raise error_of(f"OperationalError {sqlite3.SQLITE_INTERRUPT} SQLITE_INTERRUPT interrupted")
            if reply.status is Status.UNKNOWN_WRITER:
                self._propose(protocol.Hello())
                consistency = "linearizable"

    def _command(self, command: protocol.Command, seconds: float = 0) -> SQLReply:
        """The leader defers it while another connection has the lock, or for a dry run."""
        deadline, began, pause = self.deadline() + seconds, time.monotonic(), 0.0
        reply = self._propose(command, seconds)
        try:
            while reply.status is Status.LOCKED:
                self.check(deadline)
                self.query(protocol.Share(self.serial()), seconds=seconds)
                if self._is_embedded:  # the queries of a follower do not wait for the leader
                    time.sleep(pause)
                    pause = min(2 * pause + 0.001, _RETRY_SECONDS)
                reply = self._propose(command, seconds + 2 * int(time.monotonic() - began))
                self.renewal.note_lock_use()
        except BaseException:
            self.unlock()
            if self._is_embedded:  # nor does that reach it, but any other command ends the dry run
                with suppress(sqlite3.Error):
                    self._propose(protocol.Hello(), _CLEANUP_SECONDS - self._timeout)
            raise
        return reply

    def autocommit(self, first: Statement, rest: Iterable[Statement] = ()) -> SQLReply:
        """Commit outside of a transaction.

        All nodes must finish a logged write, whatever it costs. So a costly one first has a *dry
        run* on the leader, where it can be interrupted. The leader insists on that, but requesting
        it saves a log entry, and also protects a leader that does not screen its proposals.
        """
        if not needs_dry_run(first):
            return self.write(chain([first], rest)) if rest else self._command(protocol.RunStatements([first]))
        second, began = [*islice(rest := iter(rest), 1)], time.monotonic()
        try:
            try:
                self._dry_run(first)
            except sqlite3.OperationalError as error:
                if not (second and _OUT_OF_STEPS in str(error)):  # later parts add to the commit's steps
                    raise
            reply = self.write(chain([first], second, rest), seconds=int(2 * (time.monotonic() - began)))
        except BaseException:
            self.unlock()
            raise
        self.renewal.note_lock_use()
        return reply

    def _dry_run(self, statement: Statement) -> None:
        steps, deadline = [SQLStep(StepKind.WRITE, statement)], self._now() + 2 * self._timeout
        reply = SQLReply(Status.STALE)
        while reply.status is Status.STALE:
            self.check(deadline)
            reply = self.query(protocol.Speculate(self.serial(), steps, None), seconds=0)
        self.rows(reply).close()
        if reply.error:
            raise error_of(reply.error)

    def write(
        self,
        statements: Iterable[Statement],
        version: str = "",
        seconds: float = 0,
        sequences: dict[str, int] | None = None,
    ) -> SQLReply:
        """Commit any number of statements atomically. `seconds` extends the timeout."""
        parts = in_parts(statements)
        write, reply = protocol.RunStatements(next(parts), version, sequences=sequences or {}), None
        try:
            for part in parts:
                write.upload = write.upload or os.urandom(16)
                self._command(protocol.Stage(write.upload, write.statements))
                write.statements, write.parts = part, write.parts + 1
            reply = self._command(write, seconds + _SECONDS_PER_PART * write.parts)
            return reply
        finally:
            if write.upload and (reply is None or reply.status is not Status.DONE):
                with suppress(sqlite3.Error):  # it also expires
                    self._command(protocol.Discard(write.upload))

    def rows(self, reply: SQLReply) -> Generator[tuple[Any, ...], None, None]:
        """All rows of a result. Closing the generator frees them on the node."""

        def pages(page: SQLReply) -> Generator[tuple[Any, ...], None, None]:
            more = page.more
            try:
                yield ()
                yield from page.rows
                while page.more:
                    with self.mutex:
                        page = self.query(protocol.Fetch(self.serial(), *page.more), "stale")
                    yield from page.rows
            finally:
                self._abandoned += more[:1] if more else ()
            self.delete_spools()

        next(rows := pages(reply))  # enters the `try`
        return rows

    def delete_spools(self) -> None:
        while self._abandoned:
            self._clean_up(protocol.Fetch(self.serial(), self._abandoned.pop(), None), _CLEANUP_SECONDS)

    def end_snapshot(self, name: bytes) -> None:
        """Without waiting, since that would add a round trip to each transaction that reads."""
        self._clean_up(protocol.Fetch(self.serial(), name, None), 0)

    def unlock(self) -> None:
        self.renewal.stop()
        self._clean_up(protocol.Unlock(self.serial()), _CLEANUP_SECONDS)

    def _clean_up(self, query: protocol.Query, wait_seconds: float) -> None:
        """Send a query in the background, so that it survives the cancellation of the caller."""
        request, timeout = protocol.pack(self._secret, query), wait_seconds or self._timeout
        try:
            sent = self._client._loop_thread.submit(
                partial(self._client._inner.query, request, "stale", timeout=timeout)
            )
        except (errors.ReplogError, RuntimeError):  # locks, snapshots and spools also expire
            return
        if wait_seconds:
            self._wait(sent, wait_seconds)
