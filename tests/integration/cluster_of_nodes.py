"""Real nodes on one loop: real sockets on loopback, disks in memory (or real ones), short ticks."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from replog.config import ClusterConfig, NodeConfig
from replog.node.driver.owner import Observer
from replog.node.handlers.interfaces import MoreServices
from replog.node.node import Node
from replog.node.status import NodeStatus
from replog.server.local_files import free_ports
from replog.statemachine import StateMachine
from replog.storage.interface import Storage
from replog.testing.disks.memory_storage import MemoryDisk, MemoryStorage
from tests.support.certificates import Authority
from tests.unit.replica.harness import Register


async def until(condition: Callable[[], bool], seconds: float = 30.0) -> None:
    """Wait for `condition`, looking at it each hundredth of a second."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.01)


class NodeCluster:
    """Nodes n1, n2, ... of one cluster; `disks` outlive the nodes."""

    authority: Authority | None = None
    """Makes a certificate for each node; None: they speak plain text."""

    def __init__(self, size: int, *, make_machine: Callable[[], StateMachine] = Register, **settings: Any) -> None:
        self.ports = free_ports(size)
        self.names = [f"n{number}" for number in range(1, size + 1)]
        self.cluster = ClusterConfig(
            initial_members={name: f"127.0.0.1:{port}" for name, port in zip(self.names, self.ports, strict=True)},
            tick_ms=10,
            heartbeat_ticks=3,
            election_timeout_ticks_min=25,
            election_timeout_ticks_max=50,
        )
        self.settings = settings
        self.make_machine = make_machine
        self.disks = {name: MemoryDisk() for name in self.names}
        self.nodes: dict[str, Node] = {}
        self.wrap: Callable[[str, Storage], Storage] = lambda _, storage: storage
        self.observers: Sequence[Observer] = ()
        self.services: Callable[[Node], MoreServices] | None = None

    def config(self, name: str) -> NodeConfig:
        address = f"127.0.0.1:{self.ports[self.names.index(name)]}"
        settings = {"node_id": name, "data_dir": f"memory/{name}", "bind_address": address, **self.settings}
        if self.authority is not None:
            settings["certificates"] = os.path.dirname(self.authority.node(name).certificate)
        return NodeConfig(insecure=True, **settings)

    async def start(self, name: str) -> Node:
        def open_storage(cluster: ClusterConfig, config: NodeConfig) -> Storage:
            return self.wrap(name, MemoryStorage.open(self.disks[name], cluster, config))

        node = Node(
            self.cluster,
            self.config(name),
            self.make_machine(),
            open_storage=open_storage,
            observers=self.observers,
            services=self.services,
            clock=asyncio.get_running_loop().time,
        )
        await node.start()
        self.nodes[name] = node
        return node

    async def leader(self, *, other_than: str | None = None) -> Node:
        """The leader, once it has applied an entry of its term. Followers may still lag."""
        found: list[Node] = []

        def is_established() -> bool:
            found[:] = [node for name, node in self.nodes.items() if node.is_leader and name != other_than]
            return len(found) == 1 and _has_applied_its_term(found[0])

        await until(is_established)
        return found[0]

    async def settled(self) -> Node:
        """The leader, once the running nodes have `settled`."""
        await settled(*(node for node in self.nodes.values() if node._group.is_running))
        return await self.leader()

    def followers(self) -> list[Node]:
        return [node for node in self.nodes.values() if not node.is_leader]

    async def stop(self) -> None:
        stops: list[Awaitable[None]] = [node.stop() for node in self.nodes.values()]
        await asyncio.gather(*stops)


def _has_applied_its_term(node: Node) -> bool:
    replica = node._group.started().replica
    return replica.core.term_at(replica.applied_index) == replica.core.term


async def settled(*members: Node) -> None:
    """Wait until `members` are connected, follow one of them, and have applied its whole log.

    By then the leader has logged their incarnations and the cluster version, so an idle cluster's
    log stays as it is.
    """
    await until(lambda: _are_settled([node.status() for node in members]))


def _are_settled(statuses: Sequence[NodeStatus]) -> bool:
    leader = max(statuses, key=lambda status: status.role == "leader")
    matched = {leader.node_id: leader.last_index} | {peer.node: peer.match_index for peer in leader.peers}
    are_all_running = len(statuses) == len(leader.membership.members)
    version = min(status.cluster_version_max for status in statuses) if are_all_running else 0
    return leader.role == "leader" and all(
        (status.leader, status.term) == (leader.node_id, leader.term)
        and status.applied_index == matched.get(status.node_id) == leader.last_index
        and leader.membership.members[status.node_id].incarnation == status.incarnation
        and status.cluster_version >= version
        and status.staleness_seconds is not None
        and not (status.bootstrap_pending or status.peer_errors.keys() & {other.node_id for other in statuses})
        for status in statuses
    )


@asynccontextmanager
async def nodes(size: int = 3, *, authority: Authority | None = None, **settings: Any) -> AsyncIterator[NodeCluster]:
    """A running, settled cluster; with `authority` it speaks TLS."""
    made = NodeCluster(size, **settings)
    made.authority = authority
    async with running(made) as cluster:
        yield cluster


@asynccontextmanager
async def running(cluster: NodeCluster) -> AsyncIterator[NodeCluster]:
    """Start all its nodes, and wait until they have settled."""
    try:
        for name in cluster.names:
            await cluster.start(name)
        await cluster.settled()
        yield cluster
    finally:
        await cluster.stop()


def metric(node: Node, name: str) -> float:
    """What the node's metrics say now."""
    value = node.registry.get_sample_value(name)
    assert value is not None
    return value
