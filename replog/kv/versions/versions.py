"""`MemoryVersions`: the MVCC key space in memory. The package docstring explains the design."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import chain, compress, islice, repeat
from operator import attrgetter, is_not, not_
from typing import Final
from weakref import ref

from msgspec.structs import replace

from replog.kv.commands import PUT, PUT_HEAD_BYTES, Item, Put, encode_put
from replog.kv.steps import uncollected
from replog.kv.versions.keyspace import KeySpace, removal_mark
from replog.kv.versions.order import KeyOrder, Split
from replog.kv.versions.removal import Removal
from replog.kv.versions.version import (
    MARK_MASK,
    VERSION_BYTES,
    Version,
    first_versions,
    mark_of,
    marks_of,
    size_of,
    versions_of,
    written_by,
)
from replog.wal.format.checksum import crc32

_STEP: Final = 2048
"""Versions visited or copied per step of freeing memory, about 100 us."""
_FRESH_MAX: Final = 4096
"""The most new keys left unsorted. Sorting a million in one step would take 100 ms."""
_RESTORE_BATCH: Final = 512
"""Few enough to stay in the CPU cache between the passes over them."""
_TOMBSTONE_BYTES: Final = 128
_KEY_SLICES: Final = [slice(PUT_HEAD_BYTES, PUT_HEAD_BYTES + size) for size in range(256)]
_revision_of = attrgetter("revision")
_key_of = attrgetter("key")
_FROZEN_BLOCK_ITEMS: Final = 256
"""Small, because the snapshot thread holds the GIL while it processes a block."""
_SUPERSEDED: Final = Version(b"", b"", 0, 0, 0, None)
"""A sentinel stored in `previous` to mark a version for removal."""
_CHAIN_MAX: Final = 100
"""The longest chain that is freed recursively. It fits on any thread's stack."""


def supersede(versions: Iterable[Version], newest: dict[bytes, Version], upto: int) -> list[bytes]:
    """Mark the predecessors of `versions`. Returns the keys whose tombstones were dropped."""
    forgotten: list[bytes] = []
    for version in versions:
        if version.previous is not None and version.previous is not _SUPERSEDED:
            version.previous.previous = _SUPERSEDED
            version.previous = None
        if not version.version and version.revision < upto:
            last = newest.get(version.key)
            if last is version:
                del newest[version.key]
            if last is version or last is None or last.version:
                forgotten.append(version.key)
    return forgotten


def copy_kept(
    log: list[Version], marks: array[int], older: int, step: int
) -> Generator[None, None, tuple[list[Version], array[int], int]]:
    """Copy a log and its marks in steps. They may grow meanwhile.

    Of the first `older` versions, deletions and those that `supersede` has marked are left out.
    Also returns the size of what was left out.
    """
    kept: list[Version] = uncollected([])
    kept_marks = array("I")
    dropped_bytes = 0
    for start, end in steps(0, older, step):
        versions = log[start:end]
        is_kept = [each.version and each.previous is not _SUPERSEDED for each in versions]
        kept += compress(versions, is_kept)
        dropped_bytes += size_of([*compress(versions, map(not_, is_kept))])
        kept_marks.extend(compress(marks[start:end], is_kept))
        yield
    copied = older
    while copied < len(log):
        kept += log[copied : copied + 8 * step]
        kept_marks += marks[copied : copied + 8 * step]
        copied += 8 * step
        if copied < len(log):
            yield
    return kept, kept_marks, dropped_bytes


def drop_chains(
    newest: dict[bytes, Version], chain_max: int = _CHAIN_MAX, copy: Callable[..., Version] = replace
) -> None:
    """Empty `newest`, and cut each key's version chain into short pieces.

    Python frees a chain by recursion in C, so a long one would overflow the stack. A watch may hold
    any version and need its predecessor, so each piece ends with a copy of that.

    This uses no globals, because they may be gone at interpreter exit.
    """
    while newest:
        version, length = newest.popitem()[1], 0
        while (previous := version.previous) is not None:
            length += 1
            if length % chain_max == 0:
                version.previous = copy(previous, previous=None)
            version = previous


def steps(start: int, end: int, step: int) -> Iterator[tuple[int, int]]:
    return ((at, min(at + step, end)) for at in range(start, end, step))


