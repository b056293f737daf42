"""Busy-polling of the event loop between closely spaced requests.

Waking a sleeping CPU takes 30 us or more in a virtual machine, and an unbatched read wakes the
leader twice: for the request and for the follower's response. Polling cuts its latency by a
quarter.

Polling costs CPU time, so it starts only if the last request arrived within the window, and stops
when the window passes. Slow clients, distant clients and idle nodes never trigger it.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable

from replog.system import platform


class BusyPoller:
    """Keeps one event loop awake while requests arrive in quick succession."""

    def __init__(self, seconds: float, clock: Callable[[], float] = time.perf_counter) -> None:
        """Poll for `seconds` after a request. Uses `clock`, since uvloop's is too coarse."""
        self._seconds = seconds
        self._clock = clock
        self._until = -math.inf
        self.is_polling = False

    def on_call(self) -> None:
        """Record the arrival of an unbatched request."""
        now = self._clock()
        if now < self._until and not self.is_polling:
            self._start()
        self._until = now + self._seconds

    def _start(self) -> None:
        self.is_polling = True
        asyncio.get_running_loop().call_soon(self._poll)

    def _poll(self) -> None:
        self.is_polling = self._clock() < self._until
        if self.is_polling:
            platform.yield_processor()  # let runnable processes go first
            asyncio.get_running_loop().call_soon(self._poll)
