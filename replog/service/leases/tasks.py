"""Tasks that continue when their caller is cancelled or stops waiting."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from replog.net.scheduling import Tasks
from replog.net.transports import wake

_R = TypeVar("_R")
PAUSE_SECONDS: Final = 0.5
"""The delay between attempts while no leader responds."""
LEAVE_SECONDS: Final = 1.0
"""How long a caller waits for its release, which then continues in the background."""
in_background: Final = Tasks().start


def detached(work: Coroutine[Any, Any, _R]) -> asyncio.Task[_R]:
    """Start `work` for a caller that may stop waiting, in which case its error is dropped."""
    task = in_background(work)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task


async def until_done(task: asyncio.Task[Any], seconds: float | None = None) -> None:
    """Like `asyncio.wait` for one task, which needs no set and no counter."""
    loop = task.get_loop()
    woken = loop.create_future()
    task.add_done_callback(end := lambda *_: wake(woken))
    timer = None if seconds is None else loop.call_later(seconds, end)
    try:
        await woken
    finally:
        task.remove_done_callback(end)
        if timer is not None:
            timer.cancel()


async def result_of(task: asyncio.Task[_R]) -> _R:
    """Await `task`, which continues if the caller is cancelled."""
    await until_done(task)
    return task.result()


async def shielded(work: Coroutine[Any, Any, _R]) -> _R:
    """Await `work`, shielded from the caller's cancellation."""
    return await result_of(detached(work))