class Frozen:
    """The versions as they were at `MemoryVersions.freeze`. May be read in another thread."""

    def __init__(self, log: list[Version], marks: array[int], count: int, removals: Iterable[Removal]) -> None:
        self._log = log
        self._marks = marks
        self._count = count
        self._removed = [(each.position, each.revision, each.keys.blocks[each.blocks_done :]) for each in removals]
        """The pending removals: log position, revision and remaining keys."""

    def __len__(self) -> int:
        return self._count

    def has(self, log: list[Version]) -> bool:
        return self._log is log

    def blocks(self) -> Iterator[tuple[list[Version], list[int]]]:
        """Some versions at a time, and their marks."""
        begin = 0
        for position, revision, blocks in (*self._removed, (self._count, 0, ())):
            for start in range(begin, position, _FROZEN_BLOCK_ITEMS):
                end = min(start + _FROZEN_BLOCK_ITEMS, position)
                yield self._log[start:end], self._marks[start:end].tolist()
            for keys in blocks:
                for start in range(0, len(keys), _FROZEN_BLOCK_ITEMS):
                    deletions = [
                        Version(key, b"", revision, 0, 0, None) for key in keys[start : start + _FROZEN_BLOCK_ITEMS]
                    ]
                    yield deletions, marks_of(deletions)
            begin = position + sum(map(len, blocks))


