"""Chooses where to audit the state, exchanges reports with the peers, and acts on the verdicts.

An audit *point* is an index at which every node computes its parts. Points follow from the log:

- the last entry of each period of cluster time (`replog.replica.audit.digester`)
- each multiple of `ClusterConfig.state_digest_entries`
- the first entry of each term
- the applied index while no entries arrive, repeatedly, since memory can change without them
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from msgspec import structs

from replog.cluster_version import VERSION_14
from replog.errors import ApplicationOutdated, IncompatibleSchema, LocalFailure, ReplayDiverged
from replog.replica.apply import Applier, Audit
from replog.replica.audit.comparison import Comparison, Disputes, PartVerdict
from replog.replica.audit.digester import Digester, boundary
from replog.replica.audit.provisional import CodeStanding
from replog.replica.audit.quarantine import StateRepair
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.replay import Replay, code_remedy, recorded
from replog.replica.audit.rules import Phase, may_replace
from replog.replica.audit.trust import StateTrust
from replog.replica.audit.whole_digest import Match
from replog.replica.clock import idle_ticks
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Observe, Send, StateDiverged
from replog.replica.messages import AuditReport, CodeReport, Point, SnapshotChunk, StateReport
from replog.replica.sessions.code import CodeSwitch
from replog.replica.sessions.tally import Tally
from replog.statemachine import Digest
from replog.storage.outcomes import Mark
from replog.storage.replaced import Reason
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, EntryId, Index, NodeId, Term, Time

logger = named_logger("replog")

_IDLE_MS: Final = 2_000
"""The interval between the points of an idle node."""
_POINTS_PER_REPORT: Final = 16


class _IdlePoint(NamedTuple):
    at: Index = -1
    tick: int = 0
    digests: int = 0
    """The number of digests that the idle node has computed at the index `at`."""


class Auditor(Audit):
    def __init__(self, context: ReplicaContext, records: AuditRecords, applier: Applier, repair: StateRepair) -> None:
        """Load the audit's records, so that the replay can be checked against them.

        This also advances the core's commit index to the last entry with a recorded outcome, unless
        the log was salvaged. The node can thus replay that far without a leader.
        """
        node_id, cluster = context.node_id, context.cluster
        self.is_enabled = bool(cluster.state_digest_entries)
        self.is_blocked = False
        """Whether the next entry cannot be applied, and waits for a snapshot that covers it."""
        self.standing = CodeStanding(context, applier, records)
        self.code_report: Callable[[], CodeReport] = CodeReport
        self.is_accepted = False
        """An operator has chosen this node's state, and the cluster has yet to adopt it."""
        self._accepted_at: Index = 0
        self._sent_code = CodeReport()
        self._directory = context.config.directory
        self._node_id = node_id
        self._cluster = cluster
        self._core = context.core
        self._found = context.storage.recovered
        self._records = records
        self._application = application = applier.application
        self._applier = applier
        self._repair = repair
        self._comparison = Comparison()
        self._digester = Digester(application)
        self.disputes = Disputes(cluster.tick_ms)
        self._recent: deque[Point] = deque(maxlen=_POINTS_PER_REPORT)
        self._unsent: deque[Point] = deque(maxlen=_POINTS_PER_REPORT)
        self._asking: set[NodeId] = set()
        """The peers that wait for this node's recent points."""
        self._events: list[StateDiverged] = []
        self._outvoted: tuple[tuple[NodeId, ...], Index] = ((), 0)
        """The outvoted nodes and the index of the last divergence that was reported."""
        self.has_digest = application.is_built_in
        self._sent_tick = -cluster.heartbeat_ticks
        self._quiet: tuple[Index, int] = (-1, 0)
        """The applied index at the last tick, and the tick since which it has been there."""
        self._idle_ticks = idle_ticks(cluster)
        self._idle_point = _IdlePoint()
        self._urgent_until = 0
        """Until this tick, a peer waits for a digest."""
        self._digested_tick = -INDEX_MAX
        self._marked = self._marked_digest = applier.applied_index
        self._loaded_tick, self._loaded_index = -1, applier.applied_index
        """The tick and the index at which the state was last read from a snapshot or checkpoint."""
        if not self.is_enabled:
            if repair.outvoted_index:
                logger.warning("%s: serves a state that was outvoted, because state_digest_entries is 0", node_id)
            # Without reports, the repair could wait forever for peers that are outvoted too.
            repair.cancel()
        self.replay = Replay(application, self._recall(), applier.applied_index)
        stored_index = max(applier.applied_index, self.replay.last_index)
        self.trust = StateTrust(
            node_id, cluster, context.core, repair, records, stored_index, may_change=application.may_change
        )
        self.trust.on_refuted = self._on_refuted
        self.poll_acceptance()
        self._plan()

    def _recall(self) -> list[Mark]:
        core, sessions, applied_index = self._core, self._application.sessions, self._applier.applied_index
        stored = self._records.marks()
        marks = [mark for mark in stored if mark.index >= applied_index and core.holds(EntryId(mark.term, mark.index))]
        for mark in marks[:1]:
            if (mark.index, mark.time) == (applied_index, sessions.time) and sessions.tally.since == applied_index:
                # The state was stored without a tally, so the mark supplies it.
                sessions.tally = Tally.after(applied_index, mark.tally)
        if marks and not self._found.salvaged_upto:
            core.recall_commit(marks[-1].index)
        return marks

    def _plan(self) -> None:
        """Tell the applier where to call this object next."""
        interval, trust = self._cluster.state_digest_entries or INDEX_MAX, self.trust
        self.stop = min(self.replay.stop, (self._applier.applied_index // interval + 1) * interval)
        self.barrier = INDEX_MAX if trust.is_live and not (trust.is_held or trust.error) else self.replay.last_index
        if not self.standing.decides:
            self.barrier = 0

    # -- state ------------------------------------------------------------------------------------

    @property
    def digester(self) -> Digester:
        return self._digester

    @property
    def is_replaying(self) -> bool:
        return self.replay.stop != INDEX_MAX

    @property
    def is_unverified(self) -> bool:
        return self.trust.is_held or self.replay.stop != INDEX_MAX

    @property
    def may_store(self) -> bool:
        """Whether the state may be written to disk.

        A stored state outlives the code that has built it. If a bad release stored the result of
        its replay, the previous release would start from that wrong state.
        """
        is_held = self.trust.is_held and self.trust.may_change
        return (
            not (is_held or self.is_replaying or self.trust.error or self._repair.wrong_since)
            and self.standing.may_store
        )

    @property
    def _needs_digest(self) -> bool:
        is_waiting = self.trust.is_held or self.standing.is_awaited
        return is_waiting and (self.trust.is_live or not self._applier.unapplied_entries)

    @property
    def _is_urgent(self) -> bool:
        return self._needs_digest or self.trust.now_ticks < self._urgent_until

    @property
    def readable_index(self) -> Index:
        """The applied index, or -1 while reads must wait for its verification."""
        if self.barrier == INDEX_MAX:
            return self._applier.applied_index
        is_held = self.is_unverified or self._repair.wrong_since is not None
        if is_held or (self._has_only_results and self.standing.whole_digest.is_opaque is not False):
            return -1
        return min(self._applier.applied_index, self.standing.readable_index)

    @property
    def _has_only_results(self) -> bool:
        """Whether the state is provisional, and has no digest to compare with a peer's.

        Only the commands' results can then verify it. They can miss a difference: changed code may
        store another value and still return the same result.
        """
        return self.standing.is_provisional and not self.has_digest

    @property
    def reads_need_snapshot(self) -> bool:
        """Whether no comparison can make the local state readable.

        A program without working snapshots has nothing better than its results, and relies on them.
        """
        is_opaque = self._has_only_results and bool(self.standing.whole_digest.is_opaque)
        return self.standing.differs or (is_opaque and self._application.has_other_code)

    @property
    def may_announce(self) -> bool:
        """Whether this node, as the leader, may log a cluster version or the members' commands.

        An announcement can keep the previous code from starting, so it waits until the state is
        verified. It also waits until a restarted node is live, because a new leader may not yet
        have applied the commands that will turn out to be late.
        """
        is_known = self.trust.is_live or not self._found.last_index
        return not self.trust.may_change or (
            is_known and not (self.is_unverified or self.standing.is_provisional or self.is_blocked)
        )

    def caught_up(self) -> None:
        """Note that the node has caught up, so the commands that it applies next are not late."""
        if self._repair.wrong_since is None:
            self.trust.is_live = True
            self._review()

    # -- for the applier --------------------------------------------------------------------------

    def may_apply(self, first: Index, last: Index) -> bool:
        if not self.standing.decides:
            return self.standing.may_apply(first, last)
        if self._repair.wrong_since is None and not (self.trust.is_live or self.is_accepted):
            self.trust.applies_late(first, last)
            # A state machine that stores each command itself must wait for the record of that.
            return not (self._application.is_durable and self._records.queued)
        return not (self.trust.is_held and self._core.is_leader)

    def may_advance(self, index: Index) -> bool:
        return self.standing.decides or self.standing.may_apply(index, index)

    def at_stop(self, index: Index, time: Time) -> None:
        if index == self.replay.stop and not self.standing.decides:
            self._replay_with_other_code(index, time)
        elif index == self.replay.stop:
            try:
                self.replay.at_stop(index, time)
            except ReplayDiverged as error:
                self.trust.refuted_index = self.replay.last_index  # a snapshot must cover the whole record
                self.trust.refute(error, self.trust.refuted_index)
        if index % self._cluster.state_digest_entries == 0:
            self._audit(index // self._cluster.state_digest_entries, with_digest=self._digester.is_spare())
        self._plan()

    def _replay_with_other_code(self, index: Index, time: Time) -> None:
        """Check the replay against a mark while this node's code does not decide the outcomes.

        If they differ, the state is noted as contradicted and the node continues. A sole member has
        no peer to take a state from, so it raises `ReplayDiverged`.
        """
        replay, standing = self.replay, self.standing
        if not standing.is_provisional:  # only the way of computing the digest can have changed
            replay.skip_to(index)
            return
        replay.remedy = code_remedy(standing.record.needed_version, self._node_id, self._directory)
        try:
            replay.at_stop(index, time)
        except ReplayDiverged:
            if self._core.membership.members.keys() == {self._node_id}:
                raise
            replay.skip_to(INDEX_MAX)
            standing.contradicted(replay.last_index, f"the replay differs from this node's record at index {index}")

    def may_switch(self, index: Index, switch: CodeSwitch) -> bool:
        standing = self.standing
        is_compared = switch.parts is not None and (standing.is_provisional or switch.is_adopted)
        if not (is_compared and self.is_enabled) or self._repair.diverged_since is not None:
            return True
        self._digester.cancel()
        if (match := standing.match(index, switch)) is None:
            return False
        if switch.is_accepted and index > self._accepted_at and self.is_accepted:
            self.end_acceptance()
        # The leader's state replaces all others, which settles all earlier differences.
        if switch.is_adopted:
            self._comparison, self.disputes = Comparison(), Disputes(self._cluster.tick_ms)
            self._recent.clear()
            self._unsent.clear()
        # The others have continued without this node, which knows other outcomes than theirs.
        is_known_wrong = match is not Match.SAME or standing.record.differs_at >= switch.unverified_from
        is_overruled = is_known_wrong and 0 < switch.unverified_from <= self._decided_index
        if is_overruled and not switch.is_accepted:
            right = tuple(sorted(self._core.membership.all_voters - {self._node_id}))
            part = f"the outcome of the entries from {switch.unverified_from} on, which other code has replayed"
            self._report(PartVerdict(index=index, part=part, right=right, wrong=(self._node_id,), has_majority=True))
        if match is Match.SAME:
            standing.confirmed()
            self.trust.confirmed()
        else:
            standing.is_overruled |= is_overruled or (switch.is_accepted and self.trust.is_live)
            standing.mismatched(index, match)
        return True

    @property
    def _decided_index(self) -> Index:
        """The last entry whose outcome this node may have returned or served."""
        provisional_from = self.standing.record.provisional_from
        return max(self.replay.last_index, provisional_from - 1 if provisional_from else self._applier.applied_index)

    def after_switch(self) -> None:
        self._plan()

    def after_conversion(self, index: Index) -> None:
        if not self.standing.decides:
            self.standing.runs_other_code(index, index)

    def before_period(self, before: Time, after: Time) -> None:
        level, sweep = boundary(before, after)
        peers = self._comparison.at(self._applier.applied_index).values() if self.trust.is_held else ()
        is_due = self._digester.is_due(level, is_urgent=self._is_urgent)
        self._audit(sweep, with_digest=is_due or any(each.is_digest for each in peers))

    def after_term(self, term: Term) -> None:
        core, is_starting = self._core, not self.trust.is_live
        is_current = term == core.term > self._found.hard_state.term and core.vote is not None
        self._audit(term, with_digest=(is_starting and term == core.term) or self._digester.is_due(0))
        if is_current and is_starting:
            self.caught_up()

    def after_turn(self) -> None:
        """Record the outcomes of the applied commands, with a digest if that is cheap.

        Where the code may change, this is called before the results are returned. A replay after a
        crash can then be checked against everything that this node has acknowledged.
        """
        if self._applier.last_command <= self._marked or not self._records.keeps_marks:
            return
        if (
            self.barrier != INDEX_MAX or self._repair.wrong_since or self.replay.stop != INDEX_MAX
        ) and not self._may_record():
            return
        mark, digester = self._new_mark(), self._digester
        if self.has_digest and self.trust.may_change and digester.is_spare() and self._applier.is_at_rest:
            digester.begin(mark.index, mark.index, partial(self._mark, mark, sweep=mark.index))
        # A digest that has finished in its first step has written the mark already.
        if mark.index > self._marked:
            self._marked = mark.index
            self._records.add_mark(mark)

    def can_skip(self, error: ApplicationOutdated) -> bool:
        """Whether the node keeps running, and waits for a snapshot that covers the refused entry.

        A node that started empty does not need the old entries, whose code may be gone. Any other
        is suspended, unless it has just started with the code in force, which must fit its log.
        """
        if not isinstance(error, IncompatibleSchema):
            return False
        index, has_peers = self._applier.applied_index + 1, len(self._core.membership.members) > 1
        if not (self._found.last_index or self.trust.is_live):
            self.is_blocked = True
            if self._repair.wrong_since is None:
                self.trust.refute(error, index)
        elif (
            self.is_enabled
            and has_peers
            and self._application.versioned is not None
            and self._application.cluster_version >= VERSION_14
            and (self.trust.is_live or not self.standing.decides)
        ):
            self.is_blocked, self.standing.suspension = True, f"cannot apply the log entry {index}: {error}"
            text = "%s: keeps voting and forwards its reads, but %s"
            logger.warning(text, self._node_id, self.standing.suspension)
            self._plan()
        return self.is_blocked

    def _on_refuted(self, error: ApplicationOutdated, index: Index) -> None:
        self.replay.skip_to(INDEX_MAX)
        self._digester.cancel()
        self._repair.divergences += isinstance(error, ReplayDiverged)
        self._events.append(StateDiverged(index=index, right=(), wrong=(self._node_id,), cause=str(error)))

    # -- the operator's choice --------------------------------------------------------------------

    def poll_acceptance(self) -> None:
        """Check whether an operator has chosen this node's state with `replog accept`.

        If so, the node trusts its state and discards its marks, which might contradict that state.
        """
        was_accepted, self.is_accepted = self.is_accepted, self._records.is_accepted()
        if self.is_accepted and not was_accepted:
            logger.warning("%s: an operator has accepted this node's state", self._node_id)
            self._accepted_at = self._core.committed_index
            self.replay = Replay(self._application, (), self._applier.applied_index)
            self._records.clear_marks()
            self.trust.confirmed()
            self._plan()

    def end_acceptance(self) -> None:
        self.is_accepted = False
        self._records.end_acceptance()

    @property
    def _awaits_adoption(self) -> bool:
        """Whether an operator's choice is about to settle all differences."""
        return self.is_accepted or any(each.code and each.code.is_accepted for each in self.trust.reports().values())

    # -- snapshots of peers -----------------------------------------------------------------------

    def accepts(self, chunk: SnapshotChunk) -> bool:
        """Whether this node may receive the snapshot that `chunk` belongs to.

        Suppose that this node has acknowledged a command, and its new code fails to replay it. A
        peer that has applied the command late may have the same wrong outcome, so its snapshot must
        not replace this node's record. The same holds while the replay may yet fail.
        """
        is_undecided = self.is_replaying and bool(self._applier.unapplied_entries) and not self._applier.is_stalled
        return may_replace(chunk.late_from, self.replay.last_index if is_undecided else self.trust.refuted_index)

    def reason_to_keep(self, chunk: SnapshotChunk) -> Reason | None:
        """Return why the state that this snapshot replaces must be kept on disk, or None.

        A state is kept if it may be the last one with the outcomes that clients have seen.
        """
        trust = self.trust
        if not self.is_enabled:
            return None
        if self.standing.is_overruled:
            return Reason.DIVERGED
        sender = trust.reports().get(chunk.source, StateReport()).code or CodeReport()
        if (
            self.standing.record.unverified_from != sender.unverified_from
            and 0 < sender.unverified_from <= self._decided_index
        ):
            return Reason.UNCOMPARED
        if self._repair.wrong_since is not None:
            # The others have only replayed the log on an empty disk, or their code cannot change.
            is_first_hand = self._repair.outvoted_index or trust.refuted_index
            return Reason.DIVERGED if is_first_hand and trust.may_change else None
        if chunk.meta.index <= self._applier.applied_index:
            # The snapshot is not ahead of the state, so it replaces only a corrupt file.
            return None
        if not may_replace(chunk.late_from, self._first_hand_upto):
            return Reason.UNCOMPARED
        return None if trust.has_other_majority else Reason.BEHIND

    @property
    def _first_hand_upto(self) -> Index:
        known = max(self._applier.applied_index, self.replay.last_index)
        return self.trust.late_from - 1 if self.trust.phase is Phase.HELD else known

    def before_copy(self, chunk: SnapshotChunk) -> None:
        """The snapshot that ends with `chunk` is about to be installed."""
        trust, late_from = self.trust, chunk.late_from if self.is_enabled else 0
        upto = self._first_hand_upto
        if self._repair.wrong_since is None and not may_replace(late_from, upto):
            text = (
                f"takes the snapshot of {chunk.source}, which has applied entries from {late_from} on after a restart."
                f" This node's outcomes up to entry {upto} could not be compared with it. If the code of those"
                " commands changed in that restart, check their effects."
            )
            # This is a warning and not an alert, since it also happens with unchanged code.
            logger.warning("%s: %s", self._node_id, text)
        trust.before_copy(late_from)

    def restored(self, index: Index) -> None:
        """Another node's snapshot has replaced the state. Call it before `StateRepair.restored`."""
        if self._repair.wrong_since is not None:
            self.replay = Replay(self._application, (), index)
            self._records.clear_marks()
        # This node's earlier points describe the state that was replaced.
        self._comparison.forget(self._node_id)
        self._recent.clear()
        self._unsent.clear()
        self._loaded_tick = self.trust.now_ticks
        self.replay.skip_to(index)
        self._digester.cancel()
        self.is_blocked = False
        self._marked = self._marked_digest = self._loaded_index = index
        self.standing.restored()
        self.trust.restored(index)
        self.trust.is_live |= not self.is_enabled
        self._plan()

    # -- this node's parts ------------------------------------------------------------------------

    def _may_record(self) -> bool:
        return self._records.keeps_marks and self.standing.decides and self.may_store

    def _new_mark(self) -> Mark:
        applier = self._applier
        index = applier.applied_index
        return Mark(index, self._core.term_at(index) or 0, applier.applied_time, applier.sessions.tally.pack())

    def _mark(self, mark: Mark, digest: Digest | None = None, *, sweep: int = 0) -> None:
        if digest is not None and digest.parts and not digest.is_corrupt and mark.index > self._marked_digest:
            self._marked_digest = mark.index
            self._records.add_mark(
                Mark(mark.index, mark.term, mark.time, mark.tally, sweep, recorded(digest.with_strict_parts))
            )
        elif mark.index > self._marked:
            self._records.add_mark(mark)
        self._marked = max(self._marked, mark.index)

    def _audit(self, sweep: int, *, with_digest: bool) -> None:
        """Compute this node's parts at the applied index, and compare them with the peers'."""
        index, tally = self._applier.applied_index, self._applier.sessions.tally
        if not (self.is_enabled and index) or self.is_replaying or self._repair.wrong_since is not None:
            return
        if self.standing.record.differs_at or self.standing.whole_digest.is_busy:
            return
        decides = self.standing.decides
        results = {f"results after {tally.window_since}": tally.window}
        all_results = {f"all results after {tally.since}": tally.total}
        late_from, has_served = self.trust.reported_late_from, self.trust.phase.has_served
        mark = self._new_mark() if self._may_record() else None

        def publish(digest: Digest | None) -> None:
            parts = digest.parts if digest is not None else {}
            if digest is not None:
                self.trust.all_parts = digest.all_parts
                if digest.is_corrupt and self._core.membership.all_voters == {self._node_id}:  # no peer can outvote it
                    raise LocalFailure("stored data has changed in memory; check the machine, and restart the node")
            # A digest still shows a difference after the window of results has moved on. A state
            # machine without digests reports the checksum of all results for that purpose.
            self.has_digest |= bool(parts)
            if mark is not None and self._may_record():
                self._mark(mark, digest, sweep=sweep)
            own = {**results, **({} if self.has_digest else all_results), **parts}
            point = Point(index, own, late_from, digest is not None, self.trust.doubt, has_served)
            if not decides:
                self.standing.compare(self._node_id, point, needs_digest=self.has_digest)
                return
            if self._recent and self._recent[-1].index == index and point.is_digest:
                self._recent.pop()
            self._recent.append(point)
            self._unsent.append(point)
            self._compare(self._node_id, point)

        if with_digest and not self._digester.is_busy:
            self._digested_tick = self.trust.now_ticks
            self._digester.begin(index, sweep, publish)
        else:
            publish(None)

    def _audit_if_idle(self, now_ticks: int) -> None:
        index, tick_ms = self._applier.applied_index, self._cluster.tick_ms
        if self._quiet[0] != index:
            self._quiet = index, now_ticks
        is_urgent, last = self._is_urgent, self._idle_point
        is_quiet = now_ticks - self._quiet[1] >= (1 if is_urgent else self._idle_ticks)
        if not (is_quiet and self._applier.is_at_rest) or self._digester.is_busy or self.is_replaying:
            return
        interval_ms = 1000 * self._digester.interval_seconds(is_urgent=is_urgent)
        is_due = (now_ticks - self._digested_tick) * tick_ms >= interval_ms
        digests = last.digests if last.at == index else 0
        if last.at != index or (is_due and not digests) or (now_ticks - last.tick) * tick_ms >= _IDLE_MS:
            self._idle_point = _IdlePoint(index, now_ticks, digests + is_due)
            self._audit(index + digests, with_digest=is_due)

    # -- the peers --------------------------------------------------------------------------------

    def receive(self, message: AuditReport) -> Iterator[Effect]:
        source, report = message.source, message.report
        if not self.is_enabled or source not in self._core.membership.members:
            return
        self.trust.receive(source, report)
        if report.needs_digest:
            self._urgent_until = self.trust.now_ticks + 3 * self._cluster.heartbeat_ticks
        if report.verified_index == 0 or (
            report.code is not None and (report.code.is_changing or report.code.is_switch_due)
        ):
            self._asking.add(source)
        for point in report.points:
            self._compare(source, point)
            if not self.standing.decides:
                self.standing.compare(source, point, needs_digest=self.has_digest)
        if report.wanted_index:
            self._comparison.forget(source)
        self._review()
        yield from self.events()

    @property
    def wanted_index(self) -> Index:
        """The index that the log must reach before a peer can be repaired."""
        return max((report.wanted_index for report in self.trust.reports().values()), default=0)

    def _compare(self, node: NodeId, point: Point) -> None:
        comparison, trust, voters = self._comparison, self.trust, self._core.membership.all_voters
        if point.index < self.standing.record.since or self._awaits_adoption:
            return
        comparison.add(node, point)
        if self._repair.wrong_since is not None:
            return
        verdicts: list[PartVerdict] = []
        # To end a doubt, the earlier points at this index must agree too.
        checked = comparison.at(point.index).values() if trust.doubt or trust.late_from else (point,)
        if not all(comparison.agree(point.index, each.parts) for each in checked):
            verdicts = self._decide(comparison.differences(point.index, voters))
        if self.disputes:
            for verdict in comparison.verdicts(point.index, point.parts, voters):
                if not verdict.wrong:
                    self.disputes.note(verdict, trust.now_ticks, is_complete=True)
        if trust.late_from or trust.doubt:
            trust.compared(comparison.at(point.index), verdicts)

    def _decide(self, verdicts: list[PartVerdict]) -> list[PartVerdict]:
        """Act on the parts that differ at one index. Returns those that no majority has decided."""
        voters, trust = self._core.membership.all_voters, self.trust
        majority = self._comparison.majority(verdicts, voters)
        if majority is None:
            held = {node for node, each in trust.reports().items() if not each.verified_index}
            held |= {self._node_id} if trust.is_held else set()
            # A voter that has skipped this digest may complete the majority with its next one.
            incomplete = [each for each in verdicts if not voters <= {*each.right, *each.wrong}]
            for each in verdicts:
                if each.has_majority or not each.right or not held.issuperset(each.wrong):  # otherwise they stop
                    is_complete = not incomplete if each.has_majority else each not in incomplete
                    self.disputes.note(replace(each, has_majority=False), trust.now_ticks, is_complete=is_complete)
            return [replace(each, right=()) if each.has_majority else each for each in verdicts]
        for each in verdicts:
            self.disputes.note(each, trust.now_ticks, is_complete=True)
        index, wrong = majority.index, majority.wrong
        # A held node repeats its points, which must not report the same divergence again.
        if wrong != self._outvoted[0] or index > self._outvoted[1]:
            self._outvoted = wrong, index
            self._report(majority)
        for node in wrong:
            self._comparison.forget(node)
        if self._node_id in wrong:
            self._digester.cancel()
            self._records.clear_marks()
            trust.outvoted(index, tuple(node for node in majority.right if node in voters))
        return []

    def _report(self, verdict: PartVerdict) -> None:
        self._repair.divergences += 1
        event = StateDiverged(index=verdict.index, right=verdict.right, wrong=verdict.wrong, part=verdict.part)
        self._events.append(event)

    def _review(self) -> None:
        if not (self.trust.is_held and self._awaits_adoption):
            self.trust.tick()
        self._plan()

    def events(self) -> Iterator[Effect]:
        if self._events:
            events, self._events = self._events, []
            yield Observe(events, self._applier.applied_index)

    def tick(
        self, now_ticks: int, snapshot_index: Index, *, has_state: bool, fresh_tick: int | None
    ) -> Iterator[Effect]:
        """Advance the digest, audit an idle state, act on timeouts, and send the due reports.

        `fresh_tick` is the tick at which a leader last confirmed that the state was current. Raises
        `ApplicationOutdated` if the node is refuted, and no peer can repair it.
        """
        if not self.is_enabled:
            return
        self.trust.now_ticks = now_ticks
        if has_state:
            self._digester.step(is_urgent=self.trust.is_held or self.standing.is_awaited)
            if self.standing.is_awaited and self._has_only_results and self.standing.whole_digest.is_opaque is None:
                self.standing.whole_digest.get()
            # A state that was stored inside a long command already has the effects of its time.
            is_fresh = fresh_tick is not None and fresh_tick > self._loaded_tick
            if is_fresh or self._applier.applied_index != self._loaded_index:
                self._audit_if_idle(now_ticks)
        self._review()
        if has_state:
            self.after_turn()
        if self.disputes and (verdict := self.disputes.tick(now_ticks)) is not None:
            self._report(verdict)
        yield from self.events()
        yield from self._send(now_ticks, snapshot_index, has_state=has_state)

    def _send(self, now_ticks: int, snapshot_index: Index, *, has_state: bool) -> Iterator[Effect]:
        wrong_since, applied_index = self._repair.wrong_since, self._applier.applied_index
        is_waiting = self.is_unverified or wrong_since is not None or self.standing.is_provisional or self.is_blocked
        is_due = now_ticks - self._sent_tick >= self._cluster.heartbeat_ticks
        code, before = self.code_report(), self._sent_code
        self._sent_code = structs.replace(code, applied_index=0)
        is_news = bool(self._unsent) or (self._sent_code != before and bool(code.since))
        if not (
            is_news
            or (is_due and (self._asking or is_waiting or code.is_changing or code.is_switch_due or not code.has_state))
        ):
            return
        members = self._core.membership.nodes
        self._comparison.keep_only(members)
        report = partial(
            StateReport,
            verified_index=applied_index if has_state and not is_waiting else 0,
            late_from=self.trust.reported_late_from,
            needs_digest=self._needs_digest,
            doubt=self.trust.doubt,
            replaying_index=applied_index + 1 if self.is_replaying else 0,
            refuted_index=self.trust.refuted_index,
            wanted_index=self._repair.wanted_index(snapshot_index),
            is_disputed=self.disputes.since is not None,
            code=code,
        )
        # A node that waits for verification repeats its recent points, because a peer that has only
        # just connected has missed them.
        news, recent = report(points=tuple(self._unsent)), report(points=tuple(self._recent))
        repeats = set() if wrong_since is not None else set(members) if is_waiting else self._asking
        # The report carries the applied entry's term, since the current term may not be durable
        # yet.
        term = self._core.term_at(applied_index) or 0
        messages = [
            AuditReport(source=self._node_id, target=node, term=term, report=recent if node in repeats else news)
            for node in members
            if node != self._node_id
        ]
        self._unsent.clear()
        self._asking, self._sent_tick = set(), now_ticks
        if messages:
            yield Send(messages)
