"""An adaptive limit on a turn's write, which keeps it short relative to the heartbeat interval.

Large batches have the lowest cost per entry, but on a slow disk they would stall everything else.
So the limit follows the measured latency: it drops immediately, and recovers gradually. Small
writes are ignored, since their latency is mostly the fixed cost of an fsync.
"""

from __future__ import annotations

from typing import Final

TURN_BYTES_MIN: Final = 64 * 1024
"""Below this, latency reflects only the fixed cost of an fsync."""


class TurnSize:
    """Invariant: min(TURN_BYTES_MIN, bytes_max) <= `bytes` <= bytes_max."""

    def __init__(self, bytes_max: int, target_seconds: float) -> None:
        """`target_seconds` is the target latency of a turn's write and sync."""
        self.bytes = bytes_max
        self._bytes_max = bytes_max
        self._bytes_min = min(TURN_BYTES_MIN, bytes_max)
        self._target_seconds = target_seconds

    def measured(self, size_bytes: int, seconds: float) -> None:
        """A turn of `size_bytes` was durable after `seconds`."""
        if size_bytes < self._bytes_min:
            return
        if seconds > self._target_seconds:
            self.bytes = max(self._bytes_min, min(self.bytes, size_bytes) // 2)
        elif self.bytes < self._bytes_max and size_bytes * 2 >= self.bytes and seconds < self._target_seconds / 4:
            self.bytes = min(self._bytes_max, self.bytes * 2)
