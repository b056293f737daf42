"""Wakes as many idle workers as there are jobs, for a `Queue` and for a shared consumer."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from typing import Final

OFFER_SECONDS: Final = 0.1
"""The time that woken workers have to take a job before it is offered to others."""


class IdleWorkers:
    """The workers that wait on this node for jobs of one kind, in the order of their arrival.

    Every woken worker proposes a command, so each job wakes only one, to avoid a thundering herd.
    That worker may be gone; a job that is still there a moment later wakes twice as many.
    """

    def __init__(self, ready: Callable[[int], Iterable[Hashable]]) -> None:
        """`ready` identifies up to that many free jobs, each by its number and its attempt."""
        self.waiting: OrderedDict[asyncio.Future[object], None] = OrderedDict()
        self._ready = ready
        self._offers: dict[Hashable, tuple[float, int]] = {}
        """By job: when the offer expires, and how many workers it has woken."""

    def offer(self, now: float) -> bool:
        """Wake workers for ready jobs. Returns whether both workers and jobs remain."""
        waiting = self.waiting
        if not waiting:
            return False
        former, self._offers = self._offers, {}
        for job in self._ready(len(waiting) + len(former)):
            expires, count = former.get(job, (now, 0))
            if expires <= now and waiting:
                expires, count = now + OFFER_SECONDS, 2 * count or 1
                self.wake(count)
            self._offers[job] = expires, count
        return bool(waiting and self._offers)

    def wake(self, count: int) -> None:
        for _ in range(min(count, len(self.waiting))):
            future, _ = self.waiting.popitem(last=False)
            if not future.done():
                future.set_result(True)
