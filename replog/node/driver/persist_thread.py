"""Chooses where to write and fsync: inline on the loop, or in a thread.

A thread lets the node work meanwhile, but the handoff takes longer than a sync on a fast disk,
and under load the thread also waits for the GIL. So it is used for slow disks and very large
writes.

The `adaptive` mode decides by the size of the write and the typical sync latency. That is an
estimate of the 25th percentile, so that outliers do not affect it.

A state machine with its own files causes outliers, because a sync waits behind its writes. The
thread is then also used while it flushes, and for a while after any very slow sync.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Executor
from queue import SimpleQueue
from typing import Any, Protocol, TypeVar

from replog.client.futures import set_error, set_result
from replog.config import KIB
from replog.errors import DiskFull
from replog.replica.flow_control import TURN_BYTES_MIN
from replog.storage.changes import AppliedMark, Change, LogWrite
from replog.storage.data_directory import data_directory_of
from replog.storage.interface import Storage

_T = TypeVar("_T")
_INLINE_SECONDS_MAX = 0.001
"""Above this typical latency, syncs run in the thread."""
_TYPICAL_STEP = 1.125
"""A slow sync raises the estimate by this factor. A tenfold slowdown is noticed after 20 syncs."""
_QUICK_STEP = _TYPICAL_STEP**3
"""A fast sync is stronger evidence: a slow one may have waited for the GIL."""
_TYPICAL_SECONDS_MIN = 1e-5
_STALL_SECONDS = 0.01
"""Two consecutive syncs this slow move the following ones to the thread immediately."""
_CONTENDED_SECONDS = 0.05
_CONTENTION_LASTS_SECONDS = 10.0
"""After a sync as slow as the former, a disk that is shared counts as busy for this long."""
_INLINE_BYTES_MAX = 768 * KIB
"""A larger write would block the loop for longer than a turn may spend applying."""
_SYNC_BYTES = 128 * KIB
"""Writing this much takes about as long as a sync. It discounts the latency of large writes."""


class WriteListener(Protocol):
    """What a `Persister` tells its node, and asks of it."""

    shares_disk: bool
    """Whether the state machine has files of its own."""
    on_duration: Callable[[float], None]
    """It gets the seconds that each synced write has taken."""

    def is_flushing(self) -> bool:
        """Whether the state machine is writing those files now."""
        ...

    def on_large_write(self, size_bytes: int, seconds: float) -> None: ...


class Persister:
    """Runs `storage.persist`, one at a time, in `thread` or inline."""

    def __init__(
        self,
        storage: Storage,
        mode: str,
        thread: Executor,
        listener: WriteListener,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._storage = storage
        self._directory = data_directory_of(storage)
        self._mode = mode
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._thread = thread
        self.typical_seconds = _INLINE_SECONDS_MAX / 4
        """The typical duration of a small write."""
        self.last_seconds = 0.0
        self.log_write_seconds = 0.0
        """The duration of the latest write of entries or a vote. Other writes may need no sync."""
        self.persists = 0
        self.persisted_bytes = 0
        self.inline_persists = 0
        self._listener = listener
        self._contended_until = -math.inf
        self._inline_span = (0.0, 0.0)
        """When the latest inline write began and ended. It has no end while it runs."""
        self._thread_began = math.inf

    async def persist(self, change: Change) -> None:
        """Returns when `change` is durable; raises what the storage raised."""
        if not self.persist_inline(change):
            is_synced = type(change) is not AppliedMark
            self.persists += is_synced
            seconds = await self._loop.run_in_executor(self._thread, self._timed, change)
            if is_synced:
                self.measured(seconds, change.size_bytes if type(change) is LogWrite else 0)

    def persist_inline(self, change: Change) -> bool:
        """Write inline if the policy allows it. Returns whether it did."""
        size_bytes = change.size_bytes if type(change) is LogWrite else 0
        if not self.is_inline(size_bytes):
            return False
        if type(change) is AppliedMark:  # it is not synced, so it says nothing about the disk's latency
            self.run_inline(self._storage.persist, change)
            return True
        self.persists += 1
        self.inline_persists += 1
        try:
            seconds = self.run_inline(self._storage.persist, change)
        except DiskFull:
            return False  # the thread gets the same error, and its caller can wait for space
        if type(change) is LogWrite:
            self.log_write_seconds = seconds
        self.measured(seconds, size_bytes)
        return True

    def run_inline(self, work: Callable[..., object], *arguments: object) -> float:
        """Use the disk on the event loop. Returns how many seconds that took."""
        began = self._clock()
        self._inline_span = began, math.inf
        try:
            work(*arguments)
        finally:
            self._inline_span = began, (ended := self._clock())
        return ended - began

    @property
    def blocked_seconds(self) -> float:
        """For how long an inline write has been blocking the loop. Any thread may read this."""
        (began, ended), now = self._inline_span, self._clock()
        return now - began if began < now < ended else 0.0

    @property
    def thread_seconds(self) -> float:
        """For how long the thread has been in its current write. Any thread may read this."""
        return max(0.0, self._clock() - self._thread_began)

    def start_append(self, write: LogWrite, hints: Iterable[Change]) -> asyncio.Future[float]:
        """Store `hints` and any entries in the thread. The result is for `measured`."""
        self.persists += bool(write.frames)
        return self._loop.run_in_executor(self._thread, self._append, write, hints)

    def _append(self, write: LogWrite, hints: Iterable[Change]) -> float:
        for hint in hints:
            self._storage.persist(hint)
        return self._timed(write) if write.frames else 0.0

    @property
    def can_resume(self) -> bool:
        """Whether the storage lets a write be repeated after `DiskFull`."""
        return self._directory is not None

    async def resume(self, change: Change) -> None:
        """Repeat a write that raised `DiskFull`; see `DiskStorage.resume`."""
        assert self._directory is not None
        await self._loop.run_in_executor(self._thread, self._directory.resume, change)
        await self._loop.run_in_executor(self._thread, self._timed, change)
        self.persisted_bytes += change.size_bytes if type(change) is LogWrite else 0

    def _timed(self, change: Change) -> float:
        """Persist `change`; returns how many seconds that took."""
        began = self._thread_began = self._clock()
        try:
            self._storage.persist(change)
        finally:
            self._thread_began = math.inf
        seconds = self._clock() - began
        if type(change) is LogWrite:
            self.log_write_seconds = seconds
        return seconds

    def is_inline(self, size_bytes: int = 0) -> bool:
        if self._mode != "adaptive":
            return self._mode == "inline"
        if self._listener.shares_disk and (self._listener.is_flushing() or self._clock() < self._contended_until):
            return False
        return self.typical_seconds < _INLINE_SECONDS_MAX and size_bytes <= _INLINE_BYTES_MAX

    async def in_thread(self, work: Callable[[], object]) -> None:
        await self._loop.run_in_executor(self._thread, work)

    def measured(self, seconds: float, size_bytes: int = 0) -> None:
        """Update the estimate with a write of `size_bytes` that took `seconds`."""
        self.persisted_bytes += size_bytes
        if size_bytes >= TURN_BYTES_MIN:
            self._listener.on_large_write(size_bytes, seconds)
        before, self.last_seconds = self.last_seconds, seconds
        if seconds >= _STALL_SECONDS:
            if before >= _STALL_SECONDS:
                self.typical_seconds = max(self.typical_seconds, _STALL_SECONDS)
            if seconds >= _CONTENDED_SECONDS:
                self._contended_until = self._clock() + _CONTENTION_LASTS_SECONDS
        if seconds > self.typical_seconds * (1 + size_bytes / _SYNC_BYTES):
            self.typical_seconds *= _TYPICAL_STEP
        else:
            self.typical_seconds = max(_TYPICAL_SECONDS_MIN, self.typical_seconds / _QUICK_STEP)
        self._listener.on_duration(seconds)


class OneThread(Executor):
    """A single-thread executor for one event loop. The thread starts on first use.

    `submit` returns an asyncio future directly, which makes it four times as fast as wrapping the
    future of a `ThreadPoolExecutor`.
    """

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self._name = name
        self._loop = loop
        self._jobs: SimpleQueue[tuple[asyncio.Future[Any], Callable[..., Any], tuple[Any, ...]] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None

    def submit(  # type: ignore[override]
        self, function: Callable[..., _T], /, *arguments: Any
    ) -> asyncio.Future[_T]:
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        done: asyncio.Future[_T] = self._loop.create_future()
        self._jobs.put((done, function, arguments))
        return done

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002 - Executor's
        """End the thread after its queued work."""
        thread, self._thread = self._thread, None
        if thread is not None:
            self._jobs.put(None)
            if wait:
                thread.join()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            done, function, arguments = job
            try:
                result = function(*arguments)
            except BaseException as error:  # noqa: BLE001 - re-raised on the loop, through the future
                self._loop.call_soon_threadsafe(set_error, done, error)
            else:
                self._loop.call_soon_threadsafe(set_result, done, result)
