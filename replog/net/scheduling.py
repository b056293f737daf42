"""Time budgets that keep client work from delaying heartbeats on the event loop.

A time slice per connection is not enough: hundreds of slices add up to more than an election
timeout. So each kind of work shares one budget per loop iteration:

- `DecodeBudget`: protocols, which decode in callbacks.
- `TaskBudget`: tasks that serve requests.
- `QueryTurns`: chooses among three such budgets for a connection's queries.
- `BackgroundBudget`: low-priority tasks, which also pause between their slices.
- `HandshakeQueue` and `ConnectPermit`: TLS handshakes and outgoing connections.
- `CancellationQueue`: the tasks of clients that have disconnected.

The module also chooses the event loop, and starts and cancels background tasks.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import closing, suppress
from importlib.util import find_spec
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

_T = TypeVar("_T")
DECODING_SECONDS_MAX: Final = 0.01
"""Decoding time for all connections per iteration. A step in progress is completed."""
SHORT_BYTES_MAX: Final = 512
"""Enough for a health probe or a peer's upgrade request."""
BURSTS_MAX: Final = 32
"""Connections per iteration that may decode a burst of small calls in their own time slice."""
BURST_BYTES: Final = 4 * 1024
"""A larger read is a burst."""
UNCOUNTED_MAX: Final = 64
"""Connections for which only bursts are counted, so a node with few clients pays nothing."""
SMALL_BYTES_MAX: Final = 256 * 1024
"""Bytes of small calls per iteration that the other connections may decode outside the budget."""
_READ_BYTES_MIN: Final = 1024
"""Each read counts as at least this many bytes."""
TASKS_SECONDS_MAX: Final = 0.005
"""The time per iteration for all tasks that share a `TaskBudget`."""
_TASKS_BYTES_MAX: Final = 1024 * 1024
"""The size of their results per iteration. Those are in memory until a later one has sent them."""
_SMALL_RESULT_BYTES_MAX: Final = 64 * 1024
_WOKEN_MIN: Final = 16
"""Waiting tasks that are woken per iteration, or twice as many as had time in the last one."""
HANDSHAKES_SECONDS_MAX: Final = 0.002
"""The time for handshakes per iteration."""
_PAUSE_SECONDS: Final = 0.002
"""The pause after an iteration that used all of that time."""


class DecodeBudget:
    """The decoding time that all connections share in one loop iteration.

    A connection decodes while `is_left`, and reports its time to `spend`; otherwise it calls
    `enqueue`. The queues are served round-robin. Each client has two, one of them for short input,
    so that a probe or a peer never waits behind large requests.
    """

    def __init__(self) -> None:
        self.is_left = True
        """Invariant: False while connections are queued, except during the callback of one."""
        self._spent_seconds = 0.0
        self._queues: dict[tuple[str, bool], dict[object, Callable[[], None]]] = {}
        self._bursts: set[object] = set()
        self._uncounted: set[object] = set()
        self._small_bytes = 0
        self._is_begun = False

    def spend(self, seconds: float) -> None:
        self._spent_seconds += seconds
        if self._spent_seconds >= DECODING_SECONDS_MAX:
            self.is_left = False
        self._begin()

    def join(self, connection: object) -> int:
        """Register a connection. Returns the read size up to which it need not call `allows`."""
        if len(self._uncounted) >= UNCOUNTED_MAX:
            return 0
        self._uncounted.add(connection)
        return BURST_BYTES

    def allows(self, connection: object, size_bytes: int) -> bool:
        """Whether `connection` may decode small calls now without using the time budget."""
        if size_bytes <= BURST_BYTES:
            self._small_bytes += max(size_bytes, _READ_BYTES_MIN)
            if self._small_bytes > SMALL_BYTES_MAX // 4:
                self._begin()  # not earlier, or each single call would cost a loop iteration
            return self._small_bytes <= SMALL_BYTES_MAX
        if len(self._bursts) < BURSTS_MAX:
            self._bursts.add(connection)
            self._begin()
        return connection in self._bursts

    def enqueue(self, client: str, connection: object, waiting_bytes: int, resume: Callable[[], None]) -> None:
        """Call `resume` when it is the turn of `connection`. The budget must be exhausted."""
        assert not self.is_left
        self._queues.setdefault((client, waiting_bytes <= SHORT_BYTES_MAX), {})[connection] = resume

    def leave(self, client: str, connection: object) -> None:
        """Drop all references to a closed connection."""
        self._uncounted.discard(connection)
        for is_short in (False, True):
            self._queues.get((client, is_short), {}).pop(connection, None)

    def _begin(self) -> None:
        if not self._is_begun:
            self._is_begun = True
            asyncio.get_running_loop().call_soon(self._next_iteration)

    def _next_iteration(self) -> None:
        self.is_left, self._spent_seconds, self._is_begun = True, 0.0, False
        self._bursts.clear()
        self._small_bytes = 0
        queues = self._queues
        while queues and self.is_left:
            self._begin()  # so that the others are served even if a callback raises
            key = next(iter(queues))
            queue = queues.pop(key)
            if queue:
                queues[key] = queue
                queue.pop(next(iter(queue)))()


