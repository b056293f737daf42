"""The number of live keys in each span of the key space.

Every range response has the count of its whole range, whatever its limit. With these numbers only
the spans at the two ends are scanned. They take about 100 bytes of memory per span.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

from replog.kv.commands import TO_THE_END
from replog.kv.disk.database import RocksDatabase
from replog.kv.disk.table import RowTable

_SPAN_KEYS: Final = 256
"""A span is split when it reaches twice this size."""


class KeyCounts:
    """Invariant: span `i` has `sizes[i]` keys of the table, from `starts[i]` up to the next start.

    The first start is `b""`, and no other is `TO_THE_END`.
    """

    def __init__(self, keys: RowTable, starts: list[bytes], sizes: list[int]) -> None:
        self._keys = keys
        self.starts = starts
        self.sizes = sizes

    @classmethod
    def counted(cls, keys: RowTable, database: RocksDatabase) -> KeyCounts:
        """Count the keys of a table that has nothing in its buffers."""
        starts: list[bytes] = []
        sizes: list[int] = []
        last = b""
        for some in database.keys(keys.prefix, keys.prefix_end, _SPAN_KEYS):
            starts.append(_separator(last, some[0])[1:] if last else b"")
            sizes.append(len(some))
            last = some[-1]
        return cls(keys, starts or [b""], sizes or [0])

    def add(self, key: bytes) -> None:
        """`key` was just added to the table."""
        at = bisect_right(self.starts, key) - 1
        self.sizes[at] += 1
        if self.sizes[at] >= 2 * _SPAN_KEYS:
            rows = self._keys.scan(self.starts[at], self._end_of(at), _SPAN_KEYS + 1)
            self.starts.insert(at + 1, _separator(rows[-2][0], rows[-1][0]))
            self.sizes[at : at + 1] = _SPAN_KEYS, self.sizes[at] - _SPAN_KEYS

    def remove(self, key: bytes) -> None:
        """`key` was removed. Adjacent empty spans are joined."""
        at = bisect_right(self.starts, key) - 1
        self.sizes[at] -= 1
        if not self.sizes[at]:
            for later in (at + 1, at):
                if 0 < later < len(self.sizes) and not self.sizes[later] and not self.sizes[later - 1]:
                    del self.starts[later], self.sizes[later]

    def between(self, key: bytes, end: bytes) -> int:
        """The number of keys in a range."""
        spans = self._spans(key, end)
        total = sum(self.sizes[spans.start : spans.stop])
        for at in {spans[0], spans[-1]} if spans else ():
            bounds = self._clipped(at, key, end)
            if self.sizes[at] and bounds != (self.starts[at] or b"\0", self._end_of(at)):
                total += len(self._keys.scan(*bounds, self.sizes[at])) - self.sizes[at]
        return total

    def occupied(self, key: bytes, end: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
        """The parts of a range that may have keys. An empty span may hide a million tombstones."""
        spans = self._spans(key, end)
        return (self._clipped(at, key, end) for at in (spans[::-1] if reverse else spans) if self.sizes[at])

    def _spans(self, key: bytes, end: bytes) -> range:
        if end != TO_THE_END and end <= key:
            return range(0)
        stop = len(self.starts) if end == TO_THE_END else bisect_left(self.starts, end)
        return range(bisect_right(self.starts, key) - 1, stop)

    def _end_of(self, at: int) -> bytes:
        return self.starts[at + 1] if at + 1 < len(self.starts) else TO_THE_END

    def _clipped(self, at: int, key: bytes, end: bytes) -> tuple[bytes, bytes]:
        ends = [each for each in (end, self._end_of(at)) if each != TO_THE_END]
        return max(key, self.starts[at]), min(ends, default=TO_THE_END)


def _separator(before: bytes, first: bytes) -> bytes:
    """The shortest prefix of `first` that is greater than `before`."""
    shared = next(size for size in range(len(first)) if before[size : size + 1] != first[size : size + 1])
    return first[: shared + 1]
