"""Fetches the further pages of a large result from the node that holds it.

If that node has lost the result, the query runs again on another. The cursor continues only if the
new result begins with the rows that the program has seen. All of its rows are then the result of
one state, which may be newer than the first. Two cases have a further condition:

- The query belongs to an open transaction, whose other results must hold in that state too.
- The connection's own writes may affect the query, so the result must be equal. A loop that copies
  rows would otherwise copy its copies.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
import time
import weakref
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


class Owner(Protocol):
    """What a result needs of the transaction in whose snapshot its query has run."""

    has_ended: bool

    def read_again(self, step: SQLStep, seen: Coverage) -> SQLReply | None: ...
    def adopt(self, step: SQLStep, result: RemoteResult, version: str, coverage: Coverage) -> None: ...


class RemoteResult:
    def __init__(self, channel: _Channel, query: protocol.Query, first: SQLReply, node: Affinity) -> None:
        assert first.more is not None
        self._channel, self._node, self._spool, self._version = channel, node, first.more[0], first.version
        self._statement = query.steps[-1].statement if isinstance(query, Read) else None
        self._may_be_newer = isinstance(query, Read)
        self._owner: tuple[weakref.ref[Owner], SQLStep] | None = None
        """The reference is weak, since a dropped transaction must end its snapshot at once."""
        self._is_adoption_due = False
        """The owner has run the query again, and awaits the comparison of the rows."""
        self._is_lost = False
        """The owner has checked only the rows within `_coverage`, so no others may be fetched."""
        self._written_tables: set[str] = set()
        """The tables that the cursor's own connection has written to since the query began."""
        self.repeat_under_lock: Callable[[], SQLReply | None] | None = None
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

    def belong_to(self, owner: Owner, step: SQLStep) -> None:
        self._owner = weakref.ref(owner), step

    def _open_owner(self) -> tuple[Owner, SQLStep] | None:
        if self._owner is None or (owner := self._owner[0]()) is None or owner.has_ended:
            return None
        return owner, self._owner[1]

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
                with self._channel.mutex:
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
            raise _gone()
        if self._is_adoption_due and (found := self._open_owner()):
            found[0].adopt(found[1], self, self._version, self._coverage)
        self._is_adoption_due = False
        return page, page.rows[left:]

    def _next_page(self, offset: int) -> tuple[SQLReply, bool]:
        """Return a page, and whether it is the first one of a query that has run again."""
        channel, is_partial = self._channel, self._is_partial
        with channel.time_limit(self._seconds_left if is_partial else math.inf):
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
        if self._is_lost:
            raise _gone()
        page = self._channel.query(Fetch(self._channel.serial(), self._spool, offset), "stale", node=self._node)
        if page.digest:
            self._coverage = max(self._coverage, _coverage_of(page))
        return page

    def _run_again(self) -> SQLReply | None:
        """Return the first page of a result that may replace the lost one, or None."""
        if self._statement is None:
            return self._if_equal(self.repeat_under_lock() if self.repeat_under_lock is not None else None)
        self._may_be_newer = self._may_be_newer and not self._may_see_own_writes(self._statement)
        channel, step = self._channel, SQLStep(StepKind.READ, self._statement)
        if found := self._open_owner():
            first = self._replacing(found[0].read_again(found[1], self._coverage))
            self._is_adoption_due = first is not None
            # An equal result agrees with the owner's other results even if those have changed.
            if first is not None or self._is_partial:
                return first
        elif self._may_be_newer:
            return self._replacing(channel.query(Read(channel.serial(), [step], streams=True), node=self._node))
        steps = [step]
        if self._is_partial:  # even one version may have another order on another node
            steps.insert(0, SQLStep(StepKind.READ, self._statement))
            max(self._coverage, self._reported).record_in(steps[0])
        return self._if_equal(channel.query(Read(channel.serial(), steps, streams=self._is_partial), node=self._node))

    def _replacing(self, first: SQLReply | None) -> SQLReply | None:
        """Continue with a result of any state."""
        if first is None or first.error:
            return None
        self._follow(first)
        self._version, self._coverage = first.version, _coverage_of(first)
        self._reported = self._coverage
        return first

    def _if_equal(self, first: SQLReply | None) -> SQLReply | None:
        """Continue with a result that is the same as the lost one."""
        if first is None:
            return None
        known = max(self._coverage, self._reported)
        self._follow(first)
        is_equal = first.digest == known.digest if known.rows == math.inf else first.version == self._version
        if first.error or not is_equal:
            return None
        self._coverage = max(known, _coverage_of(first))
        return first

    def _follow(self, first: SQLReply) -> None:
        if isinstance(first, PagedReply) and first.rest:
            self._node = first.rest._node
        self._spool, self._is_lost = first.more[0] if first.more else b"", False

    def final_coverage(self) -> Coverage:
        """Return a digest of all rows that the program has seen, or can still fetch."""
        if self._coverage.rows != math.inf and not (self._is_closed or self._failure or self._is_lost):
            if not self._is_partial:
                return self._reported
            try:
                self._fetch(protocol.RUN_TO_END)
            except sqlite3.Error as error:
                if error.__cause__ is None:  # the calling statement has timed out, or was interrupted
                    raise
                self._is_lost = str(error) == protocol.RESULT_IS_GONE
                self._failure = None if self._is_lost else error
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


def _gone() -> sqlite3.Error:
    return protocol.error_of(protocol.describe(sqlite3.OperationalError(protocol.RESULT_IS_GONE)))


def _coverage_of(reply: SQLReply) -> Coverage:
    return Coverage(reply.rowcount if reply.status is Status.PARTIAL else math.inf, reply.digest)


def _encoded(rows: list[tuple[Any, ...]]) -> bytes:
    """Encode each row by itself, so that a digest does not depend on where the pages end."""
    return b"".join(map(protocol.encode, rows))
