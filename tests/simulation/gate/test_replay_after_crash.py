"""A node that was killed under load replays its log while it waits for a leader."""

import asyncio

import pytest

from replog.errors import Unavailable
from tests.simulation.disks.support import cluster_of, virtual, whole


@virtual
async def test_a_node_killed_under_load_replays_most_of_its_log_alone_but_serves_none_of_it():
    async with cluster_of() as cluster:
        leader, follower, _ = await whole(cluster)
        for number in range(24):
            await cluster.nodes[leader].propose_many([b"k=%d" % number] * 250)
            await asyncio.sleep(0.02)
        for name in cluster.names:
            cluster.kill(name)

        await cluster.start(follower)

        node = cluster.nodes[follower]
        assert 4096 <= node.applied_index <= node.status().last_index
        await asyncio.sleep(2)
        with pytest.raises(Unavailable):
            await node.query(b"k", "stale")
