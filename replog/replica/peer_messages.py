"""Dispatches peer messages to the core, the snapshot transfer or the audit."""

from __future__ import annotations

from collections.abc import Iterator

from replog.errors import ReplogError
from replog.raft.core import RaftCore
from replog.raft.messages import CoreMessage, InstallSnapshot
from replog.replica.audit.auditor import Auditor
from replog.replica.audit.state_repair import StateRepair
from replog.replica.disk_space import SpaceGuard
from replog.replica.effects import Effect, MessageRejected, Observe
from replog.replica.keeper import Keeper
from replog.replica.messages import (
    AuditReport,
    LeadershipRequest,
    LowSpace,
    RepairReply,
    RepairRequest,
    ReplicaMessage,
    SnapshotChunk,
)
from replog.replica.preferred_leader import PreferredLeader
from replog.replica.quarantine import Quarantine
from replog.replica.repair.coordinator import CorruptionRepair
from replog.replica.snapshots.policy import Snapshots
from replog.replica.snapshots.restorer import Restorer
from replog.types import Index


class PeerMessages:
    def __init__(
        self,
        core: RaftCore,
        snapshots: Snapshots,
        restorer: Restorer,
        state_repair: StateRepair,
        quarantine: Quarantine,
        space: SpaceGuard,
        preferred_leader: PreferredLeader,
        auditor: Auditor,
        corruption: CorruptionRepair,
        keeper: Keeper,
    ) -> None:
        self._core = core
        self._snapshots = snapshots
        self._restorer = restorer
        self._state_repair = state_repair
        self._quarantine = quarantine
        self._corruption = corruption
        self._space = space
        self._preferred_leader = preferred_leader
        self._auditor = auditor
        self._keeper = keeper
        self.rejected = 0
        """The number of messages that violated the protocol."""

    def give(self, message: CoreMessage, applied_index: Index) -> Iterator[Effect]:
        """Deliver a message to the core. An invalid one is reported and dropped."""
        try:
            self._core.receive(message)
        except ReplogError as error:
            self.rejected += 1
            yield Observe((MessageRejected(source=message.source, reason=str(error)),), applied_index)

    def receive(self, message: ReplicaMessage, applied_index: Index) -> Iterator[Effect]:
        """Handle a snapshot, audit or repair message."""
        if isinstance(message, AuditReport):
            yield from self._auditor.receive(message)
            yield from self._quarantine.stop_reads()
            return
        if isinstance(message, LeadershipRequest):
            self._preferred_leader.receive(message)
            return
        if isinstance(message, LowSpace):
            self._space.peer_is_low(message.source)
            return
        if isinstance(message, RepairRequest | RepairReply):
            self._corruption.receive(message)
            return
        has_state = self._quarantine.restore_error is None
        if isinstance(message, SnapshotChunk) and has_state and not self._auditor.accepts(message):
            return  # the sender repeats it
        arrived: list[SnapshotChunk] = []
        # A diverged state accepts any snapshot that is newer than the local ones, even if it is
        # older than the commit index.
        is_right = self._state_repair.wrong_since is None
        behind = self._core.committed_index if is_right else self._snapshots.index
        if wanted := self._corruption.snapshot_wanted:
            behind = min(behind, wanted - 1)
        yield from self._snapshots.receive(message, committed_index=behind, arrived=arrived)
        if (
            isinstance(message, SnapshotChunk)
            and not (message.requested or message.offset)
            and message.meta.index <= self._core.committed_index
        ):
            # This node has caught up from another peer. Unless the core acknowledges its commit
            # index, the leader offers the same snapshot forever.
            yield from self.give(_install(message), applied_index)
        for last in arrived:
            yield from self._on_arrival(last, applied_index)

    def _on_arrival(self, last: SnapshotChunk, applied_index: Index) -> Iterator[Effect]:
        is_install = not last.requested and last.meta.index > self._core.committed_index
        is_repair = not is_install and self._state_repair.wrong_since is not None
        if is_repair and not self._restorer.can_repair(last.meta):
            return
        yield from self._keeper.before_copy(last)
        self._auditor.before_copy(last)
        if is_install:
            yield from self.give(_install(last), applied_index)
        elif is_repair:
            yield from self._restorer.repair(last.meta)
        else:
            self._corruption.snapshot_arrived(last.meta)


def _install(chunk: SnapshotChunk) -> InstallSnapshot:
    return InstallSnapshot(source=chunk.source, target=chunk.target, term=chunk.term, meta=chunk.meta)
