"""`ThreadedNode`: a node in a background thread, with an asyncio API."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import TracebackType
from typing import ParamSpec, Self

from prometheus_client import CollectorRegistry

from replog.blocking.loop_thread import LoopThread
from replog.blocking.node import at_once, close_forgotten, running_thread, start_thread, state_of
from replog.client.requests import Consistency
from replog.config import ClusterConfig, NodeConfig
from replog.errors import NodeStopped
from replog.node import on_sigterm
from replog.node.driver.owner import Observer
from replog.node.node import Node
from replog.node.status import NodeStatus
from replog.objects.access import ObjectAccess
from replog.objects.machine import Objects
from replog.objects.replicated import Replicated
from replog.raft.rules.membership import MembershipChange
from replog.replica.effects import Result
from replog.statemachine import StateMachine
from replog.storage.interface import Storage
from replog.types import EntryId, Index, NodeId, Page, SnapshotMeta

_P = ParamSpec("_P")


class ThreadedNode(ObjectAccess):
    """A `Node` that runs in its own thread, so that it survives stalls of your event loop.

    ::

        async with replog.ThreadedNode(cluster, config, flags) as node:
            await node.call(flags.put, "dark", True)

    A handler that blocks the loop for seconds would cost a plain `Node` its leadership and delay
    its other clients. `ThreadedNode` avoids both, at slightly higher latency per call.

    Methods, arguments and errors are those of `replog.Node`, except that these must be awaited:
    `status`, `leader_hint`, `other_addresses`, `staleness_seconds` and `not_ready_reason`. Any
    event loop in the process may use the node.

    Locks are renewed on your loop, so give them a `ttl` of three times the longest stall. Commands,
    queries and observers run in the node's thread.
    """

    _objects_ready = False
    _started: LoopThread | None = None

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        state_machine: StateMachine | Objects,
        *,
        registry: CollectorRegistry | None = None,
        open_storage: Callable[[ClusterConfig, NodeConfig], Storage] | None = None,
        draw_timeout: Callable[[], int] | None = None,
        observers: Sequence[Observer] = (),
    ) -> None:
        """See `replog.Node`."""
        self._node = Node(
            cluster,
            config,
            state_machine,
            registry=registry,
            open_storage=open_storage,
            draw_timeout=draw_timeout,
            observers=observers,
        )
        self.cluster = cluster
        self.config = config

    # -- start and stop ---------------------------------------------------------------------------

    async def start(self) -> None:
        """See `replog.Node.start`."""
        thread = self._started = start_thread(self._node, self._started)
        try:
            await thread.ask(self._node.start)
        except BaseException:
            await asyncio.shield(thread.aclose())
            raise
        on_sigterm.set_handler()

    async def stop(self) -> None:
        """See `replog.Node.stop`."""
        if self._started is not None:
            await self._started.aclose()
            on_sigterm.reset_handler()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    def __del__(self) -> None:
        close_forgotten(self, self._started)

    def __repr__(self) -> str:
        return f"<replog.ThreadedNode {self.config.node_id} {state_of(self._started)}>"

    async def wait_stopped(self) -> None:
        """See `replog.Node.wait_stopped`."""
        thread = self._loop_thread
        with suppress(NodeStopped):
            await thread.ask(self._node.wait_stopped)

    # -- writing and reading ----------------------------------------------------------------------

    async def propose(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """See `replog.Node.propose`."""
        return await self._loop_thread.ask(lambda: self._node.propose(command, timeout=timeout), timeout)

    async def propose_many(self, commands: Sequence[bytes], *, timeout: float | None = None) -> list[Result]:
        """See `replog.Node.propose_many`."""
        return await self._loop_thread.ask(lambda: self._node.propose_many(commands, timeout=timeout), timeout)

    async def query(
        self,
        request: bytes,
        consistency: Consistency = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """See `replog.Node.query`."""
        return await self._loop_thread.ask(
            lambda: self._node.query(request, consistency, max_age, timeout), timeout, reads=True
        )

    async def read_barrier(self, *, timeout: float | None = None) -> Index:
        """See `replog.Node.read_barrier`."""
        return await self._loop_thread.ask(lambda: self._node.read_barrier(timeout=timeout), timeout, reads=True)

    async def lease_read(self, *, timeout: float | None = None) -> Index:
        """See `replog.Node.lease_read`."""
        return await self._loop_thread.ask(lambda: self._node.lease_read(timeout=timeout), timeout, reads=True)

    async def staleness_seconds(self) -> float:
        """See `replog.Node.staleness_seconds`."""
        return await self._loop_thread.ask(lambda: at_once(self._node.staleness_seconds))

    async def query_with_index(self, request: bytes, *, timeout: float | None = None) -> tuple[bytes, Index]:
        """See `ObjectAccess.query_with_index`."""
        return await self._loop_thread.ask(
            lambda: self._node.query_with_index(request, timeout=timeout), timeout, reads=True
        )

    async def follow(self, since: Index, objects: Sequence[str] = ()) -> Page:
        """See `ObjectAccess.follow`."""
        return await self._loop_thread.ask(lambda: self._node.follow(since, objects))

    def _newest_index(self) -> Index:
        return self.applied_index

    def _own_objects(self) -> Sequence[Replicated] | None:
        return self._node._own_objects()

    async def _before_objects(self, timeout: float | None = None, *, reads: bool = False) -> None:
        """See `ObjectAccess`."""
        await self._loop_thread.ask(lambda: self._node._before_objects(timeout, reads=reads), timeout, reads=True)
        self._objects_ready = self._node._objects_ready

    async def wait_for(
        self, seconds: float, method: Callable[_P, object], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> bool:
        """See `ObjectAccess.wait_for`."""
        return await self._loop_thread.ask(lambda: self._node.wait_for(seconds, method, *args, **kwargs))

    # -- operating --------------------------------------------------------------------------------

    async def transfer_leadership(self, target: NodeId | None = None, *, timeout: float | None = None) -> None:
        """See `replog.Node.transfer_leadership`."""
        await self._loop_thread.ask(lambda: self._node.transfer_leadership(target, timeout=timeout))

    async def change_membership(
        self, changes: Sequence[MembershipChange], *, force: bool = False, timeout: float | None = None
    ) -> EntryId:
        """See `replog.Node.change_membership`."""
        return await self._loop_thread.ask(lambda: self._node.change_membership(changes, force=force, timeout=timeout))

    async def replace_member(
        self,
        outgoing: NodeId,
        incoming: NodeId,
        address: str = "",
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> Index:
        """See `replog.Node.replace_member`."""
        return await self._loop_thread.ask(
            lambda: self._node.replace_member(outgoing, incoming, address, force=force, timeout=timeout)
        )

    async def readmit_member(
        self, node_id: NodeId, address: str = "", *, force: bool = False, timeout: float | None = None
    ) -> Index:
        """See `replog.Node.readmit_member`."""
        return await self._loop_thread.ask(
            lambda: self._node.readmit_member(node_id, address, force=force, timeout=timeout)
        )

    async def take_snapshot(self, *, timeout: float | None = None) -> SnapshotMeta | None:
        """See `replog.Node.take_snapshot`."""
        return await self._loop_thread.ask(lambda: self._node.take_snapshot(timeout=timeout), timeout, reads=True)

    # -- status -----------------------------------------------------------------------------------

    @property
    def failure(self) -> Exception | None:
        """See `replog.Node.failure`."""
        return self._node.failure

    @property
    def is_leader(self) -> bool:
        return self._node.is_leader

    @property
    def applied_index(self) -> Index:
        """See `replog.Node.applied_index`."""
        return self._node.applied_index

    @property
    def bound_address(self) -> str:
        """The `host:port` that the node listens on."""
        return self._node.bound_address

    async def leader_hint(self) -> tuple[NodeId | None, str | None]:
        """See `replog.Node.leader_hint`."""
        return await self._loop_thread.ask(lambda: at_once(self._node.leader_hint))

    async def other_addresses(self) -> list[str]:
        """See `replog.Node.other_addresses`."""
        return await self._loop_thread.ask(lambda: at_once(self._node.other_addresses))

    async def status(self) -> NodeStatus:
        """See `replog.Node.status`."""
        if self._started is not None and self._started.has_ended:
            return self._node.status()
        return await self._loop_thread.ask(lambda: at_once(self._node.status))

    async def not_ready_reason(self) -> str:
        """See `replog.Node.not_ready_reason`."""
        if self._started is None or self._started.has_ended:
            return self._node.not_ready_reason()
        return await self._loop_thread.ask(lambda: at_once(self._node.not_ready_reason))

    @property
    def _loop_thread(self) -> LoopThread:
        return running_thread(self._node, self._started)
