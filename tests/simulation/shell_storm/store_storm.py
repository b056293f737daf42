"""A storm over the key-value store: transactions, leases and watches, by both of its APIs."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from random import Random
from typing import Final
from unittest.mock import patch

from replog.config import TEST_MIN
from replog.kv import watch
from replog.kv.client import KeyValueClient
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.testing.histories import Verdict, check_store
from replog.testing.shell import VirtualLoop, run
from replog.testing.shell.cluster import PORT, VirtualCluster
from replog.testing.shell.hosts import HOST
from replog.testing.shell.running import virtual_loop
from replog.testing.stores import EtcdStore, NativeStore, SharedKeys, Store
from tests.simulation.shell_storm.grpc_client import GrpcClient
from tests.simulation.shell_storm.ledger import Broken, Witness
from tests.simulation.shell_storm.weather import Weather, end
from tests.unit.kv.engines import tiny_disk_steps
from tests.unit.kv.steps import tiny_steps

HEALING_SECONDS_MAX: Final = 30.0
_FAREWELL_SECONDS_MAX: Final = 6.0
_LEASES_LATE_SECONDS_MAX: Final = 3.0
"""A new leader may give leases their full time again, and a second more."""
_SECONDS_MAX: Final = 600.0


def store_storm(seed: int, seconds: float = 5.0, *, on_disk: bool = False) -> Counter[str]:
    """Run the storm of `seed`; returns what it met. Raises `Broken` and its kin.

    `on_disk`: all nodes but n2 use the disk engine, so that the engines also meet each other.
    """
    witness = Witness()
    loop = VirtualLoop(seed)
    random = Random(f"store storm {seed}")
    queued_bytes_max = random.choice((watch.QUEUED_BYTES_MAX, 1_000))
    deletes_in_steps = tiny_steps() if seed % 2 else nullcontext()
    steps_on_disk = tiny_disk_steps() if on_disk else nullcontext()

    def make() -> KeyValueStore:
        return DiskKeyValueStore() if on_disk and HOST.get().name != "n2" else KeyValueStore()

    with steps_on_disk, witness, patch.object(watch, "QUEUED_BYTES_MAX", queued_bytes_max), deletes_in_steps:
        keys = run(
            _storm(make, random, witness, seconds, lease_reads=seed % 3 == 1), loop=loop, seconds_max=_SECONDS_MAX
        )
    judged = check_store(keys.operations, configurations_max=300_000)
    if judged.verdict is not Verdict.LINEARIZABLE:
        witness.broken += [key.explain() for key in judged.failed]
    if witness.broken:
        raise Broken("\n".join(witness.broken[:20]))
    witness.met.update({f"{kind} {outcome}": count for (kind, outcome), count in keys.counts.items()})
    return witness.met


async def _storm(
    make: Callable[[], KeyValueStore], random: Random, witness: Witness, seconds: float, *, lease_reads: bool
) -> SharedKeys:
    cluster = VirtualCluster(
        make,
        count=random.choice((1, 3, 3, 3, 5)),
        cluster_options={"state_digest_entries": random.choice((0, 16))},
        node_options={
            "sync_mode": random.choice(("inline", "thread", "adaptive")),
            "thrifty_after_requests": Random(f"quickest {virtual_loop().seed}").choice((0, 1, 2, 6)),
            **(TEST_MIN if random.random() < 0.3 else {}),
        },
        services=lambda node: EtcdApi(node, EtcdOptions(progress_seconds=0.5, lease_reads=lease_reads)),
    )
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

    weather = Weather(cluster, [*cluster.names, *machines], witness, random)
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
    striking = asyncio.create_task(weather.strike())
    await asyncio.wait([striking, *working, *following], timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    await end(striking, *working)
    weather.end()

    keeping = asyncio.create_task(weather.keep_nodes_running())
    async with asyncio.timeout(HEALING_SECONDS_MAX):
        while len(cluster.leaders()) != 1 or len(cluster.nodes) < len(cluster.names):
            await asyncio.sleep(0.1)
    last = store()
    witness.broken += filter(None, [await keys.leases_end(last, _LEASES_LATE_SECONDS_MAX)])
    witness.broken += filter(None, [await keys.end(last, HEALING_SECONDS_MAX)])
    await end(keeping, *following)
    for each in stores:
        await each.close()
    await cluster.stop()
    await asyncio.sleep(_FAREWELL_SECONDS_MAX)
    return keys
