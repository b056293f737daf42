"""The part of a corrupt log that cannot be used yet, because entries before it are missing.

A node that finds corruption at its start runs with the intact prefix of its log. The rest is moved
aside, and nothing is deleted::

    before    [ 1 ... 40 | ?? | 42 ... 90 | ?? | 95 ... 120 ]
    log       [ 1 ... 40 ]
    salvage              [ ?? | 42 ... 90 | ?? | 95 ... 120 ]

The node appends the missing entries as peers supply them, and the others from here. Peers can read
the salvage too. It is removed once the log has all that the node may have acknowledged.

::

    wal/salvage-<number>-<20 digits>       a former segment
    wal/salvage-<number>-<plan>.moving     the segments are being moved; the next start resumes that
    wal/salvage-<number>-<plan>.open       they have been moved

The `Plan` is in the name of an empty file, where the next flipped bit cannot reach it. Corruption
during a repair makes another salvage, with a higher number.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from contextlib import closing, suppress
from typing import Final, NamedTuple

from replog.errors import MalformedMessage
from replog.filesystem import FileSystem, disk_space, join, write_all
from replog.storage.corruption.blocks import Block, SegmentContents, frames_in, read_range, read_written, scan_file
from replog.storage.corruption.lineage import Lineage
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryFrames, EntryId, Index
from replog.wal.format.header import Header
from replog.wal.options import WalOptions
from replog.wal.recovery.apply import cut_and_zero
from replog.wal.segment import make_segment, parse_segment_name, segment_name

_MARKER: Final = re.compile(r"salvage-([0-9]+)((?:-[0-9]+){12})\.(moving|open)")
_FILE: Final = re.compile(r"salvage-([0-9]+)-([0-9]{20})(\.tmp)?")


class Plan(NamedTuple):
    """Where a corrupt log is split, and what it held."""

    base: EntryId
    """An entry that the former log had, and the remaining one ends with; (0, 0) if unknown."""
    certain: EntryId
    """The former log was durable up to an entry no later than this one."""
    possible: EntryId
    """The same, counting a tail that may also be a torn write."""
    applied: EntryId
    """An entry of the former log that is known from the applied mark; (0, 0) if there is none."""
    segment: Index
    """The first segment that is moved."""
    offset: int
    """The log keeps a copy of this many bytes of that segment, or of none if 0."""
    restart: Index
    """If the log keeps nothing, it continues at this index; otherwise 0."""
    is_sealed: bool = False
    """Its entries are not used, so the log can only grow through a leader."""

    @property
    def last_kept(self) -> Index:
        """The last index of the log after the split."""
        return self.restart - 1 if self.restart else self.base.index

    def encoded(self) -> str:
        numbers = (*self.base, *self.certain, *self.possible, *self.applied, self.segment, self.offset, self.restart)
        return "".join(f"-{number}" for number in (*numbers, int(self.is_sealed)))

    @classmethod
    def decoded(cls, text: str) -> Plan:
        n = [int(part) for part in text.split("-")[1:]]
        base, certain, possible, applied = (EntryId(*n[at : at + 2]) for at in range(0, 8, 2))
        return cls(base, certain, possible, applied, n[8], n[9], n[10], bool(n[11]))


class Salvage:
    """The intact entries of one salvage."""

    def __init__(self, fs: FileSystem, directory: str, number: int, plan: Plan, codec: EntryFrameCodec) -> None:
        """Scan its files. Raises `OSError`."""
        self.number = number
        self.plan = plan
        self.lineage = Lineage([plan.base, plan.applied])
        self._fs = fs
        self._directory = directory
        self._codec = codec
        self._blocks: list[tuple[Block, SegmentContents]] = []
        if not plan.is_sealed:
            self._scan()

    def _scan(self) -> None:
        files = [
            scan_file(self._fs, join(self._directory, name), int(match[2]), self._codec)
            for name in self._fs.list(self._directory)
            if (match := _FILE.fullmatch(name)) and int(match[1]) == self.number and not match[3]
        ]
        self._blocks = []
        for file in files:
            for block in file.blocks:
                if not self._blocks or block.first > self._blocks[-1][0].last:
                    self._blocks.append((block, file))
                    self.lineage.add(block.ends)

    def next_intact(self, index: Index) -> Index | None:
        """The first intact entry from `index` on."""
        found = self._block_from(index)
        return max(index, found[0].first) if found is not None else None

    def _block_from(self, index: Index) -> tuple[Block, SegmentContents] | None:
        at = bisect_right(self._blocks, index - 1, key=lambda pair: pair[0].last)
        return self._blocks[at] if at < len(self._blocks) else None

    def read(self, first: Index, last: Index) -> EntryFrames | None:
        """Some entries from `first` to `last`; None if `first` is not intact. Raises `OSError`."""
        found = self._block_from(first)
        if found is None or found[0].first > first:
            return None
        block, file = found
        try:
            data = read_range(self._fs, file.path, block.start, block.stop)
            frames = self._codec.from_wal(frames_in(data, block.first, file.codec))
            if frames.last_index == block.last:
                return frames.slice(first, min(last, block.last))
        except (MalformedMessage, FileNotFoundError):
            pass
        self._scan()  # the file has changed since the last scan
        return None

    def abandon(self) -> None:
        """Give up its entries, but keep its files as `broken-salvage-*`. Raises `OSError`."""
        for name in self._fs.list(self._directory):
            if (match := _FILE.fullmatch(name)) and int(match[1]) == self.number:
                self._fs.rename(join(self._directory, name), join(self._directory, f"broken-{name}"))
        self._fs.sync_dir(self._directory)
        self.remove()

    def remove(self) -> None:
        """Delete it. Raises `OSError`."""
        self._fs.remove(_marker(self._directory, self.number, self.plan, "open"))
        self._fs.sync_dir(self._directory)
        _remove_unmarked(self._fs, self._directory)


def begin(fs: FileSystem, directory: str, plan: Plan) -> None:
    """Durably record the decision to split the log. `move` carries it out."""
    _remove_unmarked(fs, directory)
    number = max([0, *(number for number, _, _ in _markers(fs, directory))]) + 1
    with closing(fs.create(_marker(directory, number, plan, "moving"))) as file:
        file.sync()
    fs.sync_dir(directory)


def unfinished(fs: FileSystem, directory: str) -> tuple[int, Plan] | None:
    """The split that has begun and is not complete, if any."""
    return next(((number, plan) for number, plan, state in _markers(fs, directory) if state == "moving"), None)


def move(fs: FileSystem, directory: str, number: int, plan: Plan, options: WalOptions) -> None:
    """Split the log. Every step can be repeated after a crash."""
    for name in fs.list(directory):
        first = parse_segment_name(name)
        if first is None or first < plan.segment:
            continue
        path, aside = join(directory, name), join(directory, f"salvage-{number}-{first:020d}")
        if first == plan.segment and plan.offset:
            if not fs.exists(aside):
                _copy(fs, directory, path, aside)
            with closing(fs.open(path, writable=True)) as file:
                cut_and_zero(file, plan.offset, options.preallocation)
        elif fs.exists(aside):
            fs.remove(path)  # the empty segment of an earlier attempt
        else:
            fs.rename(path, aside)
    fs.sync_dir(directory)
    if plan.restart and not fs.exists(join(directory, segment_name(plan.restart))):
        assert options.length_encoding is not None
        assert options.checksum_type is not None
        header = Header(options.length_encoding, options.checksum_type, plan.restart)
        try:
            make_segment(fs, directory, header, options.preallocation).close()
        except OSError:  # the disk may be too full for the preallocation
            make_segment(fs, directory, header, 0).close()
    fs.rename(_marker(directory, number, plan, "moving"), _marker(directory, number, plan, "open"))
    fs.sync_dir(directory)


def load(fs: FileSystem, directory: str, codec: EntryFrameCodec) -> list[Salvage]:
    """The salvages in a log's directory, oldest first."""
    _remove_unmarked(fs, directory)
    return [Salvage(fs, directory, number, plan, codec) for number, plan, _ in sorted(_markers(fs, directory))]


