"""Tasks that continue when their caller is cancelled or stops waiting."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final, TypeVar

from replog.net.scheduling import Tasks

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


async def result_of(task: asyncio.Task[_R]) -> _R:
    """Await `task`, which continues if the caller is cancelled."""
    await asyncio.wait([task])
    return task.result()


async def shielded(work: Coroutine[Any, Any, _R]) -> _R:
    """Await `work`, shielded from the caller's cancellation."""
    return await result_of(detached(work))