class TaskBudget:
    """The time that a set of tasks shares in one loop iteration."""

    def __init__(self, *, is_two_ended: bool = False) -> None:
        """`is_two_ended`: a task that arrives after a thousand others does not wait for all."""
        self._ends = 0.0
        self._spent_bytes = 0
        self._is_two_ended = is_two_ended
        self._is_newest_next = False
        self._waiting_count = 0
        """The tasks in `wait`. They are in one of the two queues, or have just been woken."""
        self._queue: deque[asyncio.Future[None]] = deque()
        self._returned: deque[asyncio.Future[None]] = deque()
        """The tasks that were woken and found no time left. They come first."""
        self._admitted_count = 0
        """The tasks that have got time in this iteration."""
        self._is_begun = False

    def admits(self) -> bool:
        """Whether the task may go on now. If so, it has no need to `wait`."""
        return not self._waiting_count and self._admit()

    async def wait(self) -> None:
        """Return when the budget has time, now or in a later iteration."""
        if self.admits():
            return
        loop, queue = asyncio.get_running_loop(), self._queue
        self._waiting_count += 1
        try:
            while True:
                queue.append(woken := loop.create_future())
                self._begin(loop)
                await woken
                if self._admit():
                    return
                queue = self._returned
        finally:
            self._waiting_count -= 1

    def spend_bytes(self, size_bytes: int) -> None:
        """Count a result. Large ones use up the budget, however quickly they were produced."""
        if self._ends:
            self._spent_bytes += size_bytes

    async def finish(self, steps: Generator[object, None, _T]) -> _T:
        """Run a generator of short steps to completion, within the budget.

        A step may yield the future of work in another thread. The next step follows its completion.
        """
        with closing(steps):
            while True:
                try:
                    awaited = next(steps)
                except StopIteration as done:
                    result: _T = done.value
                    return result
                if awaited is not None and isinstance(awaited, Future):
                    with suppress(Exception):  # the next step reads the outcome
                        await asyncio.wrap_future(awaited)
                if not self.is_left:
                    await self.wait()

    def _admit(self) -> bool:
        loop = asyncio.get_running_loop()
        if not self._ends:
            self._ends = loop.time() + TASKS_SECONDS_MAX
            self._begin(loop)
        elif loop.time() >= self._ends or self._spent_bytes >= _TASKS_BYTES_MAX:
            return False
        self._admitted_count += 1
        return True

    def _begin(self, loop: asyncio.AbstractEventLoop) -> None:
        if not self._is_begun:
            self._is_begun = True
            loop.call_soon(self._next_iteration)

    @property
    def is_left(self) -> bool:
        return asyncio.get_running_loop().time() < self._ends and self._spent_bytes < _TASKS_BYTES_MAX

    def _next_iteration(self) -> None:
        count = max(_WOKEN_MIN, 2 * self._admitted_count)
        self._ends, self._spent_bytes, self._admitted_count, self._is_begun = 0.0, 0, 0, False
        queue, woken = self._queue, self._returned
        while queue and len(woken) < count:
            if not (future := queue.pop() if self._is_newest_next else queue.popleft()).done():
                woken.append(future)
                self._is_newest_next = self._is_two_ended and not self._is_newest_next
        if woken:
            while woken:
                if not (future := woken.popleft()).done():
                    future.set_result(None)
            self._begin(asyncio.get_running_loop())  # it runs after them


