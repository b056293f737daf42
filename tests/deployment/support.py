"""Waiting for real processes."""

from __future__ import annotations

import asyncio
import inspect

SECONDS_MAX = 120


async def eventually(condition):
    """The first true value of `condition()`, which may be a coroutine function."""
    async with asyncio.timeout(SECONDS_MAX):
        while True:
            value = condition()
            if value := (await value if inspect.isawaitable(value) else value):
                return value
            await asyncio.sleep(0.1)
