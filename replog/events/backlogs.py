"""Finds the records that wait for a prefix consumer, in the index of streams.

`apply` uses `first`, so its result must not depend on what this node has cached.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import islice
from typing import NamedTuple

from replog.events.ledger import Ledger

COUNTED_MAX = 10_000
"""A longer backlog is not counted exactly, so that a scrape stays cheap."""


class _Backlog(NamedTuple):
    """The positions of the prefix from `start` to before `end`, without the deleted ones."""

    prefix: str
    start: int
    end: int
    positions: list[int]
    is_complete: bool = True
    """Otherwise `positions` has only some of them."""


class Backlogs:
    """A cache by the consumer's name. Only `count` may run outside the event loop."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._known: dict[str, _Backlog] = {}
        self._clear: dict[str, range] = {}
        """Positions at which the consumer's prefix has no record."""

    def first(self, name: str, start: int, end: int) -> int:
        """Return the consumer's first position from the retained `start` on, or at most `end`."""
        head, view, size = self._ledger.head, self._ledger.store.view, COUNTED_MAX
        clear = self._clear.get(name, range(0))
        position = clear.stop if start in clear else start
        while position < end:
            stop, size = min(position + size, head.last_position + 1), 2 * size
            position = min(view.prefix_positions(head.prefix_of(name), position, stop), default=stop)
            if position < stop:
                break
        self._clear[name] = range(start, position)
        return min(position, end)

    def refresh(self, name: str, start: int) -> None:
        """Examine the records that have arrived since the last call. `start` is retained."""
        head, known = self._ledger.head, self._known.get(name)
        prefix, end, searched, positions = head.prefix_of(name), head.last_position + 1, start, []
        if known is not None and known.start <= start <= known.end:
            kept = known.positions[bisect_left(known.positions, start) :]
            if known.is_complete:
                searched, positions = known.end, kept
            elif len(kept) > COUNTED_MAX:
                return
        found = self._ledger.store.view.prefix_positions(prefix, searched, end)
        positions += sorted(islice(found, 2 * COUNTED_MAX - len(positions)))
        self._known[name] = _Backlog(prefix, start, end, positions, len(positions) < 2 * COUNTED_MAX)

    def count(self, name: str, start: int) -> int:
        """Return the number of records from `start` on. Those that are not examined all count."""
        end, known = self._ledger.head.last_position + 1, self._known.get(name)
        if known is not None and known.is_complete and known.start <= start <= known.end:
            count = len(known.positions) - bisect_left(known.positions, start)
            if count <= COUNTED_MAX:
                return count + end - known.end
        return end - start

    def stream_deleted(self, stream: str) -> None:
        self._known = {name: each for name, each in self._known.items() if not stream.startswith(each.prefix)}

    def forget(self, name: str) -> None:
        self._known.pop(name, None)
        self._clear.pop(name, None)
