"""`ClientAccess`: the checks with which a service acts for a client, on a route or on its port."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container
from contextlib import AbstractContextManager
from functools import cached_property, partial
from typing import TypeVar

from replog.client.requests import CONSISTENCIES, READ_ATTEMPT_SECONDS_MAX
from replog.config import check_choice
from replog.errors import PermissionDenied, Unavailable
from replog.net.slots import ConnectionSlot
from replog.node.handlers.portions import Portions
from replog.node.handlers.session import Shared
from replog.node.service_context import FORWARDED_POLL_SECONDS, NodeCalls
from replog.node.staleness import has_caught_up
from replog.security.callers import Principal
from replog.types import Consistency
from replog.validation.arguments import check_bytes, check_seconds, check_timeout

_T = TypeVar("_T")


class ClientAccess:
    """Applies the checks of the native protocol, so a service cannot exceed its client's rights."""

    def __init__(
        self,
        node: NodeCalls,
        shared: Shared,
        caller: Principal,
        peer: str,
        slot: ConnectionSlot | None,
        until_room: Callable[[], Awaitable[bool]] | None = None,
        always_allowed: Container[str] = (),
    ) -> None:
        """`until_room` waits while the client is not reading, and returns whether it waited.

        `always_allowed` is from `Roles`. It pays for a connection, but not for a single request.
        """
        self._until_room, self._always_allowed = until_room, always_allowed
        self._turns = slot.query_turns(shared.query_turns) if slot is not None else shared.query_turns()
        self._node, self._shared, self._roles = node, shared, shared.roles
        self._caller, self._peer = caller, peer

    @cached_property
    def _portions(self) -> Portions:
        return self._shared.portions(self._caller.quota_key(self._peer), self._turns)

    def authorize(self, command: bytes) -> Callable[[str], None] | None:
        """Return the function that audits an admin command, or None. Raises `PermissionDenied`."""
        roles, caller = self._roles, self._caller
        if caller.is_trusted:
            return None
        if "propose" not in self._always_allowed:
            if roles.is_bound(caller) and not has_caught_up(self._shared.group):
                raise Unavailable("this node is catching up, and cannot check permissions yet")
            if refusal := roles.refusal_to_propose(caller, self._peer, [command]):
                raise PermissionDenied(refusal)
        if roles.for_admins is None or not (names := roles.for_admins([command])):
            return None
        return roles.authorize_admin(caller, self._peer, names, [command])

    def as_client(self) -> AbstractContextManager[None]:
        """Name the client to the leader, if this block starts a command that is forwarded."""
        return self._roles.audit.serving(self._peer, self._caller)

    def authorize_query(self, request: bytes) -> None:
        """Raise if the client may not run this query. Call `admit_queries` next."""
        if type(request) is not bytes:
            check_bytes("request", request)
        if self._caller.is_trusted or "query" in self._always_allowed:
            return
        if refusal := self._roles.refusal_to_query(self._caller, self._peer, [request]):
            raise PermissionDenied(refusal)

    def admit_queries(self) -> None:
        """Raise if the client should try another node, and not wait for this one."""
        if not self._shared.group.forwarded_reads.are_needed():
            self._shared.group.gate.admit()

    def query(
        self, request: bytes, consistency: Consistency, max_age: float | None, timeout: float | None = None
    ) -> Awaitable[bytes]:
        """Run an admitted query. `timeout` limits the state machine, but not the wait for it."""
        if consistency not in CONSISTENCIES:
            check_choice("consistency", consistency, CONSISTENCIES)
        if timeout is not None:
            check_timeout(timeout)
        if max_age is not None:
            check_seconds("max_age", max_age)
        return self._across_election(partial(self._read, request, consistency, max_age, timeout))

    async def long_poll(self, request: bytes) -> bytes:
        """Run an admitted long poll."""
        if self._shared.group.forwarded_reads.are_needed():
            await asyncio.sleep(FORWARDED_POLL_SECONDS)
        else:
            await self._shared.query_time.wait()
            await self._shared.group.reads.long_polls.wait(request, READ_ATTEMPT_SECONDS_MAX)
        return await self.query(request, "linearizable", None)

    async def confirm(self) -> bool:
        """Confirm the admitted queries. Returns False if another node may have to answer them."""
        group = self._shared.group
        if group.forwarded_reads.are_needed():
            return False
        await self._across_election(group.reads.read_barrier)
        return True

    async def first_answers(self, requests: list[bytes], *, is_confirmed: bool) -> list[bytes | Exception]:
        """Answer a portion of linearizable `requests`, once there is time and room for it."""
        await self._until_turn()
        group = self._shared.group
        if (gate := group.running().gate).refusal() is not None and not group.forwarded_reads.are_needed():
            await gate.wait()
        count = self._portions.next_count()
        if is_confirmed and not group.forwarded_reads.are_needed():
            answers, _ = await self._portions.answer(requests[:count], None)
        else:
            reads = (partial(self._node.query, each, "linearizable", None, None) for each in requests[:count])
            answers = await asyncio.gather(*map(self._outcome, reads))
            self._portions.note(answers)
        self._check_rights()
        return answers

    async def _outcome(self, read: Callable[[], Awaitable[bytes]]) -> bytes | Exception:
        try:
            return await self._across_election(read)
        except Exception as error:  # noqa: BLE001 - it is this query's result
            return error

    async def _read(
        self, request: bytes, consistency: Consistency, max_age: float | None, timeout: float | None
    ) -> bytes:
        """Run the query once there is time and room for its result.

        While a connection's results are small, its query shares a batch with those of others,
        which is a third cheaper.
        """
        group = self._shared.group
        is_shared = consistency == "linearizable" and self._turns.has_small_results
        is_confirmed = not is_shared and consistency != "stale" and not group.forwarded_reads.are_needed()
        if is_confirmed:
            await group.reads.read_barrier(by_lease=consistency == "lease")
        if self._until_room is not None or not self._turns.time.admits():
            await self._until_turn()
        if is_shared:
            joined = queries.join(request) if timeout is None and (queries := group.reads.client_queries) else None
            response = await (joined or group.reads.first_query(request, timeout, of_client=True))
        elif is_confirmed and not group.forwarded_reads.are_needed():
            response = await group.reads.query_here(request, timeout)
        else:
            response = await self._node.query(request, consistency, max_age, timeout)
        self._turns.spend_bytes(len(response))
        self._check_rights()
        return response

    async def _until_turn(self) -> None:
        await self._turns.wait()
        while self._until_room is not None and await self._until_room():
            await self._turns.wait()  # time and room must be available at the same moment

    def _check_rights(self) -> None:
        """Check the permissions in the state that has just produced a response."""
        caller = self._caller
        if self._roles.is_bound(caller) and (refusal := self._roles.refusal_by_state(caller, self._peer, "query")):
            raise PermissionDenied(refusal)

    async def _across_election(self, read: Callable[[], Awaitable[_T]]) -> _T:
        """Repeat a read that has lost its leader, since every other node would refuse it too."""
        core = self._shared.group.started().replica.core
        leader, term = core.leader, core.term
        try:
            return await read()
        except Unavailable:
            if leader in (None, self._shared.node_id) or (leader, term) == (core.leader, core.term):
                raise
        return await read()
