"""Bars learners from promotion while they are unhealthy, or run another state machine.

A handshake has the name of the peer's state machine. That proves a difference only for the built-in
ones, since a deployment may rename an application's class. So a learner whose name no voter shares
is on probation: it must apply the log, and then go without a failed restore or a differing outcome
for `PROBATION_TIMEOUTS`. With a voter's name, differing outcomes are just a change of code.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from replog.replica.context import ReplicaContext
from replog.replica.messages import CodeReport
from replog.types import Index, NodeId

PROBATION_TIMEOUTS: Final = 2
"""In maximum election timeouts. A report of bad health counts for half as long."""


@dataclass(slots=True)
class _Peer:
    """What is known of one process of a peer."""

    machine: str = ""
    other_kind: str = ""
    is_alike: bool = True
    """The name of the peer's state machine matches that of this node's."""
    differs: bool = False
    target_index: Index = 0
    """The commit index when its probation began."""
    passed_ticks: int = 0
    applied_index: Index | None = None
    """As of its latest report."""
    complaint: str = ""
    complaint_ticks: int = 0
    """For how much longer `complaint` counts. A node repeats it with every heartbeat."""


class Fitness:
    """Every node keeps track, so that a new leader promotes no learner that the last one barred."""

    def __init__(self, context: ReplicaContext, is_connected: Callable[[NodeId], bool]) -> None:
        self._core = context.core
        self._is_connected = is_connected
        self._timeout_ticks = context.cluster.election_timeout_ticks_max
        self._peers: dict[NodeId, _Peer] = {}

    def connected(self, node: NodeId, machine: str, *, other_kind: str, is_alike: bool) -> None:
        """`other_kind` describes the difference if the name `machine` proves one."""
        self._peers[node] = _Peer(machine, other_kind, is_alike)
        self._core.bar_from_promotion(node, self.objection(node))

    def reported(self, node: NodeId, report: CodeReport | None) -> None:
        if report is None or (peer := self._peers.get(node)) is None:
            return
        peer.applied_index = report.applied_index
        peer.differs |= bool(report.differs_at)
        if not report.has_state:
            peer.passed_ticks = 0
            self.complained(node, "has no usable state")

    def complained(self, node: NodeId, complaint: str) -> None:
        if (peer := self._peers.get(node)) is not None:
            peer.complaint, peer.complaint_ticks = complaint, self._timeout_ticks
            self._core.bar_from_promotion(node, self.objection(node))

    def objection(self, node: NodeId) -> str:
        """Why `node` must not become a voter now, as a phrase that follows its id; else empty."""
        peer = self._peers.get(node) or _Peer()
        if peer.other_kind or peer.complaint_ticks:
            return peer.other_kind or peer.complaint
        if not self._is_unknown(peer):
            return ""
        if peer.differs:
            return f"runs {peer.machine[:200]}, which no voter does, and its outcomes differ"
        return f"runs {peer.machine[:200]}, and is still being compared" if self.is_on_probation(node) else ""

    def is_on_probation(self, node: NodeId) -> bool:
        """Whether nothing speaks against `node` but that it has not been watched long enough."""
        peer = self._peers.get(node) or _Peer()
        is_open = self._is_unknown(peer) and not (peer.other_kind or peer.complaint_ticks or peer.differs)
        return is_open and peer.passed_ticks < PROBATION_TIMEOUTS * self._timeout_ticks

    def _is_unknown(self, peer: _Peer) -> bool:
        voters = filter(None, map(self._peers.get, self._core.membership.all_voters))
        return not peer.is_alike and all(each is peer or each.machine != peer.machine for each in voters)

    def tick(self) -> None:
        core = self._core
        for node, peer in list(self._peers.items()):
            if node not in core.membership.members and not self._is_connected(node):
                del self._peers[node]
                core.bar_from_promotion(node, "")
            elif peer.complaint_ticks or not peer.is_alike:
                peer.complaint_ticks = max(0, peer.complaint_ticks - 1)
                if core.is_leader and node in core.membership.learners:
                    self._advance_probation(node, peer)
                core.bar_from_promotion(node, self.objection(node))

    def _advance_probation(self, node: NodeId, peer: _Peer) -> None:
        """A learner sends no report while it has nothing to compare, or if audits are off."""
        peer.target_index = peer.target_index or self._core.committed_index
        progress = next(each for each in self._core.status().peers if each.node == node)
        has_applied = peer.applied_index is None or peer.applied_index >= peer.target_index
        if progress.recently_active and progress.match_index >= peer.target_index > 0 and has_applied:
            peer.passed_ticks += 1
