"""What the members tell each other about their votes, so that the leader can assign them.

A learner tells its leader the size that its operator has stated, and the leader replies once it
keeps that learner as a standby. A node that is about to stop tells all its peers, so that the
leader can give its vote away first, and so that no other stopping node waits for it.

Nothing here is durable. Each message is repeated with every heartbeat, which informs a new leader.
"""

from __future__ import annotations

from collections.abc import Iterator

from replog.replica.context import ReplicaContext
from replog.replica.effects import Send
from replog.replica.messages import MemberIntent
from replog.types import NodeId


class Intents:
    """Sends this node's intent, and keeps the latest one of each peer's running process."""

    def __init__(self, context: ReplicaContext) -> None:
        self.stated_sizes: dict[NodeId, int] = {}
        """The `expected_size` of each peer that has reported one; 0 if it states none."""
        self._config = context.config
        self._core = context.core
        self._capabilities = context.capabilities
        self._heartbeat_ticks = context.cluster.heartbeat_ticks
        self._ticks = 0
        self._standby_until = 0
        self._stop_ticks: dict[NodeId, int] = {}
        """When each stopping node, which may be this one, was first known to stop."""

    @property
    def is_standby(self) -> bool:
        """Whether a leader has recently accepted this learner as a standby."""
        return self._ticks < self._standby_until

    def accept_as_standby(self, ticks: int) -> None:
        """The acceptance lapses after `ticks`, since the leader may find this node unfit later."""
        self._standby_until = self._ticks + ticks

    def is_connected(self, node: NodeId) -> bool:
        """Whether `node` is this node, or is connected to it."""
        return node == self._config.node_id or self._capabilities.is_connected(node)

    def stopping(self) -> dict[NodeId, int]:
        """The connected nodes that are stopping, each with the ticks since that became known."""
        return {node: self._ticks - since for node, since in self._stop_ticks.items() if self.is_connected(node)}

    def begin_stop(self) -> None:
        self._stop_ticks[self._config.node_id] = self._ticks

    def forget(self, node: NodeId) -> None:
        """`node` has connected, perhaps as a new process with other settings."""
        self.stated_sizes.pop(node, None)
        self._stop_ticks.pop(node, None)

    def receive(self, intent: MemberIntent) -> None:
        self.stated_sizes[intent.source] = intent.expected_size
        if intent.is_stopping:
            self._stop_ticks.setdefault(intent.source, self._ticks)

    def tick(self) -> Iterator[Send]:
        config, core, membership = self._config, self._core, self._core.membership
        self._ticks += 1
        for node in self.stated_sizes.keys() - membership.members.keys():
            self.forget(node)
        member = membership.members.get(config.node_id)
        is_learner = member is not None and not (member.stays_learner or config.node_id in membership.voters)
        if not is_learner:
            self._standby_until = 0
        stop_tick = self._stop_ticks.get(config.node_id)
        if (self._ticks - 1 - (stop_tick or 0)) % self._heartbeat_ticks:
            return
        if stop_tick is not None:
            targets = sorted(membership.members)
        elif is_learner and core.leader is not None and (config.join or membership.intended_voters):
            targets = [core.leader]
        else:
            return
        size, is_stopping = config.expected_size if config.auto_replace else 0, stop_tick is not None
        if intents := [
            MemberIntent(
                source=config.node_id, target=node, term=core.term, expected_size=size, is_stopping=is_stopping
            )
            for node in targets
            if node != config.node_id and self.is_connected(node)
        ]:
            yield Send(intents)
