"""`LoopThread`: an event loop in a background thread, callable from other threads and loops.

A caller enqueues its call and wakes the loop unless a wake-up is already pending. The loop drains
the queue, so concurrent callers share one wake-up and their commands form one batch. Results return
to callers on other event loops in the same way.

No wake-up is lost, because a caller enqueues before it reads `_is_woken`, and the loop clears
`_is_woken` before it drains the queue.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401 - its exit hook must be registered before ours
import math
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final, TypeVar

from replog.blocking import greenlets
from replog.blocking.calls import AwaitedCall, LoopCall, ResultQueue, SubmittedCall, WaitedCall, wait_in_slices
from replog.net.scheduling import loop_factory
from replog.service.deadlines import too_late
from replog.validation.arguments import check_seconds

_R = TypeVar("_R")
Begin = Callable[[], Coroutine[Any, Any, _R] | asyncio.Future[_R]]
"""Creates the coroutine to run, or a future, which saves a task. It is called on the loop."""
_GRACE_SECONDS: Final = 0.1
"""The loop enforces timeouts. If it is stalled this far past one, the caller times out itself."""
_LAST_ANSWERS_SECONDS: Final = 0.1
"""How long remaining tasks may run at shutdown before they are cancelled."""
_EXIT_SECONDS_MAX: Final = 10.0
"""The total time for all loops to shut down gracefully at interpreter exit."""

_open: set[LoopThread] = set()
"""The running instances of this process."""
_forks = 0
"""The fork generation: the number of forks since this module was imported."""


class LoopThread:
    """An event loop thread that runs from `start` until `close`. All methods are thread-safe."""

    def __init__(self, name: str, finish: Begin[None], gone: Callable[[], Exception]) -> None:
        """`finish` shuts down the work on the loop before the loop ends. It must never hang.

        `gone` creates the error for calls made after that.
        """
        self.name = name
        self._finish = finish
        self._gone = gone
        self._forks = _forks
        self._calls: deque[LoopCall[Any]] = deque()
        self._is_woken = False
        self._is_over = False
        """The loop accepts no more calls."""
        self._is_closing = False
        self._closing = asyncio.Event()
        self._ended: Future[None] = Future()
        self._ended.set_running_or_notify_cancel()  # prevents cancellation
        self._outboxes: dict[asyncio.AbstractEventLoop, ResultQueue] = {}
        self._loop = _new_loop()
        self._thread = threading.Thread(target=self._run, name=f"replog-{name}", daemon=True)

    # -- lifecycle --------------------------------------------------------------------------------

    def start(self) -> None:
        _open.add(self)
        try:
            self._thread.start()
        except RuntimeError:  # out of threads
            _open.discard(self)
            self._loop.close()
            self._is_over = True
            self._refuse_calls()
            self._ended.set_result(None)
            raise

    def _run(self) -> None:
        failure: BaseException | None = None
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._until_closed())
        except BaseException as error:  # noqa: BLE001 - re-raised by `close`
            failure = error
        self._is_over = True
        self._refuse_calls()
        _open.discard(self)
        if failure is None:
            self._ended.set_result(None)
        else:
            self._ended.set_exception(failure)

    async def _until_closed(self) -> None:
        await self._closing.wait()
        try:
            await self._finish()
        finally:
            self._is_over = True  # a task started now would never finish
            others = asyncio.all_tasks() - {asyncio.current_task()}
            if others:
                # Pending calls have their results, and need an iteration or two to complete.
                await asyncio.wait(others, timeout=_LAST_ANSWERS_SECONDS)

    def begin_closing(self) -> None:
        """Start a graceful shutdown without waiting for it."""
        self._is_closing = True
        if not self._is_forked:
            with suppress(RuntimeError):  # the loop has ended
                self._loop.call_soon_threadsafe(self._closing.set)

    def close(self) -> None:
        """Shut down and wait. Safe to repeat, including after an interruption.

        Re-raises an error of `finish`. Does nothing in a forked child.
        """
        if self._is_forked:
            return
        self._check_caller()
        self.begin_closing()
        self.wait_ended()
        self._ended.result()

    async def aclose(self) -> None:
        """Like `close`, from another event loop. The shutdown continues if this is cancelled."""
        self._check_process()
        self.begin_closing()
        await asyncio.wrap_future(self._ended)

    def wait_ended(self, seconds: float = math.inf) -> None:
        """Wait up to `seconds` for the loop to end."""
        wait_in_slices(lambda slice_seconds: bool(wait([self._ended], slice_seconds).done), seconds)

    @property
    def has_ended(self) -> bool:
        return self._ended.done()

    @property
    def is_open(self) -> bool:
        """Whether the loop runs in this process and has not been closed."""
        return not (self._is_closing or self._is_forked or self.has_ended)

    @property
    def _is_forked(self) -> bool:
        """Whether this is a forked child, which has the object but not the thread."""
        return self._forks != _forks

    # -- calls ------------------------------------------------------------------------------------

    def run(self, begin: Begin[_R], timeout: float | None = None, *, reads: bool = False) -> _R:
        """Run a coroutine on the loop and block until it completes.

        `timeout` is the one that the coroutine was given, and `reads` says that it has no side
        effects. An exception in the waiting thread, such as Ctrl-C, cancels the coroutine.
        """
        self._check_caller()
        if timeout is not None:
            check_seconds("timeout", timeout)
        call = WaitedCall(begin)
        try:
            self._add(call, always_wakes=threading.get_ident() == threading.main_thread().ident)
            is_done = call.wait(math.inf if timeout is None else timeout + _GRACE_SECONDS)
        except BaseException:
            self._abandon(call)
            raise
        if not is_done:
            self._abandon(call)
            raise too_late(timeout or 0.0, reads=reads)
        return call.result()

    def run_later(self, begin: Begin[_R]) -> WaitedCall[_R]:
        """Schedule a coroutine on the loop. Only the loop's shutdown cancels it."""
        self._check_process()
        call = WaitedCall(begin)
        self._add(call, always_wakes=True)
        return call

    def submit(self, begin: Begin[_R]) -> Future[_R]:
        """Like `run_later`, with a future for the result."""
        self._check_process()
        call = SubmittedCall(begin)
        self._add(call, always_wakes=threading.get_ident() == threading.main_thread().ident)
        return call.future

    def run_to_end(self, begin: Begin[object]) -> None:
        """Like `run`, for releasing a resource: an interruption of the caller does not cancel it.

        Returns immediately where blocking is not allowed, as on an event loop. Does nothing in a
        forked child, because the parent still holds the resource.
        """
        if self._is_forked:
            return
        call = self.run_later(begin)
        if threading.current_thread() is not self._thread and asyncio._get_running_loop() is None:
            call.wait()
            call.result()

    async def arun(self, begin: Begin[_R], timeout: float | None = None, *, reads: bool = False) -> _R:
        """Like `run`, from another event loop."""
        self._check_process()
        if timeout is not None:
            check_seconds("timeout", timeout)
        call = self._add_awaited(begin)
        try:
            if timeout is None:
                return await call.future
            done, _ = await asyncio.wait([call.future], timeout=timeout + _GRACE_SECONDS)
            if not done:
                raise too_late(timeout, reads=reads)
            return call.future.result()
        finally:
            if not call.future.done() or call.future.cancelled():
                call.future.cancel()
                self._abandon(call)

    def asubmit(self, begin: Begin[_R]) -> asyncio.Future[_R]:
        """Like `arun`, but queue the call now, and not when a task first runs."""
        self._check_process()
        call = self._add_awaited(begin)
        call.future.add_done_callback(lambda future: self._abandon(call) if future.cancelled() else None)
        return call.future

    def _add_awaited(self, begin: Begin[_R]) -> AwaitedCall[_R]:
        loop = asyncio.get_running_loop()
        outbox = self._outboxes.get(loop)
        if outbox is None:
            for old in list(self._outboxes):  # a copy, since other threads add their loops
                if old.is_closed():
                    self._outboxes.pop(old, None)
            outbox = self._outboxes[loop] = ResultQueue(loop)
        call = AwaitedCall(begin, outbox)
        self._add(call)
        return call

    def _check_process(self) -> None:
        if self._is_forked:
            raise RuntimeError(
                f"{self.name} was started before this process was forked, and its thread stayed in the parent. Start it"
                " in each process: for gunicorn in `post_fork`, or without --preload; for uWSGI in a function with"
                " @postfork"
            )

    def _check_caller(self) -> None:
        """Raise `RuntimeError` if blocking would deadlock or stall an event loop."""
        self._check_process()
        if threading.current_thread() is self._thread:
            raise RuntimeError(
                f"{self.name} was called in its own thread, which would deadlock. A command, a query or an observer"
                " must not call the node"
            )
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(
                f"{self.name} was called on an event loop, which it would block. Use replog.ThreadedNode, replog.Node"
                " or replog.ReplogClient and `await`; or `await asyncio.to_thread(...)` around this call"
            )

    def _add(self, call: LoopCall[Any], *, always_wakes: bool = False) -> None:
        """Enqueue `call`.

        `always_wakes` wakes the loop without setting `_is_woken`. Ctrl-C can interrupt
        the main thread between any two steps, so other callers must not rely on its wake-up.
        """
        self._calls.append(call)
        if self._is_over:
            self._refuse_calls()
        elif always_wakes:
            self._wake(self._begin_calls)
        elif not self._is_woken:
            self._is_woken = True
            self._wake(self._begin_calls)

    def _wake(self, function: Callable[..., object], *args: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *args)
        except RuntimeError:  # the loop has just closed
            self._refuse_calls()

    def _abandon(self, call: LoopCall[Any]) -> None:
        """Cancel a call whose caller has stopped waiting."""
        call.is_abandoned = True
        self._wake(self._cancel, call)

    def _cancel(self, call: LoopCall[Any]) -> None:
        self._begin_calls()  # a caller may have been interrupted before it woke the loop
        if call.task is not None:
            call.task.cancel()

    def _begin_calls(self) -> None:
        self._is_woken = False
        calls = self._calls
        if self._is_over:
            self._refuse_calls()
            return
        for _ in range(len(calls)):  # later calls wake the loop again
            call = calls.popleft()
            if not call.is_abandoned:
                call.start(self._loop)

    def _refuse_calls(self) -> None:
        with suppress(IndexError):  # other threads may drain the queue concurrently
            while True:
                self._calls.popleft().fail(self._gone())


