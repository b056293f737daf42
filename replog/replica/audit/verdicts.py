"""Compares the points of nodes that run the code in force, and acts on their differences."""

from __future__ import annotations

from dataclasses import replace

from replog.replica.audit.comparison import Comparison, Disputes, PartVerdict
from replog.replica.audit.digester import Digester
from replog.replica.audit.records import AuditRecords
from replog.replica.audit.trust import StateTrust
from replog.replica.context import ReplicaContext
from replog.replica.effects import StateDiverged
from replog.replica.messages import Point
from replog.types import Index, NodeId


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
        self._digester = digester
        self._outvoted: tuple[tuple[NodeId, ...], Index] = ((), 0)
        """The outvoted nodes and the index of the last divergence that was reported."""

    def reset(self) -> None:
        self.comparison, self.disputes = Comparison(), Disputes(self._cluster.tick_ms)

    def tick(self, now_ticks: int) -> None:
        if self.disputes and (verdict := self.disputes.tick(now_ticks)) is not None:
            self.report(verdict)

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
            verdicts = self._decide(comparison.differences(point.index, voters))
        if self.disputes:
            for verdict in comparison.verdicts(point.index, point.parts, voters):
                if not verdict.wrong:
                    self.disputes.note(verdict, verification.now_ticks, is_complete=True)
        if verification.late_from or verification.doubt:
            verification.compared(comparison.at(point.index), verdicts)

    def _decide(self, verdicts: list[PartVerdict]) -> list[PartVerdict]:
        """Act on the parts that differ at one index. Returns those that no majority has decided."""
        voters, verification = self._core.membership.all_voters, self._verification
        majority = self.comparison.majority(verdicts, voters)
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
            return [replace(each, right=()) if each.has_majority else each for each in verdicts]
        for each in verdicts:
            self.disputes.note(each, verification.now_ticks, is_complete=True)
        index, wrong = majority.index, majority.wrong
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

    def report(self, verdict: PartVerdict) -> None:
        event = StateDiverged(index=verdict.index, right=verdict.right, wrong=verdict.wrong, part=verdict.part)
        self._repair.report(event)
