"""Writes appends in the persist thread while the owner takes further turns.

One write runs at a time. The appends that queue up meanwhile are merged into the next, so they
share one sync. Everything here runs on the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replog.node.driver.persist_thread import Persister
from replog.replica.effects import Append
from replog.storage.changes import Change, LogWrite


class LogWriter:
    """Invariant: appends become durable in the order in which they were added."""

    def __init__(self, persister: Persister, on_ended: Callable[[], None]) -> None:
        """`on_ended` is called when a write has succeeded or failed. `start` begins the next."""
        self.is_busy = False
        """Something is queued or being written, so nothing else may change the storage."""
        self.queued_bytes = 0
        self.write: LogWrite | None = None
        """The write that is running, or that has failed."""
        self.error: BaseException | None = None
        """Why `write` has failed. No other starts unless it is repeated, and reported as synced."""
        self._persister = persister
        self._on_ended = on_ended
        self._queued: list[Append] = []
        self._writing: list[Append] = []
        self._hints: dict[type[Change], Change] = {}
        self._job: asyncio.Future[float] | None = None

    def add(self, append: Append) -> None:
        self._queued.append(append)
        self.queued_bytes += append.write.size_bytes
        self.is_busy = True
        self.start()

    def add_hint(self, hint: Change) -> None:
        """Store `hint` with the next write, in place of any queued hint of the same type."""
        self._hints[type(hint)] = hint
        self.is_busy = True

    def start(self) -> None:
        """Begin to write all that is queued, unless a write is running or has failed."""
        if self.write is not None or not self.is_busy:
            return
        self._writing, self._queued, self.queued_bytes = self._queued, [], 0
        hints, self._hints = self._hints, {}
        self.write = LogWrite(
            frames=[frames for append in self._writing for frames in append.write.frames],
            will_be_read=any(append.write.will_be_read for append in self._writing),
        )
        self._job = self._persister.start_append(self.write, hints.values())
        self._job.add_done_callback(self._on_job_done)

    def _on_job_done(self, job: asyncio.Future[float]) -> None:
        assert self.write is not None
        self._job, self.error = None, job.exception()
        if self.error is None:
            if self._writing:
                self._persister.measured(job.result(), self.write.size_bytes)
            self.synced()
        self._on_ended()

    def synced(self) -> None:
        """Report `write` as durable to the replica."""
        for append in self._writing:
            append.is_durable = True
        self._writing, self.write, self.error = [], None, None
        self.is_busy = bool(self._queued or self._hints)

    async def wait(self) -> None:
        """Wait until no write is running."""
        while self._job is not None:
            await asyncio.wait([self._job])
