"""An in-memory cache of the log's tail, so that segments are rarely read.

It is contiguous, and ends at the last entry. It holds whole batches, so lookups do no per-entry
work. The oldest batches are evicted above the limit, but only once they are on disk.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from replog.types import EntryFrames, Index


class EntryCache:
    """Contiguous batches of entries, oldest first. The persisted ones fit in `bytes_max`."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.size_bytes = 0
        self._batches: list[EntryFrames] = []
        self._firsts: list[Index] = []
        """First index of each batch, for the search."""

    @property
    def first_index(self) -> Index | None:
        """None if the cache is empty."""
        return self._firsts[0] if self._firsts else None

    def is_too_full(self) -> bool:
        return self.size_bytes > self.bytes_max or len(self._batches) > BATCHES_MAX

    def append(self, frames: EntryFrames) -> None:
        """Add a batch that directly follows the last entry."""
        assert not self._batches or frames.first_index == self._batches[-1].last_index + 1
        self._batches.append(frames)
        self._firsts.append(frames.first_index)
        self.size_bytes += _memory_of(frames)

    def truncate_from(self, index: Index) -> None:
        """Drop the entries from `index` on. They conflict with the leader's (paper 5.3)."""
        while self._batches and self._batches[-1].last_index >= index:
            batch = self._batches.pop()
            self._firsts.pop()
            self.size_bytes -= _memory_of(batch)
            if batch.first_index < index:
                self.append(batch.slice(batch.first_index, index - 1))

    def clear(self) -> None:
        self._batches.clear()
        self._firsts.clear()
        self.size_bytes = 0

    def evict(self, upto: Index, bytes_max: int | None = None) -> None:
        """If the cache exceeds its limit, or `bytes_max`, evict old batches up to index `upto`.

        It evicts a little extra, because each eviction shifts the remaining list.
        """
        limit = self.bytes_max if bytes_max is None else bytes_max
        if self.size_bytes <= limit and len(self._batches) <= BATCHES_MAX:
            return
        limit -= limit // _SPARE_PARTS
        count, count_min = 0, len(self._batches) - BATCHES_MAX + BATCHES_MAX // _SPARE_PARTS
        for batch in self._batches:
            if (self.size_bytes <= limit and count >= count_min) or batch.last_index > upto:
                break
            self.size_bytes -= _memory_of(batch)
            count += 1
        if count:
            del self._batches[:count]
            del self._firsts[:count]

    def batch_with(self, index: Index) -> EntryFrames | None:
        """The whole batch that has the entry at `index`; None if it is not here."""
        if (count := bisect_right(self._firsts, index)) and index <= (batch := self._batches[count - 1]).last_index:
            return batch
        return None


_SPARE_PARTS: Final = 16
"""Eviction frees 1/`_SPARE_PARTS` of the limit as headroom."""
_ENTRY_BYTES: Final = 64
_BATCH_BYTES: Final = 1_000
"""Python's approximate overhead per entry and per batch, which dominates for small commands."""
BATCHES_MAX: Final = 2_048
"""The garbage collector visits every batch; 40,000 of them cause a 100 ms pause."""


def _memory_of(frames: EntryFrames) -> int:
    """A batch's memory use. Each payload is held twice: in its frame and for the state machine."""
    return 2 * frames.size_bytes + _ENTRY_BYTES * frames.count + _BATCH_BYTES
