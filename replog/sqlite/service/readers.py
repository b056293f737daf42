"""Runs slow reads in child processes, which have a memory limit and can be killed.

SQLite cannot interrupt a function call, and a limit in the node's process would also fail the
commands that run meanwhile. A child gives way to the node: it is *evicted* when memory is short.
A read that lacked memory because of other requests runs again, with priority over other reads.
"""

from __future__ import annotations

import math
import os
import pickle
import sqlite3
import subprocess
import sys
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import IO, Final, cast

from replog.sqlite.engine import Engine
from replog.sqlite.memory import OUT_OF_MEMORY, MemoryShare, SpareMemory
from replog.sqlite.protocol import SQLReply, SQLStep, describe
from replog.sqlite.service.lanes import SHORT_READS_MAX, Lanes, ThreadLane, Ticket
from replog.sqlite.service.reader_process import EVICTED, GREETING, PROGRAM, PROGRESS, Margin, send
from replog.sqlite.service.reads import WAL_BYTES_MAX, SlowRead, read
from replog.sqlite.service.spools import ROW_COPIES, Spools
from replog.sqlite.service.streams import ResultStream
from replog.system.memory_budget import SQL_SHORT_BYTES
from replog.text.loggers import named_logger

_ALLOCATOR: Final = {"MALLOC_MMAP_THRESHOLD_": "1048576", "MALLOC_ARENA_MAX": "1"}
"""Otherwise glibc keeps freed values, and reserves address space for each thread."""
_START_BYTES: Final = 28 << 20
"""Must be available for a new child, which cannot be evicted until it has started."""
_IDLE_SECONDS_MAX: Final = 60.0
_RETRY_SECONDS: Final = 60.0
_WAIT_SECONDS_MAX: Final = 10.0
"""How long a read waits for the memory of other requests."""
_BACKOFF_SECONDS_MIN: Final = 1.0
_NICENESS: Final = 10
_NICE_AFTER_SECONDS: Final = 1.0
"""A child with a low priority is not reused, so its read should outweigh the start of another."""
_PAUSED_WAL_BYTES_MAX: Final = WAL_BYTES_MAX // 8
logger = named_logger("replog.node")


class _Evicted(MemoryError):
    """The read was within its share, but the memory was not available."""


class RunAgain(Exception):
    """The read must start over, and its client has seen nothing of it."""


class _Child:
    def __init__(self) -> None:
        if getattr(sys, "frozen", False) or "python" not in Path(sys.executable or "").name.lower():
            raise OSError(f"sys.executable is {sys.executable!r}, which is not a Python interpreter")
        self.process = subprocess.Popen(  # noqa: S603 - this interpreter
            [sys.executable, "-c", PROGRAM, *map(str, sys.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**_ALLOCATOR, **os.environ},
            # Ctrl-C is for the node. In a session of its own, Linux would ignore its low priority.
            process_group=0,
        )
        self.requests, self.replies = cast("tuple[IO[bytes], ...]", (self.process.stdin, self.process.stdout))
        self.used_at = 0.0
        self.has_low_priority = False
        if (greeting := self.replies.readline()) != GREETING:
            self.close()
            raise OSError(f"it printed {greeting!r} instead of {GREETING!r}")

    def lower_priority(self) -> None:
        """Let the node and short reads go first. Only a privileged process could undo this."""
        if sys.platform != "win32" and not self.has_low_priority:
            self.has_low_priority = True
            with suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, self.process.pid, os.getpriority(os.PRIO_PROCESS, 0) + _NICENESS)

    def close(self) -> None:
        with suppress(OSError), self.process:
            self.process.kill()


