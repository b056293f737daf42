"""Computes digests of the state in steps, and limits their cost to a share of the node's time.

Nodes must digest at the same indexes without agreeing on them first. Cluster time is divided into
periods, and a boundary has *level* n if it is a multiple of 2**n periods. A node whose digest is
slow uses only the boundaries from some level up, which all faster nodes use too.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from math import ceil, log2
from typing import Final, NamedTuple

from replog.replica.application import Application
from replog.replica.sessions.tally import PERIOD_BITS
from replog.statemachine.digests import Digest
from replog.types import Index, Time

_PERIOD_SECONDS: Final = (1 << PERIOD_BITS) / 1000
_SHARE: Final = 0.02
_URGENCY: Final = 10
"""The share is this many times larger while a node waits for a digest before it serves."""
_SAVED_SECONDS: Final = 2.0
"""For how long an unused share is saved up, and how far it may be overdrawn."""
_STEP_SECONDS: Final = 0.002
_URGENT_STEP_SECONDS: Final = 0.02


def boundary(before: Time, after: Time) -> tuple[int, int]:
    """The highest level between two times, and that boundary's number among those of its level."""
    bits = (before ^ after).bit_length()
    return bits - 1 - PERIOD_BITS, after >> bits


def interval_between(cost: float) -> float:
    """Return the interval in seconds at which a node can afford a digest of `cost` seconds."""
    return _PERIOD_SECONDS * 2.0 ** ceil(log2(max(1, cost / _SHARE / _PERIOD_SECONDS)))


class _Running(NamedTuple):
    steps: Generator[None, None, Digest]
    done: Callable[[Digest], None]


class Digester:
    """Decides when a digest is affordable, and runs it in steps. At most one is in flight."""

    def __init__(self, application: Application) -> None:
        self._application = application
        self._running: _Running | None = None
        self._spent = self._previous = 0.0
        self._cost = 0.0
        """The seconds that the faster of the last two digests took.

        The faster one counts, so that a single stall does not suspend the digests for long.
        """
        self._paid_at = application.now() - _SAVED_SECONDS
        """The time at which the node's time budget will have paid for all digests so far."""

    @property
    def is_busy(self) -> bool:
        return self._running is not None

    def interval_seconds(self, *, is_urgent: bool = False) -> float:
        """Return the shortest time between digests that keeps them within the time budget."""
        return self._cost / _SHARE / (_URGENCY if is_urgent else 1)

    def is_due(self, level: int, *, is_urgent: bool = False) -> bool:
        """Whether the node can afford a digest at a boundary of this `level`.

        The level alone does not limit the cost, because a node that catches up passes boundaries
        faster than real time. So the time budget must not be overdrawn either, unless `is_urgent`.
        """
        is_solvent = self._paid_at < self._application.now() + _SAVED_SECONDS + self.interval_seconds()
        cost = self._cost / _URGENCY if is_urgent else self._cost
        return interval_between(cost) <= _PERIOD_SECONDS * 2**level and (is_solvent or is_urgent)

    def is_spare(self) -> bool:
        """Whether the share has enough left for a digest that finishes in its first step."""
        return self._cost < _STEP_SECONDS and self._paid_at <= self._application.now() and self._running is None

    def begin(self, index: Index, sweep: int, done: Callable[[Digest], None]) -> None:
        """Capture the state, which is at `index`. `done` is called now or from a later `step`."""
        assert self._running is None
        self._running, self._spent = _Running(self._application.digest(index, sweep), done), 0.0
        self.step()

    def step(self, *, is_urgent: bool = False) -> None:
        if (running := self._running) is None:
            return
        now, budget = self._application.now, self._application.snapshot_digests
        began = now()
        try:
            next(running.steps)
            while now() - began < (_URGENT_STEP_SECONDS if is_urgent else _STEP_SECONDS):
                next(running.steps)
        except StopIteration as end:
            digest: Digest = end.value
            spent = max(self._spent + now() - began, digest.thread_seconds)
            self._cost, self._previous = min(spent, self._previous or spent), spent
            budget.note_cost(spent)
            owed = min(max(self._paid_at - began, -_SAVED_SECONDS), _SAVED_SECONDS + self.interval_seconds())
            self._paid_at = began + owed + self.interval_seconds()
            self._running = None
            running.done(digest)
        else:
            self._spent += now() - began
            budget.note_cost(max(budget.cost_seconds, self._spent))  # the state may have grown

    def cancel(self) -> None:
        self._running = None
