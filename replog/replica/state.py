"""`ReplicatedState`: advances the state machine, restores it, and knows when it may be read."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from replog.cluster_version import OLDEST_SERVED_VERSION
from replog.errors import ApplicationOutdated, ReplayDiverged, Unavailable
from replog.replica.application import Application
from replog.replica.application.start_progress import StartPhase
from replog.replica.applied_commands import AppliedCommands
from replog.replica.apply import Applier
from replog.replica.audit.auditor import Auditor
from replog.replica.audit.quarantine import Quarantine, StateRepair
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.replay import acceptance_command
from replog.replica.audit.reporter import ReportsCode
from replog.replica.audit.trust import StateTrust, Use
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Persist, Reply, Resolve, RestoreState, WriteRecords
from replog.replica.log.entries import EntriesUnreadable
from replog.replica.pending import PendingReads
from replog.replica.read_floor import ReadFloor
from replog.replica.served_version import ServedVersion
from replog.replica.snapshots.coordinator import Snapshots
from replog.replica.snapshots.requester import SnapshotRequester
from replog.replica.start import base_membership, membership_at, recall_sessions
from replog.replica.stored_snapshots import StoredSnapshots
from replog.storage.changes import LogWrite
from replog.storage.data_directory import data_directory_of
from replog.storage.repairs import RepairKind
from replog.types import INDEX_MAX, Index, SnapshotMeta


class ReplicatedState:
    """Invariant: the applied index is at most the core's commit index."""

    def __init__(
        self,
        context: ReplicaContext,
        application: Application,
        applied_index: Index,
        on_suspect_snapshot: Callable[[], None],
    ) -> None:
        """Tells `core` what the node's records show to be committed."""
        cluster, core, log = context.cluster, context.core, context.log
        storage, node_id = context.storage, context.node_id
        found = storage.recovered
        self._config = context.config
        self._core = core
        self._log = log
        self.application = application
        self.restoring = application.restoring
        self.reads = PendingReads()
        self.served_version = ServedVersion(context, application)
        self.floor = ReadFloor(core, found, cluster)
        membership = membership_at(applied_index, base_membership(cluster, found), found.memberships)
        self.applier = applier = Applier(application, log, applied_index, membership)
        self.history = AppliedCommands(storage, log, applier)
        self.records = records = AuditRecords(data_directory_of(storage), is_enabled=bool(cluster.state_digest_entries))
        self.repair = StateRepair(node_id, core, records, applied_index)
        self.requester = SnapshotRequester(node_id, core, self.repair)
        stored = StoredSnapshots(found.snapshot)
        self.trust = StateTrust(context, records, applier, self.repair, stored)
        self.auditor = Auditor(context, records, applier, self.trust)
        log.timeline.commit(core.committed_index)
        self.quarantine = Quarantine(node_id, core, self.repair, self.trust.yielding, self.reads, application.restoring)
        if (held := application.durable_index()) > found.last_index:
            self.quarantine.await_log(held)
        if application.start.phase is StartPhase.MISSING:
            self.quarantine.await_snapshot(application.start.problem)
        self.snapshots = Snapshots(context, applier, self.quarantine, self.trust, stored, on_suspect_snapshot)
        self.replacements = 0
        """How many snapshots `replace_diverged` has installed. The core reports the others."""
        self._journal = context.journal
        # A node with peers starts, so that accepting one node's state is enough for the cluster.
        if (refusal := self.backup_refusal()) and len(core.membership.members) == 1 and not self.trust.is_accepted:
            raise ReplayDiverged(refusal, applied_index, applied_index)
        self._report_mismatch()

    # -- applying ---------------------------------------------------------------------------------

    def apply_some(self) -> Iterator[Effect]:
        """Apply a turn's share of the committed entries. The core must have no `Ready`."""
        applier, quarantine = self.applier, self.quarantine
        if self.restoring.error is not None:
            return
        if (quarantine.state_ahead and not self._resume()) or self.trust.is_blocked:
            applier.stall()
            return
        replies: list[Reply | Resolve] = []
        try:
            applier.apply_some(self.auditor, replies)
            if applier.is_stalled and self.records.queued:  # see `Auditor.may_apply`
                yield WriteRecords()
                applier.apply_some(self.auditor, replies)
                if self.records.queued:  # this turn writes them, so the next need not wait for an input
                    applier.unstall()
        except Exception as error:
            self.auditor.points.record_outcomes()
            yield from replies
            if not (isinstance(error, ApplicationOutdated) and self.auditor.can_skip(error)):
                raise
            applier.stall()
            replies = []
        if self.application.may_change and (replies or self.application.is_durable):  # otherwise a tick records them
            self.auditor.points.record_outcomes()
        yield from replies
        if applier.is_stalled and applier.pending.runs and not self.trust.decides:
            yield from applier.pending.interrupt("the code in force is not this node's")
        self._core.applied(applier.applied_index)
        if self.repair.wrong_since is not None:
            yield from self.auditor.events()
            yield from quarantine.stop_reads()
        if self.snapshots.schedule.is_due:
            yield from self.snapshots.take_due()

    def _resume(self) -> bool:
        """End the wait of a durable state machine for a log that was split behind it, if possible.

        It has applied entries that the log lacks until it is rebuilt. The node needs them once
        more, but only to recall its sessions.
        """
        core, held, index = self._core, self.quarantine.state_ahead, self.applier.applied_index
        if min(core.committed_index, core.persisted_index) < held:
            return False
        try:
            for _ in self._log.fetch(index + 1, held, 1 << 20):  # the sessions cannot be recalled in part
                pass
        except EntriesUnreadable:
            return False
        recall_sessions(self._log, self.application, index, held)
        term = core.term_at(held)
        assert term is not None
        self.applier.replaced(SnapshotMeta(index=held, term=term, membership=core.membership_at(held)))
        core.applied(held)
        self.quarantine.log_arrived()
        return True

    def tick(self, now_ticks: int, rollout: ReportsCode) -> Iterator[Effect]:
        """Audit the state, and work on its repair if it is unusable."""
        quarantine, snapshots = self.quarantine, self.snapshots
        self._is_unverified()
        self.history.forget_compacted()
        has_state = self.restoring.error is None and not quarantine.state_ahead
        yield from self.auditor.tick(
            now_ticks, snapshots.stored.index, rollout, has_state=has_state, fresh_tick=self.fresh_tick
        )
        yield from quarantine.stop_reads()
        if self.trust.has_unreadable_view:
            yield from self.reads.fail_reads(Unavailable(f"{self._config.node_id} {self.trust.suspension}"))
        quarantine.hand_over(now_ticks)
        yield from self.requester.tick(now_ticks, snapshots.stored.index)
        if quarantine.is_restore_due(now_ticks) and (meta := snapshots.stored.meta) and not meta.is_checkpoint:
            yield from self.restore(meta)
        if self.applier.membership.epoch and self._is_recovery_uncovered():
            yield from snapshots.take_soon()
        if self._has_only_copy() and snapshots.schedule.has_rested:
            yield from snapshots.cover(self.applier.applied_index)

    def _has_only_copy(self) -> bool:
        """In a dispute, neither a peer nor a replay may reproduce what the decider has returned."""
        return self.auditor.verdicts.disputes.since is not None and self.trust.yielding.is_decider

    def _is_recovery_uncovered(self) -> bool:
        """Corruption before a quorum recovery can be repaired only once a snapshot covers both."""
        node, meta = self._config, self.snapshots.stored.meta
        is_covered = meta is not None and meta.membership.epoch >= self.applier.membership.epoch
        return not is_covered and bool(node.snapshot_entries or node.snapshot_bytes)

    # -- restoring --------------------------------------------------------------------------------

    def installed(self, meta: SnapshotMeta) -> Iterator[Effect]:
        """Restore a peer's now durable snapshot, unless the local state is newer and healthy."""
        self.snapshots.stored.add(meta)
        is_unusable = self.repair.wrong_since is not None or self.restoring.error is not None
        if meta.index > self.applier.applied_index or is_unusable:
            yield from self._restore_received(meta)
            self._core.applied(meta.index)

    def replace_diverged(self, meta: SnapshotMeta) -> Iterator[Effect]:
        """Install a received snapshot that ends within the log, whose rest is applied again."""
        yield Persist(LogWrite(install=meta))
        self.replacements += 1
        self.snapshots.stored.add(meta)
        self._core.applied(meta.index)
        self._core.compacted(self._log.storage.first_index, meta)
        yield from self._restore_received(meta)

    def _restore_received(self, meta: SnapshotMeta) -> Iterator[Effect]:
        yield from self.restore(meta)
        self.requester.restored(has_failed=self.restoring.error is not None)

    def restore(self, meta: SnapshotMeta) -> Iterator[Effect]:
        """Replace the state by a durable snapshot. A failure quarantines it until a retry works."""
        self.reads.forget_freshness()  # the state may go back
        self.floor.before_restore(self.applier.applied_index)
        self.restoring.become_running(meta)
        yield RestoreState(meta)
        if self.restoring.error is None:
            self.restoring.become_idle()
            self._report_mismatch()
            self.applier.replaced(meta)
            self._log.read_again()
            self._log.clock.restored(self.application.sessions.time, is_end=self._core.last_index == meta.index)
            self.auditor.restored(meta.index)
            yield from self.repair.restored(meta.index)
        yield from self.quarantine.restore_ended()

    def backup_refusal(self) -> str:
        """Why the state from a backup is not served, with the ways out; empty if it may be."""
        if not (problem := self.application.loader.backup_problem()):
            return ""
        command = acceptance_command(self._config.node_id, self._config.directory)
        return f"{problem} To serve this state as it is, {command}"

    def _report_mismatch(self) -> None:
        if self.application.loader.mismatch:
            self._journal.report(RepairKind.SNAPSHOT_MISMATCH, self.application.loader.mismatch)

    # -- reading ----------------------------------------------------------------------------------

    @property
    def fresh_tick(self) -> int | None:
        """The latest tick at which the state is known to have been current, or None."""
        if self.restoring.snapshot is not None:
            return None
        ticks = (self._core.fresh_tick(self.applier.applied_index), self.reads.fresh_tick)
        return max((tick for tick in ticks if tick is not None), default=None)

    def lag(self, log_problem: str) -> str:
        """Why the state may be older than one that was served before, or unverified; or empty."""
        floor, applied_index = self.floor, self.applier.applied_index
        if self.restoring.snapshot is not None:
            return "is restoring a snapshot"
        if self.trust.suspension:
            return self.trust.suspension
        if floor.index is None:
            floor.confirm(applied_index, self.fresh_tick)
        if floor.index is None:
            return log_problem or "has not caught up with a leader since its start, so its state may be incomplete"
        if applied_index < floor.index:
            return f"is replaying its log (at index {applied_index} of {floor.index})"
        if self.auditor.barrier != INDEX_MAX and self._is_unverified():
            return "is verifying the state that it has built since its start"
        if self.auditor.barrier != INDEX_MAX and not self.trust.allows(Use.READ_LOCALLY):
            return "has applied commands with other code than the cluster's, and its state is not verified"
        if self.application.code.is_unmigrated and self.trust.is_unmigrated:
            return "waits for the migration of its state"
        return self.served_version.obstacle() if self.application.cluster_version < OLDEST_SERVED_VERSION else ""

    def _is_unverified(self) -> bool:
        if not self.trust.verification.is_live and self.fresh_tick is not None:
            self.auditor.caught_up()
        return self.trust.is_unverified

    def release_reads(self) -> Iterator[Effect]:
        if self.auditor.barrier != INDEX_MAX and self.reads.has_reached(self.applier.applied_index):
            self.auditor.caught_up()
        return self.reads.release(self.auditor.readable_index, self.applier.applied_index, self._core)

    def keep_floor(self, now_ticks: int, *, is_refusing: bool) -> Iterator[Effect]:
        floor, applied_index = self.floor, self.applier.applied_index
        if floor.index is None:
            floor.confirm(applied_index, self.fresh_tick)
            floor.tick(now_ticks)
        if (mark := floor.mark_due(applied_index, now_ticks, is_refusing=is_refusing)) is not None:
            yield Persist(mark, is_hint=True)