class ReaderPool:
    """The idle children. Thread-safe."""

    def __init__(self, spools: Spools, memory: SpareMemory) -> None:
        self.spools, self.memory = spools, memory
        self._idle: deque[_Child] = deque()
        self._retry_at = 0.0
        self._starting = Lock()
        self._is_starting_spare = False
        self.lanes = Lanes(lambda: memory.measured().free_bytes)
        self.threads = ThreadLane(lambda: memory.measured().free_bytes)
        self.priority = Lock()
        """Held by the one read that may take the memory of the others."""

    def take(self) -> _Child | None:
        """None if this program cannot start one. Raises `_Evicted`."""
        if child := self._take_idle():
            return child
        with self._starting:
            return self._take_idle() or self._start()

    def _take_idle(self) -> _Child | None:
        with suppress(IndexError):
            while (child := self._idle.pop()).process.poll() is not None:
                child.close()
            return child
        return None

    def _start(self) -> _Child | None:
        if time.monotonic() >= self._retry_at:
            if self.memory.meter and self.memory.meter.available_bytes() < _START_BYTES:
                raise _Evicted
            try:
                return _Child()
            except OSError as error:
                self._retry_at = time.monotonic() + _RETRY_SECONDS
                logger.warning("slow SQL reads have no memory limit, since no process starts for them: %s", error)
        return None

    def claim_spare(self) -> bool:
        """Whether long reads have taken all children. If so, the caller must call `start_spare`."""
        if not self.lanes.has_only_long_reads or self._idle or self._is_starting_spare:
            return False
        self._is_starting_spare = is_needed = time.monotonic() >= self._retry_at and not self.is_memory_short
        return is_needed

    def start_spare(self) -> None:
        """Start a child for the next short read, since that takes far longer than the read."""
        try:
            with suppress(_Evicted), self._starting:
                if child := self._start():
                    self.put(child)
        finally:
            self._is_starting_spare = False

    @property
    def is_memory_short(self) -> bool:
        return self.memory.measured().available_bytes < SQL_SHORT_BYTES

    def put(self, child: _Child) -> None:
        child.used_at = time.monotonic()
        self._idle.append(child)

    def expired(self, seconds: float = _IDLE_SECONDS_MAX) -> list[_Child]:
        """Remove those that were idle this long. The caller closes them."""
        found = []
        with suppress(IndexError):
            while time.monotonic() - self._idle[0].used_at >= min(seconds, self._idle_seconds()):
                found.append(self._idle.popleft())
        return found

    def _idle_seconds(self) -> float:
        """An idle child cannot be evicted, so only few stay if memory is short."""
        is_short = self.memory.measured(1).available_bytes < 2 * _START_BYTES * len(self._idle)
        return 1 if is_short else _IDLE_SECONDS_MAX


