"""The part of a corrupt log that cannot be used yet, because entries before it are missing.

A node that finds corruption at its start runs with the intact prefix of its log. The rest is moved
aside, and nothing is deleted::

    before    [ 1 ... 40 | ?? | 42 ... 90 | ?? | 95 ... 120 ]
    log       [ 1 ... 40 ]
    salvage              [ ?? | 42 ... 90 | ?? | 95 ... 120 ]

The node appends the missing entries as peers supply them, and the others from here. Peers can read
the salvage too. It is closed once the log is as far as the node may have acknowledged, and deleted
only if the log provably has its entries (`replog.replica.repair.disposal`).

::

    wal/salvage-<number>-<20 digits>       a former segment
    wal/salvage-<number>-<plan>.moving     the segments are being moved; the next start resumes that
    wal/salvage-<number>-<plan>.open       they have been moved
    wal/salvage-<number>-<plan>.closed     the log has replaced them, and has yet to be compared
    wal/broken-salvage-<number>-*          segments that only an operator deletes
    wal/broken-tail-<number>-*             segments whose last entries a leader has overwritten

The `SalvagePlan` is in the name of an empty file, where the next flipped bit cannot reach it.
Corruption during a repair makes another salvage, with a higher number.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from contextlib import closing, suppress
from typing import Final, NamedTuple

from replog.errors import MalformedMessage
from replog.filesystem import FileSystem, disk_space, join, list_if_present, remove_if_present, write_all
from replog.storage.corruption.blocks import Block, SegmentContents, read_block, read_written, scan_file
from replog.storage.corruption.lineage import LogLineage
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryFrames, EntryId, Index
from replog.wal.format.header import HEADER_BYTES, Header
from replog.wal.options import WalOptions
from replog.wal.recovery.apply import cut_and_zero, regrow
from replog.wal.segment import firsts_among, last_nonzero_end, make_segment, parse_segment_name, segment_name

_MARKER: Final = re.compile(r"salvage-([0-9]+)((?:-[0-9]+){12})\.(moving|open|closed)")
_FILE: Final = re.compile(r"salvage-([0-9]+)-([0-9]{20})(\.tmp)?")
_KEPT: Final = re.compile(r"broken-(salvage|tail)-([0-9]+)-[0-9]{20}.*")


class SalvagePlan(NamedTuple):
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
    def decoded(cls, text: str) -> SalvagePlan:
        n = [int(part) for part in text.split("-")[1:]]
        base, certain, possible, applied = (EntryId(*n[at : at + 2]) for at in range(0, 8, 2))
        return cls(base, certain, possible, applied, n[8], n[9], n[10], bool(n[11]))


class Salvage:
    """The intact entries of one salvage."""

    def __init__(
        self, fs: FileSystem, directory: str, number: int, plan: SalvagePlan, codec: EntryFrameCodec, *, is_closed: bool
    ) -> None:
        """Scan its files. Raises `OSError`."""
        self.number = number
        self.plan = plan
        self.is_closed = is_closed
        self.lineage = LogLineage([plan.base, plan.applied])
        self._fs = fs
        self._directory = directory
        self._codec = codec
        self._blocks: list[tuple[Block, SegmentContents]] = []
        if is_closed or not plan.is_sealed:
            self._scan()

    def _scan(self) -> None:
        files = [scan_file(self._fs, path, first, self._codec) for first, path in self._files().items()]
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
            frames = read_block(self._fs, file, block, self._codec)
            if frames.last_index == block.last:
                return frames.slice(first, min(last, block.last))
        except (MalformedMessage, FileNotFoundError):
            pass
        self._scan()  # the file has changed since the last scan
        return None

    @property
    def last_entry(self) -> EntryId:
        """The last intact entry; (0, 0) if there is none."""
        return self._blocks[-1][0].ends[-1] if self._blocks else EntryId(0, 0)

    def read_last(self, upto: Index) -> EntryFrames | None:
        """The last intact entry up to an index, if there is one. Raises `OSError`."""
        while at := bisect_right(self._blocks, upto, key=lambda pair: pair[0].first):
            index = min(upto, self._blocks[at - 1][0].last)
            if (frames := self.read(index, index)) is not None:
                return frames
            upto = index - 1
        return None

    # -- its end; each method raises `OSError` --

    def close(self) -> None:
        """Record that the log has replaced it, so that it no longer limits the node's votes."""
        if not self.is_closed:
            self._fs.rename(self._marker, _marker(self._directory, self.number, self.plan, "closed"))
            self.is_closed = True
        self._fs.sync_dir(self._directory)
        if self.plan.is_sealed:
            self._scan()

    def kept_as(self, *, is_tail: bool) -> str:
        """The pattern of the paths that `keep` gives to its files."""
        return join(self._directory, f"broken-{'tail' if is_tail else 'salvage'}-{self.number}-*")

    def keep(self, tail_from: Index = 0) -> None:
        """Give up its entries, but keep its files for good, as `broken-salvage-*`.

        With `tail_from`, keep only those from that entry on, as `broken-tail-*`, which are pruned.
        """
        files, pattern = self._files(), self.kept_as(is_tail=bool(tail_from))
        start = max((first for first in files if first <= tail_from), default=0)
        for first, path in files.items():
            if first >= start:
                with suppress(OSError), closing(self._fs.open(path)) as file:  # it may be unreadable
                    _trim(self._fs, path, last_nonzero_end(file, 0, file.size()) + HEADER_BYTES)
                self._fs.rename(path, f"{pattern.removesuffix('*')}{first:020d}")
        self._fs.sync_dir(self._directory)
        self.remove()

    def remove(self) -> None:
        """Delete it. The marker goes last, since files without one are kept."""
        for path in self._files().values():
            self._fs.remove(path)
        self._fs.sync_dir(self._directory)
        self._fs.remove(self._marker)
        self._fs.sync_dir(self._directory)

    @property
    def _marker(self) -> str:
        return _marker(self._directory, self.number, self.plan, "closed" if self.is_closed else "open")

    def _files(self) -> dict[Index, str]:
        """Their paths, by the first index in their names."""
        return {
            int(match[2]): join(self._directory, name)
            for name in self._fs.list(self._directory)
            if (match := _FILE.fullmatch(name)) and int(match[1]) == self.number and not match[3]
        }


