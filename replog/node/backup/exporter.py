"""Reads a running node's snapshot and committed log for a backup.

A snapshot stays readable through its open file. The log is not pinned: a reader that is too slow
gets `HistoryCompacted`, so no backup can make the log grow.
"""

from __future__ import annotations

import asyncio
import time
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import replace
from io import BytesIO
from itertools import islice
from typing import BinaryIO, Final, TypeVar

from replog.backup.create import BackupExport, ExportBlock, ExportedFiles
from replog.backup.manifest import EntryMark, Manifest, Source, unix_ms_of
from replog.cluster_version import VERSION_5, VERSION_9
from replog.config import KIB, MIB
from replog.errors import HistoryCompacted, SnapshotCorrupt, Unavailable
from replog.node.backup.abortable_writer import AbortableWriter
from replog.node.backup.outcomes import FileEnd
from replog.node.backup.wall_clock import WallClock
from replog.node.group import Group
from replog.node.machine_kind.peers import machine_name
from replog.replica.application import Application
from replog.replica.apply import NO_AUDIT, Applier
from replog.replica.disk_state import StoredLog
from replog.replica.effects import TakeSnapshot
from replog.replica.replica import Replica
from replog.replica.sessions.table import read_sessions
from replog.replica.snapshots.bundle import Bundle, Reader, verified
from replog.statemachine import StateFile, StateMachine
from replog.statemachine.hooks import hooks_of
from replog.types import INDEX_MAX, EntryKind, Index, SnapshotMeta, Term, Time

_T = TypeVar("_T")
_SNAPSHOT_BLOCK_BYTES: Final = MIB
_PIECES_PER_BLOCK: Final = 4
_LOG_BLOCK_BYTES: Final = 2 * MIB
"""Read in one turn. It must exceed what a turn typically appends, or a reader never catches up."""
_IDLE_BYTES_MAX: Final = 64 * KIB
_LOADED_ENTRIES_PER_SECOND: Final = 100
_ENTRY_BYTES_GUESS: Final = 200
"""Weighs the log against the snapshot, for the progress."""
_CHECKSUM_BLOCK_BYTES: Final = 4 * MIB
_DIGEST_PAUSE_SECONDS: Final = 0.005
_FIRST_ENTRIES_MAX: Final = 64
"""Bounds the work in the owner's turn."""


