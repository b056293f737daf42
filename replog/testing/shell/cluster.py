"""A cluster in virtual time: production nodes on virtual hosts, with virtual disks.

::

    async def main() -> None:
        async with VirtualCluster(KeyValueStore) as cluster:
            async with cluster.client() as client:
                await client.propose(b"...")
                cluster.kill(await cluster.leader())
                await client.propose(b"...")

    run(main(), seed=7)

Storage, replica, node, listener, peers and clients are the production code. Only the clock, the
disks, the network and the threads are virtual.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from inspect import iscoroutinefunction
from pathlib import Path
from random import Random
from shutil import rmtree
from tempfile import mkdtemp
from threading import get_ident
from typing import Any, Final, Self
from weakref import finalize

from replog.client import ReplogClient
from replog.config import KIB, MIB, ClusterConfig, NodeConfig
from replog.errors import NodeStopped, UnknownNode
from replog.node.driver.owner import Observer
from replog.node.handlers.interfaces import MoreServices
from replog.node.internals import group_of
from replog.node.node import Node
from replog.objects.machine import Objects
from replog.replica.replica import ReplicaConfig
from replog.service import on_sigterm
from replog.statemachine import DiskStateMachine, StateMachine
from replog.storage.data_directory import data_directory_of
from replog.storage.interface import Storage
from replog.testing.disks.virtual import VirtualDisk, open_virtual_storage
from replog.testing.shell.clients import VirtualClient
from replog.testing.shell.hosts import HOST, Host
from replog.testing.shell.running import virtual_loop
from replog.types import NodeId
from replog.validation.arguments import check_seconds

PORT: Final = 7000
LEADER_SECONDS_MAX: Final = 30.0
_POLL_SECONDS: Final = 0.02
_NODE_OPTIONS: Final[Mapping[str, Any]] = {"segment_bytes_max": 256 * KIB, "preallocate": False}
"""Small segments, as all disks are in memory."""


class VirtualNode(Node):
    """A node whose process can be killed while the test continues.

    Nothing runs in a killed process, so calls from outside it fail with `NodeStopped`.
    """

    def __init__(self, host: Host, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._process = host
        self._calls: set[asyncio.Timeout] = set()
        """Calls in flight from outside the node's process."""
        self._futures: set[asyncio.Future[Any]] = set()

    def killed(self) -> None:
        """Fail the calls in flight from outside."""
        for call in self._calls:
            call.reschedule(asyncio.get_running_loop().time())
        for future in tuple(self._futures):
            if not future.done():
                future.set_exception(self._was_killed())
        # The forwarder retries such a call in its caller's context, which the crash does not stop.
        if (forwarder := self._group.writes.client) is not None:
            forwarder.crash()

    def _was_killed(self) -> NodeStopped:
        return NodeStopped(f"the process of {self.config.node_id} was killed")

    async def _from_outside(self, work: Coroutine[Any, Any, Any]) -> Any:
        if self._process.crashed:
            work.close()
            raise self._was_killed()
        call = asyncio.timeout(None)
        try:
            async with call:
                self._calls.add(call)
                return await work
        except TimeoutError:
            if not call.expired():
                raise
            raise self._was_killed() from None
        finally:
            self._calls.discard(call)

    def submit(self, command: bytes) -> asyncio.Future[bytes]:
        """See `Node.submit`."""
        if self._process.crashed:
            return asyncio.get_running_loop().create_task(self.propose(command))
        future = super().submit(command)
        if HOST.get() is not self._process and not isinstance(future, asyncio.Task):
            self._futures.add(future)
            future.add_done_callback(self._futures.discard)
        return future


def _ends_when_killed(name: str, method: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Any]:
    @wraps(method)
    async def call(self: VirtualNode, *arguments: Any, **options: Any) -> Any:
        work = method(self, *arguments, **options)
        if HOST.get() is self._process:
            return await work
        if name not in ("stop", "wait_stopped"):
            return await self._from_outside(work)
        with suppress(NodeStopped):  # it has stopped, which is what they wait for
            await self._from_outside(work)
        return None

    return call


for _name in dir(Node):
    if not _name.startswith("_") and iscoroutinefunction(getattr(Node, _name)):
        setattr(VirtualNode, _name, _ends_when_killed(_name, getattr(Node, _name)))


