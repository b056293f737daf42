"""Schedules reads: first in the thread that applies commands, and then on another connection."""

from __future__ import annotations

import math
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Final

from replog.errors import QueryFailed
from replog.sqlite import protocol
from replog.sqlite.failures import temporary_directory
from replog.sqlite.machine import is_done_soon
from replog.sqlite.protocol import SQLReply, connection_of
from replog.sqlite.service import reads, snapshots
from replog.sqlite.service.activity import Origin
from replog.sqlite.service.commands import version_of
from replog.sqlite.service.flushes import Flushes
from replog.sqlite.service.inline import Inline
from replog.sqlite.service.jobs import JOBS_MAX, SMALL_READ_BYTES, Job, Jobs, encoded
from replog.sqlite.service.readers import IsolatedRead, ReaderPool
from replog.sqlite.service.reads import WAL_BYTES_MAX, SlowRead
from replog.sqlite.service.results import Results
from replog.sqlite.service.snapshots import SnapshotRead, Snapshots
from replog.sqlite.service.speculator import Speculator
from replog.sqlite.service.worker import Worker

QUICK_SECONDS: Final = 0.025
"""A read that is not done this long after its arrival leaves the thread that applies commands."""
_QUICK_HEAP_BYTES: Final = 1 << 30
"""Ends a compilation that explodes. It is generous, since the whole process shares it."""
_PAUSE_SECONDS: Final = 0.0002
_EXPORTS_MAX: Final = 4