class Exporter:
    """The source of every backup file that this node contributes to."""

    def __init__(self, group: Group, machine: StateMachine | None, wall_clock: WallClock | None = None) -> None:
        self._group = group
        self._blank_type = hooks_of(machine).replay._replog_blank_type()
        self._wall_clock = wall_clock or WallClock()

    def after_stop(self) -> Exporter:
        """The exporter to use once the owner has stopped, until the storage is closed."""
        return _StoppedExporter(self._group, None, self._wall_clock)

    @property
    def _replica(self) -> Replica:
        return self._group.started().replica

    def sample_clock(self) -> None:
        """Call it periodically. On a leader it is exact within a turn, and else within a tick."""
        replica = self._replica
        core = replica.core
        self._wall_clock.check_step(monotonic_seconds=time.monotonic(), unix_seconds=time.time())
        if core.is_leader:  # more entries may get the current time, even much later
            self._wall_clock.record(core.term, replica.cluster_time - 1, time.time() - 0.001)
        else:
            self._wall_clock.record(core.term_at(replica.applied_index) or 0, replica.cluster_time, time.time())

    @asynccontextmanager
    async def export(
        self, *, fresh: bool, with_log: bool = True, shares_files: bool = False
    ) -> AsyncIterator[BackupExport]:
        """A snapshot and the log after it, which include every write acknowledged before the call.

        `fresh` takes a new snapshot, which needs no log. Otherwise the latest one is used, which
        costs the node far less. `shares_files` keeps a state machine's files apart from the blocks.
        Raises `Unavailable`, `NodeStopped` or a `StorageError`.
        """
        gate = self._group.running().gate
        gate.admit()
        self._check_exact()  # before the barrier too, for which such a node may fetch a snapshot
        await self._group.reads.read_barrier()
        await gate.enter()
        self._check_exact()
        if shares_files and self._replica.application.checkpoints.listed_files() is not None:
            latest = self._usable_snapshot()
            fresh |= latest is not None and not latest.needs_files  # a whole one would share nothing
        first = await self._in_turn(self._open_first) if self._blank_type and with_log and not fresh else None
        try:
            meta, checksum, body = first or await self._open_snapshot(fresh=fresh, shares_files=shares_files)
        except SnapshotCorrupt:  # it is corrupt, or was just pruned
            meta, checksum, body = await self._open_snapshot(fresh=True, shares_files=shares_files)
        with body, ExitStack() as pinned:
            await self._check_snapshot_exact(meta, body)
            files: ExportedFiles | None = None
            if meta.needs_files:
                meta, checksum, body, files = await self._with_files(meta, body, pinned, shares_files=shares_files)
            await gate.enter()
            has_log = with_log and not fresh and self._replica.applied_index > meta.index
            end = await self._file_end(digests_at_any_cost=True) if has_log else None
            last = max(meta.index, end.index) if end is not None else meta.index
            if meta.index < self.code_since <= last:  # the code has changed during this call
                last = self.code_since - 1
            manifest = await self._in_turn(lambda: self._manifest(meta.index, last, meta, checksum, end))
            yield BackupExport(manifest, self._blocks(manifest, body), files)

    async def _with_files(
        self, meta: SnapshotMeta, body: BinaryIO, pinned: ExitStack, *, shares_files: bool
    ) -> tuple[SnapshotMeta, int, BinaryIO, ExportedFiles | None]:
        """A snapshot that contains the files which `body` lists, or that has a place for them.

        The checksum precedes the body in a backup, so files that it contains are read twice.
        """
        files, pins = self._replica.application.checkpoints.files, self._replica.state.snapshots.pins
        assert files is not None
        assert pins is not None
        pinned.enter_context(pins.reading(meta))
        bundle, checksum = await asyncio.to_thread(Bundle, meta, body, files.read), 0
        try:
            with bundle.open(with_contents=not shares_files) as first_pass:
                while data := await asyncio.to_thread(first_pass.read, _CHECKSUM_BLOCK_BYTES):
                    checksum = await asyncio.to_thread(zlib.crc32, data, checksum)
                    self._check_readable()
        except SnapshotCorrupt as error:
            raise self._awaiting_repair(bundle.reading, error) from error
        if not shares_files:
            return bundle.meta, checksum, bundle.open(), None
        exported = ExportedFiles(
            bundle.contents_offset,
            [(each.size_bytes, each.sha256) for each in bundle.files],
            lambda number: self._file_blocks(bundle.files[number], files.read),
        )
        return replace(bundle.meta, size_bytes=meta.size_bytes), checksum, bundle.open(with_contents=False), exported

    async def _file_blocks(self, file: StateFile, read: Reader) -> AsyncIterator[ExportBlock]:
        pieces, is_loaded = verified(file, read), self._load_meter()
        try:
            while data := await asyncio.to_thread(lambda: b"".join(islice(pieces, _PIECES_PER_BLOCK))):
                self._check_readable()
                yield ExportBlock(data, is_loaded=is_loaded())
            await asyncio.to_thread(b"".join, pieces)  # a file that reads as empty has not met its check yet
        except SnapshotCorrupt as error:
            raise self._awaiting_repair(file, error) from error

    def _awaiting_repair(self, file: StateFile | None, error: SnapshotCorrupt) -> Unavailable:
        """Have the corrupt `file` repaired, and return the error for the backup."""
        files, exchange = self._replica.application.checkpoints.files, self._replica.corruption.files
        if files is not None and exchange is not None and file is not None:
            exchange.repair.suspect(each for each in files.listed() if each.name == file.name)
        return Unavailable(f"{self._group.config.node_id}: {error}; try again once it is repaired")

    def _load_meter(self) -> Callable[[], bool]:
        """Tells whether the cluster has been serving many writes since this call."""
        began, applied_before = self._group.clock(), self._replica.applied_index
        return lambda: (
            self._replica.applied_index - applied_before > _LOADED_ENTRIES_PER_SECOND * (self._group.clock() - began)
        )

    @property
    def history_id(self) -> str:
        return self._source().history_id

    @property
    def code_since(self) -> Index:
        """The entry that has put the current code in force; 0 if the log records none."""
        return self._replica.application.sessions.code.since

    @property
    def cluster_version(self) -> int:
        return self._replica.application.cluster_version

    def _check_exact(self) -> None:
        if self._replica.application.sessions.code.provisional_from:
            raise self._provisional()

    async def _check_snapshot_exact(self, meta: SnapshotMeta, body: BinaryIO) -> None:
        if meta.cluster_version >= VERSION_9:
            sessions = await asyncio.to_thread(read_sessions, body, meta.index)
            body.seek(0)
            if sessions.code.provisional_from:
                raise self._provisional()

    def _provisional(self) -> Unavailable:
        return Unavailable(
            f"{self._group.config.node_id} has applied commands with other code than the one in force, so its state"
            " is not backed up; use the leader, or try again after the rollout"
        )

    async def log_after(self, base: Index, bytes_max: int, upto: Index = INDEX_MAX) -> BackupExport:
        """The applied entries after `base`: at least one, and about `bytes_max` at most."""
        end = await self._file_end()
        last, blocks = min(upto, end.index), []
        index, left_bytes = base, bytes_max
        while index < last and left_bytes > 0:
            data, index, _ = await self._read_log(index, last)
            blocks.append(data)
            left_bytes -= len(data)

        async def stream() -> AsyncIterator[ExportBlock]:
            while blocks:
                yield ExportBlock(blocks.pop(0))

        return BackupExport(await self._in_turn(lambda: self._manifest(base, index, end=end)), stream())

    async def log_range(self) -> tuple[Index, Index]:
        """The first and the last applied index that the log has."""
        return await self._in_turn(lambda: (self._replica.storage.first_index, self._replica.applied_index))

    async def log_blocks(self, base: Index, last: Index) -> AsyncIterator[ExportBlock]:
        """The applied entries after `base` and up to `last`. Raises `HistoryCompacted`."""
        while base < last:
            data, base, _ = await self._read_log(base, last)
            yield ExportBlock(data)

    async def entry_at(self, index: Index) -> tuple[EntryMark, Time]:
        """The mark and the time of an applied entry. Raises `HistoryCompacted`."""
        return await self._in_turn(lambda: self._entry(index))

    async def _file_end(self, *, digests_at_any_cost: bool = False) -> FileEnd:
        end = FileEnd(self._replica, digests_at_any_cost=digests_at_any_cost)
        while not await self._in_turn(end.step):  # noqa: ASYNC110 - each call does a part of the work
            await asyncio.sleep(_DIGEST_PAUSE_SECONDS)
        return end

    async def next_timer(self) -> tuple[Index, Time | None]:
        """The applied index, and when the state at that index changes without a command."""
        return await self._in_turn(lambda: (self._replica.applied_index, self._replica.application.wakes_at()))

    async def is_idle_since(self, base: Index, timer: Time | None) -> bool:
        """Whether the entries since a `next_timer` only record the time, and can wait."""

        def check() -> bool:
            replica, last = self._replica, self._replica.applied_index
            if (
                timer is None
                or timer <= replica.application.sessions.time
                or replica.state.snapshots.stored.index > base
            ):
                return False
            if not 0 < last - base < self._group.config.trailing_entries // 2:
                return False
            frames = replica.storage.read_frames(base + 1, last, _IDLE_BYTES_MAX)
            return frames.last_index == last and set(frames.kinds) == {EntryKind.SYSTEM} and not any(frames.payloads)

        return await self._in_turn(check)

    async def appended_at(self, index: Index) -> float:
        """The Unix time of an applied entry. Raises `HistoryCompacted`."""
        return (await self._in_turn(lambda: self._manifest(index, index))).last_unix_ms / 1000

    async def has_written(self, manifest: Manifest) -> bool:
        """Whether a file that existed before this call is from this cluster's log."""
        await self._group.reads.read_barrier()
        return await self._in_turn(lambda: self._has_applied(manifest))

    def is_same_cluster(self, manifest: Manifest) -> bool:
        """Whether a file has this cluster's ids. Unlike `has_written`, it needs no quorum."""
        return self._source().is_same_cluster(manifest.source)

    def _has_applied(self, manifest: Manifest) -> bool:
        index = manifest.last_index
        if index > self._replica.applied_index or not self.is_same_cluster(manifest):
            return False
        mark = manifest.last_mark
        return mark.matches(
            self._mark(mark.term) if self._replica.core.term_at(index) is None else self._entry(index)[0]
        )

    def _mark(self, term: Term, digest: str = "") -> EntryMark:
        return EntryMark(term, digest, self._replica.nonce_of(term))

    def _newest_snapshot(self) -> SnapshotMeta | None:
        return self._replica.state.snapshots.stored.meta

    def _usable_snapshot(self) -> SnapshotMeta | None:
        meta = self._newest_snapshot()
        # A backup must not reach back before a restore or a recovery: those entries would get wrong
        # times, and could not be told from the backup of the former cluster.
        history = self._replica.core.membership.history
        if meta is None or meta.membership.history != history:
            return None
        return meta if self._replica.state.snapshots.streams.can_send(meta) else None

    def _open_first(self) -> tuple[SnapshotMeta, int, BinaryIO] | None:
        """For a node without a snapshot. A new one would leave out every earlier point."""
        if self._blank_type is None or self._usable_snapshot() is not None:
            return None
        if (found := first_snapshot(self._replica, self._blank_type())) is None:
            return None
        meta, body = found
        return meta, zlib.crc32(body), BytesIO(body)

    async def _open_snapshot(self, *, fresh: bool, shares_files: bool = False) -> tuple[SnapshotMeta, int, BinaryIO]:
        meta = None if fresh else self._usable_snapshot()
        # The log after an older snapshot could need two versions of the code for its replay.
        if meta is None or meta.index < self.code_since:
            # One or two small files may be mostly expired data, and a copy of the rest is cheap.
            sizes = [each.size_bytes for each in self._replica.application.checkpoints.listed_files() or ()]
            is_large = len(sizes) > 2 or sum(sizes) > 32 * MIB
            meta = await self._group.take_snapshot(may_list_files=shares_files or is_large)
        assert meta is not None, "a read barrier has passed, so an entry is applied"
        return await self._open(meta)

    async def _open(self, meta: SnapshotMeta) -> tuple[SnapshotMeta, int, BinaryIO]:
        storage = self._replica.storage
        checksum = storage.snapshot_checksum(meta)
        opening = asyncio.get_running_loop().run_in_executor(None, storage.open_snapshot, meta)
        try:
            return meta, checksum, await asyncio.shield(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(lambda _: opening.exception() or opening.result().close())
            raise

    async def _blocks(self, manifest: Manifest, body: BinaryIO) -> AsyncIterator[ExportBlock]:
        assert manifest.snapshot is not None
        is_loaded = self._load_meter()
        total = manifest.snapshot.size_bytes + _ENTRY_BYTES_GUESS * (manifest.last_index - manifest.base_index)

        def block(data: bytes, done: int, cpu_seconds: float = 0.0) -> ExportBlock:
            self._check_readable()
            return ExportBlock(data, done / total, is_loaded(), cpu_seconds)

        position, index = 0, manifest.base_index
        while data := await asyncio.to_thread(body.read, _SNAPSHOT_BLOCK_BYTES):
            position += len(data)
            yield block(data, position)
        while index < manifest.last_index:
            data, index, cpu_seconds = await self._read_log(index, manifest.last_index)
            yield block(data, position + _ENTRY_BYTES_GUESS * (index - manifest.base_index), cpu_seconds)

    def _check_readable(self) -> None:
        self._group.running().gate.check()

    async def _read_log(self, base: Index, last: Index) -> tuple[bytes, Index, float]:
        """A block of frames after `base`, its last index, and the CPU time of the read."""

        def read() -> tuple[bytes, Index, float]:
            storage, began = self._replica.storage, time.thread_time()
            if base + 1 < storage.first_index:
                raise HistoryCompacted(base, storage.first_index - 1)
            frames = storage.read_frames(base + 1, last, _LOG_BLOCK_BYTES)
            return bytes(frames.buffer), frames.last_index, time.thread_time() - began

        return await self._in_turn(read)

    async def _in_turn(self, call: Callable[[], _T]) -> _T:
        """Only the owner may touch the log."""
        return await self._group.read_in_turn(call)

    def _manifest(
        self,
        base: Index,
        last: Index,
        snapshot: SnapshotMeta | None = None,
        checksum: int = 0,
        end: FileEnd | None = None,
    ) -> Manifest:
        self.sample_clock()
        base_mark, base_time = self._entry(base, snapshot)
        last_mark, last_time = self._entry(last, snapshot)
        anchors = self._wall_clock.since(base_mark.term, base_time if base_mark.digest else 0)
        return Manifest(
            source=self._source(),
            base_index=base,
            base_mark=base_mark,
            last_index=last,
            last_mark=last_mark,
            last_unix_ms=unix_ms_of(anchors, last_mark.term, last_time),
            anchors=anchors,
            snapshot=snapshot,
            snapshot_checksum=checksum,
            snapshot_unix_ms=unix_ms_of(anchors, base_mark.term, base_time) if snapshot is not None else 0,
            outcomes=end.marks(base, last) if end is not None else (),
        )

    def _entry(self, index: Index, snapshot: SnapshotMeta | None = None) -> tuple[EntryMark, Time]:
        """The mark and time of an applied entry. For a compacted one the time is too high."""
        replica, storage = self._replica, self._replica.storage
        term = snapshot.term if snapshot is not None and snapshot.index == index else replica.core.term_at(index)
        if term is None:
            raise HistoryCompacted(index, storage.first_index - 1)
        nearest = max(index, storage.first_index)
        if nearest > replica.applied_index:
            return self._mark(term), replica.application.sessions.time
        frames = storage.read_frames(nearest, nearest, 1)
        return self._mark(term, EntryMark.of(frames, index).digest if nearest == index else ""), frames.origins[0].time

    def _source(self) -> Source:
        replica, cluster = self._replica, self._group.cluster
        membership = replica.core.membership
        incarnations = {replica.storage.recovered.incarnation, *(m.incarnation for m in membership.members.values())}
        history = replica.admission.identity.history if replica.application.cluster_version >= VERSION_5 else None
        return Source(
            cluster_id=cluster.cluster_id,
            node_id=self._group.config.node_id,
            epoch=membership.epoch,
            history=membership.history,
            history_id=history.id if history is not None else "",
            ancestry=replica.admission.identity.ancestry() if history is not None else (),
            incarnations=tuple(sorted(incarnations - {0})),
            state_machine=machine_name(replica.application.state_machine),
            cluster_version=replica.application.cluster_version,
            length_encoding=cluster.length_encoding,
            checksum_type=cluster.checksum_type,
            entry_bytes_max=cluster.entry_bytes_max,
            code_version=replica.application.sessions.code.version,
        )


class _StoppedExporter(Exporter):
    """Reads the storage directly. Applied entries are committed, so it needs no quorum."""

    @asynccontextmanager
    async def export(
        self, *, fresh: bool, with_log: bool = True, shares_files: bool = False
    ) -> AsyncIterator[BackupExport]:
        self._check_readable()
        await self._group.started().snapshots.settle()
        latest = None if fresh else self._usable_snapshot()
        try:
            meta, checksum, body = await self._open(latest or await self._take_snapshot())
        except SnapshotCorrupt:
            meta, checksum, body = await self._open(await self._take_snapshot())
        with body, ExitStack() as pinned:
            await self._check_snapshot_exact(meta, body)
            files: ExportedFiles | None = None
            if meta.needs_files:
                meta, checksum, body, files = await self._with_files(meta, body, pinned, shares_files=shares_files)
            last = max(meta.index, self._replica.applied_index) if with_log else meta.index
            manifest = self._manifest(meta.index, last, meta, checksum, await self._file_end())
            yield BackupExport(manifest, self._blocks(manifest, body), files)

    def _newest_snapshot(self) -> SnapshotMeta | None:
        """The replica does not learn of a snapshot that is completed after its last turn."""
        return self._replica.storage.newest_snapshot()

    async def _take_snapshot(self) -> SnapshotMeta:
        self._check_exact()
        threads = self._group.started().snapshots
        if threads.local_failure is not None:
            raise threads.local_failure
        effect = self._replica.state.snapshots.take_after_stop()
        with closing(AbortableWriter(effect.writer)) as writer:
            threads.take(TakeSnapshot(effect.meta, writer))
            await threads.settle()
        if (meta := self._usable_snapshot()) is None:
            raise Unavailable("the backup needs a snapshot, and the node could not write one")
        return meta

    async def _file_end(self, *, digests_at_any_cost: bool = False) -> FileEnd:  # noqa: ARG002
        """The node has little time left, so only the digests in the node's record are used."""
        end = FileEnd(self._replica)
        end.capture()
        return end

    async def has_written(self, manifest: Manifest) -> bool:
        """The cluster may have continued without this node, so a file can be ahead of it."""
        is_ahead = manifest.last_index > self._replica.applied_index
        return self.is_same_cluster(manifest) if is_ahead else self._has_applied(manifest)

    def _check_readable(self) -> None:
        if (refusal := self._replica.refusal()) is not None:
            raise refusal

    async def _in_turn(self, call: Callable[[], _T]) -> _T:
        return call()


def first_snapshot(replica: Replica, blank: StateMachine) -> tuple[SnapshotMeta, bytes] | None:
    """The state before the cluster's first command, so that a backup can have the whole log.

    None unless the log is complete. Call it in the owner's turn.
    """
    storage, core = replica.storage, replica.core
    if storage.first_index != 1 or core.membership.history or not replica.applied_index:
        return None
    kinds = storage.read_frames(1, min(replica.applied_index, _FIRST_ENTRIES_MAX), 64 * KIB).kinds
    index = kinds.index(EntryKind.COMMAND) if EntryKind.COMMAND in kinds else len(kinds)
    if not index:
        return None
    application, body = Application.quiet(blank), BytesIO()
    members = core.membership_at(index)  # a node that joined later may not know them
    applier = Applier(application, StoredLog(storage), 0, members if members.voters else core.membership)
    applier.replay(index, NO_AUDIT)
    application.saver.snapshot(index).write(body)
    meta, version = replica.state.snapshots.writers.describe(index), application.cluster_version
    timeline = meta.timeline if version >= VERSION_5 else None
    meta = replace(
        meta, membership=applier.membership, cluster_version=version, timeline=timeline, size_bytes=body.tell()
    )
    return meta, body.getvalue()
