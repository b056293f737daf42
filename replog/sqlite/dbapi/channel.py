"""One connection's requests to the service: waits for the lock, uploads, and cancellation."""

from __future__ import annotations

import asyncio
import math
import os
import sqlite3
import threading
import time
from collections.abc import Callable, Coroutine, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from hashlib import blake2b
from itertools import chain, count, islice
from typing import TYPE_CHECKING, Any, Final, TypeVar

from msgspec import DecodeError, structs

from replog import errors
from replog.blocking.client import ReplogClient
from replog.blocking.wrappers import inner_of, loop_thread_of
from replog.client.requests import Affinity, Consistency
from replog.service.check import is_machine_error, wrong_service
from replog.sqlite import protocol
from replog.sqlite.dbapi.parsing import is_update_or_delete, needs_dry_run
from replog.sqlite.dbapi.renewal import LockRenewal
from replog.sqlite.dbapi.results import PagedReply, RemoteResult
from replog.sqlite.protocol import PART_BYTES, SQLReply, SQLStep, Statement, Status, StepKind, encode, error_of
from replog.statemachine.kinds import MachineKind

if TYPE_CHECKING:
    from replog.blocking.node import Node

_T = TypeVar("_T")
_RETRY_SECONDS: Final = 0.05
_CLEANUP_SECONDS: Final = 1.0
_SECONDS_PER_PART: Final = 2.0
"""Added to the timeout of a write for each of its parts."""
_OUT_OF_STEPS: Final = "look for an endless recursion"
"""In the errors of both limits on steps, which have no code of their own."""
_SHOWN_SQL_MAX: Final = 1000
_SEED_KEY: Final = os.urandom(32)
_seeds: Final = count()
_HOW_TO_START: Final = "(`replog up sql --dir NEW_DIR` starts one)"
_NOT_SQL: Final = f"the cluster does not seem to run the SQL service {_HOW_TO_START}"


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


