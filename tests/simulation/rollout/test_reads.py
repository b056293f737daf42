"""A node whose code is not in force serves every kind of read, with the acknowledged outcomes."""

from __future__ import annotations

import asyncio

import pytest

from replog.replica.audit.digester import Digester
from replog.testing.shell import run
from tests.simulation.disks.support import virtual, wipe
from tests.simulation.rollout.shop import SHOP, Shops, as_object, as_opaque
from tests.simulation.rollout.test_applications import failing_snapshot, stub_snapshot


async def with_canary(cluster, version):
    leader, canary, _ = await cluster.by_role()
    await cluster.roll(version, canary)
    await asyncio.sleep(0.5)
    return cluster.nodes[leader], cluster.nodes[canary], cluster.addresses[canary]


@pytest.mark.parametrize("version", ["fixed", "refactored"])
@pytest.mark.parametrize("is_embedded", [True, False])
@virtual
async def test_queries_waits_and_the_feed_need_no_snapshot(version, is_embedded):
    async with Shops(as_object) as cluster:
        leader, canary, address = await with_canary(cluster, version)
        async with cluster.client([address], follow_leader=False) as client, asyncio.timeout(20):
            reader = canary if is_embedded else client
            last = asyncio.create_task(reader.wait_for(30, SHOP.has, 4))
            for number in (2, 3, 4):
                waiting = asyncio.create_task(reader.wait_for(5, SHOP.has, number))
                page = asyncio.create_task(reader.follow(leader.applied_index))
                await asyncio.sleep(0.1)
                await cluster.order(leader)
                assert await cluster.orders(reader) == await cluster.orders(reader, "lease") == cluster.seen
                assert await reader.read_with_index(SHOP.all) == (cluster.seen, leader.applied_index)
                assert await waiting
                assert len((await page).commands) == 1
                await asyncio.sleep(1)
                assert await cluster.orders(reader, "stale") == cluster.seen
            assert await last
            assert not await reader.wait_for(0.3, SHOP.has, 5)
        assert not cluster.transfers
        assert not canary.not_ready_reason()
        assert f"{canary.config.node_id} runs {version}" in leader.status().rollout


async def direct_reads(version="fixed"):
    async with Shops(as_object) as cluster:
        leader, canary, _ = await with_canary(cluster, version)
        for _ in range(3):
            await cluster.order(leader)
            await canary.read_barrier(timeout=2)
            assert canary.state_machine.own_objects[0].orders == cluster.seen
        assert bool(cluster.transfers) == (version == "fixed")


@pytest.mark.parametrize("version", ["fixed", "refactored"])
def test_a_direct_read_after_a_barrier_has_the_acknowledged_outcomes(version):
    run(direct_reads(version), seed=1)


@pytest.mark.long
@virtual
async def test_an_embedded_canary_replaces_values_that_the_cluster_never_had():
    async with Shops(as_object) as cluster:
        leader, canary, _ = await with_canary(cluster, "fixed")
        await cluster.order(leader)
        await asyncio.sleep(15)
        assert canary.state_machine.own_objects[0].orders == cluster.seen
        assert cluster.transfers.total() == 1


async def direct_reads_without_a_digest():
    async with Shops(as_opaque) as cluster:
        leader, canary, _ = await with_canary(cluster, "fixed")
        cluster.begin_traffic()
        for _ in range(3):
            number = await cluster.order(leader)
            await canary.read_barrier(timeout=2)
            orders = dict(canary.state_machine.orders)
            assert number in orders
            assert set(orders.values()) == {179}


def test_a_direct_read_is_not_verified_by_results_alone():
    run(direct_reads_without_a_digest(), seed=1)


@pytest.mark.parametrize("kind", [failing_snapshot, stub_snapshot])
@virtual
async def test_a_barrier_passes_on_a_canary_whose_program_has_no_snapshots(kind):
    async with Shops(kind, snapshot_entries=0, snapshot_bytes=0) as cluster:
        leader, canary, _ = await with_canary(cluster, "refactored")
        await cluster.order(leader)
        await canary.read_barrier(timeout=2)
        assert dict(canary.state_machine.orders) == cluster.seen


@virtual
async def test_a_canary_with_other_outcomes_still_compacts_its_log():
    async with Shops(as_object, snapshot_entries=20) as cluster:
        leader, canary, _ = await with_canary(cluster, "fixed")
        for _ in range(80):
            await cluster.order(leader)
            await asyncio.sleep(0.02)
        assert canary.status().snapshot_index > 60
        assert not cluster.transfers
        await cluster.roll("old", canary.config.node_id)
        await cluster.check("old")


@pytest.mark.parametrize("is_embedded", [True, False])
@pytest.mark.parametrize("is_wiped", [False, True])
@virtual
async def test_a_query_directly_after_the_start_is_not_answered_by_a_state_without_a_digest(is_embedded, is_wiped):
    async with Shops(as_opaque) as cluster:
        leader, canary, _ = await cluster.by_role()
        await cluster.stop(canary)
        await cluster.order(cluster.nodes[leader])
        if is_wiped:
            wipe(cluster, canary)
        await cluster.deploy("fixed", canary)
        async with cluster.client([cluster.addresses[canary]], follow_leader=False) as client:
            assert await cluster.orders(cluster.nodes[canary] if is_embedded else client) == {1: 179, 2: 179}


def test_a_direct_read_waits_for_a_slow_digest(monkeypatch):
    monkeypatch.setattr(Digester, "_cost", property(lambda _: 0.1, lambda *_: None), raising=False)
    run(direct_reads(), seed=1)
