"""An in-memory `Storage` for tests, with the same behaviour and errors as the one on disk.

A `MemoryDisk` holds what survives a restart, and `MemoryStorage.open` opens it. Both storages pass
`tests.machinery.disks.storage_suite`.
"""

from __future__ import annotations

import io
import zlib
from dataclasses import dataclass, field, replace
from typing import BinaryIO

from replog.cluster_version import VERSION_2, VERSION_5
from replog.config import ClusterConfig, NodeConfig
from replog.errors import (
    DirectoryLocked,
    IdentityMismatch,
    MalformedMessage,
    SnapshotCorrupt,
    StorageFailed,
)
from replog.history import NO_RECORD, HistoryRecord
from replog.storage.batches import join
from replog.storage.changes import AppliedMark, Change, LogWrite, Notes, Reclaimed, Renumber
from replog.storage.entry_frames import cluster_version_in, memberships_in
from replog.storage.hard_state import KEYS_MAX
from replog.storage.interface import Recovered
from replog.storage.process_runs import NO_RUN, PeerRun, Run
from replog.storage.repairs import Repair
from replog.storage.snapshots.chunks import IncomingSnapshot, check_chunk
from replog.types import (
    EntryFrames,
    HardState,
    Index,
    NodeId,
    SnapshotMeta,
    SnapshotWriter,
    Term,
)


@dataclass(slots=True)
class MemoryDisk:
    """The state of a `MemoryStorage` that survives a restart."""

    incarnation: int = 1
    identity: tuple[str, str] | None = None
    """The cluster id and node id that it was first opened with."""
    hard_state: HardState = field(default_factory=HardState)
    epoch: int = 0
    """The highest epoch that the node has seen."""
    maybe_promised: Index = 0
    first_index: Index = 1
    batches: list[EntryFrames] = field(default_factory=list)
    snapshots: list[tuple[SnapshotMeta, bytes]] = field(default_factory=list)
    """In ascending order of index."""
    arrival: IncomingSnapshot | None = None
    body: bytearray = field(default_factory=bytearray)
    is_open: bool = False
    run: Run = NO_RUN
    met: dict[NodeId, PeerRun] = field(default_factory=dict)
    applied: AppliedMark | None = None
    history: HistoryRecord = NO_RECORD
    cluster_version: int = VERSION_2

    @property
    def last_index(self) -> Index:
        """The index of the last log entry."""
        return self.batches[-1].last_index if self.batches else self.first_index - 1

    def cut(self, first_lost: Index) -> None:
        """Discard the entries from `first_lost` on."""
        while self.batches and self.batches[-1].last_index >= first_lost:
            batch = self.batches.pop()
            if batch.first_index < first_lost:
                self.batches.append(batch.slice(batch.first_index, first_lost - 1))


