"""Wakes the workers that wait at this node for jobs of one queue.

Every woken worker proposes a `get`, so each job wakes only one, to avoid a thundering herd. That
worker may be gone; a job that is still there a moment later wakes twice as many.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Any, Final

from replog.objects.recipes.queue import Queue

OFFER_SECONDS: Final = 0.1
"""The time that woken workers have to take a job before it is offered to others."""


class IdleWorkers:
    """Workers are woken in the order of their arrival."""

    def __init__(self, queue: Queue[Any]) -> None:
        self.waiting: OrderedDict[asyncio.Future[object], None] = OrderedDict()
        self._queue = queue
        self._offers: dict[tuple[int, int], tuple[float, int]] = {}
        """By job number and attempt: when the offer expires, and how many workers it has woken."""

    def offer(self, now: float) -> bool:
        """Wake workers for ready jobs. Returns whether both workers and jobs remain."""
        waiting, queue = self.waiting, self._queue
        if not waiting:
            return False
        former, self._offers = self._offers, {}
        for _, number in queue.ready[: len(waiting) + len(former)]:
            job = number, queue.jobs[number].attempt
            expires, count = former.get(job, (now, 0))
            if expires <= now and waiting:
                expires, count = now + OFFER_SECONDS, 2 * count or 1
                self._wake(count)
            self._offers[job] = expires, count
        return bool(waiting and self._offers)

    def _wake(self, count: int) -> None:
        for _ in range(min(count, len(self.waiting))):
            future, _ = self.waiting.popitem(last=False)
            if not future.done():
                future.set_result(True)
