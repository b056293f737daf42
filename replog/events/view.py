"""Reads records and their index, whether they are still buffered or already in the files."""

from __future__ import annotations

import errno
import heapq
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, islice
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.msgpack import Decoder

from replog.errors import StateCorrupt
from replog.events import ids
from replog.events.failures import translated
from replog.events.head import Block, Extension
from replog.events.index import BlockField, Index
from replog.events.segments import Segments
from replog.events.streams import NO_DELETION, Deletion, DeletionFilter, StreamRow
from replog.statemachine import StateFile


class _Located(Struct, array_like=True, gc=False):
    """The first fields of a `Record`."""

    position: int
    stream: str


_LOCATED: Final = Decoder(list[_Located])
_INSERTS_MAX: Final = 256


def as_array(entries: Sequence[bytes]) -> bytes:
    """Join encoded records into a MessagePack array."""
    count = len(entries)
    return b"".join([b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4), *entries])


@dataclass(slots=True)
class Buffer:
    """The records that were appended between two checkpoints, from the position `first` on."""

    first: int
    entries: list[bytes] = field(default_factory=list)
    """The encoded records."""
    blocks: list[Block] = field(default_factory=list)
    positions: dict[str, list[int]] = field(default_factory=dict)
    """The positions of the records, by stream."""
    versions: dict[str, int] = field(default_factory=dict)
    """The version of each of those streams after its last record here."""
    ids: bytearray = field(default_factory=bytearray)
    deletions: dict[bytes, tuple[str, Deletion]] = field(default_factory=dict)
    """The name and the latest deletion of each stream, by its key."""
    memory_bytes: int = 0
    """An estimate, which includes Python's overhead."""
    is_flushed: bool = False
    _names: list[str] = field(default_factory=list)
    """The streams in order. Only reads update it, so that appends pay nothing."""

    @property
    def end(self) -> int:
        return self.first + len(self.entries)

    def streams_with(self, prefix: str, count_max: int) -> list[str] | None:
        """Return the streams that begin with `prefix`, or None if they exceed `count_max`."""
        names = self._names
        added = list(islice(reversed(self.positions), len(self.positions) - len(names)))
        if len(added) > _INSERTS_MAX:
            names += added
            names.sort()
        else:
            for name in added:
                insort(names, name)
        first = bisect_left(names, prefix)
        end = bisect_right(names, prefix, first, key=lambda name: name[: len(prefix)])
        return names[first:end] if end - first <= count_max else None


