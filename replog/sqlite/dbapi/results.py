"""Fetches the further pages of a large result from the node that holds it.

If that node has lost the result, the query runs again on another. The cursor continues only if the
new result begins with the rows that the program has seen. All of its rows are then the result of
one state. That state may be newer than the first, except in two cases, which need an equal result:

- The query belongs to a transaction, whose other results must come from the same state.
- The connection's own writes may affect the query. A loop that copies rows would copy its copies.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
import time
from collections.abc import Callable, Coroutine, Generator, Iterable
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from hashlib import sha256
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from msgspec import structs

from replog import errors
from replog.client.requests import Affinity, Consistency
from replog.sqlite import protocol
from replog.sqlite.dbapi.dependencies import may_affect
from replog.sqlite.protocol import Fetch, Read, SQLReply, SQLStep, Statement, Status, StepKind
from replog.sqlite.statements import written_table
from replog.sqlite.unsupported import SCHEMA_QUERY

_T = TypeVar("_T")
_KEEPALIVE_SECONDS: Final = 1.0
_KEEPALIVE_TIMEOUT_SECONDS: Final = 5.0


class _Channel(Protocol):
    """What a result needs of `SQLChannel`."""

    mutex: AbstractContextManager[object]
    serial: Callable[[], int]
    statement_ends_at: float
    is_closed: bool
    open_results: set[RemoteResult]

    def query(self, query: protocol.Query, consistency: Consistency = ..., *, node: Affinity) -> SQLReply: ...
    async def query_on_loop(self, query: protocol.Query, node: Affinity, timeout: float) -> SQLReply: ...
    def rows(self, reply: SQLReply) -> Generator[tuple[Any, ...], None, None]: ...
    def in_background(self, work: Callable[[], Coroutine[Any, Any, _T]]) -> Future[_T] | None: ...
    def time_limit(self, seconds: float) -> AbstractContextManager[None]: ...
    def check_statement(self) -> None: ...
    def abandon(self, spool: bytes, node: Affinity) -> None: ...
    def delete_spools(self) -> None: ...


class Coverage(NamedTuple):
    """A digest of the first rows of a result."""

    rows: float
    """Infinite for the whole result."""
    digest: bytes

    def record_in(self, step: SQLStep) -> None:
        step.digest, step.digested_rows = self.digest, 0 if self.rows == math.inf else int(self.rows)


class RemoteResult:
    def __init__(self, channel: _Channel, query: protocol.Query, first: SQLReply, node: Affinity) -> None:
        assert first.more is not None
        self._channel, self._node, self._spool, self._version = channel, node, first.more[0], first.version
        self._statement = query.steps[-1].statement if isinstance(query, Read) else None
        self._may_be_newer = isinstance(query, Read) and not query.snapshot
        self._written_tables: set[str] = set()
        """The tables that the cursor's own connection has written to since the query began."""
        self.repeat_under_lock: Callable[[], SQLReply | None] = lambda: None
        """Runs a statement of a transaction again, in its place among the transaction's steps."""
        self._seconds_left = channel.statement_ends_at - time.monotonic()
        """What remains of the statement's timeout. The time between two fetches does not count."""
        self._coverage = self._reported = _coverage_of(first)
        """Invariant: `_coverage` includes each row that the program may have seen.

        `_reported` is what the keepalive, which runs in another thread, has last heard.
        """
        self._is_closed = False
        self._failure: sqlite3.Error | None = None

    @property
    def _is_partial(self) -> bool:
        return self._coverage.rows != math.inf and self._reported.rows != math.inf

    def note_writes(self, writes: Iterable[str]) -> None:
        """The cursor's own connection is about to commit this SQL."""
        if self._may_be_newer:
            self._written_tables.update(filter(None, map(written_table, writes)))

    def _may_see_own_writes(self, statement: Statement) -> bool:
        if not self._written_tables:
            return False
        channel = self._channel
        step = SQLStep(StepKind.READ, structs.replace(statement, sql=SCHEMA_QUERY, bindings=[[]]))
        schema = channel.query(Read(channel.serial(), [step]), node=self._node)
        return bool(schema.error) or may_affect(self._written_tables, statement.sql, channel.rows(schema))

    def rows(self, page: SQLReply) -> Generator[tuple[Any, ...], None, None]:
        """Yield a placeholder, and then all rows. Closing the generator frees them on the node."""
        try:
            self._channel.open_results.add(self)
            self._channel.in_background(self._keep_alive)
            yield ()
            yield from page.rows
            rows, seen, seen_count = page.rows, sha256(), 0
            while page.more:
                seen.update(_encoded(rows))
                seen_count += len(rows)
                page, rows = self._rows_after(page.more[1], seen_count, seen.digest())
                yield from rows
        finally:
            self._is_closed = True
            self._channel.open_results.discard(self)
            self._channel.abandon(self._spool, self._node)
        self._channel.delete_spools()

    def _rows_after(self, offset: int, seen_count: int, seen_digest: bytes) -> tuple[SQLReply, list[tuple[Any, ...]]]:
        """Return the next page and its new rows. A query that has run again skips the seen ones."""
        page, is_first = self._next_page(offset)
        if not is_first:
            return page, page.rows
        while True:
            if is_first:
                skipped, left = sha256(), seen_count
            skipped.update(_encoded(page.rows[:left]))
            if len(page.rows) >= left or page.more is None:
                break
            left -= len(page.rows)
            page, is_first = self._next_page(page.more[1])
        if skipped.digest() != seen_digest:
            raise protocol.error_of(protocol.describe(sqlite3.OperationalError(protocol.RESULT_IS_GONE)))
        return page, page.rows[left:]

    def _next_page(self, offset: int) -> tuple[SQLReply, bool]:
        """Return a page, and whether it is the first one of a query that has run again."""
        channel, is_partial = self._channel, self._is_partial
        with channel.mutex, channel.time_limit(self._seconds_left if is_partial else math.inf):
            if self._failure is not None:
                raise self._failure
            if is_partial:
                channel.check_statement()
            try:
                page, is_first = self._fetch(offset), False
            except sqlite3.OperationalError as error:
                if str(error) != protocol.RESULT_IS_GONE or (again := self._run_again()) is None:
                    raise
                page, is_first = again, True
            self._seconds_left = channel.statement_ends_at - time.monotonic()
            return page, is_first

    def _fetch(self, offset: int) -> SQLReply:
        page = self._channel.query(Fetch(self._channel.serial(), self._spool, offset), "stale", node=self._node)
        if page.digest:
            self._coverage = max(self._coverage, _coverage_of(page))
        return page

    def _run_again(self) -> SQLReply | None:
        """Return the first page of a result that may replace the lost one, or None."""
        channel, known = self._channel, max(self._coverage, self._reported)
        is_partial = known.rows != math.inf
        if self._statement is None:
            first = self.repeat_under_lock()
        else:
            self._may_be_newer = self._may_be_newer and not self._may_see_own_writes(self._statement)
            steps = [SQLStep(StepKind.READ, self._statement)]
            if is_partial and not self._may_be_newer:  # even one version may have another order on another node
                steps.insert(0, SQLStep(StepKind.READ, self._statement))
                known.record_in(steps[0])
            first = channel.query(Read(channel.serial(), steps, streams=is_partial), node=self._node)
        if first is None:
            return None
        if isinstance(first, PagedReply) and first.rest:
            self._node = first.rest._node
        self._spool = first.more[0] if first.more else b""
        is_equal = first.version == self._version if is_partial else first.digest == known.digest
        if first.error or not (is_equal or self._may_be_newer):
            return None
        if self._may_be_newer:
            self._version, self._coverage = first.version, _coverage_of(first)
            self._reported = self._coverage
        else:
            self._coverage = max(known, _coverage_of(first))
        return first

    def final_coverage(self) -> Coverage:
        """Return a digest of all rows that the program has seen, or can still fetch."""
        if self._coverage.rows != math.inf and not (self._is_closed or self._failure):
            if not self._is_partial:
                return self._reported
            try:
                self._fetch(protocol.RUN_TO_END)
            except sqlite3.Error as error:
                if error.__cause__ is None:  # the calling statement has timed out, or was interrupted
                    raise
                self._failure = error
        return self._coverage

    async def _keep_alive(self) -> None:
        """Keep the result on its node, and free it once the program has dropped its cursor."""
        channel, is_over = self._channel, False
        while not is_over:
            await asyncio.sleep(_KEEPALIVE_SECONDS)
            is_over = self._is_closed or channel.is_closed
            query = Fetch(channel.serial(), self._spool, None if is_over else protocol.KEEPALIVE)
            with suppress(errors.ReplogError, protocol.SQLFailed, OSError):  # the next fetch reports it
                reply = await channel.query_on_loop(query, self._node, _KEEPALIVE_TIMEOUT_SECONDS)
                if reply.digest and query.spool == self._spool:
                    self._reported = _coverage_of(reply)


class PagedReply(SQLReply):
    """The first page of a result that has more."""

    rest: RemoteResult | None = None


def _coverage_of(reply: SQLReply) -> Coverage:
    return Coverage(reply.rowcount if reply.status is Status.PARTIAL else math.inf, reply.digest)


def _encoded(rows: list[tuple[Any, ...]]) -> bytes:
    """Encode each row by itself, so that a digest does not depend on where the pages end."""
    return b"".join(map(protocol.encode, rows))
