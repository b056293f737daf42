"""Reads records and their index, whether they are still buffered or already in the files."""

from __future__ import annotations

import errno
import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, groupby
from operator import attrgetter, itemgetter

from replog.errors import StateCorrupt
from replog.events.failures import translated
from replog.events.head import Block
from replog.events.index import BlockField, Index
from replog.events.segments import Segments
from replog.statemachine import StateFile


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
    memory_bytes: int = 0
    """An estimate, which includes Python's overhead."""
    is_flushed: bool = False

    @property
    def end(self) -> int:
        return self.first + len(self.entries)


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

    def entries(self, position: int, count: int, bytes_wanted: int) -> list[bytes]:
        """From 1 to `count` encoded records, from `position` on. The size is only a hint."""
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
                return buffer.versions[stream]
        return self.index.stream(stream)[0]

    def streams(self, first: str) -> Iterator[tuple[str, int]]:
        """All names from `first` on, in order, with their versions."""

        def stored(name: str) -> Iterator[tuple[str, int]]:
            while rows := self.index.streams(name):
                yield from rows
                name = rows[-1][0] + "\0"

        return self._with_buffered(stored(first), first)

    def expired_streams(self, position: int) -> Iterator[tuple[str, int]]:
        """As `streams`, but it may leave out those that have a record from `position` on."""
        return self._with_buffered(self.index.expired_streams(position), "") if position > 1 else iter(())

    def _with_buffered(self, stored: Iterable[tuple[str, int]], first: str) -> Iterator[tuple[str, int]]:
        newer = {name: version for each in self.buffers for name, version in each.versions.items() if name >= first}
        merged = heapq.merge(stored, ((name, newer[name]) for name in sorted(newer)))
        return (max(pairs) for _, pairs in groupby(merged, key=itemgetter(0)))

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
