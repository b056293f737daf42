"""Closes the event loop of `replog serve`, even if a task ignores its cancellation."""

from __future__ import annotations

import asyncio
import gc
from typing import Final

from replog.text.loggers import named_logger

logger = named_logger("replog.server")

_CLOSE_SECONDS_MAX: Final = 10.0


def close(runner: asyncio.Runner) -> None:
    loop = runner.get_loop()
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            if not task.cancelling():  # a second cancellation would interrupt its clean-up
                task.cancel()
        _, tasks = loop.run_until_complete(asyncio.wait(tasks, timeout=_CLOSE_SECONDS_MAX))
    if not tasks:
        runner.close()
        return
    logger.warning("exiting although a task of the application still runs after its cancellation")
    # Finalizing a coroutine that swallows every exception would never end. Python does not
    # finalize a frozen cycle, and it still joins threads and runs `atexit` functions.
    cycle: list[object] = [tasks]
    cycle.append(cycle)
    gc.freeze()
