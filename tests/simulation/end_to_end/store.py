"""The workload of the key-value store: transactions, leases and watches, by both of its APIs."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from random import Random
from typing import Final
from unittest.mock import patch

from cluster.chaos.stores import EtcdStore, NativeStore, SharedKeys, Store
from replog.kv import watch
from replog.kv.client import KeyValueClient
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.testing.histories import check_store
from replog.testing.shell.cluster import PORT
from replog.testing.shell.hosts import HOST
from replog.testing.shell.running import virtual_loop
from tests.simulation.end_to_end.faults import HEALING_SECONDS_MAX, ClusterFaults, end, random_cluster
from tests.simulation.end_to_end.grpc_client import GrpcClient
from tests.simulation.end_to_end.ledger import Recorder
from tests.unit.kv.engines import tiny_disk_steps
from tests.unit.kv.steps import tiny_steps

_LEASES_LATE_SECONDS_MAX: Final = 3.0
"""A new leader may give leases their full time again, and a second more."""


def run_store(seed: int, seconds: float = 5.0, *, on_disk: bool = False) -> Counter[str]:
    """`on_disk`: all nodes but n2 use the disk engine, so that the engines also meet each other."""
    recorder = Recorder()
    random = Random(f"store storm {seed}")
    queued_bytes_max = random.choice((watch.QUEUED_BYTES_MAX, 1_000))
    deletes_in_steps = tiny_steps() if seed % 2 else nullcontext()
    steps_on_disk = tiny_disk_steps() if on_disk else nullcontext()
    # Sets of watch queues are otherwise ordered by address, which no seed controls.
    in_order = patch.object(watch.WatchQueue, "__hash__", lambda _: 0)

    def make() -> KeyValueStore:
        return DiskKeyValueStore() if on_disk and HOST.get().name != "n2" else KeyValueStore()

    with steps_on_disk, patch.object(watch, "QUEUED_BYTES_MAX", queued_bytes_max), deletes_in_steps, in_order:
        return recorder.run(_run(make, random, recorder, seconds, lease_reads=seed % 3 == 1), seed)


async def _run(
    make: Callable[[], KeyValueStore], random: Random, recorder: Recorder, seconds: float, *, lease_reads: bool
) -> None:
    options = EtcdOptions(progress_seconds=0.5, lease_reads=lease_reads)
    cluster = random_cluster(make, random, services=lambda node: EtcdApi(node, options))
    machines = [f"c{number}" for number in range(random.randint(2, 4))]
    keys = SharedKeys("shared/", virtual_loop().time, random)
    stores: list[Store] = []

    def store() -> Store:
        """Users of both APIs take turns."""
        if len(stores) % 2:
            made: Store = EtcdStore(GrpcClient(random.sample(cluster.names, len(cluster.names)), PORT), b"shared/")
        else:
            follows = random.random() < 0.5
            made = NativeStore(KeyValueClient(cluster.client(follow_leader=follows)), b"shared/")
        stores.append(made)
        return made

    async def use(machine: str) -> None:
        mine = store()
        while True:
            await keys.use(mine, machine, random.choice((0.5, 1.0, 3.0)))
            await asyncio.sleep(random.expovariate(15))

    faults = ClusterFaults(cluster, machines, recorder, random)
    await cluster.start()
    await keys.begin(store())
    working: list[asyncio.Task[None]] = []
    for machine in (*machines, *machines):
        with cluster.machine(machine):
            working.append(asyncio.create_task(use(machine)))
    following: list[asyncio.Task[None]] = []
    for number, machine in enumerate((*machines, *machines)):
        with cluster.machine(machine):
            following.append(asyncio.create_task(keys.follow(store(), f"w{number}")))
    async with faults.active():
        await asyncio.wait([*working, *following], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        await end(*working)
        await faults.heal()
        last = store()
        recorder.broken += filter(None, [await keys.leases_end(last, _LEASES_LATE_SECONDS_MAX)])
        recorder.broken += filter(None, [await keys.end(last, HEALING_SECONDS_MAX)])
        await end(*following)
        for each in stores:
            await each.close()
    recorder.broken += [key.explain() for key in check_store(keys.operations, configurations_max=300_000).failed]
    recorder.met.update({f"{kind} {outcome}": count for (kind, outcome), count in keys.counts.items()})
