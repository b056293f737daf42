"""Finds the records that wait for a prefix consumer, in the index of streams.

`apply` uses `earliest`, so its result must not depend on what this node has cached.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from heapq import nsmallest
from itertools import filterfalse, islice, takewhile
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
        self._ahead: dict[str, _Backlog] = {}
        """What `earliest` has found. A log at its limit asks again after almost every append."""

    def earliest(self, name: str, start: int, end: int, count: int) -> list[int]:
        """Return up to `count` positions of the consumer, from the retained `start` up to `end`."""
        head, view, size = self._ledger.head, self._ledger.store.view, COUNTED_MAX
        prefix, known, searched, positions = head.prefix_of(name), self._ahead.get(name), start, []
        if known is not None and known.start <= start <= known.end:
            searched, positions = known.end, known.positions
            del positions[: bisect_left(positions, start)]
        while searched < end and len(positions) < count:
            stop, size = min(searched + size, head.last_position + 1), 2 * size
            found = nsmallest(COUNTED_MAX, view.prefix_positions(prefix, searched, stop))
            positions += found
            searched = stop if len(found) < COUNTED_MAX else found[-1] + 1
        self._ahead[name] = _Backlog(prefix, start, searched, positions)
        return positions[: min(count, bisect_left(positions, end))]

    def first(self, name: str, start: int, end: int) -> int:
        """Return the consumer's first position from the retained `start` on, or at most `end`."""
        return min(self.earliest(name, start, end, 1), default=end)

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

    def stream_deleted(self, stream: str, before: int) -> None:
        """Remove the stream's positions, which the index has until the deletion is flushed.

        A new search would instead pass every stream of the prefix, after each deletion.
        """
        self._known = {
            name: each for name, each in self._known.items() if each.is_complete or not stream.startswith(each.prefix)
        }
        for each in (*self._known.values(), *self._ahead.values()):
            if each.positions and stream.startswith(each.prefix):
                start, end = max(each.positions[0], self._ledger.head.oldest.position), min(each.end, before)
                found = (position for _, position in self._ledger.store.view.positions(stream, 1, start))
                if deleted := set(takewhile(end.__gt__, found)):
                    part = slice(bisect_left(each.positions, min(deleted)), bisect_right(each.positions, max(deleted)))
                    each.positions[part] = filterfalse(deleted.__contains__, each.positions[part])

    def forget(self, name: str) -> None:
        self._known.pop(name, None)
        self._ahead.pop(name, None)
