"""The queue of writers on one node. It only prevents wasted work: no result depends on it.

A transaction holds the lock exclusively. Single commands share it. All methods run on the event
loop.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Final

from replog.sqlite.protocol import Query
from replog.sqlite.service.activity import Activity, Origin

IDLE_SECONDS_MAX: Final = 5.0
"""The driver renews the lock of an open transaction, so only a dead client is this idle."""
_SHARED_SECONDS_MAX: Final = 1.5
"""A command may never be applied, for example if it is a duplicate."""
_ORPHAN: Final = b"orphan of "
"""Precedes a connection, in the name of a claim that it has given up while that was in the log."""
_WRITERS_MAX: Final = 65_536
_WRITER_SECONDS_MAX: Final = 600.0
"""After this long without a command, a connection must prove its role again."""


@dataclass(slots=True)
class _Claim:
    is_exclusive: bool
    seen_at: float
    origin: Origin
    wake: Callable[[], None] | None = None
    is_granted: bool = False
    granted_at: float = 0.0
    is_in_log: bool = False
    """The command that ends this claim is on its way through the log."""


@dataclass(slots=True)
class _Writer:
    expires_at: float = 0.0
    lock_serial: int = 0
    """The highest serial of the connection's requests for the lock."""
    unlock_serial: int = 0


class WriteLock:
    def __init__(self) -> None:
        self._queue: dict[bytes, _Claim] = {}
        self._writers: OrderedDict[bytes, _Writer] = OrderedDict()
        self.killed: set[bytes] = set()
        """The connections whose transaction an operator has ended, until they roll back."""

    def __contains__(self, connection: bytes) -> bool:
        return connection in self._queue

    def is_writer(self, connection: bytes) -> bool:
        return connection in self._writers and time.monotonic() < self._writers[connection].expires_at

    def is_overtaken(self, connection: bytes, serial: int, *, unlocks: bool) -> bool:
        """Record a request, and return whether a later one of the opposite kind has arrived first.

        A request for the lock waits for a read barrier, so the unlock of a cancelled call can
        overtake it. The serial 0 is not ordered.
        """
        if not serial or (writer := self._writers.get(connection)) is None:
            return False
        if unlocks:
            writer.unlock_serial = max(writer.unlock_serial, serial)
            return serial < writer.lock_serial
        writer.lock_serial = max(writer.lock_serial, serial)
        return serial < writer.unlock_serial

    def note(self, connection: bytes, query: Query) -> None:
        if claim := self._queue.get(connection):
            claim.origin.note(query)

    def activities(self, running: Container[bytes]) -> list[Activity]:
        """The holder, and then the writers that wait. `running` has those with a statement."""
        claims, found = [*self._queue.values()], []
        for claim in claims:
            if not claim.is_granted:
                found.append(Activity.of(claim.origin, "waiting", blocked_by=claims[0].origin.id))
            elif claim.is_exclusive:
                state = "running" if claim.origin.connection in running else "idle"
                found.append(Activity.of(claim.origin, state, claim.granted_at, holds_lock=True))
        return found

    def kill(self, activity_id: str) -> bytes | None:
        """Take the claim with this id away, and return its connection."""
        connection = next((name for name, claim in self._queue.items() if claim.origin.id == activity_id), None)
        if connection is not None:
            self.killed.add(connection)
            self.release(connection)
        return connection

    def take_over(self, activity_id: str, connection: bytes) -> bool:
        """Put a command ahead of all who wait, unless another transaction has the lock."""
        first = next(iter(self._queue.values()), None)
        if first and first.is_exclusive and first.origin.id != activity_id:
            return False
        claim = _Claim(is_exclusive=False, seen_at=time.monotonic(), origin=Origin(connection), is_granted=True)
        self._queue = {connection: claim} | self._queue
        return True

    def describe_holder(self) -> str:
        claim = next(iter(self._queue.values()), None)
        if claim is None or not claim.is_exclusive:
            return ""
        client = claim.origin.client or "another connection"
        return f"{client} has held the write lock for {time.monotonic() - claim.granted_at:.0f} s"

    @property
    def is_contended(self) -> bool:
        return any(claim.is_exclusive for claim in self._queue.values())

    @property
    def granted_at(self) -> float:
        """When the first holder has got the lock; 0 if the lock is free."""
        return next((claim.granted_at for claim in self._queue.values()), 0.0)

    def is_held_by(self, connection: bytes) -> bool:
        return connection in self._queue and self._queue[connection].is_granted

    def acquire(self, connection: bytes, *, is_exclusive: bool, wake: Callable[[], None] | None = None) -> bool:
        """Join the queue or stay in it. If the lock is granted later, `wake` is called."""
        claim = self._queue.get(connection)
        if claim is None or claim.is_exclusive != is_exclusive:
            self._queue.pop(connection, None)
            claim = self._queue[connection] = _Claim(is_exclusive, 0, Origin(connection))
            self._grant()
        claim.seen_at, claim.wake = time.monotonic(), None if claim.is_granted else wake
        return claim.is_granted

    def touch(self, connection: bytes) -> None:
        if connection in self._queue:
            self._queue[connection].seen_at = time.monotonic()

    def release(self, connection: bytes) -> None:
        if self._queue.pop(connection, None):
            self._grant()

    def on_proposed(self, connection: bytes, *, is_write: bool) -> None:
        if (claim := self._queue.get(connection)) and claim.is_granted and (is_write or not claim.is_exclusive):
            claim.is_in_log, claim.seen_at = True, time.monotonic()

    def give_up(self, connection: bytes) -> None:
        """Release the connection's claim, or leave it to its command if that is in the log.

        A caller that is cancelled during its commit cannot take that back. The next transaction
        would run on the state before it, and then conflict.
        """
        if (claim := self._queue.get(connection)) and claim.is_in_log:
            self._queue = {(_ORPHAN + name if name == connection else name): each for name, each in self._queue.items()}
        else:
            self.release(connection)

    def on_applied(self, connection: bytes, *, ends_transaction: bool) -> None:
        if (writer := self._writers.get(connection)) is None:
            writer = self._writers[connection] = _Writer()
        writer.expires_at = time.monotonic() + _WRITER_SECONDS_MAX
        self._writers.move_to_end(connection)
        if self.killed and ends_transaction:  # its commit was in the log before the kill
            self.killed.discard(connection)
        if len(self._writers) > _WRITERS_MAX:
            self._writers.popitem(last=False)
        if (orphan := self._queue.get(_ORPHAN + connection)) and (ends_transaction or not orphan.is_exclusive):
            self.release(_ORPHAN + connection)  # the connection's own claim is a later one
        elif claim := self._queue.get(connection):
            self.touch(connection)
            if ends_transaction or not claim.is_exclusive:
                self.release(connection)

    def expire(self) -> None:
        now = time.monotonic()
        for connection, claim in [*self._queue.items()]:
            if now - claim.seen_at > (IDLE_SECONDS_MAX if claim.is_exclusive else _SHARED_SECONDS_MAX):
                self.release(connection)

    def _grant(self) -> None:
        for position, claim in enumerate(self._queue.values()):
            if claim.is_exclusive and position:
                return
            claim.granted_at = claim.granted_at or time.monotonic()
            wake, claim.wake, claim.is_granted = claim.wake, None, True
            if wake:
                wake()
            if claim.is_exclusive:
                return
