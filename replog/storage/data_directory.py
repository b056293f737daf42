"""`DiskStorage`: a node's data directory, with hard state, log and snapshots.

::

    lock                                    held while the node runs
    hard_state                              `replog.storage.hard_state`
    applied                                 `replog.storage.applied_mark`
    extent                                  `replog.storage.extent`
    reserve                                 `replog.storage.space`
    outcomes                                `replog.storage.outcomes`
    machine_kind                            `replog.storage.machine_kind`
    suspects                                `replog.storage.suspects`
    accepted                                `replog.storage.acceptance`
    joining                                 `replog.storage.join_record`; only until it is a member
    addresses                               `replog.storage.moved_addresses`; only during a move
    wal/<20 digits>.wal                     `replog.wal`; sequence number = Raft index
    wal/salvage-*                           `replog.storage.corruption.salvage`; during a repair
    state_machine/                          `replog.storage.state_directory`
    corrupt/                                `replog.storage.corruption.evidence`
    replaced/                               `replog.storage.replaced`
    snapshots/<20 digits>-<term>.snap       `replog.storage.snapshots`

`persist` normally costs one write and one fdatasync. Only elections, conflicts, rollovers and
snapshot installations cost more.

A failed write or sync is permanent and never retried. Later writes raise the same error, and
earlier data stays readable. Reopening the directory rereads it from disk, and so does `resume`
after the disk was full.

The steps of installing a received snapshot, and what a crash after each leaves::

    1  hard state: installing = N, durable <= N     the old state; the next open clears the marker
    2  N.part renamed to N.snap, directory synced   the new state; the next open does step 3
    3  log reset to N + 1, or its prefix removed    the new state
    4  hard state: installing = none
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import BinaryIO

from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    DirectoryExposed,
    DiskFull,
    HardStateCorrupt,
    MalformedMessage,
    StorageError,
    StorageFailed,
    WalCorrupt,
)
from replog.filesystem import OS_FILE_SYSTEM, FileSystem, Lock, StrPath, anchored, join, path_text
from replog.history import NO_RECORD, NO_STAMP, Stamp
from replog.storage import applied_mark, moved_addresses
from replog.storage.acceptance import AcceptanceFile
from replog.storage.batches import append_several
from replog.storage.changes import AppliedMark, Change, CompleteMove, LogWrite, Notes, Reclaimed, Renumber, RepairStep
from replog.storage.corruption import salvage
from replog.storage.corruption.lost_hard_state import replace_hard_state
from replog.storage.corruption.repairer import Repairer
from replog.storage.entry_frames import EntryFrameCodec, cluster_version_in, memberships_in
from replog.storage.files import storage_errors
from replog.storage.hard_state import HardStateFile, StoredHardState, changed, renumbered, resumed
from replog.storage.interface import Recovered, Storage
from replog.storage.join_record import JoinRecordFile
from replog.storage.leftovers import find_leftovers
from replog.storage.machine_kind import MachineKindFile
from replog.storage.opening import Opened, adapt_log, lock_directory, wal_options
from replog.storage.outcomes import OutcomesFile
from replog.storage.repairs import Repair, RepairKind, log_repairs, restored, snapshot_repair, with_remedy
from replog.storage.replaced import ReplacedStates
from replog.storage.space import DirectorySpace, fitted, free_space_to_start
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.storage.state_directory import StateDirectory
from replog.storage.suspects import SuspectsFile
from replog.types import EntryFrames, EntryKind, Index, SnapshotMeta, SnapshotWriter

_MEMBERSHIP = int(EntryKind.MEMBERSHIP)
_SYSTEM = int(EntryKind.SYSTEM)
_FEW_BLOCKS_BYTES = range(1024, 32 * 1024)
"""Write sizes that gain from `zero_ahead`. Smaller ones rarely enter a new block."""


def new_incarnation() -> int:
    """A random id for a data directory."""
    return secrets.randbelow(2**63 - 1) + 1


def _draw_run_key() -> int:
    return secrets.randbits(32)


class DiskStorage:
    """The on-disk implementation of `Storage`. Create it with `open`."""

    def __init__(
        self,
        fs: FileSystem,
        directory: str,
        lock: Lock,
        opened: Opened,
        codec: EntryFrameCodec,
        draw_incarnation: Callable[[], int],
        node: NodeConfig | None = None,
        repairs: tuple[Repair, ...] = (),
    ) -> None:
        """Use `open`."""
        self.directory = directory
        self._fs = fs
        self._lock = lock
        self._snapshots = opened.snapshots
        self._log = opened.log
        self._extent = opened.extent
        self._codec = codec
        self._failure: StorageError | None = None
        self._is_open = True
        self._segment_count = self._log.segment_count
        stored, newest, last = opened.stored, opened.snapshots.newest(), self._log.last_sequence
        memberships = [membership for _, membership in opened.memberships]
        if newest is not None:
            memberships.append(newest.membership)
        epoch = max([stored.epoch, *(membership.epoch for membership in memberships)])
        self._kept = HardStateFile(fs, directory, stored, epoch)
        salvages = salvage.load(fs, self._log.directory, codec)
        self.repairer = Repairer(
            fs, directory, lambda: self._log, self._snapshots, self._kept, codec, salvages, opened.evidence
        )
        mark, salvages = applied_mark.load(fs, directory, stored), self.repairer.salvages
        if salvages and mark is not None and not mark.is_final:
            mark = None  # the log may have been split right after it, and more been served
        self.recovered = Recovered(
            hard_state=stored.hard_state,
            incarnation=stored.incarnation,
            epoch=epoch,
            snapshot=newest,
            first_index=self._log.first_sequence,
            last_index=last,
            terms=opened.terms,
            memberships=opened.memberships,
            log_bytes=self._log.size_bytes,
            maybe_promised=stored.maybe_promised if stored.maybe_promised > last else 0,
            run=stored.run,
            met=stored.met,
            cluster_version=stored.cluster_version,
            lease_promise_ms=stored.lease_promise_ms,
            led_term=stored.led_term,
            reclaimable=stored.reclaimable,
            applied=mark,
            salvaged_upto=max([0, *(each.plan.possible.index for each in salvages)]),
            salvaged_commit=max(
                [NO_STAMP, *(Stamp(each.plan.applied.index, each.plan.applied.term) for each in salvages)]
            ),
            history=stored.history,
            moved_addresses=opened.moved_addresses,
        )
        self._draw_incarnation = draw_incarnation
        if stored.corruption:
            text = f"{stored.corruption}; rewrote it from its intact copy. Check the disk."
            repairs += (Repair(RepairKind.HARD_STATE_REPAIRED.value, text),)
        self._repairs = (*repairs, *opened.repairs, *log_repairs(self._log.recovery, self.recovered.maybe_promised))
        node = node or NodeConfig(node_id=stored.node_id, data_dir=directory)
        self.space = DirectorySpace(fs, directory, node, self._snapshots, lambda: self._log)
        self.state_directory = StateDirectory(fs, directory)
        self._replog_outcomes = OutcomesFile(fs, directory)
        self._replog_replaced = ReplacedStates(fs, directory)
        self._replog_acceptance = AcceptanceFile(fs, directory)
        self._replog_machine_kind = MachineKindFile(fs, directory, stored.incarnation)
        self.suspects = SuspectsFile(fs, directory)
        self.join_record = JoinRecordFile(fs, directory)
        self._restored = (
            [restored(directory, stored.node_id, stored.copied_from, stored.incarnation)] if stored.copied_from else []
        )

    @property
    def _replog_directory(self) -> DiskStorage:
        """See `data_directory_of`."""
        return self

    @classmethod
    def open(
        cls,
        directory: StrPath,
        cluster: ClusterConfig,
        node: NodeConfig,
        fs: FileSystem = OS_FILE_SYSTEM,
        *,
        draw_incarnation: Callable[[], int] = new_incarnation,
        draw_run_key: Callable[[], int] = _draw_run_key,
        prepare_segments: bool = True,
        repair: bool = False,
        check_snapshot: Callable[[BinaryIO], None] | None = None,
    ) -> DiskStorage:
        """Open or create the data directory, verify its contents, and truncate any torn write.

        `draw_incarnation` generates the id (1 to 2^63 - 1) of a new directory, and `draw_run_key`
        the 32-bit key of this run. `prepare_segments` creates segments in a background thread.
        `check_snapshot` receives the latest snapshot's body before anything is written, and may
        reject it by raising. With `repair`, a corrupt log that peers can repair is split instead of
        refused (`replog.storage.corruption.salvage`), and a short last segment is regrown.

        Raises `DirectoryLocked`, `DirectoryExposed`, `IdentityMismatch`, `HardStateCorrupt`,
        `CommittedEntriesLost`, `WalError`, `DiskFull` or `StorageFailed`.
        """
        directory = path_text(directory)
        with storage_errors(f"{directory}: opening the data directory"):
            fs.make_dirs(directory)
            for path in (directory, join(directory, WAL_DIRECTORY), join(directory, SNAPSHOT_DIRECTORY)):
                if fs.exists(path) and (exposure := fs.exposure(path)):
                    raise DirectoryExposed(path, exposure)
        lock = lock_directory(fs, directory)
        try:
            with storage_errors(f"{directory}: opening the data directory"), ExitStack() as on_failure:
                on_failure.callback(lock.release)
                free_space_to_start(fs, directory)
                node = fitted(fs, directory, node)
                options = wal_options(cluster, node, prepare_next=prepare_segments)
                arguments = (fs, directory, cluster, node, options, draw_incarnation)
                open_parts = partial(Opened, *arguments, draw_run_key, check_snapshot, repair=repair)
                repairs: tuple[Repair, ...] = ()
                try:
                    opened = open_parts()
                except HardStateCorrupt as corruption:
                    repairs = (replace_hard_state(fs, directory, cluster, node, draw_incarnation, corruption),)
                    opened = open_parts()
                on_failure.callback(opened.snapshots.close)
                on_failure.callback(opened.log.close)  # it holds a lock of its own
                storage = cls(fs, directory, lock, opened, EntryFrameCodec.of(cluster), draw_incarnation, node, repairs)
                on_failure.pop_all()
                return storage
        except StorageError as error:
            if (advised := with_remedy(error, directory, node.node_id)) is error:
                raise
            raise advised from error.__cause__ or error

    @classmethod
    def open_for(
        cls,
        cluster: ClusterConfig,
        node: NodeConfig,
        *,
        filesystem: FileSystem = OS_FILE_SYSTEM,
        check_snapshot: Callable[[BinaryIO], None] | None = None,
    ) -> DiskStorage:
        """`open` in the node's `data_dir`, as a node does."""
        directory = anchored(filesystem, node.directory)
        return cls.open(directory, cluster, node, filesystem, repair=True, check_snapshot=check_snapshot)

    # -- the log --

    @property
    def first_index(self) -> Index:
        return self._log.first_sequence

    @property
    def last_index(self) -> Index:
        return self._log.last_sequence

    @property
    def size_bytes(self) -> int:
        return self._log.size_bytes

    @property
    def hard_state(self) -> StoredHardState:
        """The current contents of the `hard_state` file."""
        return self._kept.state

    @property
    def repairs(self) -> tuple[Repair, ...]:
        """See `Storage.repairs`."""
        return (*self._restored, *self._repairs, *map(snapshot_repair, tuple(self._snapshots.passed_over)))

    def persist(self, change: Change) -> None:
        """See `Storage.persist`. `DiskFull`, `StorageFailed` and `WalError` are permanent."""
        self._check()
        try:
            if type(change) is LogWrite:
                if change.hard_state is not None or change.install is not None or change.discard_from is not None:
                    self._persist_rare(change)
                elif change.notes is not None:
                    self._persist_note(change.notes)
                self._append(change)
            else:
                self.__persist_other(change)
            if self._extent.is_due:
                self._extent.record(self._kept.state.run, self._log)
        except StorageError as error:
            self._failure = self._failure or error
            raise

    def __persist_other(self, change: Change) -> None:
        stored = self._kept.state
        match change:
            case Notes():
                self._persist_note(change)
            case AppliedMark():
                if change.is_final:  # it also tells the next start that this is the exact end
                    self._kept.note_durable(self.last_index)
                applied_mark.store(self._fs, self.directory, stored, change)
            case Renumber():
                stored = renumbered(stored, self._draw_incarnation(), copied_from=stored.incarnation)
                self.__store(stored)
                self._restored.append(restored(self.directory, stored.node_id, stored.copied_from, stored.incarnation))
            case Reclaimed():
                applied_mark.remove(self._fs, self.directory)  # its run may be numbered like one of ours
                self.__store(resumed(stored, change))
            case CompleteMove():
                moved_addresses.remove(self._fs, self.directory)
            case RepairStep():
                with storage_errors(f"{self.directory}: repairing"):
                    change.run()
            case _:  # it must not pass as durable
                raise TypeError(f"persist takes a Change, not {type(change).__name__}")

    def resume(self, change: Change) -> None:
        """After `persist(change)` raised `DiskFull`: free space, and allow it to be repeated.

        The log is reopened without preallocation, and what it has of `change` is truncated, since
        that may not be on the disk. Raises `DiskFull` if even that fails, or a permanent error.
        """
        if not isinstance(self._failure, DiskFull):
            self._check()
            return
        write = change if isinstance(change, LogWrite) else LogWrite()
        self.space.release(write.size_bytes)
        try:
            if (failed := self._log).failure is not None:
                failed.close()
                options = replace(failed.options, preallocate_bytes=0)
                self._log = self._extent.open_log(failed.directory, options, failed.durable_sequence)
                first = next((frames.first_index for frames in write.frames if frames.kinds), None)
                if first is not None and self.first_index <= first <= self.last_index:
                    self._log.truncate_behind(first - 1)
                self._segment_count = self._log.segment_count
        except StorageError as error:
            self._failure = error
            raise
        self._failure = None

    def _persist_note(self, notes: Notes) -> None:
        """Only a fence must be durable, since the preallocated log may have space on a full disk.

        The peers' runs and the history then go with the next change of the hard state.
        """
        if notes.epoch > self._kept.state.epoch or (notes.history is not None and notes.history.fence is not None):
            self._persist_rare(LogWrite(notes=notes))
        elif notes.met or notes.history is not None or notes.record_durable_index or notes.lease_promise_ms:
            try:
                self._persist_rare(LogWrite(notes=notes))
            except DiskFull:
                self._kept.remember_later(notes)

    def __store(self, stored: StoredHardState) -> None:
        self._extent.is_due = True
        self._kept.write(stored, self.last_index)
        self._record_cluster_version(stored.cluster_version)
        if stored.incarnation != self.recovered.incarnation:
            self.recovered = replace(self.recovered, incarnation=stored.incarnation, led_term=0, reclaimable=0)

    def _persist_rare(self, write: LogWrite) -> None:
        """Write everything but entries."""
        kept = self._kept
        if write.notes is not None:
            kept.epoch = max(kept.epoch, write.notes.epoch)
        self.__store(changed(kept.state, write, self.last_index))
        if write.install is not None:
            installed = self._snapshots.install(write.install)
            kept.epoch = max(kept.epoch, installed.membership.epoch)
            adapt_log(self._log, installed, self._codec)
            end = self.last_index if write.discard_from is None else min(self.last_index, write.discard_from - 1)
            kept.write(replace(kept.state, installing=None, durable_index=end), self.last_index)
        if write.discard_from is not None:
            assert self.first_index <= write.discard_from <= self.last_index + 1
            self.repairer.check_truncation(write.discard_from)
            self._log.truncate_behind(write.discard_from - 1)

    def _append(self, write: LogWrite) -> None:
        batches, log = [], self._log
        for frames in write.frames:
            if frames.kinds:
                batches.append(frames)
            if _SYSTEM in frames.kinds:
                self._record_cluster_version(cluster_version_in(frames, f"{self.directory}: a new log entry"))
        if len(batches) == 1:
            (frames,) = batches
            first_index = log.append_frames(frames.buffer, frames.ends)
            if frames.size_bytes in _FEW_BLOCKS_BYTES:
                log.zero_ahead()
        elif batches:
            assert all(before.last_index + 1 == after.first_index for before, after in pairwise(batches))
            first_index = log.next_sequence
            append_several(log, batches)
        else:
            return
        assert batches[0].first_index == first_index
        log.sync()
        if batches[-1].size_bytes >= _FEW_BLOCKS_BYTES.start and not write.will_be_read:
            log.release_memory()
        for frames in batches:
            if _MEMBERSHIP in frames.kinds:
                self._kept.epoch = max(self._kept.epoch, *(each.epoch for _, each in memberships_in(frames)))
        segment_count = log.segment_count
        if segment_count != self._segment_count:
            if segment_count > self._segment_count:
                self._kept.note_durable(self.last_index)
            self._segment_count, self._extent.is_due = segment_count, True

    def _record_cluster_version(self, version: int) -> None:
        """Before anything of `version` is written: an older release must refuse the directory."""
        if version > self.recovered.cluster_version:
            self._kept.record_cluster_version(version, self.last_index)
            self.recovered = replace(self.recovered, cluster_version=version)

    def read_frames(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        """See `Storage.read_frames`. It also stops at a segment's end, and works after a failure.

        Raises `WalCorrupt`, `WalFailed`, `WalClosed`, or `WalSequenceUnknown` after a compaction.
        """
        assert first <= last <= self.last_index
        found = self._log.read_frames(first, last, bytes_max)
        try:
            return self._codec.from_wal(found)
        except MalformedMessage as error:
            path = next(info.path for info in reversed(self._log.segments()) if info.first_sequence <= first)
            raise WalCorrupt(path, 0, first, str(error)) from None

    def trailing_index(self, size_bytes: int) -> Index:
        self._check()
        for info in reversed(self._log.segments()):
            size_bytes -= info.end_offset
            if size_bytes <= 0:
                break
        return info.first_sequence - 1

    def compact(self, upto: Index) -> Index:
        """See `Storage.compact`. Keeps what the oldest usable snapshot needs, as a fallback."""
        self._check()
        metas = self._snapshots.all()
        assert metas
        assert upto <= metas[-1].index
        usable = [meta.index for meta in metas if meta.index >= self.first_index - 1]
        upto = min(upto, *usable)
        infos = self._log.segments()
        if len(infos) > 1 and infos[1].first_sequence <= upto + 1:
            try:
                self._kept.note_durable(self.last_index)
                self._log.truncate_before(upto + 1)
            except StorageError as error:
                self._failure = self._failure or error
                raise
            self._segment_count = self._log.segment_count
        return self.first_index

    def _replog_sealed_end(self, index: Index) -> Index | None:
        """The last index of the segment that has `index`; None if it is the last segment."""
        return next((each.first_sequence - 1 for each in self._log.segments() if each.first_sequence > index), None)

    def _replog_seal_segment(self) -> None:
        """Call it as a `RepairStep`, after which `persist` records the new extent."""
        self._log._replog_roll_now()
        self._kept.note_durable(self.last_index)
        self._segment_count, self._extent.is_due = self._log.segment_count, True

    def _replog_leftovers(self) -> list[str]:
        return find_leftovers(self._fs, self.directory)

    # -- snapshots --

    def write_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> SnapshotMeta:
        """See `Storage.write_snapshot`. A failure leaves no file, and is not permanent."""
        return self._snapshots.write(meta, writer)

    def newest_snapshot(self) -> SnapshotMeta | None:
        return self._snapshots.newest()

    def snapshots(self) -> tuple[SnapshotMeta, ...]:
        """All retained snapshots, oldest first."""
        return self._snapshots.all()

    def open_snapshot(self, meta: SnapshotMeta) -> BinaryIO:
        return self._snapshots.open_body(meta)

    def snapshot_checksum(self, meta: SnapshotMeta) -> int:
        return self._snapshots.checksum(meta)

    def receive_chunk(
        self, meta: SnapshotMeta, offset: int, data: bytes, *, checksum: int, body_checksum: int, done: bool
    ) -> tuple[int, bool]:
        self._check()
        return self._snapshots.receive(meta, offset, data, checksum=checksum, body_checksum=body_checksum, done=done)

    def import_snapshot(self, path: StrPath) -> SnapshotMeta:
        """Install an exported snapshot, as if a leader had sent it. The node must be stopped.

        Raises `SnapshotCorrupt`, `DiskFull`, `StorageFailed`, or `MalformedMessage` if it is not
        newer than the latest snapshot here.
        """
        self._check()
        meta = self._snapshots.import_file(path_text(path))
        before = self.hard_state.hard_state
        hard_state = replace(before, term=meta.term, vote=None) if meta.term > before.term else None
        bound, imported = self.hard_state.history.history, meta.timeline and meta.timeline.history
        forgotten = NO_RECORD if bound not in (None, imported) else None  # the operator has chosen another
        self.persist(LogWrite(hard_state=hard_state, notes=Notes(history=forgotten), install=meta))
        return meta

    # -- closing --

    def close(self) -> None:
        """See `Storage.close`. The lock is released even if it raises `StorageFailed`."""
        if not self._is_open:
            return
        self._is_open = False
        with storage_errors(f"{self.directory}: closing"), ExitStack() as steps:
            for step in (self._lock.release, self._log.close, self._snapshots.close, self._replog_outcomes.close):
                steps.callback(step)  # in reverse order, even if one fails
            if self._failure is None and self._log.failure is None:
                self._kept.note_durable(self.last_index)
                if self._kept.state.durable_index == self.last_index:
                    self._extent.withdraw()

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure
        if not self._is_open:
            raise StorageFailed(f"{self.directory}: the storage is closed")


_OWN_PERSIST = DiskStorage.persist
_OWN_READ = DiskStorage.read_frames


def allows_turns_during_appends(storage: Storage) -> bool:
    """Whether only replog's own code writes and reads this log, which it can do concurrently.

    An application's methods may rely on the promise of `Storage` that calls do not overlap. The
    simulator's wrapper waives that with `_replog_is_concurrent`.
    """
    methods = getattr(storage.persist, "__func__", None), getattr(storage.read_frames, "__func__", None)
    return methods == (_OWN_PERSIST, _OWN_READ) or getattr(storage, "_replog_is_concurrent", False) is True


def data_directory_of(storage: Storage) -> DiskStorage | None:
    """The data directory that `storage` is, or wraps by forwarding unknown attributes.

    Only a data directory has repair, space limits, state files and the small records, and can be
    read during a write. Any other storage needs nothing beyond `Storage`.
    """
    found = getattr(storage, "_replog_directory", None)
    return found if isinstance(found, DiskStorage) else None
