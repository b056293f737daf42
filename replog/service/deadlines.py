"""Timeouts of embedded calls and of requests."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Final, Self, TypeVar
from weakref import WeakValueDictionary

from replog.errors import DeadlineExceeded, OutcomeUnknown, ReplogError
from replog.validation.arguments import WrongArgument, check_seconds

_T = TypeVar("_T")


class Timeout:
    """Like `asyncio.timeout`, for a plain `with` block in a task.

    Timeouts of one length expire in the order in which they began, so they share one timer. A timer
    for each request would cost as much as its proposal. Only those of one `owner` share it, because
    the nodes of a test cluster have one loop, and a crash ends the timers of its node.
    """

    __slots__ = ("_cancelling", "_owner", "_queue", "_seconds", "_task", "has_expired")

    def __init__(self, seconds: float, owner: object) -> None:
        self._seconds, self._owner = seconds, owner
        self._task: asyncio.Task[object] | None = None
        self.has_expired = False

    def __enter__(self) -> Self:
        loop = asyncio.get_running_loop()
        if (task := asyncio.current_task(loop)) is None:
            raise RuntimeError("a timeout must be used inside a task")
        self._task, self._cancelling = task, task.cancelling()
        deadline = loop.time() + self._seconds
        if (queue := _queues.get(key := (self._owner, self._seconds))) is None or not queue.deadlines:
            queue = _queues[key] = _TimeoutQueue(loop, deadline)
        self._queue = queue
        queue.deadlines[self] = deadline
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        task, queue = self._task, self._queue
        assert task is not None
        self._task = None  # the traceback of the task's exception may refer to this object
        del self._queue
        if not self.has_expired:
            del queue.deadlines[self]
            if not queue.deadlines:
                queue.timer.cancel()
        elif task.uncancel() <= self._cancelling and kind is asyncio.CancelledError:
            raise TimeoutError from error

    def covers(self, seconds: float) -> bool:
        """Whether this would end the current task's wait before a new timeout of `seconds`."""
        return self._seconds <= seconds and self._task is asyncio.current_task() and not self.has_expired

    def expire(self) -> None:
        assert self._task is not None
        self.has_expired = True
        self._task.cancel()


class _TimeoutQueue:
    """The running timeouts of one length and one owner. An empty queue is not used again."""

    def __init__(self, loop: asyncio.AbstractEventLoop, first_deadline: float) -> None:
        self._loop = loop
        self.deadlines: dict[Timeout, float] = {}
        self.timer = loop.call_at(first_deadline, self._expire, first_deadline)

    def _expire(self, due: float) -> None:
        now, expired = max(due, self._loop.time()), []
        for timeout, deadline in self.deadlines.items():
            if deadline > now:
                self.timer = self._loop.call_at(deadline, self._expire, deadline)
                break
            expired.append(timeout)
        for timeout in expired:
            del self.deadlines[timeout]
            timeout.expire()


_queues: Final = WeakValueDictionary[tuple[object, float], _TimeoutQueue]()


async def within(timeout: float | None, work: Awaitable[_T], *, reads: bool = False) -> _T:
    """Await `work` for at most `timeout` seconds; None sets no limit.

    On timeout, raises `OutcomeUnknown`, or `DeadlineExceeded` if the work only `reads`.
    """
    if timeout is None:
        return await work
    try:
        check_seconds("timeout", timeout)
    except WrongArgument:
        if asyncio.iscoroutine(work):
            work.close()  # avoids the "never awaited" warning
        raise
    limit = asyncio.timeout(timeout)
    try:
        async with limit:
            return await work
    except TimeoutError:
        if not limit.expired():
            raise  # raised by the work itself, such as by a query
        raise too_late(timeout, reads=reads) from None


def too_late(timeout: float, *, reads: bool) -> ReplogError:
    if reads:
        return DeadlineExceeded(f"no answer within {timeout:.3f} s")
    return OutcomeUnknown(f"no answer within {timeout:.3f} s; the command may still be committed")
