"""`KeySpace`: the interface of a storage engine, and the compaction schedule that engines share.

`replog.kv.versions.versions.MemoryVersions` implements it in memory, and `replog.kv.disk` on disk.
Nodes with different engines form one cluster, so whatever affects a result or the digest must be
equal.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import ClassVar, Final, NamedTuple, Protocol, TypeVar

from msgspec import Struct

from replog.kv.commands import HISTORY_BYTES_MAX, Item, Put
from replog.kv.errors import RevisionCompacted, RevisionInFuture
from replog.kv.versions.history_index import HistoryIndex
from replog.kv.versions.removal import Removal
from replog.kv.versions.version import MARK_MASK, Version
from replog.types import Time
from replog.wal.format.checksum import crc32

_T = TypeVar("_T")
KEPT_MS: Final = 30_000
"""The grace period after a compaction, for watches that lag or are inside a large deletion."""
_KEPT_BYTES_MAX: Final = 8 * 1024 * 1024
"""The grace period ends early once this much more has been written."""
_COUNTED_MAX: Final = 256
"""This many clients can page through old revisions without evicting each other's counts."""


class CompactionPolicy(Struct, array_like=True):
    """Tracks the volume of writes and decides when to compact.

    It remembers one checkpoint. Once half of a limit has been written since then, the store
    compacts at the checkpoint, and the present becomes the new one. This needs no per-revision
    sizes.
    """

    revisions_max: int = 0
    """0: no limit."""
    bytes_max: int = HISTORY_BYTES_MAX
    written_bytes: int = 0
    """Since the store was made."""
    middle_revision: int = 0
    middle_bytes: int = 0

    def forgets(self, revision: int) -> int:
        """The revision to compact at, or 0 for none. `revision` is the current one."""
        is_long = self.revisions_max and 2 * (revision - self.middle_revision) > self.revisions_max
        is_large = self.bytes_max and 2 * (self.written_bytes - self.middle_bytes) > self.bytes_max
        if not is_long and not is_large:
            return 0
        forgotten, self.middle_revision, self.middle_bytes = self.middle_revision, revision, self.written_bytes
        return forgotten


class Counted(NamedTuple):
    """The number of keys that a range had at a revision, which never changes."""

    revision: int
    key: bytes
    end: bytes
    total: int


class Newest(Protocol):
    """The last version of each key, which may be a tombstone."""

    def get(self, key: bytes, /) -> Version | None: ...

    def __getitem__(self, key: bytes, /) -> Version: ...


class FrozenVersions(Protocol):
    """All versions at one moment. They may be read once, in another thread."""

    def __len__(self) -> int: ...

    def blocks(self) -> Iterator[tuple[list[Version], list[int] | None]]:
        """Some versions at a time, and their marks unless the engine has verified them."""


def removal_mark(revision: int, first: bytes, last: bytes, count: int) -> int:
    """The single mark of a large deletion of `count` keys, from `first` to `last`."""
    mark: int = crc32(b"%b %b %d" % (first, last, count), revision & MARK_MASK)
    return mark


