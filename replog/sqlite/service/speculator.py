"""Runs the jobs that use the `Speculation`, and interrupts those that must not continue."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from replog.errors import DiskFull, LocalFailure, QueryFailed
from replog.sqlite import protocol
from replog.sqlite.failures import temporary_directory
from replog.sqlite.protocol import SQLReply, Status
from replog.sqlite.service.flushes import Flushes
from replog.sqlite.service.gate import WriteGate
from replog.sqlite.service.inline import BYTES_MAX, Inline
from replog.sqlite.service.jobs import SMALL_READ_BYTES, Job, patience_seconds
from replog.sqlite.service.speculation import Speculation
from replog.sqlite.service.spools import Spools
from replog.sqlite.service.worker import Worker
from replog.sqlite.space import is_full

_NO_SPACE: Final = "database or disk is full: the statement does not fit the leader's data or temporary directory"
_LONG_SECONDS: Final = 0.1
"""A statement that has run this long starts over if reads wait for a checkpoint behind it."""


class Speculator:
    """`run` and `poll` run in the state machine's thread, and the rest on the event loop."""

    def __init__(self, worker: Worker, inline: Inline, spools: Spools, flushes: Flushes) -> None:
        self._worker, self._inline, self._spools, self._flushes = worker, inline, spools, flushes
        self.running: Job | None = None
        self.is_stopping = False
        self._restarted_for = 0
        """The last value of `Flushes.wanted` for which a statement has started over."""
        self.reset()

    def reset(self) -> None:
        """Forget all about the database, which is being replaced."""
        self.gate = WriteGate(self._worker.file, self._worker.memory)
        self.speculation = Speculation(self._worker, self._spools, self.gate)

    def is_cheap(self, command: bytes) -> bool:
        """Whether the leader may log the command without a dry run."""
        return self.gate.passes(command, self._inline.is_short_search)

    def start(self, connection: bytes, query: protocol.Speculate) -> Job | SQLReply:
        worker = self._worker
        limit, version = worker.read_limit, worker.cluster_version
        failure: Exception | None = None
        try:
            if len(query.steps) <= 1 and (reply := self._inline.run(self._run_inline, connection, query)):
                return reply
        except Exception as error:  # noqa: BLE001 - the thread recovers from it
            failure = error

        def run(speculation: Speculation) -> SQLReply:
            if failure is not None:
                raise failure
            reply = speculation.run(connection, query, version, limit.seconds)
            if reply.status is Status.DONE and not reply.error:
                self._inline.learn(step.statement for step in query.steps[-1:])
            return reply

        job = Job(None, is_speculation=True, may_restart=True, limit=limit)
        job.work = worker.submit(self.run, job, run)
        return job

    def _run_inline(self, connection: bytes, query: protocol.Speculate) -> SQLReply | None:
        """An inline run leaves no job, so a repeated query starts its transaction over."""
        speculation, version, steps = self.speculation, self._worker.cluster_version, query.steps
        continues = speculation.is_continued_by(connection, query)
        begins = query.after is None and not speculation.is_open and self._worker.file.engine.cluster_version == version
        if speculation.is_second_try or not ((begins or continues) and all(map(self._inline.accepts, steps))):
            return None
        if steps and steps[0].kind is protocol.StepKind.READ:
            reply = self._inline.select(steps[0]) if continues else None
            return reply and speculation.add_read(query, reply)
        is_small = len(protocol.encode(steps)) <= BYTES_MAX
        return speculation.run(connection, query, version, is_brief=True) if is_small else None

    def end(self, connection: bytes) -> None:
        """Roll the speculation back if it is this connection's."""
        self._worker.submit(self.speculation.end, connection)

    def run(self, job: Job, run: Callable[..., SQLReply], *arguments: object) -> SQLReply:
        job.running_since, self.running = time.monotonic(), job
        try:
            return self._worker.contain(partial(run, self.speculation, *arguments), trims=False)
        except LocalFailure:
            raise
        except Exception as error:
            self.speculation.end()
            if job.cancellation or is_full(error) or isinstance(error, DiskFull):
                raise sqlite3.OperationalError(job.cancellation or _NO_SPACE) from None
            if job.must_restart or (not isinstance(error, MemoryError) and self.speculation.retry_exactly()):
                return SQLReply(Status.STALE)
            if isinstance(error, QueryFailed) and time.monotonic() - job.running_since > job.limit.seconds:
                raise protocol.interruption(f"the query was interrupted: {job.limit.cause}") from None
            raise
        finally:
            self.running = None

    def poll(self) -> None:
        """A stopping node has no more ticks, and its last checkpoint waits for the statement."""
        if job := self.running:
            if self.is_stopping and self._flushes.is_running:
                job.must_restart = True  # its client repeats it at the next leader
            elif time.monotonic() - max(job.polled_at, job.running_since) > patience_seconds():
                job.cancellation = job.cancellation or "interrupted"
            if job.cancellation or job.must_restart:
                self._worker.interrupt()

    def supervise(self, job: Job, now: float, *, has_lock: bool) -> None:
        """Interrupt a speculation whose client has gone, or before it leaves the log no space."""
        # A speculation ends with its client's lock, unless this node may be delaying the polls.
        is_busy = self._worker.has_batch or self._flushes.is_running or job.size_bytes > SMALL_READ_BYTES
        if job.has_filled(self._worker.file.path.parent, temporary_directory()):
            job.cancellation = _NO_SPACE
        elif now - job.polled_at > patience_seconds(may_be_delayed=has_lock or is_busy):
            job.cancellation = "interrupted"
        elif (
            job is self.running
            and job.may_restart
            and now - job.running_since > _LONG_SECONDS
            and self._flushes.is_running
            and self._flushes.flushed < self._flushes.wanted != self._restarted_for
        ):
            # The queued checkpoint would end the speculation anyway, but only after this statement.
            job.must_restart, self._restarted_for = True, self._flushes.wanted
        if job.cancellation or (job.must_restart and job is self.running):
            self._worker.interrupt()
