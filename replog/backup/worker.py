"""Runs the blocking calls of a store off the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from threading import Thread
from typing import Any, Self, TypeVar

_T = TypeVar("_T")


class Worker:
    """A thread that runs calls in order. Use it as a context manager.

    Unlike an executor's thread it is never joined, so a hung store cannot delay a shutdown.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()

    def __enter__(self) -> Self:
        Thread(target=self._serve, name="replog-backup", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._calls.put(None)

    def run(self, call: Callable[..., _T], *arguments: Any) -> asyncio.Future[_T]:
        result: Future[_T] = Future()
        self._calls.put((lambda: call(*arguments), result))
        return asyncio.wrap_future(result)

    def _serve(self) -> None:
        while (item := self._calls.get()) is not None:
            call, result = item
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(call())
                except Exception as error:  # noqa: BLE001 - raised in the caller
                    result.set_exception(error)
            del item, call, result  # they may hold megabytes
