"""The writes that the leader keeps out of the log until their dry run has passed (`gate`)."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from replog.sqlite import protocol
from replog.sqlite.protocol import SQLReply, Status, connection_of
from replog.sqlite.service.flushes import Flushes
from replog.sqlite.service.jobs import Job, Jobs, patience_seconds
from replog.sqlite.service.lock import WriteLock
from replog.sqlite.service.speculation import Speculation
from replog.sqlite.service.speculator import Speculator
from replog.sqlite.service.worker import Worker

_RETURNS_MAX: Final = 3
"""How often a deferred write is returned to its client as cheap, before it gets its dry run."""


@dataclass(slots=True)
class _DeferredWrite:
    payload: bytes
    job: Job
    is_long: bool
    """The write's statements have already run, so its dry run is only for the sake of reads."""

    @property
    def has_passed(self) -> bool:
        return bool((work := self.job.work) and work.done() and work.exception() is None and work.result())

    @property
    def has_failed(self) -> bool:
        return bool((work := self.job.work) and work.done() and work.exception() is not None)


class DeferredWrites:
    """A connection has at most one. All public methods run on the event loop."""

    def __init__(self, worker: Worker, speculator: Speculator, lock: WriteLock, jobs: Jobs, flushes: Flushes) -> None:
        self._worker, self._speculator, self._lock = worker, speculator, lock
        self._jobs, self._flushes = jobs, flushes
        self._writes: dict[bytes, _DeferredWrite] = {}
        self._returns: dict[bytes, tuple[int, float]] = {}
        """By connection: how often its present write has been returned as cheap, and when last."""

    def __contains__(self, connection: bytes) -> bool:
        return connection in self._writes

    def passes(self, payload: bytes) -> bool:
        """Return whether a command may be logged now, and otherwise defer it."""
        deferred = self._writes.get(connection := connection_of(payload))
        if deferred is None or deferred.payload != payload:
            self.cancel(connection)
            is_long = self._speculator.speculation.has_long_writes(connection) and protocol.is_write(payload)
            is_cheap = self._speculator.is_cheap(payload)
            if is_cheap and not is_long:
                return True
            if is_long:  # a later checkpoint would end the rehearsal
                self._flushes.want_all()
            deferred = _DeferredWrite(payload, Job(None, is_speculation=True, may_restart=True), is_cheap)
        deferred.job.polled_at, self._writes[connection] = time.monotonic(), deferred
        return deferred.has_passed

    def forget(self, connection: bytes) -> None:
        self._writes.pop(connection, None)

    def clear(self) -> None:
        self._writes, self._returns = {}, {}

    def cancel(self, connection: bytes) -> None:
        if deferred := self._writes.pop(connection, None):
            deferred.job.cancellation = "interrupted"
            self._lock.release(connection)

    def needs_dry_run(self, connection: bytes) -> bool:
        """Not if it has meanwhile turned out to be cheap. Its client then proposes it again.

        A search can be measured only while the thread is idle. Under load that is so after a batch,
        but may never be so when a proposal arrives, and the write would go back and forth for ever.
        """
        deferred, (returns, _) = self._writes.get(connection), self._returns.get(connection, (0, 0.0))
        if (
            deferred
            and returns < _RETURNS_MAX
            and not deferred.is_long
            and deferred.job.work is None
            and self._speculator.is_cheap(deferred.payload)
        ):
            self.cancel(connection)
            self._returns[connection] = returns + 1, time.monotonic()
        return connection in self._writes

    def try_dry_run(self, connection: bytes, wake: Callable[[], None] | None = None) -> Job | None:
        """The dry run of the connection's deferred write; None while that waits for the lock."""
        deferred = self._writes[connection]
        job = deferred.job
        job.polled_at = time.monotonic()
        if not (deferred.has_failed or self._lock.acquire(connection, is_exclusive=True, wake=wake)):
            return None
        if job.work is None:
            job.must_restart = False
            work = job.work = self._worker.submit(self._dry_run, deferred, self._worker.cluster_version)
            work.add_done_callback(job.deliver)
            self._jobs.by_query[connection, -id(job)] = job  # supervised even if no query waits for it
        return job

    def on_applied(self, connection: bytes, *, is_write: bool) -> None:
        if is_write:
            self.forget(connection)
            self._returns.pop(connection, None)
        elif self.needs_dry_run(connection):  # the driver of an embedded follower sends no query here
            self.try_dry_run(connection)

    def tick(self, now: float) -> None:
        self._returns = {name: each for name, each in self._returns.items() if now - each[1] <= patience_seconds()}
        for connection, deferred in [*self._writes.items()]:
            if deferred.has_failed:
                self._lock.release(connection)
            elif deferred.job.must_restart and deferred.job.work is None and self._lock.is_held_by(connection):
                self.try_dry_run(connection)
            if now - deferred.job.polled_at > patience_seconds():
                self.forget(connection)

    def _dry_run(self, deferred: _DeferredWrite, cluster_version: int) -> SQLReply | None:
        """None if it must start over, after a checkpoint."""
        job, run = deferred.job, partial(Speculation.dry_run, is_long=deferred.is_long)
        try:
            while self._speculator.run(job, run, deferred.payload, cluster_version).status is Status.STALE:
                if job.must_restart:
                    return None
                if deferred.is_long:  # any other runs once more, to count its steps exactly
                    break
        except (sqlite3.Error, MemoryError):
            if job.cancellation or not deferred.is_long:
                raise
        return SQLReply()
