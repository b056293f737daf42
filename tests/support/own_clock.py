"""A clock for asyncio's loop that does not depend on the speed of the machine."""

from __future__ import annotations

import asyncio
from typing import Any

_ITERATION_SECONDS = 1e-6
"""So timers come due also beside a task that never waits."""


def own_the_clock() -> None:
    """From now on work takes no time on the running loop, and a pause is skipped.

    So no slice of time runs out, and a test may count iterations. Not for tests with sockets or
    threads: a deadline would come at once while the loop waits for them.
    """
    loop: Any = asyncio.get_running_loop()
    selector = loop._selector
    now, select = loop.time(), selector.select

    def skip(seconds: float | None) -> Any:
        nonlocal now
        now += (seconds or 0.0) + _ITERATION_SECONDS
        return select(None if seconds is None else 0)

    loop.time, selector.select = lambda: now, skip