class ReadJobs:
    """All public methods run on the event loop."""

    def __init__(
        self, worker: Worker, inline: Inline, speculator: Speculator, results: Results, jobs: Jobs, flushes: Flushes
    ) -> None:
        self._worker, self._speculator, self._results = worker, speculator, results
        self._inline, self._jobs, self._flushes = inline, jobs, flushes
        self.snapshots = Snapshots(worker.file.path)
        self._children = ReaderPool(results.spools, worker.memory)
        self._start_readers()

    def _start_readers(self) -> None:
        # Each job may have a thread. `Lanes` and `ThreadLane` limit how many of them read.
        self._readers = ThreadPoolExecutor(2 * JOBS_MAX, "replog-sql-read")
        self._exporters = ThreadPoolExecutor(_EXPORTS_MAX, "replog-sql-export")

    def may_hold(self, size_bytes: int) -> bool:
        """Whether another read fits those that are queued. Otherwise its client keeps it."""
        if size_bytes <= SMALL_READ_BYTES:
            return True
        held_bytes = sum(
            [job.size_bytes for job in self._jobs.by_query.values() if job.reader and not job.is_delivered]
        )
        return held_bytes <= protocol.PART_BYTES or 8 * held_bytes < self._worker.memory.measured().available_bytes

    def start_export(self, connection: bytes) -> Job:
        export = reads.LocalRead(self._worker.file.path, partial(reads.export, self._results.spools))
        return Job(None, export, self._flushes.changes, origin=Origin(connection, sql="-- export"))

    def try_inline(self, connection: bytes, query: protocol.Read) -> SQLReply | None:
        if len(query.steps) != 1 or (connection, query.serial) in self._jobs.by_query:
            return None
        return self._inline.try_read(self._read_inline, connection, query)

    def _read_inline(self, connection: bytes, query: protocol.Read) -> SQLReply | None:
        (step,) = query.steps
        if (
            self._speculator.speculation.is_open
            or step.kind is not protocol.StepKind.READ
            or not self._inline.accepts(step)
        ):
            return None
        if query.snapshot and self.snapshots.use(connection, query.snapshot).is_pinned:
            return None
        if (reply := self._inline.select(step)) is None:
            return None
        return reads.run_steps(query.steps, version_of(self._worker.file.engine), lambda _: reply)

    def start(self, connection: bytes, query: protocol.Read) -> Job:
        job, path = Job(None, changes=self._flushes.changes, origin=Origin(connection)), self._worker.file.path
        job.origin.note(query)
        job.limit = self._worker.read_limit
        job.may_stream = query.streams
        if query.snapshot:
            job.snapshot = self.snapshots.use(connection, query.snapshot)
            job.reader = SnapshotRead(path, query.steps, self._children, job.snapshot)
            job.changes += self._worker.has_batch  # a snapshot that is not pinned includes that batch
        else:
            job.reader = IsolatedRead(path, query.steps, self._children)
        if not (job.is_pinned or self._is_thread_busy(job)):
            job.quick_until = time.monotonic() + QUICK_SECONDS
            job.work = self._worker.submit(self._read_quickly, query, job)
        return job

    def _is_thread_busy(self, read: Job) -> bool:
        """Whether `read` should go around a long statement of another connection."""
        if (long := self._speculator.running) is None:
            return False
        is_possible = long.may_restart or read.changes <= self._flushes.flushed
        return is_possible and time.monotonic() - long.running_since > QUICK_SECONDS

    def _read_quickly(self, query: protocol.Read, job: Job) -> SQLReply | None:
        """None leaves it to a `SlowRead`."""
        deadline = job.quick_until
        if self._speculator.speculation.is_costly or not time.monotonic() - 10 * QUICK_SECONDS < deadline < math.inf:
            return None
        self._speculator.speculation.end()
        work = partial(reads.read_quickly, self._results.spools, query.steps)
        try:
            # Reports that were queued ahead may have used up its time. A point read needs little,
            # and would otherwise wait while their processes start.
            seconds = max(deadline - time.monotonic(), QUICK_SECONDS / 4)
            reply = self._worker.contain(partial(self._worker.call, work, seconds, bytes_max=_QUICK_HEAP_BYTES))
            if reply.columns:
                self._worker.contain(partial(self._inline.learn, [query.steps[-1].statement]), trims=False)
        except (QueryFailed, reads.NotQuick, MemoryError):
            return None
        except sqlite3.OperationalError as error:
            # Only the time limit interrupts a quick read, so that is never the client's result.
            if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_INTERRUPT:
                return None
            raise
        return reply

    def advance(self, job: Job, reader: SlowRead) -> None:
        reader.poll(self._worker.file.wal_bytes)
        work = job.work  # another thread may clear it
        if work and time.monotonic() > job.quick_until and not work.done() and self._is_thread_busy(job):
            work = None  # it is still queued, and will do nothing without a deadline
        if work is None:
            job.work, job.quick_until, is_pinned = None, math.inf, job.is_pinned
            if not is_pinned:
                if self._worker.file.wal_bytes > WAL_BYTES_MAX:  # only a checkpoint without readers truncates it
                    job.changes = self._flushes.changes = max(self._flushes.changes, self._flushes.flushed + 1)
                self._flushes.wanted = max(self._flushes.wanted, min(job.changes, self._flushes.changes))
            if reader.is_cancelled or is_pinned or (job.changes <= self._flushes.flushed and reader.may_start()):
                if job.may_stream and job.stream is None and isinstance(reader, IsolatedRead):
                    job.stream = reader.stream = self._results.new_stream()
                threads = self._readers if isinstance(reader, IsolatedRead) else self._exporters
                work = job.work = threads.submit(encoded, reader.run)
                job.reply_after(work)
        elif work.running() and job.has_filled(temporary_directory()):
            reader.cancel("the node's temporary directory is nearly full")

    def pin_snapshots(self) -> bool:
        """Return whether a write may begin. Otherwise this has waited a little."""
        snapshots, had_asked = self.snapshots, self.snapshots.need_checkpoint
        if (
            had_asked
            and self._flushes.commit is not None
            and self._flushes.is_running
            and not is_done_soon(self._flushes.commit)
        ):
            return False
        if snapshots.before_write(
            is_flushed=self._flushes.flushed >= self._flushes.changes, wal_bytes=self._worker.file.wal_bytes
        ):
            return True
        if had_asked or not snapshots.need_checkpoint:  # the node begins a checkpoint after this call
            time.sleep(_PAUSE_SECONDS)
        return False

    def tick(self) -> None:
        self.snapshots.expire(snapshots.SECONDS_MAX)
        if self._children.claim_spare():
            self._readers.submit(self._children.start_spare)
        for child in self._children.expired():
            self._readers.submit(child.close)

    def were_active_since(self, moment: float) -> bool:
        is_reading = any(job.is_reading for job in self._jobs.by_query.values())
        return is_reading or self._results.spools.was_used_since(moment) or self.snapshots.was_used_since(moment)

    def is_continued_by(self, request: bytes) -> bool:
        connection = protocol.public_name(connection_of(request))
        with suppress(sqlite3.Error):
            match protocol.unpack(protocol.QUERIES, request):
                case protocol.Fetch(_, name):
                    return name in self._results.spools or self.snapshots.has(connection, name)
                case protocol.Read(serial, _, name):
                    return (connection, serial) in self._jobs.by_query or self.snapshots.has(connection, name)
                case protocol.ExportFile(serial):
                    return (connection, serial) in self._jobs.by_query
        return False

    def leave_file(self) -> None:
        """Wait for the reads, which must have been cancelled, and close their connections."""
        self._readers.shutdown()
        self._exporters.shutdown()
        self._results.forget_streams()
        self.snapshots.close()
        for child in self._children.expired(0):
            child.close()
        self._start_readers()  # they have no threads until the next read
