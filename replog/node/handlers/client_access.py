"""`ClientAccess`: the checks with which a service acts for a client, on a route or on its port."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial

from replog.errors import PermissionDenied, Unavailable
from replog.node.handlers.session import Shared
from replog.node.service_context import FORWARDED_POLL_SECONDS, NodeCalls
from replog.node.staleness import has_caught_up
from replog.security.callers import Principal
from replog.types import Consistency


class ClientAccess:
    """Applies the checks of the native protocol, so a service cannot exceed its client's rights."""

    def __init__(self, node: NodeCalls, shared: Shared, caller: Principal, peer: str) -> None:
        self._node, self._shared, self._roles = node, shared, shared.roles
        self._caller, self._peer = caller, peer

    def authorize(self, command: bytes) -> Callable[[str], None] | None:
        """Return the function that audits an admin command, or None. Raises `PermissionDenied`."""
        roles, caller = self._roles, self._caller
        if roles.is_bound(caller) and not has_caught_up(self._shared.group):
            raise Unavailable("this node is catching up, and cannot check permissions yet")
        if refusal := roles.refusal_to_propose(caller, self._peer, [command]):
            raise PermissionDenied(refusal)
        if caller.is_trusted or roles.for_admins is None or not (names := roles.for_admins([command])):
            return None
        return roles.authorize_admin(caller, self._peer, names, [command])

    def as_client(self) -> AbstractContextManager[None]:
        """Name the client to the leader, if this block starts a command that is forwarded."""
        return self._roles.audit.serving(self._peer, self._caller)

    async def query(
        self, request: bytes, consistency: Consistency, max_age: float | None, timeout: float | None = None
    ) -> bytes:
        await self._before_reading(request)
        return await self._answered(partial(self._node.query, request, consistency, max_age, timeout))

    async def long_poll(self, request: bytes) -> bytes:
        await self._before_reading(request)
        if self._shared.group.forwarded_reads.are_needed():
            await asyncio.sleep(FORWARDED_POLL_SECONDS)
        return await self._answered(partial(self._node.long_poll, request))

    async def _before_reading(self, request: bytes) -> None:
        if refusal := self._roles.refusal_to_query(self._caller, self._peer, [request]):
            raise PermissionDenied(refusal)
        if not self._shared.group.forwarded_reads.are_needed():
            self._shared.group.gate.admit()  # the client would rather try another node than wait
        await self._shared.query_time.wait()

    async def _answered(self, read: Callable[[], Awaitable[bytes]]) -> bytes:
        """Check the permissions in the state that has produced the response."""
        response = await self._across_election(read)
        caller = self._caller
        if self._roles.is_bound(caller) and (refusal := self._roles.refusal_by_state(caller, self._peer, "query")):
            raise PermissionDenied(refusal)
        return response

    async def _across_election(self, read: Callable[[], Awaitable[bytes]]) -> bytes:
        """Repeat a read that has lost its leader, since every other node would refuse it too."""
        core = self._shared.group.started().replica.core
        leader, term = core.leader, core.term
        try:
            return await read()
        except Unavailable:
            if leader in (None, self._shared.node_id) or (leader, term) == (core.leader, core.term):
                raise
        return await read()
