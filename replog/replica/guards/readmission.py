"""Readmits a member that has returned with an empty or restored data directory.

Its peers refuse the new incarnation (`replog.replica.guards.incarnations`). The leader records it
and demotes the member in one change. That is safe, because a learner is in no quorum, and the
member is promoted like any other learner once it has caught up.

The leader acts only when all of this has held for an election timeout:

- The new directory answers at the member's recorded address. A process that merely connects from
  elsewhere under that id is never admitted.
- The recorded directory is not connected. So of two live processes with one id, the member stays
  the member, whichever of them its address leads to.
- The new directory is empty, or its log is from this cluster.

The core refuses the change unless a majority of the remaining voters is reachable.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from replog.config import ClusterConfig, NodeConfig
from replog.errors import MembershipRefused, NotLeader, TryLater
from replog.raft.core import RaftCore
from replog.raft.rules.membership import AddLearner
from replog.types import NodeId

_ANSWER_MS_MAX: Final = 3_000
"""An answer is outdated after this long. A refused peer is redialled at least once per second."""


@dataclass(slots=True)
class _Applicant:
    """A directory that answers in place of the recorded one, and the ticks between which it did."""

    incarnation: int
    first_tick: int
    last_tick: int


class Readmission:
    """Every node tracks the applicants, so that a new leader need not start over."""

    def __init__(
        self, cluster: ClusterConfig, config: NodeConfig, core: RaftCore, is_connected: Callable[[NodeId], bool]
    ) -> None:
        """`is_connected`: whether a member's recorded directory has a connection to this node."""
        self._is_enabled = config.auto_readmit
        self._core = core
        self._is_connected = is_connected
        self._patience_ticks = cluster.election_timeout_ticks_min
        self._answer_ticks_max = max(1, _ANSWER_MS_MAX // cluster.tick_ms)
        self._applicants: dict[NodeId, _Applicant] = {}
        self._now_ticks = 0

    def answered(self, node: NodeId, incarnation: int) -> None:
        """An admissible directory other than the recorded one answered at the address of `node`."""
        applicant = self._applicants.get(node)
        if applicant is not None and applicant.incarnation == incarnation:
            applicant.last_tick = self._now_ticks
        elif self._is_enabled and incarnation:
            self._applicants[node] = _Applicant(incarnation, self._now_ticks, self._now_ticks)

    def tick(self, now_ticks: int) -> NodeId | None:
        """As the leader, readmit a member that is due, and return its id."""
        self._now_ticks = now_ticks
        if not self._applicants:
            return None
        for node, applicant in sorted(self._applicants.items()):
            if self._is_outdated(node, applicant):
                del self._applicants[node]
            elif applicant.last_tick - applicant.first_tick >= self._patience_ticks and self._admit(node, applicant):
                return node
        return None

    def _is_outdated(self, node: NodeId, applicant: _Applicant) -> bool:
        member = self._core.membership.members.get(node)
        return (
            member is None
            or member.incarnation in (0, applicant.incarnation)
            or self._is_connected(node)
            or self._now_ticks - applicant.last_tick > self._answer_ticks_max
        )

    def _admit(self, node: NodeId, applicant: _Applicant) -> bool:
        core = self._core
        if not core.is_leader:
            return False
        stays = core.membership.members[node].stays_learner
        try:
            core.change_membership([AddLearner(node=node, incarnation=applicant.incarnation, stays=stays)])
        except (MembershipRefused, TryLater, NotLeader):
            return False
        return True
