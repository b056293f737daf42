"""What a program gives to threads, run on the loop's own thread.

A function runs whole, at a time that is drawn; others run before and after it, but never meanwhile.
So races inside of a function are not found, and those between functions and the loop are.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextvars import Context
from random import Random
from typing import Any, Final, NoReturn, TypeVar

from replog.testing.shell.hosts import HOST, Host

_T = TypeVar("_T")
DELAY_SECONDS_MAX: Final = 0.0005
"""Until a function starts, and until the loop hears that it has ended: up to so much each."""


class VirtualExecutors:
    """Stands for all executors of a loop, the default one included."""

    def __init__(self, loop: asyncio.AbstractEventLoop, random: Random) -> None:
        self.delay_seconds_max = DELAY_SECONDS_MAX
        self._loop, self._random = loop, random
        self._last_start: dict[Executor | None, float] = {}
        """Functions of one executor start in the order in which they were given to it."""

    def submit(
        self, executor: Executor | None, function: Callable[..., _T], arguments: tuple[Any, ...]
    ) -> asyncio.Future[_T]:
        """The future of the result.

        Raises `RuntimeError` if the executor was shut down.
        """
        if getattr(executor, "_shutdown", False):
            raise RuntimeError("cannot schedule new futures after shutdown")
        future: asyncio.Future[_T] = self._loop.create_future()
        host = HOST.get()
        if host is not None and host.job_seconds is not None:
            start = self._loop.time() + host.job_seconds(executor)
        else:
            earliest = max(self._loop.time(), self._last_start.get(executor, 0.0))
            start = self._last_start[executor] = earliest + self._delay()
        self._loop.call_at(start, self._run, future, function, arguments)
        return future

    def _delay(self) -> float:
        return self._random.random() * self.delay_seconds_max

    def _run(self, future: asyncio.Future[Any], function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        if future.cancelled():
            return
        result, error = None, None
        try:
            result = self._as_thread(HOST.get(), function, arguments)
        except KeyboardInterrupt:
            raise
        except BaseException as raised:  # noqa: BLE001 - it belongs to whoever waits for the result
            error = raised
        self._loop.call_later(self._delay(), _settle, future, result, error)

    def _as_thread(self, host: Host | None, function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        """In a thread there is no running loop, and no context of the caller."""
        context = Context()
        context.run(HOST.set, host)
        loop = self._loop
        methods = vars(loop)
        methods["call_soon"] = methods["call_at"] = _refuse
        asyncio._set_running_loop(None)
        try:
            return context.run(function, *arguments)
        finally:
            asyncio._set_running_loop(loop)
            del methods["call_soon"], methods["call_at"]


def _refuse(*_: Any, **__: Any) -> NoReturn:
    """Found by every caller before the loop's own method, while a function runs."""
    raise RuntimeError("a thread may call only call_soon_threadsafe of the event loop")


def _settle(future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
    if future.cancelled():
        return
    if isinstance(error, StopIteration):
        error = RuntimeError(f"a function in a thread raised {error!r}")
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)
