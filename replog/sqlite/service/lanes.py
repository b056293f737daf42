"""Shares a node's reader processes so that a short read never waits for a long one to end.

Nobody knows in advance how long a read takes. So each read starts in the *short lane*, and moves to
the *long lane* once it has proved to be long, which frees its place. If the long lane is full while
other reads wait, the read is *preempted*: it ends, and starts over when that lane has room.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from threading import Condition
from typing import Final

SHORT_READS_MAX: Final = 4
_PROCESSES_MAX: Final = 32
_BYTES_PER_PROCESS: Final = 128 << 20
"""A process takes about a quarter of this before it has read anything."""
_THREADS_MIN: Final = 16
_BYTES_PER_THREAD: Final = 32 << 20
"""A read that sorts a large result takes about a quarter of this."""
_RECHECK_SECONDS: Final = 0.1
_LONG_SECONDS: Final = 0.25
_PREEMPTION_SECONDS: Final = 0.5


@dataclass(slots=True, eq=False)
class Ticket:
    """The place of one read."""

    sql: str
    started_at: float = math.inf
    """When its process got the read. Starting a process does not count towards its duration."""
    is_long: bool = False
    is_preempted: bool = False


class Lanes:
    """Thread-safe."""

    def __init__(self, free_bytes: Callable[[], float]) -> None:
        self._free_bytes = free_bytes
        self._changed = Condition()
        self._short: set[Ticket] = set()
        self._long: set[Ticket] = set()
        self._waiting: list[Ticket] = []

    def _has_room(self, *, is_long: bool) -> bool:
        """The long lane always leaves one process to the short lane."""
        processes = int(min(max(self._free_bytes() / _BYTES_PER_PROCESS, SHORT_READS_MAX), _PROCESSES_MAX))
        if is_long:
            return len(self._long) < processes - 1
        return len(self._short) < min(max(processes - len(self._long), 1), SHORT_READS_MAX)

    def _admit(self) -> None:
        """Admit reads in order, except that further copies of a long report come last."""
        reports = {each.sql for each in self._long}
        for ticket in sorted(self._waiting, key=lambda each: each.sql in reports):
            if self._has_room(is_long=ticket.is_long):
                self._waiting.remove(ticket)
                (self._long if ticket.is_long else self._short).add(ticket)
                self._changed.notify_all()

    @contextmanager
    def place(self, ticket: Ticket, is_cancelled: Callable[[], bool]) -> Iterator[None]:
        """Wait for a place, or until the read is cancelled and `wake` is called."""
        try:
            with self._changed:
                ticket.started_at, ticket.is_preempted = math.inf, False
                self._waiting.append(ticket)
                self._admit()
                self._changed.wait_for(lambda: ticket in self._short or ticket in self._long or is_cancelled())
            yield
        finally:
            with self._changed:
                self._waiting = [each for each in self._waiting if each is not ticket]
                self._short.discard(ticket)
                self._long.discard(ticket)
                self._admit()

    def wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def leave_short_lane(self, ticket: Ticket) -> bool:
        """Try to move a read to the long lane, and return whether it is safe from preemption."""
        with self._changed:
            if ticket in self._short and not ticket.is_preempted and self._has_room(is_long=True):
                self._short.remove(ticket)
                self._long.add(ticket)
                self._admit()
            return ticket not in self._short

    def poll(self, ticket: Ticket, preempt: Callable[[], None]) -> None:
        """Move or preempt a read that has proved to be long."""
        with self._changed:
            seconds = time.monotonic() - ticket.started_at
            if seconds < _LONG_SECONDS or self.leave_short_lane(ticket):
                return
            if seconds >= _PREEMPTION_SECONDS and any(not each.is_long for each in self._waiting):
                ticket.is_long = ticket.is_preempted = True
                preempt()

    @property
    def has_long_queue(self) -> bool:
        """Whether a preempted read waits for the long lane."""
        with self._changed:
            return any(each.is_long for each in self._waiting)

    @property
    def has_only_long_reads(self) -> bool:
        return bool(self._long) and not self._short


class ThreadLane:
    """Limits the reads that run in the node's own process, where they cannot be evicted."""

    def __init__(self, free_bytes: Callable[[], float]) -> None:
        self._free_bytes = free_bytes
        self._changed = Condition()
        self._running = 0
        self.waiting = 0

    def _has_room(self) -> bool:
        return self._running < _THREADS_MIN or self._running * _BYTES_PER_THREAD < self._free_bytes()

    @contextmanager
    def place(self, is_cancelled: Callable[[], bool]) -> Iterator[None]:
        """Wait for a place, or until the read is cancelled."""
        with self._changed:
            while not (self._has_room() or is_cancelled()):
                self.waiting += 1
                self._changed.wait(_RECHECK_SECONDS)
                self.waiting -= 1
            self._running += 1
        try:
            yield
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify()
