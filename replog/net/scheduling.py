"""Time budgets that keep client work from delaying heartbeats on the event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Generator
from contextlib import closing
from typing import Final, TypeVar
from weakref import WeakValueDictionary

_T = TypeVar("_T")
DECODING_SECONDS_MAX: Final = 0.01
"""So long all connections may decode in one iteration. A step that has begun is finished."""
SHORT_BYTES_MAX: Final = 512
"""A probe has no more bytes, nor has the request with which a peer begins."""
BURSTS_MAX: Final = 32
"""Connections that may take many small calls in one iteration, each in a slice of its own."""
BURST_BYTES: Final = 4 * 1024
"""More than this at once is a burst."""
UNCOUNTED_MAX: Final = 64
"""Connections of which only bursts are counted. So a node with few clients pays nothing."""
SMALL_BYTES_MAX: Final = 256 * 1024
"""Of small calls that all other connections may take in one iteration, beside the shared time."""
_READ_BYTES_MIN: Final = 1024
"""What comes at once counts as so much at least."""
TASKS_SECONDS_MAX: Final = 0.005
"""So long the tasks that share a `TaskBudget` may hold the loop at a time."""
_LOOKING_MAX: Final = 64
"""Of tasks that wait for time, so many look for it in each iteration. The others follow."""
HANDSHAKES_SECONDS_MAX: Final = 0.002
"""So long handshakes may hold the loop in one iteration."""
_PAUSE_SECONDS: Final = 0.002
"""So long the loop is free for others, behind an iteration that used all of it."""


class DecodeBudget:
    """A connection decodes while `is_left`, says `spend` for it, and else waits in a line.

    The lines take turns. Each client has two, and one of them is for what is short. So a probe or a
    peer does not wait behind the long requests of anybody.
    """

    def __init__(self) -> None:
        self.is_left = True
        """Invariant: False while somebody waits, but for the one whose turn it is."""
        self._spent_seconds = 0.0
        self._lines: dict[tuple[str, bool], dict[object, Callable[[], None]]] = {}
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
        """Returns how many bytes of small calls it may take at once without asking `allows`."""
        if len(self._uncounted) >= UNCOUNTED_MAX:
            return 0
        self._uncounted.add(connection)
        return BURST_BYTES

    def allows(self, connection: object, size_bytes: int) -> bool:
        """Whether `connection` may take small calls now without the shared time."""
        if size_bytes <= BURST_BYTES:
            self._small_bytes += max(size_bytes, _READ_BYTES_MIN)
            if self._small_bytes > SMALL_BYTES_MAX // 4:
                self._begin()  # not earlier, or each lone call would cost an iteration
            return self._small_bytes <= SMALL_BYTES_MAX
        if len(self._bursts) < BURSTS_MAX:
            self._bursts.add(connection)
            self._begin()
        return connection in self._bursts

    def enqueue(self, client: str, connection: object, waiting_bytes: int, go_on: Callable[[], None]) -> None:
        """No time is left. Have `go_on` called when it is the turn of `connection`."""
        assert not self.is_left
        self._lines.setdefault((client, waiting_bytes <= SHORT_BYTES_MAX), {})[connection] = go_on

    def leave(self, client: str, connection: object) -> None:
        """`connection` is closed. No line keeps it in memory."""
        self._uncounted.discard(connection)
        for is_short in (False, True):
            self._lines.get((client, is_short), {}).pop(connection, None)

    def _begin(self) -> None:
        if not self._is_begun:
            self._is_begun = True
            asyncio.get_running_loop().call_soon(self._begin_anew)

    def _begin_anew(self) -> None:
        self.is_left, self._spent_seconds, self._is_begun = True, 0.0, False
        self._bursts.clear()
        self._small_bytes = 0
        lines = self._lines
        while lines and self.is_left:
            self._begin()  # also if somebody raises, the others get their turn
            key = next(iter(lines))
            line = lines.pop(key)
            if line:
                lines[key] = line
                line.pop(next(iter(line)))()


class TaskBudget:
    """The time that some tasks have together in one iteration of the loop."""

    def __init__(self) -> None:
        self._ends = 0.0
        self._looking = asyncio.Semaphore(_LOOKING_MAX)
        self._line: deque[object] = deque()
        """Those who look. Without an order, the task that runs first would take every slice."""

    async def wait(self) -> None:
        """Return when there is time: now, or in a later iteration."""
        if not self._line and self._is_time():
            return
        async with self._looking:
            self._line.append(ticket := object())
            try:
                while self._line[0] is not ticket or not self._is_time():  # noqa: ASYNC110 - once an iteration
                    await asyncio.sleep(0)
            finally:
                self._line.remove(ticket)

    async def finish(self, steps: Generator[object, None, _T]) -> _T:
        """Run long work, which yields after each short step, whenever there is time for it."""
        with closing(steps):
            while True:
                try:
                    next(steps)
                except StopIteration as done:
                    result: _T = done.value
                    return result
                if not self.is_left:
                    await self.wait()

    def _is_time(self) -> bool:
        loop = asyncio.get_running_loop()
        if not self._ends:
            self._ends = loop.time() + TASKS_SECONDS_MAX
            loop.call_soon(self._begin_anew)
        return loop.time() < self._ends

    @property
    def is_left(self) -> bool:
        return asyncio.get_running_loop().time() < self._ends

    def _begin_anew(self) -> None:
        self._ends = 0.0


class HandshakeQueue:
    """Who waits for a step of its TLS handshake. One for a process.

    The one that waits longest and the newest one take turns. So a probe is answered in time,
    whether it comes shortly before a thousand clients or behind them.
    """

    def __init__(self) -> None:
        self._waiting: deque[Callable[[], None]] = deque()
        self._is_newest_next = False
        self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, step: Callable[[], None]) -> None:
        """Have `step` called soon. It must not raise."""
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
    """Tasks whose client is gone. Ten thousand that end together would hold up heartbeats."""

    _AT_ONCE: Final = 256
    _PART: Final = 32
    """Of a long line one in so many ends in each iteration, so that it cannot grow for ever."""

    def __init__(self) -> None:
        self._line: deque[asyncio.Task[None]] = deque()
        self._count = 0
        """Cancelled in this iteration."""

    def add(self, task: asyncio.Task[None]) -> None:
        """Cancel `task`: now, or in a later iteration."""
        if not self._count:
            task.get_loop().call_soon(self._go_on)
        if self._count < self._AT_ONCE:
            self._count += 1
            task.cancel()
        else:
            self._line.append(task)

    def _go_on(self) -> None:
        line = self._line
        self._count = min(len(line), max(self._AT_ONCE, len(line) // self._PART))
        for _ in range(self._count):
            line.popleft().cancel()
        if self._count:
            asyncio.get_running_loop().call_soon(self._go_on)


_BACKGROUND_RUN_SECONDS: Final = 0.002
_BACKGROUND_PAUSE_SECONDS: Final = 0.002
"""So they have the loop for half of the time at most, and never for long."""
_BACKGROUND_WAKEUPS_MAX: Final = 8
"""Tasks that go on in one iteration of the loop."""


class BackgroundBudget:
    """The tasks take turns in the order in which they come."""

    def __init__(self) -> None:
        self._queue: deque[asyncio.Future[None]] = deque()
        self._turn_ends = self._pause_ends = 0.0

    async def wait(self) -> None:
        """Return when the task may go on: at once if there is time, and nobody came before."""
        loop = asyncio.get_running_loop()
        if not self._queue and self._is_time(loop.time()):
            return
        future = loop.create_future()
        self._queue.append(future)
        if len(self._queue) == 1:
            loop.call_soon(self._let_go_on)
        await future

    def _is_time(self, now: float) -> bool:
        if now >= self._pause_ends:
            self._turn_ends = now + _BACKGROUND_RUN_SECONDS
            self._pause_ends = self._turn_ends + _BACKGROUND_PAUSE_SECONDS
        return now < self._turn_ends

    def _let_go_on(self) -> None:
        loop = asyncio.get_running_loop()
        if not self._is_time(loop.time()):
            loop.call_at(self._pause_ends, self._let_go_on)
            return
        for _ in range(min(_BACKGROUND_WAKEUPS_MAX, len(self._queue))):
            future = self._queue.popleft()
            if not future.done():
                future.set_result(None)
        if self._queue:
            loop.call_soon(self._let_go_on)


CONNECTING_MAX: Final = 16
PERMIT_SECONDS_MAX: Final = 0.5
"""Then the next one begins, although this one goes on."""

_permits: Final[WeakValueDictionary[asyncio.AbstractEventLoop, asyncio.Semaphore]] = WeakValueDictionary()
"""Each is there while somebody has a turn or waits for one. It refers to its loop."""


class ConnectPermit:
    """`wait` for it, and `end` it when the connection is open, or is awaited no longer."""

    def __init__(self) -> None:
        self.granted = asyncio.Event()
        """... or is over."""
        self._free = _permits.setdefault(asyncio.get_running_loop(), asyncio.Semaphore(CONNECTING_MAX))
        self._timer: asyncio.TimerHandle | None = None
        """Runs while the turn lasts."""

    async def wait(self) -> None:
        await self._free.acquire()
        self._timer = asyncio.get_running_loop().call_later(PERMIT_SECONDS_MAX, self.end)
        self.granted.set()

    def end(self) -> None:
        """Let the next one begin. It does no harm to say so twice."""
        self.granted.set()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._free.release()
