"""Lets a node that has lost its hard state resume its incarnation, if no leader can readmit it.

That is the case once a majority has lost theirs (`replog.storage.lost_hard_state`). Each member
that refuses the node in a handshake adds a `Testimony` if it has had no leader for a while, and the
recorded directory is not connected to it. With one from every member, the node replaces what it has
forgotten by upper bounds:

- **Votes and terms.** A vote matters only to its candidate, which persisted that term first. If the
  candidate still has it, it has testified to it. If not, its process has ended. So the node
  continues above all terms. It skips `TERMS_SKIPPED` more, for a term that is known only to an
  unread message, or to a voter whose addition is in no member's log.
- **Acknowledgements.** Its log may have been rolled back unnoticed. So its vote is
  conditional until a new leader has brought it past the end of every member's log
  (`replog.raft.rules.election`). The first leader thus has every committed entry that is on any
  disk.
- **Leases.** No member leads, and a later leader has no promise from the earlier process.

All members must name the same members, so that none is overlooked, and must have their recorded
directories. If a wiped one were counted, an entry could be lost that only it and this node had.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replog.config import ClusterConfig, NodeConfig
from replog.raft.core import RaftCore
from replog.replica.guards.process_runs import ProcessRuns
from replog.storage.interface import Reclaimed, Recovered
from replog.storage.lost_hard_state import TERMS_SKIPPED
from replog.storage.process_runs import Testimony
from replog.types import INDEX_MAX, NodeId

_LEADERLESS_TIMEOUTS: Final = 3
"""The members get this many maximum election timeouts to elect a leader that readmits the node."""
_TESTIMONY_MS_MAX: Final = 3_000
"""A testimony is outdated after this long. A member is redialled at least once per second."""


class Reclaim:
    """Both sides: the node that collects testimonies, and the members that give them."""

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        core: RaftCore,
        found: Recovered,
        runs: ProcessRuns,
        is_connected: Callable[[NodeId], bool],
    ) -> None:
        """`is_connected`: whether a member's recorded directory has a connection to this node."""
        self._is_enabled = config.auto_readmit
        self._node_id = config.node_id
        self._core = core
        self._runs = runs
        self._is_connected = is_connected
        self._former = found.reclaimable if config.auto_readmit else 0
        self._patience_ticks = _LEADERLESS_TIMEOUTS * cluster.election_timeout_ticks_max
        self._testimony_ticks_max = max(1, _TESTIMONY_MS_MAX // cluster.tick_ms)
        self._testimonies: dict[NodeId, tuple[int, Testimony]] = {}
        """The latest of each member, and the tick at which it came."""
        self._now_ticks = 0

    @property
    def is_pending(self) -> bool:
        """Whether this node has lost its hard state, and its log records the former incarnation."""
        member = self._core.membership.members.get(self._node_id) if self._former else None
        return member is not None and member.incarnation == self._former

    def testify(self, node: NodeId, own_incarnation: int) -> Testimony | None:
        """What to tell `node`, which was refused for its incarnation."""
        core = self._core
        if not self._is_enabled or core.leaderless_ticks < self._patience_ticks or self._is_connected(node):
            return None
        if core.lost_index == INDEX_MAX:
            return None  # the end of its log is unknown
        return Testimony(
            incarnation=self._former if self.is_pending else own_incarnation,
            term=core.term,
            next_index=max(core.last_index + 1, core.lost_index),
            run=self._runs.last_met(node),
            members=tuple(sorted(core.membership.members)),
        )

    def heard(self, node: NodeId, expected: int, testimony: Testimony) -> None:
        """`node` has answered at its recorded address that it `expected` another incarnation."""
        members = self._core.membership.members
        if (
            self.is_pending
            and expected == self._former
            and testimony.members == tuple(sorted(members))
            and node in members
            and testimony.incarnation == members[node].incarnation
        ):
            self._testimonies[node] = self._now_ticks, testimony

    def due(self, now_ticks: int) -> Reclaimed | None:
        """The new hard state, once every member has testified. Call it while `is_pending`."""
        self._now_ticks = now_ticks
        end = max(self._core.last_index, self._core.lost_index)
        if self._silent() or not self._testimonies or end == INDEX_MAX:
            return None
        testimonies = [testimony for _, testimony in self._testimonies.values()]
        return Reclaimed(
            incarnation=self._former,
            term=max(self._core.term, *(each.term for each in testimonies)) + TERMS_SKIPPED,
            maybe_promised=max(end + 1, *(each.next_index for each in testimonies)),
            run=self._runs.after(max(each.run for each in testimonies)),
        )

    def finish(self, reclaimed: Reclaimed) -> None:
        """`reclaimed` is durable."""
        self._former = 0
        self._core.assume_promised(reclaimed.term, reclaimed.maybe_promised)
        self._runs.reclaimed(reclaimed.incarnation, reclaimed.run)

    def problem(self) -> str:
        """Names the members whose testimonies are overdue; empty if there are none."""
        if not self.is_pending or self._core.leaderless_ticks < self._patience_ticks + self._testimony_ticks_max:
            return ""
        silent = ", ".join(self._silent())
        return silent and (
            f"cannot replace the lost hard state without a leader or every member: waiting for {silent}; "
            "if a log is lost too, see `replog recover`"
        )

    def _silent(self) -> list[NodeId]:
        oldest = self._now_ticks - self._testimony_ticks_max
        heard = {node for node, (tick, _) in self._testimonies.items() if tick >= oldest}
        return sorted(self._core.membership.members.keys() - heard - {self._node_id})
