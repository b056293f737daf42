"""Finds the positions of a prefix's records in the index of streams, without reading others.

The index is sorted by stream within each *region* of the log, which is a bucket or a buffer. So the
positions of a region are collected at once, sorted, and cached for the reader's next pages.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final, NamedTuple

from replog.events import index
from replog.events.view import Buffer, View

RUNS_MAX = 16_384
POSITIONS_MAX = 65_536
"""Beyond these numbers in one region, the prefix is so common that searching records is cheaper."""
_REGIONS_AT_ONCE: Final = 8
_OVERHANGS_AT_ONCE: Final = 16
_CACHED_POSITIONS_MIN: Final = 128
_REGIONS_CACHED_MAX: Final = 64
_OVERHANGS_CACHED_MAX: Final = 16_384


class _Found(NamedTuple):
    """All positions of a prefix from `first` to before `end`. Some records may be deleted since."""

    first: int
    end: int
    positions: Sequence[int] | None
    """None if the records must be searched instead."""


class PrefixFinder:
    """The caches for one `View`. Use it only on the event loop."""

    def __init__(self) -> None:
        self._regions: dict[tuple[str, int], _Found] = {}
        """By prefix and by the region's first position."""
        self._overhangs: dict[tuple[str, int], Sequence[int]] = {}
        """By prefix and by the end of the bucket's stored part."""

    def find(self, view: View, prefix: str, wanted: range, count: int) -> tuple[list[int], int]:
        """Return up to `count` of the `wanted` positions, and the first one that is not examined.

        It stops early where the index is of no use, or after a bounded amount of work.
        """
        result: list[int] = []
        position = wanted.start
        for _ in range(_REGIONS_AT_ONCE):
            if position not in wanted:
                break
            first, end, positions = self._region(view, prefix, position, wanted.step)
            if positions is None:
                break
            if wanted.step > 0:
                at, position = bisect_left(positions, position), min(end, wanted.stop)
                result += filter(wanted.__contains__, positions[at : at + count])
            else:
                at, position = bisect_right(positions, position), max(first - 1, wanted.stop)
                result += filter(wanted.__contains__, reversed(positions[max(0, at - count) : at]))
            if len(result) >= count:
                return result[:count], result[count - 1] + wanted.step
        return result, position

    def _region(self, view: View, prefix: str, position: int, step: int) -> _Found:
        buffer = next((each for each in reversed(view.buffers) if each.first <= position), None)
        origin = position - position % index.BUCKET_RECORDS if buffer is None else buffer.first
        if (found := self._regions.get((prefix, origin))) is not None and found.first <= position < found.end:
            return found
        first = position if step > 0 else origin
        if buffer is not None:
            found = _Found(first, buffer.end, _buffered(buffer, prefix, first))
        else:
            end = min(origin + index.BUCKET_RECORDS, view.buffers[0].first)
            bucket = origin // index.BUCKET_RECORDS
            if (stored := view.index.prefix_runs(prefix, bucket, first, RUNS_MAX, 8 * POSITIONS_MAX)) is None:
                found = _Found(origin, end, None)
            elif (later := self._in_later_buckets(view, prefix, bucket, end)) is None:
                return _Found(first, end, None)  # the next page continues that work
            else:
                found = _Found(first, end, array("Q", sorted(each for each in stored + later if first <= each < end)))
        if found.positions is None or len(found.positions) >= _CACHED_POSITIONS_MIN:
            if len(self._regions) >= _REGIONS_CACHED_MAX:
                del self._regions[next(iter(self._regions))]
            self._regions[prefix, origin] = found
        return found

    def _in_later_buckets(self, view: View, prefix: str, bucket: int, end: int) -> list[int] | None:
        """A run is stored in the bucket of its last record, and may begin in any earlier one."""
        found: list[int] = []
        stored_end, queries = view.buffers[0].first, 0
        if len(self._overhangs) >= _OVERHANGS_CACHED_MAX + stored_end // index.BUCKET_RECORDS:
            self._overhangs.clear()
        for later in range(bucket + 1, (stored_end - 1) // index.BUCKET_RECORDS + 1):
            key = prefix, min((later + 1) * index.BUCKET_RECORDS, stored_end)
            if key not in self._overhangs:
                if (queries := queries + 1) > _OVERHANGS_AT_ONCE:
                    return None
                self._overhangs[key] = array("Q", sorted(view.index.prefix_overhang(prefix, later)))
            found += self._overhangs[key][: bisect_left(self._overhangs[key], end)]
        return found


def _buffered(buffer: Buffer, prefix: str, first: int) -> Sequence[int] | None:
    if (streams := buffer.streams_with(prefix, min(RUNS_MAX, buffer.end - first))) is None:
        return None
    found: list[int] = []
    for stream in streams:
        positions = buffer.positions[stream]
        if len(found) + len(positions) - (at := bisect_left(positions, first)) > POSITIONS_MAX:
            return None
        found += positions[at:]
    return array("Q", sorted(found))
