"""A worker's records in flight: how many it may have, and for how long it keeps each one.

A loop that asks for the next record may have abandoned the previous one, or have queued it for a
pool of tasks. The worker cannot see which. So a record is *overdue* `ttl` after the last sign that
it may be queued, which is that a record received before it is in work or has just been finished.
In a plain loop there is no such record, and `ttl` simply counts from the delivery.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final, NamedTuple

from replog.events.values import Record

WINDOW_MIN: Final = 64
_PATIENCE_FACTOR: Final = 10
_PATIENCE_STEPS_MAX: Final = 4
_SLOWNESS_MEMORY: Final = 10
"""A late commit raises the patience for this multiple of the new patience."""
_STALL_SECONDS_PER_RECORD: Final = 1 / 256
"""A small window doubles soon, since little is lost if the records only wait in a queue."""
_CLOCK_SECONDS: Final = 0.001
"""A timer may fire this early."""
_ENDED_MAX: Final = 4096


@dataclass(slots=True, eq=False)
class Claim:
    """The latest delivery of a record to this worker. Times are those of the event loop."""

    ticket: int
    attempt: int
    failures: int
    """The earlier attempts that have ended without a word from the handler."""
    retries: int
    is_last: bool
    received_at: float
    renewed_at: float
    since: float
    """When the record began to age towards being overdue."""
    record_id: int
    """The `id` of the delivered object, which tells this delivery from an earlier one."""
    first_since: float = math.inf
    """The `since` of the first delivery that became overdue."""
    users: int = 0
    """The `working_on` blocks and the commits in progress."""
    is_finished: bool = False
    rank: int = 0
    """How many records the worker held once it had received this one."""


class Interruption(NamedTuple):
    """The cancellation of a `working_on` block, and the task that will retry its record."""

    time: float
    retry: asyncio.Task[None]


class Claims:
    def __init__(self, ttl: float, max_in_flight: int | None) -> None:
        self._ttl, self._is_bounded = ttl, max_in_flight is not None
        self._window = max_in_flight or WINDOW_MIN
        self.held: dict[tuple[int, int], Claim] = {}
        """By position and history, in the order of delivery."""
        self._ended: OrderedDict[tuple[int, int], Claim] = OrderedDict()
        """The latest claims that are finished or overdue. A handler may still use them."""
        self.interrupted: dict[Claim, Interruption] = {}
        """The claims whose block was cancelled. They are renewed, but take up no room."""
        self.in_loop: Claim | None = None
        """The record of the loop's body, until the loop asks for the next one."""
        self._progress: list[tuple[int, float]] = []
        """The ticket and the time of each record that was finished since `_age` has run."""
        self._has_tasks = False
        self._stalled_since: float | None = None
        """When the worker was first full after its latest commit, retry or widening."""
        self._slow_seconds, self._slow_until = 0.0, -math.inf

    def find(self, record: Record) -> Claim | None:
        key = record.position, record.history
        return self.held.get(key) or self._ended.get(key)

    def add(self, record: Record, claim: Claim) -> Claim:
        """Return the record's claim, which stays the same object through its deliveries."""
        key = record.position, record.history
        known = self.held.pop(key, None) or self._ended.pop(key, None)
        if known is not None and not known.is_finished:
            self.resume(known)
            claim.first_since, claim.users = known.first_since, known.users
            for name in Claim.__slots__:
                setattr(known, name, getattr(claim, name))
            claim = known
        self.held[key] = self.in_loop = claim
        claim.rank = len(self.held)
        return claim

    def is_held(self, record: Record) -> bool:
        return (record.position, record.history) in self.held

    def hold_again(self, record: Record, now: float) -> bool:
        """Take up a claim that has ended, and return whether it had."""
        if (claim := self._ended.pop(key := (record.position, record.history), None)) is not None:
            self.held[key], claim.since = claim, now
        return claim is not None

    def forget(self, record: Record) -> None:
        """End a claim without a word from its handler."""
        if (key := (record.position, record.history)) in self.held:
            self._end(key)
        if key in self._ended:
            self._ended[key].is_finished = True

    def finish(self, record: Record, now: float, *, is_loop_waiting: bool) -> None:
        """The handler has answered, even if that has come too late."""
        if (claim := self.find(record)) is None or claim.is_finished:
            return
        claim.is_finished = True
        is_held = (key := (record.position, record.history)) in self.held
        if not is_held or id(record) != claim.record_id:
            self._note_slowness(now - claim.first_since, now)
        elif now < self._slow_until and now - claim.since > self._ttl:
            self._slow_until = now + _SLOWNESS_MEMORY * self._slow_seconds
        self._has_tasks |= is_loop_waiting
        self._stalled_since = None
        if now - claim.received_at < self._ttl and not self._is_bounded:  # the program copes with that many
            self._window = max(self._window, 2 * claim.rank)
        if is_held:
            self._end(key)
        if self.held:
            self._progress.append((claim.ticket, now))

    def resume(self, claim: Claim) -> None:
        """Call off the retry of an interrupted claim."""
        if (interruption := self.interrupted.pop(claim, None)) is not None:
            interruption.retry.cancel()

    def lose(self, tickets: set[int]) -> None:
        for key in [key for key, claim in self.held.items() if claim.ticket in tickets]:
            self._end(key)

    def _end(self, key: tuple[int, int]) -> None:
        self._ended[key] = claim = self.held.pop(key)
        self.resume(claim)
        if len(self._ended) > _ENDED_MAX + self._window:
            self._ended.popitem(last=False)

    # -- how many ---------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return len(self.held) - len(self.interrupted) >= self._window

    def widen_if_stalled(self, now: float) -> float | None:
        """Return how long a full worker waits before it calls this again; None for ever.

        A large pool, or a loop that collects a batch or skips records, commits nothing meanwhile.
        """
        if self._is_bounded:
            return None
        if self._stalled_since is None:
            self._stalled_since = now
        longest = min(self._ttl, 10.0) if self._has_tasks else min(self._ttl / 4, 1.0)
        seconds = min(self._window * _STALL_SECONDS_PER_RECORD, longest)
        if (left := self._stalled_since + seconds - now) > _CLOCK_SECONDS:
            return left
        self._window, self._stalled_since = 2 * self._window, None
        if not self._has_tasks:
            self.postpone(seconds)
        return 0.0

    # -- how long ---------------------------------------------------------------------------------

    def postpone(self, seconds: float) -> None:
        """Leave out a time in which the handlers could make no progress."""
        for claim in self.held.values():
            claim.since += seconds

    def end_overdue(self, now: float) -> tuple[list[int], float]:
        """Return the tickets that are overdue, and the time at which the next one may be."""
        self._age(now)
        patience = self._slow_seconds if now < self._slow_until else self._ttl
        overdue, next_at = [], math.inf
        for key, claim in list(self.held.items()):
            # The loop's body may be slow or hung. Each attempt tells them apart more generously.
            steps = min(max(claim.failures, claim.is_last), _PATIENCE_STEPS_MAX) if claim is self.in_loop else 0
            if (due_at := claim.since + max(patience, self._ttl * _PATIENCE_FACTOR**steps)) > now:
                next_at = min(next_at, due_at)
            else:
                overdue.append(claim.ticket)
                claim.first_since = min(claim.first_since, claim.since)
                self._end(key)
        return overdue, next_at

    def _age(self, now: float) -> None:
        progress, self._progress, latest = sorted(self._progress, reverse=True), [], -math.inf
        for claim in self.held.values():
            while progress and progress[-1][0] < claim.ticket:
                latest = max(latest, progress.pop()[1])
            if claim.users or claim in self.interrupted:
                latest = now
            claim.since = max(claim.since, latest)

    def _note_slowness(self, seconds: float, now: float) -> None:
        """A handler has finished a record that was taken for abandoned, so others get longer."""
        if seconds > self._ttl:
            self._slow_seconds = max(2 * seconds, self._slow_seconds if now < self._slow_until else 0.0)
            self._slow_until = now + _SLOWNESS_MEMORY * self._slow_seconds
