"""Admin calls to a cluster: status from every node, and requests routed to the leader.

The endpoints may be a subset of the nodes; the rest are discovered from the responses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Final, Self, TypeVar

from replog.client.admin import AdminClient, Unreachable
from replog.client.cluster_report import Status, members
from replog.errors import NodeStopped, NotLeader, OutcomeUnknown, PeerRefused, ReplogError, Unavailable
from replog.net.dial import machines_of
from replog.security.discovery import Tls

_T = TypeVar("_T")
STATUS_SECONDS_MAX: Final = 2.0
"""A node that does not respond within this time is reported as unreachable."""
_POLL_SECONDS: Final = 0.1


class ClusterCalls:
    """Connections to the nodes of one cluster. Use it as ``async with``.

    All calls together may take `timeout` seconds.
    """

    def __init__(self, endpoints: Sequence[str], timeout: float, *, tls: Tls = None) -> None:
        """`tls`: as for `AdminClient`."""
        self._endpoints = list(endpoints)
        self._tls = tls
        self._deadline = asyncio.get_running_loop().time() + timeout
        self._clients: dict[str, AdminClient] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for client in self._clients.values():
            await client.close()

    def _client(self, address: str, timeout: float) -> AdminClient:
        client = self._clients.get(address)
        if client is None:
            client = self._clients[address] = AdminClient(address, tls=self._tls)
        client.timeout = timeout
        return client

    def _remaining(self) -> float:
        return self._deadline - asyncio.get_running_loop().time()

    async def _addresses(self) -> list[str]:
        """The endpoints, with each name of several machines replaced by their current addresses."""
        return [address for each in await asyncio.gather(*map(machines_of, self._endpoints)) for address in each]

    # -- every node -------------------------------------------------------------------------------

    async def statuses(self) -> dict[str, Status | str]:
        """Each node's status, or an error message, by address.

        Members discovered in the responses are queried too.
        """
        found: dict[str, Status | str] = {}
        pending = await self._addresses()
        while pending:
            answers = await asyncio.gather(*(self._status(address) for address in pending))
            found.update(zip(pending, answers, strict=True))
            known = {status["node_id"] for status in found.values() if isinstance(status, dict)}
            pending = [
                address
                for node, address in members(found.values())
                if node not in known and address and address not in found
            ]
        return found

    async def _status(self, address: str) -> Status | str:
        try:
            return await self._client(address, max(0.05, min(STATUS_SECONDS_MAX, self._remaining()))).status()
        except ReplogError as error:
            return str(error)

    # -- the leader -------------------------------------------------------------------------------

    async def at_leader(self, call: Callable[[AdminClient], Awaitable[_T]], *, repeatable: bool = False) -> _T:
        """Run `call` on the leader, following redirects, and return its result.

        If `repeatable`, the call is retried when its outcome is unknown. Raises the leader's error,
        or `Unavailable` if no leader responds before the deadline.
        """
        addresses = await self._addresses()
        untried = list(addresses)
        refused: set[str] = set()
        why = "no node was contacted"
        while (seconds := self._remaining()) > 0:
            address = untried.pop(0)
            try:
                # Behind a load balancer, only a new connection can reach another node.
                async with AdminClient(address, timeout=seconds, tls=self._tls) as admin:
                    return await call(admin)
            except NotLeader as elsewhere:
                why = f"{address} is {elsewhere}"
                if elsewhere.address and elsewhere.address != address:
                    untried.insert(0, elsewhere.address)
            except PeerRefused as error:  # perhaps only this node has a bad certificate
                refused.add(address)
                if refused.issuperset(addresses):
                    raise
                why = str(error)
            except (Unreachable, NodeStopped) as error:  # another node may lead
                why = str(error)
            except OutcomeUnknown as error:
                if not repeatable:
                    raise
                why = str(error)
            if not untried:
                addresses = await self._addresses()
                untried = list(addresses)
                await asyncio.sleep(max(0.0, min(_POLL_SECONDS, self._remaining())))
        raise Unavailable(f"timed out waiting for a leader: {why}")

    # -- one node ---------------------------------------------------------------------------------

    async def at_each(self, call: Callable[[AdminClient], Awaitable[_T]]) -> dict[str, _T | ReplogError]:
        """Run `call` on every endpoint, and return each result or error by address."""

        async def asked(address: str) -> _T | ReplogError:
            try:
                return await call(self._client(address, max(0.05, self._remaining())))
            except ReplogError as error:
                return error

        answers = await asyncio.gather(*(asked(address) for address in self._endpoints))
        return dict(zip(self._endpoints, answers, strict=True))
