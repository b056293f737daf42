"""Ends a runaway command at the same point on every node, by counting SQLite's steps.

SQLite reports steps in ticks, and a cached statement carries its remainder over to its next use.
So the count of an ordinary run depends on the node's cache, by less than `_ERROR_MAX`. Only a count
that is further than that from the limit decides. Otherwise the command runs again, *exactly*: with
no cached statements.

Nothing physical is counted, such as pages or temporary files, because it differs between nodes.
These numbers decide results, so they are rules of cluster version 6.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from operator import length_hint
from typing import Final

TICK_STEPS: Final = 100_000
FINE_TICK_STEPS: Final = 1000
"""After `DISTINCT_STATEMENTS` in one command, since each new one hides up to a tick."""
DISTINCT_STATEMENTS: Final = 256
CACHED_STATEMENTS: Final = 512
STEPS_MAX: Final = 250_000_000
STEPS_PER_ROW: Final = 250
"""Added to the limit for each row in the database, so that a migration of any size fits."""
STATEMENT_STEPS: Final = 100
"""Charged for each statement, which ends a loop of short ones."""
BYTES_PER_STEP: Final = 16
"""The charge for parameters and `randomblob`, which ends a loop of large inserts."""
RESULT_BYTES_MAX: Final = 1 << 30
_ERROR_MAX: Final = (CACHED_STATEMENTS + 100) * TICK_STEPS
"""A tick for each cached statement, including those of virtual tables."""


def parameter_steps(parameters: object) -> int:
    """A character of text counts as a byte. `sqlite3` validates the parameters later."""
    if isinstance(parameters, (tuple, list)):
        return sum(map(length_hint, parameters)) // BYTES_PER_STEP
    return parameter_steps([*parameters.values()]) if isinstance(parameters, dict) else 0


@dataclass(slots=True)
class Budget:
    """For one run of one command."""

    allowed: float = math.inf
    rows: int | None = None
    """The rows in the database before the command. They are counted only for an exact run."""
    steps: int = 0
    drift: int = 0
    """Adds to `_ERROR_MAX`: a trial that is not charged still moves its statement's remainder."""

    @property
    def is_limited(self) -> bool:
        return self.allowed != math.inf

    @property
    def is_exact(self) -> bool:
        return self.rows is not None

    def limit(self, rows: int) -> float:
        return self.allowed + STEPS_PER_ROW * rows

    @property
    def must_stop(self) -> bool:
        """An ordinary run continues far enough that a small database needs no exact one."""
        return self.steps > (self.allowed + 1.25 * _ERROR_MAX if self.rows is None else self.limit(self.rows))

    @property
    def is_kept(self) -> bool:
        """Whether the command is within its limit on every node."""
        return self.steps <= (self.allowed - _ERROR_MAX - self.drift if self.rows is None else self.limit(self.rows))

    def is_exceeded(self, rows: int) -> bool:
        """Whether the command is beyond its limit on every node."""
        return self.steps > self.limit(rows) + (0 if self.is_exact else _ERROR_MAX + self.drift)
