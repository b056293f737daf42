"""`Entries`: the replica's log. It encodes entries, and fetches them from the cache or the disk."""

from __future__ import annotations

from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from replog.config import ClusterConfig, NodeConfig
from replog.errors import Unavailable, WalError
from replog.raft.messages import AppendEntries, CoreMessage, EntryRange
from replog.raft.ready import EntriesToWrite, Ready
from replog.replica.clock import Clock, grace_ms
from replog.replica.log.entry_cache import EntryCache
from replog.replica.log.timeline import LogTimeline
from replog.replica.log.unsynced import UnsyncedAppends
from replog.replica.messages import Message
from replog.storage.batches import join
from replog.storage.changes import LogWrite
from replog.storage.entry_frames import EntryFrameCodec, memberships_in
from replog.storage.interface import Storage
from replog.types import NO_NUMBERS, EntryFrames, EntryKind, Index, Numbers, Term, Time

_JOINED_BYTES_MAX = 32 * 1024
"""Batches up to this total size are joined into one message."""
_UNNEEDED_BYTES_MAX = 2 * 1024 * 1024
"""The cache's size limit for entries that no follower or reader needs."""


class EntriesUnreadable(Unavailable):
    """Entries are corrupt on this node's disk, and are being repaired."""


class EntrySource(ABC):
    @abstractmethod
    def piece(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        """Some entries from `first` on, up to `last`. `bytes_max` limits a read from the disk."""

    def fetch(self, first: Index, last: Index, bytes_max: int) -> Iterator[EntryFrames]:
        """All entries from `first` to `last`, in pieces."""
        while first <= last:
            frames = self.piece(first, last, bytes_max)
            yield frames
            first = frames.last_index + 1


class Entries(EntrySource):
    """Invariant after each turn: the cache is empty, or ends at the core's last index."""

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        storage: Storage,
        state_time: Time,
        is_corrupt: Callable[[Index], bool],
    ) -> None:
        """`is_corrupt` is asked about an unreadable entry. True means that it will be repaired."""
        self.storage = storage
        self.codec = EntryFrameCodec.of(cluster)
        last = storage.last_index
        self.recovered_time = storage.read_frames(last, last, 1).origins[-1].time if last >= storage.first_index else 0
        """The cluster time at the end of the log, when it was opened."""
        self.clock = Clock(self.recovered_time, state_time, grace_ms=grace_ms(cluster))
        self.timeline = LogTimeline(storage)
        self.unsynced = UnsyncedAppends()
        self._append_bytes_max = config.append_bytes_max
        self._cache = EntryCache(config.cache_bytes)
        self.is_too_full = False
        """The turn must end with `evict`."""
        self._is_corrupt = is_corrupt

    def encode(
        self,
        first_index: Index,
        term: Term,
        kind: EntryKind,
        payloads: Sequence[bytes],
        numbers: Numbers = NO_NUMBERS,
        *,
        keeps_time: bool = False,
    ) -> EntryFrames:
        """Frame and checksum a batch. This happens once, on the leader.

        With `keeps_time`, the batch has the time of the entry before it, so that no timer fires.
        """
        time = self.clock.newest if keeps_time else self.clock.now(term)
        return self.codec.encode(first_index, term, kind, payloads, time, numbers)

    def prepare_write(self, ready: Ready, encode_own: Callable[[EntriesToWrite], EntryFrames]) -> LogWrite | None:
        """The `LogWrite` for `ready`, or None if it has nothing to persist.

        `encode_own` encodes an entry that the core has created.

        New entries are cached now, because they are sent before they are written.
        """
        if not (ready.entries or ready.must_sync):
            return None
        if ready.snapshot is not None:
            self._cache.clear()
        if ready.discard_from is not None:
            self._cache.truncate_from(ready.discard_from)
        frames = []
        for entries in ready.entries:
            batch = (
                encode_own(entries)
                if entries.frames is None
                else entries.frames.slice(entries.first_index, entries.last_index)
            )
            frames.append(batch)
            self._cache.append(batch)
            self.clock.ends_with(batch.origins[-1].time)
        self.is_too_full = self._cache.is_too_full()
        write = LogWrite(
            hard_state=ready.hard_state,
            install=ready.snapshot,
            discard_from=ready.discard_from,
            frames=frames,
            will_be_read=2 * self._cache.size_bytes > self._cache.bytes_max,
        )
        self.timeline.follow(write)
        return write

    def attach(self, messages: Sequence[CoreMessage]) -> list[Message]:
        """Attach the encoded entries to the appends that lack them.

        An append that spans several large batches becomes one message per batch. Followers with the
        same range share the same objects.
        """
        filled: list[Message] = []
        fetched: EntryRange | None = None
        pieces: list[tuple[EntryFrames, EntryRange]] = []
        for message in messages:
            if isinstance(message, AppendEntries) and message.frames is None and message.entries is not None:
                if message.entries is not fetched:
                    fetched = message.entries
                    try:
                        pieces = self._pieces(fetched)
                    except EntriesUnreadable:
                        pieces = []  # like a lost message, it is sent again
                prev_index, prev_term = message.prev_index, message.prev_term
                for frames, entries in pieces:
                    filled.append(
                        replace(message, prev_index=prev_index, prev_term=prev_term, entries=entries, frames=frames)
                    )
                    prev_index, prev_term = entries.last_index, entries.terms[-1][1]
            else:
                filled.append(message)
        return filled

    def _pieces(self, entries: EntryRange) -> list[tuple[EntryFrames, EntryRange]]:
        """The bytes of `entries`, as they fit into appends."""
        bytes_max = self._append_bytes_max
        fetched = list(self.fetch(entries.first_index, entries.last_index, bytes_max))
        if sum([frames.size_bytes for frames in fetched]) <= min(bytes_max, _JOINED_BYTES_MAX):
            fetched = [join(fetched)]
        return [(part, range_with_memberships(part)) for frames in fetched for part in split(frames, bytes_max)]

    def piece(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        if (batch := self._cache.batch_with(first)) is not None:
            return batch.slice(first, min(last, batch.last_index))
        start = self._cache.first_index
        return self.read(first, last if start is None else min(last, start - 1), bytes_max)

    def read(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        """As `Storage.read_frames`, but raises `EntriesUnreadable` for what can be repaired."""
        try:
            return self.storage.read_frames(first, last, bytes_max)
        except WalError as error:
            if not self._is_corrupt(first):
                raise
            raise EntriesUnreadable(f"entry {first} is corrupt and being repaired; try again") from error

    def in_memory(self, index: Index) -> EntryFrames | None:
        """The cached batch that contains `index`, if any."""
        return self._cache.batch_with(index)

    def read_again(self) -> None:
        """Evict all persisted entries, so that they are reread from disk and verified.

        A state machine may keep the cache's payload objects, so memory corruption in its state may
        affect them too.
        """
        self._cache.evict(self._durable_index, 0)

    def release(self, upto: Index) -> None:
        """Shrink the cache, because no entries up to `upto` are known to be needed.

        Reusing recently freed memory is much faster than touching new pages.
        """
        self._cache.evict(min(upto, self._durable_index), _UNNEEDED_BYTES_MAX)

    def evict(self) -> None:
        """Enforce the cache's limit. Only persisted entries are evicted, applied or not."""
        self.is_too_full = bool(self.unsynced)  # those can be evicted only in a later turn
        self._cache.evict(self._durable_index)

    @property
    def _durable_index(self) -> Index:
        """The storage's last index may include entries whose sync is running, or has failed."""
        return self.unsynced.first_index - 1 if self.unsynced else self.storage.last_index


def split(frames: EntryFrames, bytes_max: int) -> Iterator[EntryFrames]:
    """Split `frames` into parts of at most `bytes_max`, or of one larger entry.

    The core only estimates sizes within a batch, so its range can be far too large if entry sizes
    vary.
    """
    first, ends = frames.first_index, frames.ends
    while first <= frames.last_index:
        low = first - frames.first_index
        fitting = bisect_right(ends, (ends[low - 1] if low else 0) + bytes_max, lo=low)
        last = max(first, frames.first_index + fitting - 1)
        yield frames.slice(first, last)
        first = last + 1


def range_with_memberships(frames: EntryFrames) -> EntryRange:
    """What the core must know to append `frames`."""
    return EntryRange(
        first_index=frames.first_index,
        last_index=frames.last_index,
        terms=frames.terms,
        size_bytes=frames.size_bytes,
        memberships=tuple(memberships_in(frames)),
    )
