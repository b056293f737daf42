"""A worker's records in flight, and the time at which its claim on each one expires.

A claim lasts `ttl`, and a `working_on` block renews it. Whatever renews or finishes a record also
renews the records that the worker has received after it, since those may wait behind it in the
queue of a pool.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final, NamedTuple

from replog.events.values import Record
from replog.events.window import Window

_ENDED_MAX: Final = 4096


@dataclass(slots=True, eq=False)
class Claim:
    """The latest delivery of a record to this worker. Times are those of the event loop."""

    position: int
    ticket: int
    attempt: int
    retries: int
    is_last: bool
    """Whether the record is given up if this attempt ends with a retry."""
    received_at: float
    extended_at: float
    """When the cluster last moved the deadline, which covers the death of the worker."""
    renewed_at: float
    """The claim expires `ttl` after this time."""
    users: int = 0
    """The `working_on` blocks and the commits in progress."""
    answers: int = 0
    """How often the program has called `commit` or `retry`, with or without success."""
    is_finished: bool = False
    has_outlived_loop: bool = False
    rank: int = 0
    """How many records the worker held once it had received this one."""


class Interruption(NamedTuple):
    """The cancellation of a `working_on` block, and the task that will retry its record."""

    time: float
    retry: asyncio.Task[None]


class Claims:
    def __init__(self, ttl: float, max_in_flight: int | None) -> None:
        self._ttl, self._window = ttl, Window(ttl, max_in_flight)
        self.held: dict[tuple[int, int], Claim] = {}
        """By position and history, in the order of delivery."""
        self._ended: OrderedDict[tuple[int, int], Claim] = OrderedDict()
        """The latest claims that are finished or have expired. A handler may still use them."""
        self.interrupted: dict[Claim, Interruption] = {}
        """The claims whose block was cancelled. They are renewed, but take up no room."""
        self._progress: list[tuple[int, float]] = []
        """The ticket and the time of each record that was finished since `_renew` has run."""
        self.finished_at = -math.inf
        """When the program last finished a record."""

    def find(self, record: Record) -> Claim | None:
        key = record.position, record.history
        return self.held.get(key) or self._ended.get(key)

    def add(self, record: Record, claim: Claim) -> Claim:
        """Return the record's claim, which stays the same object through its deliveries."""
        key = record.position, record.history
        known = self.held.pop(key, None) or self._ended.pop(key, None)
        if known is not None and not known.is_finished:
            self.resume(known)
            claim.users, claim.answers = known.users, known.answers
            for name in Claim.__slots__:
                setattr(known, name, getattr(claim, name))
            claim = known
        self.held[key] = claim
        claim.rank = len(self.held)
        return claim

    def is_held(self, record: Record) -> bool:
        return (record.position, record.history) in self.held

    def hold_again(self, record: Record, now: float) -> bool:
        """Take up a claim that has ended, and return whether it had."""
        if (claim := self._ended.pop(key := (record.position, record.history), None)) is not None:
            self.held[key], claim.renewed_at = claim, now
        return claim is not None

    def drop(self, record: Record) -> None:
        """Stop renewing a claim. Its handler may still commit the record."""
        if (key := (record.position, record.history)) in self.held:
            self._end(key)

    def finish(self, record: Record, now: float) -> None:
        """Note that the handler has committed or retried the record, or has come too late."""
        if (claim := self.find(record)) is None or claim.is_finished:
            return
        claim.is_finished, self.finished_at = True, now
        self._window.note_answer(claim.rank, now - claim.received_at)
        self.drop(record)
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
        if len(self._ended) > _ENDED_MAX + self._window.size:
            self._ended.popitem(last=False)

    # -- how many ---------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return len(self.held) - len(self.interrupted) >= self._window.size

    def widen_if_stalled(self, now: float) -> float | None:
        """Return how long a full worker waits before it calls this again; None for ever."""
        if self._window.is_fixed:
            return None
        stall_seconds = self._window.stall_seconds
        if not (left := self._window.widen_if_stalled(now)):
            self.postpone(stall_seconds)  # a loop that collects a batch could not commit meanwhile
        return left

    # -- how long ---------------------------------------------------------------------------------

    def postpone(self, seconds: float) -> None:
        """Leave out a time in which the program had to wait for the worker or the cluster."""
        for claim in self.held.values():
            claim.renewed_at += seconds

    def loop_ends(self, idle_seconds: float) -> None:
        """Leave out the idle time, in which a loop that collects a batch could not commit.

        Each claim gains that once, or a repeated loop would hold a hung job forever.
        """
        for claim in self.held.values():
            if not claim.has_outlived_loop:
                claim.has_outlived_loop, claim.renewed_at = True, claim.renewed_at + idle_seconds

    def seconds_left(self, now: float) -> float:
        """The time until the first claim expires, unless it is renewed; 0 if none is held."""
        self._renew(now)
        return min((each.renewed_at + self._ttl - now for each in self.held.values()), default=0.0)

    def expire(self, now: float) -> tuple[list[Claim], float]:
        """End the claims whose time is up. Return them, and when the next one may expire."""
        self._renew(now)
        expired, next_at = [], math.inf
        for key, claim in list(self.held.items()):
            if (due_at := claim.renewed_at + self._ttl) > now:
                next_at = min(next_at, due_at)
            else:
                expired.append(claim)
                self._end(key)
        return expired, next_at

    def _renew(self, now: float) -> None:
        """Pass the time of each sign of work on to the records that were received later."""
        progress, self._progress, latest = sorted(self._progress, reverse=True), [], -math.inf
        for claim in self.held.values():
            while progress and progress[-1][0] < claim.ticket:
                latest = max(latest, progress.pop()[1])
            if claim.users or claim in self.interrupted:
                latest = now
            claim.renewed_at = max(claim.renewed_at, latest)