def begin(fs: FileSystem, directory: str, plan: SalvagePlan) -> None:
    """Durably record the decision to split the log. `move` carries it out."""
    _keep_unmarked(fs, directory)
    number = max([0, *(each[0] for each in _markers(fs, directory)), *(each[1] for each in _kept(fs, directory))]) + 1
    with closing(fs.create(_marker(directory, number, plan, "moving"))) as file:
        file.sync()
    fs.sync_dir(directory)


def unfinished(fs: FileSystem, directory: str) -> tuple[int, SalvagePlan] | None:
    """The split that has begun and is not complete, if any."""
    return next(((number, plan) for number, plan, state in _markers(fs, directory) if state == "moving"), None)


def move(fs: FileSystem, directory: str, number: int, plan: SalvagePlan, options: WalOptions) -> None:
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
    preallocate_last(fs, directory, options)
    fs.rename(_marker(directory, number, plan, "moving"), _marker(directory, number, plan, "open"))
    fs.sync_dir(directory)


def preallocate_last(fs: FileSystem, directory: str, options: WalOptions) -> None:
    """Restore the size of the last segment, by which `replog.storage.extent` notices a loss."""
    last = max(firsts_among(fs.list(directory)))
    with closing(fs.open(join(directory, segment_name(last)), writable=True)) as file:
        if file.size() < options.preallocation:
            regrow(file, options.preallocation)


def load(fs: FileSystem, directory: str, codec: EntryFrameCodec) -> list[Salvage]:
    """The salvages in a log's directory, oldest first."""
    _keep_unmarked(fs, directory)
    found: dict[int, Salvage] = {}
    for number, plan, state in sorted(_markers(fs, directory), key=lambda each: (each[0], each[2] == "closed")):
        if number in found:  # in an old directory, a deleted salvage may share its number
            fs.remove(_marker(directory, number, plan, state))
        else:
            found[number] = Salvage(fs, directory, number, plan, codec, is_closed=state == "closed")
    return list(found.values())


def plans(fs: FileSystem, directory: str) -> list[SalvagePlan]:
    """The plans of the salvages that the log in `directory` has yet to replace."""
    return [plan for _, plan, state in _markers(fs, directory) if state != "closed"]


def has_kept(fs: FileSystem, directory: str) -> bool:
    """Whether there are files that only an operator deletes."""
    return any(kind == "salvage" for kind, _, _ in _kept(fs, directory))


def prune_tails(fs: FileSystem, directory: str, bytes_max: int) -> None:
    """Delete the oldest overwritten tails beyond `bytes_max`, but never the newest."""
    tails = sorted(((number, path) for kind, number, path in _kept(fs, directory) if kind == "tail"), reverse=True)
    for number, path in tails:
        bytes_max -= fs.size(path)
        if bytes_max < 0 and number < tails[0][0]:
            fs.remove(path)


def _kept(fs: FileSystem, directory: str) -> list[tuple[str, int, str]]:
    """The kind, number and path of each file that `Salvage.keep` has left."""
    matches = filter(None, map(_KEPT.fullmatch, fs.list(directory)))
    return [(match[1], int(match[2]), join(directory, match[0])) for match in matches]


def _copy(fs: FileSystem, directory: str, source: str, target: str) -> None:
    data, temporary = read_written(fs, source), target + ".tmp"
    remove_if_present(fs, temporary)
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


def _marker(directory: str, number: int, plan: SalvagePlan, state: str) -> str:
    return join(directory, f"salvage-{number}{plan.encoded()}.{state}")


def _markers(fs: FileSystem, directory: str) -> list[tuple[int, SalvagePlan, str]]:
    matches = filter(None, map(_MARKER.fullmatch, list_if_present(fs, directory)))
    return [(int(match[1]), SalvagePlan.decoded(match[2]), match[3]) for match in matches]


def _keep_unmarked(fs: FileSystem, directory: str) -> None:
    """Set aside the files whose marker is lost. Nothing shows that the log has their entries."""
    numbers = {number for number, _, _ in _markers(fs, directory)}
    names = [name for name in fs.list(directory) if (match := _FILE.fullmatch(name)) and int(match[1]) not in numbers]
    for name in names:
        target = f"broken-{name}"
        while fs.exists(join(directory, target)):  # in an old directory, salvages may share a number
            target += "-2"
        fs.rename(join(directory, name), join(directory, target))
    if names:
        fs.sync_dir(directory)
