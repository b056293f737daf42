"""Lets a client fetch the first pages of a large result while its read is still running.

The read stays a few pages ahead of the client, and then pauses. A paused read holds a process and a
version of the database. When another request needs one of them, the read *runs to its end* instead,
and leaves the rest of its result in the spool.
"""

from __future__ import annotations

import sqlite3
import time
from collections import deque
from collections.abc import Callable
from threading import Condition
from typing import Final

from replog.sqlite.protocol import RUN_TO_END, SQLReply, Status, encode, error_of
from replog.sqlite.service.spools import IDLE_SECONDS_MAX, Spools

PAGES_AHEAD: Final = 8
_OPEN_SECONDS: Final = 0.5
"""A result that is complete this soon, and within `PAGES_AHEAD`, is not streamed.

Its client then knows the digest of all rows, and so can fetch the rest from any node.
"""
_SILENT_SECONDS_MAX: Final = 30.0
"""The driver sends a keepalive each second. This leaves room for a program that is stalled."""


class ResultStream:
    """The read's thread calls `produce` and `end`. Any thread may call the other methods."""

    def __init__(self, spools: Spools, register: Callable[[bytes, ResultStream], None]) -> None:
        """`register` gets the name of the spool before the client does."""
        self._spools, self._register = spools, register
        self._changed = Condition()
        self._deliver: Callable[[bytes], None] | None = None
        self._first: SQLReply | None = None
        self._name = b""
        self._progress = SQLReply(Status.PARTIAL)
        """Invariant: its digest covers all pages that `fetch` may return."""
        self._size = 0
        self._unfetched: deque[int] = deque()
        """The offset of the end of each page that is ahead of the client."""
        self._fetched_at = self._heard_at = time.monotonic()
        self._runs_to_end = self._is_closed = False
        self.is_open = self.is_paused = self.has_ended = False
        self._error = ""

    def produce(self, progress: SQLReply, may_open: Callable[[str], bool]) -> None:
        """Record that a page is complete, and pause if the client is far behind."""
        assert progress.more is not None
        if progress.rows:  # the first page, also of a read that has started over
            self._first, self._name = progress, progress.more[0]
            self._unfetched.clear()
        size = self._spools.size(self._name)
        with self._changed:
            self._size, self._progress = (
                size,
                SQLReply(Status.PARTIAL, rowcount=progress.rowcount, digest=progress.digest),
            )
            self._unfetched.append(size)
            self._changed.notify_all()
        if not self.is_open:
            is_due = len(self._unfetched) > PAGES_AHEAD or time.monotonic() - self._fetched_at > _OPEN_SECONDS
            if not (is_due and may_open(progress.version)):
                return
            self._open()
        with self._changed:
            while len(self._unfetched) > PAGES_AHEAD and not self._runs_to_end:
                self.is_paused = True
                self._changed.wait()
            self.is_paused = False

    def _open(self) -> None:
        with self._changed:
            self._fetched_at = self._heard_at = time.monotonic()
            self.is_open = True
            self._register(self._name, self)
            if self._deliver is not None:
                self.on_open(self._deliver)

    def on_open(self, deliver: Callable[[bytes], None]) -> None:
        """Pass the first page to `deliver`, now or when the stream opens."""
        with self._changed:
            self._deliver = deliver
            if self.is_open and self._first is not None:
                deliver(encode(self._first))

    def forget_first_page(self) -> None:
        """Free the page and its recipient, since the stream may be kept for much longer."""
        with self._changed:
            self._first = self._deliver = None

    def end(self, reply: SQLReply) -> None:
        """Record the outcome of the read, which may be an error."""
        size = self._spools.size(self._name)
        with self._changed:
            self._progress, self._error = SQLReply(digest=reply.digest), reply.error
            self._size, self.has_ended = size, True
            self._changed.notify_all()

    def run_to_end(self) -> None:
        with self._changed:
            self._runs_to_end = True
            self._changed.notify_all()

    def keep_alive(self) -> SQLReply:
        """Return the digest of the rows so far, or `Status.STALE` if the read has failed."""
        with self._changed:
            self._heard_at = time.monotonic()
            return SQLReply(Status.STALE) if self._error else self._progress

    def close(self) -> None:
        self._is_closed = True

    @property
    def is_abandoned(self) -> bool:
        silent_seconds = time.monotonic() - max(self._heard_at, self._fetched_at)
        return self._is_closed or silent_seconds > (IDLE_SECONDS_MAX if self.has_ended else _SILENT_SECONDS_MAX)

    def fetch(self, offset: int) -> SQLReply:
        """Wait for the page at `offset`, and return it."""
        if offset == RUN_TO_END:
            return self._outcome()
        with self._changed:
            while self._unfetched and self._unfetched[0] <= offset:
                self._unfetched.popleft()
            self._changed.notify_all()
            self._changed.wait_for(lambda: offset < self._size or self.has_ended)
            self._fetched_at = time.monotonic()
            progress, size = self._outcome() if self.has_ended else self._progress, self._size
        try:
            page, end = self._spools.page_at(self._name, offset)
        except sqlite3.OperationalError:
            self._outcome()  # a read that fails deletes its spool before it reports the cause
            raise
        page.status, page.digest, page.rowcount = progress.status, progress.digest, progress.rowcount
        page.more = (self._name, end) if page.status is Status.PARTIAL or end < size else None
        return page

    def _outcome(self) -> SQLReply:
        with self._changed:
            self.run_to_end()
            self._changed.wait_for(lambda: self.has_ended)
            self._fetched_at = time.monotonic()
        if self._error:
            raise error_of(self._error)
        return self._progress
