"""Sends reads to a peer while this node's code is not the one in force.

Its own state may then contradict acknowledged results (`replog.replica.rollout`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from replog.client.client import ReplogClient
from replog.errors import ClientClosed, NodeStopped, QueryFailed, TryLater, UnknownCall
from replog.replica.replica import Replica

_T = TypeVar("_T")


class ForwardedReads:
    def __init__(self, connect: Callable[[str], ReplogClient]) -> None:
        """`connect` returns a client that uses only the given address."""
        self.replica: Replica | None = None
        """None before the node starts, and after it has stopped."""
        self._connect = connect
        self._clients: dict[str, ReplogClient] = {}

    async def read(self, ask: Callable[[ReplogClient], Awaitable[_T]], *, may_be_stale: bool = False) -> _T | None:
        """Return the result of `ask` at a peer, or None if the local state is to be read.

        A read that `may_be_stale` is local for as long as the state has shown no difference.
        """
        while (replica := self.replica) and (address := self.address(may_be_stale=may_be_stale)):
            if address not in self._clients:
                self._clients[address] = self._connect(address)
            tick_seconds = replica.config.cluster.tick_ms / 1000
            asking = asyncio.ensure_future(ask(self._clients[address]))
            try:
                while not asking.done() and self.address(may_be_stale=may_be_stale) == address:
                    await asyncio.wait([asking], timeout=replica.config.cluster.heartbeat_ticks * tick_seconds)
                if asking.done():
                    return asking.result()
            except QueryFailed as failure:
                # The peer's code may lack this query, and a local one raises the original error.
                if failure.kind == UnknownCall.__name__ or not replica.state.auditor.standing.differs:
                    return None
                raise
            except (TryLater, NodeStopped, ClientClosed):
                await asyncio.sleep(tick_seconds)
            finally:
                asking.cancel()
        return None

    def address(self, *, may_be_stale: bool = False) -> str | None:
        """The address of the peer that answers such a read, if any."""
        replica = self.replica
        if replica is None or (reader := replica.rollout.reader) is None:
            return None
        if replica.rollout.is_stopping or replica.refusal() is not None:
            return None
        if may_be_stale and replica.state.auditor.standing.readable_index >= 0:
            return None
        member = replica.core.membership.members.get(reader)
        return member.address if member is not None else None

    async def close(self) -> None:
        while self._clients:
            await self._clients.popitem()[1].close()
