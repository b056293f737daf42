"""The client's connection pool: at most one connection per node, shared by all calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import Final

from replog.client.connection import NodeConnection, TooLate
from replog.client.futures import ignore_error
from replog.client.leader_tracker import MET_ADDRESSES_MAX, LeaderTracker
from replog.client.retry import NotSent
from replog.errors import PeerRefused
from replog.net.certificates import Certificates
from replog.net.scheduling import ConnectPermit, cancel_and_wait
from replog.rpc import client_pb2 as pb

CONNECT_PATIENCE_SECONDS: Final = 1.0
"""A request waits this long for a connection and then tries another node. The attempt to connect
continues, for later requests. While another node is connected, no request waits again for an
address that was silent for this long.
"""
GREETING_SECONDS_MIN: Final = 3.0
GREETING_SECONDS_MAX: Final = 60.0
"""The handshake timeout starts at the minimum and doubles after each timeout. A node that thousands
of clients connect to needs time; if all gave up early and retried, none would get through.
"""


class Connections:
    """Opens connections, and reports successes and failures to `tracker`."""

    def __init__(
        self, cluster_id: str, tracker: LeaderTracker, follow_leader: bool, certificates: Certificates | None
    ) -> None:
        """`follow_leader`: move to the leader that a node names in its handshake."""
        self._cluster_id = cluster_id
        self._tracker = tracker
        self._follow_leader = follow_leader
        self._certificates = certificates
        self.context: Context | None = None
        """The context for opening connections; None for that of the first caller.

        A connection outlives its first caller, and would keep that caller's context variables
        alive.
        """
        self.forwards_for: Callable[[], str] | None = None
        """As in `NodeConnection`."""
        self.objection: Callable[[str], str] = lambda _node: ""
        """Why no request may go to a node that has answered; empty if it may."""
        self.leader_announced = asyncio.Event()
        """Set, and replaced, when a node announces a new leader."""
        self._handshake_seconds = GREETING_SECONDS_MIN
        self._open: dict[str, NodeConnection] = {}
        self._opening: dict[str, tuple[asyncio.Event, asyncio.Task[NodeConnection]]] = {}
        self._refusing: set[str] = set()
        """The configured addresses that refused this client."""
        self._silent: list[str] = []
        """The addresses that were silent and have not answered since, the most recent last."""

    def get(self, address: str) -> NodeConnection | None:
        connection = self._open.get(address)
        if connection is not None and self.objection(connection.welcome.node):
            self._open.pop(address).close()
            return None
        return connection if connection is not None and not connection.broken else None

    async def to_leader(self) -> NodeConnection:
        """A connection to the presumed leader. Raises `NotSent` or `PeerRefused`."""
        address = self._tracker.current
        connection = await self._to(address)
        leader, leader_address = connection.take_leader()
        if self._follow_leader and leader not in ("", connection.welcome.node):
            self._tracker.hinted(leader, leader_address, by=address)
            connection = await self._to(self._tracker.current)
        return connection

    def leave(self, address: str) -> None:
        """The node at `address` cannot serve. Reconnect next time, if that may reach another."""
        connection = self._open.get(address)
        if connection is not None and connection.has_shared_name:
            asyncio.get_running_loop().call_soon(self._close_if_idle, connection)  # it still holds the failed call

    def _close_if_idle(self, connection: NodeConnection) -> None:
        if self._open.get(connection.address) is connection and connection.is_idle:
            self._open.pop(connection.address).close()

    async def close(self) -> None:
        """Close all connections, failing the calls in flight."""
        await cancel_and_wait(*(task for _, task in self._opening.values()))
        for connection in list(self._open.values()):
            connection.close()
        await asyncio.sleep(0)  # the sockets close in the next loop iteration

    async def _to(self, address: str) -> NodeConnection:
        connection = self.get(address)
        if connection is not None:
            return connection
        if address not in self._opening:
            permit = ConnectPermit()
            task = asyncio.get_running_loop().create_task(self._connect(address, permit), context=self.context)
            task.add_done_callback(lambda _: permit.end())
            task.add_done_callback(ignore_error)
            self._opening[address] = permit.granted, task
        granted, opening = self._opening[address]
        await granted.wait()
        patience = 0 if address in self._silent and self._open else CONNECT_PATIENCE_SECONDS
        done, _ = await asyncio.wait([opening], timeout=patience)
        if done:
            return opening.result()
        self._tracker.failed(address)
        raise NotSent(f"no answer from {address} within {CONNECT_PATIENCE_SECONDS} s")

    async def _connect(self, address: str, permit: ConnectPermit) -> NodeConnection:
        try:
            await permit.wait()
            return await self._connect_now(address)
        finally:
            self._opening.pop(address, None)

    async def _connect_now(self, address: str) -> NodeConnection:
        connection = NodeConnection(
            address,
            self._cluster_id,
            on_broken=self._on_broken,
            may_leave=lambda: self._tracker.knows_others,
            on_leader=self._on_leader if self._follow_leader else None,
            certificates=self._certificates,
            forwards_for=self.forwards_for,
        )

        # Even if all callers time out earlier, the next one should start at another node.
        late = asyncio.get_running_loop().call_later(CONNECT_PATIENCE_SECONDS, self._on_silence, address)
        try:
            await connection.open(self._handshake_seconds)
            self._check_node(connection)
        except (NotSent, PeerRefused) as error:
            self._tracker.failed(address)
            if isinstance(error, TooLate):
                self._handshake_seconds = min(2 * self._handshake_seconds, GREETING_SECONDS_MAX)
            if isinstance(error, PeerRefused):
                self._refusing |= {address}.intersection(self._tracker.configured)
                if not self._refusing.issuperset(self._tracker.configured):  # one wrong address is harmless
                    raise NotSent(str(error)) from error
            raise
        finally:
            late.cancel()
        self._handshake_seconds = GREETING_SECONDS_MIN
        self._refusing.discard(address)
        self._silent = [other for other in self._silent if other != address]
        self._tracker.met(connection.welcome.node, address)
        if self._follow_leader:
            self._tracker.learned(connection.welcome.other_addresses)
        self._open[address] = connection
        return connection

    def _on_silence(self, address: str) -> None:
        self._tracker.failed(address)
        self._silent = [*(other for other in self._silent if other != address), address][-MET_ADDRESSES_MAX:]

    def _check_node(self, connection: NodeConnection) -> None:
        if objection := self.objection(connection.welcome.node):
            connection.close()
            raise NotSent(objection)

    def _on_leader(self, welcome: pb.Welcome) -> None:
        self._tracker.learned(welcome.other_addresses)
        self._tracker.announced(welcome.leader, welcome.leader_address)
        self.leader_announced.set()
        self.leader_announced = asyncio.Event()

    def _on_broken(self, connection: NodeConnection) -> None:
        """Drop a broken connection. Its calls have already failed."""
        if self._open.get(connection.address) is connection:
            del self._open[connection.address]
            self._tracker.failed(connection.address)
        if connection.timed_out:
            # The same outage may have killed the others, and each would cost a caller a timeout.
            for other in [other for other in self._open.values() if other.is_idle]:
                self._open.pop(other.address).close()
