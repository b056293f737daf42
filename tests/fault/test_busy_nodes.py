"""Real processes keep their leader while application code or the garbage collector runs."""

import asyncio
import importlib
import itertools
import re
from contextlib import suppress
from pathlib import Path

import pytest

from replog import ReplogError
from replog.client import AdminClient

pytestmark = pytest.mark.long

SHOP = """
import ctypes, gc, time
from dataclasses import dataclass
import replog

def spin(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass

class Garbage:
    def __del__(self):
        ctypes.PyDLL(None).sleep(3)  # it keeps the GIL, as the collection of a huge heap does

BALLAST = []

@dataclass
class Order:
    customer: str
    cents: int
    tags: list[str]

class Shop(replog.Replicated):
    def __init__(self):
        self.orders: dict[int, Order] = {}

    @replog.command
    def add(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.orders[number] = Order(f"customer {number}", 1, ["new"])

    @replog.command
    def close_books(self, seconds: float) -> int:
        spin(seconds)
        return 1

    @replog.query
    def report(self, seconds: float) -> int:
        spin(seconds)
        return self.orders[0].cents

    @replog.query
    def grow_heap(self) -> None:
        BALLAST.extend(number + 0.5 for number in range(2_500_000))

    @replog.query
    def collect(self) -> None:
        garbage = Garbage()
        garbage.cycle = garbage
        del garbage
        gc.collect()
"""
MIGRATION = """
    @replog.migration(2)
    def double(self) -> None:
        for order in self.orders.values():
            order.cents *= 2
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "busy_shop.py").write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    return importlib.import_module("busy_shop").Shop()


async def started(make_cluster, **options):
    """A cluster with the default timers."""
    cluster = make_cluster(process={"app": "busy_shop:Shop", "log_level": "info"}, cluster={}, **options)
    cluster.start_all()
    await cluster.wait_serving()
    return cluster


async def until_ready(cluster, name):
    await cluster.wait_serving(name)
    while True:
        with suppress(ReplogError):
            async with AdminClient(cluster.node(name).address, tls=cluster.certificate_files) as admin:
                if (await admin.health())[1]:
                    return
        await asyncio.sleep(0.5)


def timeouts(cluster):
    """How often a node has lost patience with its leader or its followers, or begun an election.

    A restarted node may time out before it has connected. That counts only if it wins its pre-vote.
    """
    count = 0
    for node in cluster.nodes.values():
        log = Path(node.log_path).read_text()
        without_restarts = re.sub(r": stopped\n.*?: follows ", "", log, flags=re.DOTALL)
        count += without_restarts.count("election timeout") + log.count("quorum lost") + log.count("pre-vote won")
    return count


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
async def test_slow_calls_and_a_long_collection_cause_no_election(make_cluster, shop, secure):
    cluster = await started(make_cluster, secure=secure)
    async with cluster.client() as client:
        patient = client.options(timeout=30)
        await patient.call(shop.add, 0, 1)
        before = timeouts(cluster)
        await patient.read(shop.grow_heap)
        assert await patient.read(shop.report, 5.0) == 1
        assert await patient.call(shop.close_books, 2.5) == 1
        await patient.call(shop.add, 1, 1)
        await asyncio.sleep(0.5)
        await patient.read(shop.collect)
        await patient.call(shop.add, 2, 1)
    assert timeouts(cluster) == before > 0


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
async def test_a_large_service_takes_snapshots_a_report_and_a_migration(make_cluster, shop, tmp_path):
    cluster = await started(make_cluster, secure=True, node={"snapshot_entries": 1_000_000})
    async with cluster.client() as client, asyncio.TaskGroup() as tasks:
        patient = client.options(timeout=120)

        async def take_snapshot(address):
            async with AdminClient(address, tls=cluster.certificate_files, timeout=120) as admin:
                await admin.take_snapshot()

        async def traffic():
            for number in itertools.count(200_000):
                await patient.call(shop.add, number, 1)
                await asyncio.sleep(0.02)

        await patient.call(shop.add, 0, 1)
        before, writer = timeouts(cluster), tasks.create_task(traffic())
        for first in range(0, 200_000, 5_000):
            await patient.call(shop.add, first, 5_000)
        await asyncio.gather(*map(take_snapshot, cluster.addresses))
        assert await patient.read(shop.report, 10.0) == 1
        assert timeouts(cluster) == before

        (tmp_path / "busy_shop.py").write_text(SHOP + MIGRATION)
        for name in cluster.nodes:
            (process := cluster.process(name)).terminate()
            assert await asyncio.to_thread(process.wait, 120) == 0
            cluster.start(name)
            await until_ready(cluster, name)
        assert await patient.read(shop.report, 0.0) == 2
        assert timeouts(cluster) == before
        writer.cancel()
