"""Status polling over one persistent connection per node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Self

from replog.client.admin import AdminClient
from replog.errors import ReplogError
from replog.security.discovery import Tls

ANSWER_SECONDS_MAX = 1.0


class StatusPoller:
    """The statuses of nodes by address (fields as in `replog.node.status.NodeStatus`).

    Close it on the loop on which it was used.
    """

    def __init__(self, tls: Callable[[], Tls] = lambda: None) -> None:
        """`tls`: as for `AdminClient`; asked for each new connection."""
        self._tls = tls
        self._clients: dict[str, AdminClient] = {}

    async def status(self, address: str) -> dict[str, Any] | None:
        """The status of the node at `address`; None when it does not answer within a second."""
        client = self._clients.get(address)
        if client is None:
            client = self._clients[address] = AdminClient(address, timeout=ANSWER_SECONDS_MAX, tls=self._tls())
        try:
            return await client.status()
        except ReplogError:
            return None

    async def statuses(self, addresses: Iterable[str]) -> list[dict[str, Any] | None]:
        """Query all `addresses` concurrently, and return the statuses in order."""
        return list(await asyncio.gather(*map(self.status, addresses)))

    async def close(self) -> None:
        clients, self._clients = self._clients, {}
        for client in clients.values():
            await client.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
