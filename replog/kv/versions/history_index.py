"""A cache of which keys the history has written where, shared by all readers of the history.

The history is ordered by revision, so a watch of a quiet key would have to read all of it. The
first reader of a stretch records its keys as a `Segment`. Later readers look their range up in the
segment, and read only the versions that it lists::

    history    a1 b2 a3 c4 | b5 b6 | a7 d8 ...
    segments   a a b c     | b b   | not read yet

A segment never becomes wrong, because the history is append-only from `KeySpace.kept` on.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from itertools import accumulate
from operator import attrgetter
from typing import Final, NamedTuple

from replog.kv.commands import TO_THE_END

BYTES_MAX: Final = 32 * 1024 * 1024
"""No segment is added once all have this size. Evicting would not help readers that go in order."""
_KEY_BYTES_MAX: Final = 256
"""Longer keys are truncated, so a segment may list versions just outside a range."""
_JOINED_MAX: Final = 4096
"""The most versions in a segment that is made of two."""
_SEGMENT_BYTES: Final = 600
_VERSION_BYTES: Final = 14
"""The memory for a segment and for each of its versions, apart from the keys."""
_end_of = attrgetter("end")


class HistoryCursor(NamedTuple):
    """A position in the write history."""

    revision: int
    skipped: int = 0
    """The versions of that revision before this position. Nonzero if a part ended inside it."""


class Segment:
    """The keys of all versions from `begin` up to `end`. An *offset* counts them in write order."""

    __slots__ = ("_bounds", "_keys", "_offsets", "_revisions", "begin", "end")

    def __init__(self, begin: HistoryCursor, end: HistoryCursor, keys: list[bytes], revisions: list[int]) -> None:
        self.begin, self.end = begin, end
        self._revisions = array("Q", revisions)
        self._offsets = array("H", sorted(range(len(keys)), key=keys.__getitem__))
        """The offsets in key order. A *rank* is an index into this."""
        ordered = [keys[offset][:_KEY_BYTES_MAX] for offset in self._offsets]
        self._keys = b"".join(ordered)
        self._bounds = array("I", [0, *accumulate(map(len, ordered))])
        """Where the key of each rank begins in `_keys`. Separate objects would triple the size."""

    def __len__(self) -> int:
        return len(self._offsets)

    @property
    def size_bytes(self) -> int:
        return _SEGMENT_BYTES + _VERSION_BYTES * len(self) + len(self._keys)

    def _key(self, rank: int) -> bytes:
        return self._keys[self._bounds[rank] : self._bounds[rank + 1]]

    def offsets_of(self, key: bytes, end: bytes, cursor: HistoryCursor) -> list[int]:
        """The ascending offsets, from `cursor` on, of the versions that may be in a range."""
        ranks = range(len(self))
        low = bisect_left(ranks, key[:_KEY_BYTES_MAX], key=self._key)
        if end == TO_THE_END:
            high = len(self)
        elif not end or len(end) > _KEY_BYTES_MAX:
            high = bisect_right(ranks, (end or key)[:_KEY_BYTES_MAX], low, key=self._key)
        else:
            high = bisect_left(ranks, end, low, key=self._key)
        offsets = sorted(self._offsets[low:high])
        return offsets[bisect_left(offsets, cursor, key=self.position) :]

    def position(self, offset: int) -> HistoryCursor:
        """The position of the version at `offset`, or `end` after the last one."""
        return position_in(self._revisions, offset, self.begin) if offset < len(self) else self.end

    def joined(self, later: Segment) -> Segment:
        """One segment for this one and `later`, which begins at its end."""
        keys = self._written_keys() + later._written_keys()
        return Segment(self.begin, later.end, keys, [*self._revisions, *later._revisions])

    def _written_keys(self) -> list[bytes]:
        return [*map(self._key, sorted(range(len(self)), key=self._offsets.__getitem__))]


def position_in(revisions: array[int] | list[int], offset: int, begin: HistoryCursor) -> HistoryCursor:
    """The position of one of the consecutive versions from `begin` on, which have `revisions`."""
    revision = revisions[offset]
    earlier = begin.skipped if revision == begin.revision else 0
    return HistoryCursor(revision, earlier + offset - bisect_left(revisions, revision))


class HistoryIndex:
    """The segments of one `KeySpace`."""

    def __init__(self) -> None:
        self._segments: list[Segment] = []
        """Invariant: they are in order and do not overlap. There may be gaps."""
        self.size_bytes = 0

    @property
    def is_full(self) -> bool:
        return self.size_bytes >= BYTES_MAX

    def at_or_after(self, cursor: HistoryCursor) -> Segment | None:
        """The segment that contains `cursor`, or else the next one."""
        at = bisect_right(self._segments, cursor, key=_end_of)
        return self._segments[at] if at < len(self._segments) else None

    def has_end(self, cursor: HistoryCursor) -> bool:
        """Whether a segment ends at `cursor`."""
        at = bisect_left(self._segments, cursor, key=_end_of)
        return at < len(self._segments) and self._segments[at].end == cursor

    def add(self, segment: Segment) -> None:
        """Insert `segment`, which lies in a gap.

        It absorbs neighbours that are not much larger. So watches that resume a few revisions apart
        do not leave thousands of segments, and no version is sorted more than a few times.
        """
        segments = self._segments
        first = stop = bisect_right(segments, segment.begin, key=_end_of)
        assert stop == len(segments) or segment.end <= segments[stop].begin
        while True:
            size_max = min(2 * len(segment), _JOINED_MAX - len(segment))
            if first and segments[first - 1].end == segment.begin and len(segments[first - 1]) <= size_max:
                segment, first = segments[first - 1].joined(segment), first - 1
            elif stop < len(segments) and segments[stop].begin == segment.end and len(segments[stop]) <= size_max:
                segment, stop = segment.joined(segments[stop]), stop + 1
            else:
                break
        self._replace(first, stop, [segment])

    def forget(self, revision: int) -> None:
        """Drop the segments that have only versions before `revision`."""
        self._replace(0, bisect_right(self._segments, HistoryCursor(revision), key=_end_of), [])

    def _replace(self, first: int, stop: int, segments: list[Segment]) -> None:
        self.size_bytes += sum(each.size_bytes for each in segments)
        self.size_bytes -= sum(each.size_bytes for each in self._segments[first:stop])
        self._segments[first:stop] = segments
