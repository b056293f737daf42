"""The cluster's clock stops while there is no working leader, so that nothing expires meanwhile."""

from __future__ import annotations

import asyncio

import pytest

from replog.kv.client import KeyValueClient
from replog.kv.store import KeyValueStore
from replog.objects.recipes.collections import Counter
from replog.replica.sessions.table import SESSION_MS_MAX
from replog.testing.shell import run
from replog.testing.shell.cluster import VirtualCluster
from replog.testing.shell.running import virtual_loop
from tests.simulation.gate.states import LOCKS

pytestmark = pytest.mark.slow


async def frozen(cluster, leader, seconds):
    """One follower is down, so the other cannot take over."""
    follower = next(name for name in cluster.names if name != leader)
    cluster.kill(follower)
    virtual_loop().pause(leader)
    await asyncio.sleep(seconds)
    virtual_loop().resume(leader)


async def without_quorum(cluster, leader, seconds):
    cluster.cut(leader)
    await asyncio.sleep(seconds)
    cluster.heal()


def patient_cluster(make):
    """Its leader stays in office during the outage."""
    timeouts = {"election_timeout_ticks_min": 200, "election_timeout_ticks_max": 220}
    return VirtualCluster(make, cluster_options={"tick_ms": 100, "heartbeat_ticks": 1, **timeouts})


@pytest.mark.long
@pytest.mark.parametrize("outage", [frozen, without_quorum])
def test_a_lease_outlasts_an_outage_of_its_leader_and_then_expires(outage):
    async def main():
        async with patient_cluster(KeyValueStore) as cluster, KeyValueClient(cluster.client(timeout=30)) as store:
            leader = await cluster.leader()
            await store.put(b"key", b"", lease=await store.grant(3))
            term = cluster.nodes[leader].term

            await outage(cluster, leader, 8)

            await asyncio.sleep(0.2)
            assert await store.get(b"key") is not None
            assert cluster.nodes[leader].term == term, "a new leader renews all leases"
            await asyncio.sleep(4)
            assert await store.get(b"key") is None

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("outage", [frozen, without_quorum])
def test_a_lock_outlasts_an_outage_of_its_leader(outage):
    async def main():
        async with patient_cluster(Counter) as cluster:
            leader = await cluster.leader()
            token = await cluster.nodes[leader].call(LOCKS.enter, "lock", "holder", 3_000)

            await outage(cluster, leader, 8)

            await asyncio.sleep(0.2)
            assert await cluster.nodes[leader].read(LOCKS.token, "lock", "holder") == token

    run(main())


def test_a_session_outlasts_a_freeze_that_is_longer_than_its_lifetime():
    async def main():
        async with VirtualCluster(KeyValueStore, count=1) as cluster, KeyValueClient(cluster.client()) as store:
            await store.put(b"key", b"")
            node = cluster.nodes["n1"]
            sessions = node._group.owner.replica.application.sessions
            (session,) = (name for name in sessions.freeze(0).sessions if name > node.term and name in sessions)

            virtual_loop().pause("n1")
            await asyncio.sleep(2 * SESSION_MS_MAX / 1000)
            virtual_loop().resume("n1")
            await asyncio.sleep(0.1)
            await store.put(b"key", b"")

            assert node.cluster_time() < 10_000
            assert session in sessions

    run(main(), seconds_max=3 * SESSION_MS_MAX / 1000)


def test_the_clock_keeps_real_time_while_the_cluster_works():
    async def main():
        async with VirtualCluster(KeyValueStore) as cluster:
            leader = await cluster.leader()
            cluster.kill(next(name for name in cluster.names if name != leader))
            await asyncio.sleep(1)
            before = cluster.nodes[leader].cluster_time()
            await asyncio.sleep(5)
            return cluster.nodes[leader].cluster_time() - before

    assert run(main()) == pytest.approx(5_000, abs=25)