def plans(fs: FileSystem, directory: str) -> list[Plan]:
    """The plans of the salvages in a log's directory."""
    return [plan for _, plan, _ in _markers(fs, directory)]


def _copy(fs: FileSystem, directory: str, source: str, target: str) -> None:
    data, temporary = read_written(fs, source), target + ".tmp"
    if fs.exists(temporary):
        fs.remove(temporary)
    if (space := disk_space(fs, directory)) is not None and space[0] < len(data):
        _trim(fs, source, len(data))
    try:
        with closing(fs.create(temporary)) as file:
            write_all(file, data, 0)
            file.sync()
    except OSError:
        with suppress(OSError):
            fs.remove(temporary)
        raise
    fs.rename(temporary, target)
    fs.sync_dir(directory)


def _trim(fs: FileSystem, path: str, size_bytes: int) -> None:
    """Free the preallocated zeros after `size_bytes`."""
    with closing(fs.open(path, writable=True)) as file:
        if file.size() > size_bytes:
            file.truncate(size_bytes)
            file.sync()


def _marker(directory: str, number: int, plan: Plan, state: str) -> str:
    return join(directory, f"salvage-{number}{plan.encoded()}.{state}")


def _markers(fs: FileSystem, directory: str) -> list[tuple[int, Plan, str]]:
    names = fs.list(directory) if fs.exists(directory) else []
    return [(int(match[1]), Plan.decoded(match[2]), match[3]) for name in names if (match := _MARKER.fullmatch(name))]


def _remove_unmarked(fs: FileSystem, directory: str) -> None:
    numbers = {number for number, _, _ in _markers(fs, directory)}
    names = [name for name in fs.list(directory) if (match := _FILE.fullmatch(name)) and int(match[1]) not in numbers]
    for name in names:
        fs.remove(join(directory, name))
    if names:
        fs.sync_dir(directory)
