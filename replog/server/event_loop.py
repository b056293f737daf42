"""Runs the event loop of `replog serve`, so that no service decides when the process ends."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Coroutine
from typing import Any, Final

from replog.text.loggers import named_logger

logger = named_logger("replog.server")

_CLOSE_SECONDS_MAX: Final = 3.0


def run_to_end(runner: asyncio.Runner, main: Coroutine[Any, Any, int]) -> int:
    """Run `main`. asyncio would end the loop when any task or callback calls `sys.exit`."""
    loop = runner.get_loop()
    task = loop.create_task(main)
    while not task.done():
        try:
            loop.run_until_complete(task)
        except SystemExit:
            if not task.done():
                logger.warning("a task or callback of the application has called sys.exit; ignored", exc_info=True)
    return task.result()


def close(runner: asyncio.Runner, exit_code: int) -> None:
    """Close the loop, or end the process if a task or a thread of the loop does not end."""

    def give_up() -> None:
        logger.warning("exiting although a task or thread of the application still runs after its cancellation")
        logging.shutdown()
        os._exit(exit_code)

    timer = threading.Timer(_CLOSE_SECONDS_MAX, give_up)
    timer.start()
    try:
        runner.close()
    finally:
        timer.cancel()