def _is_cancellation(error: BaseException) -> bool:
    """Whether the program has stopped waiting. An error of the cluster has a `__cause__`."""
    if isinstance(error, sqlite3.Error):
        return error.__cause__ is None and getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT
    return True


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
        self.client, self.timeout = get_client(), timeout
        self._is_embedded = not isinstance(self.client, ReplogClient)
        self._secret = os.urandom(16)
        self._name = protocol.public_name(self._secret)
        self.mutex = self._new_mutex()
        """Held during each call of the program, so that overlapping calls run one after another."""
        self.serial = count(1).__next__
        self.renewal = LockRenewal(self.client, self._secret, self.serial)
        self._handover_seconds = 0.0
        """How long new leaders have held this connection back."""
        self._holder = ""
        """Describes the transaction for which this connection has last waited."""
        self.is_interrupted = False
        """Any thread may set this, to end the query that is waiting."""
        self.progress_handler: Callable[[], object] | None = None
        self.statement_ends_at = math.inf
        """When the present statement times out."""
        self.waits_for_lock = True
        """If false, a query gives up after one poll, which the node holds for half a second."""
        self.is_closed = False
        self.open_results: set[RemoteResult] = set()
        self._abandoned: list[tuple[bytes, Affinity]] = []
        """Spools to delete later, because the garbage collector must not block."""

    def in_this_process(self) -> SQLChannel:
        """A forked child needs a new channel, since the lock and the sockets are its parent's."""
        return self if self._pid == os.getpid() else self.sibling()

    def sibling(self) -> SQLChannel:
        """Return a channel with the same options, which shares neither the lock nor a snapshot."""
        return type(self)(self._get_client, self.timeout)

    def greet(self) -> None:
        """Send the probe of `replog.service.check`. It is never skipped, as it is also a ping."""
        try:
            self._query(protocol.Unlock(0), "linearizable", self.timeout)
        except Exception as error:
            cause = (isinstance(error, sqlite3.Error) and error.__cause__) or error
            kinds = inner_of(self.client)._replog_machine_kinds()
            if kinds and MachineKind.SQL_SERVICE.name not in kinds and is_machine_error(cause):
                refusal = wrong_service(MachineKind.SQL_SERVICE, kinds)
                raise sqlite3.InterfaceError(f"{refusal} {_HOW_TO_START}") from refusal
            if isinstance(cause, errors.QueryFailed):
                raise sqlite3.InterfaceError(f"{_NOT_SQL}: {error}") from cause
            raise

    @property
    def _has_plain_client(self) -> bool:
        """The application may have replaced `propose`, which must then see each command."""
        return getattr(self.client.propose, "__func__", None) is ReplogClient.propose

    def _coroutine(self, method: str, arguments: tuple[Any, ...], timeout: float) -> Callable[[], Any]:
        """The call to make on the client's event loop. A query's arguments end with its node."""
        if method == "query" and self._is_embedded:
            arguments = arguments[:-1]
        elif method == "query":
            method = "_replog_query_near"
        elif self._has_plain_client:
            method = "_replog_submit_within"
        return partial(getattr(inner_of(self.client), method), *arguments, timeout=timeout)

    def _send(self, method: str, arguments: tuple[Any, ...], timeout: float) -> bytes:
        """Call the client's `query` or `propose`. This is where a connection to addresses waits."""
        request: Callable[[], bytes]
        if method == "query" or self._has_plain_client:
            request = partial(
                loop_thread_of(self.client).run,
                self._coroutine(method, arguments, timeout),
                timeout,
                reads=method == "query",
            )
        else:
            request = partial(self.client.propose, *arguments, timeout=timeout)
        if asyncio._get_running_loop() is None:
            return request()
        # The client refuses to block a loop, but programs and notebooks use `sqlite3` there.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(request).result()

    def _wait(self, future: Future[Any], timeout: float) -> None:
        """Wait for work of the client's event loop, which continues if this call is interrupted."""
        wait([future], timeout)

    def _query_in_time(self, arguments: tuple[object, ...], timeout: float) -> bytes:
        """Send a query, and wait for its response only until the statement times out."""
        self._check_time()
        sent: Future[bytes] = loop_thread_of(self.client).submit(self._coroutine("query", arguments, timeout))
        while not sent.done():
            self._check_time()
            self._wait(sent, min(self.statement_ends_at - time.monotonic(), timeout))
        return sent.result()

    @contextmanager
    def time_limit(self, seconds: float) -> Iterator[None]:
        """Limit the queries of a block. Its commands are not cut short, since they may commit."""
        outer, self.statement_ends_at = self.statement_ends_at, time.monotonic() + seconds
        try:
            yield
        finally:
            self.statement_ends_at = outer

    def _check_time(self) -> None:
        if time.monotonic() >= self.statement_ends_at:
            self.statement_ends_at = math.inf  # undoing the statement may take further queries
            raise protocol.interruption("interrupted: the statement exceeded statement_timeout, and had no effect")

    def check_statement(self) -> None:
        """Raise if the program has interrupted the statement."""
        if self.is_interrupted or (self.progress_handler and self.progress_handler()):
            raise protocol.interruption("interrupted")

    def _request(self, timeout: float, method: str, *arguments: object) -> SQLReply:
        """A client waits for a leader by itself, but an embedded node does not."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                if (renewal := self.renewal.pause()) and not renewal.done():
                    self._wait(renewal, timeout)
                if self.statement_ends_at != math.inf and method == "query":
                    return _decoded(self._query_in_time(arguments, timeout))
                return _decoded(self._send(method, arguments, timeout))
            except (errors.Unavailable, errors.Busy):  # nothing was appended
                timeout = deadline - time.monotonic() - _RETRY_SECONDS
                if timeout < _RETRY_SECONDS or not self._is_embedded:
                    raise
            finally:
                self.renewal.resume()
            time.sleep(_RETRY_SECONDS)

    def _query(
        self, query: protocol.Query, consistency: Consistency, timeout: float, node: Affinity | None = None
    ) -> SQLReply:
        try:
            return self._request(timeout, "query", protocol.pack(self._secret, query), consistency, node or Affinity())
        except (errors.ReplogError, protocol.SQLFailed, OSError) as error:
            raise _translated(error) from error

    def _propose(self, command: protocol.Command, seconds: float = 0) -> SQLReply:
        payload = protocol.pack(self._name, command)
        try:
            return self._request(self.timeout + seconds, "propose", payload)
        except errors.ReplogError as error:
            raise _translated(error, may_commit=isinstance(command, protocol.RunStatements)) from error

    def _now(self) -> float:
        """The clock of all deadlines. It stands still while a new leader holds writes back."""
        return time.monotonic() - self._handover_seconds

    def deadline(self) -> float:
        return self._now() + self.timeout

    def check(self, deadline: float) -> None:
        if self._now() > deadline:
            message = f"database is locked: {self._holder}" if self._holder else "database is locked"
            self.unlock()
            raise error_of(f"OperationalError {sqlite3.SQLITE_BUSY} SQLITE_BUSY {message}")

    def query(
        self,
        query: protocol.Query,
        consistency: Consistency = "linearizable",
        *,
        seconds: float = math.inf,
        node: Affinity | None = None,
    ) -> SQLReply:
        """Wait for the lock until the timeout, and `seconds` longer for the statement.

        A read prefers `node`, which afterwards is the one that has answered.
        """
        self.delete_spools()
        node = node or Affinity()
        if isinstance(query, protocol.Read | protocol.Speculate | protocol.Share):
            query.client = self.renewal.describe_caller()
        try:
            reply = self._poll(query, consistency, seconds, node)
        except BaseException as error:
            if _is_cancellation(error):
                self._cancel(query, node)
            raise
        if reply.more is None or isinstance(query, protocol.Fetch):
            return reply
        paged = PagedReply(*structs.astuple(reply))
        paged.rest = RemoteResult(self, query, reply, Affinity(node.address))
        if reply.status is Status.PARTIAL:  # the count belongs to its digest
            paged.rowcount = -1
        return paged

    def _cancel(self, query: protocol.Query, node: Affinity) -> None:
        """Make the node interrupt the statement. A transaction that has had the lock keeps it."""
        if isinstance(query, protocol.Speculate) and query.resumes:
            self._clean_up(protocol.Unlock(self.serial(), keeps_lock=True), _CLEANUP_SECONDS)
        elif isinstance(query, protocol.Speculate | protocol.Share):
            self.unlock()
        elif not isinstance(query, protocol.Fetch):  # the end of its cursor does that
            self._clean_up(protocol.Unlock(self.serial()), 0, node)

    def _poll(self, query: protocol.Query, consistency: Consistency, seconds: float, node: Affinity) -> SQLReply:
        deadline, self.is_interrupted = self.deadline(), False
        while True:
            began = time.monotonic()
            if isinstance(query, protocol.Speculate | protocol.Share):
                node.address = ""  # the lock moves with the leader
            reply = self._query(query, consistency, self.timeout, node)
            self._holder = reply.error if reply.status is Status.LOCKED else ""
            if reply.status is Status.LOCKED and not self.waits_for_lock:
                deadline = -math.inf
            if reply.status in (Status.LOCKED, Status.UNKNOWN_WRITER):
                self.check(deadline)
            elif reply.status is not Status.RUNNING:
                return reply
            elif reply.error == protocol.AWAITS_HANDOVER:
                self._handover_seconds += time.monotonic() - began
            elif self._now() > deadline + seconds:
                raise sqlite3.OperationalError(
                    f"the statement timed out after {self.timeout + seconds:g} s, and nothing was changed;"
                    " raise the timeout, or run it in a transaction"
                )
            self.check_statement()
            if reply.status is Status.UNKNOWN_WRITER:
                self._propose(protocol.Hello())
                consistency = "linearizable"

    def _command(self, command: protocol.Command, seconds: float = 0) -> SQLReply:
        """The leader defers it while another connection has the lock, or for a dry run."""
        deadline, began, pause = self.deadline() + seconds, time.monotonic(), 0.0
        statements = command.statements if isinstance(command, protocol.RunStatements | protocol.Stage) else []
        for result in [*self.open_results]:
            result.note_writes({each.sql for each in statements})
        reply = self._propose(command, seconds)
        try:
            while reply.status is Status.LOCKED:
                self.check(deadline)
                sql = statements[-1].sql.removeprefix(protocol.HAS_TIMEOUT)[:_SHOWN_SQL_MAX] if statements else ""
                self.query(protocol.Share(self.serial(), sql), seconds=seconds)
                if self._is_embedded:  # the queries of a follower do not wait for the leader
                    time.sleep(pause)
                    pause = min(2 * pause + 0.001, _RETRY_SECONDS)
                reply = self._propose(command, seconds + 2 * int(time.monotonic() - began))
                self.renewal.note_lock_use()
        except BaseException:
            self.unlock()
            if self._is_embedded:  # nor does that reach it, but any other command ends the dry run
                with suppress(sqlite3.Error):
                    self._propose(protocol.Hello(), _CLEANUP_SECONDS - self.timeout)
            raise
        return reply

    def autocommit(self, first: Statement, rest: Iterable[Statement] = ()) -> SQLReply:
        """Commit outside of a transaction.

        All nodes must finish a logged write, whatever it costs. So a costly one first has a *dry
        run* on the leader, where it can be interrupted. The leader insists on that, but requesting
        it saves a log entry, and also protects a leader that does not screen its proposals.
        """
        if not needs_dry_run(first):
            if self.statement_ends_at != math.inf and is_update_or_delete(first.sql):
                first = structs.replace(first, sql=protocol.HAS_TIMEOUT + first.sql)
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
        steps, deadline = [SQLStep(StepKind.WRITE, statement)], self._now() + 2 * self.timeout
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
        if not isinstance(reply, PagedReply) or reply.rest is None:
            return (row for row in reply.rows)
        next(rows := reply.rest.rows(reply))  # enters its `try`
        return rows

    def abandon(self, spool: bytes, node: Affinity) -> None:
        self._abandoned.append((spool, node))

    def delete_spools(self) -> None:
        while self._abandoned:
            spool, node = self._abandoned.pop()
            self._clean_up(protocol.Fetch(self.serial(), spool, None), _CLEANUP_SECONDS, node)

    def end_snapshot(self, name: bytes, node: Affinity) -> None:
        """Without waiting, since that would add a round trip to each transaction that reads."""
        self._clean_up(protocol.Fetch(self.serial(), name, None), 0, node)

    def unlock(self) -> None:
        self.renewal.stop()
        self._clean_up(protocol.Unlock(self.serial()), _CLEANUP_SECONDS)

    def _clean_up(self, query: protocol.Query, wait_seconds: float, node: Affinity | None = None) -> None:
        """Send a query in the background, so that it survives the cancellation of the caller."""
        sent = self.in_background(partial(self.query_on_loop, query, node or Affinity(), wait_seconds or self.timeout))
        if sent and wait_seconds:
            self._wait(sent, wait_seconds)

    def in_background(self, work: Callable[[], Coroutine[Any, Any, _T]]) -> Future[_T] | None:
        """Start work on the client's event loop. None if that has stopped."""
        try:
            return loop_thread_of(self.client).submit(work)
        except (errors.ReplogError, RuntimeError):  # locks, snapshots and spools also expire
            return None

    async def query_on_loop(self, query: protocol.Query, node: Affinity, timeout: float) -> SQLReply:
        """Send one query for `in_background`. It raises replog's errors untranslated."""
        arguments = protocol.pack(self._secret, query), "stale", Affinity(node.address)
        return _decoded(await self._coroutine("query", arguments, timeout)())