class VirtualCluster:
    """Nodes `n1`, `n2`, ... on virtual hosts of the same names. Create it on a `VirtualLoop`.

    Its methods inject faults into whole nodes. `network`, `disks` and the loop offer finer ones.
    """

    def __init__(
        self,
        make_state_machine: Callable[[], StateMachine | Objects],
        *,
        count: int = 3,
        cluster_options: Mapping[str, Any] | None = None,
        node_options: Mapping[str, Any] | None = None,
        observers: Sequence[Observer] = (),
        services: Callable[[Node], MoreServices] | None = None,
    ) -> None:
        """Configure the cluster. `start` or `async with` starts it.

        - `make_state_machine`: returns a `StateMachine` or replicated objects, at each start of a
          node.
        - `cluster_options`, `node_options`: fields of `ClusterConfig` and `NodeConfig`.
        - `observers`: receive every event of every node.
        - `services`: as for `Node`.
        """
        self.names: tuple[NodeId, ...] = tuple(f"n{number}" for number in range(1, count + 1))
        self.addresses = {name: f"{name}:{PORT}" for name in self.names}
        self.config = ClusterConfig(
            **{"entry_bytes_max": MIB, "initial_members": self.addresses, **(cluster_options or {})}
        )
        self.nodes: dict[NodeId, VirtualNode] = {}
        """The running nodes, by name."""
        self._loop = virtual_loop()
        self.network = self._loop.network
        self.disks = {name: VirtualDisk(Random(f"disk {name} {self._loop.seed}")) for name in self.names}
        self._chance = Random(f"cluster {self._loop.seed}")
        self._make_state_machine = make_state_machine
        self._observers = observers
        self._services = services
        self._node_options = {**_NODE_OPTIONS, **(node_options or {})}
        self._killed: dict[NodeId, asyncio.Future[None]] = {}
        """By node: completes when its process is killed."""
        self._state_root = ""
        for name in self.names:
            self.network.host(name)  # so that each finds the others

    # -- starting and stopping --------------------------------------------------------------------

    async def start(self, *names: NodeId) -> None:
        """Start the named nodes, by default all. Raises what `Node.start` raises."""
        await asyncio.gather(*(self._start(name) for name in names or self.names))

    async def _start(self, name: NodeId) -> None:
        self._check_name(name)
        if name in self.nodes:
            raise RuntimeError(f"{name} runs already")
        node = self._boot(name)
        try:
            await self._on_machine(name, node.start())
        except BaseException:
            if self.nodes.get(name) is node:
                del self.nodes[name]
            raise

    def _boot(self, name: NodeId) -> VirtualNode:
        self.network.power_on(self._host_name(name))
        node = self.nodes[name] = self._make(name)
        self._killed[name] = self._loop.create_future()
        return node

    def _make(self, name: NodeId) -> VirtualNode:
        disk, chance = self.disks[name], Random(self._chance.random())
        ticks = self.config.election_timeout_ticks_min, self.config.election_timeout_ticks_max

        def open_storage(cluster: ClusterConfig, config: NodeConfig) -> Storage:
            storage = open_virtual_storage(disk, ReplicaConfig(cluster=cluster, node=config))
            if (directory := data_directory_of(storage)) and isinstance(state_machine, DiskStateMachine):
                files = directory.state_directory
                state_machine._replog_may_use_threads = False
                files.path = self.state_directory(name)
                if not files.exists:  # the virtual disk is new or was wiped
                    state_machine.discard(files.path)
            return storage

        with self.network.host(self._host_name(name)):  # the application's code runs in the node's process
            state_machine = self._make_state_machine()
        return VirtualNode(
            self.network.host(self._host_name(name)),
            self.config,
            self._node_config(name),
            state_machine,
            open_storage=open_storage,
            draw_timeout=lambda: chance.randint(*ticks),
            observers=self._observers,
            services=self._services,
            clock=self._loop.time,
        )

    def _host_name(self, name: NodeId) -> str:
        """The host on which the node runs. A subclass can move nodes to other hosts."""
        return name

    def _node_config(self, name: NodeId) -> NodeConfig:
        address = self.addresses[name]
        return NodeConfig(
            node_id=name, data_dir="data", bind_address=address, insecure_anywhere=True, **self._node_options
        )

    def state_directory(self, name: NodeId) -> str:
        """The real, temporary directory in which the node's `DiskStateMachine` keeps its files."""
        if not self._state_root:
            self._state_root = mkdtemp(prefix="replog-state-")
            finalize(self, rmtree, self._state_root, ignore_errors=True)
        path = Path(self._state_root, name)
        path.mkdir(exist_ok=True)
        return str(path)

    async def stop(self, *names: NodeId) -> None:
        """Stop the named nodes gracefully, by default all that are running."""
        await asyncio.gather(*(self._stop(name) for name in names or tuple(self.nodes)))

    async def _stop(self, name: NodeId) -> None:
        node = self._running(name)
        await self._on_machine(name, node.stop())
        if self.nodes.get(name) is node:
            del self.nodes[name]

    def _check_name(self, name: NodeId) -> None:
        if name not in self.names:
            raise UnknownNode(name, self.names)

    def _running(self, name: NodeId) -> VirtualNode:
        self._check_name(name)
        if name not in self.nodes:
            raise RuntimeError(f"{name} is not running; running nodes: {', '.join(sorted(self.nodes)) or 'none'}")
        return self.nodes[name]

    async def _on_machine(self, name: NodeId, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in the node's process. Also returns if that is killed meanwhile."""
        with self.network.host(self._host_name(name)):
            task = self._loop.create_task(work)
        try:
            await asyncio.wait([task, self._killed[name]], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            task.cancel()
            raise
        if task.done():
            task.result()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await self.stop()

    # -- using it ---------------------------------------------------------------------------------

    def client(self, addresses: Sequence[str] = (), **options: Any) -> ReplogClient:
        """Create a client of all nodes, or of those at `addresses`.

        It runs on the host that makes its first request; see `machine`.
        """
        return VirtualClient(addresses or list(self.addresses.values()), self._loop, **options)

    def machine(self, name: str) -> Host:
        """A host for client code, used as `with cluster.machine("c1"):`."""
        return self.network.host(name)

    def leaders(self) -> list[NodeId]:
        """The nodes that consider themselves leader."""
        return [name for name, node in self.nodes.items() if node.is_leader]

    async def leader(self) -> NodeId:
        """Wait until there is exactly one leader. Raises `TimeoutError`."""
        async with asyncio.timeout(LEADER_SECONDS_MAX):
            while len(leaders := self.leaders()) != 1:  # noqa: ASYNC110 - a killed process sends no event
                await asyncio.sleep(_POLL_SECONDS)
        return leaders[0]

    async def advance(self, seconds: float) -> None:
        """Advance virtual time by `seconds`, with every heartbeat. `skip` is faster."""
        await asyncio.sleep(seconds)

    async def skip(self, seconds: float) -> None:
        """Move cluster time and the date forward by `seconds`, in almost no time.

        The state's timers fire in order, each at its time. Nothing renews a lease meanwhile, and a
        sleeping task does not wake earlier. Raises `TimeoutError` if there is no leader.
        """
        check_seconds("seconds", seconds)
        left_ms = round(seconds * 1000)
        while left_ms > 0:
            node = self.nodes[await self.leader()]
            replica = group_of(node).started().replica
            with self.network.host(self._host_name(node.config.node_id)):
                wakes_at = replica.application.wakes_at()
            step_ms = left_ms if wakes_at is None else min(left_ms, max(0, wakes_at - node.cluster_time()))
            replica.log.clock.skip(step_ms)
            self._loop.skipped_seconds += step_ms / 1000
            await asyncio.sleep(self.config.tick_ms / 1000)  # the leader logs the time at its next tick
            left_ms -= step_ms + self.config.tick_ms
        await asyncio.sleep(self.config.tick_ms / 1000)

    def _move_to_this_thread(self) -> None:
        """Let the nodes accept calls from the current thread, which is about to run their loop."""
        for node in self.nodes.values():
            if (affinity := group_of(node).loop_affinity).thread:
                affinity.thread = get_ident()

    # -- faults -----------------------------------------------------------------------------------

    def kill(self, name: NodeId, *, power: bool = False) -> None:
        """Kill a node's process.

        With `power`, its host loses power too: unsynced data may be lost, and peers are not told
        that their connections have closed.
        """
        node = self._running(name)
        del self.nodes[name]
        self._killed[name].set_result(None)
        self._loop.crash(self._host_name(name), power=power)
        node.killed()
        if isinstance(node.state_machine, DiskStateMachine):
            node.state_machine.close()  # releases its files, and must not flush
        on_sigterm.forget(node.stop)  # the real process continues, and keeps a table of its nodes
        if power:
            self.disks[name].power_cut()
        else:
            self.disks[name].process_exit()

    async def restart(self, name: NodeId) -> None:
        """Restart a node, killing it first if it is running."""
        if name in self.nodes:
            self.kill(name)
        await self.start(name)

    def cut(self, *names: str) -> None:
        """Partition these hosts from all others, until `heal`."""
        known = self.network.host_names()
        for name in names:
            if name not in known:
                raise UnknownNode(name, tuple(known))
        others = [host for host in known if host not in names]
        self.network.part(names, others)

    def silence(self, source: str, target: str) -> None:
        """Cut the link from `source` to `target`, in that direction only."""
        self.network.link(source, target).change(cut=True)

    def heal(self) -> None:
        """End all partitions."""
        self.network.heal()
