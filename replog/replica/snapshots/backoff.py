"""The exponential backoff between snapshot transfers that fail."""

from __future__ import annotations

from typing import Final

_FIRST_TICKS: Final = 50
_DOUBLINGS_MAX: Final = 5


class Backoff:
    """The first failure is retried at once, since a transfer may only have been overtaken."""

    def __init__(self) -> None:
        self._failures = self._ends_tick = 0

    def failed(self, now_ticks: int) -> None:
        if self._failures:
            self._ends_tick = now_ticks + (_FIRST_TICKS << min(self._failures - 1, _DOUBLINGS_MAX))
        self._failures += 1

    def is_over(self, now_ticks: int) -> bool:
        return now_ticks >= self._ends_tick
