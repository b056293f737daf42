"""S17: the cluster's clock never goes back, and between two entries no more time passes on it than
has really passed.

So nothing expires early. With clocks that run faster than real time, it may be as much faster.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from replog.storage.interface import Write
from replog.testing.properties.base import Property
from replog.testing.properties.ledger import Ledger, NodeRecord
from replog.types import Index, Term, Time

if TYPE_CHECKING:
    from replog.replica.replica import Replica

_ROUNDING_MS = 1.0
"""An entry has the milliseconds that had passed in full."""


class EvenTime(Property):
    name = "S17"
    title = "the cluster's clock never goes back, and is never faster than real time"
    source = "what expires must not do so early: thesis 6.4.1"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._appended: dict[tuple[Index, Term], tuple[Time, float]] = {}
        """Time of each entry, and when it really was."""
        self._upto: Index = 0
        self._time: Time = 0
        """That of the entry at `_upto`."""
        self._ahead_min = math.inf
        """By how much the cluster's clock was ahead of real time where it was least."""

    def on_term_anew(self, term: Term) -> None:
        self._appended = {key: entry for key, entry in self._appended.items() if key[1] != term}

    def on_write(self, record: NodeRecord, replica: Replica, write: Write) -> None:  # noqa: ARG002 - a hook
        # A turn reads the clock once, and may append an announcement after an earlier write.
        now = self.ledger.now_ms() if record.turn_began_ms is None else record.turn_began_ms
        for frames in write.frames:
            terms, origins = dict(frames.terms), {origin.first_index: origin.time for origin in frames.origins}
            term = time = 0
            for index in range(frames.first_index, frames.last_index + 1):
                term, time = terms.get(index, term), origins.get(index, time)
                first = self._appended.setdefault((index, term), (time, now))[0]
                if first != time:
                    self.broken(f"{record.node} has the entry {index} with the time {time}, its leader with {first}")

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:  # noqa: ARG002
        while self._upto < after:
            self._upto += 1
            entry = self._appended.get((self._upto, self.ledger.commitments[self._upto].term))
            if entry is None:
                continue  # it was written before the run began
            time, now = entry
            if time < self._time:
                self.broken(f"the entry at {self._upto} has the time {time}, one before it has {self._time}")
            self._time = time
            ahead = time - now
            if ahead > self._ahead_min + _ROUNDING_MS:
                self.broken(
                    f"at {self._upto} the clock is at {time}: {ahead - self._ahead_min:.3f} ms more have passed on it"
                    " than in reality since some entry before"
                )
            self._ahead_min = min(self._ahead_min, ahead)
