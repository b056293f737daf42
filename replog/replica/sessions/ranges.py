"""An append-only set of indexes, which forgets those that the log no longer has."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable
from itertools import chain
from typing import Final

from replog.types import Index

RANGES_MAX: Final = 131_072
"""2 MiB. Beyond that, only the ranges of entries that are still in the log are kept."""


class Ranges:
    """Indexes stored as ranges. It is complete only for indexes after `complete_from`."""

    def __init__(self, complete_from: Index = 0, pairs: Iterable[tuple[Index, Index]] = ()) -> None:
        self.complete_from = complete_from
        self._bounds = array("Q", chain.from_iterable(pairs))
        """First and last index of each range, ascending."""

    def add(self, index: Index) -> None:
        """Add `index`, which must exceed all earlier ones."""
        bounds = self._bounds
        if bounds and bounds[-1] == index - 1:
            bounds[-1] = index
            return
        assert not bounds or bounds[-1] < index
        bounds.extend((index, index))

    def forget_upto(self, index: Index) -> None:
        """Drop the ranges that end at `index` or before, if there are more than `RANGES_MAX`."""
        bounds = self._bounds
        if len(bounds) > 2 * RANGES_MAX and (count := bisect_right(bounds, index) // 2 * 2):
            self.distrust_upto(bounds[count - 1])
            del bounds[:count]

    def distrust_upto(self, index: Index) -> None:
        """Be complete only for the indexes after `index`, at most."""
        self.complete_from = max(self.complete_from, index)

    def __contains__(self, index: Index) -> bool:
        bounds = self._bounds
        position = bisect_right(bounds, index)
        return position % 2 == 1 or (position > 0 and bounds[position - 1] == index)

    def touches(self, first: Index) -> bool:
        """Whether it has `first` or a larger index."""
        return bool(self._bounds) and self._bounds[-1] >= first

    def pairs(self) -> list[tuple[Index, Index]]:
        """First and last index of each range."""
        return list(zip(self._bounds[::2], self._bounds[1::2], strict=True))
