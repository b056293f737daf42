"""Runs the functions of `lead`, `work` and `watch` in threads.

The loops themselves are those of `replog.objects.loops`, on the background event loop.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from replog.blocking.lease import Lease
from replog.blocking.wrappers import Wrapper
from replog.errors import LeaseLost
from replog.objects.loops.functions import FunctionFailed, Run, WrongFunction, check_function
from replog.service import on_sigterm

_IS_ASYNC: Final = "is asynchronous; pass a plain `def`, or use `replog.Node` or `replog.ReplogClient`"


class InThreads:
    """A function of a threaded program.

    Its threads last as long as the loop, so they keep their connections to a database. They are
    daemons, since a function that ignores its lease must not keep the process from ending.
    """

    def __init__(self, access: Wrapper, function: Callable[..., Any], parameters: Sequence[str]) -> None:
        check_function(function, parameters)
        if inspect.iscoroutinefunction(function):
            raise WrongFunction(function, _IS_ASYNC)
        self._access = access
        """The loop keeps its node or client from being collected."""
        self._function = function
        self._takes_lease = parameters[-1] == "lease"
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread_count = self._running_count = 0

    def run_loop(self, start_loop: Callable[[InThreads], asyncio.Task[None]]) -> Future[None]:
        """Start a loop with this function. The future has its outcome, and can cancel it."""
        future: Future[None] = Future()

        async def start() -> None:
            task = start_loop(self)
            task.add_done_callback(partial(self._loop_has_ended, future))
            future.add_done_callback(partial(_cancel, task))

        self._access._loop_thread.run(start)
        on_sigterm.set_handler()
        return future

    def _loop_has_ended(self, future: Future[None], task: asyncio.Task[None]) -> None:
        for _ in range(self._thread_count):
            self._calls.put(None)
        with suppress(InvalidStateError):  # the program has cancelled it
            if not task.cancelled() and (error := task.exception()) is not None:
                future.set_exception(error)
            else:
                future.set_result(None)

    def start(self, *arguments: Any) -> Run:
        """See `replog.objects.loops.functions.Function`."""
        if self._running_count == self._thread_count:
            threading.Thread(target=self._serve, name="replog-function", daemon=True).start()
            self._thread_count += 1
        self._running_count += 1
        outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        lease = None
        if self._takes_lease:
            lease = Lease._following(arguments[-1])
            lease._thread = self._access._loop_thread
            arguments = (*arguments[:-1], lease)
        self._calls.put(partial(self._call, arguments, lease, outcome))
        return Run(outcome, lease.lost.set if lease is not None else lambda: None)

    def _serve(self) -> None:
        while (call := self._calls.get()) is not None:
            call()
            del call  # an idle thread keeps no job

    def _call(self, arguments: Sequence[Any], lease: Lease | None, outcome: asyncio.Future[None]) -> None:
        failure: Exception | None = None
        try:
            result = self._function(*arguments)
        except BaseException as error:  # noqa: BLE001 - also `sys.exit`, which would only end this thread
            if isinstance(error, LeaseLost) and lease is not None and not lease:
                failure = error
            else:
                failure = FunctionFailed()
                failure.__cause__ = error
        else:
            if inspect.isawaitable(result):  # as from a lambda, so the work has not been done
                failure = WrongFunction(self._function, _IS_ASYNC)
            elif lease is not None and not lease:  # it may have returned early for that reason
                failure = LeaseLost(lease.name)
        with suppress(RuntimeError):  # the event loop has ended
            outcome.get_loop().call_soon_threadsafe(self._call_has_ended, outcome, failure)

    def _call_has_ended(self, outcome: asyncio.Future[None], failure: Exception | None) -> None:
        self._running_count -= 1
        if failure is None:
            outcome.set_result(None)
        else:
            outcome.set_exception(failure)


def _cancel(task: asyncio.Task[None], future: Future[None]) -> None:
    if future.cancelled():
        with suppress(RuntimeError):  # the event loop has ended
            task.get_loop().call_soon_threadsafe(task.cancel)
