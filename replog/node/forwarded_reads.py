"""Sends reads to a peer while this node's code is not the one in force.

Its own state may then contradict acknowledged results (`replog.replica.rollout`), and a comparison
of samples cannot rule that out. So a read that can be forwarded waits for a peer that decides.
The same holds while a migration is pending, since this code's queries expect its result. A query
that the peer cannot answer is then refused.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from replog.client.client import ReplogClient
from replog.errors import ClientClosed, NodeStopped, QueryFailed, TryLater, Unavailable, UnknownCall, UpgradePending
from replog.replica.audit.trust import Use
from replog.replica.replica import Replica

_T = TypeVar("_T")
_LOCAL_ONLY: Final = (UnknownCall.__name__, "ResultTooLarge")
_AWAITS_MIGRATION: Final = "the old code cannot answer this query, and the new code must wait for its migration to run"
_Ask = Callable[[ReplogClient], Awaitable[_T]]


class ForwardedReads:
    def __init__(self, connect: Callable[[str], ReplogClient]) -> None:
        """`connect` returns a client that uses only the given address."""
        self.replica: Replica | None = None
        """None before the node starts, and after it has stopped."""
        self._connect = connect
        self._clients: dict[str, ReplogClient] = {}

    def connect(self, replica: Replica) -> None:
        self.replica = replica

    def disconnect(self) -> None:
        self.replica = None

    def client_of(self, address: str) -> ReplogClient:
        """A client that uses only the member at `address`. It stays open until `close`."""
        if self.replica is None:
            raise NodeStopped("the node has stopped")
        if address not in self._clients:
            self._clients[address] = self._connect(address)
        return self._clients[address]

    def are_needed(self, *, may_be_stale: bool = False) -> bool:
        """A read that `may_be_stale` is local for as long as the state has shown no difference."""
        replica = self.replica
        if replica is None:
            return False
        is_unmigrated = replica.application.code.is_unmigrated
        if replica.state.auditor.barrier and not is_unmigrated:  # it is 0 unless the node decides
            return False
        trust, rollout = replica.state.trust, replica.rollout
        if rollout.is_stopping or replica.refusal() is not None:
            return False
        if is_unmigrated or trust.decides:
            return is_unmigrated
        return not may_be_stale or (rollout.reader is not None and not trust.allows(Use.READ_LOCALLY))

    def for_peer(self, request: bytes) -> bytes:
        """Return the query `request` under the names of the peer's code, before a migration."""
        if (replica := self.replica) is None or not replica.application.code.is_unmigrated:
            return request
        machine, reader = replica.application.versioned, replica.rollout.reader
        return request if machine is None or reader is None else machine._replog_query_for(reader, request)

    def error_for(self, failure: QueryFailed) -> QueryFailed | None:
        """The error of a query that has failed at the peer, or None if it is to run here instead.

        This node's code may have a query that the peer lacks, and its result has no size limit.
        """
        if failure.kind not in _LOCAL_ONLY:
            return failure
        if self.replica is not None and self.replica.application.code.is_unmigrated:
            return QueryFailed(UpgradePending.__name__, _AWAITS_MIGRATION)
        return None

    async def read_or_confirm(self, ask: _Ask[_T], confirm: Callable[[], Awaitable[object]]) -> _T | None:
        """As `read`, but before it returns None, `confirm` brings the local state up to date."""
        while (found := await self.read(ask)) is None:
            has_peer_failed = self.are_needed()
            await confirm()
            if has_peer_failed or not self.are_needed():  # the code in force may have changed meanwhile
                break
        return found

    async def read(self, ask: _Ask[_T], *, may_be_stale: bool = False) -> _T | None:
        """Return the result of `ask` at a peer, or None if the local state is to be read."""
        leaderless_ticks = 0
        while (replica := self.replica) is not None and self.are_needed(may_be_stale=may_be_stale):
            cluster, reader = replica.config.cluster, replica.rollout.reader
            if (member := replica.core.membership.members.get(reader or "")) is not None:
                asking = asyncio.ensure_future(ask(self.client_of(member.address)))
                try:
                    while not asking.done() and replica.rollout.reader == reader and self.are_needed():
                        await asyncio.wait([asking], timeout=cluster.heartbeat_ticks * cluster.tick_ms / 1000)
                        if replica.core.leader is None:
                            leaderless_ticks += cluster.heartbeat_ticks
                            break
                    if asking.done():
                        return asking.result()
                except QueryFailed as failure:
                    # If the local state is fit to read, a local query raises the original error.
                    is_unfit = replica.state.trust.needs_snapshot or replica.application.code.is_unmigrated
                    if not is_unfit or (error := self.error_for(failure)) is None:
                        return None
                    raise error from None
                except UnknownCall:  # from `wait_for`, which has converted its failure
                    if replica.application.code.is_unmigrated:
                        raise UpgradePending(_AWAITS_MIGRATION) from None
                    raise
                except (TryLater, NodeStopped, ClientClosed):
                    pass
                finally:
                    asking.cancel()
            leaderless_ticks = leaderless_ticks + 1 if replica.core.leader is None else 0
            if leaderless_ticks > 2 * cluster.election_timeout_ticks_max:
                raise Unavailable("no leader is known, and this node's code is not in force; try again")
            await asyncio.sleep(cluster.tick_ms / 1000)
        return None

    async def close(self) -> None:
        while self._clients:
            await self._clients.popitem()[1].close()
