"""Moves leadership to the voter with the highest `leader_priority`.

An election or a handover never waits for a preferred node, so another one may lead. A follower with
a priority then requests leadership once it has been healthy under one leader for a hold-down
period. The leader collects requests for an election timeout, and transfers to the highest one above
its own.

Leadership does not flap: equal priorities never displace each other, a node doubles its hold-down
each time it loses leadership soon, and a leader doubles its pause after each transfer that fails.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from replog.config import NodeConfig
from replog.errors import ReplogError
from replog.replica.context import ReplicaContext
from replog.replica.effects import Effect, Send
from replog.replica.inputs import Inputs
from replog.replica.messages import LeadershipRequest
from replog.types import Index, NodeId, Term

HOLD_DOWN_TIMEOUTS: Final = 5
"""The initial hold-down, in maximum election timeouts."""
_DOUBLINGS_MAX: Final = 6
_STABLE_HOLD_DOWNS: Final = 30
"""A node that has led for this many initial hold-downs starts again with the initial one."""


class PreferredLeader:
    def __init__(self, context: ReplicaContext, *, may_request: Callable[[NodeId], bool]) -> None:
        """`may_request` says whether this node is fit to lead, and that leader is connected."""
        self._agenda = context.agenda
        self._cluster = context.cluster
        self._core = context.core
        self._may_request = may_request
        self._hold_down_ticks = HOLD_DOWN_TIMEOUTS * context.cluster.election_timeout_ticks_max
        self._term: Term = 0
        self._healthy_ticks = 0
        self._leading_ticks = 0
        self._short_tenures = 0
        self._requests: dict[NodeId, tuple[int, Index]] = {}
        """Each requester's priority, and the commit index that it must have reached."""
        self._decision_ticks = 0
        """Ticks until the leader acts on `_requests`."""
        self._pause_ticks = 0
        """Ticks for which the leader ignores requests."""
        self._transfers = 0
        """Transfers started in this term. If this node still leads, they have failed."""
        self.reconfigure(context.config)

    def reconfigure(self, config: NodeConfig) -> None:
        """Adopt a new `leader_priority`."""
        self._config = config
        if config.leader_priority or config.join:
            self._agenda.on_tick.add(self._tick)

    def receive(self, request: LeadershipRequest) -> None:
        core = self._core
        self._follow_term()
        if not core.is_leader or request.term != core.term or self._pause_ticks:
            return
        if request.priority > self._config.leader_priority and request.source in core.membership.voters:
            self._agenda.on_tick.add(self._tick)
            if not self._requests:
                self._decision_ticks = self._cluster.election_timeout_ticks_min
            self._requests.setdefault(request.source, (request.priority, core.committed_index))

    def _tick(self, _inputs: Inputs) -> Iterator[Effect]:
        self._agenda.on_tick.add(self._tick)
        core = self._core
        self._follow_term()
        if core.is_leader:
            self._leading_ticks += 1
            self._decide()
            return
        if self._leading_ticks:
            is_short = self._leading_ticks < _STABLE_HOLD_DOWNS * self._hold_down_ticks
            self._short_tenures = min(self._short_tenures + 1, _DOUBLINGS_MAX) if is_short else 0
            self._leading_ticks = 0
        priority = self._config.leader_priority
        leader = core.leader
        if not priority or leader is None or not self._may_request(leader):
            self._healthy_ticks = 0
            return
        self._healthy_ticks += 1
        is_due = self._healthy_ticks >= self._hold_down_ticks << self._short_tenures
        if is_due and not self._healthy_ticks % self._cluster.heartbeat_ticks:
            yield Send(
                [LeadershipRequest(source=self._config.node_id, target=leader, term=core.term, priority=priority)]
            )

    def _follow_term(self) -> None:
        if self._term != self._core.term:
            self._term, self._requests = self._core.term, {}
            self._healthy_ticks = self._pause_ticks = self._transfers = 0

    def _decide(self) -> None:
        self._pause_ticks = max(0, self._pause_ticks - 1)
        self._decision_ticks -= 1
        if not self._requests or self._decision_ticks > 0:
            return
        requests, self._requests, status = self._requests, {}, self._core.status()
        caught_up = [
            peer.node
            for peer in status.peers
            if peer.node in requests and peer.recently_active and peer.match_index >= requests[peer.node][1]
        ]
        if caught_up and status.transfer_target is None and status.membership_index <= status.committed_index:
            self._pause_ticks = self._hold_down_ticks << min(self._transfers, _DOUBLINGS_MAX)
            self._transfers += 1
            with suppress(ReplogError):  # it may have been demoted meanwhile
                self._core.transfer_leadership(max(caught_up, key=lambda node: requests[node][0]))
