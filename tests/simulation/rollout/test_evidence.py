"""A state counts as the deciding node's only if no command could tell the two apart."""

from __future__ import annotations

import asyncio

import pytest

from replog.testing.shell import run
from tests.simulation.disks.support import until, virtual
from tests.simulation.rollout.programs import Release, changed
from tests.simulation.rollout.service import Service
from tests.simulation.rollout.shop import Shops, as_custom, as_opaque
from tests.simulation.rollout.test_rollouts import redeploy

pytestmark = pytest.mark.usefixtures("old_versions")


async def a_digest_misses_the_change():
    def counting_digest(price):
        machine = as_opaque(price)
        machine.state_digest = lambda: b"%d" % len(machine.orders)
        return machine

    async with Shops(counting_digest) as cluster:
        leader, *followers = await cluster.by_role()
        await cluster.roll("fixed", followers[0])
        cluster.seen[await cluster.order(cluster.nodes[leader])] = 179
        await cluster.roll("fixed", followers[1], leader)
        await cluster.check("fixed")


def test_a_custom_digest_that_misses_a_change_does_not_confirm_a_state():
    run(a_digest_misses_the_change(), seed=1)


async def a_state_cannot_be_stored():
    divisor = 0

    def failing_for_now(price):
        machine = as_opaque(price)
        snapshot = machine.snapshot
        machine.snapshot = lambda: 1 / divisor and snapshot()
        return machine

    async with Shops(failing_for_now) as cluster:
        leader, *followers = await cluster.by_role()
        await cluster.roll("fixed", followers[0])
        await cluster.stop(followers[1])
        await cluster.deploy("fixed", followers[1])
        await asyncio.sleep(2)
        await asyncio.wait_for(cluster.order(cluster.nodes[leader]), 0.5)
        cluster.seen = await cluster.orders(cluster.nodes[leader])
        assert cluster.seen == {1: 179, 2: 179}
        assert "cannot be stored" in cluster.nodes[leader].status().rollout
        assert cluster.nodes[followers[1]].not_ready_reason()

        divisor = 1
        await cluster.roll("fixed", leader)
        await cluster.check("fixed", is_routine=False)


def test_the_old_code_keeps_serving_while_its_state_cannot_be_stored():
    run(a_state_cannot_be_stored(), seed=1)


def with_stub(price):
    def snapshot():
        raise RuntimeError("this program replays its log")

    machine = as_custom(price)
    machine.snapshot = snapshot
    return machine


def with_digest_only(price):
    machine = as_opaque(price)
    machine.snapshot = lambda: 1 / 0
    machine.state_digest = lambda: repr(machine.orders).encode()
    return machine


@pytest.mark.parametrize("kind", [with_stub, with_digest_only])
@virtual
async def test_a_program_that_has_never_had_a_snapshot_deploys_code_with_the_same_outcomes(kind):
    async with Shops(kind) as cluster:
        await cluster.roll("refactored", *reversed(await cluster.by_role()))
        await cluster.check("refactored", is_routine=False)


@pytest.mark.parametrize("kind", [with_stub, with_digest_only])
@virtual
async def test_a_program_that_has_never_had_a_snapshot_keeps_its_outcomes(kind):
    async with Shops(kind) as cluster:
        leader, *followers = await cluster.by_role()
        for name in followers:
            await cluster.stop(name)
            await cluster.deploy("fixed", name)
            await asyncio.sleep(2)
        await asyncio.sleep(20)

        await asyncio.wait_for(cluster.order(cluster.nodes[leader]), 5)
        assert await cluster.orders(cluster.nodes[leader]) == {1: 179, 2: 179}
        assert cluster.nodes[followers[1]].not_ready_reason()


@pytest.mark.parametrize("changes", [["order of a dict"], ["body", "removed field"]])
@virtual
async def test_a_replay_whose_change_the_digest_cannot_show_does_not_count_as_verified(changes):
    async with Service(count=1) as service:
        for number in (11, 12, 11):
            await service.call(service.shop.order, number, {"city": "A"})
        service.kill("n1")
        await service.roll(changed(Release(), changes), "n1")
        (report,) = service.nodes["n1"].status().repairs
        assert "could not all be verified" in report.text


@pytest.mark.long
@virtual
async def test_states_that_cannot_be_stored_do_not_confirm_each_other():
    async with Service(cluster_version_max=13) as service:
        await service.store_a_mistyped_value()
        for name in service.names:  # the operator does not wait for readiness
            await service.deploy(Release(price=200), name)
            await asyncio.sleep(4)
        await until(lambda: "restart the nodes with code version" in service.nodes["n1"].status().rollout, seconds=10)
        await service.deploy(Release(), *service.names)
        await service.check()


@pytest.mark.long
@virtual
async def test_a_state_that_a_switch_has_not_confirmed_is_not_adopted():
    async with Shops(as_opaque) as cluster:
        leader, *followers = await cluster.by_role()
        for name in followers:
            await cluster.stop(name)
            cluster.seen[await cluster.order(cluster.nodes[leader])] = 179
            await cluster.deploy("fixed", name)
            cluster.nodes[leader]._group.started().replica.state.snapshots.supplier.on_request = lambda _: ()
            await asyncio.sleep(2)
        cluster.kill(leader)
        await cluster.deploy("fixed", leader)
        await until(cluster.blocked, seconds=10)
        await redeploy(cluster, cluster.blocked()[0])
        await cluster.check("fixed", is_routine=False)
