"""How much one turn may take in, so that its write and sync stay short beside a heartbeat.

A turn is one write and one sync, and nothing else reaches the disk meanwhile. A quick disk may take
large turns, which cost least per entry. A slow one would hold up everything. So the limit follows
the measured time: down at once, and up again step by step.

Small turns change nothing. Their time is mostly the fixed cost of a sync.
"""

from __future__ import annotations

from typing import Final

TURN_BYTES_MIN: Final = 64 * 1024
"""Below this, a turn's time says only what a sync costs."""


class TurnSize:
    """Invariant: min(TURN_BYTES_MIN, bytes_max) <= `bytes` <= bytes_max."""

    def __init__(self, bytes_max: int, target_seconds: float) -> None:
        """`target_seconds`: a turn's write and sync should take no longer."""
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
