"""`ServicePort`: admits the clients of a service's port, and ends their connections at a stop."""

from __future__ import annotations

import asyncio
from typing import Final, cast

from replog.config import NodeConfig
from replog.net.scheduling import Tasks
from replog.net.slots import ConnectionSlot
from replog.net.transports import close_gracefully
from replog.node.handlers.roles import SERVICE_PORT
from replog.node.handlers.session import Shared
from replog.node.service_context import NodeCalls
from replog.node.service_port.connection import ServedConnection
from replog.service import HasPort

_DRAIN_SECONDS_MAX: Final = 2.0
_CANCEL_SECONDS_MAX: Final = 1.0


class ServicePort:
    def __init__(self, service: HasPort, node: NodeCalls, shared: Shared) -> None:
        self._service, self._node, self._shared = service, node, shared
        self._connections: set[ServedConnection] = set()
        self._tasks = Tasks()
        self._is_open = True

    def address(self, config: NodeConfig) -> str:
        """See `NodeConfig.service_bind_address`."""
        host, _, port = config.bind_address.rpartition(":")
        return config.service_bind_address or f"{host}:{self._service.default_port if int(port) else 0}"

    def protocol(self, slot: ConnectionSlot) -> asyncio.Protocol:
        """The service never sees a client without a role, whose refusal is audited."""
        if not self._is_open or self._shared.roles.refusal(slot.caller, slot.peer, SERVICE_PORT):
            return _Refusal()
        connection = ServedConnection(self._service, self._node, self._shared, slot, self._tasks)
        self._connections.add(connection)
        connection.closed.add_done_callback(lambda _: self._connections.discard(connection))
        return connection.stream

    async def drain(self) -> None:
        """Answer the requests that have been read, and no others. The node must still serve."""
        self._is_open = False
        for each in self._connections:
            each.stream.end_input()
        if self._connections:
            await asyncio.wait([each.closed for each in self._connections], timeout=_DRAIN_SECONDS_MAX)
        await self.close()

    async def close(self) -> None:
        self._is_open = False
        for each in [*self._connections]:
            each.close()
        if (tasks := [*self._tasks]) and (await asyncio.wait(tasks, timeout=_CANCEL_SECONDS_MAX))[1]:
            failure = "it has ignored its cancellation, and the node stops without it"
            self._shared.group.services.failures.add("serve", None, failure)
        self._tasks = Tasks()  # a second call does not wait for them again


class _Refusal(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        close_gracefully(cast("asyncio.Transport", transport), _CANCEL_SECONDS_MAX)
