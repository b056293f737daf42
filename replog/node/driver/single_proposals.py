"""Detects a single sequential proposer, for which batching only adds latency.

Commands normally wait for the next loop iteration, so that concurrent ones share a turn and its
sync. A caller that awaits each result gains nothing from that; it would only queue behind the
second follower's acknowledgement of its previous command.
"""

from __future__ import annotations

import asyncio
from typing import Final

_IN_A_ROW_MIN: Final = 16
"""After this many unbatched commands in a row, the next is expected to be unbatched too."""


class SingleProposalDetector:
    """Tells the owner when to handle a command inline.

    It allows that at most once per loop iteration, so that the loop always makes progress.
    """

    def __init__(self) -> None:
        self._call_soon = asyncio.get_running_loop().call_soon
        self._in_a_row = 0
        self._was_taken = False
        """A command was handled inline in this loop iteration."""

    def count(self, taken: int, waiting: int) -> None:
        """Record a turn that took `taken` commands or groups while `waiting` were in flight."""
        self._in_a_row = self._in_a_row + 1 if taken == 1 and not waiting else 0

    def expects_no_other(self) -> bool:
        """Whether to handle the command that has just arrived inline."""
        if self._in_a_row < _IN_A_ROW_MIN:
            return False
        if self._was_taken:
            self._in_a_row = 0  # there are concurrent commands after all
            return False
        self._was_taken = True
        self._call_soon(self._resume)
        return True

    def _resume(self) -> None:
        self._was_taken = False
