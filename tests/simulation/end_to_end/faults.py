"""Selects faults by seed for a cluster with real clients, and restarts its nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any, Final

from replog.config import TEST_MIN
from replog.errors import ReplogError, StorageError
from replog.testing.shell import VirtualCluster
from replog.testing.shell.running import virtual_loop
from replog.testing.simulator.clock import SECOND
from replog.testing.simulator.faults import DURATIONS_MS, FaultInjector
from tests.simulation.end_to_end.ledger import Broken, Recorder, retrieve_error

HEALING_SECONDS_MAX: Final = 30.0


def random_cluster(make: Callable[[], Any], random: Random, **options: Any) -> VirtualCluster:
    return VirtualCluster(
        make,
        count=random.choice((1, 3, 3, 3, 5)),
        cluster_options={"state_digest_entries": random.choice((0, 16))},
        node_options={
            "sync_mode": random.choice(("inline", "thread", "adaptive")),
            "thrifty_after_requests": Random(f"quickest {virtual_loop().seed}").choice((0, 1, 2, 6)),
            **(TEST_MIN if random.random() < 0.3 else {}),
        },
        **options,
    )


class ClusterFaults(FaultInjector):
    """Injects faults inside `active`, until `heal`."""

    overlaps = False

    def __init__(self, cluster: VirtualCluster, clients: list[str], recorder: Recorder, random: Random) -> None:
        self._loop = virtual_loop()
        super().__init__(cluster, random, recorder.coverage, lambda _: None)
        self._clients, self._recorder = clients, recorder
        self._down: dict[str, float] = {}
        """When each node that does not run is restarted."""
        self._tasks: list[asyncio.Task[None]] = []
        self._starts: list[asyncio.Task[None]] = []
        node, tcp = self.on_a_node, self.connection_faults()
        faults = (
            *(tcp[kind] for kind in ("half-closed", "unread", "reset", "forgotten")),
            node(self.kill),
            node(partial(self.fail_disk, sync_share=1)),
            node(partial(self.fail_disk, sync_share=0)),
            node(lambda name: setattr(cluster.disks[name], "fail_opens", random.randint(1, 3))),
            node(self.fill_disk),
            tcp["unread link"],
            node(self._exhaust_descriptors),
            lambda: self.partition(random.choice(DURATIONS_MS)),
            node(self._pause),
            node(self._power_cut),
            *(tcp[kind] for kind in ("cut link", "fragmenting link", "slow link")),
            self._as_task(partial(self._request, "take_snapshot")),
            self._as_task(self._stray_connection),
            self._as_task(partial(self._request, "transfer_leadership")),
        )
        chosen = sorted(random.sample(faults, random.choice((0, 2, 3, 4, 6, 9))), key=faults.index)
        self._chosen = [(random.uniform(0.2, 3.0), fault) for fault in chosen]

    def hosts(self) -> list[str]:
        return [*self.cluster.names, *self._clients]

    def targets(self) -> list[str]:
        return [*self.cluster.names, *self.cluster.leaders()]

    @asynccontextmanager
    async def active(self) -> AsyncIterator[None]:
        """Begin the faults, and restart nodes as a supervisor would. Then stop the cluster."""
        supervisor = asyncio.create_task(self._supervise())
        for rate, fault in self._chosen:
            self.repeat(rate, fault)
        try:
            yield
        finally:
            self.end_us = 0
            await end(supervisor, *self._starts)
        await self.cluster.stop()
        await asyncio.sleep(6.0)  # until connections whose peer does not read have closed

    async def heal(self) -> None:
        """End all faults, and wait for all nodes and one leader. Broken connections stay broken."""
        self.restore()
        cluster, paused_until = self.cluster, self._recorder.paused_until
        await end(*self._tasks)
        for source in self.hosts():
            if self.network.host(source).paused:
                self._loop.resume(source)
                paused_until[source] = self._loop.time()
            self.network.host(source).connections_max = None
        await eventually(
            lambda: len(cluster.leaders()) == 1 and len(cluster.nodes) == len(cluster.names),
            lambda: f"the leaders among {[*cluster.nodes]} are {cluster.leaders()}",
        )

    # --- Nodes

    async def _supervise(self) -> None:
        while True:
            for name in self.cluster.names:
                node = self.cluster.nodes.get(name)
                if node is not None and node.failure is not None:
                    if not isinstance(node.failure, (StorageError, OSError)):
                        self._recorder.broken.append(f"{name} failed: {node.failure!r}")
                    self.coverage.add("nodes failed")
                    self.kill(name)
                elif node is None and self._down.get(name, 0.0) <= self._loop.time():
                    self._down[name] = float("inf")
                    self._starts.append(asyncio.create_task(self._start(name)))
            await asyncio.sleep(0.05)

    async def _start(self, name: str) -> None:
        try:
            await self.cluster.start(name)
        except (ReplogError, OSError) as error:
            self.coverage.add(f"starts refused: {type(error).__name__}")
            self._down[name] = self._loop.time() + 0.5

    def kill(self, name: str, *, power: bool = False) -> None:
        if name in self.cluster.nodes:
            self.coverage.add("crashes")
            self.cluster.kill(name, power=power)
            self._down[name] = self._loop.time() + self.random.choice((0.01, 0.3, 3.0)) * self.random.random()

    def _power_cut(self, name: str) -> None:
        for each in self.cluster.names if self.random.random() < 0.1 else [name]:
            self.kill(each, power=True)

    def _pause(self, name: str) -> None:
        self._recorder.paused_until[name] = self._loop.time() + self.pause(name, 3000) / SECOND

    def _as_task(self, fault: Callable[[str], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        return self.on_a_node(lambda name: self._tasks.append(asyncio.create_task(fault(name))))

    async def _request(self, method: str, name: str) -> None:
        node = self.cluster.nodes.get(name)
        if node is None:
            return
        with self.cluster.machine(name):
            task = asyncio.create_task(getattr(node, method)(timeout=1.0))
        task.add_done_callback(retrieve_error)
        await asyncio.wait([task], timeout=1.5)
        error = task.exception() if task.done() and not task.cancelled() else None
        if error is not None and not isinstance(error, (ReplogError, OSError)):
            self._recorder.broken.append(f"an operator of {name} got {error!r}")

    # --- Connections

    def _exhaust_descriptors(self, name: str) -> None:
        host = self.network.host(name)
        host.connections_max = host.connections + self.random.randint(0, 2)
        self.clock.after(self.a_while_us(), setattr, host, "connections_max", None)

    async def _stray_connection(self, name: str) -> None:
        """Connect, send something invalid or nothing, and perhaps never read."""
        random = self.random
        data = random.choice(
            (
                b"",
                b"GET / HTTP/1.1\r\n",
                b"GET /metrics HTTP/1.1\r\nHost: n\r\n\r\n" * 50,
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + random.randbytes(100),
                random.randbytes(300),
                b"GET /replog HTTP/1.1\r\nHost: n\r\nConnection: Upgrade\r\nUpgrade: replog-peer\r\n\r\n\xff\xff",
            )
        )
        with self.cluster.machine("stray"):
            try:
                transport, _ = await self._loop.create_connection(asyncio.Protocol, name, 7000)
            except OSError:
                return
            try:
                transport.write(data)
                if random.random() < 0.5:
                    transport.pause_reading()
                await asyncio.sleep(self.a_while_us() / SECOND)
            finally:
                transport.abort()


async def eventually(condition: Callable[[], bool], problem: Callable[[], str]) -> None:
    deadline = virtual_loop().time() + HEALING_SECONDS_MAX
    while not condition():
        if virtual_loop().time() > deadline:
            raise Broken(f"{HEALING_SECONDS_MAX:g} s after the faults, {problem()}")
        await asyncio.sleep(0.1)


async def end(*tasks: asyncio.Task[None]) -> None:
    """Cancel them. Raises what one of them has raised."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for task in tasks:
        if not task.cancelled():
            task.result()
