"""`LoopThread`: an event loop in a thread of its own, and how other threads and loops use it.

A caller puts what it wants into a queue, and wakes the loop unless somebody has done so already.
The loop takes all that is there. So many callers share one wake-up, and what they send leaves as
one batch. Results for callers on another event loop go back in the same way.

No lost wake-up: a caller adds its call before it reads `_is_woken`. The loop clears `_is_woken`
before it takes the calls.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401 - its end must be registered before ours, see below
import math
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, wait
from contextlib import suppress
from importlib.util import find_spec
from typing import Any, Final, TypeVar

from replog.blocking.calls import AwaitedCall, Call, Outbox, WaitedCall, wait_in_slices
from replog.node.deadlines import too_late
from replog.validation.arguments import check_seconds

_R = TypeVar("_R")
Begin = Callable[[], Coroutine[Any, Any, _R]]
"""Makes the coroutine that a caller wants to have run. It is called on the loop."""
_GRACE_SECONDS: Final = 0.1
"""The loop keeps the deadlines. If it is late by this much, as a slow command holds it, the caller
goes on without it.
"""
_LAST_ANSWERS_SECONDS: Final = 0.1
"""Whatever goes on for longer is cancelled at the end."""
_EXIT_SECONDS_MAX: Final = 10.0
"""At the end of the program, all loops together have so long for ending in order."""

_open: set[LoopThread] = set()
"""Those of this process that have not ended."""
_forks = 0
"""How often this process was forked from one that had imported this module."""


class LoopThread:
    """Runs from `start` until `close`. All methods are for any thread."""

    def __init__(self, name: str, finish: Begin[None], gone: Callable[[], Exception]) -> None:
        """`finish` ends what works on the loop, which then ends itself. It must never hang.

        `gone` makes the error for those who call later.
        """
        self.name = name
        self._finish = finish
        self._gone = gone
        self._forks = _forks
        self._calls: deque[Call[Any]] = deque()
        self._is_woken = False
        self._is_over = False
        """The loop takes no more calls."""
        self._is_closing = False
        self._closing = asyncio.Event()
        self._ended: Future[None] = Future()
        self._ended.set_running_or_notify_cancel()  # so nobody can cancel it
        self._outboxes: dict[asyncio.AbstractEventLoop, Outbox] = {}
        self._loop = _new_loop()
        self._thread = threading.Thread(target=self._run, name=f"replog-{name}", daemon=True)

    # -- from start to end ------------------------------------------------------------------------

    def start(self) -> None:
        _open.add(self)
        try:
            self._thread.start()
        except BaseException:  # the system has no more threads
            _open.discard(self)
            self._loop.close()
            raise

    def _run(self) -> None:
        failure: BaseException | None = None
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._until_closed())
        except BaseException as error:  # noqa: BLE001 - whoever closes this gets it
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
            self._is_over = True  # a task that began now would never end
            others = asyncio.all_tasks() - {asyncio.current_task()}
            if others:
                # Callers have their answers now, and need an iteration or two to take them.
                await asyncio.wait(others, timeout=_LAST_ANSWERS_SECONDS)

    def begin_closing(self) -> None:
        """Have everything end in order. Does not wait for it."""
        self._is_closing = True
        if not self._is_forked:
            with suppress(RuntimeError):  # the loop has ended
                self._loop.call_soon_threadsafe(self._closing.set)

    def close(self) -> None:
        """`begin_closing`, and wait for the end. May be called again, also when it was interrupted.

        Raises what `finish` has raised. Does nothing in a forked child, which has nothing to close.
        """
        if self._is_forked:
            return
        self._check_caller()
        self.begin_closing()
        self.wait_ended()
        self._ended.result()

    async def aclose(self) -> None:
        """As `close`, for a caller on another event loop. It goes on when that is cancelled."""
        self._check_process()
        self.begin_closing()
        await asyncio.wrap_future(self._ended)

    def wait_ended(self, seconds: float = math.inf) -> None:
        """Wait for the end, but not longer."""
        wait_in_slices(lambda slice_seconds: bool(wait([self._ended], slice_seconds).done), seconds)

    @property
    def has_ended(self) -> bool:
        return self._ended.done()

    @property
    def is_open(self) -> bool:
        """It runs in this process, and nobody has closed it."""
        return not (self._is_closing or self._is_forked or self.has_ended)

    @property
    def _is_forked(self) -> bool:
        """This process has a copy of everything here, but not the thread."""
        return self._forks != _forks

    # -- calls ------------------------------------------------------------------------------------

    def run(self, begin: Begin[_R], timeout: float | None = None, *, reads: bool = False) -> _R:
        """Run a coroutine on the loop, and wait for its result.

        `timeout`: the one that the coroutine was given. `reads`: it changes nothing.

        Ctrl-C, or whatever else is raised in the waiting thread, cancels the coroutine.
        """
        self._check_caller()
        if timeout is not None:
            check_seconds("timeout", timeout)
        call = WaitedCall(begin)
        try:
            self._add(call, surely=threading.get_ident() == threading.main_thread().ident)
            is_done = call.wait(math.inf if timeout is None else timeout + _GRACE_SECONDS)
        except BaseException:
            self._abandon(call)
            raise
        if not is_done:
            self._abandon(call)
            raise too_late(timeout or 0.0, reads=reads)
        return call.result()

    def run_later(self, begin: Begin[_R]) -> WaitedCall[_R]:
        """Run a coroutine on the loop. Nothing cancels it but the end of the loop."""
        self._check_process()
        call = WaitedCall(begin)
        self._add(call, surely=True)
        return call

    def run_to_end(self, begin: Begin[object]) -> None:
        """As `run`, for what gives something back. It goes on when the waiting thread is
        interrupted.

        Where nobody may wait, as on an event loop, this returns at once. A forked child gives back
        nothing: its parent still has it.
        """
        if self._is_forked:
            return
        call = self.run_later(begin)
        if threading.current_thread() is not self._thread and asyncio._get_running_loop() is None:
            call.wait()
            call.result()

    async def ask(self, begin: Begin[_R], timeout: float | None = None, *, reads: bool = False) -> _R:
        """As `run`, for a caller on another event loop."""
        self._check_process()
        if timeout is not None:
            check_seconds("timeout", timeout)
        loop = asyncio.get_running_loop()
        outbox = self._outboxes.get(loop)
        if outbox is None:
            for old in [each for each in self._outboxes if each.is_closed()]:
                self._outboxes.pop(old, None)
            outbox = self._outboxes[loop] = Outbox(loop)
        call = AwaitedCall(begin, outbox)
        self._add(call)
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

    def _check_process(self) -> None:
        if self._is_forked:
            raise RuntimeError(
                f"{self.name} was started before this process was forked, and its thread stayed in the parent. Start it"
                " in each process: for gunicorn in `post_fork`, or without --preload; for uWSGI in a function with"
                " @postfork"
            )

    def _check_caller(self) -> None:
        """Raise `RuntimeError` where waiting would never end, or stop others."""
        self._check_process()
        if threading.current_thread() is self._thread:
            raise RuntimeError(
                f"{self.name} was called in its own thread, which would wait for itself for ever. A command, a query or"
                " an observer must not call the node"
            )
        if asyncio._get_running_loop() is not None:
            raise RuntimeError(
                f"{self.name} was called on an event loop, which would stand still meanwhile. Use replog.ThreadedNode,"
                " replog.Node or replog.ReplogClient and `await`; or `await asyncio.to_thread(...)` around this call"
            )

    def _add(self, call: Call[Any], *, surely: bool = False) -> None:
        """Hand `call` over.

        `surely`: wake the loop in any case. Ctrl-C may interrupt the main thread between any two
        steps, so nobody may rely on a wake-up of its.
        """
        self._calls.append(call)
        if self._is_over:
            self._refuse_calls()
        elif surely:
            self._wake(self._begin_calls)
        elif not self._is_woken:
            self._is_woken = True
            self._wake(self._begin_calls)

    def _wake(self, function: Callable[..., object], *args: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *args)
        except RuntimeError:  # it was closed a moment ago
            self._refuse_calls()

    def _abandon(self, call: Call[Any]) -> None:
        """Nobody waits for it any more."""
        call.is_abandoned = True
        self._wake(self._cancel, call)

    def _cancel(self, call: Call[Any]) -> None:
        self._begin_calls()  # if whoever added calls was interrupted before it woke the loop
        if call.task is not None:
            call.task.cancel()

    def _begin_calls(self) -> None:
        self._is_woken = False
        calls = self._calls
        if self._is_over:
            self._refuse_calls()
            return
        for _ in range(len(calls)):  # who adds one from here on wakes the loop again
            call = calls.popleft()
            if not call.is_abandoned:
                call.start(self._loop)

    def _refuse_calls(self) -> None:
        with suppress(IndexError):  # others may do the same
            while True:
                self._calls.popleft().fail(self._gone())


def _new_loop() -> asyncio.AbstractEventLoop:
    """uvloop's where it is installed (the extra `speed`), else asyncio's."""
    if find_spec("uvloop") is None:
        return asyncio.new_event_loop()
    import uvloop

    loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return loop


def _close_all() -> None:
    """The program ends, and somebody has left a node or a client open."""
    left = list(_open)
    for each in left:
        each.begin_closing()
    ends = time.monotonic() + _EXIT_SECONDS_MAX
    for each in left:
        each.wait_ended(max(0.0, ends - time.monotonic()))


def _after_fork() -> None:
    global _forks
    _forks += 1
    if _open and "uvloop" in sys.modules:
        atexit.register(_renew_threads_of_uvloop)
    _open.clear()


def _renew_threads_of_uvloop() -> None:
    """At its end a process waits for the threads in which uvloop has looked up addresses.

    A forked child does not have them, and would crash (libuv's `uv__threadpool_cleanup`). Looking
    up an address makes new ones.
    """
    asyncio._set_running_loop(None)  # that of the parent, if it was forked there
    loop = _new_loop()
    loop.run_until_complete(loop.getaddrinfo("localhost", 0))
    loop.close()


# `atexit` alone would be too late: by then a node cannot use its threads any more. What was
# registered last runs first, and `concurrent.futures.thread` ends these threads.
getattr(threading, "_register_atexit", atexit.register)(_close_all)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
