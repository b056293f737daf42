"""A sorted table of the database, with the writes since the last checkpoint in memory."""

from __future__ import annotations

from collections.abc import Iterator
from threading import Lock
from typing import Final

from replog.kv.commands import TO_THE_END
from replog.kv.disk.database import STORED_ROW_BYTES, Rows, RowSource
from replog.kv.steps import uncollected
from replog.kv.versions.order import KeyOrder

ROW_BYTES: Final = 160
"""The memory charged for a buffered row, in addition to its key and value."""
_UNSORTED_MAX: Final = 2048
_MERGED_MAX: Final = 16_384
"""A published buffer with more rows is kept as it is: copying them would take too long."""


class Buffer:
    """Rows that shadow older ones. Only the newest buffer of a table changes."""

    __slots__ = ("_order", "rows", "size_bytes", "unsorted")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.size_bytes = 0
        self.unsorted: list[bytes] = uncollected([])
        """The keys that are not in `_order` yet."""
        self._order = KeyOrder()

    def ordered(self) -> KeyOrder:
        if self.unsorted:
            self._order.add(self.unsorted)
            self.unsorted.clear()
        return self._order

    def scan(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> Rows:
        return [(each, self.rows[each]) for each in self.ordered().first(key, end, limit, reverse=reverse)]


def stored_bytes(sealed: tuple[Buffer, ...]) -> int:
    """The disk space for the rows of these buffers that no newer one shadows."""
    sizes = {key: len(key) + len(value) for each in sealed[::-1] for key, value in each.rows.items()}
    return sum(sizes.values()) + len(sizes) * STORED_ROW_BYTES


class RowTable:
    """The rows whose keys in the database start with one byte, `prefix`."""

    def __init__(self, source: RowSource, prefix: bytes, older: tuple[Buffer, ...] = ()) -> None:
        self.source = source
        self.prefix = prefix
        self.prefix_end = bytes((prefix[0] + 1,))
        self._top = Buffer()
        self._buffers = (self._top, *older)
        """Newest first."""
        self._replacing = Lock()
        """Held to replace `_buffers`, which the flush thread does too."""

    def get(self, key: bytes) -> bytes | None:
        for buffer in self._buffers:
            if key in buffer.rows:
                return buffer.rows[key] or None
        return self.source.get(self.prefix + key)

    def set(self, key: bytes, value: bytes) -> None:
        """`value` may be `DELETED`."""
        top = self._top
        if key not in top.rows:
            top.unsorted.append(key)
        top.rows[key] = value
        top.size_bytes += ROW_BYTES + len(key) + len(value)

    def scan(self, key: bytes, end: bytes, limit: int, *, reverse: bool = False) -> Rows:
        """The first `limit` rows from `key` up to `end`, or the last ones in descending order."""
        found: Rows = []
        while len(found) < limit:
            buffers = self._buffers  # before the database is read, so that no flush drops a row
            high = self.prefix_end if end == TO_THE_END else self.prefix + end
            stored = self.source.scan(self.prefix + key, high, limit, reverse=reverse)
            parts = [[(each[1:], value) for each, value in stored]]
            parts += [
                part for each in buffers[::-1] if each.rows and (part := each.scan(key, end, limit, reverse=reverse))
            ]
            if len(parts) == 1:
                return (found + parts[0])[:limit]
            rows = dict(parts[0])
            for part in parts[1:]:
                rows.update(part)
            # Beyond the last key of a part that was cut off, that part's rows are unknown.
            lasts = [part[-1][0] for part in parts if len(part) == limit]
            last = (max if reverse else min)(lasts, default=None)
            keys = sorted(rows, reverse=reverse)
            found += [
                (each, rows[each]) for each in keys[: keys.index(last) + 1 if last is not None else None] if rows[each]
            ]
            if last is None or (reverse and last == key):
                break
            key, end = (key, last) if reverse else (last + b"\0", end)
        return found[:limit]

    def rows(self, key: bytes, end: bytes, step: int) -> Iterator[Rows]:
        """All rows of a range, `step` at a time. The table may be written between the steps."""
        while found := self.scan(key, end, step):
            yield found
            if len(found) < step:
                return
            key = found[-1][0] + b"\0"

    def sort_some(self) -> None:
        """Keep the sorting that the next scan has to do short."""
        if len(self._top.unsorted) >= _UNSORTED_MAX:
            self._top.ordered()

    # -- buffers ----------------------------------------------------------------------------------

    @property
    def buffered_bytes(self) -> int:
        return sum([buffer.size_bytes for buffer in self._buffers])

    @property
    def unstored_bytes(self) -> int:
        """An upper bound on the disk space for the buffers, which counts overwritten rows too."""
        return sum([each.size_bytes - len(each.rows) * (ROW_BYTES - STORED_ROW_BYTES) for each in self._buffers])

    def branch(self) -> RowTable:
        """A table with the same rows, whose changes are private until `merge`."""
        return RowTable(self.source, self.prefix, self._buffers)

    def merge(self, branch: RowTable) -> None:
        changes, top = branch._top, self._top
        if len(changes.rows) > _MERGED_MAX:
            self._push(changes)
        else:
            top.rows.update(changes.rows)
            top.unsorted += changes.rows
            top.size_bytes += changes.size_bytes

    def _push(self, top: Buffer) -> None:
        with self._replacing:
            self._top, self._buffers = top, (top, *(each for each in self._buffers if each.rows))

    def seal(self) -> tuple[Buffer, ...]:
        """Start a new buffer, and return all that are not stored yet."""
        self._push(Buffer())
        return self._buffers[1:]

    def changes(self, sealed: tuple[Buffer, ...]) -> Iterator[tuple[bytes, bytes]]:
        """The rows of `sealed` for `Database.commit`, oldest first."""
        prefix = self.prefix
        return ((prefix + key, value) for buffer in sealed[::-1] for key, value in buffer.rows.items())

    def release(self, sealed: tuple[Buffer, ...]) -> None:
        """Drop buffers that are stored now. Any thread may call this."""
        with self._replacing:
            self._buffers = tuple(each for each in self._buffers if each not in sealed)

    def freeze(self) -> list[dict[bytes, bytes]]:
        """The buffered rows as they are now, for `frozen`. Take the `View` after this."""
        return [each.rows.copy() if each is self._top else each.rows for each in self._buffers]

    def frozen(self, view: RowSource, buffered: list[dict[bytes, bytes]]) -> RowTable:
        """A table that shares nothing mutable with this one. Building it may take a while."""
        table = RowTable(view, self.prefix)
        for rows in reversed(buffered):
            for key, value in rows.items():
                table.set(key, value)
                table.sort_some()
        return table
