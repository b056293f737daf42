"""Keeps an idle client connected to a member, which tells it of changes of the membership.

Otherwise all the machines that the client knows could be replaced between two of its calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from replog.system import random

_SECONDS_MIN: Final = 0.2
_SECONDS_MAX: Final = 15.0


class Refresh:
    """Calls `refresh` periodically, and with exponential backoff while it returns False."""

    def __init__(self, refresh: Callable[[], bool]) -> None:
        self._refresh = refresh
        self._seconds = _SECONDS_MIN
        self._timer: asyncio.TimerHandle | None = None
        self._due_at = 0.0
        self._is_stopped = False

    def soon(self) -> None:
        """A connection has opened, ended or brought news.

        This keeps the backoff, or clients would evict each other in a loop from a full node.
        """
        self._schedule(self._seconds)

    def reset_backoff(self) -> None:
        self._seconds = _SECONDS_MIN

    def stop(self) -> None:
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _schedule(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        if self._is_stopped or (self._timer is not None and self._due_at <= loop.time() + seconds):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._due_at = loop.time() + random.uniform(seconds / 2, seconds)
        self._timer = loop.call_at(self._due_at, self._run, seconds)

    def _run(self, waited_seconds: float) -> None:
        self._timer = None
        if not self._refresh():
            self._seconds = min(2 * self._seconds, _SECONDS_MAX)
            self._schedule(self._seconds)
            return
        if waited_seconds == _SECONDS_MAX:
            self.reset_backoff()
        self._schedule(_SECONDS_MAX)
