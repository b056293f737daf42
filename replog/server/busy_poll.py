"""Keeps the loop awake between calls that follow each other closely.

To wake a process on a processor that sleeps takes 30 us and more in a virtual machine. A lone read
needs its leader twice, for the request and for the follower's answer. So a leader that keeps
looking at its sockets answers a quarter sooner.

That costs processor time. So it is done only where it would have paid the last time, and never
for long: a slow caller, a long way and an idle node cost nothing.
"""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import Callable


class BusyPoller:
    """Of one event loop."""

    def __init__(self, seconds: float, clock: Callable[[], float] = time.perf_counter) -> None:
        """It stays awake for `seconds` behind a call. `clock`: uvloop's own is too coarse."""
        self._seconds = seconds
        self._clock = clock
        self._until = -math.inf
        self.is_polling = False

    def on_call(self) -> None:
        """A call has come, for which somebody waits alone."""
        now = self._clock()
        if now < self._until and not self.is_polling:
            self.is_polling = True
            asyncio.get_running_loop().call_soon(self._poll)
        self._until = now + self._seconds

    def _poll(self) -> None:
        self.is_polling = self._clock() < self._until
        if self.is_polling:
            os.sched_yield()  # whoever has real work comes first
            asyncio.get_running_loop().call_soon(self._poll)
