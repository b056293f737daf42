"""Deterministic tasks, futures and executors.

A set of tasks is ordered by their hashes, and those of asyncio are addresses in memory. So which of
several tasks is cancelled first would depend on chance that no seed controls. These hash by their
serial number.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Executor
from contextvars import Context
from pathlib import Path
from random import Random
from typing import Any, Final, NoReturn, TypeVar

import replog
from replog.testing.shell.hosts import HOST, Host

_T = TypeVar("_T")
_LIBRARIES: Final = (str(Path(asyncio.__file__).parent), str(Path(replog.__file__).parent))


class VirtualFuture(asyncio.Future[_T]):
    __slots__ = ("number",)

    def __init__(self, loop: asyncio.AbstractEventLoop, number: int) -> None:
        super().__init__(loop=loop)
        self.number = number

    def __hash__(self) -> int:
        return self.number


class VirtualTask(asyncio.Task[_T]):
    __slots__ = ("host", "number")

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, _T] | Generator[Any, None, _T],
        loop: asyncio.AbstractEventLoop,
        number: int,
        *,
        name: str | None,
        context: Context | None,
        **options: Any,
    ) -> None:
        self.number = number  # first: the base class puts the task into a set
        self.host: Host | None = HOST.get() if context is None else context.get(HOST)
        super().__init__(coroutine, loop=loop, name=name or f"task {number}", context=context, **options)

    def __hash__(self) -> int:
        return self.number


def describe(task: asyncio.Task[Any]) -> str:
    """Its name, where it waits, and which line outside of libraries has brought it there."""
    awaited: Any = task.get_coro()
    frame = own = None
    while awaited is not None:
        frame = getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None) or frame
        if frame is not None and not frame.f_code.co_filename.startswith(_LIBRARIES):
            own = frame
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)
    if frame is None:
        return task.get_name()
    return f"{task.get_name()} in {_location(frame)}" + (f", from {_location(own)}" if own not in (None, frame) else "")


def _location(frame: Any) -> str:
    return f"{frame.f_code.co_qualname} ({frame.f_code.co_filename}:{frame.f_lineno})"


def is_step(handle: asyncio.Handle) -> bool:
    """Whether it continues a task."""
    return isinstance(getattr(handle._callback, "__self__", None), asyncio.Task)  # type: ignore[attr-defined]


def owner_of(callback: Any) -> str:
    """The task whose step this is, or the name of the function."""
    owner = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.Task):
        return describe(owner)
    return getattr(callback, "__qualname__", None) or repr(callback)


DELAY_SECONDS_MAX: Final = 0.0005
"""The longest delay before a job starts, and again before its result is delivered."""


class VirtualExecutors:
    """Replaces all executors of a loop, and runs their jobs on the loop's own thread.

    A job runs atomically, at a random time. So races between jobs and the loop are found, but not
    those inside a job.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, random: Random) -> None:
        self._loop, self._random = loop, random
        self._last_start: dict[Executor | None, float] = {}
        """Functions of one executor start in the order in which they were given to it."""

    def submit(
        self, executor: Executor | None, function: Callable[..., _T], arguments: tuple[Any, ...]
    ) -> asyncio.Future[_T]:
        """Raises `RuntimeError` if the executor was shut down."""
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
        return self._random.random() * DELAY_SECONDS_MAX

    def _run(self, future: asyncio.Future[Any], function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        if future.cancelled():
            return
        result, error = None, None
        try:
            result = self._as_thread(HOST.get(), function, arguments)
        except KeyboardInterrupt:
            raise
        except BaseException as raised:  # noqa: BLE001 - the future passes it to the caller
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
    """Shadows a method of the loop while a job runs."""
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
