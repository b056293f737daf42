"""Long polls of clients: for the next page of changes, or until a query becomes true.

Each page needs its own request, so a slow client costs nothing but its connection.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from replog.config import KIB
from replog.errors import Busy, NodeStopped, Unavailable
from replog.node.services.interfaces import ServedGroup
from replog.rpc import client_pb2 as pb
from replog.types import Page

FOLLOWERS_MAX: Final = 4_096
"""Limit on long polls per session."""
WAITING_BYTES_MAX: Final = 4 * KIB
"""A larger query is answered immediately, to avoid keeping it in memory."""
WAIT_SECONDS_MAX: Final = 30.0
"""The longest that a poll is held. The client then repeats it."""


class Followers:
    """The long polls of one session."""

    def __init__(
        self,
        group: ServedGroup,
        age_seconds_max: float,
        is_full: Callable[[], bool],
        until_drained: Callable[[], Awaitable[object]],
    ) -> None:
        """`is_full` tells whether the client has too many unread responses; `until_drained` waits
        until it has not. If the state is older than `age_seconds_max`, the client is sent to
        another node.
        """
        self.count = 0
        self._group = group
        self._age_seconds_max = age_seconds_max
        self._is_full = is_full
        self._until_drained = until_drained

    def begin(self) -> None:
        """Admit a long poll, or raise `Busy`. Call `end` afterwards."""
        if self.count >= FOLLOWERS_MAX:
            raise Busy("long polls in one session", self.count, FOLLOWERS_MAX)
        self.count += 1

    def end(self) -> None:
        self.count -= 1

    async def page(self, follow: pb.Follow) -> Page:
        """The requested page, or an empty one. Raises `Unavailable` or `UnknownCall`."""
        await self._group.check_objects(follow.objects)
        while True:
            page = await self._group.applied_page(follow.since, min(follow.wait_ms / 1000, WAIT_SECONDS_MAX))
            if not self._is_full():
                break
            del page  # free it while waiting; it is read again
            await self._until_drained()
        if not page.commands and self._group.staleness_seconds() > self._age_seconds_max:
            raise Unavailable(
                f"{self._group.config.node_id} has no leader, so it receives no changes; use another node"
            )
        return page

    async def until_true(self, query: pb.Query) -> None:
        """Return when a long-polling query should be answered. This may rewrite the query."""
        seconds, waiters = min(query.wait_ms / 1000, WAIT_SECONDS_MAX), self._group.query_waiters
        if waiters is not None:
            await self._group.gate.enter()
            query.requests[0] = await waiters.hold_back(query.requests[0], seconds)
            return
        try:
            await self._group.query_until_true(query.requests[0], seconds)
        except NodeStopped:
            raise
        except Exception:  # noqa: BLE001 - the query has failed, and will fail again when it is answered
            return
