"""`Rollout`: reports this node's code to its peers, and takes its part in a change of code."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from replog.cluster_version import VERSION_9, VERSION_14
from replog.errors import IncompatibleSchema, ReplayDiverged, ReplogError
from replog.replica.application.code_change import DiscardPhase
from replog.replica.audit.mixed.whole_digest import RESULTS_PART
from replog.replica.audit.replay import acceptance_remedy, code_remedy
from replog.replica.audit.trust import Use
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect
from replog.replica.messages import CodeReport
from replog.replica.proposals import Proposals
from replog.replica.rollout import hosts
from replog.replica.rollout.fetching import StateFetcher
from replog.replica.rollout.rules import (
    Adoption,
    ProvisionalRange,
    best_provisional,
    judge,
    unfinished_switch,
    wanted_version,
)
from replog.replica.sessions.code import CodeSwitch, Hosts
from replog.replica.sessions.format import VERSIONS
from replog.replica.state import ReplicatedState
from replog.storage.repairs import RepairKind, name_entries
from replog.text.loggers import named_logger
from replog.types import Index, NodeId, Term

logger = named_logger("replog")

_Reports = Mapping[NodeId, CodeReport]
_FILES_NAMED: Final = 5
_RESTART_MS: Final = 60_000
_POLL_MS: Final = 500
_RECONNECT_MS: Final = 1_000
_SUCCESSOR_MS: Final = 20_000
"""How long writes wait for the new code while no snapshot is on its way. It doubles each time."""
_RETRY_WAITS: Final = 15
"""After such a failure, the old code stays in force for this many times as long."""


class _Postponed(NamedTuple):
    """A code version that this leader could not put in force."""

    version: str = ""
    reason: str = ""
    retry_tick: int = 0
    was_stopping: bool = False


class Rollout:
    def __init__(self, context: ReplicaContext, state: ReplicatedState, proposals: Proposals) -> None:
        self.is_stopping = False
        self.is_draining = False
        """The node is about to stop, and appends nothing, so that it can apply its whole log."""
        self.is_rehearsing = False
        """The leader is trying a migration on a copy of the state. Any thread may read this."""
        self.reader: NodeId | None = None
        """The peer that answers this node's reads, while only that peer's code is in force."""
        self.progress_tick = 0
        """The last tick at which a digest or a transfer of this node's state has advanced."""
        self._node_id = context.node_id
        self._directory = context.config.directory
        self._cluster = context.cluster
        self._core = context.core
        self._journal = context.journal
        self._state = state
        self._application = state.application
        self._applier = state.applier
        self._trust = state.trust
        self._provisional = state.trust.provisional
        self._proposals = proposals
        mark = context.storage.recovered.applied
        self._has_stopped_cleanly = mark is not None and mark.is_final
        self._received: dict[NodeId, tuple[CodeReport, int]] = {}
        self._now_ticks = self._polled_tick = self._applying_tick = 0
        self._recent_index = self._polled_index = state.applier.applied_index
        """The applied index at the last two polls."""
        self._term: Term = 0
        self._waiting_since = 0
        """The tick since which this leader has made no progress towards taking commands."""
        self._switching_at: Index = 0
        self._logged: Index = 0
        """The last switch entry of this term."""
        self._successor_ticks = _SUCCESSOR_MS // context.cluster.tick_ms
        self._postponed = _Postponed()
        self._failed_rehearsal = ""
        self._failed_since: Index = 0
        """The index of the switch after which that rehearsal has failed."""
        self._unconvertible = ""
        """Why this leader can take no command, and no running node can take over."""
        self._previous_version = ""
        """The last code version other than its own that this process has seen in force."""
        self._fetcher = StateFetcher(context, state)
        self._sent_bytes: dict[tuple[Index, NodeId | None], int] = {}
        """The furthest that a transfer has come, by the switch's index and the receiver."""
        self._stale_tick = 0
        """The last tick at which no leader had confirmed this node's state."""
        self._exact_tick = 0
        """The last tick at which the state was not provisional."""
        self._has_rejoined = False
        """Since its start, this node has been up to date with no switch due. See `unfinished`."""
        self._snapshot_due: Index = 0

    # -- reports ----------------------------------------------------------------------------------

    def report(self) -> CodeReport:
        state, trust, record = self._state, self._trust, self._provisional.record
        code = self._application.code.identity
        has_fingerprint = bool(code.parts) and self._application.cluster_version >= VERSION_14
        return CodeReport(
            version=self._application.code.version,
            in_force=record.version,
            since=record.since,
            unverified_from=record.unverified_from,
            applied_index=self._applier.applied_index,
            provisional_from=record.provisional_from,
            differs_at=record.differs_at,
            needs_snapshot=trust.needs_snapshot,
            recorded_index=trust.replay.last_index,
            verified_index=trust.replay.same_digest_index,
            led_term=state.records.led_term,
            has_stopped_cleanly=self._has_stopped_cleanly,
            has_state=state.quarantine.has_usable_state,
            is_unverified=trust.is_unverified,
            is_stopping=self.is_stopping,
            is_accepted=trust.is_accepted,
            switching_at=self._switching_at,
            blocked=state.quarantine.blocked if self._core.is_leader else "",
            is_suspended=bool(self._trust.suspension),
            is_switch_due=self._application.code.is_switch_due,
            failed_rehearsal=self._failed_rehearsal,
            fingerprint=code.version if has_fingerprint else "",
            files=code.parts if has_fingerprint and self._is_mixed else {},
            fingerprints_in_force=tuple(record.hosts.fingerprints.values()),
        )

    @property
    def _is_mixed(self) -> bool:
        return self._application.code.has_other_code or any(each.has_other_code for each, _ in self._received.values())

    def receive(self, node: NodeId, report: CodeReport | None) -> None:
        if report is not None and node in self._core.membership.members:
            self._received[node] = report, self._now_ticks

    def _peers(self) -> dict[NodeId, CodeReport]:
        """This node's own report affects those of its peers only if files differ by host."""
        return self._reports()[1] if self._provisional.record.hosts.files else self._recent_reports()

    def _reports(self) -> tuple[CodeReport, dict[NodeId, CodeReport]]:
        """Return this node's report, and the recent ones of the connected members."""
        reports = self._recent_reports() | {self._node_id: self.report()}
        reports = hosts.with_common_versions(reports, self._provisional.record)
        return reports.pop(self._node_id), reports

    def _recent_reports(self) -> dict[NodeId, CodeReport]:
        verification, members = self._trust.verification, self._core.membership.members
        for node, (report, tick) in list(self._received.items()):
            # A node sends nothing while it restores the snapshot that it needs.
            ticks_max = self._successor_ticks if report.needs_snapshot else verification.patience_ticks
            if self._now_ticks - tick > ticks_max or node not in members or not verification.takes_part(node):
                del self._received[node]
        return {node: report for node, (report, _) in sorted(self._received.items())}

    def _unheard_voters(self, peers: _Reports) -> list[NodeId]:
        """The voters that are connected, and whose first report has yet to arrive."""
        takes_part = self._trust.verification.takes_part
        return [node for node in self._core.membership.all_voters if node not in peers and takes_part(node)]

    def describe(self) -> str:
        """A sentence on the rollout for the status; empty if all known members run one version."""
        own, peers = self._reports()
        if self._state.quarantine.blocked:
            return f"blocked: {self._state.quarantine.blocked}"
        reports = sorted({**peers, self._node_id: own}.items())
        others = [
            f"{node} runs {each.version}, and is suspended"
            if each.is_suspended
            else f"{node} runs {each.version}{', with other outcomes' if each.differs_at else ''}"
            if each.version != own.in_force
            else f"{node} waits for {'a snapshot' if each.needs_snapshot else 'a comparison'}"
            for node, each in reports
            if own.in_force
            and each.version
            and (each.version != own.in_force or each.provisional_from or each.is_suspended)
        ]
        files = {name for each in peers.values() for name in hosts.differing_files(own, each)}
        if others and (names := sorted(files - set(self._provisional.record.hosts.files) or files)):
            more = f" and {len(names) - _FILES_NAMED} more" * (len(names) > _FILES_NAMED)
            others.append(f"they differ in {', '.join(names[:_FILES_NAMED])}{more}")
        if self._is_postponed and any(each.version == self._postponed.version != own.in_force for _, each in reports):
            others.append(self._postponed.reason)
        return "; ".join([f"code version {own.in_force} is in force", *others]) if others else ""

    def unfinished(self) -> str:
        """Say why the next node must not be restarted yet; empty if it may.

        Supervisors restart the next node once this one is ready, and kill it if it stops slowly.
        That node may have the only exact state. So the restart that gives a version its majority
        counts as complete only when the switch is. Later switches do not affect this answer.
        """
        if self._has_rejoined or self._application.cluster_version < VERSION_9:
            return ""
        (own, peers), membership = self._reports(), self._core.membership
        is_patient = self._now_ticks - self._stale_tick < self._trust.verification.patience_ticks
        if own.has_other_code and is_patient and (unheard := self._unheard_voters(peers)):
            return f"waiting for the code version of {', '.join(sorted(unheard))}"
        voters = {node: each for node, each in {**peers, self._node_id: own}.items() if membership.is_voter(node)}
        return unfinished_switch(own, voters, len(membership.all_voters) // 2 + 1)

    @property
    def is_judging_backup(self) -> bool:
        """Other code has replayed a backup on the only member, which must adopt or refuse it."""
        is_alone = len(self._core.membership.members) == 1
        return bool(self._application.start.previous_run.backup_index) and is_alone and self._provisional.is_provisional

    # -- every node -------------------------------------------------------------------------------

    def tick(self, now_ticks: int) -> Iterator[Effect]:
        """Raises `ReplayDiverged` if this is the only voter, and it cannot continue."""
        core, state, provisional = self._core, self._state, self._provisional
        self._now_ticks = now_ticks
        provisional.observe_time(now_ticks)
        if (now_ticks - self._polled_tick) * self._cluster.tick_ms >= _POLL_MS:
            self._poll()
        if self._application.cluster_version < VERSION_9:
            return
        peers = self._peers()
        exact = {node: each for node, each in peers.items() if each.is_exact and each.since >= provisional.record.since}
        provisional.observe_demand(
            has_exact_peer=any(each.decides for each in exact.values()),
            has_waiting_reads=bool(state.reads.highest_index),
        )
        provisional.observe_copies(has_exact_copy=bool(exact), has_unheard_peers=self._awaits_reports(peers))
        self._trust.tick()
        self._choose_reader(exact)
        self._limit_wait_for_restart(peers)
        self._note_progress(peers)
        if state.fresh_tick is None:
            self._stale_tick = now_ticks
        elif not self.unfinished():
            self._has_rejoined = True
        if self._failed_rehearsal and self._trust.decides and self._applier.last_command > provisional.record.since:
            self._failed_rehearsal = ""  # this code has changed the state, so there is no way back
        # A replay passes through older versions, so only the current leader's term counts.
        if (
            self._application.code.has_other_code
            and core.leader
            and core.term_at(self._applier.applied_index) == core.term
        ):
            self._previous_version = provisional.record.version
        self._switching_at, self._unconvertible, blocked = 0, "", ""
        self._proposals.resume()
        if core.is_leader:
            blocked = self._lead(peers)
        elif (leader := peers.get(core.leader or "")) is not None and (
            provisional.is_provisional or self._trust.suspension or self._trust.is_unmigrated
        ):
            blocked = leader.blocked
            is_comparable = state.quarantine.has_usable_state and not provisional.differs
            if is_comparable and leader.switching_at == self._applier.applied_index:
                provisional.digest_for_switch()  # beside the leader's, which halves the pause
        if blocked and not state.quarantine.blocked:
            logger.error("%s: %s", self._node_id, blocked)
        state.quarantine.block(blocked)
        self._fetcher.tick(now_ticks, peers, exact, self._recent_index)
        self._schedule_snapshot_for_restart()
        yield from state.snapshots.cover(self._snapshot_due)

    def _awaits_reports(self, peers: _Reports) -> bool:
        """Whether a report may yet show an exact peer. Only a provisional node asks for one."""
        if not self._provisional.is_provisional:
            self._exact_tick = self._now_ticks
            return True
        is_patient = self._now_ticks - self._exact_tick < self._trust.verification.patience_ticks
        return is_patient and bool(self._unheard_voters(peers))

    def _schedule_snapshot_for_restart(self) -> None:
        """Until the next snapshot, a restart would need `discard` or `replog accept` once more."""
        code, loader = self._application.code, self._application.loader
        if code.discard is DiscardPhase.DELETED and self._trust.allows(Use.STORE):
            code.end_discard()
            self._snapshot_due = self._applier.applied_index
        if loader.has_accepted_mismatch and self._trust.decides and self._trust.allows(Use.STORE):
            loader.end_accepted_mismatch()
            self._snapshot_due = self._applier.applied_index

    def _poll(self) -> None:
        self._polled_tick = self._now_ticks
        self._recent_index, self._polled_index = self._polled_index, self._applier.applied_index
        trust, core = self._trust, self._core
        self._state.auditor.poll_acceptance()
        if trust.is_accepted and trust.is_blocked and trust.suspension:
            logger.warning("%s: its state cannot be accepted, because it %s", self._node_id, trust.suspension)
            trust.end_acceptance()
        can_lead = self._application.cluster_version >= VERSION_9 and core.membership.is_voter(self._node_id)
        if trust.is_accepted and self._state.fresh_tick is not None and not (can_lead and trust.is_enabled):
            text = "%s: the state is accepted here only; to replace others it takes a voter at cluster version 9"
            logger.warning(text, self._node_id)
            trust.end_acceptance()

    def _choose_reader(self, exact: _Reports) -> None:
        readers = [node for node, each in exact.items() if each.decides and not each.is_stopping]
        if self._application.code.is_unmigrated:
            readers = [node for node in readers if not exact[node].is_switch_due]
        if (self._trust.decides and not self._application.code.is_unmigrated) or not readers:
            self.reader = None
        else:
            self.reader = self._core.leader if self._core.leader in readers else readers[0]

    def _limit_wait_for_restart(self, peers: _Reports) -> None:
        """Resume applying once this node's state is needed, or the deployment has not continued."""
        if not (self._trust.awaits_restart and self._trust.suspension):
            self._applying_tick = self._now_ticks
        elif (
            self._state.reads.highest_index
            or self._trust.is_accepted
            or not self._provisional.has_exact_peer
            or any(each.since > self._provisional.record.since for each in peers.values())
            or (self._now_ticks - self._applying_tick) * self._cluster.tick_ms >= _RESTART_MS
        ):
            self._trust.end_wait_for_restart()

    def _note_progress(self, peers: _Reports) -> None:
        """A transfer that fails and starts over advances only once it passes its previous end.

        Transfers to nodes that cannot take over do not count, since their reads can repeat forever.
        """
        snapshots, since = self._state.snapshots, self._provisional.record.since
        has_advanced = self._provisional.whole_digest.is_busy
        for each in snapshots.progress():
            if (
                each.peer is None
                or each.peer not in peers
                or peers[each.peer].version != self._provisional.record.version
            ):
                continue
            if each.phase == "writing":
                has_advanced |= snapshots.last_error is None
            elif each.done_bytes > self._sent_bytes.get((since, each.peer), 0):
                current = {key: size for key, size in self._sent_bytes.items() if key[0] == since}
                has_advanced, self._sent_bytes = True, current | {(since, each.peer): each.done_bytes}
        if has_advanced:
            self.progress_tick = self._now_ticks

    # -- the leader -------------------------------------------------------------------------------

    def _lead(self, peers: _Reports) -> str:
        """Take the next step towards a leader that decides. Returns why an operator must act."""
        core, applied_index = self._core, self._applier.applied_index
        if self._term != core.term:
            self._term, self._logged, self._waiting_since = core.term, 0, self._now_ticks
        if self._trust.decides and not self._application.code.is_switch_due:
            self._waiting_since = self._now_ticks
            if self._application.may_change:
                self._state.records.store_led_term(core.term)
        own, _ = self._reports()
        voters = {node: each for node, each in peers.items() if core.membership.is_voter(node)} | {self._node_id: own}
        accepted = min((node for node, each in voters.items() if each.is_accepted and each.has_state), default=None)
        if self._trust.suspension:
            return self._lead_suspended(voters)
        if applied_index < self._logged:
            self._proposals.pause()
        elif accepted is not None and accepted != self._node_id:
            self._hand_over([accepted])
        elif core.term_at(applied_index) != core.term or not own.has_state or own.is_unverified:
            pass  # the end of the log may change the code in force, or the state awaits a repair
        elif accepted is not None:
            first = own.provisional_from or 1
            self._switch(CodeSwitch(version=own.version, is_adopted=True, is_accepted=True, unverified_from=first))
        elif own.provisional_from:
            return self._lead_provisionally(own, _not_suspended(peers), _not_suspended(voters))
        elif own.version:
            self._lead_exactly(own, peers, voters)
        return self._unconvertible

    def _lead_exactly(self, own: CodeReport, peers: _Reports, voters: _Reports) -> None:
        # Where no switch carries the migrations, the announcer rehearses them.
        machine = self._application.versioned
        if machine is not None and (failed := machine._replog_failed_migrations()) and machine._replog_is_unmigrated():
            self._unconvertible = f"{failed[0]}. {self._way_out()}"
        if not (own.in_force and self._trust.is_enabled):
            if own.in_force != own.version:
                self._switch(CodeSwitch(version=own.version), with_digest=False)
            return
        if (own.is_switch_due or not own.decides) and self._unheard_voters(peers) and not self._has_waited(1):
            return
        membership, record = self._core.membership, self._provisional.record
        if own.decides:
            reports = {**peers, self._node_id: own}
            known = hosts.updated(self._node_id, reports, record, membership)
            if known != record.hosts:
                has_joined = known.fingerprints != record.hosts.fingerprints
                self._switch(CodeSwitch(version=record.version, hosts=known), with_digest=has_joined)
                return
        version = wanted_version(self._node_id, voters, len(membership.all_voters) // 2 + 1, self._recent_index)
        if not own.decides and self._now_ticks - max(self._waiting_since, self.progress_tick) > self._successor_ticks:
            cause = self._state.snapshots.last_error or "see the logs of its nodes"
            self._postpone(own.in_force, f"it has not taken over: {cause}")
            self._successor_ticks *= 2
        if version == self._postponed.version and self._is_postponed:
            version = own.version
        # A node that has restarted with the code in force may have stored a provisional state.
        is_digest_wanted = any(
            each.needs_whole_digest and each.since == own.since and each.applied_index >= self._recent_index
            for each in peers.values()
        )
        if version != own.in_force or is_digest_wanted:
            self._switch(
                CodeSwitch(version=version), with_digest=is_digest_wanted or self._needs_digest(version, peers)
            )
        elif not own.decides:
            self._hand_over(self.successors())
        elif own.is_switch_due:
            self._switch_schema(peers)

    def _switch_schema(self, peers: _Reports) -> None:
        """Hold commands back, and log this code's schema once it is rehearsed at the log's end."""
        application, core = self._application, self._core
        assert application.versioned is not None
        # If `code_version` is unchanged, the nodes with the recorded schema decide to the last.
        since, applied_index = self._provisional.record.since, self._applier.applied_index
        fitting = {
            node: each
            for node, each in peers.items()
            if each.since == since and core.membership.is_voter(node) and each.has_state
            if not (each.is_switch_due or each.is_changing or each.is_stopping)
        }
        self._proposals.pause()
        if current := [node for node, each in fitting.items() if each.decides and each.applied_index >= applied_index]:
            self._hand_over(current)
        if applied_index < core.last_index or current or (fitting and not self._has_waited(2)):
            return
        if self._now_ticks * self._cluster.tick_ms < _RECONNECT_MS and application.wakes_at() is not None:
            return  # the holders of leases must first connect to this new process, to hear of its stall
        self.is_rehearsing = True
        try:
            members, last_command = core.membership.nodes, self._applier.last_command
            payload = application.versioned._replog_schema_switch(self._node_id, members, last_command)
        except IncompatibleSchema as error:
            failure = " ".join(str(error).split()), self._provisional.record.since
            if failure == (self._failed_rehearsal, self._failed_since):  # no smaller switch is left
                self._unconvertible = f"{failure[0]}. Nothing was changed. {self._way_out()}"
                return
            self._failed_rehearsal, self._failed_since = failure
            logger.exception("%s: %s", self._node_id, self._failed_rehearsal)
            application.failures.record("migration", self._failed_rehearsal)
            application.code.review()
            return
        finally:
            self.is_rehearsing = False
        with suppress(ReplogError):  # a transfer of leadership is in progress
            self._logged = self._proposals.announce(VERSIONS + payload).index
            logger.info("%s: puts the schema of its code in force at index %d", self._node_id, self._logged)

    def _way_out(self) -> str:
        """Advise the operator of a cluster whose code cannot convert the state."""
        advice = "Restart the nodes with the previous code, or with the corrected one"
        if self._previous_version:
            advice += f". This release has replaced code version {self._previous_version}"
        return advice

    def _lead_suspended(self, voters: _Reports) -> str:
        able = {node: each for node, each in _not_suspended(voters).items() if each.has_state}
        self._hand_over([node for node, each in able.items() if each.decides] or able)
        if able or not self._has_waited(1):
            return ""
        return (
            f"no running node can continue. Start one with code version {self._provisional.record.version}."
            f" {self._node_id} {self._trust.suspension}"
        )

    def _postpone(self, version: str, reason: str) -> None:
        text = f"code version {version} is postponed, because {reason}"
        logger.error("%s: %s. Continuing with %s", self._node_id, text, self._application.code.version)
        retry_tick = self._now_ticks + _RETRY_WAITS * self._successor_ticks
        self._postponed = _Postponed(version, text, retry_tick, self.is_stopping)

    @property
    def _is_postponed(self) -> bool:
        """A leader that begins to stop tries once more, since it may have the only exact state."""
        return self._now_ticks < self._postponed.retry_tick and self._postponed.was_stopping == self.is_stopping

    def _needs_digest(self, version: str, peers: _Reports) -> bool:
        """No digest can confirm states that are known to differ, so writes need not wait for one.

        That of a custom state machine also shows whether its `snapshot` is a stub.
        """
        successors = [each for each in peers.values() if each.version == version]
        if self._application.is_built_in and successors and all(each.needs_snapshot for each in successors):
            return False
        return len(self._core.membership.members) > 1

    def _lead_provisionally(self, own: CodeReport, peers: _Reports, voters: _Reports) -> str:
        current = {node: each for node, each in peers.items() if each.applied_index >= own.applied_index}
        exact = [node for node, each in current.items() if each.is_exact]
        if successors := self.successors() or exact:
            self._hand_over(successors)
            return ""
        reports = self._trust.verification.reports().items()
        if yielding := [node for node, each in reports if each.is_disputed and each.code and not each.code.has_state]:
            return (
                f"the state of {', '.join(yielding)} is disputed, and no replay with other code may replace it."
                " Start the node that has returned the results, or run `replog accept DATA_DIR` on one node"
            )
        for node, each in peers.items():  # it may still turn out to be exact, or contradict this state
            if each.has_state and (node not in current or each.is_unverified):
                text = f"the change of code waits for {node} to apply its log. If {node} makes no progress, stop it"
                return text if self._now_ticks - self._waiting_since > self._successor_ticks else ""
        if self._unheard_voters(peers) and not self._has_waited(1):
            return ""
        if (best := best_provisional(self._node_id, voters)) != self._node_id:
            self._hand_over([best])
            return ""
        commands, absent = self._provisional_range(), sorted(self._core.membership.all_voters - voters.keys())
        adoption = judge(own, commands, [own, *peers.values()], is_complete=not absent)
        # Nodes can run different versions for weeks, and one failure must not stop them meanwhile.
        if adoption is Adoption.AWAITED and commands.has_agreed and self._has_waited(1):
            adoption = Adoption.UNVERIFIED
        if adoption is Adoption.UNVERIFIED and self._application.code.declined_at >= own.provisional_from:
            adoption = Adoption.AWAITED  # a call may be declined only if it is certain that no node has applied it
        if adoption in (Adoption.CERTAIN, Adoption.UNVERIFIED):
            first = own.provisional_from if adoption is Adoption.UNVERIFIED else 0
            self._switch(CodeSwitch(version=own.version, is_adopted=True, unverified_from=first))
            return ""
        absent = [node for node in absent if node not in self._peers()]  # a suspended node is running
        problem = self._state.backup_refusal() or self._problem(adoption, own, commands, absent, voters)
        if len(self._core.membership.members) == 1:
            raise ReplayDiverged(problem, own.provisional_from, commands.last_command)
        return problem if not absent or self._has_waited(2) else ""

    def _has_waited(self, periods: int) -> bool:
        return self._now_ticks - self._waiting_since >= periods * self._trust.verification.patience_ticks

    def _provisional_range(self) -> ProvisionalRange:
        provisional, first = self._provisional, self._provisional.record.provisional_from
        # A state that was stored while it was provisional has commands from before this process.
        last = provisional.last_command if provisional.last_command >= first else self._applier.applied_index
        term = self._core.term_at(first)
        return ProvisionalRange(
            last_command=last,
            term=term if term == self._core.term_at(last) else None,
            # A record that reaches the restored cluster's own entries shows that it has served.
            is_restored=self._applier.restored_at > max(first, self._trust.replay.last_index),
            is_unconfirmed=provisional.differs and not provisional.was_compared_with_replay,
            has_agreed=provisional.compared_index >= provisional.record.since and not provisional.differs,
        )

    def _problem(
        self, adoption: Adoption, own: CodeReport, commands: ProvisionalRange, absent: list[NodeId], voters: _Reports
    ) -> str:
        entries = name_entries(own.provisional_from, max(own.provisional_from, commands.last_command))
        cause = {
            Adoption.CONTRADICTED: "gives other outcomes",
            Adoption.UNCONFIRMED: "was not confirmed when that code came into force",
            Adoption.AWAITED: "cannot be compared with them",
            Adoption.RESTORED: "cannot be verified against the backup",
        }[adoption]
        needed_version = self._provisional.record.needed_version
        witness = max(voters, key=lambda node: voters[node].recorded_index)
        if self._state.snapshots.stored.index < own.provisional_from:
            remedy = code_remedy(needed_version, self._node_id, self._directory)
        elif witness != self._node_id and voters[witness].recorded_index >= own.provisional_from:
            # No code can replay what this node has stored, but the witness has stored less.
            remedy = code_remedy(needed_version, witness, "DATA_DIR")
        else:
            remedy = acceptance_remedy(self._node_id, self._directory)
        if absent:
            remedy = (
                f"Start {', '.join(absent)}, which may have them; during a restart, just wait. The cluster then"
                f" continues by itself. Only if that is impossible, or this error persists with all nodes up: {remedy}"
            )
        return (
            f"no running node has the outcomes of the log {entries}, and the replay with code version {own.version}"
            f" {cause}. {remedy}"
        )

    def _switch(self, switch: CodeSwitch, *, with_digest: bool = True) -> None:
        """Hold commands back, and log `switch` once the state at the log's end is digested."""
        core, provisional = self._core, self._provisional
        self._proposals.pause()
        self._switching_at = core.last_index
        if self._applier.applied_index < core.last_index:
            return
        if self._application.cluster_version >= VERSION_14 and switch.hosts == Hosts():
            own, peers = self._reports()
            known = hosts.after_switch(switch.version, {**peers, self._node_id: own}, provisional.record)
            switch = replace(switch, hosts=known)
        if with_digest:
            if (parts := provisional.digest_for_switch()) is None:
                return
            error = provisional.whole_digest.snapshot_error
            if error is not None and self._trust.decides and switch.version != provisional.record.version:
                self._postpone(switch.version, f"the state cannot be stored, so no other code can be given it: {error}")
                return
            if error is not None and not switch.is_adopted:
                parts = {}  # a state that cannot be stored either must not pass for this one
            if switch.is_adopted:  # other results alone must not make an exact state look overruled
                parts = {name: each for name, each in parts.items() if name != RESULTS_PART}
                switch = replace(switch, drops_results=self._application.code.is_switch_due)
            switch = replace(switch, tally=self._application.sessions.tally.pack(), parts=parts)
        self._state.quarantine.block("")
        with suppress(ReplogError):  # a transfer of leadership is in progress
            self._logged = self._proposals.announce(switch.encode()).index
            provisional.note_own_switch(core.term, self._logged)
            self._waiting_since = self._now_ticks
            logger.info("%s: puts code version %s in force at index %d", self._node_id, switch.version, self._logged)
            if switch.is_adopted and self._state.snapshots.are_periodic:
                self._snapshot_due = self._logged  # no replay can be relied on to build this state again
            if switch.unverified_from and not switch.is_accepted:
                text = (
                    f"continues with code version {switch.version} after a crash of the previous one. No"
                    f" difference was found, but the outcomes of {name_entries(switch.unverified_from, self._logged)}"
                    " could not all be verified. If those commands have changed, check their effects."
                )
                self._journal.report(RepairKind.STATE_REBUILT, text)

    def successors(self) -> list[NodeId]:
        """The voters that could lead now, because they decide."""
        since, membership = self._provisional.record.since, self._core.membership
        return [
            node
            for node, each in self._peers().items()
            if each.decides and each.since == since and not each.is_stopping and membership.is_voter(node)
        ]

    def best_of(self, nodes: Collection[NodeId]) -> NodeId | None:
        """The successor among those of `nodes` that have replied to this leader."""
        return self._core.successor(
            [each.node for each in self._core.status().peers if each.node in nodes and each.match_index]
        )

    def _hand_over(self, nodes: Collection[NodeId]) -> None:
        if self._trust.decides:
            self._proposals.pause()
        else:
            self._proposals.resume()
        if self._core.status().transfer_target is None and (target := self.best_of(nodes)) is not None:
            with suppress(ReplogError):
                self._core.transfer_leadership(target)

    def objection_to_removal(self, removed: Collection[NodeId]) -> str:
        """Say why these members cannot leave now; empty if they can."""
        reports = {**self._peers(), self._node_id: self.report()}
        staying = [each for node, each in reports.items() if node not in removed]
        exact = [node for node in removed if node in reports and reports[node].is_exact]
        if exact and staying and all(each.needs_snapshot for each in staying):
            return (
                f"only {', '.join(exact)} has the acknowledged outcomes, since the other members run other code;"
                " restart it with their code first, or force the change"
            )
        return ""

    # -- stopping ---------------------------------------------------------------------------------

    def begin_stop(self) -> None:
        self.is_stopping = True

    def drain_unless_leading(self) -> None:
        self.is_draining = not self._core.is_leader

    @property
    def is_needed(self) -> bool:
        """Whether the other voters could continue without this node, but lack its exact state."""
        peers, voters = self._peers(), self._core.membership.all_voters
        staying = [each for node, each in peers.items() if node in voters and each.has_state and not each.is_stopping]
        return (
            self.report().is_exact
            and any(each.provisional_from or each.has_other_code for each in staying)
            and len(staying) + len(self._unheard_voters(peers)) > len(voters) // 2
            and not self.successors()
        )


def _not_suspended(reports: _Reports) -> _Reports:
    return {node: each for node, each in reports.items() if not each.is_suspended}