class QueryTurns:
    """The time for one connection's queries, in a queue that suits the size of its last result.

    Large results take long, and a new connection may ask for them. So neither of these shares a
    queue with the connections whose results are small.
    """

    def __init__(self, *, for_new: TaskBudget, for_small: TaskBudget, for_large: TaskBudget) -> None:
        self._for_small, self._for_large = for_small, for_large
        self.time = for_new
        """The budget of the next query."""

    @property
    def has_small_results(self) -> bool:
        return self.time is self._for_small

    async def wait(self) -> None:
        await (time := self.time).wait()
        if self.time is not time:  # an earlier query has run meanwhile
            await self.time.wait()

    def spend_bytes(self, result_bytes: int) -> None:
        self.time.spend_bytes(result_bytes)
        self.time = self._for_large if result_bytes > _SMALL_RESULT_BYTES_MAX else self._for_small


class HandshakeQueue:
    """Rations the steps of TLS handshakes.

    It alternates between the oldest and the newest waiter, so that a probe is served in time
    whether it arrives just before or just after a thousand clients.
    """

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()
        self._is_newest_next = False
        self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, step: Callable[[], None]) -> None:
        """Schedule `step`, which must not raise."""
        self._waiting.append(step)
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._work)

    def _work(self) -> None:
        loop = asyncio.get_running_loop()
        until = loop.time() + HANDSHAKES_SECONDS_MAX
        try:
            while self._waiting:
                step = self._waiting.pop() if self._is_newest_next else self._waiting.popleft()
                self._is_newest_next = not self._is_newest_next
                step()
                if loop.time() >= until:
                    break
        finally:
            self._is_scheduled = bool(self._waiting)
            if self._is_scheduled:
                loop.call_later(_PAUSE_SECONDS, self._work)


