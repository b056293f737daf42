"""Answers a `Read` with one page of records.

Pages are small, since they are read on the event loop. Records are sent as they are stored, without
being encoded again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate, islice
from typing import Final

from msgspec import Raw
from msgspec.msgpack import Decoder

from replog.errors import PositionUnknown, RecordsRemoved, StateCorrupt, Unavailable
from replog.events.head import BLOCK_BYTES, Head
from replog.events.prefixes import PrefixFinder
from replog.events.protocol import Follow, Read, Refusal, Scan, encode
from replog.events.values import Record
from replog.events.view import View, as_array

PAGE_BYTES: Final = 256 << 10
"""A page ends with the record that reaches this size."""
PAGE_RECORDS: Final = 4096
_GAP_PAGES_MAX: Final = 16
_GAPS_MAX: Final = 1024
_SEEKS_MAX: Final = 128
_NEAR_RECORDS: Final = 32
"""A record of a stream counts as a seek if it is further than this from the one before."""
RECORD: Final = Decoder(Record)


class Pager:
    """One read of a stream or of the whole log, whose newest record has the number `newest`."""

    def __init__(self, read: Read, head: Head, view: View, newest: int, prefixes: PrefixFinder) -> None:
        self._read, self._head, self._view, self._newest, self._prefixes = read, head, view, newest, prefixes
        self._deleted = view.deletion(read.stream).version if read.stream is not None else 0

    def start(self) -> int:
        """The number of the first record to return. Raises `Refusal`."""
        read, head = self._read, self._head
        if read.anchor is not None:
            head.check_anchor(read.anchor)
        if (
            self._view.horizon
            and isinstance(read, Follow)
            and read.searched is not None
            and read.searched.position + 1 >= head.oldest.position
            and head.has(read.searched)
        ):
            return self._number_at(read.searched.position + 1)
        # The stream may have been forgotten, and have issued the reader's versions again.
        is_old = read.anchor is not None and read.anchor.position < self._view.horizon
        if is_old and read.stream and read.stream not in head.consumed_streams():
            raise Refusal(RecordsRemoved, head.oldest.position, self._number_at(head.oldest.position))
        if read.start is None:
            return self._newest if read.backwards else self._earliest()
        start = min(read.start, self._newest) if read.backwards else max(read.start, self._deleted + 1)
        if start > self._newest + 1:
            what = "position" if read.stream is None else "version"
            raise Refusal(PositionUnknown, f"cannot start at {what} {start}, since the newest is {self._newest}")
        if start > self._deleted and start < (oldest := self._number_at(head.oldest.position)):
            raise Refusal(RecordsRemoved, head.oldest.position, None if read.stream is None else oldest)
        return start

    def entries(self) -> tuple[list[bytes], int, int]:
        """Return the page's records, the number to read next, and the last one that there is."""
        read, number = self._read, self.start()
        step, last = (-1, self._earliest()) if read.backwards else (1, self._newest)
        if not read.limit or (available := (last - number) * step + 1) <= 0:
            return [], number, last
        if read.stream is not None:
            entries = self._of_stream(read.stream, number, min(read.limit, PAGE_RECORDS, available))
            return entries, number + step * len(entries), last
        if not isinstance(read, Scan):
            return *self._beyond_gap(number, last, step), last
        if read.prefix and available > _NEAR_RECORDS:
            return *self._of_prefix(read.prefix, number, last, step), last
        return *self._of_log(number, available), last

    def _beyond_gap(self, start: int, last: int, step: int) -> tuple[list[bytes], int]:
        """As `_of_log`, for a `Read`, whose sender takes an empty page for the end."""
        gaps = self._view.gaps
        number = gaps.get((start, step), start)
        for _ in range(_GAP_PAGES_MAX):
            if (available := (last - number) * step + 1) <= 0:
                return [], number
            entries, number = self._of_log(number, available)
            if entries:
                return entries, number
        if len(gaps) >= _GAPS_MAX:
            gaps.clear()
        gaps[start, step] = number
        raise Unavailable("the node is still passing deleted records, which a client of replog 0.16 does by itself")

    def page(self) -> bytes:
        read, (entries, following, last) = self._read, self.entries()
        if not isinstance(read, Scan):
            return encode((Raw(as_array(entries)), following, last))
        searched = following + 1 if read.backwards else following - 1
        has_anchor = read.stream is None and following != read.start and 1 <= searched <= self._newest
        if isinstance(read, Follow) and following > last and read.since_ms is None:
            searched = self._head.last_position
            has_anchor = searched > 0
        return encode((Raw(as_array(entries)), following, last, self._head.anchor_at(searched) if has_anchor else None))

    # -- finding the start --

    def _earliest(self) -> int:
        """The number of the oldest record that is retained, and not older than `since_ms`."""
        position, since_ms = self._head.oldest.position, self._read.since_ms
        if since_ms is not None:
            block = self._view.first_block("time_ms", since_ms)
            end = self._head.last_position + 1 if block is None else block.position
            if end > position:  # the block before may end with such records
                position = self._view.block_of(end - 1).position
                records = map(RECORD.decode, self._view.visible(self._forwards(position, end - position, BLOCK_BYTES)))
                position = next((each.position for each in records if each.time_ms >= since_ms), end)
        return self._number_at(position)

    def _number_at(self, position: int) -> int:
        """The number of the first record from the retained `position` on."""
        if self._read.stream is None or position == 1:
            return position + self._deleted
        return next(self._view.positions(self._read.stream, self._deleted + 1, position), (self._newest + 1, 0))[0]

    # -- reading --

    def _of_log(self, start: int, available: int) -> tuple[list[bytes], int]:
        """Search one page of the log. Returns the matching records, and the next position."""
        read, prefix = self._read, self._read.prefix if isinstance(self._read, Scan) else ""
        step, count = -1 if read.backwards else 1, min(available, PAGE_RECORDS)
        # A small limit needs few records, unless they are hidden.
        for size in dict.fromkeys([min(count, read.limit), count]):
            searched = self._backwards(start, size) if read.backwards else self._forwards(start, size, PAGE_BYTES)
            entries = self._view.visible(searched, prefix)
            if len(entries) >= read.limit:
                return entries[: read.limit], RECORD.decode(entries[read.limit - 1]).position + step
            if len(searched) < size:
                break
        return entries, start + step * len(searched)

    def _of_prefix(self, prefix: str, start: int, last: int, step: int) -> tuple[list[bytes], int]:
        """As `_of_log`, but let the index pass the records of other streams."""
        positions, following = self._prefixes.find(self._view, prefix, range(start, last + step, step), _SEEKS_MAX)
        if len(positions) == _SEEKS_MAX and abs(positions[-1] - positions[0]) < _SEEKS_MAX * _NEAR_RECORDS:
            positions, following = [], positions[0]  # searching a page is cheaper than these seeks
        if not positions:
            available = (last - following) * step + 1
            return self._of_log(following, available) if available else ([], following)
        entries: list[bytes] = []
        window: list[bytes] = []
        window_start = size_bytes = 0
        for position in positions:
            if len(entries) >= self._read.limit or size_bytes >= PAGE_BYTES:
                following = position
                break
            if not 0 <= position - window_start < len(window):
                window_start, window = position, self._view.entries(position, _NEAR_RECORDS, 0)
            entries.append(window[position - window_start])
            size_bytes += len(entries[-1])
        return self._view.visible(entries, prefix), following

    def _forwards(self, position: int, count: int, bytes_max: int) -> list[bytes]:
        entries: list[bytes] = []
        while len(entries) < count and bytes_max > 0:
            more = self._view.entries(position + len(entries), count - len(entries), min(bytes_max, count * 512))
            sizes = list(accumulate(map(len, more)))
            entries += more[: bisect_left(sizes, bytes_max) + 1]
            bytes_max -= sizes[-1]
        return entries

    def _backwards(self, position: int, count: int) -> list[bytes]:
        block = self._view.first_block("offset", self._view.block_of(position).offset - PAGE_BYTES)
        assert block is not None
        first = max(block.position, position - count + 1)
        return self._forwards(first, position - first + 1, PAGE_BYTES + BLOCK_BYTES)[::-1]

    def _of_stream(self, stream: str, start: int, count: int) -> list[bytes]:
        read, first_position = self._read, self._head.oldest.position
        found: Iterable[tuple[int, int]]
        if read.backwards:
            count = min(count, _SEEKS_MAX)
            found = list(islice(self._view.positions(stream, start - count + 1, first_position), count))[::-1]
        else:
            # Searching from the anchor skips old buckets, but a client may have sent any anchor.
            after = max(first_position, read.anchor.position if read.anchor is not None else 0)
            is_before = next(self._view.positions(stream, start, after), (0, 0))[0] == start
            found = islice(self._view.positions(stream, start, after if is_before else first_position), count)
        entries: list[bytes] = []
        window: list[bytes] = []
        window_start = size_bytes = seeks = previous = bytes_ahead = 0
        for _, position in found:
            if not 0 <= position - window_start < len(window):
                is_dense = 0 < position - previous <= _NEAR_RECORDS
                bytes_ahead = min(2 * bytes_ahead + BLOCK_BYTES, PAGE_BYTES // 4) if is_dense else 0
                window_start, window = position, self._view.entries(position, 1 + bytes_ahead // 64, bytes_ahead)
            entry = window[position - window_start]
            record = RECORD.decode(entry)
            # SQLite has no checksums, so the index is checked against the record, which has one.
            if record.stream != stream or abs(record.version - start) != len(entries):
                raise StateCorrupt(f"{self._view.index.path} has a wrong position for stream {stream!r}")
            entries.append(entry)
            size_bytes += len(entry)
            seeks += abs(position - previous) > _NEAR_RECORDS
            previous = position
            if size_bytes >= PAGE_BYTES or seeks >= _SEEKS_MAX:
                break
        if not entries:
            raise StateCorrupt(f"{self._view.index.path} lacks version {start} of stream {stream!r}")
        return entries