def _new_loop() -> asyncio.AbstractEventLoop:
    return greenlets.new_loop() if greenlets.is_patched() else loop_factory()()


def _close_all() -> None:
    """Close the nodes and clients that are still open at interpreter exit."""
    left = list(_open)
    for each in left:
        each.begin_closing()
    ends = time.monotonic() + _EXIT_SECONDS_MAX
    for each in left:
        each.wait_ended(max(0.0, ends - time.monotonic()))


def _after_fork() -> None:
    global _forks
    _forks += 1
    if _open and "uvloop" in sys.modules and not greenlets.is_patched():
        atexit.register(_renew_threads_of_uvloop)
    _open.clear()


def _renew_threads_of_uvloop() -> None:
    """Recreate libuv's thread pool in a forked child by resolving an address.

    At exit, libuv joins the pool's threads (`uv__threadpool_cleanup`). A forked child does not have
    them and would crash.
    """
    asyncio._set_running_loop(None)  # the parent's loop, if the fork happened on one
    loop = _new_loop()
    loop.run_until_complete(loop.getaddrinfo("localhost", 0))
    loop.close()


# `atexit` would run too late, after `concurrent.futures.thread` has shut down the executors that a
# node needs. These hooks run in reverse order of registration, so ours runs first.
getattr(threading, "_register_atexit", atexit.register)(_close_all)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
