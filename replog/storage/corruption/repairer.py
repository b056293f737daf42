"""`Repairer`: finds and repairs corruption in an open data directory.

The replica reads through it directly. It makes changes with a `RepairStep`, so that they are
ordered with its other writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import BinaryIO, NamedTuple

from replog.errors import WalCorrupt
from replog.filesystem import FileSystem
from replog.storage import hard_state
from replog.storage.corruption import scrub
from replog.storage.corruption.blocks import find_blocks, read_range
from replog.storage.corruption.evidence import Evidence
from replog.storage.corruption.salvage import Salvage
from replog.storage.corruption.scrub import Step
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.files import storage_errors
from replog.storage.hard_state import HardStateFile
from replog.storage.snapshots.store import SnapshotStore
from replog.types import EntryFrames, Index, SnapshotMeta
from replog.wal import Log
from replog.wal.format.header import HEADER_BYTES
from replog.wal.patching import LogPatcher, Window


class Hole(NamedTuple):
    """Consecutive unreadable entries, and the offsets between which they belong.

    If `last` is before `first`, only the file's header or size is wrong.
    """

    first: Index
    last: Index
    start: int
    stop: int
    window: Window


class Repairer:
    """Only `scrub` and `check_snapshot` may run concurrently with the storage's other calls.

    After a failed read, `find_hole` may also run during an append. It waits for a rollover to end.
    """

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        log: Callable[[], Log],
        snapshots: SnapshotStore,
        kept: HardStateFile,
        codec: EntryFrameCodec,
        salvages: list[Salvage],
        evidence: Evidence,
    ) -> None:
        self.salvages = [each for each in salvages if not each.is_closed]
        """Those that the log has yet to replace, oldest first."""
        self.replaced = [each for each in salvages if each.is_closed]
        """Those that have yet to be compared with the log."""
        self._fs = fs
        self._directory = directory
        self._open_log = log
        self._snapshots = snapshots
        self._kept = kept
        self._codec = codec
        self._evidence = evidence

    @property
    def _log(self) -> LogPatcher:
        """The storage reopens its log after a full disk."""
        return LogPatcher(self._fs, self._open_log())

    # -- reading --

    def scrub(self, *, snapshots_only: bool = False) -> Iterator[Step]:
        """Verify the directory, step by step. Raises `OSError`."""
        for meta in reversed(self._snapshots.all()):
            yield from self.check_snapshot(meta)
        if not snapshots_only:
            yield from scrub.scrub_log(self._fs, self._log)
            yield from scrub.scrub_hard_state(self._fs, self._directory)

    def check_snapshot(self, meta: SnapshotMeta) -> Iterator[Step]:
        """Verify one snapshot, step by step. Raises `OSError`."""
        return scrub.scrub_snapshot(self._fs, self._snapshots, meta)

    @property
    def skipped_snapshot_index(self) -> Index:
        """The highest index of a snapshot that was corrupt at the start, or 0."""
        return self._snapshots.skipped_index

    def has_snapshot(self, meta: SnapshotMeta) -> bool:
        return meta in self._snapshots.all()

    def has_received(self, meta: SnapshotMeta) -> bool:
        """Whether `meta` has arrived completely, and can be installed."""
        return self._snapshots.has_received(meta)

    def open_received(self) -> BinaryIO:
        """Open the body of that snapshot. Raises `StorageFailed`."""
        return self._snapshots.open_received()

    def find_hole(self, index: Index) -> Hole | None:
        """The first corruption in the part of the log around `index`. Raises `StorageFailed`."""
        window = self._log.window(max(index, self._log.first_sequence), scrub.STEP_BYTES)
        if window is None:
            return None
        with storage_errors(f"{window.path}: verifying"):
            is_there = self._fs.exists(window.path)
            data = read_range(self._fs, window.path, window.start, window.stop) if is_there else b""
            is_framed = is_there and self._log.is_framed(window)
        expected, offset = window.first, window.start
        for block in find_blocks(data, 0, window.first, window.codec, self._codec):
            if block.first > expected:
                last = min(block.first, window.next_sequence) - 1
                return Hole(expected, last, offset, window.start + block.start, window)
            expected, offset = block.last + 1, window.start + block.stop
        if expected < window.next_sequence:
            return Hole(expected, window.next_sequence - 1, offset, window.stop, window)
        return None if is_framed else Hole(window.first, window.first - 1, 0, 0, window)

    def check_truncation(self, index: Index) -> None:
        """Raise `WalCorrupt` if a corrupt length hides where the entry `index` begins."""
        window = self._log.window(index, 0)
        if window is None or window.first == index:
            return
        with storage_errors(f"{window.path}: truncating"):
            data = read_range(self._fs, window.path, window.start, window.stop)
        offset = window.codec.skip(data, window.first, index)[1]
        before = data[:offset]
        blocks = find_blocks(before, 0, window.first, window.codec, self._codec)
        if blocks and (blocks[-1].last, blocks[-1].stop) == (index - 1, offset):
            return
        blocks = find_blocks(data, offset, index, window.codec, self._codec)
        if not blocks or (blocks[0].first, blocks[0].start) != (index, offset):
            raise WalCorrupt(window.path, window.start, index, "cannot truncate there; restart the node to repair it")

    # -- the steps: durable on return, and they raise `OSError` or `StorageError` --

    def close_salvage(self, salvage: Salvage) -> None:
        """Record that the log has replaced it. Its files stay."""
        self._record_durable()
        salvage.close()
        self.salvages.remove(salvage)
        self.replaced.append(salvage)

    def remove_salvage(self, salvage: Salvage) -> None:
        """Delete a closed salvage whose entries the log provably has."""
        salvage.remove()
        self.replaced.remove(salvage)
        self.prune_evidence()

    def keep_salvage(self, salvage: Salvage, tail_from: Index) -> None:
        """Leave the files of a closed salvage to the operator; see `Salvage.keep`."""
        salvage.keep(tail_from)
        self.replaced.remove(salvage)
        self.prune_evidence()

    def set_aside(self, meta: SnapshotMeta) -> None:
        """Stop using a corrupt snapshot."""
        self._snapshots.set_aside(meta)

    def publish_received(self, meta: SnapshotMeta) -> None:
        """Use a received snapshot whose last entry is in the log, and leave the log as it is."""
        self._kept.record_cluster_version(meta.cluster_version, self._log.next_sequence - 1)
        self._snapshots.install(meta)
        self.prune_evidence()

    def rewrite_hard_state(self) -> None:
        hard_state.store(self._fs, self._directory, self._kept.state)

    def prune_evidence(self) -> None:
        """Enforce `corrupt_bytes_max`, unless a repair is still open."""
        if not self.salvages and not self.replaced:
            newest = self._snapshots.newest()
            self._evidence.prune(newest.index if newest is not None else 0)

    def _record_durable(self) -> None:
        self._kept.record_durable(self._log.next_sequence - 1)

    def patch(self, index: Index, frames: EntryFrames | None = None) -> None:
        """Restore the header and size of the segment with a hole at `index`, and write `frames`."""
        hole = self.find_hole(index)
        if hole is None:
            return
        self._record_durable()  # or a crash would make the hole look like a torn write
        self._keep(hole)
        self._log.reframe(hole.window)
        if frames is not None and frames.first_index == hole.first:
            datas = self._codec.codec.split(frames.buffer, 0, frames.ends)[: hole.last + 1 - hole.first]
            self._log.overwrite(hole.window, hole.start, hole.window.codec.encode_frames(datas)[0])
        self.prune_evidence()

    def drop_through(self, index: Index, upto: Index) -> None:
        """Compact the log through the hole at `index`. A snapshot covers it up to `upto`."""
        hole = self.find_hole(index)
        if hole is None or hole.last > upto:
            return
        self._record_durable()
        self._keep(hole)
        self._log.drop_before(hole.window, hole.last + 1, hole.stop, upto + 1)
        self.prune_evidence()

    def _keep(self, hole: Hole) -> None:
        with suppress(OSError):
            data = read_range(self._fs, hole.window.path, hole.start, hole.stop or HEADER_BYTES)
            self._evidence.keep(hole.first, hole.window.header.first_sequence, hole.start, data)
