"""A clock for event loops with real sockets that leaves out the time in which the process stalled.

Tests shorten timeouts to fractions of a second, and a busy machine can keep a process off the CPU
for longer than that. On this clock such a stall costs at most `STALL_SECONDS_MAX`. Whatever the
code under test does counts in full: waiting for I/O or timers, computing, and `time.sleep`.
"""

from __future__ import annotations

import threading
from time import monotonic, sleep, thread_time

STALL_SECONDS_MAX = 0.001
"""It is small because stalls add up: a busy machine interrupts a process at every system call."""
_WAIT_STEP_SECONDS = 0.01


class StallFreeClock:
    """Replaces the clock of `loop`, which must be running in the calling thread."""

    def __init__(self, loop):
        self._thread = threading.get_ident()
        self._read_at, self._cpu = monotonic(), thread_time()
        self._now = self._read_at
        selector = loop._selector
        self._select = selector.select
        loop.time, selector.select = self.time, self.select

    def time(self, waited=0.0):
        """`waited` is how long the thread has asked to wait since the last call."""
        if threading.get_ident() != self._thread:
            return self._now
        read_at, cpu = monotonic(), thread_time()
        self._now += min(read_at - self._read_at, cpu - self._cpu + waited + STALL_SECONDS_MAX)
        self._read_at, self._cpu = read_at, cpu
        return self._now

    def select(self, seconds):
        """Wait in short steps, since a stall cannot be told from a long wait."""
        ends = self.time() + (float("inf") if seconds is None else seconds)
        step = 0.0  # events that are ready cost no wait, even if the process stalls in this call
        while True:
            events = self._select(step)
            if self.time(step) >= ends or events:
                return events
            step = min(ends - self._now, _WAIT_STEP_SECONDS)

    def sleep(self, seconds):
        """`time.sleep`, with which a test blocks the loop on purpose."""
        if threading.get_ident() != self._thread:
            return sleep(seconds)
        began = self.time()
        sleep(seconds)
        self._now = max(self.time(), began + seconds)
        return None
