"""How many uncommitted records a worker may hold.

The window only spreads a backlog over the workers. It never decides whether a record is delivered
again or is given up.
"""

from __future__ import annotations

from typing import Final

SIZE_MIN: Final = 64
_STALL_SECONDS_PER_RECORD: Final = 1 / 256
"""A small window doubles soon, since little is lost if the records only wait in a queue."""
_STALL_SECONDS_MAX: Final = 1.0
_CLOCK_SECONDS: Final = 0.001
"""A timer may fire this early."""


class Window:
    """The program's `max_in_flight`, or else a size that grows with the program's needs."""

    def __init__(self, ttl: float, max_in_flight: int | None) -> None:
        self.size, self.is_fixed = max_in_flight or SIZE_MIN, max_in_flight is not None
        self._ttl = ttl
        self._stalled_since: float | None = None
        """When the worker was first full after its latest commit, retry or widening."""

    def note_answer(self, rank: int, seconds: float) -> None:
        """The program has taken `seconds` for a record that was one of `rank` on its delivery."""
        self._stalled_since = None
        if seconds < self._ttl and not self.is_fixed:
            self.size = max(self.size, 2 * rank)

    @property
    def stall_seconds(self) -> float:
        """How long a full window waits for an answer before it doubles.

        A large pool, or a loop that collects a batch or skips records, commits nothing meanwhile.
        """
        return min(self.size * _STALL_SECONDS_PER_RECORD, self._ttl / 4, _STALL_SECONDS_MAX)

    def widen_if_stalled(self, now: float) -> float:
        """Return the seconds until the full window doubles, or 0 if it has doubled now."""
        if self._stalled_since is None:
            self._stalled_since = now
        if (left := self._stalled_since + self.stall_seconds - now) > _CLOCK_SECONDS:
            return left
        self.size, self._stalled_since = 2 * self.size, None
        return 0.0
