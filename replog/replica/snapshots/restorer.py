"""Restores the state from a snapshot: the leader's, or one that repairs a divergence.

The snapshot is durable before the state machine sees it. If the restore fails, the state is
quarantined (`replog.replica.quarantine`) and the restore is retried later.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from replog.raft.core import RaftCore
from replog.replica.application import Application
from replog.replica.apply import Applier
from replog.replica.audit.state_repair import StateRepair
from replog.replica.clock import Clock
from replog.replica.effects import Effect, Persist, RestoreState
from replog.replica.log.entries import Entries
from replog.replica.pending import PendingReads
from replog.replica.quarantine import Quarantine
from replog.replica.read_floor import ReadFloor
from replog.replica.snapshots.policy import Snapshots
from replog.storage.interface import Storage, Write
from replog.types import Index, SnapshotMeta


class Restorer:
    """Restores the state machine, and updates the components that depend on its state."""

    def __init__(
        self,
        core: RaftCore,
        storage: Storage,
        application: Application,
        applier: Applier,
        entries: Entries,
        snapshots: Snapshots,
        state_repair: StateRepair,
        quarantine: Quarantine,
        reads: PendingReads,
        clock: Clock,
        read_floor: ReadFloor,
    ) -> None:
        self.on_restored: Callable[[Index], None] = lambda _index: None
        """Called with the index of each snapshot that has replaced the state."""
        self._core = core
        self._storage = storage
        self._application = application
        self._applier = applier
        self._entries = entries
        self._snapshots = snapshots
        self._state_repair = state_repair
        self._quarantine = quarantine
        self._reads = reads
        self._clock = clock
        self._read_floor = read_floor

    @property
    def is_under_way(self) -> bool:
        """Whether the state machine is restoring a snapshot now."""
        return self._snapshots.restoring is not None

    def installed(self, meta: SnapshotMeta) -> Iterator[Effect]:
        """Restore the leader's now durable snapshot, unless the local state is newer and
        healthy.
        """
        self._snapshots.meta = meta
        is_unusable = self._state_repair.wrong_since is not None or self._quarantine.restore_error is not None
        if meta.index > self._applier.applied_index or is_unusable:
            yield from self.restore(meta)
            self._core.applied(max(meta.index, self._core.applied_index))

    def can_repair(self, meta: SnapshotMeta) -> bool:
        """A snapshot that cannot be used now is ignored, and another is requested."""
        if self._snapshots.is_writing:
            return False  # that snapshot holds the diverged state, and could overwrite this one
        if meta.index + 1 < self._core.first_index or meta.index <= self._snapshots.index:
            return False
        if meta.index < (self._state_repair.wrong_since or 0):
            return False  # the node would apply the same entry again, with the same code
        committed_index = self._applier.applied_index + self._applier.unapplied_entries
        return meta.index <= min(committed_index, self._core.persisted_index)  # its last entry is written here

    def repair(self, meta: SnapshotMeta) -> Iterator[Effect]:
        """Replace a diverged state, and reapply the log after the snapshot, which `can_repair`."""
        yield Persist(Write(install=meta))
        self._snapshots.meta = meta
        self._core.applied(meta.index)
        self._core.compacted(self._storage.first_index, meta)
        yield from self.restore(meta)

    def restore(self, meta: SnapshotMeta) -> Iterator[Effect]:
        """Replace the state machine's state by that of a durable snapshot."""
        self._quarantine.restore_error = None
        self._reads.fresh_tick = None  # the state may go back
        self._read_floor.before_restore(self._applier.applied_index)
        self._snapshots.restoring, self._application.restored_bytes = meta, 0
        yield RestoreState(meta)
        self._snapshots.restoring = None
        if self._quarantine.restore_error is None:
            self._applier.replaced(meta)
            self._entries.read_again()
            self._clock.restored(self._application.sessions.time, is_end=self._core.last_index == meta.index)
            self.on_restored(meta.index)
            yield from self._state_repair.restored(meta.index)
        yield from self._quarantine.restore_ended()
