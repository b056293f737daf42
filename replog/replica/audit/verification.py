"""Verifies the state that a node has built since its start, with peers that run the same code.

A state is *late* until the table in `rules` trusts it. No further command is late once the node is
*live*: it has seen a term begin, or a leader has confirmed its state.

A state that was copied or outvoted is *in doubt*. It has no vote in comparisons until all voters
agree with it, or a majority that is neither late nor in doubt.

A state that was outvoted, or is *refuted* by the node's own record, is replaced by a peer's
snapshot (`StateRepair`). A refuted node stops if no peer `may_replace` it.

`replog.replica.audit.trust` says what the node may do meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final, Protocol

from replog.config import ClusterConfig
from replog.errors import ApplicationOutdated
from replog.raft.core import RaftCore
from replog.replica.audit.comparison import PartVerdict
from replog.replica.audit.quarantine import StateRepair
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.replay import refusal
from replog.replica.audit.rules import Fact, Phase, TrustAction, decide, may_replace
from replog.replica.messages import Doubt, Point, StateReport
from replog.types import Index, NodeId

_PATIENCE_MS_MIN: Final = 3_000


class _Sweep:
    """Adds up the samples on which nodes agree, until they cover the state as it was at first."""

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self.pending: set[str] | None = None

    def restart(self) -> None:
        self.pending = None

    def covers(
        self,
        all_parts: Callable[[], Iterable[str]] | None,
        points: Mapping[NodeId, Point],
        agreeing: Collection[NodeId] | None,
        verdicts: Sequence[PartVerdict],
    ) -> bool:
        """Add a comparison, and return whether the nodes have now agreed on every part.

        `agreeing` is None if too few nodes agree. Any difference restarts the sweep.
        """
        if verdicts:
            self.pending = None
        if agreeing is None or all_parts is None:
            return agreeing is not None
        if self.pending is None:
            self.pending = set(all_parts())
        own = points[self._node_id].parts
        self.pending.difference_update(part for part in own if all(part in points[node].parts for node in agreeing))
        return self.pending.isdisjoint(all_parts())  # the others no longer exist


class Auditees(Protocol):
    """What the verification needs of `replog.replica.capabilities.Capabilities`."""

    def takes_part_in_audits(self, node: NodeId) -> bool | None: ...


class PeerVerification:
    def __init__(
        self,
        node_id: NodeId,
        cluster: ClusterConfig,
        core: RaftCore,
        repair: StateRepair,
        records: AuditRecords,
        peers: Auditees,
        stored_index: Index,
        *,
        may_change: bool,
        on_refuted: Callable[[ApplicationOutdated, Index], None],
    ) -> None:
        """Resume the phase that was recorded before the restart.

        The state up to `stored_index` is stored or has recorded outcomes. `may_change` is true if
        the commands' code is the application's, and is not fixed by the cluster version.
        """
        self.is_live = not cluster.state_digest_entries
        self.error: ApplicationOutdated | None = None
        """The error that describes how the replay has contradicted the record, if it has."""
        self.refuted_index: Index = 0
        """The last index of the record that this node's code cannot reproduce, or 0."""
        self._on_refuted = on_refuted
        self.may_change = may_change
        self.takes_part = peers.takes_part_in_audits
        """Tells whether a peer sends state reports, or returns None if it is not connected."""
        self.now_ticks = 0
        self.patience_ticks = max(_PATIENCE_MS_MIN // cluster.tick_ms, 2 * cluster.election_timeout_ticks_max)
        self._node_id = node_id
        self._core = core
        self._repair = repair
        self._records = records
        self.late_from, self.is_copy = records.standing()
        """`late_from` is the index of the first late command. It is 0 exactly in `Phase.TRUSTED`.
        """
        self.is_witnessed = False
        """The last copy was taken while `has_other_majority` held. A restart forgets that."""
        self.phase = Phase.RELEASED if self.late_from else Phase.TRUSTED
        self.is_held = False
        """A cache of `phase.is_held`."""
        self._late_upto = self.late_from
        self._snapshot_late_from = self.late_from
        """The value of `late_from` for the snapshot that is restored next."""
        self._has_own_state = bool(stored_index)
        self.all_parts: Callable[[], Iterable[str]] | None = None
        """Returns the names of all parts of the state, as of this node's last `Digest`."""
        self._doubt_sweep, self._late_sweep = _Sweep(node_id), _Sweep(node_id)
        self._reports: dict[NodeId, tuple[StateReport, int]] = {}
        self._against: PartVerdict | None = None
        """The verdict against this node that makes `Fact.CONTRADICTED` true."""
        self._deadline = 0
        if self.late_from > stored_index:
            self._enter(Phase.TRUSTED, 0)

    # -- state ------------------------------------------------------------------------------------

    @property
    def doubt(self) -> Doubt:
        return Doubt.OUTVOTED if self._repair.outvoted_index else Doubt.COPY if self.is_copy else Doubt.NONE

    @property
    def reported_late_from(self) -> Index:
        """The value of `late_from` that this node reports to its peers and stores.

        It is 0 where the cluster version fixes the code, since a late state is then as good as any.
        """
        return self.late_from if self.may_change else 0

    @property
    def has_other_majority(self) -> bool:
        """Whether a majority of the voters is connected besides this node.

        A copy counts only if such a majority was there when it was taken. Confirming a large one
        takes minutes, in which the next node of a rolling restart may already need a snapshot.
        """
        voters, reports = self._core.membership.all_voters, self.reports()
        others = [node for node in voters - {self._node_id} if self.takes_part(node) is not None]
        found = [reports.get(node, StateReport()) for node in others]
        return (
            sum(not each.doubt or (each.doubt is Doubt.COPY and each.is_witnessed) for each in found) > len(voters) // 2
        )

    def _enter(self, phase: Phase, late_from: Index) -> None:
        before = self.reported_late_from
        self.phase = phase if late_from else Phase.TRUSTED
        self.late_from, self.is_held, self._against = late_from, self.phase.is_held, None
        if not late_from:
            self._late_sweep.restart()
        if self.reported_late_from != before:  # even a held node may have to write a checkpoint
            self._store(syncs=bool(late_from))

    def _store(self, *, syncs: bool) -> None:
        self._records.store_standing(self.reported_late_from, is_copy=self.is_copy, syncs=syncs)

    def _wait(self) -> None:
        self._deadline = self.now_ticks + self.patience_ticks

    # -- events -----------------------------------------------------------------------------------

    def observe_time(self, now_ticks: int) -> None:
        self.now_ticks = now_ticks

    def become_live(self) -> None:
        """The node has caught up, so the commands that it applies next are not late."""
        self.is_live = True

    def digested(self, all_parts: Callable[[], Iterable[str]] | None) -> None:
        self.all_parts = all_parts

    def note_witnesses(self) -> None:
        """A copy is about to be taken; see `has_other_majority`."""
        self.is_witnessed = self.has_other_majority

    def receive(self, node: NodeId, report: StateReport) -> None:
        replayed = self._reports[node][0].replaying_index if node in self._reports else 0
        if self.may_change and report.replaying_index > replayed and self._core.membership.is_voter(node):
            self._wait()
        self._reports[node] = report, self.now_ticks

    def reports(self) -> dict[NodeId, StateReport]:
        """Return the last report of each member, and drop those that are no longer recent."""
        members, since = self._core.membership.members, self.now_ticks - self.patience_ticks
        self._reports = {node: each for node, each in self._reports.items() if node in members and each[1] >= since}
        return {node: report for node, (report, _) in sorted(self._reports.items())}

    def applies_late(self, first: Index, last: Index) -> None:
        if not self.is_held:
            self._enter(Phase.HELD_AGAIN if self.late_from else Phase.HELD, self.late_from or first)
        self._late_upto = last
        self._wait()

    def refute(self, error: ApplicationOutdated, index: Index) -> None:
        """This code cannot reproduce the state at `index`. Raises `error` if no peer exists."""
        self.error = error
        self._enter(Phase.RELEASED, self.late_from)  # the quarantine takes over
        if self._core.membership.all_voters <= {self._node_id}:
            raise error
        self._repair.diverged(index, ())
        self._wait()
        self._on_refuted(error, index)

    def refute_record(self, error: ApplicationOutdated, last_index: Index) -> None:
        """As `refute`, for the node's own record. A snapshot must cover all of it."""
        self.refuted_index = last_index
        self.refute(error, last_index)

    def confirmed(self) -> None:
        """The log or an operator has declared this state to be the right one."""
        self.error, self.refuted_index = None, 0
        self._enter(Phase.TRUSTED, 0)
        self._repair.acquit()

    def outvoted(self, index: Index, right: tuple[NodeId, ...]) -> None:
        self._enter(Phase.RELEASED, self.late_from)
        self._doubt_sweep.restart()
        self._repair.outvoted(index, right)

    def before_copy(self, late_from: Index) -> None:
        """A peer's snapshot, which is `late_from` an index or 0, is about to be installed.

        A crash may leave either state, so the stored standing is the worse of the two.
        """
        self._snapshot_late_from, self.is_copy = late_from, True
        self._doubt_sweep.restart()
        if late_from:
            self._enter(
                Phase.HELD_AGAIN if self.is_held else Phase.RELEASED, min(late_from, self.late_from or late_from)
            )
        self._store(syncs=True)

    def restored(self, index: Index) -> None:
        """Note that the snapshot announced by `before_copy` has replaced the state."""
        self.is_live &= self._repair.diverged_since is None
        self.error, self.refuted_index, self._has_own_state = None, 0, False
        self._late_upto = index
        self._late_sweep.restart()
        self._enter(Phase.RELEASED, self._snapshot_late_from if self._snapshot_late_from <= index else 0)
        self.before_copy(self.late_from)

    def compared(self, points: Mapping[NodeId, Point], verdicts: Sequence[PartVerdict]) -> None:
        """Act on the points at one index, and its undecided parts. Raises `ReplayDiverged`."""
        own = points.get(self._node_id)
        if own is None or self._repair.wrong_since:
            return
        if self.doubt:
            self._confirm(points, verdicts)
        if 0 < self.late_from <= own.index:
            self._act(self._weigh(points, verdicts))

    def tick(self) -> None:
        """Raises `ApplicationOutdated` if the node cannot continue, and no peer can repair it."""
        if self._repair.diverged_since:
            self._choose_donors(self._repair.diverged_since, self.reports())
        elif self.is_held:
            awaited = self._awaited(self.reports())
            is_final = not awaited or self.now_ticks >= self._deadline
            self._act({Fact.FINAL: is_final, Fact.SILENT: bool(awaited) and self.may_change})

    # -- decisions --------------------------------------------------------------------------------

    def _act(self, found: Mapping[Fact, bool]) -> None:
        facts = {
            Fact.CONTRADICTED: self._against is not None,
            Fact.PEER_REFUTED: bool(self._refuted_peers(self.reports())),
            Fact.OWN_STATE: self._has_own_state,
            **found,
        }
        match decide(Fact(sum(fact.value for fact, holds in facts.items() if holds))):
            case TrustAction.TRUST:
                self._enter(Phase.TRUSTED, 0)
            case TrustAction.RELEASE:
                self._enter(Phase.RELEASED, self.late_from)
            case TrustAction.COPY:
                self.refute(*self._refusal())
            case TrustAction.STOP:
                raise self._refusal()[0]
            case TrustAction.WAIT:
                pass

    def _confirm(self, points: Mapping[NodeId, Point], verdicts: Sequence[PartVerdict]) -> None:
        """Give a copied or outvoted state its vote back, once enough voters have agreed with it."""
        wrong, voters = {node for each in verdicts for node in each.wrong}, self._core.membership.all_voters
        agreeing = {node for node, each in points.items() if each.is_digest} - wrong
        originals = [node for node in voters & agreeing if not (points[node].doubt or points[node].late_from)]
        has_majority = len(originals) > len(voters) // 2
        is_enough = self._node_id in agreeing and (voters <= agreeing or has_majority)
        if self._doubt_sweep.covers(self.all_parts, points, voters & agreeing if is_enough else None, verdicts):
            self.is_copy = False
            self._store(syncs=False)
            self._repair.acquit()
            if has_majority:
                self._records.copy_confirmed()

    def _weigh(self, points: Mapping[NodeId, Point], verdicts: Sequence[PartVerdict]) -> dict[Fact, bool]:
        own, reports = points[self._node_id], self.reports()
        awaited = self._awaited(reports)
        against = next((each for each in verdicts if each.right and self._node_id in each.wrong), None)
        if against is not None and self.is_held and not any(each.is_disputed for each in reports.values()):
            is_final = awaited <= points.keys()
            self._against = against if is_final else self._against or against
            return {Fact.FINAL: is_final}
        if self._against is not None and self._against.index == own.index:
            self._against = None  # further voters have changed the verdict
        if own.index < self._late_upto or not own.is_digest or self._against is not None:
            return {}
        voters = self._core.membership.all_voters
        peers = {node: each for node, each in points.items() if each.is_digest and each is not own and node in voters}
        agreeing = {node for node in peers if not any(node in each.wrong for each in verdicts)}
        is_right = not any(self._node_id in each.wrong for each in verdicts)
        is_complete = awaited <= peers.keys() and not self._refuted_peers(reports)
        first_hand = [peers[node] for node in agreeing if is_right and not peers[node].late_from]
        is_agreed = any(not each.doubt for each in first_hand) or (is_right and is_complete and agreeing == {*peers})
        # For an ordinary catch-up one sample must do, or a large state would nearly always be late.
        if self.phase.has_served:
            is_agreed = self._late_sweep.covers(self.all_parts, points, agreeing if is_agreed else None, verdicts)
        return {Fact.AGREED: is_agreed, Fact.COMPARED: is_complete or bool(first_hand)}

    def _refusal(self) -> tuple[ApplicationOutdated, Index]:
        """The error of a node that is contradicted or whose peer is refuted, and its index."""
        if (verdict := self._against) is not None:
            peers = ", ".join(verdict.right)
            difference = f"{verdict.part!r:.200} differs from that of {peers}, unless the state of {peers} is corrupt"
            return refusal(self.late_from, verdict.index, difference), verdict.index
        node, index = min(self._refuted_peers(self.reports()).items())
        reason = f"only {node} has a record of it, and {node} cannot reproduce its own state"
        return refusal(self.late_from, index, reason, is_certain=False), index

    def _choose_donors(self, index: Index, reports: Mapping[NodeId, StateReport]) -> None:
        outvoted = {node for node, each in reports.items() if each.doubt is Doubt.OUTVOTED}
        if self.error is not None:
            verified = (node for node, each in reports.items() if each.verified_index >= index and node not in outvoted)
            donors = tuple(node for node in verified if may_replace(reports[node].late_from, self.refuted_index))
            if donors:
                self._wait()
            elif self.now_ticks >= self._deadline:
                raise self.error
        else:
            voters = self._core.membership.all_voters - {self._node_id}
            if outvoted >= voters:  # each at another index, so none is known to be better
                self._repair.cancel()
                return
            provisional = {node for node, each in reports.items() if each.code and each.code.provisional_from}
            voters -= provisional
            healthy = sorted(node for node in voters - outvoted if not reports.get(node, StateReport()).wanted_index)
            donors = tuple(node for node in self._repair.donors if node in healthy) or tuple(healthy)
        self._repair.diverged(index, donors)

    def _refuted_peers(self, reports: Mapping[NodeId, StateReport]) -> dict[NodeId, Index]:
        """The peers that have applied late commands of this node first, and cannot repeat that."""
        found = {node: each.refuted_index for node, each in reports.items() if each.refuted_index >= self.late_from}
        return found if self.may_change else {}

    def _awaited(self, reports: Mapping[NodeId, StateReport]) -> set[NodeId]:
        return {node for node in self._core.membership.all_voters if self._is_awaited(node, reports.get(node))}

    def _is_awaited(self, node: NodeId, report: StateReport | None) -> bool:
        if node == self._node_id:
            return False
        if report is not None and report.code is not None and report.code.is_changing:
            return False
        if report is not None:
            return not report.wanted_index and (self.may_change or not report.replaying_index)
        takes_part = self.takes_part(node)
        return self.may_change if takes_part is None else takes_part