class KeySpace(ABC):
    """All versions of all keys.

    Read a key with `live`: `newest` may hold a tombstone, or a version that a pending removal
    deletes.
    """

    read_cost: ClassVar[int] = 1
    """Steps of a scan are this many times shorter than in memory."""
    newest: Newest

    def __init__(self) -> None:
        self.removals: list[Removal] = []
        """The unfinished large deletions, oldest first. Only the memory engine defers them."""
        self.compacted = 0
        """The oldest revision that can be read."""
        self.kept = 0
        """The oldest revision that a watch can continue from. Invariant: at most `compacted`."""
        self._next_kept = 0
        self._advances_at: Time = 0
        self._advances_above = 0
        """The next value of `kept`, and the time or size at which it takes effect."""
        self.sum = 0
        """The sum of the marks of all writes ever made."""
        self.size_bytes = 0
        """Invariant: `size_of` all versions that are not freed yet. It counts against the quota."""
        self.on_superseded: Callable[[Iterable[Version]], None] | None = None
        """Detaches deleted or overwritten versions from their leases, except those of `put`."""
        self.counted: deque[Counted] = deque(maxlen=_COUNTED_MAX)
        """A cache for `replog.kv.versions.scans.count_at`."""
        self.history_index = HistoryIndex()
        """A cache for `replog.kv.versions.past.written_to`."""
        self._pins = Counter[int]()
        """The revisions of reads in flight."""
        self._cleaned = 0
        """Value of `kept` for which the versions were freed."""
        self._cleaning: Iterator[None] | None = None
        self.is_replaying = False
        """The memory engine then defers sorting new keys, and the disk engine freeing history."""

    # -- writing ----------------------------------------------------------------------------------

    @property
    @abstractmethod
    def appended(self) -> int:
        """Grows by one with each version. Only differences between two `clean` calls are valid."""

    @abstractmethod
    def put(self, revision: int, key: bytes, value: bytes, lease: int = 0) -> None:
        """Append a new version of `key`."""

    @abstractmethod
    def put_encoded(self, revision: int, payloads: Sequence[bytes], is_over: Callable[[], bool], /) -> list[int]:
        """Apply leading commands that are plain puts, at the revisions after `revision`.

        Returns those revisions. An engine may stop early. No removal may be pending.
        """

    @abstractmethod
    def can_put_all(self, count: int) -> bool:
        """Whether `put_all` can take this many puts now."""

    @abstractmethod
    def put_all(self, revision: int, puts: Sequence[Put]) -> Iterable[None]:
        """`put` for different keys, each with a value and a lease ID, which may be 0.

        The caller must run the returned steps. They write all keys at once, after the last pause.
        """

    def memory_needed(self) -> int:
        """The memory that it would take to delete all keys. Snapshots are streamed."""
        return 0

    def snapshot_bytes_min(self) -> int:
        """The size of the keys and values in memory, which every snapshot writes again."""
        return 0

    def scrub(self, count: int) -> int:  # noqa: ARG002 - files have their own checksums
        """Verify the next `count` versions against their marks. Returns 0 if they match."""
        return 0

    @abstractmethod
    def remove(self, revision: int, found: Sequence[Version]) -> None:
        """Delete the keys of `found`, which are live."""

    @abstractmethod
    def remove_range(self, revision: int, key: bytes, end: bytes, marks_sum: int | None = None) -> None:
        """Delete all keys of a non-empty range.

        With the sum of the deletions' marks, the digest is the same as after `remove`. Without it,
        the deletion has one `removal_mark`.
        """

    @abstractmethod
    def adopt(self, item: Item) -> None:
        """Append a write of another store with its own revision, which is newer than all here."""

    # -- reading ----------------------------------------------------------------------------------

    @abstractmethod
    def live(self, key: bytes) -> Version | None:
        """The current version of `key`, or None if it is absent."""

    def live_bytes(self, key: bytes) -> int:
        """The length of the current `Version.put` of `key`, or 0. The value is not read."""
        found = self.live(key)
        return len(found.put) if found is not None else 0

    def estimated_bytes(self, key: bytes) -> int:
        """`live_bytes` for a caller that cannot pause. On a slow disk, usually an upper bound."""
        return self.live_bytes(key)

    @property
    def quick_find(self) -> Callable[[bytes], Version | None]:
        """A faster `live` that may return a tombstone. Valid only until the next command."""
        return self.live

    @abstractmethod
    def __len__(self) -> int:
        """The number of live keys."""

    @property
    @abstractmethod
    def last_written(self) -> int:
        """A read at this revision, or at a later one that is not compacted, sees the live keys."""

    @abstractmethod
    def writes_after(self, revision: int) -> int:
        """An estimate of the number of versions that are newer than `revision`."""

    @abstractmethod
    def first_live(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[Version]:
        """The current versions of the first `limit` keys of a range, or the last in reverse."""

    @abstractmethod
    def known_keys(self, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[bytes]:
        """The keys of `first_live`, including the deleted keys that still have history."""

    @abstractmethod
    def count(self, key: bytes, end: bytes) -> int:
        """The number of live keys in a range. The cost must not grow with that number."""

    @abstractmethod
    def count_known(self, key: bytes, end: bytes) -> int:
        """An upper bound for the number of `known_keys` in a range."""

    @abstractmethod
    def between(self, key: bytes, end: bytes) -> Iterator[Version]:
        """The current versions of a range, in key order. Nothing may be written meanwhile."""

    @abstractmethod
    def since(self, revision: int, limit: int, skipped: int = 0) -> list[Version]:
        """At most `limit` versions from `revision` on, without the first `skipped` of `revision`.

        `revision` must not be older than `kept`.
        """

    @abstractmethod
    def events_from(self, revision: int, limit: int) -> Iterator[tuple[list[Version], Removal | None]]:
        """Yield about `limit` versions from `revision` on, in whole revisions.

        Each part but the last is paired with the pending removal that follows it. There is no part
        if the first revision is too large to load at once.
        """

    @abstractmethod
    def leased(self) -> Iterable[tuple[bytes, int]]:
        """The keys that have a lease, each with its ID. No removal may be pending."""

    def check_revision(self, revision: int, newest: int) -> None:
        """Raise unless `revision` is readable in a store at revision `newest`."""
        if revision > newest:
            raise RevisionInFuture(revision, newest)
        if 0 < revision < self.compacted:
            raise RevisionCompacted(revision, self.compacted)

    def outlives_compaction(self, newest: Version) -> bool:
        """Whether its key is live, or was deleted after the last compaction."""
        return bool(newest.version) or newest.revision > self.compacted

    # -- slow reads -------------------------------------------------------------------------------

    def step_timer(self) -> Callable[[], bool] | None:
        """A function that says whether the step that begins now has used its time budget.

        None if no read can wait for a disk, so that counting them bounds a step.
        """
        return None

    def paced(self, items: list[_T], read: Callable[[_T], object]) -> Generator[list[_T], None, None]:
        """`items` in one or more steps, after `read` has loaded from disk what each of them needs.

        In memory this is one step, and `read` is not called.
        """
        start, is_over = 0, self.step_timer()
        for at, item in enumerate(items) if is_over else ():
            if at > start and is_over and is_over():
                yield items[start:at]
                start, is_over = at, self.step_timer()
            read(item)
        yield items[start:] if start else items

    # -- pending removals -------------------------------------------------------------------------

    def is_removed(self, version: Version, revision: int) -> bool:
        """Whether an unfinished removal up to `revision` deletes `version`, the newest by then."""
        return any(removal.revision <= revision and removal.covers(version) for removal in self.removals)

    def deletion(self, removal: Removal, key: bytes) -> Version:
        """The tombstone that `removal`, one of `removals`, leaves for `key`."""
        raise NotImplementedError

    # -- compaction -------------------------------------------------------------------------------

    @contextmanager
    def pinned(self, revision: int) -> Iterator[None]:
        """Keep `revision`, which is not compacted yet, for a read that takes many steps.

        This only delays the freeing of versions on this node. It does not affect replicated state.
        """
        self._pins[revision] += 1
        try:
            yield
        finally:
            self._pins[revision] -= 1
            if not self._pins[revision]:
                del self._pins[revision]

    def _freeable(self) -> int:
        """The revision up to which versions may be freed now."""
        return min([self.kept, *self._pins])

    def _shrink(self, dropped_bytes: int) -> None:
        self.size_bytes -= dropped_bytes
        self._advances_above = min(self._advances_above, self.size_bytes + _KEPT_BYTES_MAX)

    def forget(self, time: Time, *, immediately: bool) -> None:
        """Advance `kept` past what was compacted one to two `KEPT_MS` ago, or all if `immediately`.

        Call this periodically while `kept` is below `compacted`.
        """
        if self._next_kept <= self.kept:
            self._next_kept, self._advances_at = self.compacted, time + KEPT_MS
            self._advances_above = self.size_bytes + _KEPT_BYTES_MAX
        if immediately or self.size_bytes > self._advances_above:
            self.kept = self.compacted
        elif time >= self._advances_at:
            self.kept = self._next_kept

    def hurry(self) -> bool:
        """End the grace period now, to free space. Returns whether versions are still being freed.

        A node may do this on its own, because only its local watches depend on `kept`.
        """
        self.kept = self.compacted
        return self._cleaning is not None or self._cleaned != self.kept

    def next_work_at(self, time: Time) -> Time | None:
        """When an idle store next needs `forget` or `clean`; None if no work is pending."""
        if self.removals or self._cleaning is not None or self._cleaned < self._freeable():
            return time + 1
        return max(time + 1, self._advances_at) if self.kept < self.compacted else None

    @abstractmethod
    def clean(self, writes: int) -> None:
        """Do a share of the deferred work. Call this after every batch of `writes` versions."""

    def sort_replayed(self) -> Iterator[None]:
        """The steps of the work that was deferred while `is_replaying`."""
        return iter(())

    # -- snapshots --------------------------------------------------------------------------------

    @abstractmethod
    def freeze(self) -> FrozenVersions:
        """Capture the current versions for a snapshot, without copying them."""

    @abstractmethod
    def restore(self, items: Iterable[Item], compacted: int, kept: int | None, total: int) -> None:
        """Fill this empty instance with `items`, a frozen log in its original order.

        `kept` is None if the snapshot lacks it, and `total` is the saved `sum`.
        """

    @abstractmethod
    def release(self) -> None:
        """Release all resources, from any thread. The instance is unusable afterwards."""
