"""Compares the points of nodes that run the code in force, and acts on their differences."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain

from replog.cluster_version import VERSION_17
from replog.replica.audit.comparison import Comparison, Disputes, PartVerdict, is_of_changes
from replog.replica.audit.digester import Digester
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.trust import StateTrust
from replog.replica.context import ReplicaContext
from replog.replica.effects import StateDiverged
from replog.replica.messages import Point
from replog.types import INDEX_MAX, Index, NodeId


class Verdicts:
    def __init__(self, context: ReplicaContext, records: AuditRecords, trust: StateTrust, digester: Digester) -> None:
        self.comparison = Comparison()
        self.disputes = Disputes(context.cluster.tick_ms)
        self._node_id = context.node_id
        self._cluster = context.cluster
        self._core = context.core
        self._records = records
        self._trust = trust
        self._verification = trust.verification
        self._provisional = trust.provisional
        self._repair = trust.repair
        self._yielding = trust.yielding
        self._digester = digester
        self._outvoted: tuple[tuple[NodeId, ...], Index] = ((), 0)
        """The outvoted nodes and the index of the last divergence that was reported."""
        self._digested: Index = 0
        """Digests have taken over the disputes about the changes of commands up to this index."""

    def reset(self) -> None:
        self.comparison, self.disputes = Comparison(), Disputes(self._cluster.tick_ms)
        self._digested = 0

    def tick(self, now_ticks: int) -> None:
        if self.disputes and (verdict := self.disputes.tick(now_ticks)) is not None:
            self.report(replace(verdict, part=self.disputes.cause or verdict.part))
            self._stand_by(verdict, now_ticks)
        if self._yielding or self._yielding.since:
            if self._core.membership.all_voters == {self._node_id}:  # an operator has recovered it
                self._yielding.settled(INDEX_MAX)
            self._yielding.tick(now_ticks)
            reports, is_voter = self._verification.reports(), self._core.membership.is_voter
            self._yielding.note_serving(
                [node for node, each in reports.items() if is_voter(node) and each.code and each.code.has_state]
            )

    def compare(self, node: NodeId, point: Point) -> None:
        comparison, verification, voters = self.comparison, self._verification, self._core.membership.all_voters
        if point.index < self._provisional.record.since or self._trust.awaits_adoption:
            return
        comparison.add(node, point)
        if self._repair.wrong_since is not None:
            return
        verdicts: list[PartVerdict] = []
        # To end a doubt, the earlier points at this index must agree too.
        checked = comparison.at(point.index).values() if verification.doubt or verification.late_from else (point,)
        if not all(comparison.agree(point.index, each.parts) for each in checked):
            found = comparison.differences(point.index, voters)
            # Nodes repeat their recent points, which must not reopen what digests have settled.
            verdicts = self._decide([it for it in found if it.index > self._digested or not is_of_changes(it.part)])
        if self.disputes or self._yielding:
            for verdict in comparison.verdicts(point.index, point.parts, voters):
                if not verdict.wrong:
                    self.disputes.note(verdict, verification.now_ticks, is_complete=True)
                    self._take_side(verdict)
            if self._yielding and node == self._node_id and point.is_digest:
                more = verification.all_parts() if verification.all_parts is not None else ()
                self._yielding.keep_only(chain(point.parts, more), point.index)
            self._hand_over_changes(point.index)
        if verification.late_from or verification.doubt:
            verification.compared(comparison.at(point.index), verdicts)

    def _hand_over_changes(self, index: Index) -> None:
        """End a dispute about a command's changes once digests show whether the states differ.

        Equal changes in a later window say nothing about that. The parts of the digests carry on
        the dispute, if there still is one.
        """
        points, verification = self.comparison.at(index), self._verification
        voters = self._core.membership.all_voters
        present = {node for node in voters if verification.takes_part(node) is not None} | {self._node_id}
        has_quorum = len(present & voters) > len(voters) // 2
        if has_quorum and all(node in points and points[node].is_digest for node in present):
            if (found := self.disputes.unreported_changes(index)) is not None:
                nodes = tuple(sorted({*found.right, *found.wrong}))
                event = StateDiverged(index=found.index, right=(), wrong=nodes, part=found.part, is_settled=True)
                self._repair.report(event, is_counted=False)
            self._end_changes(index)

    def _end_changes(self, index: Index) -> None:
        self._digested = max(self._digested, index)
        self.disputes.end_changes(index)
        self._yielding.end_changes(index)

    @property
    def awaits_digests(self) -> bool:
        """Whether a command has differed, and no digests have shown yet whether the states do."""
        return self.disputes.concerns_changes or self._yielding.concerns_changes

    def _have_digests(self, verdict: PartVerdict) -> bool:
        """Whether a majority of the voters is right in `verdict`, and has digests there."""
        points, voters = self.comparison.at(verdict.index), self._core.membership.all_voters
        return sum(points[node].is_digest for node in verdict.right if node in voters) > len(voters) // 2

    def _majority(self, verdicts: list[PartVerdict]) -> PartVerdict | None:
        """The verdict that justifies a repair; see `Comparison.majority`.

        Two followers that differ from each other may still agree on a later command. That must not
        cost the leader the only state that has the results which it has returned.
        """
        majority = self.comparison.majority(verdicts, self._core.membership.all_voters)
        if majority is not None and not self._have_digests(majority) and self.disputes.has_other_than(verdicts):
            return None
        return majority

    def _decide(self, verdicts: list[PartVerdict]) -> list[PartVerdict]:
        """Act on the parts that differ at one index. Returns those that no majority has decided."""
        voters, verification = self._core.membership.all_voters, self._verification
        majority = self._majority(verdicts)
        if majority is None:
            held = {node for node, each in verification.reports().items() if not each.verified_index}
            held |= {self._node_id} if verification.is_held else set()
            # A voter that has skipped this digest may complete the majority with its next one.
            incomplete = [each for each in verdicts if not voters <= {*each.right, *each.wrong}]
            for each in verdicts:
                if each.has_majority or not each.right or not held.issuperset(each.wrong):  # otherwise they stop
                    is_complete = not incomplete if each.has_majority else each not in incomplete
                    self.disputes.note(
                        replace(each, has_majority=False), verification.now_ticks, is_complete=is_complete
                    )
                    self._take_side(each)
            return [replace(each, right=()) if each.has_majority else each for each in verdicts]
        for each in verdicts:
            self.disputes.note(each, verification.now_ticks, is_complete=True)
            if self._node_id in majority.right:
                self._yielding.agrees(each.part, each.index)
        index, wrong = majority.index, majority.wrong
        if self._have_digests(majority):  # the outvoted nodes send no more until they are repaired
            self.disputes.end_changes(index)
            if self._node_id in majority.right:
                self._end_changes(index)
        # A held node repeats its points, which must not report the same divergence again.
        if wrong != self._outvoted[0] or index > self._outvoted[1]:
            self._outvoted = wrong, index
            self.report(majority)
        for node in wrong:
            self.comparison.forget(node)
        if self._node_id in wrong:
            self._digester.cancel()
            self._records.clear_marks()
            verification.outvoted(index, tuple(node for node in majority.right if node in voters))
        return []

    def _take_side(self, verdict: PartVerdict) -> None:
        """Yield, or stop yielding, for a part that is disputed or on which all nodes agree."""
        part, nodes = verdict.part, {*verdict.right, *verdict.wrong}
        if self._node_id not in nodes or self._trust.application.cluster_version < VERSION_17:
            return
        points, yielding = self.comparison.at(verdict.index), self._yielding
        deciders = {node for node in nodes if points[node].is_decider}
        allies = {node for node in deciders if points[node].parts[part] == points[self._node_id].parts[part]}
        missing = self._core.membership.all_voters - nodes
        is_complete = all(self._verification.takes_part(node) is None for node in missing)
        if not verdict.wrong and verdict.has_majority and (is_complete or is_of_changes(part)):
            yielding.agrees(part, verdict.index)
            if not is_of_changes(part):  # the nodes may still differ in other commands
                yielding.undisputed(part)
        elif allies - {self._node_id}:
            yielding.agrees(part, verdict.index)
            if verdict.wrong:
                yielding.sides_with_decider(part)
        elif verdict.wrong and not allies and (deciders or not yielding.is_backed(part)):
            yielding.differs(part, verdict.index, self._verification.now_ticks, is_complete=is_complete)

    def _stand_by(self, dispute: PartVerdict, now_ticks: int) -> None:
        """Yield in a dispute between other nodes, until this node's own digest takes a side."""
        yielding = self._yielding
        has_side = self._node_id in dispute.wrong or yielding.is_decider or yielding.is_backed(dispute.part)
        if not has_side and self._trust.application.cluster_version >= VERSION_17:
            yielding.differs(dispute.part, dispute.index, now_ticks, is_complete=True)

    def report(self, verdict: PartVerdict) -> None:
        event = StateDiverged(index=verdict.index, right=verdict.right, wrong=verdict.wrong, part=verdict.part)
        self._repair.report(event)
