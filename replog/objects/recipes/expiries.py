"""`Expiries`: a deadline heap for replicated objects."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush, heapreplace
from typing import Final

import msgspec

Key = tuple[str, str]
EndOf = Callable[[Key], int | None]
"""Returns the current deadline of a key, or None if the key is gone."""
_ITEMS_MIN: Final = 1_024


class Expiries(msgspec.Struct):
    """A min-heap of deadlines with lazy updates: a stale item stays until it reaches the top.

    Invariant after `settle`: the first item is the next deadline.
    """

    heap: list[tuple[int, Key]] = []
    items_max: int = _ITEMS_MIN
    """Above this size the heap is rebuilt without its stale items."""

    def add(self, until: int, key: Key) -> None:
        """Record the deadline of a new key, or an earlier deadline of a known one."""
        heappush(self.heap, (until, key))

    def settle(self, end_of: EndOf) -> None:
        """Restore the invariant. Call this after every change of a deadline."""
        heap = self.heap
        if len(heap) > self.items_max:
            ends = ((end_of(key), key) for key in {key: None for _, key in heap})
            heap = self.heap = sorted((until, key) for until, key in ends if until is not None)
            self.items_max = max(2 * len(heap), _ITEMS_MIN)
        while heap:
            until, key = heap[0]
            now = end_of(key)
            if now is None:
                heappop(heap)
            elif now != until:
                heapreplace(heap, (now, key))
            else:
                return

    def next_end(self) -> int | None:
        return self.heap[0][0] if self.heap else None

    def due(self, time: int) -> Key | None:
        """A key that has expired by `time`. Remove it and `settle` before calling again."""
        return self.heap[0][1] if self.heap and self.heap[0][0] <= time else None
