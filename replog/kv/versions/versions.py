"""All versions: see the package."""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from contextlib import contextmanager
from heapq import merge
from itertools import chain, groupby, islice, repeat
from operator import attrgetter, itemgetter
from typing import Final, NamedTuple
from weakref import ref

from replog.kv.commands import Item, encode_put
from replog.kv.versions.freeing import copy_kept, drop_chains, steps, supersede
from replog.kv.versions.frozen import Frozen
from replog.kv.versions.order import KeyOrder, Split
from replog.kv.versions.removal import Removal
from replog.kv.versions.uncollected import uncollected
from replog.kv.versions.version import MARK_MASK, VERSION_BYTES, Version, mark_of, size_of, written_by
from replog.types import Time
from replog.wal.format.checksum import crc32

_STEP: Final = 2048
"""Versions that are looked at, or copied, at a time when memory is freed. Some 100 us."""
_FRESH_MAX: Final = 4096
"""New keys that wait for a range. To order a million at once takes a tenth of a second."""
KEPT_MS: Final = 30_000
"""A watch may be a moment behind, or in the middle of a large deletion, when somebody compacts."""
_KEPT_BYTES_MAX: Final = 8 * 1024 * 1024
"""When so much more was written, it has to go before its time."""
_COUNTED_MAX: Final = 256
"""This many clients can page through old revisions without evicting each other's counts."""
_revision_of = attrgetter("revision")


def _ignore(_: Iterable[Version]) -> None:
    return


class Counted(NamedTuple):
    """The number of keys that a range had at a revision, which never changes."""

    revision: int
    key: bytes
    end: bytes
    total: int


