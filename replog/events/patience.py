"""How long a worker keeps a claim under cluster version 15, where a late commit can be refused.

From version 16 on, the first commit of a record wins, so every claim lasts `ttl`. Before that, a
job that outlasts its claim loses the record to another worker, which is just as slow, until the
record is a dead letter. The worker therefore waits longer for a job that may be slow.
"""

from __future__ import annotations

import math
from typing import Final

_FACTOR: Final = 10
_STEPS_MAX: Final = 4
_MEMORY: Final = 10
"""A late commit lengthens the claims for this multiple of their new length."""


class Patience:
    def __init__(self, ttl: float) -> None:
        self._ttl = ttl
        self._loop_ticket, self._loop_seconds = 0, ttl
        """The record of the loop's body, until the loop asks for the next one."""
        self._slow_seconds, self._slow_until = 0.0, -math.inf

    def seconds(self, ticket: int, now: float) -> float:
        """Return how long the claim with this ticket lasts without a renewal."""
        own = self._loop_seconds if ticket == self._loop_ticket else self._ttl
        return max(own, self._slow_seconds) if now < self._slow_until else own

    def enter_loop(self, ticket: int, failures: int) -> None:
        """The loop's body may be slow or hung. Each failed attempt gives it ten times as long."""
        self._loop_ticket, self._loop_seconds = ticket, self._ttl * _FACTOR ** min(failures, _STEPS_MAX)

    def leave_loop(self) -> None:
        self._loop_ticket = 0

    def note_answer(self, seconds: float, now: float, *, is_late: bool) -> None:
        """Note how long a job took. If its claim had expired, the next ones get twice that time."""
        if seconds <= self._ttl:
            return
        is_slow = now < self._slow_until
        if is_late:
            self._slow_seconds = max(2 * seconds, self._slow_seconds if is_slow else 0.0)
        if is_late or is_slow:
            self._slow_until = now + _MEMORY * self._slow_seconds
