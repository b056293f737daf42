"""`DiskVersions`: the MVCC key space in the tables of `replog.kv.disk.rows`.

Compaction walks the history from where it last stopped. Each version frees its predecessor, and a
tombstone also frees itself.

A command with very many writes runs in steps on a *branch*: a copy with private write buffers,
which readers do not see until it is merged.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import accumulate, chain
from typing import Final, cast

from replog.config import MIB
from replog.errors import DiskFull
from replog.kv.commands import PUT, PUT_HEAD_BYTES, TO_THE_END, Item, Put, encode_put
from replog.kv.disk.counts import KeyCounts
from replog.kv.disk.database import DELETED, INDEX_FACTOR, RocksDatabase
from replog.kv.disk.loading import Loader
from replog.kv.disk.rows import (
    INLINE_BYTES_MAX,
    LEASE,
    POSITION,
    Current,
    HistoryRow,
    SavedTotals,
    StoredVersion,
    Tables,
    decode_current,
    decode_written,
    encode,
)
from replog.kv.disk.table import RowTable, stored_bytes
from replog.kv.ranges import NEWEST
from replog.kv.steps import draining, finished, merge_sort
from replog.kv.versions.keyspace import KeySpace, removal_mark
from replog.kv.versions.scans import scan
from replog.kv.versions.version import MARK_MASK, VERSION_BYTES, Version, first_versions, written_by
from replog.wal.format.checksum import crc32

STEP: Final = 128
"""The keys that one step writes or frees, in about 2 ms."""
_STEP_SECONDS: Final = 0.002
"""A step ends earlier if its reads wait for the disk."""
_LOOKUP_SECONDS: Final = 0.05
"""For a burst of `estimated_bytes`. It is long, since an estimate may refuse a write that fits."""
_SIZE_BUCKETS: Final = 16_384
BUFFER_BYTES: Final = 24 * MIB
"""The size of the write buffers at which a checkpoint is due."""
_FROZEN_BLOCK_ITEMS: Final = 256
"""As in `replog.kv.versions.versions`, so that both engines write the same snapshot blocks."""
_GARBAGE_BYTES_MIN: Final = 4 * MIB
"""The files are rewritten once this much was freed, and half as much as remains."""
_URGENT_GARBAGE_SHARE: Final = 64
"""While space is short, 1/n of what remains is enough."""
_CREDIT_MAX: Final = 4096
_LOADED_BYTES_MAX: Final = 4 * MIB
_PREVIOUS_BYTES_MAX: Final = 16 * MIB
_NUMBER_MAX: Final = 2**32 - 1
_START: Final = POSITION.pack(0, 0)
_NewestRows = tuple[bytes | None, bytes | None]
"""A key's rows in `live` and in `deleted`. It has at most one of them."""


