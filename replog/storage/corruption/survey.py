"""Decides how much of a corrupt log a node can start with, and how far that log had reached.

The second decides whom the node may vote for until it is repaired. The end of the log is judged by
the first row that applies:

====================================================  ==========================================
finding                                               the log had reached
====================================================  ==========================================
the last run stopped cleanly                          the index in the hard state
the last segment has shrunk or is missing             any index
a tail that looks torn, and nothing shows that it     certainly the entry before it, and possibly
was ever durable                                      the `truncation_bound` of that tail
other corrupt bytes after the last intact entry       as many entries as those bytes can hold
the log ends before an entry that was durable         any index
an intact last entry                                  that entry
====================================================  ==========================================

An entry is shown to have been durable by the hard state, the applied mark or a snapshot. If the
last entry is unreadable, its term is taken to be the node's current one, which is an upper bound.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from typing import NamedTuple

from replog.cluster_version import VERSION_2
from replog.errors import MalformedMessage
from replog.filesystem import FileSystem, join, list_if_present
from replog.storage.changes import AppliedMark
from replog.storage.corruption.blocks import (
    FRAME_BYTES_MIN,
    Block,
    SegmentContents,
    frames_upto_end,
    read_block,
    read_range,
    scan_file,
)
from replog.storage.corruption.evidence import EXCERPT_BYTES_MAX, Evidence
from replog.storage.corruption.lineage import LogLineage
from replog.storage.corruption.salvage import SalvagePlan
from replog.storage.entry_frames import EntryFrameCodec, cluster_version_in
from replog.storage.files import IgnoreMediumErrors
from replog.storage.hard_state import StoredHardState
from replog.storage.truncation_bound import last_in_tail
from replog.types import INDEX_MAX, EntryId, Index, Membership, SnapshotMeta
from replog.wal.format import FRAME_OVERHEAD_BYTES_MAX
from replog.wal.format.header import HEADER_BYTES
from replog.wal.recovery.decisions import ROWS, Action, Location, Symptom
from replog.wal.recovery.inspect import classify_end
from replog.wal.segment import parse_segment_name


class Gap(NamedTuple):
    """Bytes of a segment that are not entries, where the entry `first` should be."""

    first: Index
    start: int
    stop: int


class Survey:
    """Everything that can still be read of a log. It changes nothing."""

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        codec: EntryFrameCodec,
        stored: StoredHardState,
        snapshot: SnapshotMeta | None,
        mark: AppliedMark | None,
        *,
        has_shrunk: bool = False,
    ) -> None:
        """Read the log in `directory`. `has_shrunk` is from `extent`. Raises `OSError`."""
        self._fs = fs
        self._codec = codec
        self._stored = stored
        self._snapshot = snapshot
        self._files = [
            scan_file(fs, join(directory, name), first, codec)
            for name in list_if_present(fs, directory)
            if (first := parse_segment_name(name)) is not None
        ]
        self._blocks = [block for file in self._files for block in file.blocks]
        self._known = LogLineage(end for block in self._blocks for end in block.ends)
        self._origin = EntryId(snapshot.term, snapshot.index) if snapshot is not None else EntryId(0, 0)
        # A mark from before a quorum recovery may be of entries that were then given up.
        is_current = mark is not None and LogLineage([self._origin, *self._known.entries()]).allows(mark.entry)
        self._mark = mark if is_current else None
        self._has_shrunk = has_shrunk and not (self._mark is not None and self._mark.is_final)
        self.plan = self._split(*self._ends())

    @property
    def durable_index(self) -> Index:
        """The last entry that the hard state, applied mark or snapshot shows was durable."""
        return max(self._stored.durable_index, self._origin.index, self._mark.entry.index if self._mark else 0)

    @property
    def is_loss_proven(self) -> bool:
        """Whether a file beside the log shows that more than its usable prefix was durable."""
        return self._has_shrunk or self.durable_index > self.plan.last_kept

    @property
    def is_only_torn(self) -> bool:
        """Whether nothing but an unreadable, possibly unsynced tail follows the usable prefix."""
        plan = self.plan
        return max([plan.certain.index, *(block.last for block in self._blocks)]) <= plan.last_kept

    @property
    def is_newer(self) -> bool:
        """Whether a newer release seems to have written a segment."""
        return any(file.is_newer for file in self._files)

    @property
    def last_entry(self) -> EntryId:
        """The latest entry that is readable, or in the snapshot."""
        return max([self._origin, *self._known.entries()])

    def cluster_version(self) -> int:
        """The highest in the snapshot or a readable entry. Raises `FormatUnknown`, `OSError`."""
        version = self._snapshot.cluster_version if self._snapshot is not None else VERSION_2
        for file in self._files:
            for block in file.blocks:
                with suppress(MalformedMessage):  # it has become unreadable since the scan
                    frames = read_block(self._fs, file, block, self._codec)
                    version = max(version, cluster_version_in(frames, file.path))
        return version

    def memberships(self, upto: Index = INDEX_MAX) -> list[Membership]:
        """The readable memberships up to an index, in log order, beginning with the snapshot's."""
        found = [each for block in self._blocks for at, each in block.memberships if self._origin.index < at <= upto]
        return [self._snapshot.membership, *found] if self._snapshot is not None else found

    def missing(self) -> list[tuple[Index, Index]]:
        """The ranges of durable entries that neither the log nor the snapshot has."""
        ranges, expected = [], self._origin.index + 1
        for block in sorted(self._blocks):
            if expected < block.first and expected <= self.plan.certain.index:
                ranges.append((expected, min(block.first - 1, self.plan.certain.index)))
            expected = max(expected, block.last + 1)
        if expected <= self.plan.certain.index:
            ranges.append((expected, self.plan.certain.index))
        return ranges

    def keep(self, evidence: Evidence) -> None:
        """Keep the corrupt bytes."""
        for file in self._files:
            gaps = [*([] if file.has_header else [Gap(file.first, 0, HEADER_BYTES)]), *_gaps(file)]
            for first, start, stop in gaps:
                data = read_range(self._fs, file.path, start, min(stop, start + EXCERPT_BYTES_MAX))
                evidence.keep(first, file.first, start, data)

    # -- the end of the former log --

    def _ends(self) -> tuple[EntryId, EntryId]:
        """`SalvagePlan.certain` and `SalvagePlan.possible`."""
        mark, durable = self._mark, self.durable_index
        last_file = self._files[-1] if self._files else None
        seen = max([0, *(block.last for block in self._blocks), *(file.first - 1 for file in self._files)])
        if mark is not None and mark.is_final:
            end = self._at(max(seen, durable))
            return end, end
        if self._has_shrunk:
            return self._at(INDEX_MAX), self._at(INDEX_MAX)
        gaps = list(_gaps(last_file)) if last_file is not None else []
        end_index = seen if self._files and seen >= durable else INDEX_MAX
        for gap in gaps:
            assert last_file is not None
            is_tail = gap.first > seen
            found = self._classify(last_file, gap)
            looks_torn = found is not None and ROWS[found, Location.LAST].action is Action.CUT
            if looks_torn and gap.first > durable:
                # As in `replog.storage.truncation_bound`: a mere prefix was never synced.
                if is_tail and found is not Symptom.MISSING_SECTOR:
                    return self._at(gap.first - 1), self._at(gap.first - 1)
                rest = read_range(self._fs, last_file.path, gap.start, last_file.written_bytes)
                possible = max(seen, last_in_tail(rest, gap.start, gap.first, last_file.codec))
                return self._at(gap.first - 1), self._at(possible)
            if is_tail:
                count = None if looks_torn else self._entries_at_most(last_file, gap)
                end_index = seen + count if count is not None and seen + count >= durable else INDEX_MAX
        return self._at(end_index), self._at(end_index)

    def _entries_at_most(self, file: SegmentContents, tail: Gap) -> int | None:
        """How many entries the corrupt `tail` held; None if the file may also be truncated."""
        rest = read_range(self._fs, file.path, tail.start, tail.stop + file.codec.check_bytes)
        by_size = max(1, len(rest) // FRAME_BYTES_MIN) if tail.stop < file.size_bytes else None
        return frames_upto_end(rest, file.codec) or by_size

    def _classify(self, file: SegmentContents, gap: Gap) -> Symptom | None:
        """What the log's own recovery would take `gap` for; None if it is unreadable."""
        with IgnoreMediumErrors(), closing(self._fs.open(file.path)) as opened:
            head = opened.pread(FRAME_OVERHEAD_BYTES_MAX, gap.start)
            needed = min(file.codec.scan(head, 0, len(head), []).needed, file.size_bytes - gap.start)
            rest = opened.pread(max(len(head), needed), gap.start)
            ends: list[int] = []
            stop = file.codec.scan(rest, 0, len(rest), ends).stop
            if ends:
                return Symptom.BAD_ENTRY  # a valid frame of another entry
            return classify_end(opened, file.codec, stop, gap.start, file.size_bytes, sole_writer=True)[0]
        return None

    def _at(self, index: Index) -> EntryId:
        """The id of the entry at `index`, or an upper bound."""
        known = [self._origin, *([self._mark.entry] if self._mark is not None else [])]
        known += [
            EntryId(next(end.term for end in block.ends if end.index >= index), index)
            for block in self._blocks
            if block.first <= index <= block.last
        ]
        return next((each for each in reversed(known) if each.index == index), None) or EntryId(
            self._stored.hard_state.term, index
        )

    # -- the usable prefix --

    def _split(self, certain: EntryId, possible: EntryId) -> SalvagePlan:
        origin = self._origin
        applied = self._mark.entry if self._mark is not None else EntryId(0, 0)
        prefix: list[Block] = []
        segment, offset = INDEX_MAX, 0
        for file in self._files:
            if not file.has_header or (prefix and file.first != prefix[-1].last + 1):
                segment = file.first
                break
            gap = next(_gaps(file), None)
            kept = [block for block in file.blocks if gap is None or block.stop <= gap.start]
            prefix += kept
            is_padded = file is not self._files[-1] and kept and kept[-1].stop < file.size_bytes
            if gap is not None or not kept or is_padded:
                segment, offset = file.first, kept[-1].stop if kept else 0
                break
        if prefix and prefix[0].first <= origin.index + 1 and prefix[-1].last >= origin.index:
            return SalvagePlan(prefix[-1].ends[-1], certain, possible, applied, segment, offset, restart=0)
        # The log of an interrupted installation may conflict with its snapshot.
        is_installing = self._stored.installing == (origin.index, origin.term)
        base = EntryId(0, 0) if is_installing and not self._known.has(origin) else origin
        return SalvagePlan(base, certain, possible, applied, segment=0, offset=0, restart=origin.index + 1)


def _gaps(file: SegmentContents) -> Iterator[Gap]:
    expected, offset = file.first, HEADER_BYTES
    for block in file.blocks:
        if (block.first, block.start) != (expected, offset):
            yield Gap(expected, offset, block.start)
        expected, offset = block.last + 1, block.stop
    if offset < file.written_bytes:
        yield Gap(expected, offset, file.written_bytes)
