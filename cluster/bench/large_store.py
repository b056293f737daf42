"""Memory use and worst-case latency of a store with a million keys.

One sequential writer and one sequential reader run during snapshots, compaction and deletion. The
slowest request is reported.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Final

from cluster.bench.processes import Stolen, rss_bytes
from cluster.bench.tables import Lines, header
from replog.client.admin import AdminClient
from replog.kv.client import KeyValueClient
from replog.kv.commands import Delete, end_of
from replog.kv.versions.keyspace import KEPT_MS
from replog.server.local import LocalCluster
from replog.server.process import quieten_garbage_collection
from replog.types import NodeId

SNAPSHOTS: Final = 5
"""Snapshots per node. From the third on, each also removes an old one."""
_PUTS_PER_BATCH: Final = 1_000
_BATCHES_IN_FLIGHT: Final = 8
_SETTLE_SECONDS: Final = 3.0
_PREFIX: Final = b"large/"


@dataclass(slots=True)
class Probe:
    """Sequential puts and reads."""

    store: KeyValueClient
    put_seconds: list[float] = field(default_factory=list)
    read_seconds: list[float] = field(default_factory=list)

    async def during(self, work: Callable[[], Awaitable[object]], settle_seconds: float = _SETTLE_SECONDS) -> float:
        """Measure during `work` and shortly after it. Returns its duration."""
        self.put_seconds.clear()
        self.read_seconds.clear()
        calls = [
            asyncio.create_task(self._repeat(lambda: self.store.put(b"probe", b"v"), self.put_seconds)),
            asyncio.create_task(self._repeat(lambda: self.store.get_value(b"probe"), self.read_seconds)),
        ]
        try:
            await asyncio.sleep(0.1)
            began = time.perf_counter()
            await work()
            took = time.perf_counter() - began
            await asyncio.sleep(settle_seconds)  # some of the work is deferred
        finally:
            for call in calls:
                call.cancel()
            await asyncio.gather(*calls, return_exceptions=True)
        return took

    async def _repeat(self, call: Callable[[], Awaitable[object]], seconds: list[float]) -> None:
        while True:
            began = time.perf_counter()
            try:
                await call()
            finally:
                seconds.append(time.perf_counter() - began)


async def large_store(where: str, *, keys: int) -> Lines:
    """Two tables: memory, and the longest calls."""
    local = LocalCluster.create(where, 3, cluster_id="large", process={"app": "kv", "log_level": "warning"})
    with local:
        local.start_all()
        await local.wait_serving()
        await local.wait_leader()
        await asyncio.sleep(_SETTLE_SECONDS)
        before = _memory(local)
        quieten_garbage_collection()
        async with KeyValueClient(local.client()) as store, AsyncExitStack() as opened:
            nodes = [await opened.enter_async_context(AdminClient(at, timeout=120.0)) for at in local.addresses]
            await fill(store, keys)
            await asyncio.sleep(_SETTLE_SECONDS)
            leader = await local.wait_leader()
            added = {name: (size - before[name]) / 1e6 for name, size in _memory(local).items()}
            yield header("keys", "leader, added MB", "followers, added MB", labels=0)
            most = max(size for name, size in added.items() if name != leader)
            yield f"| {keys:,} | {added[leader]:.0f} | {most:.0f} |"
            yield ""
            yield header("during", "duration s", "puts", "longest put, ms", "reads", "longest read, ms", "stolen")
            await _snapshots(nodes)  # this waits for those that they have begun by themselves
            probe = Probe(store)
            for name, work in _tasks(nodes, store):
                stolen = Stolen()
                yield _row(name, await probe.during(work), probe, stolen.share())
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()


def _memory(local: LocalCluster) -> dict[NodeId, int]:
    return {name: rss_bytes(local.process(name).pid) for name in local.nodes}


async def fill(store: KeyValueClient, keys: int) -> None:
    """Keys of 32 bytes with values of 100."""
    following = iter(range(0, keys, _PUTS_PER_BATCH))

    async def put() -> None:
        for first in following:
            numbers = range(first, min(keys, first + _PUTS_PER_BATCH))
            await store.put_many([(b"%b%026d" % (_PREFIX, each), b"%0100d" % each) for each in numbers])

    await asyncio.gather(*(put() for _ in range(_BATCHES_IN_FLIGHT)))


async def _snapshots(nodes: list[AdminClient]) -> None:
    await asyncio.gather(*(node.take_snapshot() for node in nodes))


def _tasks(nodes: list[AdminClient], store: KeyValueClient) -> list[tuple[str, Callable[[], Awaitable[object]]]]:
    """The operations to measure, in order."""

    async def compact() -> None:
        await store.compact(await store.put(b"probe", b"v"))
        await asyncio.sleep(KEPT_MS / 1000)  # the memory is freed then

    return [
        ("nothing else", lambda: asyncio.sleep(_SETTLE_SECONDS)),
        *[("all nodes write a snapshot", lambda: _snapshots(nodes))] * SNAPSHOTS,
        ("every key is deleted", lambda: store.execute(Delete(_PREFIX, end_of(_PREFIX)), timeout=60.0)),
        ("all of that is compacted", compact),
    ]


def _row(name: str, took: float, probe: Probe, stolen: float) -> str:
    puts, reads = probe.put_seconds, probe.read_seconds
    return (
        f"| {name} | {took:.2f} | {len(puts):,} | {max(puts) * 1e3:.1f} | {len(reads):,} | {max(reads) * 1e3:.1f} "
        f"| {stolen:.0%} |"
    )
