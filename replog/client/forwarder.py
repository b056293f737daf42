"""`Forwarder`: the client with which a node passes requests on to another member."""

from __future__ import annotations

from collections.abc import Callable

from replog.client.client import ReplogClient
from replog.rpc import client_pb2 as pb
from replog.types import NodeId


class Forwarder(ReplogClient):
    """Adds what a node must know and control in order to keep its commands in sequence."""

    _is_forwarder = True

    def belong_to(
        self,
        node_id: NodeId,
        view: Callable[[], pb.Welcome],
        history_id: Callable[[], str],
        objection: Callable[[str], str],
    ) -> None:
        """Forward for `node_id`, but not to a node for whose id `objection` gives a reason."""
        self._connections.forwards_for, self._connections.objection = history_id, objection
        self._connections.belong_to(node_id, view)

    def follow_own_node(self) -> None:
        """Adopt the leader and the members that the node now knows."""
        self._connections.follow_own_node()

    def is_connected_to_leader(self, leader: NodeId | None) -> bool:
        connection = self._replog_leader_connection()
        return connection is not None and connection.welcome.node == leader

    @property
    def has_calls(self) -> bool:
        """Whether any request waits for its outcome."""
        return self._attempts.has_calls

    @property
    def has_commands_in_flight(self) -> bool:
        return bool(self._attempts.pipeline)

    @property
    def has_abandoned_commands(self) -> bool:
        """Whether a command was given up that may still arrive."""
        return self._sessions.has_abandoned

    async def until_drained(self) -> None:
        """Wait until no command is in flight."""
        await self._attempts.pipeline.until_drained()

    def crash(self) -> None:
        """Stop all retries at once and send nothing more, as a killed process does."""
        for client in filter(None, (self, self._for_renewals)):
            client._attempts.closed = True
            for retry in client._attempts._calls:
                retry.cancel()
