"""The error for commands whose leader was lost before they were applied."""

from __future__ import annotations

from collections.abc import Sequence

from replog.errors import OutcomeUnknown
from replog.replica.effects import Waiter
from replog.types import Numbers


class Interrupted(OutcomeUnknown):
    """Leadership was lost before these commands were applied locally.

    They have sequence numbers, so they can safely be proposed again.
    """

    def __init__(self, reason: str, numbers: Numbers, waiters: Sequence[Waiter]) -> None:
        super().__init__(f"{reason}; it may yet be committed")
        self._numbers = numbers
        self._waiters = waiters
        self._positions: dict[int, int] = {}

    def numbers_of(self, waiter: Waiter) -> Numbers:
        """The sequence numbers of `waiter`'s commands, or empty ones without a session."""
        if not self._positions:
            self._positions = {id(each): position for position, each in enumerate(self._waiters)}
        session, first, *_ = self._numbers
        return Numbers(session, first + self._positions[id(waiter)]) if session else Numbers()
