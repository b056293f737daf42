"""An asyncio event loop with virtual time, on which a seed determines the whole run.

Production code runs on it unchanged. Sleeping takes no real time, and a callback takes almost no
virtual time. Connections use `VirtualNetwork`. Executor jobs run on the loop's own thread, after a
random delay. The clock all but stands still while anything is ready, then jumps to the next timer.

Of asyncio's private parts, this uses `_run`, `_callback`, `_cancelled` and `_context` of a handle,
`_run_once`, and the attributes that `VirtualLoop` declares.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import sys
import threading
import traceback
from collections import Counter, deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from contextvars import Context, copy_context
from heapq import heapify, heappop, heappush
from random import Random
from typing import Any, Final, NoReturn, TypeVar, TypeVarTuple

from replog.system.stacks import Stack, called_by
from replog.testing.shell.hosts import _IN_THREAD, HOST, Host
from replog.testing.shell.network import VirtualNetwork
from replog.testing.shell.tasks import VirtualExecutors, VirtualFuture, VirtualTask, describe, is_step, owner_of
from replog.testing.shell.transport import Factory, VirtualServer, VirtualTransport, no_sockets

_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")
START_SECONDS: Final = 1000.0
"""What the clock shows first. Not 0, because no real clock does."""
CALLBACKS_MAX: Final = 200_000
"""More of them without a moment in which nothing is ready are a livelock."""
_CALLBACKS_BETWEEN_COLLECTIONS: Final = 500_000
_STEPS_PER_SECOND: Final = 1_000_000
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


class VirtualLoop(asyncio.BaseEventLoop):
    """A deterministic event loop with virtual time and a virtual network."""

    _ready: deque[asyncio.Handle]
    _stopping: bool
    _thread_id: int | None
    _check_closed: Callable[[], None]

    def __init__(self, seed: int | str = 0) -> None:
        super().__init__()
        self.set_debug(False)  # whatever the environment says
        self.seed = seed
        self.unhandled: list[dict[str, Any]] = []
        """The contexts that reached the default exception handler, oldest first."""
        self.network = VirtualNetwork(self, Random(f"network {seed}"))
        self._executors = VirtualExecutors(self, Random(f"executors {seed}"))
        self._numbers = 0
        """Tasks and futures made so far."""
        self._crashed_tasks: list[asyncio.Task[Any]] = []
        """Tasks of hosts that crashed. Kept, because a task that is collected cleans up."""
        self.callbacks_max = CALLBACKS_MAX
        """More callbacks than this without an idle moment raise `Livelock`."""
        self.time_max = float("inf")
        """A run that gets there fails with `TimeOver`."""
        self.callbacks = 0
        """Callbacks that ran so far."""
        self.skipped_seconds = 0.0
        """How much further the date has moved than the clock; see `VirtualCluster.skip`."""
        self._step = int(START_SECONDS * _STEPS_PER_SECOND)
        self._now = START_SECONDS
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._timers_set = self._cancelled_timers = 0
        self._next_collection = _CALLBACKS_BETWEEN_COLLECTIONS
        """Garbage is collected at fixed points of a run: the objects in it may run code."""
        self._foreign_thread: str | None = None
        """A thread that called the loop from outside."""
        self._suspended: dict[Host, list[asyncio.Handle]] = {}
        """Crashed, paused and blocked hosts, with their deferred callbacks."""
        self._blocking: Host | None = None
        """The host whose current callback has called `block`."""

    # -- running ----------------------------------------------------------------------------------

    def _run_once(self) -> None:
        """`run_forever` calls it. It returns only once the loop is stopped."""
        ready, timers = self._ready, self._timers
        idle_since = self.callbacks
        while True:
            self._step += 1
            self._now = self._step / _STEPS_PER_SECOND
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
                self._raise_livelock()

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
        if timers[0][0] == float("inf"):  # it never fires
            return False
        self._step = int(timers[0][0] * _STEPS_PER_SECOND) + 1
        self._now = self._step / _STEPS_PER_SECOND
        return True

    def close(self) -> None:
        super().close()
        self._timers.clear()
        self._suspended.clear()

    def __del__(self) -> None:
        """It holds no descriptor, so it need not be closed."""

    # -- the clock --------------------------------------------------------------------------------

    def time(self) -> float:
        return self._now

    def _seconds_to_next_timer(self) -> float:
        """How long the loop could rest without delaying anything."""
        if self._ready:
            return 0.0
        return max(0.0, self._timers[0][0] - self._now) if self._timers else float("inf")

    def call_soon_threadsafe(
        self, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """For the loop's thread and what its executors run; any other thread ends the run."""
        if self._thread_id not in (None, threading.get_ident()):
            self._foreign_thread = threading.current_thread().name
        return super().call_soon(callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*_Ts], object], *args: *_Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        self._check_closed()
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._timers_set += 1
        heappush(self._timers, (when, self._timers_set, handle))
        return handle

    def _timer_handle_cancelled(self, _: asyncio.TimerHandle) -> None:
        """Drop cancelled timers once they are the majority."""
        self._cancelled_timers += 1
        timers = self._timers
        if self._cancelled_timers > max(_CANCELLED_TIMERS_MIN, len(timers) // 2):
            timers[:] = [timer for timer in timers if not timer[2]._cancelled]
            heapify(timers)
            self._cancelled_timers = 0

    # -- tasks and futures ------------------------------------------------------------------------

    def create_future(self) -> asyncio.Future[Any]:
        self._numbers += 1
        return VirtualFuture(self, self._numbers)

    def create_task(  # type: ignore[override]
        self, coro: Coroutine[Any, Any, _T], *, name: str | None = None, context: Context | None = None, **options: Any
    ) -> asyncio.Task[_T]:
        self._check_closed()
        self._numbers += 1
        factory: Any = self.get_task_factory()
        if factory is None:
            return VirtualTask(coro, self, self._numbers, name=name, context=context, **options)
        task: asyncio.Task[_T] = factory(self, coro, context=context, **options)
        task.set_name(name or f"task {self._numbers}")
        return task

    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., _T], *args: Any
    ) -> asyncio.Future[_T]:
        """Run `func` on this thread after a random delay, and deliver its result after another."""
        self._check_closed()
        return self._executors.submit(executor, func, args)

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """There is none: nothing runs in threads."""

    def set_default_executor(self, executor: Any) -> None:
        """Nothing to set: every executor is the loop itself."""

    # -- errors -----------------------------------------------------------------------------------

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Unlike asyncio, do not swallow what the handler raises."""
        if (handler := self.get_exception_handler()) is None:
            self.default_exception_handler(context)
        else:
            handler(self, context)

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Keep `context` in `unhandled`."""
        self.unhandled.append(context)

    # -- connections ------------------------------------------------------------------------------

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Factory, host: str | None = None, port: int | None = None, **options: Any
    ) -> tuple[VirtualTransport, asyncio.BaseProtocol]:
        no_sockets(**options)
        if host is None or port is None:
            raise ValueError("host and port must be given")
        return await self.network.connect(protocol_factory, host, int(port))

    async def create_server(  # type: ignore[override]
        self,
        protocol_factory: Factory,
        host: str | None = None,
        port: int | None = None,
        *,
        start_serving: bool = True,
        **options: Any,
    ) -> VirtualServer:
        no_sockets(**options)
        server = self.network.listen(protocol_factory, host, int(port or 0))
        if start_serving:
            await server.start_serving()
        return server

    async def getaddrinfo(  # type: ignore[override]
        self, host: str | None, port: int | str | None, **_: Any
    ) -> list[tuple[int, int, int, str, tuple[str, int]]]:
        found = self.network.addresses(host or "localhost")
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, int(port or 0))) for each in found]

    async def getnameinfo(self, *_: Any, **__: Any) -> NoReturn:
        raise NotImplementedError("the virtual network has no reverse lookup")

    async def create_datagram_endpoint(self, *_: Any, **__: Any) -> NoReturn:
        raise NotImplementedError("the virtual network has no UDP")

    # -- processes --------------------------------------------------------------------------------

    def crash(self, name: str, *, power: bool = False) -> None:
        """Kill the process on host `name`.

        The host closes its connections, unless it loses `power` too. `network.host(name)` then
        returns the next process on that host.
        """
        host = self.network.host(name)
        self._crashed_tasks += [task for task in asyncio.all_tasks(self) if getattr(task, "host", None) is host]
        self._suspended.setdefault(host, [])
        self.network.crash(host, power=power)

    def pause(self, name: str) -> None:
        """Freeze the process on host `name` until `resume`. The host still receives data."""
        host = self.network.host(name)
        host.paused = True
        self._suspended.setdefault(host, [])

    def resume(self, name: str) -> None:
        """Resume a paused process. Callbacks that became due meanwhile run now."""
        host = self.network.host(name)
        host.paused = False
        self._release(host)

    def block(self, seconds: float) -> None:
        """Simulate a blocking call of `seconds` in the current host. Other hosts keep running.

        Raises `RuntimeError` outside a host.
        """
        host = HOST.get()
        if host is None:
            raise RuntimeError("only code running on a host can block it")
        self._now += seconds  # so the rest of this callback sees the time that has gone by
        self._blocking = host
        callers = traceback.walk_stack(sys._getframe(1))
        host._blocking_stack = called_by((asyncio.Handle._run.__code__,), [*callers])

    def _blocking_stack(self) -> Stack:
        """The callback that is blocking the current host, as one of its threads would see it."""
        host = HOST.get()
        return host._blocking_stack if host is not None else []

    def _repeat_in_thread(self, seconds: float, step: Callable[[], None], is_over: Callable[[], bool]) -> None:
        """Call `step` periodically, as a thread of the current host would: also during `block`."""
        host, inside, outside = HOST.get(), copy_context(), Context()

        def run() -> None:
            if is_over() or (host is not None and host.crashed):
                return
            if host is None or not host.paused:
                inside.run(step)
            self.call_later(seconds, run, context=outside)

        self.call_later(seconds, run, context=outside)

    def _thread_context(self, context: Context) -> Context:
        """A copy of `context` whose tasks run as in a thread of its host: also during `block`."""
        (copy := context.copy()).run(_IN_THREAD.set, True)
        return copy

    def _rewind(self) -> None:
        """The callback is over. For all other hosts it is still the time at which it began."""
        host, until = self._blocking, self._now
        assert host is not None
        self._blocking, self._now = None, self._step / _STEPS_PER_SECOND
        host.blocked = True
        self._suspended.setdefault(host, [])
        self.call_at(until, self._unblock, host, context=Context())

    def _unblock(self, host: Host) -> None:
        host.blocked, host._blocking_stack = False, []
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
        if handle._context.get(_IN_THREAD) and not (host.crashed or host.paused):  # type: ignore[attr-defined]
            return False
        self._suspended[host].append(handle)
        return True

    # -- diagnostics ------------------------------------------------------------------------------

    def _describe_waiting(self) -> str:
        """The tasks of the test; those of the nodes are only counted, as they always wait."""
        tasks = asyncio.all_tasks(self)
        own = [task for task in tasks if getattr(task, "host", None) is None and "replog-" not in task.get_name()]
        others = f"; and {len(tasks) - len(own)} of the nodes" if len(tasks) > len(own) else ""
        return f"{len(own)} tasks wait: {'; '.join(sorted(map(describe, own)))}{others}"

    def _raise_livelock(self) -> None:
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

    # -- the end of a run -------------------------------------------------------------------------

    def tasks_left(self) -> list[asyncio.Task[Any]]:
        """Tasks that have not ended, oldest first, without those of hosts that crashed."""
        hosts = {task: getattr(task, "host", None) for task in asyncio.all_tasks(self)}
        return sorted((task for task, host in hosts.items() if host is None or not host.crashed), key=hash)

    def cancel_all(self) -> list[asyncio.Task[Any]]:
        """Cancel every task, and return them.

        Tasks of crashed hosts clean up only now, when that has no visible effect.
        """
        for host, waiting in self._suspended.items():
            # Of a crashed host only the steps of tasks: without them these could not be cancelled.
            self._ready.extend(handle for handle in waiting if not host.crashed or is_step(handle))
        self._suspended.clear()
        self._crashed_tasks.clear()
        tasks = sorted(asyncio.all_tasks(self), key=hash)
        for task in tasks:
            task.cancel()
        return tasks


def _other_threads() -> str:
    """A run that uses threads looks like a deadlock: the loop does not wait for them."""
    names = [thread.name for thread in threading.enumerate() if thread is not threading.current_thread()]
    return f"; threads beside the loop: {', '.join(names)}" if names else ""
