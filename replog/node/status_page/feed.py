"""Samples for whoever has the page open, as Server-Sent Events (HTML standard, section 9.2).

One task makes a sample a second, once for all. It ends with the last watcher. A client that reads
slowly misses samples: nothing is kept for it but the newest.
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
"""Then the page connects anew. So a browser that is gone without a word gives its place back."""
_NOTHING: Final = b""
"""There was no sample since somebody began to watch."""
_STOPPING: Final = b"event: stopping\ndata:\n\n"


class Feed:
    """`sample` makes the text of one event, without line breaks. `rest` is called when nobody
    watches any more.
    """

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
        """Tell every page that the node stops, and end its stream."""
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