class CancellationQueue:
    """Spreads cancellations over iterations. Ten thousand at once would delay heartbeats."""

    _BATCH: Final = 256
    _PART: Final = 32
    """At least 1/n of the queue is cancelled per iteration, so it cannot grow without bound."""

    def __init__(self) -> None:
        self._queue: deque[asyncio.Task[None]] = deque()
        self._count = 0
        """Cancelled in this iteration."""

    def add(self, task: asyncio.Task[None]) -> None:
        """Cancel `task`: now, or in a later iteration."""
        if not self._count:
            task.get_loop().call_soon(self._resume)
        if self._count < self._BATCH:
            self._count += 1
            task.cancel()
        else:
            self._queue.append(task)

    def _resume(self) -> None:
        queue = self._queue
        self._count = min(len(queue), max(self._BATCH, len(queue) // self._PART))
        for _ in range(self._count):
            queue.popleft().cancel()
        if self._count:
            asyncio.get_running_loop().call_soon(self._resume)


_BACKGROUND_RUN_SECONDS: Final = 0.002
_BACKGROUND_PAUSE_SECONDS: Final = 0.002
"""Background tasks get at most half of the loop, in short slices."""
_BACKGROUND_WAKEUPS_MAX: Final = 8
"""Tasks resumed per loop iteration."""


class BackgroundBudget:
    """A duty-cycled share of the loop for low-priority tasks, served in FIFO order."""

    def __init__(self) -> None:
        self._queue: deque[asyncio.Future[None]] = deque()
        self._slice_ends = self._pause_ends = 0.0
        self._has_yielded = True
        """Whether the loop has begun another iteration since the last slice began."""

    async def wait(self) -> None:
        """Return when the task may run; immediately if there is time and no queue."""
        loop = asyncio.get_running_loop()
        if not self._queue and self._is_time(loop.time()):
            return
        future = loop.create_future()
        self._queue.append(future)
        if len(self._queue) == 1:
            loop.call_soon(self._resume)
        await future

    def _is_time(self, now: float) -> bool:
        # A slow task can outlast its slice and the pause, although nothing else has run meanwhile.
        if now >= self._pause_ends and self._has_yielded:
            self._has_yielded = False
            asyncio.get_running_loop().call_soon(self._note_yield)
            self._slice_ends = now + _BACKGROUND_RUN_SECONDS
            self._pause_ends = self._slice_ends + _BACKGROUND_PAUSE_SECONDS
        return now < self._slice_ends

    def _note_yield(self) -> None:
        self._has_yielded = True

    def _resume(self) -> None:
        loop = asyncio.get_running_loop()
        if not self._is_time(loop.time()):
            loop.call_at(self._pause_ends, self._resume)
            return
        for _ in range(min(_BACKGROUND_WAKEUPS_MAX, len(self._queue))):
            future = self._queue.popleft()
            if not future.done():
                future.set_result(None)
        if self._queue:
            loop.call_soon(self._resume)


CONNECTING_MAX: Final = 16
PERMIT_SECONDS_MAX: Final = 0.5
"""A permit expires after this time, so that an unresponsive node delays no other connection."""

_permits: Final[WeakValueDictionary[asyncio.AbstractEventLoop, asyncio.Semaphore]] = WeakValueDictionary()
"""One semaphore per loop, alive only while a permit refers to it."""


class ConnectPermit:
    """Limits how many clients of one event loop connect concurrently.

    Handshakes are CPU-bound at both ends: if a thousand began together, all would time out and
    retry. Call `wait` before connecting, and `end` once the attempt is over.
    """

    def __init__(self) -> None:
        self.granted = asyncio.Event()
        """Set once the permit is granted or ended."""
        self._free = _permits.setdefault(asyncio.get_running_loop(), asyncio.Semaphore(CONNECTING_MAX))
        self._timer: asyncio.TimerHandle | None = None
        """Runs while the permit is held."""

    async def wait(self) -> None:
        await self._free.acquire()
        self._timer = asyncio.get_running_loop().call_later(PERMIT_SECONDS_MAX, self.end)
        self.granted.set()

    def end(self) -> None:
        """Release the permit. Calling this twice is harmless."""
        self.granted.set()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._free.release()


async def cancel_and_wait(*tasks: asyncio.Task[Any] | None) -> None:
    """Cancel the tasks that exist, and wait until they end. Their errors are not raised."""
    existing = [task for task in tasks if task is not None]
    for task in existing:
        task.cancel()
    if existing:
        await asyncio.wait(existing)


class Tasks(set[asyncio.Task[Any]]):
    """Background tasks that have not ended. The loop itself holds only weak references."""

    def start(self, work: Coroutine[Any, Any, _T], name: str | None = None) -> asyncio.Task[_T]:
        task = asyncio.create_task(work, name=name)
        self.add(task)
        task.add_done_callback(self.discard)
        return task


async def sleep_unless(event: asyncio.Event, seconds: float) -> None:
    """Sleep for `seconds`, or until `event` is set."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


def is_uvloop(loop: asyncio.AbstractEventLoop) -> bool:
    return type(loop).__module__ == "uvloop"


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """uvloop's where it is installed (the extra `speed`), else asyncio's."""
    if find_spec("uvloop") is None:
        return asyncio.new_event_loop
    import uvloop

    return uvloop.new_event_loop
