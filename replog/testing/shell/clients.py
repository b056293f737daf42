"""The clients of a cluster in virtual time. They never use the real network or its DNS."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from typing import Any

from replog.client import ReplogClient
from replog.errors import Unavailable
from replog.net.dial import ConnectFailed, connector, fetch
from replog.testing.shell.loop import VirtualLoop


class VirtualClient(ReplogClient):
    """A client for the virtual loop, and with `bridge` also for any other one."""

    def __init__(
        self,
        addresses: Sequence[str],
        loop: VirtualLoop,
        bridge: Callable[[str], Awaitable[asyncio.Transport]] | None = None,
        **options: Any,
    ) -> None:
        super().__init__(addresses, **{"tls": "", **options})
        self._virtual_loop = loop
        self._bridge = bridge

    def _enter(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.get_running_loop()
        if self._loop not in (None, loop) and self._bridge is not None:
            raise RuntimeError(
                "this client belongs to another event loop. Use FastAPI's `TestClient` in a `with` block, which keeps"
                " one loop, and `blocking_client()` for Flask or Django"
            )
        if self._loop is None and loop is not self._virtual_loop:
            if self._bridge is None:
                raise RuntimeError(
                    "this client works only in virtual time. For a web application or another event loop, call"
                    " `client()` on the cluster of `replog_cluster`, in a plain `def` test"
                )
            context = Context()
            context.run(connector.set, self._bridge)
            self.connect_in(context)
        return super()._enter()

    async def status(self, address: str | None = None, *, timeout: float | None = None) -> dict[str, Any]:
        """See `ReplogClient.status`. That uses gRPC, which opens its own sockets."""
        loop, failure = self._enter(), None
        for each in [address] if address else dict.fromkeys([self.leader_address, *self._leader_tracker.configured]):
            fetching = fetch(each, None, "GET", "/status", [], b"", timeout or self.timeout)
            try:
                _, body = await loop.create_task(fetching, context=self._connections.context)
            except ConnectFailed as error:
                failure = error
            else:
                return dict(json.loads(body))
        raise Unavailable(str(failure))