class _Newest:
    """See `KeySpace.newest`."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables

    def get(self, key: bytes, /) -> Version | None:
        row = self._tables.live.get(key)
        return self._tables.current(key, row) if row else self._tables.at(self._tables.deleted.get(key))

    def __getitem__(self, key: bytes, /) -> Version:
        found = self.get(key)
        if found is None:
            raise self._tables.live.source.corrupt(f"key {key[:64]!r} is missing")
        return found


class DiskVersions(KeySpace):
    """The disk engine. Any method may raise `LocalFailure`."""

    read_cost = 8

    def __init__(self, database: RocksDatabase, clock: Callable[[], float], tables: Tables | None = None) -> None:
        """`clock` times the steps, in seconds."""
        super().__init__()
        self.database = database
        self._clock = clock
        self._tables = tables or Tables.of(database)
        self.newest = _Newest(self._tables)
        self._counts = KeyCounts(self._tables.live, [b""], [0])
        self.stored = 0
        """The number of versions that are not freed yet."""
        self._appended = 0
        self._last_revision = self._last_number = 0
        """The position of the last write."""
        self._uncleaned = _START
        """Invariant: no version before this position has anything left to free."""
        self._credit = 0
        """The versions that compaction may visit now. At one per write, it slows writes evenly."""
        self._garbage_bytes = 0
        """The size of what was freed since the files were last rewritten."""
        self._is_rewrite_urgent = False
        self._put_bytes_max: defaultdict[int, int] = defaultdict(int)
        """The largest put that this process has written, by a hash of its key."""
        self._older_bytes_max = INLINE_BYTES_MAX
        """The largest put of an earlier process that a lookup has found."""
        self._lookups_charged_until = 0.0

    # -- writing ----------------------------------------------------------------------------------

    @property
    def appended(self) -> int:
        return self._appended

    def append(
        self,
        key: bytes,
        put: bytes,
        revision: int,
        lease: int = 0,
        item: Item | None = None,
        rows: _NewestRows | None = None,
    ) -> int:
        """Append a put, or a tombstone if `put` is empty. Returns the key's former lease, or 0.

        The numbers of the version follow from its predecessor, unless they are given in `item`.
        `rows` are the key's, if the caller has read them already.
        """
        tables = self._tables
        self._last_number = self._last_number + 1 if revision == self._last_revision else 0
        self._last_revision = revision
        position = POSITION.pack(revision, self._last_number)
        if row := rows[0] if rows else tables.live.get(key):
            before = decode_current(row)
            previous, previous_size, former_lease = before.position, before.size, before.lease
            created, version = before.created, before.version + 1
        else:
            previous, previous_size, former_lease = (rows[1] if rows else tables.deleted.get(key)) or b"", 0, 0
            created, version = revision, 1
        if item is not None:
            created, version = item.created, item.version
        inline = put if len(put) <= INLINE_BYTES_MAX else b""
        if not put:
            created = version = 0
            tables.deleted.set(key, position)
            if row:
                tables.live.set(key, DELETED)
                self._counts.remove(key)
        else:
            tables.live.set(key, encode(Current(position, revision, created, version, lease, len(put), inline)))
            if not inline:
                tables.values.set(position, put)
                self._note_large_put(key, len(put))
            if not row:
                self._counts.add(key)
                if previous:
                    tables.deleted.set(key, DELETED)
        if lease != former_lease:
            tables.leased.set(key, LEASE.pack(lease) if lease else DELETED)
        tables.history.set(position, encode(HistoryRow(key, created, version, lease, inline, previous, previous_size)))
        self.stored += 1
        self._appended += 1
        self.size_bytes += VERSION_BYTES + len(put)
        self.sum += crc32(put or key, revision & MARK_MASK)
        return former_lease

    def _note_large_put(self, key: bytes, size_bytes: int) -> None:
        bucket = crc32(key) % _SIZE_BUCKETS
        self._put_bytes_max[bucket] = max(self._put_bytes_max[bucket], size_bytes)

    def put(self, revision: int, key: bytes, value: bytes, lease: int = 0) -> None:
        self.append(key, encode_put(key, value), revision, lease)

    def put_encoded(self, revision: int, payloads: Sequence[bytes], is_over: Callable[[], bool], /) -> list[int]:
        """At most one step of puts, and fewer if time runs out."""
        revisions = []
        for number, payload in enumerate(payloads[:STEP], revision + 1):
            size = payload[1] if len(payload) > 1 and payload[0] == PUT else 0
            key = payload[PUT_HEAD_BYTES : PUT_HEAD_BYTES + size]
            if not size or len(key) != size:
                break
            lease = self.append(key, payload, number)  # the key and lease suffice, which saves a read
            if lease and self.on_superseded is not None:
                self.on_superseded((Version(key, b"", 0, 0, 0, None, lease),))
            revisions.append(number)
            if is_over():
                break
        return revisions

    def can_put_all(self, count: int) -> bool:
        return count <= STEP

    def put_all(self, revision: int, puts: Sequence[Put]) -> Iterator[None]:
        found: list[_NewestRows] = []
        for _ in self.paced([each.key for each in puts], lambda key: found.append(self._newest_rows(key))):
            if len(found) < len(puts):
                yield
        for each, rows in zip(first_versions(puts, revision), found, strict=True):
            lease = self.append(each.key, each.put, revision, each.lease, None, rows)
            if lease and self.on_superseded is not None:
                self.on_superseded((Version(each.key, b"", 0, 0, 0, None, lease),))

    def _newest_rows(self, key: bytes) -> _NewestRows:
        row = self._tables.live.get(key)
        return row, None if row else self._tables.deleted.get(key)

    def adopt(self, item: Item) -> None:
        self.append(item.key, written_by(item), item.revision, item.lease, item)

    def remove(self, revision: int, found: Sequence[Version]) -> None:
        for version in found:
            self.append(version.key, b"", revision)
        if self.on_superseded is not None:
            self.on_superseded(found)

    def remove_in_steps(
        self, revision: int, steps: Iterable[list[Version]], has_single_mark: Callable[[int], bool]
    ) -> Generator[None, None, int]:
        """`remove` each list of `steps`, which are in key order. Returns the number of keys."""
        total, count, first, last = self.sum, 0, b"", b""
        for found in steps:
            if found:
                self.remove(revision, found)
                self._sort_some()
                count, first, last = count + len(found), first or found[0].key, found[-1].key
            yield
        if has_single_mark(count):
            self.sum = total + removal_mark(revision, first, last, count)
        return count

    def remove_range(self, revision: int, key: bytes, end: bytes, marks_sum: int | None = None) -> None:
        finished(self.remove_in_steps(revision, scan(self, key, end, NEWEST), lambda _: marks_sum is None))

    def remove_keys(self, revision: int, keys: set[bytes], *, has_single_mark: bool) -> Generator[None, None, int]:
        """`remove_in_steps` for live keys in any order."""
        ordered = merge_sort(draining([*keys]), None, step_items=STEP)
        parts = (part for some in ordered for part in self.paced(some, self._tables.live.get))
        steps = ([*map(self.newest.__getitem__, part)] for part in parts)
        return self.remove_in_steps(revision, steps, lambda _: has_single_mark)

    # -- reading ----------------------------------------------------------------------------------

    def live(self, key: bytes) -> Version | None:
        row = self._tables.live.get(key)
        return self._tables.current(key, row) if row else None

    def live_bytes(self, key: bytes) -> int:
        row = self._tables.live.get(key)
        return decode_current(row).size if row else 0

    def estimated_bytes(self, key: bytes) -> int:
        began = self._clock()
        bound_bytes = max(self._put_bytes_max[crc32(key) % _SIZE_BUCKETS], self._older_bytes_max)
        if self._lookups_charged_until > began + _LOOKUP_SECONDS:
            return bound_bytes
        if (size_bytes := self.live_bytes(key)) > bound_bytes:
            self._older_bytes_max = size_bytes
        # Charged twice, so that the lookups of all callers take at most half of the time.
        self._lookups_charged_until = max(self._lookups_charged_until, began) + 2 * (self._clock() - began)
        return size_bytes

    def step_timer(self) -> Callable[[], bool]:
        clock = self._clock
        ends = clock() + _STEP_SECONDS
        return lambda: clock() > ends

    def __len__(self) -> int:
        return sum(self._counts.sizes)

    @property
    def last_written(self) -> int:
        return self._last_revision

    def writes_after(self, revision: int) -> int:
        return max(0, self._last_revision - revision) + self._last_number

    def _live_rows(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[tuple[bytes, bytes]]:
        rows: list[tuple[bytes, bytes]] = []
        for low, high in self._counts.occupied(key, end, reverse=reverse):
            rows += self._tables.live.scan(low, high, limit - len(rows), reverse=reverse)
            if len(rows) == limit:
                break
        return rows

    def first_live(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[Version]:
        return [self._tables.current(*row) for row in self._live_rows(key, end, limit, reverse=reverse)]

    def known_keys(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[bytes]:
        live = self._live_rows(key, end, limit, reverse=reverse)
        deleted = self._tables.deleted.scan(key, end, limit, reverse=reverse)
        return sorted([each for each, _ in live + deleted], reverse=reverse)[:limit]

    def count(self, key: bytes, end: bytes) -> int:
        return self._counts.between(key, end) if end else int(self._tables.live.get(key) is not None)

    def count_known(self, key: bytes, end: bytes) -> int:
        deleted = len(self._tables.deleted.scan(key, end, STEP))
        return self.count(key, end) + deleted if deleted < STEP else sys.maxsize

    def between(self, key: bytes, end: bytes) -> Iterator[Version]:
        if not end:
            return iter([found] if (found := self.live(key)) is not None else [])
        return chain.from_iterable(scan(self, key, end, NEWEST))

    def since(self, revision: int, limit: int, skipped: int = 0) -> list[Version]:
        if revision > self._last_revision:
            return []
        first = POSITION.pack(max(0, revision), min(skipped, _NUMBER_MAX))
        return [self._tables.written(*row) for row in self._tables.history.scan(first, TO_THE_END, limit)]

    def events_from(self, revision: int, limit: int) -> Iterator[tuple[list[Version], None]]:
        for size in (limit // self.read_cost or 1, limit):
            found = self.since(revision, size + 1)
            # A watch may load the predecessors, and a short command can have very large ones.
            totals = [*accumulate(each.previous_size for each in cast("list[StoredVersion]", found))]
            count = min(size, bisect_right(totals, _PREVIOUS_BYTES_MAX) + 1)
            if len(found) > count:
                found = [each for each in found if each.revision < found[count].revision]
                if not found:
                    continue
            yield _with_values(found, self.step_timer()), None
            return

    def leased(self) -> Iterable[tuple[bytes, int]]:
        rows = chain.from_iterable(self._tables.leased.rows(b"", TO_THE_END, STEP))
        return ((key, LEASE.unpack(row)[0]) for key, row in rows)

    # -- compaction -------------------------------------------------------------------------------

    def _sort_some(self) -> None:
        for table in self._tables.all:
            table.sort_some()

    def clean(self, writes: int) -> None:
        self._sort_some()
        if self.is_replaying:  # freeing reads the history, which would take as long as the replay
            return
        if self._cleaning is None:
            if self._cleaned >= self._freeable():
                return
            self._cleaning = self._clean()
        is_over = self.step_timer()
        self._credit = min(self._credit + writes, _CREDIT_MAX)
        while self._credit > 0 and self._cleaning is not None:
            next(self._cleaning, None)
            if is_over():
                break

    def _clean(self) -> Iterator[None]:
        upto, history = self._freeable(), self._tables.history
        self.history_index.forget(upto)
        boundary = POSITION.pack(upto, 0)
        for rows in history.rows(self._uncleaned, POSITION.pack(upto + 1, 0), STEP):
            for done in self.paced(rows, lambda row: self._free_before(row[0], decode_written(row[1]), boundary)):
                self._uncleaned = min(done[-1][0] + b"\0", boundary)
                self._credit -= len(done)
                yield
        self._cleaned, self._cleaning = upto, None

    def _free_before(self, position: bytes, written: HistoryRow, boundary: bytes) -> None:
        """Free the predecessor of a version, and a tombstone itself, if before `boundary`."""
        tables = self._tables
        if written.previous_size and written.previous < boundary:
            self._free(written.previous, written.previous_size)
            if position >= boundary:  # the next compaction visits this one again
                written.previous, written.previous_size = b"", 0
                tables.history.set(position, encode(written))
        if not written.version and position < boundary:
            self._free(position, 0)
            if tables.deleted.get(written.key) == position:
                tables.deleted.set(written.key, DELETED)

    def _free(self, position: bytes, size: int) -> None:
        self._tables.history.set(position, DELETED)
        if size > INLINE_BYTES_MAX:
            self._tables.values.set(position, DELETED)
        self.stored -= 1
        self._garbage_bytes += VERSION_BYTES + size
        self._shrink(VERSION_BYTES + size)

    # -- checkpoints ------------------------------------------------------------------------------

    @property
    def buffered_bytes(self) -> int:
        return sum([table.buffered_bytes for table in self._tables.all])

    @property
    def unstored_bytes(self) -> int:
        return sum([table.unstored_bytes for table in self._tables.all])

    def hurry(self) -> bool:
        is_pending = super().hurry()
        is_worthwhile = self._garbage_bytes > self.size_bytes // _URGENT_GARBAGE_SHARE or self.database.may_have_garbage
        self._is_rewrite_urgent = is_worthwhile and not is_pending
        return is_pending

    def _can_rewrite(self, added_bytes: int) -> bool:
        files_bytes = self.database.size_bytes + added_bytes
        remaining = self.size_bytes / (self.size_bytes + self._garbage_bytes or 1)
        # A key is in up to three rows, but counts once in `size_bytes`.
        return self.database.free_bytes() > added_bytes + min(files_bytes * remaining, 3 * self.size_bytes)

    @property
    def has_garbage(self) -> bool:
        """Whether the next checkpoint rewrites the files. RocksDB alone does so only under load."""
        is_much = self._garbage_bytes >= max(_GARBAGE_BYTES_MIN, self.size_bytes // 2)
        is_idle = self._cleaning is None and not self.database.is_reclaiming
        return (is_much or self._is_rewrite_urgent) and is_idle and self._can_rewrite(self.unstored_bytes)

    def seal(self) -> tuple[SavedTotals, Callable[[Iterable[tuple[bytes, bytes]]], None]]:
        """Seal the buffers. Returns the totals, and a function that commits them and more rows.

        That function raises `DiskFull` if they do not fit. The next one then commits them too.
        """
        bound_bytes = self.unstored_bytes
        sealed = [(table, table.seal()) for table in self._tables.all]
        reclaims = self.has_garbage
        if reclaims:
            self._garbage_bytes, self._is_rewrite_urgent = 0, False
            self.database.may_have_garbage = True  # until the rewrite begins
        totals = SavedTotals(
            self.size_bytes,
            POSITION.pack(self._last_revision, self._last_number),
            self._cleaned,
            self._uncleaned,
            self._garbage_bytes,
            self._counts.starts.copy(),
            self._counts.sizes.copy(),
        )

        def commit(more: Iterable[tuple[bytes, bytes]]) -> None:
            more = list(more)
            size_bytes = bound_bytes
            free_bytes = int(self.database.free_bytes() / INDEX_FACTOR) - sum(len(value) for _, value in more)
            if size_bytes > free_bytes and (size_bytes := sum(stored_bytes(each) for _, each in sealed)) > free_bytes:
                raise DiskFull(f"{self.database.path}: no space for a checkpoint of {size_bytes:,} bytes")
            rows = chain(*(table.changes(each) for table, each in sealed), more)
            self.database.commit(rows, size_bytes=size_bytes, reclaims=reclaims)
            while sealed:
                RowTable.release(*sealed.pop())

        return totals, commit

    def resume(self, totals: SavedTotals, stored: int) -> None:
        """Continue from the checkpoint that the database holds."""
        self.stored, self.size_bytes, self._garbage_bytes = stored, totals.size_bytes, totals.garbage_bytes
        self._last_revision, self._last_number = POSITION.unpack(totals.last_position)
        self._cleaned, self._uncleaned = totals.cleaned, totals.uncleaned
        self._counts = KeyCounts(self._tables.live, totals.span_starts, totals.span_sizes)

    # -- snapshots --------------------------------------------------------------------------------

    def freeze(self) -> _Frozen:
        return _Frozen(self.database, self._tables, self.stored)

    def restore(self, items: Iterable[Item], compacted: int, kept: int | None, total: int) -> None:
        loader = Loader(self.database, self._tables, BUFFER_BYTES, self._note_large_put)
        loader.load(items)
        self._counts = KeyCounts.counted(self._tables.live, self.database)
        if len(self) != loader.live_keys:
            raise self.database.corrupt(f"it has {len(self)} live keys, but should have {loader.live_keys}")
        self.stored = self._appended = loader.versions
        self.size_bytes = VERSION_BYTES * loader.versions + loader.put_bytes
        self._last_revision, self._last_number = loader.last_revision, loader.last_number
        self.compacted, self.kept, self.sum = compacted, compacted if kept is None else kept, total

    def release(self) -> None:
        self.database.close()


def _with_values(versions: list[Version], is_over: Callable[[], bool]) -> list[Version]:
    """Load the values of the first revisions, which a compaction may free before they are sent."""
    size_bytes = 0
    for at, version in enumerate(versions):
        if at and version.revision != versions[at - 1].revision and (size_bytes > _LOADED_BYTES_MAX or is_over()):
            return versions[:at]
        size_bytes += len(version.put)
    return versions


class Branch(DiskVersions):
    """A copy of `trunk` for the writes of one command.

    Until `merge`, the trunk may be read, cleaned and checkpointed, but not written.
    """

    def __init__(self, trunk: DiskVersions) -> None:
        super().__init__(trunk.database, trunk._clock, Tables(*(table.branch() for table in trunk._tables.all)))
        self._trunk = trunk
        self._put_bytes_max = trunk._put_bytes_max
        self._counts = KeyCounts(self._tables.live, trunk._counts.starts.copy(), trunk._counts.sizes.copy())
        self._last_revision, self._last_number = trunk._last_revision, trunk._last_number

    def merge(self) -> None:
        """Make the writes visible. The totals of a branch start at 0, so they are added."""
        trunk = self._trunk
        for table, own in zip(trunk._tables.all, self._tables.all, strict=True):
            table.merge(own)
        trunk._counts = KeyCounts(trunk._tables.live, self._counts.starts, self._counts.sizes)
        trunk._last_revision, trunk._last_number = self._last_revision, self._last_number
        trunk.stored += self.stored
        trunk._appended += self._appended
        trunk.size_bytes += self.size_bytes
        trunk.sum += self.sum


class _Frozen:
    """See `FrozenVersions`. RocksDB has checksums of its own, so there are no marks."""

    def __init__(self, database: RocksDatabase, tables: Tables, count: int) -> None:
        self._buffered = [(table, table.freeze()) for table in (tables.history, tables.values)]
        self._view = database.view()
        self._count = count

    def __len__(self) -> int:
        return self._count

    def blocks(self) -> Iterator[tuple[list[Version], None]]:
        history, values = (table.frozen(self._view, buffered) for table, buffered in self._buffered)
        count = 0
        for rows in history.rows(_START, TO_THE_END, _FROZEN_BLOCK_ITEMS):
            block: list[Version] = []
            size_bytes = 0
            for position, row in rows:
                each, revision = decode_written(row), POSITION.unpack(position)[0]
                put = values.get(position) if each.version and not each.inline else each.inline
                if put is None:
                    raise self._view.corrupt(f"the value of key {each.key[:64]!r} at revision {revision} is missing")
                if size_bytes > _LOADED_BYTES_MAX:
                    yield block, None
                    block, size_bytes = [], 0
                block.append(Version(each.key, put, revision, each.created, each.version, None, each.lease))
                size_bytes += len(put)
            count += len(rows)
            yield block, None
        if count != self._count:
            raise self._view.corrupt(f"it has {count} versions, but should have {self._count}")
