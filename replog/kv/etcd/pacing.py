"""`ForwardPacing`: lets a busy follower forward fewer and fuller batches of puts.

A batch costs every node much more than a put does. So while a follower has several puts in flight,
the next ones wait for their results. On a long link or a slow disk that would add a whole round to
their latency, so they wait only if a batch of the current term has shown that a round is short.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from replog.types import Term

BUSY_PUTS: Final = 3
SHORT_ROUND_SECONDS: Final = 0.02
"""A round has two round trips. Busy nodes on one link may need half of this for their own work."""
_WAIT_SECONDS_MAX: Final = 0.02


class ForwardPacing:
    def __init__(self, send: Callable[[], None]) -> None:
        """`send` forwards the puts that are waiting."""
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._in_flight = 0
        self._term: Term = 0
        self._shortest_seconds = math.inf
        """The duration of the quickest batch in `_term`."""
        self._timer: asyncio.TimerHandle | None = None

    def holds(self, term: Term) -> bool:
        """Whether the waiting puts must go on waiting. If so, `send` is called for them later."""
        if self._in_flight < BUSY_PUTS or term != self._term or self._shortest_seconds > SHORT_ROUND_SECONDS:
            return False
        self._timer = self._loop.call_later(_WAIT_SECONDS_MAX, self._release)
        return True

    def began(self, puts: int) -> None:
        self._in_flight += puts

    def ended(self, puts: int) -> None:
        self._in_flight -= puts
        if self._timer is not None and self._in_flight < BUSY_PUTS:
            self._timer.cancel()
            self._timer = self._loop.call_later(0, self._release)

    def succeeded(self, term: Term, seconds: float) -> None:
        self._shortest_seconds = min(seconds, self._shortest_seconds if term == self._term else math.inf)
        self._term = term

    def _release(self) -> None:
        self._timer = None
        self._send()