class MemoryStorage:
    """An in-memory `replog.storage.interface.Storage` for tests. Create it with `open`."""

    def __init__(self, disk: MemoryDisk, node: NodeConfig) -> None:
        """Use `open`."""
        self.disk = disk
        self._node = node
        self._is_open = True
        self.persists = 0
        """Successful calls of `persist`."""
        self.recovered = self._recover()

    @classmethod
    def open(cls, disk: MemoryDisk, cluster: ClusterConfig, node: NodeConfig) -> MemoryStorage:
        """Open a `MemoryDisk`, as a starting node opens its data directory.

        Raises `DirectoryLocked` if it is already open, and `IdentityMismatch` if it belongs to
        another node.
        """
        if disk.is_open:
            raise DirectoryLocked("memory", None)
        identity = (cluster.cluster_id, node.node_id)
        if disk.identity is None:
            disk.identity = identity
        for name, found, expected in zip(("cluster id", "node id"), disk.identity, identity, strict=True):
            if found != expected:
                raise IdentityMismatch("memory", name, found, expected)
        disk.is_open = True
        disk.run = Run(disk.run.number + 1, (disk.run.number + 1, *disk.run.keys)[:KEYS_MAX])
        return cls(disk, node)

    def _recover(self) -> Recovered:
        disk = self.disk
        whole = join(disk.batches) if disk.batches else None
        memberships = memberships_in(whole) if whole is not None else []
        if disk.maybe_promised <= disk.last_index:
            disk.maybe_promised = 0
        applied = disk.applied
        if applied is not None:
            disk.applied = applied._replace(is_final=False)
        return Recovered(
            hard_state=disk.hard_state,
            incarnation=disk.incarnation,
            epoch=max(
                [
                    disk.epoch,
                    *(membership.epoch for _, membership in memberships),
                    *(meta.membership.epoch for meta, _ in disk.snapshots),
                ]
            ),
            snapshot=self.newest_snapshot(),
            first_index=disk.first_index,
            last_index=disk.last_index,
            terms=whole.terms if whole is not None else (),
            memberships=tuple(memberships),
            log_bytes=self.size_bytes,
            maybe_promised=disk.maybe_promised,
            run=disk.run,
            met=tuple(disk.met.values()),
            applied=applied,
            history=disk.history,
            cluster_version=disk.cluster_version,
        )

    @property
    def repairs(self) -> tuple[Repair, ...]:
        """Always empty: memory is never corrupted."""
        return ()

    # --- The log

    @property
    def first_index(self) -> Index:
        return self.disk.first_index

    @property
    def last_index(self) -> Index:
        return self.disk.last_index

    @property
    def size_bytes(self) -> int:
        return sum(batch.size_bytes for batch in self.disk.batches)

    def persist(self, change: Change) -> None:
        self._check_open()
        disk = self.disk
        match change:
            case LogWrite():
                self._write_log(change)
            case Notes():
                self._note(change)
            case AppliedMark():
                disk.applied = change
            case Renumber():
                disk.incarnation, disk.applied = disk.incarnation + 1, None
            case Reclaimed():
                self._note(Notes(history=change.history))
                disk.incarnation, disk.run, disk.applied = change.incarnation, change.run, None
                disk.hard_state, disk.maybe_promised = HardState(term=change.term), change.maybe_promised
        if disk.incarnation != self.recovered.incarnation:
            self.recovered = replace(self.recovered, incarnation=disk.incarnation)
        self.persists += 1

    def _note(self, notes: Notes) -> None:
        disk = self.disk
        if notes.history is not None:
            disk.history = notes.history
            self._raise_version(VERSION_5)
        disk.epoch = max(disk.epoch, notes.epoch, disk.history.epoch)
        disk.met |= {one.node: one for one in notes.met}

    def _raise_version(self, version: int) -> None:
        if version > self.disk.cluster_version:
            self.disk.cluster_version = version
            self.recovered = replace(self.recovered, cluster_version=version)

    def _write_log(self, write: LogWrite) -> None:
        disk = self.disk
        if write.hard_state is not None:
            disk.hard_state = write.hard_state
        if write.notes is not None:
            self._note(write.notes)
        if write.install is not None:
            self._install(write.install)
        if write.discard_from is not None:
            assert disk.first_index <= write.discard_from <= disk.last_index + 1
            disk.cut(write.discard_from)
        for batch in write.frames:
            if batch.count:
                assert batch.first_index == disk.last_index + 1
                disk.batches.append(batch)
            self._raise_version(cluster_version_in(batch, "memory"))
        if write.install is not None:
            self._raise_version(write.install.cluster_version)

    def _install(self, meta: SnapshotMeta) -> None:
        disk = self.disk
        arrival = disk.arrival
        assert arrival is not None
        assert arrival.is_complete
        assert (arrival.meta.index, arrival.meta.term) == (meta.index, meta.term)
        disk.snapshots = [
            *(kept for kept in disk.snapshots if kept[0].index < meta.index),
            (arrival.meta, bytes(disk.body)),
        ]
        self._retain()
        if self._has(meta.index, meta.term):
            self._remove_before(meta.index + 1)
        else:
            disk.batches.clear()
            disk.first_index = meta.index + 1
        disk.arrival, disk.body = None, bytearray()

    def _has(self, index: Index, term: Term) -> bool:
        for batch in self.disk.batches:
            if batch.first_index <= index <= batch.last_index:
                return batch.slice(index, index).terms[0][1] == term
        return False

    def read_frames(self, first: Index, last: Index, bytes_max: int) -> EntryFrames:
        self._check_open()
        assert self.disk.first_index <= first <= last <= self.disk.last_index
        pieces: list[EntryFrames] = []
        size = 0
        for batch in self.disk.batches:
            low, high = max(first, batch.first_index), min(last, batch.last_index)
            if low > high:
                continue
            piece = batch.slice(low, high)
            fitting = sum(1 for end in piece.ends if size + end <= bytes_max)
            if fitting < piece.count:
                if fitting or not pieces:
                    pieces.append(piece.slice(low, low + max(1, fitting) - 1))
                break
            pieces.append(piece)
            size += piece.size_bytes
        return join(pieces)

    def trailing_index(self, size_bytes: int) -> Index:
        for batch in reversed(self.disk.batches):
            size_bytes -= batch.size_bytes
            if size_bytes <= 0:
                return batch.first_index - 1
        return self.disk.first_index - 1

    def compact(self, upto: Index) -> Index:
        self._check_open()
        newest = self.newest_snapshot()
        assert newest is not None
        assert upto <= newest.index
        self._remove_before(min(upto, self.disk.snapshots[0][0].index) + 1)
        return self.disk.first_index

    def _remove_before(self, index: Index) -> None:
        """Remove whole batches, as a disk removes whole segments."""
        disk = self.disk
        while disk.batches and disk.batches[0].last_index < index:
            disk.first_index = disk.batches.pop(0).last_index + 1

    # --- Snapshots

    def write_snapshot(self, meta: SnapshotMeta, writer: SnapshotWriter) -> SnapshotMeta:
        sink = io.BytesIO()
        writer.write(sink)
        body = sink.getvalue()
        written = replace(meta, size_bytes=len(body))
        others = [kept for kept in self.disk.snapshots if (kept[0].index, kept[0].term) != (meta.index, meta.term)]
        self.disk.snapshots = sorted([*others, (written, body)], key=lambda kept: (kept[0].index, kept[0].term))
        self._retain()
        return written

    def _retain(self) -> None:
        del self.disk.snapshots[: -self._node.snapshots_retained]

    def newest_snapshot(self) -> SnapshotMeta | None:
        return self.disk.snapshots[-1][0] if self.disk.snapshots else None

    def _body(self, meta: SnapshotMeta) -> bytes:
        for kept, body in self.disk.snapshots:
            if (kept.index, kept.term) == (meta.index, meta.term):
                return body
        raise SnapshotCorrupt(f"memory: no snapshot {meta.index}-{meta.term} here")

    def open_snapshot(self, meta: SnapshotMeta) -> BinaryIO:
        self._check_open()
        return io.BytesIO(self._body(meta))

    def snapshot_checksum(self, meta: SnapshotMeta) -> int:
        return zlib.crc32(self._body(meta))

    def receive_chunk(
        self, meta: SnapshotMeta, offset: int, data: bytes, *, checksum: int, body_checksum: int, done: bool
    ) -> tuple[int, bool]:
        self._check_open()
        disk = self.disk
        check_chunk(
            meta, offset, data, checksum=checksum, body_checksum=body_checksum, done=done, newest=self.newest_snapshot()
        )
        if disk.arrival is None or not disk.arrival.is_same(meta, body_checksum):
            if offset:
                return 0, False
            disk.arrival, disk.body = IncomingSnapshot(meta, body_checksum), bytearray()
        arrival = disk.arrival
        if offset == arrival.received_bytes and not arrival.is_complete:
            disk.body += data
            arrival.add(data)
            if arrival.received_bytes == meta.size_bytes:
                try:
                    arrival.complete()
                except MalformedMessage:
                    disk.arrival, disk.body = None, bytearray()
                    raise
        return arrival.received_bytes, arrival.is_complete

    # --- The end

    def close(self) -> None:
        if self._is_open:
            self._is_open = False
            self.disk.is_open = False

    def _check_open(self) -> None:
        if not self._is_open:
            raise StorageFailed("memory: the storage is closed")
