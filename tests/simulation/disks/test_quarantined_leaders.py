"""A leader without a usable state hands over to a node that has one, or else backs off."""

import asyncio

import pytest

from tests.simulation.disks.support import cluster_of, until, virtual, whole


def lose_states(cluster, names):
    for name in names:
        cluster.nodes[name]._group.owner.replica.state.quarantine.await_snapshot("the state is missing")


@virtual
async def test_nodes_that_all_await_a_snapshot_rarely_hold_elections():
    async with cluster_of() as cluster:
        node = cluster.nodes[(await whole(cluster))[0]]
        lose_states(cluster, cluster.names)
        await asyncio.sleep(20)
        assert node.term < 20


@pytest.mark.parametrize("healthy", ["n1", "n3", "n5"])
@virtual
async def test_leadership_reaches_the_only_node_with_a_state(healthy):
    async with cluster_of(count=5) as cluster:
        await cluster.nodes[(await whole(cluster))[0]].transfer_leadership("n2")
        cluster.kill("n4")
        await asyncio.sleep(1)
        lose_states(cluster, set(cluster.nodes) - {healthy})
        await until(lambda: cluster.leaders() == [healthy], "the healthy node leads", seconds=1)
