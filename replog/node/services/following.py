"""Clients that wait for changes: one request for each page of the log, or for a query's answer.

So a client that reads slowly, or not at all, costs nothing but its connection.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from replog.config import KIB
from replog.errors import Busy, NodeStopped, Unavailable
from replog.node.services.interfaces import ServedForClients
from replog.rpc import client_pb2 as pb
from replog.types import Page

FOLLOWERS_MAX: Final = 4_096
"""Requests of one session that wait for a change."""
WAITING_BYTES_MAX: Final = 4 * KIB
"""A larger query does not wait, because it would be kept in memory: it is answered at once."""
WAIT_SECONDS_MAX: Final = 30.0
"""So long a request waits at most, before the client has to ask again."""


class Followers:
    """Those of one session."""

    def __init__(
        self,
        node: ServedForClients,
        age_seconds_max: float,
        is_full: Callable[[], bool],
        until_room: Callable[[], Awaitable[object]],
    ) -> None:
        """`is_full`: whether the client has to read answers before it gets more; then `until_room`
        waits for that. Who waits for a change of a state that is older than `age_seconds_max` is
        sent to another node.
        """
        self.count = 0
        self._node = node
        self._age_seconds_max = age_seconds_max
        self._is_full = is_full
        self._until_room = until_room

    def begin(self) -> None:
        """Count a request, before anything is done for it. Raises `Busy`. `end` follows."""
        if self.count >= FOLLOWERS_MAX:
            raise Busy("long polls in one session", self.count, FOLLOWERS_MAX)
        self.count += 1

    def end(self) -> None:
        """It waits no longer."""
        self.count -= 1

    async def page(self, follow: pb.Follow) -> Page:
        """The page that the client wants, or an empty one. Raises `Unavailable`, `UnknownCall`."""
        await self._node._check_objects(follow.objects)
        while True:
            page = await self._node._applied_page(follow.since, min(follow.wait_ms / 1000, WAIT_SECONDS_MAX))
            if not self._is_full():
                break
            del page  # it is read again later, and takes no memory until then
            await self._until_room()
        if not page.commands and self._node.staleness_seconds() > self._age_seconds_max:
            raise Unavailable(f"{self._node.config.node_id} has no leader, so it receives no changes; use another node")
        return page

    async def until_true(self, query: pb.Query) -> None:
        """Return when it is time to answer a query that waits for a change. It may be rewritten."""
        seconds, waiters = min(query.wait_ms / 1000, WAIT_SECONDS_MAX), self._node._query_waiters
        if waiters is not None:
            await self._node._gate.enter()
            query.requests[0] = await waiters.hold_back(query.requests[0], seconds)
            return
        try:
            await self._node._query_until_true(query.requests[0], seconds)
        except NodeStopped:
            raise
        except Exception:  # noqa: BLE001 - the query has failed, and will fail again when it is answered
            return