class Versions:
    """Ask `live` for a key. `newest` may have its deletion, or not yet the one by a removal."""

    def __init__(self) -> None:
        self.newest: dict[bytes, Version] = uncollected({})
        self.log: list[Version] = uncollected([])
        """Take this attribute again after each `clean`."""
        self.removals: list[Removal] = []
        """What is not done yet of deletions of very many keys, in their order."""
        self.fresh: list[bytes] = []
        """Keys that were made since somebody has asked for their order."""
        self._ended: list[bytes] = []
        """... and those that were deleted. A key may be in both."""
        self.compacted = 0
        """The oldest revision that can be read."""
        self.kept = 0
        """... and the oldest one that a watch can go on from. Invariant: at most `compacted`."""
        self._leaving = 0
        self._leaves_at: Time = 0
        self._leaves_above = 0
        """What `kept` will be, and when: at this time, or with so many bytes."""
        self.sum = 0
        """Of the marks of all that was ever written."""
        self.size_bytes = 0
        """Invariant: `size_of` the log. Whoever appends to the log from outside adds to it."""
        self.on_deleted: Callable[[Iterable[Version]], None] = _ignore
        """Gets the last versions of deleted keys. For a removal that is later, step by step."""
        self.counted: deque[Counted] = deque(maxlen=_COUNTED_MAX)
        """A cache for `replog.kv.versions.scans.count_at`."""
        self._pins = Counter[int]()
        """The revisions of reads in flight."""
        self._marks = array("I")
        """See `mark_of`. Invariant: one for each version in the log."""
        self._order = KeyOrder()
        """The live keys."""
        self._former = KeyOrder()
        """Keys with deletions in `newest`. One that was put again stays until that is forgotten."""
        self._cleaned = 0
        """Value of `kept` for which memory was freed."""
        self._looked_at = 0
        """Versions at the beginning of the log of which none replaces another one."""
        self._frozen: list[ref[Frozen]] = []
        """Those that may still be read."""
        self._cleaning: Iterator[None] | None = None

    # -- writing ----------------------------------------------------------------------------------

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

    def remove(self, revision: int, found: Sequence[Version]) -> None:
        """Delete the keys of `found`, which are live."""
        keys = [version.key for version in found]
        deletions = self._delete(revision, keys)
        self._ended += keys
        self.log += deletions
        self.size_bytes += VERSION_BYTES * len(deletions)
        self.mark(map(crc32, keys, repeat(revision & MARK_MASK)))

    def remove_range(self, revision: int, key: bytes, end: bytes, marks_sum: int | None = None) -> None:
        """Delete all keys of a range, which has some. However many there are, this is quick.

        With the sum of the deletions' marks, the digest is the one that `remove` would leave.
        """
        self._remove_later(revision, (key, end), self._ordered().take(key, end), marks_sum)

    def split_off(self, keys: AbstractSet[bytes]) -> Generator[None, None, Split | None]:
        """Prepare `remove_leased`; see `KeyOrder.split`."""
        return self._ordered().split(keys)

    def remove_leased(self, revision: int, lease: int, keys: set[bytes], split: Split | None = None) -> None:
        """Delete `keys`, which are all that have this lease. There are some. Takes the set over."""
        self._remove_later(revision, lease, self._ordered().take_these(keys, split), None)
        self.removals[-1].leftover = keys

    def _remove_later(
        self, revision: int, whose: tuple[bytes, bytes] | int, keys: KeyOrder, marks_sum: int | None
    ) -> None:
        count, first, last = len(keys), keys.blocks[0][0], keys.blocks[-1][-1]
        self.removals.append(Removal(revision, whose, keys, len(self.log)))
        stands_in = Version(first, b"", revision, 0, 0, None)
        for block in keys.blocks:  # a list of a million takes some ms, and is not needed
            self.log += [stands_in] * len(block)
            self._marks.frombytes(bytes(len(block) * self._marks.itemsize))
        self.size_bytes += VERSION_BYTES * count
        self.sum += crc32(b"%b %b %d" % (first, last, count), revision & MARK_MASK) if marks_sum is None else marks_sum

    def _delete(self, revision: int, keys: Sequence[bytes]) -> list[Version]:
        found = [*map(self.newest.__getitem__, keys)]
        deletions = [version.deletion(revision) for version in found]
        self.newest.update(zip(keys, deletions, strict=True))
        self.on_deleted(found)
        return deletions

    def _settle(self, key: bytes) -> None:
        """See that `newest` has the truth about a key, as it is to be written."""
        found = self.newest.get(key) if self.removals else None
        removal = self._removal_of(found) if found is not None else None
        if removal is not None:
            (removal.ahead[key],) = self._delete(removal.revision, (key,))

    def _removal_of(self, version: Version) -> Removal | None:
        """What has deleted the newest version that is known of a key."""
        return next((removal for removal in self.removals if removal.covers(version)), None)

    def _remove_some(self) -> None:
        """Make the next deletions that are due."""
        removal = self.removals[0]
        keys, ahead, revision = removal.keys.blocks[removal.blocks_done], removal.ahead, removal.revision
        deletions = self._delete(revision, [key for key in keys if key not in ahead] if ahead else keys)
        if ahead:
            made = {deletion.key: deletion for deletion in deletions}
            deletions = [made.get(key) or ahead.pop(key) for key in keys]
        self._former.add(keys)
        removal.leftover.difference_update(keys)
        start, end = removal.place, removal.place + len(keys)
        self.log[start:end] = deletions
        self._marks[start:end] = array("I", map(crc32, keys, repeat(revision & MARK_MASK)))
        removal.place = end
        removal.blocks_done += 1
        if removal.blocks_done == len(removal.keys.blocks):
            del self.removals[0]

    def adopt(self, item: Item) -> None:
        """Take over a write with the numbers of another store. It is newer than all here."""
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
        """Keep the marks of the versions that were appended to the log last."""
        listed = list(marks)
        self._marks.fromlist(listed)
        self.sum += sum(listed)

    # -- reading ----------------------------------------------------------------------------------

    def live(self, key: bytes) -> Version | None:
        """`key` as it is now."""
        found = self.newest.get(key)
        return None if found is None or not found.version or self._removal_of(found) else found

    @property
    def quick_find(self) -> Callable[[bytes], Version | None]:
        """As `live`, but it may find a deletion. Take it again after each command."""
        return self.live if self.removals else self.newest.get

    def __len__(self) -> int:
        """Of the keys that are live."""
        return len(self._ordered())

    def find(self, key: bytes, revision: int) -> Version | None:
        """`key` as it was at `revision`."""
        found = self.newest.get(key)
        while found is not None and found.revision > revision:
            found = found.previous
        if found is None or not found.version:
            return None
        return None if self.is_removed(found, revision) else found

    def is_removed(self, version: Version, revision: int) -> bool:
        """Whether an unfinished removal up to `revision` deletes `version`, the newest by then."""
        return any(removal.revision <= revision and removal.covers(version) for removal in self.removals)

    @property
    def last_written(self) -> int:
        """A read at this revision, or at a later one that is not compacted, sees the live keys."""
        return self.log[-1].revision if self.log else 0

    def writes_after(self, revision: int) -> int:
        """The number of versions that are newer than `revision`."""
        return len(self.log) - bisect_right(self.log, revision, key=_revision_of)

    def live_keys(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[bytes]:
        """See `KeyOrder.first`."""
        return self._ordered().first(key, end, limit, reverse=reverse)

    def known_keys(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[bytes]:
        """As `live_keys`, including the deleted keys that still have history."""
        parts = [keys for order in self.orders() if (keys := order.first(key, end, limit, reverse=reverse))]
        if len(parts) == 1:
            return parts[0]
        return [*dict.fromkeys(sorted(chain(*parts), reverse=reverse))][:limit]

    def count_known(self, key: bytes, end: bytes) -> int:
        """An upper bound for the number of `known_keys` in a range."""
        return sum(order.count(key, end) for order in self.orders())

    def between(self, key: bytes, end: bytes, revision: int | None) -> Iterator[Version]:
        """The versions of a range, in the order of their keys; None: the newest ones.

        Nothing may be written meanwhile.
        """
        if not end:
            found = self.live(key) if revision is None else self.find(key, revision)
            return iter((found,) if found is not None else ())
        if revision is None:
            return map(self.newest.__getitem__, self._ordered().between(key, end))
        return (version for each in self._known(key, end) if (version := self.find(each, revision)) is not None)

    def _known(self, key: bytes, end: bytes) -> Iterator[bytes]:
        """The keys of a range, live or not. Those that were compacted differ between nodes."""
        ranges = [order.between(key, end) for order in self.orders() if order.count(key, end)]
        return map(itemgetter(0), groupby(merge(*ranges))) if len(ranges) > 1 else chain(*ranges)

    def outlives_compaction(self, newest: Version) -> bool:
        """Whether its key is live, or was deleted after the last compaction."""
        deletion = self._removal_of(newest) if newest.version else newest
        return deletion is None or deletion.revision > self.compacted

    def orders(self) -> list[KeyOrder]:
        """Each key is in one of them, or in several."""
        return [self._ordered(), self._former, *(removal.keys for removal in self.removals)]

    def count(self, key: bytes, end: bytes) -> int:
        """Of the keys of a range that are live."""
        return self._ordered().count(key, end) if end else int(self.live(key) is not None)

    @property
    def is_removing_range(self) -> bool:
        """Whether `on_deleted` is still to be told of some deleted keys whose lease lives on."""
        return any(isinstance(removal.whose, tuple) for removal in self.removals)

    def since(self, revision: int, limit: int, skipped: int = 0) -> list[Version]:
        """At most `limit` versions from `revision` on, without the first `skipped` ones.

        `revision` must not be older than `kept`.
        """
        begin = bisect_left(self.log, revision, key=_revision_of) + skipped
        found = self.log[begin : begin + limit]
        for removal in self._removals_at(begin, begin + limit):
            first, end = max(begin, removal.place), min(begin + limit, removal.end)
            keys = removal.keys.at(first - removal.begin, end - removal.begin)
            found[first - begin : end - begin] = [self.deletion(removal, key) for key in keys]
        return found

    def news(self, revision: int, limit: int) -> Iterator[tuple[list[Version], Removal | None]]:
        """Whole revisions, with some `limit` versions, in parts.

        Behind each part but the last one comes all that a removal deletes.
        """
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
        """The one of a key that `removal` deletes."""
        self._settle(key)
        found: Version | None = self.newest[key]
        while found is not None and found.revision > removal.revision:
            found = found.previous
        assert found is not None
        assert found.revision == removal.revision
        return found

    def _removals_at(self, begin: int, end: int) -> list[Removal]:
        """Those with deletions at these places of the log that are not made yet."""
        return [removal for removal in self.removals if begin < removal.end and removal.place < end]

    def _ordered(self) -> KeyOrder:
        """The live keys. `_former` is as new then, too."""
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

    # -- compaction -------------------------------------------------------------------------------

    @contextmanager
    def pinned(self, revision: int) -> Iterator[None]:
        """Keep `revision`, which is not compacted yet, in memory for a read that takes many steps.

        This only delays the freeing of memory on this node. It does not affect replicated state.
        """
        self._pins[revision] += 1
        try:
            yield
        finally:
            self._pins[revision] -= 1
            if not self._pins[revision]:
                del self._pins[revision]

    def _freeable(self) -> int:
        """The revision up to which memory may be freed now."""
        return min([self.kept, *self._pins])

    def forget(self, time: Time, *, at_once: bool) -> None:
        """Let go of what was compacted `KEPT_MS` ago, or up to twice as long; or `at_once`.

        Call it now and then while `kept` is older than `compacted`.
        """
        if self._leaving <= self.kept:
            self._leaving, self._leaves_at = self.compacted, time + KEPT_MS
            self._leaves_above = self.size_bytes + _KEPT_BYTES_MAX
        if at_once or self.size_bytes > self._leaves_above:
            self.kept = self.compacted
        elif time >= self._leaves_at:
            self.kept = self._leaving

    def hurry(self) -> bool:
        """Room is needed: let go at once. Returns whether memory is still being freed.

        One node may do so alone. Only its own watches depend on what is kept.
        """
        self.kept = self.compacted
        return self._cleaning is not None or self._cleaned != self.kept

    def goes_on_at(self, time: Time) -> Time | None:
        """When `forget` or `clean` is to be called though nobody writes. None: all is done."""
        if self.removals or self._cleaning is not None or self._cleaned < self._freeable():
            return time + 1
        return max(time + 1, self._leaves_at) if self.kept < self.compacted else None

    def clean(self, writes: int) -> None:
        """Do a part of what was put off. Call it before a batch of so many `writes`.

        Very many keys are deleted, memory of what was compacted is freed, and new keys are put into
        their order.
        """
        if len(self.fresh) + len(self._ended) >= _FRESH_MAX:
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
        older = bisect_left(log, upto, key=_revision_of)
        for start, end in steps(self._looked_at, bisect_right(log, upto, lo=older, key=_revision_of), _STEP):
            self._ordered()  # it looks for all keys that were deleted
            self._former.discard(supersede(log[start:end], self.newest, upto))
            yield
        kept, kept_marks, dropped_bytes = yield from copy_kept(log, self._marks, older, _STEP)
        self._looked_at = older + len(kept) - len(log)
        for removal in self.removals:  # all of them have begun meanwhile, so their places were copied
            removal.place += len(kept) - len(log)
            removal.end += len(kept) - len(log)
        self.log, self._marks = kept, kept_marks
        self.size_bytes -= dropped_bytes
        self._leaves_above = min(self._leaves_above, self.size_bytes + _KEPT_BYTES_MAX)
        self._cleaned = upto
        # To free half a million versions at once would take a tenth of a second.
        while log and not any((frozen := each()) and frozen.has(log) for each in self._frozen):
            del log[-2 * _STEP :]
            yield
        self._cleaning = None

    # -- snapshots --------------------------------------------------------------------------------

    def freeze(self) -> Frozen:
        """All that is known now, at once."""
        frozen = Frozen(self.log, self._marks, len(self.log), self.removals)
        self._frozen = [each for each in self._frozen if each() is not None] + [ref(frozen)]
        return frozen

    def restore(self, items: Iterable[Item], compacted: int, kept: int | None, total: int) -> None:
        """Put `items` into these versions, which are empty: a frozen log, in its order.

        `kept`: None if nobody knows; `total`: what `sum` was.
        """
        newest, log, marks = self.newest, self.log, self._marks
        for item in items:
            key, revision, written = item.key, item.revision, written_by(item)
            made = Version(key, written, revision, item.created, item.version, newest.get(key), item.lease)
            newest[key] = made
            log.append(made)
            marks.append(crc32(written or key, revision & MARK_MASK))
        versions = iter(newest.values())
        while some := list(islice(versions, _FRESH_MAX)):  # as sorting keeps the interpreter from the node's loop
            self._order.add([version.key for version in some if version.version])
            self._former.add([version.key for version in some if not version.version])
        self.compacted = compacted
        self.kept = compacted if kept is None else kept
        self.sum = total
        self.size_bytes = sum(size_of(log[start:end]) for start, end in steps(0, len(log), _STEP))

    def let_go(self) -> None:
        """Free all of it in small steps, in any thread. Nobody may use these versions any more."""
        drop_chains(self.newest)
        if not any((frozen := each()) and frozen.has(self.log) for each in self._frozen):
            while self.log:
                del self.log[-_STEP:]

    def __del__(self, drop: Callable[[dict[bytes, Version]], None] = drop_chains) -> None:
        """For a dropped store, a failed restore, and the program's end, when globals are gone."""
        drop(self.newest)
