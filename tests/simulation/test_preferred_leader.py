"""`leader_priority` moves leadership to the preferred nodes, without flapping."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

from replog.config import NodeConfig
from replog.errors import ConfigError
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.testing.shell import VirtualCluster, run

TIMERS = {"heartbeat_ticks": 2, "election_timeout_ticks_min": 6, "election_timeout_ticks_max": 10}
HOLD_DOWN = 1.0


@asynccontextmanager
async def with_priorities(*priorities, **options):
    """A cluster, and its nodes with the first leader first. The others get `priorities`."""
    async with VirtualCluster(KeyValueStore, cluster_options=TIMERS, node_options=options) as cluster:
        leader = await cluster.leader()
        await cluster.advance(0.2)
        names = [leader, *(name for name in cluster.names if name != leader)]
        for name, priority in zip(names[1:], priorities, strict=True):
            await restart(cluster, name, priority)
        yield cluster, names


async def restart(cluster, name, priority):
    cluster._node_options["leader_priority"] = priority
    await cluster.restart(name)


async def seconds_until_leader(cluster, name):
    began = asyncio.get_running_loop().time()
    while cluster.leaders() != [name]:
        await asyncio.sleep(0.02)
    return asyncio.get_running_loop().time() - began


@pytest.mark.long
def test_leadership_moves_once_to_the_highest_priority_while_writes_continue():
    async def main():
        async with with_priorities(5, 9) as (cluster, (first, _, best)):
            term = cluster.nodes[first].term
            for _ in range(80):
                await cluster.nodes[first].propose(encode_put(b"k", b"v"))
                await cluster.advance(0.05)
            assert (cluster.leaders(), cluster.nodes[best].term) == ([best], term + 1)

    run(main(), seed=1)


@pytest.mark.long
def test_equal_priorities_do_not_displace_each_other():
    async def main():
        async with with_priorities(5, 5) as (cluster, (first, *preferred)):
            term = cluster.nodes[first].term
            await cluster.advance(4 * HOLD_DOWN)
            assert await cluster.leader() in preferred
            assert cluster.nodes[first].term == term + 1

    run(main(), seed=1)


@pytest.mark.long
def test_a_node_that_keeps_losing_leadership_waits_twice_as_long_each_time():
    async def main():
        async with with_priorities(0, 9) as (cluster, (*_, best)):
            for hold_downs in (1, 2, 4):
                assert 0 < await seconds_until_leader(cluster, best) - hold_downs * HOLD_DOWN < 0.7
                cluster.cut(best)
                await cluster.advance(0.5)
                assert await cluster.leader() != best, "failover does not wait for the preferred node"
                cluster.heal()

    run(main(), seed=1)


@pytest.mark.long
def test_a_node_that_keeps_restarting_never_leads():
    async def main():
        async with with_priorities(0, 9) as (cluster, (first, _, best)):
            term = cluster.nodes[first].term
            for _ in range(4):
                await cluster.advance(0.8 * HOLD_DOWN)
                await restart(cluster, best, 9)
            assert cluster.nodes[first].term == term

    run(main(), seed=1)


@pytest.mark.parametrize("priority", [-1, 101, "high", True])
def test_an_invalid_priority_is_refused(priority):
    with pytest.raises(ConfigError, match="leader_priority"):
        NodeConfig(node_id="n1", data_dir="data", leader_priority=priority)
