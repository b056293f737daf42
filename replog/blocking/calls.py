"""Calls into another thread's event loop, and the delivery of their results."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from copy import copy as shallow_copy
from types import TracebackType
from typing import Any, Final, Generic, TypeVar

from replog.errors import OutcomeUnknown, ReplogError
from replog.tracing import spans

_R = TypeVar("_R")
_SLICE_SECONDS: Final = 0.5


class LoopCall(ABC, Generic[_R]):
    """A coroutine to run for a waiting caller. It always completes, with a result or an error."""

    __slots__ = ("_begin", "_context", "is_abandoned", "task")

    def __init__(self, begin: Callable[[], Coroutine[Any, Any, _R] | asyncio.Future[_R]]) -> None:
        self._begin = begin
        self._context = copy_context() if spans.active is not None else None
        """It holds the caller's current span."""
        self.task: asyncio.Future[_R] | None = None
        """Set once the call has started."""
        self.is_abandoned = False
        """The caller has stopped waiting."""

    def start(self, loop: asyncio.AbstractEventLoop) -> None:
        """Must be called on the loop."""
        try:
            work = self._begin() if self._context is None else self._context.run(self._begin)
        except Exception as error:  # noqa: BLE001 - an invalid argument, reported to the caller
            self.fail(error)
            return
        self.task = work if isinstance(work, asyncio.Future) else loop.create_task(work, context=self._context)
        self.task.add_done_callback(self._done)

    def _done(self, task: asyncio.Future[_R]) -> None:
        if task.cancelled():
            self.fail(
                OutcomeUnknown("the node or client was closed with this request in flight; it may have been applied")
            )
            return
        error = task.exception()
        if error is None:
            self.succeed(task.result())
        else:
            self.fail(error)

    @abstractmethod
    def succeed(self, result: _R) -> None: ...

    @abstractmethod
    def fail(self, error: BaseException) -> None: ...


class WaitedCall(LoopCall[_R]):
    """A call from a blocked thread."""

    __slots__ = ("_error", "_is_done", "_result", "_trace")

    def __init__(self, begin: Callable[[], Coroutine[Any, Any, _R] | asyncio.Future[_R]]) -> None:
        super().__init__(begin)
        self._is_done = threading.Lock()  # looked up late, because gevent may replace it
        """Locked until there is a result. This is the cheapest way to wake one thread."""
        self._is_done.acquire()
        self._error: BaseException | None = None
        self._trace: TracebackType | None = None

    def succeed(self, result: _R) -> None:
        self._result = result
        self._is_done.release()

    def fail(self, error: BaseException) -> None:
        self._error, self._trace = error, error.__traceback__
        self._is_done.release()

    def wait(self, seconds: float = math.inf) -> bool:
        """Wait up to `seconds`, and return whether the call has completed."""
        return wait_in_slices(lambda slice_seconds: self._is_done.acquire(timeout=slice_seconds), seconds)

    def result(self) -> _R:
        """Return the result or raise the coroutine's error. Valid after `wait`."""
        if self._error is None:
            return self._result
        try:
            raise own_copy(self._error).with_traceback(self._trace)
        finally:
            self._error = self._trace = None  # break the reference cycle through the traceback


class SubmittedCall(LoopCall[_R]):
    """A call from a thread that collects the result later."""

    __slots__ = ("future",)

    def __init__(self, begin: Callable[[], Coroutine[Any, Any, _R] | asyncio.Future[_R]]) -> None:
        super().__init__(begin)
        self.future: Future[_R] = Future()
        self.future.set_running_or_notify_cancel()  # prevents cancellation

    def succeed(self, result: _R) -> None:
        self.future.set_result(result)

    def fail(self, error: BaseException) -> None:
        self.future.set_exception(own_copy(error).with_traceback(error.__traceback__))


class AwaitedCall(LoopCall[_R]):
    """A call from another event loop."""

    __slots__ = ("_outbox", "future")

    def __init__(self, begin: Callable[[], Coroutine[Any, Any, _R] | asyncio.Future[_R]], outbox: ResultQueue) -> None:
        super().__init__(begin)
        self._outbox = outbox
        self.future: asyncio.Future[_R] = outbox.loop.create_future()

    def succeed(self, result: _R) -> None:
        self._outbox.add(self.future, result, None)

    def fail(self, error: BaseException) -> None:
        self._outbox.add(self.future, None, own_copy(error).with_traceback(error.__traceback__))


class ResultQueue:
    """Delivers results to another event loop, with one wake-up for all that are pending."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._results: deque[tuple[asyncio.Future[Any], Any, BaseException | None]] = deque()
        self._is_woken = False
        """Follows the protocol of `LoopThread`, so that no wake-up is lost."""

    def add(self, future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
        """Thread-safe."""
        self._results.append((future, result, error))
        if not self._is_woken:
            self._is_woken = True
            with suppress(RuntimeError):  # the caller's loop is closed
                self.loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        """Runs on the caller's loop."""
        self._is_woken = False
        while self._results:
            future, result, error = self._results.popleft()
            if future.done():
                continue  # its caller was cancelled
            if error is None:
                future.set_result(result)
            else:
                future.set_exception(error)


def wait_in_slices(wait: Callable[[float], bool], seconds: float = math.inf) -> bool:
    """Call `wait` with short timeouts until it returns True or `seconds` have passed.

    If a signal arrives just before a thread blocks, Python runs its handler only after the wait.
    Slicing the wait bounds that delay for Ctrl-C and SIGTERM.
    """
    ends = time.monotonic() + seconds
    while not wait(max(0.0, min(_SLICE_SECONDS, ends - time.monotonic()))):
        if time.monotonic() >= ends:
            return False
    return True


def own_copy(error: BaseException) -> BaseException:
    """Copy a `ReplogError` for one caller.

    All callers of a batch receive the same exception object. If several threads raised it, their
    tracebacks would be mixed.
    """
    if not isinstance(error, ReplogError):
        return error
    copy = shallow_copy(error)
    copy.__cause__, copy.__context__ = error.__cause__, error.__context__
    copy.__suppress_context__ = error.__suppress_context__
    return copy