@dataclass(slots=True)
class View:
    """The files hold everything before the first of `buffers`, of which there is at least one.

    A flush may commit at any moment, so the files may also hold some of the buffers. Every method
    gives the same result in either case.
    """

    index: Index
    segments: Segments
    buffers: list[Buffer]
    on_corrupt: Callable[[StateFile], None]
    """Called before a read of that file raises `StateCorrupt`. It may raise another error."""
    extension: Extension | None = None
    deletion_filter: DeletionFilter = field(default_factory=DeletionFilter)
    gaps: dict[tuple[int, int], int] = field(default_factory=dict)
    """A cache of how far all records are deleted, by the first position and the direction."""

    @property
    def horizon(self) -> int:
        return self.extension.horizon if self.extension is not None else 0

    def entries(self, position: int, count: int, bytes_wanted: int) -> list[bytes]:
        """From 1 to `count` encoded records, from `position` on. The size is only a hint.

        They include deleted records. One that is erased consists of zeros.
        """
        for buffer in reversed(self.buffers):
            if position >= buffer.first:
                return buffer.entries[position - buffer.first : position - buffer.first + count]
        segments, block = self.segments, self.block_of(position)
        with translated(segments.directory):
            try:
                return segments.read(block, position, bytes_wanted)[:count]
            except (StateCorrupt, OSError) as error:
                if not isinstance(error, OSError) or error.errno in (errno.ENOENT, errno.EIO):
                    self.on_corrupt(segments.file(segments.count_before(position)))
                raise

    # -- blocks --

    def block_of(self, position: int) -> Block:
        for buffer in reversed(self.buffers):
            if found := bisect_right(buffer.blocks, position, key=attrgetter("position")):
                return buffer.blocks[found - 1]
        if (block := self.index.block_of(position)) is None:
            raise StateCorrupt(f"{self.index.path} lacks position {position}")
        return block

    def first_block(self, name: BlockField, least: int) -> Block | None:
        """The first block whose field `name` is at least `least`. It may have been removed."""
        if (block := self.index.first_block(name, least)) is not None:
            return block
        for buffer in self.buffers:
            if (found := bisect_left(buffer.blocks, least, key=attrgetter(name))) < len(buffer.blocks):
                return buffer.blocks[found]
        return None

    def blocks(self, position: int) -> Iterator[Block]:
        """All blocks from `position` on."""
        while stored := self.index.blocks(position):
            yield from stored
            position = stored[-1].position + 1
        for buffer in self.buffers:
            yield from (block for block in buffer.blocks if block.position >= position)

    # -- streams --

    def version(self, stream: str) -> int:
        for buffer in reversed(self.buffers):
            if stream in buffer.versions:
                version, last_position = buffer.versions[stream], buffer.positions[stream][-1]
                break
        else:
            version, _, last_position = self.index.stream(stream)
        if self.extension is None or (version and last_position >= self.extension.horizon):
            return version
        return max(self.deletion(stream).newest, self.extension.kept_versions.get(stream, 0))

    def streams(self, first: str) -> Iterator[StreamRow]:
        """The streams from the name `first` on, in order, except deleted and forgotten ones."""

        def stored(name: str) -> Iterator[StreamRow]:
            while rows := self.index.streams(name, self.horizon):
                yield from rows
                name = rows[-1][0] + "\0"

        return self._with_buffered(stored(first), first)

    def expired_streams(self, position: int) -> Iterator[StreamRow]:
        """As `streams`, but it may leave out those that have a record from `position` on."""
        return self._with_buffered(self.index.expired_streams(position), "") if position > 1 else iter(())

    def _with_buffered(self, stored: Iterable[StreamRow], first: str) -> Iterator[StreamRow]:
        newer = {
            name: (name, version, each.positions[name][-1])
            for each in self.buffers
            for name, version in each.versions.items()
            if name >= first
        }
        since, horizon = self.extension.since if self.extension is not None else 0, self.horizon
        older = (row for row in stored if row[0] not in newer)
        for name, version, last in heapq.merge(older, (newer[name] for name in sorted(newer))):
            if last >= horizon and not self.deletion(name).has_emptied(last):
                yield name, version, last if last >= since else 0  # only some nodes know an earlier one

    def positions(self, stream: str, version: int, position: int) -> Iterator[tuple[int, int]]:
        """The version and position of each record of `stream` that has at least these two."""
        runs: list[tuple[int, Sequence[int]]] = [
            (each.versions[stream] - len(each.positions[stream]) + 1, each.positions[stream])
            for each in self.buffers
            if stream in each.positions
        ]
        is_buffered = bool(runs) and runs[0][0] <= version
        stored = () if is_buffered else self.index.runs(stream, version, position, self.buffers[0].first)
        for first_version, positions in chain(stored, runs):
            for number in range(max(version - first_version, bisect_left(positions, position)), len(positions)):
                version = first_version + number + 1
                yield version - 1, positions[number]

    def prefix_positions(self, prefix: str, start: int, end: int) -> Iterator[int]:
        """The undeleted positions of `prefix` in a retained range, in any order."""

        def kept(runs: Iterable[tuple[str, Sequence[int]]], end: int) -> Iterator[int]:
            for stream, positions in runs:
                if positions[-1] >= start:
                    first = bisect_left(positions, max(start, self.deletion(stream).before))
                    yield from positions[first : bisect_left(positions, end)]

        if start < (stored_end := self.buffers[0].first):
            yield from kept(self.index.runs_between(prefix, start, end, stored_end), min(end, stored_end))
        for buffer in self.buffers:
            if wanted := range(max(start, buffer.first) - buffer.first, min(end, buffer.end) - buffer.first):
                if (streams := buffer.streams_with(prefix, len(wanted))) is not None:
                    yield from kept(((each, buffer.positions[each]) for each in streams), end)
                else:  # the prefix has more streams than there are records to examine
                    records = _LOCATED.decode(as_array(buffer.entries[wanted.start : wanted.stop]))
                    yield from kept(((it.stream, [it.position]) for it in records if it.stream.startswith(prefix)), end)

    # -- deletions --

    def deletion(self, stream: str) -> Deletion:
        return self._deletions([stream]).get(stream, NO_DELETION) if self.deletion_filter else NO_DELETION

    def _deletions(self, streams: Iterable[str]) -> dict[str, Deletion]:
        names = self.deletion_filter.candidates(streams)
        return {names[key]: deletion for key, deletion in self.deletions_by_key(names).items()}

    def deletions_by_key(self, keys: Collection[bytes]) -> dict[bytes, Deletion]:
        if not (keys and self.deletion_filter):
            return {}
        found = dict(self.index.deletions(list(keys)))
        for buffer in self.buffers:
            found |= {key: buffer.deletions[key][1] for key in keys if key in buffer.deletions}
        return {key: deletion for key, deletion in found.items() if deletion.before >= self.horizon}

    def all_deletions(self) -> Iterator[tuple[bytes, Deletion]]:
        """The deletions of the streams that are not forgotten, in the order of their keys."""
        newer = {key: deletion for each in self.buffers for key, (_, deletion) in each.deletions.items()}
        merged = heapq.merge((row for row in self.index.deletions() if row[0] not in newer), sorted(newer.items()))
        return (row for row in merged if row[1].before >= self.horizon)

    def visible(self, entries: list[bytes], prefix: str = "") -> list[bytes]:
        """Return those of the retained `entries` that are not deleted, and have the prefix."""
        if not (prefix or self.deletion_filter):
            return entries
        entries = [each for each in entries if each[0]]
        records = _LOCATED.decode(as_array(entries))
        deletions = self._deletions({each.stream for each in records}) if self.deletion_filter else {}
        if not (prefix or deletions):
            return entries
        return [
            entry
            for entry, record in zip(entries, records, strict=True)
            if record.stream.startswith(prefix) and record.position >= deletions.get(record.stream, NO_DELETION).before
        ]

    def streams_from(self, position: int) -> set[str] | None:
        """Return the streams of the records from `position` on; None unless all are buffered."""
        if position < self.buffers[0].first:
            return None
        entries = [entry for each in self.buffers for entry in each.entries[max(0, position - each.first) :]]
        return {each.stream for each in _LOCATED.decode(as_array(entries))}

    def erased(self, entries: list[bytes]) -> list[bytes]:
        """Return `entries` as the latest erasure leaves them."""
        if self.extension is None or not (erasure := self.extension.erasure).number:
            return entries
        numbers = [number for number, each in enumerate(entries) if each[0]]
        records = _LOCATED.decode(as_array([entries[number] for number in numbers]))
        deletions = self._deletions({each.stream for each in records})
        ends = {stream: deletion.erased_before(erasure.number) for stream, deletion in deletions.items()}
        expired, result = max(erasure.first_position, self.horizon), list(entries)
        for number, record in zip(numbers, records, strict=True):
            if record.position < expired or record.position < ends.get(record.stream, 0):
                result[number] = bytes(len(entries[number]))
        return result

    # -- ids --

    def id_entries(self) -> Iterator[bytes]:
        """The entries of the remembered ids, in order, in pieces of any size."""
        done = max(0, (self.extension.id_count if self.extension is not None else 0) - ids.WINDOW)
        for entries in chain(self.index.ids(), (bytes(each.ids) for each in self.buffers)):
            if (count := ids.last_number(entries) - done) > 0:
                yield entries[-count * ids.ENTRY.size :]
                done += count
