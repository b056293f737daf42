"""Whether a command that has just come is likely to stay alone.

Most commands wait for the loop's next iteration, so that those that come together share a turn and
its sync. One caller that proposes, waits for the result and proposes again gains nothing by that.
It would only wait behind the second follower's answer to the command before.
"""

from __future__ import annotations

import asyncio
from typing import Final

_IN_A_ROW_MIN: Final = 16
"""After so many that were alone, the next one is not expected to have company."""


class SingleProposalDetector:
    """The owner asks `expects_no_other` before it takes a command at once.

    That is at most once in an iteration of the loop, so that the loop always goes on.
    """

    def __init__(self) -> None:
        self._call_soon = asyncio.get_running_loop().call_soon
        self._in_a_row = 0
        self._was_taken = False
        """One was taken at once in this iteration of the loop."""

    def count(self, taken: int, waiting: int) -> None:
        """A turn has `taken` commands, or groups of them, while `waiting` had no result yet."""
        self._in_a_row = self._in_a_row + 1 if taken == 1 and not waiting else 0

    def expects_no_other(self) -> bool:
        """Whether to take the command that has just come at once."""
        if self._in_a_row < _IN_A_ROW_MIN:
            return False
        if self._was_taken:
            self._in_a_row = 0  # the one before had company after all
            return False
        self._was_taken = True
        self._call_soon(self._go_on)
        return True

    def _go_on(self) -> None:
        self._was_taken = False
