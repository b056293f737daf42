"""Tells the core which voters have a `leader_priority`, and could lead without delay.

A voter with a priority announces it to the others with every heartbeat, for as long as it is fit to
lead. A priority counts only while those announcements arrive, so one that has stopped, or is about
to, is not chosen. A leader also disregards a voter that would first have to catch up.

A voter with a long backlog to apply announces that in the same way, and then ranks below all
others. It can still win an election, as with the longest log. It then hands over to a voter without
a backlog, if there is one.

The core uses the priorities for every handover (`RaftCore.successor`), and for the order of
succession (`replog.raft.rules.succession`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from replog.cluster_version import VERSION_17
from replog.config import NodeConfig
from replog.errors import ReplogError
from replog.replica.apply import Applier
from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.inputs import Inputs
from replog.replica.messages import LeaderPriority
from replog.replica.peers.backlog import Backlog
from replog.replica.peers.stragglers import Stragglers
from replog.types import NodeId

_VALID_HEARTBEATS: Final = 3
"""An announcement expires after this many heartbeat intervals."""
_PERIODS_PER_TIMEOUT: Final = 4
"""A transfer must end within an election timeout. Its target may lag by one to two such periods."""
_BACKLOG_PRIORITY: Final = -1
_BACKLOG_VALID_TIMEOUTS: Final = 4
"""A backlog's announcement lasts longer, since slow commands keep the node from repeating it."""
_HEARTBEATS_BEFORE_HANDOVER: Final = 3
"""Once a new leader has committed its log, the followers get this long to find their backlogs."""


class Priorities:
    def __init__(self, context: ReplicaContext, applier: Applier, *, is_fit: Callable[[], bool]) -> None:
        """`is_fit` says whether this node could lead now."""
        self._agenda = context.agenda
        self._core = context.core
        self._capabilities = context.capabilities
        self._node_id = context.node_id
        self._heartbeat_ticks = context.cluster.heartbeat_ticks
        self._is_fit = is_fit
        period_ticks = max(1, context.cluster.election_timeout_ticks_min // _PERIODS_PER_TIMEOUT)
        self._lagging = Stragglers(context.core, period_ticks)
        self._applier = applier
        self.backlog = Backlog(applier, context.cluster)
        self._backlog_valid_ticks = _BACKLOG_VALID_TIMEOUTS * context.cluster.election_timeout_ticks_min
        self._inherited_ticks = 0
        """For how long this leader has had a long backlog of the entries of earlier terms."""
        self._ticks = 0
        self._announced = 0
        """The priority that this node has last announced."""
        self._of_peers: dict[NodeId, tuple[int, int]] = {}
        """Each peer's priority, and the tick at which it expires."""
        self.reconfigure(context.config)

    def reconfigure(self, config: NodeConfig) -> None:
        """Adopt a new `leader_priority`."""
        self._configured = config.leader_priority
        if self._configured:
            self._agenda.on_tick.add(self._tick)

    def receive(self, node: NodeId, priority: int, *, has_backlog: bool = False) -> None:
        if has_backlog:
            self._of_peers[node] = _BACKLOG_PRIORITY, self._ticks + self._backlog_valid_ticks
        else:
            self._of_peers[node] = priority, self._ticks + _VALID_HEARTBEATS * self._heartbeat_ticks
        self._agenda.on_tick.add(self._tick)

    def watch_backlog(self) -> None:
        """This node has unapplied entries at a tick."""
        self._agenda.on_tick.add(self._tick)

    def _tick(self, inputs: Inputs) -> Iterator[Send]:
        self._ticks += 1
        self._lagging.tick()
        self.backlog.tick(inputs.now_ticks)
        own = self._configured if self._configured and self._is_fit() else 0
        if self.backlog.is_long:
            own = _BACKLOG_PRIORITY
        if own != self._announced or (own and not self._ticks % self._heartbeat_ticks):
            self._announced = own
            yield from self._announce(own)
        self._of_peers = {
            node: (priority, expiry)
            for node, (priority, expiry) in self._of_peers.items()
            if self._ticks <= expiry and self._capabilities.is_connected(node)
        }
        lagging = self._lagging.nodes()
        prompt = {
            node: priority for node, (priority, _) in self._of_peers.items() if priority < 0 or node not in lagging
        }
        self._core.set_priorities(prompt | {self._node_id: own})
        self._leave_backlog_to_another(inputs.ticks)
        if self._configured or self._of_peers or self._applier.unapplied_entries:
            self._agenda.on_tick.add(self._tick)

    def _leave_backlog_to_another(self, ticks: int) -> None:
        """Try once in a term. A backlog of this leader's own commands is no reason to hand over."""
        core = self._core
        is_inherited = (
            self.backlog.is_long
            and core.is_leader
            and core.term_at(self._applier.applied_index) != core.term == core.term_at(core.committed_index)
        )
        before, self._inherited_ticks = self._inherited_ticks, self._inherited_ticks + ticks if is_inherited else 0
        if before < _HEARTBEATS_BEFORE_HANDOVER * self._heartbeat_ticks <= self._inherited_ticks:
            telling = [node for node in core.peers if self._capabilities.knows_version(node, VERSION_17)]
            if (target := core.successor(telling)) is not None and core.preference(target) >= 0:
                with suppress(ReplogError):  # a transfer is in progress
                    core.transfer_leadership(target)

    def _announce(self, priority: int) -> Iterator[Send]:
        core, capabilities = self._core, self._capabilities
        if announcements := [
            LeaderPriority(
                source=self._node_id,
                target=node,
                term=core.term,
                priority=max(priority, 0),
                has_backlog=priority < 0 and capabilities.knows_version(node, VERSION_17),
            )
            for node in sorted(core.membership.all_voters - {self._node_id})
            if capabilities.is_connected(node)
        ]:
            yield Send(announcements)
