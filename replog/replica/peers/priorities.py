"""Tells the core which voters have a `leader_priority`, and could lead without delay.

A voter with a priority announces it to the others with every heartbeat, for as long as it is fit to
lead. A priority counts only while those announcements arrive, so one that has stopped, or is about
to, is not chosen. A leader also disregards a voter that would first have to catch up.

The core uses the priorities for every handover (`RaftCore.successor`), and for the order of
succession (`replog.raft.rules.succession`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from replog.cluster_version import VERSION_16
from replog.config import NodeConfig
from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.inputs import Inputs
from replog.replica.messages import LeaderPriority
from replog.replica.peers.stragglers import Stragglers
from replog.types import NodeId

_VALID_HEARTBEATS: Final = 3
"""An announcement expires after this many heartbeat intervals."""
_PERIODS_PER_TIMEOUT: Final = 4
"""A transfer must end within an election timeout. Its target may lag by one to two such periods."""


class Priorities:
    def __init__(self, context: ReplicaContext, *, is_fit: Callable[[], bool]) -> None:
        """`is_fit` says whether this node could lead now."""
        self._agenda = context.agenda
        self._core = context.core
        self._capabilities = context.capabilities
        self._node_id = context.node_id
        self._heartbeat_ticks = context.cluster.heartbeat_ticks
        self._is_fit = is_fit
        period_ticks = max(1, context.cluster.election_timeout_ticks_min // _PERIODS_PER_TIMEOUT)
        self._lagging = Stragglers(context.core, period_ticks)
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

    def receive(self, node: NodeId, priority: int) -> None:
        self._of_peers[node] = priority, self._ticks + _VALID_HEARTBEATS * self._heartbeat_ticks
        self._agenda.on_tick.add(self._tick)

    def _tick(self, _inputs: Inputs) -> Iterator[Send]:
        self._ticks += 1
        self._lagging.tick()
        own = self._configured if self._configured and self._is_fit() else 0
        if own != self._announced or (own and not self._ticks % self._heartbeat_ticks):
            self._announced = own
            yield from self._announce(own)
        self._of_peers = {
            node: (priority, expiry)
            for node, (priority, expiry) in self._of_peers.items()
            if self._ticks <= expiry and self._capabilities.is_connected(node)
        }
        lagging = self._lagging.nodes()
        prompt = {node: priority for node, (priority, _) in self._of_peers.items() if node not in lagging}
        self._core.set_priorities(prompt | {self._node_id: own})
        if self._configured or self._of_peers:
            self._agenda.on_tick.add(self._tick)

    def _announce(self, priority: int) -> Iterator[Send]:
        core, capabilities = self._core, self._capabilities
        if capabilities.supported_version() < VERSION_16:
            return
        if announcements := [
            LeaderPriority(source=self._node_id, target=node, term=core.term, priority=priority)
            for node in sorted(core.membership.all_voters - {self._node_id})
            if capabilities.knows_version(node, VERSION_16)
        ]:
            yield Send(announcements)
