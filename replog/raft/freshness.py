"""Bounds the staleness of a node's state: the latest local time at which it was up to date.

A single heartbeat proves little, since it may be delayed or come from a deposed leader, and clocks
of different machines are never compared. So a follower puts its own time in each reply, and the
leader echoes it in the next round::

    follower   replies at 7 ---.                             .---> knows: at time 7 nothing
    leader                      '--> round 5 carries the 7,  |     after 40 was committed
                                     and commit index 40     |
                                     a quorum replies -----> round 6 says: round 5 is confirmed

A quorum replied to round 5, so the leader was still the leader when it sent that round, at follower
time 7 or later. If it has committed in its own term, its commit index was the latest. This is the
ReadIndex argument for a read that began at time 7. A leader uses its own rounds in the same way.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replog.types import Index, Term

ROUNDS_MAX: Final = 1024
"""The maximum number of tracked rounds. New ones are skipped until the state catches up."""


class Freshness:
    """Invariant: numbers and ticks ascend in `rounds`."""

    __slots__ = ("confirmed_round", "index", "rounds", "term", "tick")

    def __init__(self) -> None:
        self.term: Term = 0
        """The term of these rounds."""
        self.rounds: deque[tuple[int, int, Index]] = deque()
        """(number, tick, commit index) of the rounds that are unconfirmed or unapplied.

        Each was sent at that local tick or later.
        """
        self.confirmed_round = 0
        """The latest round that a quorum has acknowledged."""
        self.tick: int | None = None
        self.index: Index = 0
        """A state that has applied `index` holds everything that was committed at `tick`."""

    def begun(self, term: Term, number: int, tick: int, committed_index: Index) -> None:
        """Record that round `number` of `term` was sent at `tick` or later."""
        if term != self.term:
            self.term = term
            self.confirmed_round = 0
            self.rounds.clear()
        rounds = self.rounds
        if rounds:
            is_news = number > rounds[-1][0] and tick > rounds[-1][1] and len(rounds) < ROUNDS_MAX
        else:
            is_news = self.tick is None or tick > self.tick
        if is_news:
            rounds.append((number, tick, committed_index))

    def confirmed(self, term: Term, number: int) -> None:
        """A quorum has answered round `number` of `term`."""
        if term == self.term and number > self.confirmed_round:
            self.confirmed_round = number

    def at(self, applied_index: Index) -> int | None:
        """The latest tick at which a state at `applied_index` is known to have been up to date."""
        rounds = self.rounds
        while rounds and rounds[0][0] <= self.confirmed_round and rounds[0][2] <= applied_index:
            _, self.tick, self.index = rounds.popleft()
        return self.tick if self.index <= applied_index else None