class MemoryVersions(KeySpace):
    """The memory engine."""

    newest: dict[bytes, Version]

    def __init__(self) -> None:
        super().__init__()
        self.newest = uncollected({})
        self.log: list[Version] = uncollected([])
        """`clean` may replace this list, so do not keep a reference across it."""
        self.fresh: list[bytes] = []
        """Keys created since the key order was last updated."""
        self._ended: list[bytes] = []
        """Keys deleted since then. A key may be in both lists."""
        self._marks = array("I")
        """See `mark_of`. Invariant: one for each version in the log."""
        self._order = KeyOrder()
        """The live keys."""
        self._former = KeyOrder()
        """Keys with a tombstone in `newest`. A recreated key stays until that is compacted."""
        self._scanned = 0
        """The length of the log's prefix in which no version supersedes another."""
        self._scrubbed = 0
        """The log position at which `scrub` continues."""
        self._frozen: list[ref[Frozen]] = []
        """Snapshots that may still be reading a log."""
        self._sorting: Iterator[None] = iter(())
        """The remaining steps that add keys, which were taken from `fresh`, to `_order`."""

    # -- writing ----------------------------------------------------------------------------------

    @property
    def appended(self) -> int:
        return len(self.log)

    def put(self, revision: int, key: bytes, value: bytes, lease: int = 0) -> None:
        self._settle(key)
        found, written = self.newest.get(key), encode_put(key, value)
        if found is not None and found.version:
            made = Version(found.key, written, revision, found.created, found.version + 1, found, lease)
        else:
            self.fresh.append(key)
            made = Version(key, written, revision, revision, 1, found, lease)
        self.newest[key] = made
        self.log.append(made)
        self.size_bytes += VERSION_BYTES + len(written)
        self.mark((crc32(written, revision & MARK_MASK),))

    def put_encoded(self, revision: int, payloads: Sequence[bytes], _is_over: Callable[[], bool], /) -> list[int]:
        """This is the hot path, so the commands are decoded inline."""
        newest, log = self.newest, self.log
        revisions: list[int] = []
        for payload in payloads:
            try:
                size = payload[1]
            except IndexError:
                break
            key = payload[_KEY_SLICES[size]]
            if payload[0] != PUT or len(key) != size or size == 0:
                break
            revision += 1
            found = newest.get(key)
            if found is not None and found.version != 0:
                if found.lease != 0 and self.on_superseded is not None:
                    self.on_superseded((found,))
                key = found.key  # the same object, so the dict lookup needs no comparison
                made = Version(key, payload, revision, found.created, found.version + 1, found)
            else:
                self.fresh.append(key)
                made = Version(key, payload, revision, revision, 1, found)
            newest[key] = made
            log.append(made)
            revisions.append(revision)
        count = len(revisions)
        self.size_bytes += VERSION_BYTES * count + sum(map(len, islice(payloads, count)))
        self.mark(map(crc32, payloads, revisions if revision <= MARK_MASK else map(MARK_MASK.__and__, revisions)))
        return revisions

    def can_put_all(self, count: int) -> bool:  # noqa: ARG002 - no write waits for a disk
        return not self.removals

    def put_all(self, revision: int, puts: Sequence[Put]) -> Iterable[None]:
        newest, known, superseded = self.newest, len(self.newest), []
        keys, made = [each.key for each in puts], first_versions(puts, revision)
        firsts = [*map(newest.setdefault, keys, made)]  # one lookup for a new key
        if len(newest) - known == len(keys):
            self.fresh += keys
        else:
            for version, found in zip(made, firsts, strict=True):
                if found is not version:
                    version.previous, newest[found.key] = found, version
                if found is version or not found.version:
                    self.fresh.append(version.key)
                else:
                    version.key, version.created, version.version = found.key, found.created, found.version + 1
                    superseded.append(found)
        self.log += made
        written = [each.put for each in made]
        self.size_bytes += VERSION_BYTES * len(written) + sum(map(len, written))
        self.mark(map(crc32, written, repeat(revision & MARK_MASK)))
        if superseded and self.on_superseded is not None:
            self.on_superseded(superseded)
        return ()

    def remove(self, revision: int, found: Sequence[Version]) -> None:
        keys = [version.key for version in found]
        deletions = self._delete(revision, keys)
        self._ended += keys
        self.log += deletions
        self.size_bytes += VERSION_BYTES * len(deletions)
        self.mark(map(crc32, keys, repeat(revision & MARK_MASK)))

    def remove_range(self, revision: int, key: bytes, end: bytes, marks_sum: int | None = None) -> None:
        """The work per key is deferred to a `Removal`."""
        self._remove_later(revision, (key, end), self._ordered().take(key, end), marks_sum)

    def prepare_leased(self, keys: set[bytes]) -> Generator[None, None, Split | None]:
        """Do the slow part of `remove_leased` in steps that change nothing; return `prepared`."""
        return self._ordered().split(keys)

    def remove_leased(self, revision: int, lease: int, keys: set[bytes], prepared: Split | None) -> None:
        """Delete `keys`, the large key set of `lease`. Takes ownership of the set."""
        self._remove_later(revision, lease, self._ordered().take_these(keys, prepared), None)
        self.removals[-1].leftover = keys

    def _remove_later(
        self, revision: int, scope: tuple[bytes, bytes] | int, keys: KeyOrder, marks_sum: int | None
    ) -> None:
        count, first, last = len(keys), keys.blocks[0][0], keys.blocks[-1][-1]
        self.removals.append(Removal(revision, scope, keys, len(self.log)))
        stands_in = Version(first, b"", revision, 0, 0, None)
        for block in keys.blocks:  # by block: one list of a million would take milliseconds
            self.log += [stands_in] * len(block)
            self._marks.frombytes(bytes(len(block) * self._marks.itemsize))
        self.size_bytes += VERSION_BYTES * count
        self.sum += removal_mark(revision, first, last, count) if marks_sum is None else marks_sum

    def _delete(self, revision: int, keys: Sequence[bytes]) -> list[Version]:
        found = [*map(self.newest.__getitem__, keys)]
        deletions = [version.deletion(revision) for version in found]
        self.newest.update(zip(keys, deletions, strict=True))
        if self.on_superseded is not None:
            self.on_superseded(found)
        return deletions

    def _settle(self, key: bytes) -> None:
        """Apply a pending removal to `key` early, so that `newest` is accurate for it."""
        found = self.newest.get(key) if self.removals else None
        removal = self._removal_of(found) if found is not None else None
        if removal is not None:
            (removal.ahead[key],) = self._delete(removal.revision, (key,))

    def _removal_of(self, version: Version) -> Removal | None:
        """The pending removal that deletes `version`, the entry of its key in `newest`."""
        return next((removal for removal in self.removals if removal.covers(version)), None)

    def _remove_some(self) -> None:
        """Carry out the next block of the oldest removal."""
        removal = self.removals[0]
        keys, ahead, revision = removal.keys.blocks[removal.blocks_done], removal.ahead, removal.revision
        deletions = self._delete(revision, [key for key in keys if key not in ahead] if ahead else keys)
        if ahead:
            made = {deletion.key: deletion for deletion in deletions}
            deletions = [made.get(key) or ahead.pop(key) for key in keys]
        self._former.add(keys)
        removal.leftover.difference_update(keys)
        start, end = removal.position, removal.position + len(keys)
        self.log[start:end] = deletions
        self._marks[start:end] = array("I", map(crc32, keys, repeat(revision & MARK_MASK)))
        removal.position = end
        removal.blocks_done += 1
        if removal.blocks_done == len(removal.keys.blocks):
            del self.removals[0]

    def adopt(self, item: Item) -> None:
        key = item.key
        self._settle(key)
        previous = self.newest.get(key)
        if not item.version:
            self._ended.append(key)
        elif previous is None or not previous.version:
            self.fresh.append(key)
        made = Version(key, written_by(item), item.revision, item.created, item.version, previous, item.lease)
        self.newest[key] = made
        self.log.append(made)
        self.size_bytes += VERSION_BYTES + len(made.put)
        self.mark((mark_of(made),))

    def mark(self, marks: Iterable[int]) -> None:
        """Record the marks of the versions that were just appended to the log."""
        listed = list(marks)
        self._marks.fromlist(listed)
        self.sum += sum(listed)

    def scrub(self, count: int) -> int:
        if self.removals:  # their versions are placeholders
            return 0
        start = self._scrubbed if self._scrubbed < len(self.log) else 0
        self._scrubbed = end = start + count
        return sum(marks_of(self.log[start:end])) - sum(self._marks[start:end])

    # -- reading ----------------------------------------------------------------------------------

    def live(self, key: bytes) -> Version | None:
        found = self.newest.get(key)
        return None if found is None or not found.version or self._removal_of(found) else found

    @property
    def quick_find(self) -> Callable[[bytes], Version | None]:
        return self.live if self.removals else self.newest.get

    def __len__(self) -> int:
        return len(self._ordered())

    def snapshot_bytes_min(self) -> int:
        return self.size_bytes - VERSION_BYTES * len(self.log)

    def memory_needed(self) -> int:
        """A deletion adds a version per key until it is compacted. `len` would sort the keys."""
        return _TOMBSTONE_BYTES * (len(self.newest) if self.removals else len(self._order) + len(self.fresh))

    @property
    def last_written(self) -> int:
        return self.log[-1].revision if self.log else 0

    def writes_after(self, revision: int) -> int:
        return len(self.log) - bisect_right(self.log, revision, key=_revision_of)

    def first_live(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[Version]:
        return [*map(self.newest.__getitem__, self._ordered().first(key, end, limit, reverse=reverse))]

    def known_keys(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[bytes]:
        parts = [keys for order in self.orders() if (keys := order.first(key, end, limit, reverse=reverse))]
        if len(parts) == 1:
            return parts[0]
        return [*dict.fromkeys(sorted(chain(*parts), reverse=reverse))][:limit]

    def count_known(self, key: bytes, end: bytes) -> int:
        return sum(order.count(key, end) for order in self.orders())

    def between(self, key: bytes, end: bytes) -> Iterator[Version]:
        if not end:
            found = self.live(key)
            return iter((found,) if found is not None else ())
        return map(self.newest.__getitem__, self._ordered().between(key, end))

    def leased(self) -> Iterable[tuple[bytes, int]]:
        return ((version.key, version.lease) for version in self.newest.values() if version.lease)

    def outlives_compaction(self, newest: Version) -> bool:
        deletion = self._removal_of(newest) if newest.version else newest
        return deletion is None or deletion.revision > self.compacted

    def orders(self) -> list[KeyOrder]:
        """All key indexes. Every known key is in at least one."""
        return [self._ordered(), self._former, *(removal.keys for removal in self.removals)]

    def count(self, key: bytes, end: bytes) -> int:
        return self._ordered().count(key, end) if end else int(self.live(key) is not None)

    def since(self, revision: int, limit: int, skipped: int = 0) -> list[Version]:
        begin = bisect_left(self.log, revision, key=_revision_of) + skipped
        found = self.log[begin : begin + limit]
        for removal in self._removals_at(begin, begin + limit):
            first, end = max(begin, removal.position), min(begin + limit, removal.end)
            keys = removal.keys.at(first - removal.begin, end - removal.begin)
            found[first - begin : end - begin] = [self.deletion(removal, key) for key in keys]
        return found

    def events_from(self, revision: int, limit: int) -> Iterator[tuple[list[Version], Removal | None]]:
        log = self.log
        begin = bisect_left(log, revision, key=_revision_of)
        end = begin + limit
        if end < len(log):
            end = bisect_right(log, log[end - 1].revision, lo=end, key=_revision_of)
        for removal in self._removals_at(begin, end):
            yield log[begin : removal.begin], removal
            begin = removal.end
        yield log[begin:end], None

    def deletion(self, removal: Removal, key: bytes) -> Version:
        self._settle(key)
        found: Version | None = self.newest[key]
        while found is not None and found.revision > removal.revision:
            found = found.previous
        assert found is not None
        assert found.revision == removal.revision
        return found

    def _removals_at(self, begin: int, end: int) -> list[Removal]:
        """The removals with pending tombstones between these log positions."""
        return [removal for removal in self.removals if begin < removal.end and removal.position < end]

    def _ordered(self) -> KeyOrder:
        """Bring `_order` and `_former` up to date, and return the live keys."""
        if self.is_replaying and len(self.fresh) > _FRESH_MAX:
            self.sort_replayed()
        for _ in self._sorting:
            pass
        if self._ended:
            changed = {*self.fresh, *self._ended}
            gone = {key for key in changed if not self.newest[key].version}
            self._order.discard(gone)
            self._former.add(gone)
            self._order.add(changed - gone)
        elif self.fresh:
            self._order.add(self.fresh)
        self.fresh.clear()
        self._ended.clear()
        return self._order

    def sort_replayed(self) -> Iterator[None]:
        """Take over the unsorted keys, and return the steps that sort them.

        Commands may be applied between the steps. One that needs the key order completes them.
        """
        keys, self.fresh = uncollected(self.fresh), []
        self._sorting = chain(self._sorting, self._order.add_in_steps(keys))
        return self._sorting

    # -- compaction -------------------------------------------------------------------------------

    def clean(self, writes: int) -> None:
        """Sort new keys, carry out removals and free compacted versions."""
        if len(self._ended) + (0 if self.is_replaying else len(self.fresh)) >= _FRESH_MAX:
            self._ordered()
        if self._cleaning is None:
            if self.removals:
                self._remove_some()
                return
            if self._cleaned == self.kept or self._cleaned >= self._freeable():
                return
            self._cleaning = self._clean()
        for _ in islice(self._cleaning, 1 + writes * 4 // _STEP):
            pass

    def _clean(self) -> Iterator[None]:
        log, upto = self.log, self._freeable()
        self.history_index.forget(upto)
        older = bisect_left(log, upto, key=_revision_of)
        has_garbage = False
        for start, end in steps(self._scanned, bisect_right(log, upto, lo=older, key=_revision_of), _STEP):
            if self._ended:
                self._ordered()  # it needs the tombstones that `supersede` drops from `newest`
            versions = log[start:end]
            if any(each.previous is not None or not each.version for each in versions):
                has_garbage = True
                self._former.discard(supersede(versions, self.newest, upto))
            del versions
            yield
        if not has_garbage:  # only new keys were written, so a copy of the log would equal it
            self._shrink(0)
            self._scanned, self._cleaned, self._cleaning = older, upto, None
            return
        kept, kept_marks, dropped_bytes = yield from copy_kept(log, self._marks, older, _STEP)
        self._scanned = older + len(kept) - len(log)
        for removal in self.removals:  # all started during the copy, so their slots were copied
            removal.position += len(kept) - len(log)
            removal.end += len(kept) - len(log)
        self.log, self._marks = kept, kept_marks
        self._shrink(dropped_bytes)
        self._cleaned = upto
        # To free half a million versions at once would take a tenth of a second.
        while log and not any((frozen := each()) and frozen.has(log) for each in self._frozen):
            del log[-2 * _STEP :]
            yield
        self._cleaning = None

    # -- snapshots --------------------------------------------------------------------------------

    def freeze(self) -> Frozen:
        frozen = Frozen(self.log, self._marks, len(self.log), self.removals)
        self._frozen = [each for each in self._frozen if each() is not None] + [ref(frozen)]
        return frozen

    def restore(self, items: Iterable[Item], compacted: int, kept: int | None, total: int) -> None:
        newest, log, marks = self.newest, self.log, self._marks
        rest, has_deletions = iter(items), False
        while made := versions_of(islice(rest, _RESTORE_BATCH)):
            known = len(newest)
            firsts = [*map(newest.setdefault, map(_key_of, made), made)]
            if len(newest) - known < len(made):
                for version in compress(made, map(is_not, made, firsts)):
                    version.previous = newest[version.key]
                    newest[version.key] = version
            log += made
            puts = [each.put for each in made]
            self.size_bytes += VERSION_BYTES * len(puts) + sum(map(len, puts))
            if all(puts) and made[-1].revision <= MARK_MASK:
                marks.fromlist([*map(crc32, puts, [each.revision for each in made])])
            else:
                marks.fromlist([crc32(each.put or each.key, each.revision & MARK_MASK) for each in made])
                has_deletions |= not all(puts)
        live = [key for key, version in newest.items() if version.version] if has_deletions else [*newest]
        deleted = [key for key, version in newest.items() if not version.version] if len(live) < len(newest) else []
        for _ in chain(self._order.add_in_steps(live), self._former.add_in_steps(deleted)):
            pass  # other threads can take the GIL between the steps
        self.compacted = compacted
        self.kept = compacted if kept is None else kept
        self.sum = total

    def release(self) -> None:
        """Frees everything in small steps."""
        drop_chains(self.newest)
        if not any((frozen := each()) and frozen.has(self.log) for each in self._frozen):
            while self.log:
                del self.log[-_STEP:]

    def __del__(self, drop: Callable[[dict[bytes, Version]], None] = drop_chains) -> None:
        """`drop` is bound early because module globals may be gone at interpreter exit."""
        drop(self.newest)
