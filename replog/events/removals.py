"""Moves the consumers of several streams over the records that retention removes.

A shared consumer passes all of them, and counts its own. One with a single holder passes only other
streams, so it is behind the oldest record only if it has lost one of its own.

A log at its limit removes records at almost every append, so a removal visits only the consumers
that may have a record in it. The others that it overtakes are *carried*: they are at the oldest
record, but the `Head` says so only after `catch_up`. Which consumers are carried differs between
nodes, so every use of their position or their count must be preceded by `touch` or `catch_up`.
"""

from __future__ import annotations

from collections.abc import Sequence

from replog.events.agenda import Agenda
from replog.events.backlogs import Backlogs
from replog.events.ledger import Ledger
from replog.events.pool import PoolState

EXACT_LOSSES_MAX = 10_000
"""Further losses are not looked up in the index, which bounds the work. The format fixes it."""


class Removals:
    """The rules of cluster version 15. Before it, nothing calls `before_removal`."""

    def __init__(self, ledger: Ledger, backlogs: Backlogs) -> None:
        self._ledger, self._head, self._backlogs = ledger, ledger.head, backlogs
        self.carried: set[str] = set()
        self._touched = set(ledger.head.consumers)
        """The consumers that the next removal visits, since a command may have changed them."""
        self._agenda = Agenda()
        self._idle: dict[int, dict[str, set[str]]] = {}
        """The carried consumers that have no retained record, by their prefix and its length."""

    def touch(self, name: str) -> None:
        """Prepare for a command that reads or changes the consumer's position or count."""
        if name in self.carried:
            self._catch_up(name)
            self.carried.remove(name)
        if name in self._head.consumers:
            self._touched.add(name)

    def catch_up(self) -> None:
        """Bring the whole `Head` up to date."""
        for name in self.carried:
            self._catch_up(name)

    def forget(self, name: str) -> None:
        """The consumer must still have its prefix."""
        self.carried.discard(name)
        self._touched.discard(name)
        prefix = self._head.prefix_of(name)
        if name in (names := self._idle.get(len(prefix), {}).get(prefix, set())):
            names.remove(name)
            if not names:
                self._end_idling(prefix)

    def after_append(self, records: Sequence[tuple[str, int, bytes]]) -> None:
        """`records` are the newest ones, each with its stream first."""
        if self._idle:
            for prefix in {each[0][:length] for length in self._idle for each in records}:
                if prefix in self._idle.get(len(prefix), ()):
                    for name in self._end_idling(prefix):
                        self._agenda.add(name, self._head.last_position + 1 - len(records))

    def _end_idling(self, prefix: str) -> set[str]:
        names = self._idle[len(prefix)].pop(prefix)
        if not self._idle[len(prefix)]:
            del self._idle[len(prefix)]
        return names

    def before_removal(self, end: int) -> None:
        """The records before `end` now expire, and the index still has them."""
        for name in self._agenda.pop_before(end):
            self.touch(name)
        while self._touched:
            self._visit(self._touched.pop(), end)

    def _visit(self, name: str, end: int) -> None:
        """Move a consumer, and arrange its next visit unless only a command can move it again."""
        consumer, pool, prefix = self._head.consumers[name], self._pool(name), self._head.prefix_of(name)
        start = consumer.committed + 1 if pool is None else pool.next_number
        if consumer.stream is not None:
            return
        if pool is None and (not prefix or start < self._head.oldest.position):
            return
        if start >= end:
            self._agenda.add(name, start)
            return
        if pool is not None:
            self.pass_unseen(name, end)
        else:
            consumer.move_to(self._backlogs.first(name, start, end))
            if consumer.committed + 1 < end:
                return
        self.carried.add(name)
        if pool is None or not self._counts_every_position(name):
            if (own := self._backlogs.first(name, end, self._head.last_position + 1)) <= self._head.last_position:
                self._agenda.add(name, own)
            else:
                self._idle.setdefault(len(prefix), {}).setdefault(prefix, set()).add(name)

    def _catch_up(self, name: str) -> None:
        oldest = self._head.oldest.position
        if (pool := self._pool(name)) is None:
            self._head.consumers[name].move_to(oldest)
        else:
            if self._counts_every_position(name):
                self._ledger.extension().setbacks[name].expired += oldest - pool.next_number
            pool.next_number = oldest

    def _pool(self, name: str) -> PoolState | None:
        return self._head.extension.pools.get(name) if self._head.extension is not None else None

    def pass_unseen(self, name: str, end: int) -> None:
        """Move a shared consumer to at least `end`, and count the records that it misses."""
        extension = self._ledger.extension()
        pool, setbacks = extension.pools[name], extension.setbacks[name]
        if (start := pool.next_number) >= end:
            return
        # Records that expired before version 15, or before the consumer was shared, have no index.
        retained = max(start, self._head.oldest.position)
        setbacks.expired += retained - start
        setbacks.expired += self._count_own(name, retained, end)
        pool.next_number = end

    def _counts_every_position(self, name: str) -> bool:
        return not self._head.prefix_of(name) or self._ledger.extension().setbacks[name].expired >= EXACT_LOSSES_MAX

    def _count_own(self, name: str, start: int, end: int) -> int:
        """Count a consumer's records in a range. From `EXACT_LOSSES_MAX` on, all positions count.

        Nodes batch appends differently, so the sum must not depend on how a range is divided.
        """
        if self._counts_every_position(name):
            return end - start
        exact_max = EXACT_LOSSES_MAX - self._ledger.extension().setbacks[name].expired
        own = self._backlogs.earliest(name, start, end, exact_max)
        return len(own) + (end - own[-1] - 1 if len(own) == exact_max else 0)