class IsolatedRead(SlowRead):
    def __init__(self, path: Path, steps: list[SQLStep], pool: ReaderPool) -> None:
        super().__init__(path)
        self._steps, self._pool = steps, pool
        self.stream: ResultStream | None = None
        """Set before `run`, if the client accepts a partial result."""
        self._ticket = Ticket(steps[-1].statement.sql if steps and steps[-1].statement else "")
        self._child: _Child | None = None
        self._whole_bytes = 0.0
        """The largest share that it would have had alone."""
        self._rivals: set[MemoryShare] = set()
        """The requests that had memory when its first run failed."""
        self._failed_at = self._retry_at = self._gives_up_at = math.inf
        self._has_priority = self._was_cut = False

    def may_start(self) -> bool:
        """A long read may keep the priority, so the others also retry without it, with backoff."""
        if self._failed_at == math.inf:
            return True
        if (now := time.monotonic()) < self._retry_at and self._gives_up_at != math.inf:
            return False  # even priority has not helped
        if self._rivals.isdisjoint(self._pool.memory.shares) or now >= self._failed_at + _WAIT_SECONDS_MAX:
            self._has_priority = self._pool.priority.acquire(blocking=False)
        return self._has_priority or now >= self._retry_at

    def run(self) -> SQLReply | None:
        reply: SQLReply | None = None
        try:
            reply = super().run()
        except RunAgain:
            return None
        except Exception as error:
            cause = OUT_OF_MEMORY if isinstance(error, MemoryError) else str(error)
            reply = SQLReply(
                error=describe(error if isinstance(error, sqlite3.Error) else sqlite3.OperationalError(cause))
            )
            raise
        finally:
            if self.stream is not None and reply is not None:
                self.stream.end(reply)
        return reply

    @property
    def is_streaming(self) -> bool:
        """Whether the client may have seen rows, so that the read cannot start over."""
        return self.stream is not None and self.stream.is_open

    def _work(self, db: Engine) -> SQLReply:
        return read(self._pool.spools, self._steps, self._on_page, db)

    def _on_page(self, progress: SQLReply) -> None:
        if self.stream is not None:
            self.stream.produce(progress, self._may_stream)

    def _may_stream(self, _version: str) -> bool:
        """A read does not stream while an eviction or a preemption is likely to restart it."""
        if self._failed_at != math.inf or self._pool.is_memory_short:
            return False
        return self._pool.lanes.leave_short_lane(self._ticket)

    def cancel(self, cause: str) -> None:
        super().cancel(cause)
        self._pool.lanes.wake()
        if self.stream is not None:
            self.stream.run_to_end()  # a paused read would not notice the cancellation

    def poll(self, pinned_bytes: int) -> None:
        super().poll(pinned_bytes)
        self._pool.lanes.poll(self._ticket, self._stop_work)
        with self._closing:
            if self._child and time.monotonic() - self._ticket.started_at > _NICE_AFTER_SECONDS:
                self._child.lower_priority()
        if self.stream is not None and self.stream.is_paused and self._is_in_the_way(pinned_bytes):
            self.stream.run_to_end()

    def _is_in_the_way(self, pinned_bytes: int) -> bool:
        """Whether others need what this paused read holds."""
        return pinned_bytes > _PAUSED_WAL_BYTES_MAX or self._pool.lanes.has_long_queue or self._pool.is_memory_short

    def _read(self) -> SQLReply | None:
        with self._pool.lanes.place(self._ticket, lambda: self.is_cancelled):
            return self._read_in_place()

    def _read_in_place(self) -> SQLReply | None:
        is_whole = False
        try:
            with self._pool.memory.share(self._share_bytes_min()) as share:
                # Idle children, which a run with priority ends, matter only to a small share.
                is_whole = len(self._pool.memory.shares) == 1 and share.size_bytes > 4 * _START_BYTES
                return self._read_within(share)
        except _Evicted:
            if self.is_streaming:
                raise
            if self._has_priority:
                self._gives_up_at = min(self._gives_up_at, time.monotonic() + _WAIT_SECONDS_MAX)
                if time.monotonic() >= self._gives_up_at:
                    raise
        except MemoryError:
            if self.is_streaming or self._has_priority or (is_whole and not self._was_cut):
                raise
        finally:
            if self._has_priority:
                self._has_priority = False
                self._pool.priority.release()
        if (now := time.monotonic()) < self._failed_at:
            self._failed_at, self._rivals = now, self._pool.memory.shares.copy()
        self._retry_at = now + max(_BACKOFF_SECONDS_MIN, now - self._failed_at)
        self._retry_at = min(self._retry_at, max(self._gives_up_at, now + _BACKOFF_SECONDS_MIN))
        return None

    def _share_bytes_min(self) -> float:
        """A retry ignores the other shares if it has priority, or if eviction guards the limit."""
        if self._has_priority:
            for child in self._pool.expired(0):
                child.close()
        is_retry = self._failed_at != math.inf
        measured = self._pool.memory.measured(0) if is_retry else self._pool.memory.measured()
        self._whole_bytes = max(self._whole_bytes, measured.share_bytes())
        is_guarded = measured.free_bytes == measured.available_bytes
        return self._whole_bytes if self._has_priority or (is_retry and is_guarded) else 0

    def _read_within(self, share: MemoryShare) -> SQLReply | None:
        if self.is_cancelled or (child := self._pool.take()) is None:
            self._pool.lanes.leave_short_lane(self._ticket)  # a thread cannot be preempted
            return super()._read()
        spools, memory, names, row_bytes = self._pool.spools, self._pool.memory, set(), 0
        memory.evictable.add(child.process.pid)
        try:
            size_bytes, running = share.size_bytes, len(memory.evictable)
            if memory.meter and running > 1 and not self._has_priority:
                # A child cannot exit while Python copies a row, and all may do that together.
                size_bytes = min(size_bytes, max(_START_BYTES, memory.meter.available_bytes()) / (running + 1))
            self._was_cut = size_bytes < share.size_bytes
            if running > SHORT_READS_MAX:  # each reservation halves what is left for a write
                share.size_bytes = 0
            with self._interrupted_by(child.process.kill):
                pickle.dump(Margin(memory.meter, share.available_bytes, self._has_priority), child.requests)
                send(
                    child.requests,
                    self._path,
                    self._steps,
                    self.stream is not None and not self._pool.is_memory_short,
                    size_bytes,
                )
                self._ticket.started_at, self._child = time.monotonic(), child
                while len(message := pickle.load(child.replies)) > 1:  # noqa: S301 - from this module
                    if message[0] is Spools.create:
                        names.add(message[1])
                    elif message[0] is Spools.check_memory:
                        row_bytes = max(row_bytes, message[1])
                    if message[0] == PROGRESS:
                        share.size_bytes = 0  # the read may pause, and has allocated what it needs
                        self._on_page(message[1])
                    else:
                        message[0](spools, *message[1:])
                    del message  # before the next page arrives
            if isinstance(reply := message[0], Exception):
                raise reply  # noqa: TRY301
        except BaseException as error:
            child.close()
            for name in names:
                spools.delete(name)
            if isinstance(error, EOFError | BrokenPipeError | pickle.UnpicklingError):
                if self._ticket.is_preempted:
                    raise RunAgain from None
                if (status := child.process.returncode) == EVICTED:
                    raise _Evicted from None
                raise sqlite3.OperationalError(f"the process of the query ended with status {status}") from None
            raise
        finally:
            memory.evictable.discard(child.process.pid)
            with self._closing:
                self._child = None
        # The check of a row has counted the child's memory as free, but an idle child keeps it.
        is_short = row_bytes and memory.meter and memory.meter.available_bytes() < ROW_COPIES * row_bytes
        may_be_dying = self._cause or self._ticket.is_preempted
        if is_short or may_be_dying or child.has_low_priority:
            child.close()
        else:
            self._pool.put(child)
        return cast("SQLReply", reply)
