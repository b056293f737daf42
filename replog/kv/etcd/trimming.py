"""Returns freed memory to the kernel before a large response is refused for lack of it."""

from __future__ import annotations

import asyncio
from typing import Final

from replog.net.scheduling import Tasks
from replog.system.memory import trim_heap

_REST_FACTOR: Final = 9
"""A trim walks the heap and holds up other allocations, so trims get a tenth of the time."""


class HeapTrimmer:
    """Callers share the next trim, which runs in a thread.

    They wait for it instead of skipping it, since clients do not retry the refusal.
    """

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._next: asyncio.Task[None] | None = None
        self._rests_until = 0.0

    async def trim(self) -> None:
        if self._next is None or self._next.done():
            self._next = self._tasks.start(self._trim_after_rest())
        await asyncio.shield(self._next)

    async def _trim_after_rest(self) -> None:
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(self._rests_until - clock())
        began = clock()
        await asyncio.to_thread(trim_heap)
        self._rests_until = clock() + _REST_FACTOR * (clock() - began)
