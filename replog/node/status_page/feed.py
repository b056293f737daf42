"""Streams samples to open status pages as Server-Sent Events.

One task takes a sample per second for all watchers, and ends with the last of them. A slow client
misses samples, as only the latest is kept.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from replog.errors import Busy
from replog.text.loggers import named_logger

logger = named_logger("replog")

SAMPLE_SECONDS: Final = 1.0
WATCHERS_MAX: Final = 64
WATCH_SECONDS_MAX: Final = 600.0
"""The page then reconnects. This frees the slot of a browser that vanished."""
_NOTHING: Final = b""
"""No sample has been taken yet."""
_STOPPING: Final = b"event: stopping\ndata:\n\n"


class SampleFeed:
    """`sample` returns one event's text on one line. `rest` is called when no watcher is left."""

    def __init__(self, sample: Callable[[], Awaitable[str]], rest: Callable[[], None]) -> None:
        self._sample = sample
        self._rest = rest
        self.watchers = 0
        self._newest = _NOTHING
        self._renewed = asyncio.Event()
        """Set when `_newest` is replaced, and then replaced itself."""
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def watch(self) -> AsyncGenerator[bytes, None]:
        """The events from now on. Raises `Busy`."""
        if self.watchers >= WATCHERS_MAX:
            raise Busy("open status pages", self.watchers, WATCHERS_MAX)
        return self._events()

    def close(self) -> None:
        """Tell every page that the node is stopping, and end its stream."""
        self._is_closed = True
        if self._task is not None:
            self._task.cancel()
        self._renew(_STOPPING)

    async def _events(self) -> AsyncGenerator[bytes, None]:
        loop = asyncio.get_running_loop()
        until, seen = loop.time() + WATCH_SECONDS_MAX, _NOTHING
        self.watchers += 1
        if self._task is None and not self._is_closed:
            self._task = loop.create_task(self._make_samples(), name="replog-status-page")
        try:
            while loop.time() < until:
                while self._newest is seen:
                    if self._is_closed:
                        return
                    await self._renewed.wait()
                seen = self._newest
                yield seen
        finally:
            self.watchers -= 1
            if not self.watchers and self._task is not None:
                self._task.cancel()
                self._task = None
                self._newest = _NOTHING
                self._rest()

    async def _make_samples(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            due = loop.time() + SAMPLE_SECONDS
            try:
                self._renew(f"data: {await self._sample()}\n\n".encode())
            except Exception:
                logger.exception("internal error while sampling for the status page")
            await asyncio.sleep(due - loop.time())

    def _renew(self, event: bytes) -> None:
        self._newest = event
        renewed, self._renewed = self._renewed, asyncio.Event()
        renewed.set()
