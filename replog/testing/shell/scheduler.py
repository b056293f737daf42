"""What runs next on the virtual loop, and when.

The clock all but stands still while anything is ready, then jumps to the next timer.

Of asyncio's private parts this uses `_run`, `_callback`, `_cancelled` and `_context` of a handle.
They are the same from Python 3.11 to 3.13.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import weakref
from collections import Counter, deque
from collections.abc import AsyncGenerator, Callable
from contextvars import Context
from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING, Any, Final, TypeVarTuple

from replog.testing.shell.hosts import HOST, Host
from replog.testing.shell.tasks import describe, owner_of

if TYPE_CHECKING:
    _Loop = asyncio.BaseEventLoop  # for the type checker, which wants every method to exist
else:
    _Loop = asyncio.AbstractEventLoop

_Ts = TypeVarTuple("_Ts")
START_SECONDS: Final = 1000.0
"""What the clock shows first. Not 0, because no real clock does."""
CALLBACKS_MAX: Final = 200_000
"""More of them without a moment in which nothing is ready are a livelock."""
_CALLBACKS_BETWEEN_COLLECTIONS: Final = 500_000
_STEPS_A_SECOND: Final = 1_000_000
"""Each loop iteration advances the clock by one step, and timers fire late by up to one.

Real clocks behave like this. With a stopped clock, code that rearms a timer that fired early
because of rounding would loop forever.
"""
_SAMPLED: Final = 1000
_CANCELLED_TIMERS_MIN: Final = 1000


class Deadlock(RuntimeError):
    """The program has not finished, but no callback is ready and no timer is set.

    The message names the waiting tasks.
    """


class Livelock(RuntimeError):
    """The loop ran a very large number of callbacks without becoming idle.

    The message names the most frequent ones.
    """


class TimeOver(RuntimeError):
    """The program exceeded its limit of virtual time.

    The message names the waiting tasks.
    """


class Scheduler(_Loop):
    """The half of an event loop that decides what runs next, and when."""

    def __init__(self) -> None:
        self.callbacks_max = CALLBACKS_MAX
        """More callbacks than this without an idle moment raise `Livelock`."""
        self.time_max = float("inf")
        """A run that gets there fails with `TimeOver`."""
        self.callbacks = 0
        """Callbacks that ran so far."""
        self._step = int(START_SECONDS * _STEPS_A_SECOND)
        self._now = START_SECONDS
        self._ready: deque[asyncio.Handle] = deque()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._scheduled = self._cancelled_timers = 0
        self._stopping = self._running = self._closed = False
        self._thread = 0
        self._next_collection = _CALLBACKS_BETWEEN_COLLECTIONS
        """Garbage is collected at fixed points of a run: the objects in it may run code."""
        self._foreign_thread: str | None = None
        """A thread that called the loop from outside."""
        self._generators: weakref.WeakSet[AsyncGenerator[Any, Any]] = weakref.WeakSet()
        self._suspended: dict[Host, list[asyncio.Handle]] = {}
        """Crashed, paused and blocked hosts, with their deferred callbacks."""
        self._blocking: Host | None = None
        """The host whose current callback has called `block`."""

    # -- running ----------------------------------------------------------------------------------

    def run_forever(self) -> None:
        self._check_closed()
        if self._running:
            raise RuntimeError("This event loop is already running")
        if asyncio._get_running_loop() is not None:
            raise RuntimeError("Cannot run the event loop while another loop is running")
        self._running, self._thread = True, threading.get_ident()
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(firstiter=self._generators.add, finalizer=self._close_generator)
        asyncio._set_running_loop(self)
        try:
            self._run()
        finally:
            self._running = self._stopping = False
            asyncio._set_running_loop(None)
            sys.set_asyncgen_hooks(*hooks)

    def _run(self) -> None:
        ready, timers = self._ready, self._timers
        idle_since = self.callbacks
        while True:
            self._step += 1
            self._now = self._step / _STEPS_A_SECOND
            if timers:
                if not ready and self._advance():
                    idle_since = self.callbacks
                while timers and timers[0][0] <= self._now:
                    ready.append(heappop(timers)[2])
            if not ready and not self._stopping:
                raise Deadlock(f"deadlock: {self._describe_waiting()}{_other_threads()}")
            for _ in range(len(ready)):
                handle = ready.popleft()
                if handle._cancelled or (self._suspended and self._defer_if_suspended(handle)):
                    continue
                self.callbacks += 1
                handle._run()
                if self._blocking is not None:
                    self._rewind()
            if self._foreign_thread is not None:
                thread, self._foreign_thread = self._foreign_thread, None
                raise RuntimeError(f"the thread {thread} called the virtual loop, so the run is not reproducible")
            if self._stopping:
                return
            if self.callbacks >= self._next_collection:
                self._next_collection += _CALLBACKS_BETWEEN_COLLECTIONS
                gc.collect()
            if self.callbacks - idle_since > self.callbacks_max:
                self._name_livelock()

    def _advance(self) -> bool:
        """Nothing is ready: move the clock to the next timer. False if that is due already."""
        timers = self._timers
        while timers and timers[0][2]._cancelled:
            heappop(timers)
            self._cancelled_timers -= 1
        if not timers or timers[0][0] <= self._now:
            return False
        if timers[0][0] > self.time_max:
            raise TimeOver(f"not done after {self.time_max - START_SECONDS:g} s: {self._describe_waiting()}")
        self._step = int(timers[0][0] * _STEPS_A_SECOND) + 1
        self._now = self._step / _STEPS_A_SECOND
        return True

    def stop(self) -> None:
        self._stopping = True

    def is_running(self) -> bool:
        return self._running

    def is_closed(self) -> bool:
        return self._closed

    def close(self) -> None:
        if self._running:
            raise RuntimeError("Cannot close a running event loop")
        self._closed = True
        self._ready.clear()
        self._timers.clear()
        self._suspended.clear()

    def _check_closed(self) -> None:
        if self._closed:
            raise RuntimeError("Event loop is closed")

    def _close_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self._generators.discard(generator)
        if not self._closed:
            self.call_soon(self.create_task, generator.aclose())

    # -- the clock --------------------------------------------------------------------------------

    def time(self) -> float:
        return self._now

    def call_soon(
        self, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.Handle:
        self._check_closed()
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """For the loop's thread and what its executors run; any other thread ends the run."""
        if self._running and threading.get_ident() != self._thread:
            self._foreign_thread = threading.current_thread().name
        return Scheduler.call_soon(self, callback, *args, context=context)

    def call_later(
        self, delay: float, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self._now + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        self._check_closed()
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._scheduled += 1
        heappush(self._timers, (when, self._scheduled, handle))
        return handle

    def _timer_handle_cancelled(self, _: asyncio.TimerHandle) -> None:
        """Drop cancelled timers once they are the majority."""
        self._cancelled_timers += 1
        timers = self._timers
        if self._cancelled_timers > max(_CANCELLED_TIMERS_MIN, len(timers) // 2):
            timers[:] = [timer for timer in timers if not timer[2]._cancelled]
            heapify(timers)
            self._cancelled_timers = 0

    # -- processes --------------------------------------------------------------------------------

    def block(self, seconds: float) -> None:
        """Simulate a blocking call of `seconds` in the current host. Other hosts keep running.

        Raises `RuntimeError` outside a host.
        """
        host = HOST.get()
        if host is None:
            raise RuntimeError("only code running on a host can block it")
        self._now += seconds  # so the rest of this callback sees the time that has gone by
        self._blocking = host

    def _rewind(self) -> None:
        """The callback is over. For all other hosts it is still the time at which it began."""
        host, until = self._blocking, self._now
        assert host is not None
        self._blocking, self._now = None, self._step / _STEPS_A_SECOND
        host.blocked = True
        self._suspended.setdefault(host, [])
        self.call_at(until, self._unblock, host, context=Context())

    def _unblock(self, host: Host) -> None:
        host.blocked = False
        self._release(host)

    def _release(self, host: Host) -> None:
        """Everything that became due meanwhile happens now, unless there is another reason."""
        if not (host.crashed or host.paused or host.blocked):
            self._ready.extend(self._suspended.pop(host, ()))

    def _defer_if_suspended(self, handle: asyncio.Handle) -> bool:
        """Defer `handle` if its host is suspended, and return whether it was.

        For a crashed one that is the end of the run. A task that was about to take a step could not
        even be cancelled without it.
        """
        host = handle._context.get(HOST)  # type: ignore[attr-defined]
        if host is None or not (host.crashed or host.paused or host.blocked):
            return False
        self._suspended[host].append(handle)
        return True

    # -- naming what went wrong -------------------------------------------------------------------

    def _describe_waiting(self) -> str:
        """The tasks of the test; those of the nodes are only counted, as they always wait."""
        tasks = asyncio.all_tasks(self)
        own = [task for task in tasks if getattr(task, "host", None) is None and "replog-" not in task.get_name()]
        others = f"; and {len(tasks) - len(own)} of the nodes" if len(tasks) > len(own) else ""
        return f"{len(own)} tasks wait: {'; '.join(sorted(map(describe, own)))}{others}"

    def _name_livelock(self) -> None:
        """Let some more callbacks run, and raise `Livelock` with the names of the most frequent."""
        seen: Counter[str] = Counter()
        for _ in range(_SAMPLED):
            while self._timers and self._timers[0][0] <= self._now:
                self._ready.append(heappop(self._timers)[2])
            if not self._ready:
                break
            handle = self._ready.popleft()
            if not handle._cancelled:
                seen[owner_of(handle._callback)] += 1  # type: ignore[attr-defined]
                handle._run()
        if self._stopping:
            return  # it came to its end after all
        names = "; ".join(name for name, _ in seen.most_common(3))
        raise Livelock(f"livelock: {self.callbacks_max} callbacks without a pause, most often {names}")


def _other_threads() -> str:
    """A run that uses threads looks like a deadlock: the loop does not wait for them."""
    names = [thread.name for thread in threading.enumerate() if thread is not threading.current_thread()]
    return f"; threads beside the loop: {', '.join(names)}" if names else ""
