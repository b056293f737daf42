"""The client's connection pool: at most one connection per node, shared by all calls.

It also carries out the rule for silent nodes, which `replog.client.silence` states.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from typing import Final

from replog.client.connection import NodeConnection, TooLate
from replog.client.futures import ignore_error
from replog.client.leader_tracker import MET_ADDRESSES_MAX, LeaderTracker
from replog.client.refresh import Refresh
from replog.client.retry import NotSent
from replog.client.stall_watch import StallWatch
from replog.cluster_version import OLDEST_SERVED_VERSION
from replog.errors import PeerRefused
from replog.net.certificates import Certificates
from replog.net.scheduling import ConnectPermit, cancel_and_wait
from replog.rpc import client_pb2 as pb
from replog.system import random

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
        self.objection: Callable[[str], str] | None = None
        """Why no request may go to a node that has answered; empty if it may."""
        self.machine_kinds: tuple[str, ...] | None = None
        """What the node of the latest connection hosts."""
        self.own_welcome: Callable[[], pb.Welcome] | None = None
        """A node that forwards asks itself about a silent node, and needs no other."""
        self.own_node = ""
        """The id of that node."""
        self.is_wanted: Callable[[], object] | None = None
        """False once the program has dropped the client without closing it."""
        self.leader_announced = asyncio.Event()
        """Set, and replaced, when a node announces a new leader."""
        self._handshake_seconds = GREETING_SECONDS_MIN
        self._open: dict[str, NodeConnection] = {}
        self._opening: dict[str, tuple[asyncio.Event, asyncio.Task[NodeConnection]]] = {}
        self._refusing: set[str] = set()
        """The configured addresses that refused this client."""
        self._silent: list[str] = []
        """The addresses that were silent and have not answered since, the most recent last."""
        self._abandoned: list[NodeConnection] = []
        """Connections that take no more calls, but still wait for queries."""
        self._second: NodeConnection | None = None
        """Another connection to a silent address. A load balancer may lead it to another node."""
        self._opening_second: asyncio.Task[None] | None = None
        self._is_searching = False
        """A call has failed since the last announcement of a leader."""
        self._is_closed = False
        self._refresh = Refresh(self._stay_in_touch)
        self._stalls: StallWatch | None = None
        self._for_renewals: Connections | None = None

    def stalls(self) -> StallWatch | None:
        """None if the client is closed, or is to stay with one node."""
        if self._stalls is None and self._follow_leader and not self._is_closed:
            self._stalls = StallWatch(self._tracker, lambda: self._certificates, self.context, in_thread=False)
        return self._stalls

    def get(self, address: str) -> NodeConnection | None:
        connection = self._open.get(address)
        if connection is not None and self._objection_to(connection):
            self._open.pop(address).close()
            return None
        return connection if connection is not None and not connection.broken else None

    async def to_leader(self) -> NodeConnection:
        """A connection to the presumed leader. Raises `NotSent` or `PeerRefused`."""
        connection = await self._to_current()
        leader, leader_address = connection.take_leader()
        if self._follow_leader and leader not in ("", connection.welcome.node):
            self._tracker.hinted(leader, leader_address, by=connection.address)
            connection = await self._to_current()
        return connection

    async def to_address(self, address: str) -> NodeConnection:
        """A connection to this node alone. Raises `NotSent` or `PeerRefused`."""
        if (connection := self.get(address)) is not None:
            return connection
        granted, opening = self._begin_opening(address)
        await granted.wait()
        await asyncio.wait([opening], timeout=CONNECT_PATIENCE_SECONDS)
        if not opening.done():
            raise NotSent(f"no answer from {address} within {CONNECT_PATIENCE_SECONDS} s")
        return opening.result()

    def measure_round_trips(self) -> None:
        """Connect to all members, and ask those that are connected for a new welcome."""
        for connection in self._open.values():
            connection.ask()
        self._connect_to_all()

    def leave(self, address: str) -> None:
        """The node at `address` cannot serve. Reconnect next time, if that may reach another."""
        self._is_searching = True
        connection = self._open.get(address)
        if connection is not None and connection.has_shared_name:
            asyncio.get_running_loop().call_soon(self._close_if_idle, connection)  # it still holds the failed call

    def _close_if_idle(self, connection: NodeConnection) -> None:
        if self._open.get(connection.address) is connection and connection.is_idle:
            self._open.pop(connection.address).close()

    async def close(self) -> None:
        """Close all connections, failing the calls in flight."""
        self._is_closed = True
        self._refresh.stop()
        if self._stalls is not None:
            await self._stalls.close()
        await cancel_and_wait(self._opening_second, *(task for _, task in self._opening.values()))
        self._close_second()
        for connection in [*self._open.values(), *self._abandoned]:
            connection.close()
        await asyncio.sleep(0)  # the sockets close in the next loop iteration

    # -- connecting -------------------------------------------------------------------------------

    async def _to_current(self) -> NodeConnection:
        """Connect to the presumed leader, or to one that is announced meanwhile."""
        clock, address, ends = asyncio.get_running_loop().time, "", 0.0
        while (connection := self.get(self._tracker.current)) is None:
            is_first, address = address != self._tracker.current, self._tracker.current
            announced = self.leader_announced
            granted, opening = self._begin_opening(address)
            await granted.wait()
            if is_first:
                ends = clock() + (0 if address in self._silent and self._open else CONNECT_PATIENCE_SECONDS)
            waiting = asyncio.ensure_future(announced.wait())
            try:
                await asyncio.wait([opening, waiting], timeout=ends - clock(), return_when=asyncio.FIRST_COMPLETED)
            finally:
                waiting.cancel()
            if announced.is_set() and self._tracker.current != address:
                continue
            if opening.done():
                return opening.result()
            if not announced.is_set():
                self._tracker.failed(address)
                raise NotSent(f"no answer from {address} within {CONNECT_PATIENCE_SECONDS} s")
        return connection

    def _begin_opening(self, address: str) -> tuple[asyncio.Event, asyncio.Task[NodeConnection]]:
        if address not in self._opening:
            permit = ConnectPermit()
            task = asyncio.get_running_loop().create_task(self._connect(address, permit), context=self.context)
            task.add_done_callback(lambda _: permit.end())
            task.add_done_callback(ignore_error)
            self._opening[address] = permit.granted, task
        return self._opening[address]

    async def _connect(self, address: str, permit: ConnectPermit) -> NodeConnection:
        try:
            await permit.wait()
            return await self._connect_now(address)
        finally:
            self._opening.pop(address, None)

    def _new_connection(self, address: str) -> NodeConnection:
        return NodeConnection(
            address, self._cluster_id, self, certificates=self._certificates, forwards_for=self.forwards_for
        )

    async def _connect_now(self, address: str) -> NodeConnection:
        connection = self._new_connection(address)
        # Even if all callers time out earlier, the next one should start at another node.
        late = asyncio.get_running_loop().call_later(CONNECT_PATIENCE_SECONDS, self._on_late, address)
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
        self._add(connection)
        self._take_welcome(connection.welcome)
        return connection

    def _add(self, connection: NodeConnection) -> None:
        address = connection.address
        self._refusing.discard(address)
        self._silent = [other for other in self._silent if other != address]
        self._tracker.met(connection.welcome.node, address)
        self.machine_kinds = tuple(connection.welcome.machine_kinds)
        self._open[address] = connection

    def _on_late(self, address: str) -> None:
        self._tracker.failed(address)
        self._silent = [*(other for other in self._silent if other != address), address][-MET_ADDRESSES_MAX:]

    def _check_node(self, connection: NodeConnection) -> None:
        """Close the connection and raise `NotSent` if no request may go to its node."""
        objection = self._objection_to(connection) or _version_objection(connection)
        if not objection and self.own_welcome is None and not self._tracker.is_ours(connection.welcome):
            if self._tracker.may_change_cluster(connection.address):
                self._tracker.forget_cluster()
                for other in [other for other in self._open.values() if other is not connection]:
                    self._open.pop(other.address).close()
            else:
                objection = f"{connection.address} belongs to another cluster than the one that this client has used"
        if objection:
            connection.close()
            raise NotSent(objection)

    def on_broken(self, connection: NodeConnection) -> None:
        """Drop a broken connection. Its calls have already failed."""
        if self._open.get(connection.address) is connection:
            del self._open[connection.address]
            self._tracker.failed(connection.address)
            self._refresh.soon()
        elif connection in self._abandoned:
            self._abandoned.remove(connection)
        if self._second is not None and self._second.address == connection.address:
            self._close_second()

    # -- following the leader and the membership --------------------------------------------------

    def on_welcome(self, connection: NodeConnection) -> None:
        if connection is self._second or self._open.get(connection.address) is connection:
            with suppress(NotSent):
                self._check_node(connection)  # an empty node may have joined another cluster
                self._take_welcome(connection.welcome)
                # Stale reads stay with a node that serves them, since it may hold their cursors.
                if self._is_searching or self._tracker.current not in self._open:
                    self._move_to_leader(connection.welcome)

    def _objection_to(self, connection: NodeConnection) -> str:
        return self.objection(connection.welcome.node) if self.objection is not None else ""

    def belong_to(self, node: str, welcome: Callable[[], pb.Welcome]) -> None:
        """This client forwards for `node`, and learns the leader from it."""
        self.own_node, self.own_welcome = node, welcome

    def lend_settings_to(self, other: Connections) -> None:
        """Make the connections of a client for renewals like these, and keep them informed."""
        other._cluster_id, other._follow_leader, other.context = self._cluster_id, self._follow_leader, self.context
        other.forwards_for, other.objection, other.is_wanted = self.forwards_for, self.objection, self.is_wanted
        other.own_node, other.own_welcome = self.own_node, self.own_welcome
        self._for_renewals = other
        if self.own_welcome is not None:
            other.follow_own_node()

    def follow_own_node(self) -> None:
        """Take the leader and the membership from the node that forwards through this client."""
        assert self.own_welcome is not None
        welcome = self.own_welcome()
        if self._is_closed:
            return
        self._tracker.observe(welcome)
        self._tell_of_silent_nodes(welcome)
        self._move_to_leader(welcome)
        if self._for_renewals is not None:
            self._for_renewals.follow_own_node()

    def _take_welcome(self, welcome: pb.Welcome) -> None:
        if self.own_welcome is not None:
            return  # the node's own view is at least as good
        if self._follow_leader:
            members = self._tracker.members
            self._tracker.observe(welcome)
            if members != self._tracker.members:
                self._refresh.reset_backoff()
            if not (members and welcome.members):
                self._refresh.soon()
        self._tell_of_silent_nodes(welcome)

    def _move_to_leader(self, welcome: pb.Welcome) -> None:
        is_outdated = welcome.term < self._tracker.term
        if self._follow_leader and welcome.leader and not is_outdated:
            self._is_searching &= not self._tracker.announced(welcome.leader, welcome.leader_address)
            self.leader_announced.set()
            self.leader_announced = asyncio.Event()

    def _stay_in_touch(self) -> bool:
        """Return whether the client will hear of new members. If not, connect to another node."""
        if (
            self.own_welcome is not None
            or not self._follow_leader
            or (self.is_wanted is not None and not self.is_wanted())
        ):
            self._refresh.stop()
            return True
        for connection in self._open.values():
            if connection.welcome.members:
                connection.ask()  # its machine may have vanished
                return True
        others = [each for each in self._tracker.candidates() if each not in self._open and each not in self._opening]
        random.shuffle(others)
        if others:
            self._begin_opening(others[0])
        return False

    # -- silent nodes -----------------------------------------------------------------------------

    def on_check(self, connection: NodeConnection) -> None:
        if self._is_closed:
            return
        silence = connection.silence()
        if self._open.get(connection.address) is not connection:
            if connection.is_idle and (silence is not None or connection is not self._second):
                connection.close()
        elif silence is None:
            if self._second is not None and self._second.address == connection.address:
                self._close_second()
        else:
            has_no_answer = silence.checks > 0 and not silence.has_answer
            if silence.check(is_awaited=connection.is_awaited):
                self._abandon(connection)
            elif self.own_welcome is not None:
                self._connect_to_all()
                self._tell_of_silent_nodes(self.own_welcome())
            elif not connection.is_idle or connection.address == self._tracker.current:
                silence.has_answer = False
                self._ask_others(connection)
                if has_no_answer and self._second is None and self._opening_second is None:
                    self._opening_second = asyncio.create_task(self._open_second(connection), context=self.context)

    def _connect_to_all(self) -> None:
        """One of the nodes will be the next leader, and its handshake overlaps the election."""
        for address in self._tracker.candidates():
            if address not in self._open:
                self._begin_opening(address)

    def _ask_others(self, silent: NodeConnection) -> None:
        self._connect_to_all()
        others = [each for each in (*self._open.values(), self._second) if each is not None and each is not silent]
        for other in others:
            other.ask()

    async def _open_second(self, silent: NodeConnection) -> None:
        second = self._new_connection(silent.address)
        try:
            await second.open(CONNECT_PATIENCE_SECONDS)
            self._check_node(second)
        except (NotSent, PeerRefused):
            return
        finally:
            self._opening_second = None
        if self._open.get(silent.address) is silent and silent.silence() is not None:
            self._second = second
            self._take_welcome(second.welcome)
        else:
            second.close()

    def _close_second(self) -> None:
        second, self._second = self._second, None
        if second is not None:
            second.close()

    def _tell_of_silent_nodes(self, welcome: pb.Welcome) -> None:
        """Apply what another node reports to each connection that is silent."""
        for connection in [*self._open.values()]:
            if (silence := connection.silence()) is None:
                continue
            silence.hear(connection.welcome, welcome, is_forwarding=connection.is_forwarding)
            if (busy := silence.busy) is not None:
                connection.explain_delay(f"{busy.node} is busy: {busy.activity}".removesuffix(": "))
            if silence.is_superseded:
                was_in_use = connection.address == self._tracker.current or not connection.is_idle
                self._abandon(connection)
                if was_in_use:
                    self._move_to_leader(welcome)

    def _abandon(self, connection: NodeConnection) -> None:
        address = connection.address
        del self._open[address]
        self._abandoned.append(connection)
        if (second := self._second) is not None and second.address == address:
            self._second = None
            self._add(second)
        else:
            self._on_late(address)
        connection.abandon()
        self._refresh.soon()


def _version_objection(connection: NodeConnection) -> str:
    """Why a node might reorder this client's commands. A node of 0.18.0 may only be starting."""
    welcome = connection.welcome
    if welcome.checks_order or welcome.cluster_version_min >= OLDEST_SERVED_VERSION:
        return ""
    return (
        f"{welcome.node} at {connection.address} is below cluster version {OLDEST_SERVED_VERSION}, which this client"
        " needs; upgrade the nodes before their clients, or start all members if they run replog 0.18.0"
    )
