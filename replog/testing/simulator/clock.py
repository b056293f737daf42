"""The simulator's view of the virtual event loop: a clock in microseconds, and scheduled actions.

Nodes run on the same loop as ordinary asyncio code. Actions belong to no node, so they run even if
the node that scheduled them has crashed or is paused.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from threading import get_ident
from typing import Any, Final, TypeVar, TypeVarTuple, cast

from replog.security import audit
from replog.testing.disks.virtual import PowerCut
from replog.testing.shell.loop import START_SECONDS, VirtualLoop
from replog.testing.shell.running import Steps
from replog.text.loggers import named_logger

MILLISECOND: Final = 1_000
SECOND: Final = 1_000_000

_LOGGERS: Final = (audit.logger, *(named_logger(f"replog{part}") for part in ("", ".net", ".node", ".transport")))

_T = TypeVar("_T")
_Ts = TypeVarTuple("_Ts")


class _RunEnded(BaseException):
    """Unwinds the tasks that are left at the end of a run."""


def _unwind(coroutine: Coroutine[Any, Any, Any]) -> None:
    """End `coroutine`. Unlike its `close`, this allows for cleanup code that awaits something."""
    with suppress(_RunEnded, StopIteration):
        while inspect.getcoroutinestate(coroutine) != inspect.CORO_CLOSED:
            coroutine.throw(_RunEnded())


class VirtualClock:
    """Schedules actions on a `VirtualLoop`, and can drive it from synchronous code."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.loop = loop
        self._steps = Steps(loop, keeps_date=False)
        self._context = Context()
        self._error: BaseException | None = None

    @property
    def now_us(self) -> int:
        return round((self.loop.time() - START_SECONDS) * SECOND)

    @property
    def events(self) -> int:
        """The number of callbacks that have run."""
        return self.loop.callbacks

    def after(self, delay_us: int, action: Callable[[*_Ts], object], *arguments: *_Ts) -> None:
        """Call ``action(*arguments)`` after `delay_us`."""
        self.loop.call_at(self.loop.time() + delay_us / SECOND, action, *arguments, context=self._context)

    def at(self, time_us: int, action: Callable[[*_Ts], object], *arguments: *_Ts) -> None:
        self.loop.call_at(START_SECONDS + time_us / SECOND, action, *arguments, context=self._context)

    def spawn(self, work: Coroutine[Any, Any, _T]) -> asyncio.Task[_T]:
        """Run `work` outside all nodes. Its exception ends the run."""
        task = self.loop.create_task(work, context=self._context)
        task.add_done_callback(asyncio.Task.result, context=self._context)
        return task

    def pause(self, name: str, duration_us: int) -> None:
        """Freeze the process on a host, as SIGSTOP does."""
        host = self.loop.network.host(name)
        self.loop.pause(name)
        self.after(duration_us, lambda: None if host.crashed else self.loop.resume(name))

    def run_until(self, time_us: int) -> None:
        """Run the loop up to `time_us`. Raises the first exception of a callback, or of `abort`."""
        if self._error is None:
            self.loop.set_exception_handler(self._on_exception)
            self.at(time_us, self.loop.stop)
            with self.entered(None), self._steps.repeatable(), self._steps.virtual_date():
                self.loop.run_forever()
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        """Release all tasks, including those of crashed nodes. The loop cannot run again."""
        with self.entered(self.loop):
            for task in asyncio.all_tasks(self.loop):
                _unwind(cast("Coroutine[Any, Any, Any]", task.get_coro()))

    def abort(self, error: BaseException) -> None:
        """End the run with `error`. For errors that the code under test would catch."""
        if self._error is None:
            self._error = error
        self.loop.stop()

    @contextmanager
    def aborting(self, kind: type[BaseException]) -> Iterator[None]:
        """An error of this kind ends the run, even if a caller catches it."""
        try:
            yield
        except kind as error:
            self.abort(error)
            raise

    @contextmanager
    def entered(self, loop: asyncio.AbstractEventLoop | None) -> Iterator[None]:
        """Make `loop` the running loop in place of the caller's, and mute the nodes' log."""
        outer, thread = asyncio._get_running_loop(), get_ident()

        def is_foreign(_: logging.LogRecord) -> bool:
            return get_ident() != thread

        for logger in _LOGGERS:
            logger.filters.insert(0, is_foreign)  # ahead of the rate limit, which real nodes share
        asyncio._set_running_loop(loop)
        try:
            yield
        finally:
            asyncio._set_running_loop(outer)
            for logger in _LOGGERS:
                logger.removeFilter(is_foreign)

    def _on_exception(self, _: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        # Other reports come from the garbage collector, which no seed controls.
        if context.keys() & {"handle", "protocol"} and not isinstance(context["exception"], PowerCut):
            self.abort(context["exception"])
