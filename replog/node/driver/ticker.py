"""Converts monotonic time into Raft ticks.

A timer that fires late finds several ticks due. The protocol counts them as one, because this
process was late and not its leader. `now_ticks` counts them all, because a lease must not outlast
real time.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

# uvloop's timers have millisecond resolution and may fire that much early. A shorter delay would
# make the loop spin until the tick is due.
_TIMER_SECONDS_MIN: Final = 0.001


class Ticker:
    """Calls back about every `tick_ms` milliseconds, from `start` to `stop`."""

    def __init__(self, tick_ms: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._seconds = tick_ms / 1000
        self.clock = clock
        self._start = clock()
        self._reported = 0
        self._handle: asyncio.TimerHandle | None = None

    def now_ticks(self) -> int:
        """Ticks of monotonic time since the ticker was made."""
        return int((self.clock() - self._start) / self._seconds)

    def now(self) -> tuple[int, int]:
        """Ticks and milliseconds of monotonic time since the ticker was made."""
        seconds = self.clock() - self._start
        return int(seconds / self._seconds), int(seconds * 1000)

    def start(self, on_tick: Callable[[int], None]) -> None:
        """`on_tick` gets how many ticks are due, at least 1."""
        self._arm(on_tick)

    def stop(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _arm(self, on_tick: Callable[[int], None]) -> None:
        now = self.clock() - self._start
        due = (int(now / self._seconds) + 1) * self._seconds
        self._handle = asyncio.get_running_loop().call_later(
            max(due - now, _TIMER_SECONDS_MIN), partial(self._fire, on_tick)
        )

    def _fire(self, on_tick: Callable[[int], None]) -> None:
        now = self.now_ticks()
        if now > self._reported:
            due, self._reported = now - self._reported, now
            on_tick(due)
        self._arm(on_tick)
