"""Loading the versions of a snapshot into an empty database, in bulk.

The rows are those that `DiskVersions.append` would write, but they go straight into sorted files.
A snapshot is in the order of the writes, which is that of the tables `history` and `values`. The
other tables are in key order, so their rows wait in buffers. Full buffers are sorted and *spilled*
to new files, whose rows shadow those of earlier ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from itertools import chain, islice
from typing import Final

from replog.config import MIB
from replog.errors import SnapshotCorrupt
from replog.kv.commands import Item, encode_put
from replog.kv.disk.database import DELETED, BulkWriter, RocksDatabase
from replog.kv.disk.rows import INLINE_BYTES_MAX, LEASE, POSITION, Current, HistoryRow, Tables, decode_current, encode
from replog.kv.disk.table import ROW_BYTES, RowTable
from replog.kv.versions.order import KeyOrder

_BATCH_ITEMS: Final = 1024
_BATCH_BYTES: Final = MIB // 4
"""A batch is small enough to stay in the CPU cache until its rows are written."""
_FILE_BYTES: Final = 64 * MIB
"""As RocksDB's own files. The index of a file is in memory until it is finished."""
_FILTER_BITS: Final = 2**26
"""With 10 million keys, one new key in seven is looked up in vain."""


class _KeyedRows:
    """The buffer of a table that is in key order."""

    def __init__(self, table: RowTable, writer: BulkWriter) -> None:
        self._table = table
        self._writer = writer
        self.rows: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        """The row of `key`, buffered or spilled. It is None or `DELETED` if there is none."""
        row = self.rows.get(key)
        return self._table.get(key) if row is None else row

    def spill(self) -> None:
        order = KeyOrder()
        for _ in order.add_in_steps([*self.rows]):
            pass  # other threads can take the GIL between the steps
        for keys in order.blocks:
            self._writer.write(keys, [*map(self.rows.pop, keys)])
        self._writer.finish()
        self.rows.clear()


class Loader:
    """Writes the rows of one snapshot. The database is not usable unless `load` has returned."""

    def __init__(
        self, database: RocksDatabase, tables: Tables, buffer_bytes: int, on_large_put: Callable[[bytes, int], None]
    ) -> None:
        """`on_large_put` is called with the key and the size of each put that is not inline."""
        self._buffer_bytes = buffer_bytes
        self._on_large_put = on_large_put
        self._writers = [BulkWriter(database, table.prefix) for table in tables.all]
        self._history, self._values, live, deleted, leased = self._writers
        self._live = _KeyedRows(tables.live, live)
        """Invariant: it has every key written since the last spill, if only as `DELETED`."""
        self._deleted = _KeyedRows(tables.deleted, deleted)
        self._leased = _KeyedRows(tables.leased, leased)
        self._buffered_bytes = 0
        self._filter = bytearray()
        """A Bloom filter of the spilled keys, with one hash. It is empty until the first spill."""
        self.versions = self.put_bytes = self.live_keys = 0
        self.last_revision = self.last_number = 0

    def load(self, items: Iterable[Item]) -> None:
        """Raises `SnapshotCorrupt`, `DiskFull` or `LocalFailure`."""
        with ExitStack() as stack:
            for writer in self._writers:
                stack.enter_context(closing(writer))
            rest = iter(items)
            while self._add_batch(rest):
                for writer in (self._history, self._values):
                    if writer.size_bytes >= _FILE_BYTES:
                        writer.finish()
                if self._buffered_bytes >= self._buffer_bytes:
                    self._add_to_filter()
                    self._spill()
            self._spill()
            self._history.finish()
            self._values.finish()

    def _add_batch(self, items: Iterator[Item]) -> bool:
        """Write the history of some items, and buffer their other rows. Returns False for none."""
        buffered, spilled, pack = self._live.rows, self._filter, POSITION.pack
        last, number = self.last_revision, self.last_number
        newest: dict[bytes, Current] = {}
        """The last version of each key in this batch. A tombstone has the size 0."""
        positions, rows, large_positions, large_puts = [], [], [], []
        put_bytes = added_keys = 0
        for item in islice(items, _BATCH_ITEMS):
            key, revision, version, lease = item.key, item.revision, item.version, item.lease
            if revision > last:
                last, number = revision, 0
            elif revision == last:
                number += 1
            else:
                raise SnapshotCorrupt(f"key-value snapshot has revision {revision} after {last}")
            position = pack(revision, number)
            if version:
                created, inline = item.created, encode_put(key, item.value)
            else:
                created, inline = 0, b""
            size = len(inline)
            if size > INLINE_BYTES_MAX:
                large_positions.append(position)
                large_puts.append(inline)
                self._on_large_put(key, size)
                inline = b""
            before = newest.get(key)
            if before is None and (
                key in buffered or (spilled and spilled[(bit := hash(key) % _FILTER_BITS) >> 3] >> (bit & 7) & 1)
            ):
                before = self._find(key)
            newest[key] = current = Current(position, revision, created, version, lease, size, inline)
            if before is None:
                added_keys += 1
                row = HistoryRow(key, created, version, lease, inline, b"", 0)
            else:
                row = HistoryRow(key, created, version, lease, inline, before.position, before.size)
            if lease or not size or (before is not None and (before.lease or not before.size)):
                self._note_deletion_and_lease(key, current, before)
            positions.append(position)
            rows.append(encode(row))
            put_bytes += size
            if put_bytes >= _BATCH_BYTES:
                break
        self._history.write(positions, rows)
        self._values.write(large_positions, large_puts)
        self._buffer_live(newest)
        self.last_revision, self.last_number = last, number
        self.versions += len(rows)
        self.put_bytes += put_bytes
        self.live_keys += added_keys
        return bool(rows)

    def _find(self, key: bytes) -> Current | None:
        """The last version of `key` in earlier batches."""
        if row := self._live.get(key):
            return decode_current(row)
        position = self._deleted.get(key)
        return Current(position, 0, 0, 0, 0, 0, b"") if position else None

    def _note_deletion_and_lease(self, key: bytes, current: Current, before: Current | None) -> None:
        was_deleted = before is not None and not before.size
        if was_deleted or not current.size:
            self._buffer(self._deleted, key, DELETED if current.size else current.position)
            self.live_keys += was_deleted - (not current.size)
        if current.lease != (before.lease if before is not None else 0):
            self._buffer(self._leased, key, LEASE.pack(current.lease) if current.lease else DELETED)

    def _buffer(self, buffer: _KeyedRows, key: bytes, row: bytes) -> None:
        if key not in buffer.rows:
            self._buffered_bytes += ROW_BYTES + len(key) + POSITION.size
        buffer.rows[key] = row

    def _buffer_live(self, newest: dict[bytes, Current]) -> None:
        buffered = self._live.rows
        rows = [encode(each) if each.size else DELETED for each in newest.values()]
        self._buffered_bytes += ROW_BYTES * len(rows) + sum(map(len, chain(newest, rows)))
        for key in newest.keys() & buffered.keys():
            self._buffered_bytes -= ROW_BYTES + len(key) + len(buffered[key])
        buffered.update(zip(newest, rows, strict=True))

    def _add_to_filter(self) -> None:
        spilled = self._filter = self._filter or bytearray(_FILTER_BITS // 8)
        for key in self._live.rows:
            bit = hash(key) % _FILTER_BITS
            spilled[bit >> 3] |= 1 << (bit & 7)

    def _spill(self) -> None:
        for buffer in (self._live, self._deleted, self._leased):
            buffer.spill()
        self._buffered_bytes = 0
