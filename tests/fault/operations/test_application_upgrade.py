"""Three `replog serve` processes are upgraded twice under load, with snapshots on only some."""

import asyncio
from itertools import count
from pathlib import Path

import pytest

import replog
from replog.client import AdminClient
from replog.errors import UpgradePending
from replog.server.local import SERVE, LocalCluster
from replog.server.upgrade_check import check_directory, trial_machine
from replog.testing import check_upgrade
from tests import ROOT
from tests.unit.objects.releases import CentShop, NewSale, Sale, Shop, Store, release_2, release_3

pytestmark = [pytest.mark.long, pytest.mark.fault]


async def test_a_rename_two_migrations_and_a_new_command_end_in_identical_state(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    cluster = LocalCluster.create(str(tmp_path), 3, cluster={"state_digest_entries": 64}, node={"preallocate": False})
    put, sell, sale = Store().put, Store().sell, Sale
    sold, is_over = [], False

    async def load(worker):
        for number in count():
            if is_over:
                return
            await client.call(put, f"{worker}-{number % 50}", price=float(number))
            sold.append(await client.call(sell, sale(f"{worker}-{number}", "red")))
            await asyncio.sleep(0.05)  # leaves CPU for the processes that start

    async def progress():
        goal = len(sold) + 30
        while len(sold) < goal:
            assert not any(each.done() and not each.result() for each in workers)
            await asyncio.sleep(0.05)

    async def start(release, *names):
        cluster.command = (*SERVE, f"tests.unit.objects.releases:release_{release}")
        for name in names:
            if cluster.is_running(name):
                assert await asyncio.to_thread(cluster.stop, name) == {name: 0}
            cluster.start(name)
        assert not await cluster.wait_started()

    async def snapshot(name):
        async with AdminClient(cluster.node(name).address, timeout=60, tls="") as admin:
            await admin.take_snapshot()

    async def until_possible(request, *arguments):
        while True:
            try:
                return await request(*arguments)
            except UpgradePending:
                await asyncio.sleep(0.05)

    with cluster:
        await start(1, *cluster.nodes)
        async with replog.ReplogClient(cluster.addresses, timeout=60, tls="") as client, asyncio.timeout(240):
            await client.call(put, "fixed", 1.5)
            await client.call(put, "withdrawn", 1.0)
            workers = [asyncio.create_task(load(worker)) for worker in range(4)]
            await progress()
            await snapshot("n1")
            assert await asyncio.to_thread(check_upgrade, release_2, endpoints=cluster.addresses, tls="") == []
            for name in ("n1", "n3", "n2"):
                with pytest.raises(replog.ReplogError, match=r"still to be upgraded|no object is called 'Shop'"):
                    await client.call(Shop().withdraw, "withdrawn")
                await start(2, name)
                await progress()
                if name == "n3":
                    await snapshot(name)  # in the middle of the upgrade; n2 never takes one
            await until_possible(client.call, Shop().withdraw, "withdrawn")

            put, sell, sale = Shop().offer, Shop().sell, NewSale
            await progress()
            for name in cluster.nodes:
                await start(3, name)
                await progress()
            history = await until_possible(client.read, replog.named("Shop", CentShop()).history, "fixed")
            await progress()
            is_over = True
            await asyncio.gather(*workers)
            live = []
            for address in cluster.addresses:
                async with replog.ReplogClient([address], follow_leader=False, through_others=False, tls="") as one:
                    live.append(await one.read(replog.named("Shop", CentShop()).everything))
        assert set(cluster.stop_all().values()) == {0}
        await cluster.disconnect()

    catalog, sales = live[0]
    assert live == [live[0]] * 3
    assert (history, "withdrawn" in catalog) == ([300], False)
    assert sorted(sold) == list(range(1, len(sales) + 1))
    for local in cluster.nodes.values():
        assert "diverged" not in Path(local.log_path).read_text()
        restarted = trial_machine(release_3())
        assert not [each for each in check_directory(restarted, local.data_dir) if each.is_error]
        assert restarted.own_objects[0].everything() == live[0]
