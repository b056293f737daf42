"""Connects the parts of the service, and routes each query to the one that serves it."""

from __future__ import annotations

import sqlite3
import time
from collections import deque
from concurrent.futures import Future
from functools import partial
from typing import NamedTuple

from replog.sqlite import protocol
from replog.sqlite.protocol import SQLReply, Status, connection_of, encode
from replog.sqlite.service.activity import Activity
from replog.sqlite.service.flushes import Flushes
from replog.sqlite.service.handover import Handover
from replog.sqlite.service.inline import BYTES_MAX, Inline
from replog.sqlite.service.jobs import JOBS_MAX, Job, Jobs, resolve
from replog.sqlite.service.read_jobs import ReadJobs
from replog.sqlite.service.results import Results
from replog.sqlite.service.speculator import Speculator
from replog.sqlite.service.worker import Worker
from replog.sqlite.service.writers import Writers


class _Poll(NamedTuple):
    """One arrival of a query."""

    connection: bytes
    query: protocol.Query
    size_bytes: int
    reply: Future[bytes]


class Dispatcher:
    """A dispatcher lives while the database is open. All methods run on the event loop."""

    def __init__(self, worker: Worker, handover: Handover, flushes: Flushes) -> None:
        self._worker, self._jobs = worker, Jobs()
        self.results = Results(worker.memory)
        self.inline = Inline(worker, self.results.spools)
        self.speculator = Speculator(worker, self.inline, self.results.spools, flushes)
        self.writers = Writers(worker, self.speculator, handover, self._jobs, flushes)
        self.reads = ReadJobs(worker, self.inline, self.speculator, self.results, self._jobs, flushes)
        self._granted: deque[_Poll] = deque()
        """The polls that have been given the write lock while they were held."""

    def respond(self, request: bytes) -> bytes | Future[bytes]:
        query = protocol.unpack(protocol.QUERIES, request)
        connection = protocol.public_name(connection_of(request))
        self.writers.lock.touch(connection)
        self.reads.snapshots.touch(connection)
        is_small_read = isinstance(query, protocol.Read) and len(request) <= BYTES_MAX
        if is_small_read and (done := self.reads.try_inline(connection, query)):
            return encode(done)
        poll = _Poll(connection, query, len(request), Future())
        done = self._serve(poll)
        self.serve_granted()
        return poll.reply if done is None else encode(done)

    def serve_granted(self) -> None:
        """Continue the polls whose turn has come, so that the lock is not idle for a round trip.

        They need no second read barrier: the state has only become newer since their first.
        """
        while self._granted:
            poll = self._granted.popleft()
            try:
                if not poll.reply.done() and (done := self._serve(poll)):
                    poll.reply.set_result(encode(done))
            except protocol.SQLFailed:
                resolve(poll.reply, Status.RUNNING)  # its next poll gets the error

    def _serve(self, poll: _Poll) -> SQLReply | None:
        """Return the reply, or None if `poll.reply` will get it."""
        if done := self._reply_at_once(poll.connection, poll.query):
            return done
        key = poll.connection, poll.query.serial
        job = self._jobs.by_query.get(key) or self._start(poll)
        if isinstance(job, SQLReply):
            return job
        if job is not None:
            resolve(job.reply, Status.RUNNING)  # an earlier poll may still wait
            self._jobs.by_query[key] = job
            job.reply, job.polled_at, job.size_bytes = poll.reply, time.monotonic(), poll.size_bytes
            if work := job.work:
                job.reply_after(work)
            elif job.reader:
                self.reads.advance(job, job.reader)
        return None

    def _reply_at_once(self, connection: bytes, query: protocol.Query) -> SQLReply | None:
        match query:
            case protocol.Speculate() | protocol.Share() if not self.writers.is_current(connection, query):
                return SQLReply(Status.STALE)
            case protocol.Unlock():
                return SQLReply(self.writers.unlock(connection, query))
            case protocol.Fetch():
                ends_snapshot = self.reads.snapshots.release(connection, query.spool)
                return SQLReply() if ends_snapshot else self.results.fetch_at_once(query)
            case protocol.ListActivity():
                return self._list_activity()
        return None

    def _start(self, poll: _Poll) -> Job | SQLReply | None:
        """Return the query's job or its outcome, or None if its reply is held."""
        connection, query, size_bytes, reply = poll
        if isinstance(query, protocol.Speculate | protocol.Share):
            self.reads.snapshots.release(connection)
            return self.writers.admit(connection, query, reply, partial(self._granted.append, poll))
        if isinstance(query, protocol.Read) and not self.reads.may_hold(size_bytes):
            self._jobs.hold(reply, Status.RUNNING)
            return None
        if len(self._jobs.by_query) >= JOBS_MAX:
            raise sqlite3.OperationalError(f"the node has {JOBS_MAX} queries in flight; retry later")
        if isinstance(query, protocol.Read):
            return self.reads.start(connection, query)
        if isinstance(query, protocol.Fetch):
            return self.results.start_fetch(query)
        return self.reads.start_export(connection)

    def tick(self) -> None:
        now = time.monotonic()
        self.writers.tick(now)
        self.serve_granted()
        self.reads.tick()
        self.results.tick()
        self._jobs.answer_overdue(now)
        for (connection, serial), job in [*self._jobs.by_query.items()]:
            is_deferred = connection in self.writers.deferred
            if job.is_speculation and job.work and not job.work.done():
                if job.work.running():
                    self.speculator.supervise(
                        job, now, has_lock=is_deferred or self.writers.lock.is_held_by(connection)
                    )
            elif job.is_over(now):
                del self._jobs.by_query[connection, serial]
                if not is_deferred:
                    job.work = None  # its callback refers to the job, and that cycle would keep the result
                if job.reader and (job.is_streaming or not job.is_delivered):
                    job.reader.cancel("its client has gone")
                if job.stream:
                    job.stream.forget_first_page()
            elif job.reader:
                if job.is_overdue(now):
                    job.reader.cancel(job.limit.cause)
                self.reads.advance(job, job.reader)

    def activities(self) -> list[Activity]:
        jobs = self._jobs.by_query.copy()
        running = {owner for (owner, _), job in jobs.items() if job.is_speculation and not job.is_delivered}
        return self.writers.lock.activities(running) + [
            Activity.of(job.origin, "paused" if job.stream and job.stream.is_paused else "running")
            for job in jobs.values()
            if job.is_reading
        ]

    def _list_activity(self) -> SQLReply:
        return SQLReply(columns=Activity._fields, rows=[*self.activities()])

    def drain(self, idle_seconds: float) -> bool:
        """Prepare for a stop. Returns whether a read runs, or was continued this recently."""
        self.speculator.is_stopping = True
        self.results.complete_streams()
        return self.reads.were_active_since(time.monotonic() - idle_seconds)

    def end_queries(self, cause: str) -> None:
        """Interrupt all work on the file, which is about to be closed or replaced."""
        self.writers.deferred.clear()
        self._jobs.end_all(cause)
        self._worker.interrupt()
        self.reads.leave_file()
