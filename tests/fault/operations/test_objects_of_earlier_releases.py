"""A cluster of objects under a real earlier release is upgraded, and then its application is."""

import asyncio
import os
import sys

import msgspec
import pytest

import replog
from replog.client.admin import AdminClient
from replog.server.local import SERVE, LocalCluster
from tests import ROOT
from tests.fault.operations.test_rolling_upgrade import FORMAT_2, FORMAT_3, old_program, output_of, restart, versions

pytestmark = [pytest.mark.long, pytest.mark.fault]

OLD_APPLICATION = """
import replog

class Jobs(replog.Replicated):
    def __init__(self) -> None:
        self.jobs: list[tuple[str, str]] = []

    @replog.command
    def add(self, name: str, owner: str = "") -> int:
        self.jobs.append((name, owner))
        return len(self.jobs)

    @replog.query
    def all(self) -> list[tuple[str, str]]:
        return self.jobs
"""
OLD_CLIENT = """
import asyncio
from old_jobs import Jobs

async def main():
    async with replog.ReplogClient(sys.argv[1:], timeout=60) as client:
        count = await client.call(Jobs().add, "backup", "ann")
        assert await client.read(Jobs().all) == [("backup", "ann")] * count
        print(count)

asyncio.run(main())
"""
NEW_APPLICATION = """
import replog

@replog.renamed_from("Jobs", tasks="jobs")
class Tasks(replog.Replicated):
    def __init__(self) -> None:
        self.tasks: list[tuple[str, str]] = []

    @replog.renamed_from("add")
    @replog.command
    def submit(self, name: str, queue: str = "", owner: str = "") -> int:
        self.tasks.append((queue + name, owner))
        return len(self.tasks)

    @replog.query
    def all(self) -> list[tuple[str, str]]:
        return self.tasks
"""


@pytest.mark.parametrize("commit", [FORMAT_2, FORMAT_3])
async def test_old_data_and_calls_under_old_names_keep_working(commit, tmp_path, monkeypatch):
    old, client = (*old_program(commit, tmp_path), "serve"), old_program(commit, tmp_path, OLD_CLIENT)
    (tmp_path / "old_jobs.py").write_text(OLD_APPLICATION)
    (tmp_path / "new_jobs.py").write_text(NEW_APPLICATION)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    cluster = LocalCluster.create(str(tmp_path / "cluster"), 2, node={"preallocate": False})

    async def without_snapshot(name, command):
        await asyncio.to_thread(cluster.stop, name)
        cluster.command = command
        cluster.start(name)
        await cluster.wait_serving(name)

    with cluster:
        cluster.command = (*old, "old_jobs:Jobs")
        cluster.start_all()
        await cluster.wait_serving()
        assert await output_of(*client, *cluster.addresses) == "1\n"
        async with AdminClient(cluster.nodes["n1"].address, timeout=60) as admin:
            await admin.take_snapshot()
        assert await output_of(*client, *cluster.addresses) == "2\n"

        await asyncio.to_thread(cluster.stop_all)
        cluster.command, client = (*SERVE, "old_jobs:Jobs"), (sys.executable, "-c", "import sys, replog" + OLD_CLIENT)
        cluster.start_all()
        await cluster.wait_serving()
        assert await output_of(*client, *cluster.addresses) == "3\n"
        for name in cluster.nodes:
            await without_snapshot(name, (*SERVE, "new_jobs:Tasks"))
        assert await output_of(*client, *cluster.addresses) == "4\n"

        states = []
        for address in cluster.addresses:
            async with replog.ReplogClient([address], follow_leader=False, through_others=False, timeout=60) as one:
                states.append(await one.query(msgspec.msgpack.encode(["Tasks.all"])))
        await cluster.disconnect()

    assert states == [msgspec.msgpack.encode([("backup", "ann")] * 4)] * 2


SHOP = """
import replog

class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.cents: list[int] = []

    @replog.command(undo=False)
    def sell(self) -> None:
        self.cents.append({price})

    @replog.query
    def shown(self) -> str:
        return repr(self.cents)
"""
BUYER = """
import sys, replog.blocking
from shop import Shop

with replog.blocking.ReplogClient(sys.argv[1:], timeout=60) as client:
    client.call(Shop().sell)
    print(client.read(Shop().shown), end="")
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """The file of the module `shop`."""
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}{os.pathsep}{ROOT}")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    return tmp_path / "shop.py"


async def buy(cluster, buyer=(sys.executable, "-c", BUYER)):
    return await output_of(*buyer, *cluster.addresses)


async def restart_each(cluster):
    for name in cluster.nodes:
        await asyncio.to_thread(cluster.stop, name)
        cluster.start(name)
        await cluster.wait_serving(name)


@pytest.mark.parametrize("count", [1, 3])
async def test_a_mistyped_value_of_0_15_is_kept_by_upgrading_replog_and_then_the_code(count, shop, tmp_path):
    shop.write_text(SHOP.format(price="5 / 2"))
    with LocalCluster.create(str(tmp_path / "cluster"), count, node={"preallocate": False}) as cluster:
        cluster.command = (*old_program("270eda3a", tmp_path), "serve", "shop:Shop")
        cluster.start_all()
        await cluster.wait_serving()
        assert await buy(cluster, old_program("270eda3a", tmp_path, BUYER)) == "[2.5]"

        await asyncio.to_thread(cluster.stop_all)
        cluster.command = (*SERVE, "shop:Shop")
        cluster.start_all()
        await cluster.wait_serving()
        shop.write_text(SHOP.format(price="5 // 2"))
        await restart_each(cluster)

        assert await buy(cluster) == "[2.5, 2]"
        await cluster.disconnect()


async def test_a_state_that_cannot_be_stored_is_rebuilt_by_accepting_the_corrected_code(shop, tmp_path):
    shop.write_text(SHOP.format(price="{1: 2}.values()"))
    node = {"preallocate": False, "cluster_version_max": 16}  # later versions refuse the command
    with LocalCluster.create(str(tmp_path / "cluster"), 3, node=node) as cluster:
        cluster.command = (*SERVE, "shop:Shop")
        cluster.start_all()
        await cluster.wait_serving()
        assert await buy(cluster) == "[dict_values([2])]"

        await asyncio.to_thread(cluster.stop_all)
        shop.write_text(SHOP.format(price="sum({1: 2}.values())"))
        await output_of(*SERVE[:-1], "accept", str(cluster.nodes["n1"].data_dir))
        cluster.start_all()
        await cluster.wait_serving()

        assert await buy(cluster) == "[2, 2]"
        for name in cluster.nodes:
            await restart(cluster, name, cluster.command)  # which takes a snapshot
        await cluster.disconnect()


async def test_after_a_crash_an_upgrade_of_replog_is_no_change_of_code(shop, tmp_path):
    shop.write_text("import pydantic  # which has dependencies\n" + SHOP.format(price="2"))
    old = (*old_program("270eda3a", tmp_path), "serve"), old_program("270eda3a", tmp_path, BUYER)
    new, seen = (SERVE, (sys.executable, "-c", BUYER)), set()
    with LocalCluster.create(str(tmp_path / "cluster"), 1, node={"preallocate": False}) as cluster:
        for count, (program, buyer) in enumerate((old, new, new), 1):
            cluster.command = (*program, "shop:Shop")
            cluster.start_all()
            await cluster.wait_serving()
            assert await buy(cluster, buyer) == repr([2] * count)
            seen |= await versions(cluster, "code_version") | await versions(cluster, "code_version_in_force")
            cluster.kill("n1")
        await cluster.disconnect()

    assert len(seen) == 1
