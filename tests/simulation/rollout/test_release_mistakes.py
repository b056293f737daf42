"""Data moves between objects, branches ship in either order, and removals are rolled back."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from replog.testing.shell import run
from tests.simulation.disks.support import until
from tests.simulation.rollout.depots import WAYS, Depot, Depots

pytestmark = pytest.mark.long
MOVED = Depot(has_inventory=True)
TIDIED = replace(MOVED, has_stock=False, removed=("stock",))
UNCOUNTED = Depot(has_counter=False, removed=("counter",))


async def stock_moves_to_a_new_object(way="one by one"):
    async with Depots(way) as cluster:
        for release in MOVED, TIDIED:
            await cluster.release(release)
            await cluster.compare()
        for name in cluster.names:
            cluster.kill(name)
        await cluster.deploy(TIDIED, *cluster.names)
        await cluster.compare()


@pytest.mark.parametrize("way", WAYS)
def test_the_migration_of_an_added_object_takes_over_data(way):
    run(stock_moves_to_a_new_object(way), seed=1)


@pytest.mark.parametrize("way", ["alone", "together"])
def test_a_new_cluster_skips_a_migration_that_could_not_run(way):
    async def main():
        async with Depots(way, TIDIED) as cluster:
            await cluster.compare()

    run(main(), seed=1)


@pytest.mark.parametrize("seed", range(3))
def test_orders_that_arrive_while_the_stock_moves_are_kept(seed):
    async def main():
        async with Depots("one by one") as cluster:
            rolling = asyncio.ensure_future(cluster.release(MOVED))
            while not rolling.done():
                await cluster.order()
                await asyncio.sleep(0.05)
            await rolling
            await cluster.compare()

    run(main(), seed=seed)


def test_the_old_code_continues_if_the_source_is_removed_in_the_same_release():
    async def main():
        async with Depots("one by one") as cluster:
            for name in "n1", "n2":
                await cluster.deploy(TIDIED, name)
                await asyncio.sleep(2)
            await until(lambda: any("take_over" in (it.not_ready_reason() or "") for it in cluster.nodes.values()))
            await cluster.order()
            await cluster.release(MOVED)
            await cluster.compare()

    run(main(), seed=1)


async def branches_ship(first="tip", second="double", way="one by one"):
    effects = {"tip": lambda till: till + 1000, "double": lambda till: 2 * till}
    async with Depots(way) as cluster:
        await cluster.release(Depot(migrations=(first,)))
        cluster.till = effects[first](cluster.till)
        await cluster.compare()
        for migrations in (second,), (second, first):
            assert f"Shop.{second} would never run" in await cluster.refusal_of(Depot(migrations=migrations))
        await cluster.release(Depot(migrations=(first, second)))
        cluster.till = effects[second](cluster.till)
        await cluster.compare()


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("names", [("tip", "double"), ("double", "tip")])
def test_the_migration_of_each_branch_runs_once(names, way):
    run(branches_ship(*names, way), seed=1)


async def a_removal_is_rolled_back(way="one by one"):
    async with Depots(way) as cluster:
        await cluster.release(UNCOUNTED)
        await cluster.compare()
        assert "REPLOG_DISCARD=Shop.counter" in await cluster.refusal_of(Depot())
        await cluster.compare()
        cluster._node_options["discard"] = ["Shop.counter"]
        await cluster.release(Depot())
        await cluster.compare()
        del cluster._node_options["discard"]
        await cluster.release(Depot())
        await cluster.compare()


@pytest.mark.parametrize("way", WAYS)
def test_the_rollback_of_a_removal_needs_a_confirmation(way):
    run(a_removal_is_rolled_back(way), seed=1)


async def a_renewal_is_rolled_back(way="one by one"):
    async with Depots(way) as cluster:
        for release in UNCOUNTED, Depot(removed=("counter",)):
            await cluster.release(release)
            await cluster.compare()
        assert "REPLOG_DISCARD=Shop.counter" in await cluster.refusal_of(UNCOUNTED)
        await cluster.compare()
        cluster._node_options["discard"] = ["Shop.counter"]
        await cluster.release(UNCOUNTED)
        await cluster.compare()


@pytest.mark.parametrize("way", WAYS)
def test_the_rollback_of_a_name_that_was_added_anew_needs_a_confirmation(way):
    run(a_renewal_is_rolled_back(way), seed=1)


def test_a_member_that_awaits_its_upgrade_restarts_after_the_removal():
    async def main():
        async with Depots("one by one") as cluster:
            await cluster.roll(UNCOUNTED, "n1", "n2")
            await cluster.order()
            await asyncio.sleep(1)
            await cluster.roll(Depot(), "n3")
            await cluster.order()
            await cluster.roll(UNCOUNTED, "n3")
            await cluster.compare()

    run(main(), seed=1)


async def a_member_was_down_during_the_removal():
    async with Depots("one by one") as cluster:
        await cluster.stop("n3")
        await cluster.roll(UNCOUNTED, "n1")
        await cluster.roll(UNCOUNTED, "n2")
        await cluster.order()
        await cluster.deploy(Depot(), "n3")
        await asyncio.sleep(3)
        await cluster.stop("n2")
        await cluster.order()
        assert cluster.counter == 0
        await cluster.roll(UNCOUNTED, "n2", "n3")
        await cluster.compare()


def test_a_member_that_was_down_during_the_removal_does_not_bring_the_attribute_back():
    run(a_member_was_down_during_the_removal(), seed=1)
