"""`SnapshotSupplier`: finds the snapshot to send to a peer, and has one taken if there is none.

The newest snapshot may be a checkpoint, which has no body. The transfer then waits for a full one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol

from replog.errors import StorageError
from replog.raft.messages import InstallSnapshot
from replog.replica.apply import Applier
from replog.replica.audit.trust import StateTrust
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Send
from replog.replica.messages import SnapshotChunkReply, SnapshotRequest, StateReport
from replog.replica.snapshots.transfer import SnapshotStreams
from replog.replica.stored_snapshots import StoredSnapshots
from replog.storage.data_directory import data_directory_of
from replog.types import Index, NodeId, SnapshotMeta


class Taker(Protocol):
    """What the supplier needs of `replog.replica.snapshots.coordinator.Snapshots`."""

    taken_index: Index
    last_error: Exception | None

    @property
    def is_coming(self) -> bool: ...

    def take(self, *, may_be_empty: bool) -> Iterator[Effect]: ...

    def take_soon(self) -> Iterator[Effect]: ...

    def note_error(self, error: Exception) -> None: ...


class SnapshotSupplier:
    def __init__(
        self,
        context: ReplicaContext,
        applier: Applier,
        trust: StateTrust,
        stored: StoredSnapshots,
        streams: SnapshotStreams,
        taker: Taker,
    ) -> None:
        self._core = context.core
        self._storage = context.storage
        self._applier = applier
        self._application = applier.application
        self._trust = trust
        self._stored = stored
        self._streams = streams
        self._taker = taker
        self._installs: dict[NodeId, InstallSnapshot] = {}
        """The leader's own transfers that wait for a snapshot, by receiver."""
        self._requests: dict[NodeId, SnapshotRequest] = {}
        """The peers' requests that wait for one."""

    @property
    def waiting(self) -> set[NodeId]:
        """The peers whose transfer waits for a snapshot."""
        return self._installs.keys() | self._requests.keys()

    @property
    def lacks_sendable(self) -> bool:
        """Whether the newest snapshot is of no use to a peer or a backup."""
        return self._stored.meta is not None and not self._streams.can_send(self._stored.meta)

    def start(self, installs: Sequence[InstallSnapshot]) -> Iterator[Effect]:
        """Start sending the latest snapshot to followers that need compacted entries."""
        for install in installs:
            meta = self._storage.newest_snapshot()
            if meta is not None and meta.index + 1 < self._storage.first_index:
                meta = None  # the newer one was corrupt, and the log does not continue from this one
            if meta is not None and (not self._streams.can_send(meta) or self._is_needlessly_whole(meta)):
                self._installs[install.target] = install
                yield from self._taker.take_soon()
                if self._taker.is_coming or self._installs.pop(install.target, None) is None:
                    continue
                meta = meta if self._streams.can_send(meta) else None
            try:
                reads = self._streams.begin(install, meta) if meta is not None else None
            except StorageError as error:
                self._taker.note_error(error)
                reads = None
                self._streams.on_suspect()
            if reads is None:
                self._core.snapshot_failed(install.target)
            else:
                yield from reads

    def _is_needlessly_whole(self, meta: SnapshotMeta) -> bool:
        """Whether a new snapshot would spare a follower the files that it already has."""
        is_whole = not meta.needs_files and meta.index < self._applier.applied_index
        return is_whole and self._application.checkpoints.listed_files() is not None

    def resume(self) -> Iterator[Effect]:
        """Begin the waiting transfers now, before the next checkpoint supersedes the snapshot."""
        core, installs, requests = self._core, self._installs.values(), self._requests.values()
        self._installs, self._requests = {}, {}
        yield from self.start([each for each in installs if core.is_leader and each.term == core.term])
        for request in requests:
            yield from self.on_request(request)

    def on_request(self, request: SnapshotRequest) -> Iterator[Effect]:
        if request.resumes:
            yield from self._resume_transfer(request)
        else:
            yield from self._take_for(request)
            yield from self._streams.on_request(request)

    def _resume_transfer(self, request: SnapshotRequest) -> Iterator[Effect]:
        if request.term != self._core.term:
            return  # the request is repeated
        directory = data_directory_of(self._storage)
        if (reads := self._streams.resume(request, directory.snapshots() if directory else ())) is not None:
            yield from reads
            return
        refusal = SnapshotChunkReply(
            source=request.target,
            target=request.source,
            term=request.term,
            snapshot_index=request.snapshot_index,
            snapshot_term=0,
            next_offset=0,
            refused="the sender no longer has that snapshot",
        )
        yield Send([refusal])

    def _take_for(self, request: SnapshotRequest) -> Iterator[Effect]:
        """Take a snapshot if the newest one is of no use to the peer."""
        if self._stored.index >= request.snapshot_index and not self.lacks_sendable:
            return
        if self._application.disk_machine is None:
            # A peer with other code wants only to read, which is no reason to trust a stub.
            code = self._trust.verification.reports().get(request.source, StateReport()).code
            yield from self._taker.take(may_be_empty=code is None or not code.has_other_code)
            if (
                self._stored.is_writing
                and self._taker.taken_index >= request.snapshot_index
                and self._taker.last_error is None
            ):
                self._requests[request.source] = request  # writes may be waiting for this transfer
        elif self._applier.applied_index >= request.snapshot_index and not self._streams.is_sending(request.source):
            self._requests[request.source] = request
            yield from self._taker.take_soon()
            if not self._taker.is_coming:
                self._requests.pop(request.source, None)  # the peer repeats its request
