"""The bytes of the log's entries: encoded once, and fetched from the cache or the segments."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence

from replog.codec import encode_membership
from replog.config import NodeConfig
from replog.raft.messages import AppendEntries, CoreMessage, EntryRange
from replog.raft.ready import EntriesToWrite, Ready
from replog.replica.clock import Clock
from replog.replica.log.entry_cache import EntryCache
from replog.replica.messages import Message
from replog.storage.batches import join
from replog.storage.interface import FrameCodec, Storage, Write
from replog.types import NO_NUMBERS, EntryFrames, EntryKind, Index, Numbers, Term

_JOINED_BYTES_MAX = 32 * 1024
"""Batches that have no more together leave as one message."""
_UNNEEDED_BYTES_MAX = 2 * 1024 * 1024
"""Of the cache, while nobody lacks its entries."""


class Entries:
    """Invariant after each turn: the cache is empty, or ends at the core's last index."""

    def __init__(self, config: NodeConfig, storage: Storage, frame_codec: FrameCodec, clock: Clock) -> None:
        self._append_bytes_max = config.append_bytes_max
        self._storage = storage
        self._frame_codec = frame_codec
        self._clock = clock
        self._cache = EntryCache(config.cache_bytes)

    def encode(
        self, first_index: Index, term: Term, kind: EntryKind, payloads: Sequence[bytes], numbers: Numbers = NO_NUMBERS
    ) -> EntryFrames:
        """Frame and checksum a batch. This happens once, on the leader."""
        return self._frame_codec.encode(first_index, term, kind, payloads, self._clock.now(term), numbers)

    def prepare_write(self, ready: Ready) -> Write | None:
        """What `ready` has for the disk; None if nothing.

        The cache takes the new entries now: they are sent before they are written.
        """
        if not ready.must_sync:
            return None
        if ready.snapshot is not None:
            self._cache.clear()
        if ready.discard_from is not None:
            self._cache.truncate_from(ready.discard_from)
        frames = [self._frames_of(entries) for entries in ready.entries]
        for batch in frames:
            self.appended(batch)
        return Write(
            hard_state=ready.hard_state,
            install=ready.snapshot,
            discard_from=ready.discard_from,
            frames=frames,
            will_be_read=2 * self._cache.size_bytes > self._cache.bytes_max,
        )

    def appended(self, frames: EntryFrames) -> None:
        """These follow the last entry, and are written or about to be."""
        self._cache.append(frames)
        self._clock.ends_with(frames.origins[-1].time)

    def _frames_of(self, entries: EntriesToWrite) -> EntryFrames:
        if entries.frames is None:
            payload = encode_membership(entries.membership) if entries.membership is not None else b""
            return self.encode(entries.first_index, entries.terms[0][1], entries.kind, [payload])
        frames: EntryFrames = entries.frames
        return frames.slice(entries.first_index, entries.last_index)

    def attach(self, messages: Sequence[CoreMessage]) -> list[Message]:
        """Put the bytes of their entries into the appends.

        One that has what was just proposed has them from the core. An append whose entries are in
        several larger batches becomes a message for each. Followers that share a range get the same
        objects.
        """
        filled: list[Message] = []
        fetched: EntryRange | None = None
        pieces: list[tuple[EntryFrames, EntryRange]] = []
        for message in messages:
            if isinstance(message, AppendEntries) and message.frames is None and message.entries is not None:
                if message.entries is not fetched:
                    fetched = message.entries
                    pieces = self._pieces(fetched)
                prev_index, prev_term = message.prev_index, message.prev_term
                for frames, entries in pieces:
                    filled.append(
                        AppendEntries(
                            source=message.source,
                            target=message.target,
                            term=message.term,
                            prev_index=prev_index,
                            prev_term=prev_term,
                            committed_index=message.committed_index,
                            entries=entries,
                            frames=frames,
                        )
                    )
                    prev_index, prev_term = entries.last_index, entries.terms[-1][1]
            else:
                filled.append(message)
        return filled

    def _pieces(self, entries: EntryRange) -> list[tuple[EntryFrames, EntryRange]]:
        """The bytes of `entries`, as they fit into appends."""
        bytes_max, newest = self._append_bytes_max, self._cache.newest
        if (
            newest is not None
            and newest.first_index == entries.first_index
            and newest.last_index == entries.last_index
            and newest.size_bytes <= bytes_max
        ):
            return [(newest, entries)]  # as nearly always
        fetched = list(self.fetch(entries.first_index, entries.last_index, bytes_max))
        if sum([frames.size_bytes for frames in fetched]) <= min(bytes_max, _JOINED_BYTES_MAX):
            fetched = [join(fetched)]
        return [
            (part, _range_of(part))
            for frames in fetched
            for part in ((frames,) if frames.size_bytes <= bytes_max else _cut(frames, bytes_max))
        ]

    def fetch(self, first: Index, last: Index, bytes_max: int) -> Iterator[EntryFrames]:
        """The entries `first` to `last` in pieces.

        What the cache has no more comes from the segments, at most `bytes_max` a piece.
        """
        while first <= last:
            pieces = self._cache.pieces(first, last)
            if pieces is not None:
                yield from pieces
                return
            start = self._cache.first_index
            upto = last if start is None or start > last else start - 1
            frames = self._storage.read_frames(first, upto, bytes_max)
            yield frames
            first = frames.last_index + 1

    def in_memory(self, index: Index) -> EntryFrames | None:
        """The whole batch that has the entry at `index`, if no disk is needed for it."""
        return self._cache.batch_with(index)

    def read_again(self) -> None:
        """Take what is on disk from there from now on, where checksums protect it.

        A state machine may keep the payloads that it gets, and they are those of the cache. If its
        memory went bad, so did they.
        """
        self._cache.evict(self._storage.last_index, 0)

    def release(self, upto: Index) -> None:
        """Nobody is known to need the entries up to this one, so only a few of them stay.

        Memory that is used again soon is much quicker than new memory.
        """
        self._cache.evict(min(upto, self._storage.last_index), _UNNEEDED_BYTES_MAX)

    def evict(self) -> None:
        """Make the cache keep its limit. Only entries on disk leave it, applied or not."""
        if self._cache.is_too_full():
            self._cache.evict(self._storage.last_index)


def _cut(frames: EntryFrames, bytes_max: int) -> Iterator[EntryFrames]:
    """`frames` in parts of at most `bytes_max`, or of one entry that is larger.

    The core knows a batch's size and not that of each entry, so its range may be too large by far
    where a batch has large and small ones.
    """
    first, ends = frames.first_index, frames.ends
    while first <= frames.last_index:
        low = first - frames.first_index
        fitting = bisect_right(ends, (ends[low - 1] if low else 0) + bytes_max, lo=low)
        last = max(first, frames.first_index + fitting - 1)
        yield frames.slice(first, last)
        first = last + 1


def _range_of(frames: EntryFrames) -> EntryRange:
    return EntryRange(
        first_index=frames.first_index, last_index=frames.last_index, terms=frames.terms, size_bytes=frames.size_bytes
    )
