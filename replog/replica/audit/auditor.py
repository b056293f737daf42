"""Drives the audit: the applier, the ticks and the peers' reports reach its parts through here."""

from __future__ import annotations

from collections.abc import Iterator

from replog.cluster_version import VERSION_14, VERSION_17
from replog.errors import ApplicationOutdated, IncompatibleSchema, ReplayDiverged
from replog.replica.apply import Applier, Audit
from replog.replica.audit.digester import boundary
from replog.replica.audit.points import OwnPoints
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.reporter import Reporter, ReportsCode
from replog.replica.audit.switches import SwitchAudit
from replog.replica.audit.trust import StateTrust
from replog.replica.audit.verdicts import Verdicts
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Observe
from replog.replica.messages import AuditReport
from replog.replica.sessions.code import CodeSwitch
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, Index, Term, Time

logger = named_logger("replog")


class Auditor(Audit):
    def __init__(self, context: ReplicaContext, records: AuditRecords, applier: Applier, trust: StateTrust) -> None:
        self.digester = trust.digester
        self.verdicts = Verdicts(context, records, trust, self.digester)
        self.points = OwnPoints(context, records, applier, trust, self.verdicts, self.digester)
        self.reporter = Reporter(context, applier, trust, self.points, self.verdicts)
        self._switches = SwitchAudit(context, trust, self.points, self.verdicts, self.digester)
        self._node_id = context.node_id
        self._cluster = context.cluster
        self._core = context.core
        self._found = context.storage.recovered
        self._records = records
        self._applier = applier
        self._application = applier.application
        self._trust = trust
        self._verification = trust.verification
        self._provisional = trust.provisional
        self._repair = trust.repair
        self.poll_acceptance()
        self._plan()

    def _plan(self) -> None:
        """Tell the applier where to call this object next."""
        interval, verification = self._cluster.state_digest_entries or INDEX_MAX, self._verification
        self.stop = min(self._trust.replay.stop, (self._applier.applied_index // interval + 1) * interval)
        self.barrier = (
            INDEX_MAX
            if verification.is_live and not (verification.is_held or verification.error)
            else self._trust.replay.last_index
        )
        if not self._trust.decides:
            self.barrier = 0

    @property
    def readable_index(self) -> Index:
        """See `StateTrust.readable_index`. Without a barrier, a read need not consult its table."""
        return self._applier.applied_index if self.barrier == INDEX_MAX else self._trust.readable_index

    def caught_up(self) -> None:
        """Note that the node has caught up, so the commands that it applies next are not late."""
        if self._repair.wrong_since is None:
            self._verification.become_live()
            self._review()

    def poll_acceptance(self) -> None:
        """Check whether an operator has chosen this node's state with `replog accept`."""
        if not self._records.is_accepted():
            self._trust.forget_acceptance()
        elif not self._trust.is_accepted:
            logger.warning("%s: an operator has accepted this node's state", self._node_id)
            self._trust.accept()
            self._plan()

    def restored(self, index: Index) -> None:
        """Another node's snapshot has replaced the state. Call it before `StateRepair.restored`."""
        self.points.restored(index)
        self._trust.restored(index)
        self._plan()

    # -- for the applier --------------------------------------------------------------------------

    def may_apply(self, first: Index, last: Index) -> bool:
        if not self._trust.decides:
            return self._may_apply_provisionally(first, last)
        if self._repair.wrong_since is None and not (self._verification.is_live or self._trust.is_accepted):
            self._verification.applies_late(first, last)
            # A state machine that stores each command itself must wait for the record of that.
            return not (self._application.is_durable and self._records.queued)
        return not (self._verification.is_held and self._core.is_leader)

    def may_advance(self, index: Index) -> bool:
        return bool(self.barrier) or self._trust.decides or self._may_apply_provisionally(index, index)

    def _may_apply_provisionally(self, first: Index, last: Index) -> bool:
        if self._trust.awaits_restart:
            self._trust.begin_wait_for_restart()
            return False
        return self._provisional.may_apply(first, last)

    def at_stop(self, index: Index, time: Time) -> None:
        if index == self._trust.replay.stop and not self._trust.decides:
            self._switches.check_replay(index, time)
        elif index == self._trust.replay.stop:
            try:
                self._trust.replay.at_stop(index, time)
            except ReplayDiverged as error:
                self._verification.refute_record(error, self._trust.replay.last_index)
        if index % self._cluster.state_digest_entries == 0:
            self.points.audit(index // self._cluster.state_digest_entries, with_digest=self.digester.is_spare())
        self._plan()

    def may_switch(self, index: Index, switch: CodeSwitch) -> bool:
        return self._switches.may_switch(index, switch)

    def after_switch(self) -> None:
        application, has_decided = self._application, self.barrier == INDEX_MAX
        is_on_disk = application.disk_machine is not None and application.cluster_version >= VERSION_14
        self._trust.expect_restart(
            is_expected=is_on_disk
            and has_decided
            and application.code.has_other_code
            and not self._provisional.is_provisional
        )
        self._plan()

    def after_conversion(self, index: Index) -> None:
        if not self._trust.decides:
            self._provisional.runs_other_code(index, index)

    def before_commands(self, term: Term) -> None:
        if self._application.cluster_version >= VERSION_17:
            self._trust.yielding.commands_begin(term, is_leader=self._core.is_leader and self._core.term == term)

    def before_period(self, before: Time, after: Time) -> None:
        level, sweep = boundary(before, after)
        peers = self.verdicts.comparison.at(self._applier.applied_index).values() if self._verification.is_held else ()
        is_due = self.digester.is_due(level, is_urgent=self.points.is_urgent)
        self.points.audit(sweep, with_digest=is_due or any(each.is_digest for each in peers))

    def after_term(self, term: Term) -> None:
        core, is_starting = self._core, not self._verification.is_live
        is_current = term == core.term > self._found.hard_state.term and core.vote is not None
        self.points.audit(term, with_digest=(is_starting and term == core.term) or self.digester.is_due(0))
        if is_current and is_starting:
            self.caught_up()

    def can_skip(self, error: ApplicationOutdated) -> bool:
        """Whether the node keeps running, and waits for a snapshot that covers the refused entry.

        A node that started empty does not need the old entries, whose code may be gone. Any other
        is suspended, unless it has just started with the code in force, which must fit its log.
        """
        if not isinstance(error, IncompatibleSchema):
            return False
        index, has_peers = self._applier.applied_index + 1, len(self._core.membership.members) > 1
        if not (self._found.last_index or self._verification.is_live):
            self._trust.block()
            if self._repair.wrong_since is None:
                self._verification.refute(error, index)
        elif (
            self._trust.is_enabled
            and has_peers
            and self._application.versioned is not None
            and self._application.cluster_version >= VERSION_14
            and (self._verification.is_live or not self._trust.decides)
        ):
            self._trust.suspend(error)
            self._plan()
        return self._trust.is_blocked

    # -- the peers --------------------------------------------------------------------------------

    def receive(self, message: AuditReport) -> Iterator[Effect]:
        source, report = message.source, message.report
        if not self._trust.is_enabled or source not in self._core.membership.members:
            return
        self._verification.receive(source, report)
        if report.needs_digest:
            self.points.hurry()
        if report.verified_index == 0 or (
            report.code is not None and (report.code.is_changing or report.code.is_switch_due)
        ):
            self.reporter.asking.add(source)
        for point in report.points:
            self.verdicts.compare(source, point)
            if not self._trust.decides:
                self._provisional.compare(source, point, needs_digest=self._trust.has_digest)
        if report.wanted_index:
            self.verdicts.comparison.forget(source)
        self._review()
        yield from self.events()

    @property
    def wanted_index(self) -> Index:
        """The index that the log must reach before a peer can be repaired."""
        return max((report.wanted_index for report in self._verification.reports().values()), default=0)

    def _review(self) -> None:
        if not (self._verification.is_held and self._trust.awaits_adoption):
            self._verification.tick()
        self._plan()

    def events(self) -> Iterator[Effect]:
        if self._repair.events:
            yield Observe(self._repair.take_events(), self._applier.applied_index)

    def tick(
        self, now_ticks: int, snapshot_index: Index, rollout: ReportsCode, *, has_state: bool, fresh_tick: int | None
    ) -> Iterator[Effect]:
        """Advance the digest, audit an idle state, act on timeouts, and send the due reports.

        `fresh_tick` is the tick at which a leader last confirmed that the state was current. Raises
        `ApplicationOutdated` if the node is refuted, and no peer can repair it.
        """
        if not self._trust.is_enabled:
            return
        self._verification.observe_time(now_ticks)
        if self.verdicts.awaits_digests:
            self.points.hurry()
        if has_state:
            self.points.tick(now_ticks, fresh_tick)
        self._review()
        if has_state:
            self.points.record_outcomes()
        self.verdicts.tick(now_ticks)
        yield from self.events()
        yield from self.reporter.send(now_ticks, snapshot_index, rollout, has_state=has_state)
