"""One call follows the other, so the leader spares a follower. Then something goes wrong."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from replog import Node, ReplogError
from replog.kv.commands import encode_get, encode_put
from replog.kv.store import KeyValueStore
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster

Call = Callable[[Node], Awaitable[object]]
CALLS = 100


async def write(node: Node) -> None:
    await node.propose(encode_put(b"key", b"value"), timeout=0.5)


async def read(node: Node) -> None:
    future = asyncio.get_running_loop().create_future()
    node._group.reads.read_for(future)
    await future


async def longest_of_many(call: Call, node: Node) -> float:
    clock, longest = asyncio.get_running_loop().time, 0.0
    for _ in range(CALLS):
        began = clock()
        await call(node)
        longest = max(longest, clock() - began)
    return longest


@pytest.mark.parametrize("call", [write, read])
@pytest.mark.parametrize("which", [0, 1])
@virtual_time
async def test_a_follower_that_falls_silent_costs_a_caller_one_tick_at_most(call: Call, which: int) -> None:
    async with VirtualCluster(KeyValueStore) as cluster:
        leader = await cluster.leader()
        await longest_of_many(call, cluster.nodes[leader])

        cluster.cut([name for name in cluster.names if name != leader][which])

        assert await longest_of_many(call, cluster.nodes[leader]) < 1.2 * cluster.config.tick_ms / 1000
        cluster.heal()


@pytest.mark.parametrize("call", [write, read])
@virtual_time
async def test_a_leader_that_is_cut_off_answers_not_even_the_next_call(call: Call) -> None:
    async with VirtualCluster(KeyValueStore) as cluster:
        leader = await cluster.leader()
        await longest_of_many(call, cluster.nodes[leader])

        cluster.cut(leader)

        with pytest.raises(ReplogError):
            await call(cluster.nodes[leader])
        cluster.heal()


@virtual_time
async def test_followers_sync_less_often_and_the_last_write_outlives_its_leader() -> None:
    async with VirtualCluster(KeyValueStore) as cluster, cluster.client() as client:
        leader = await cluster.leader()
        await longest_of_many(write, cluster.nodes[leader])
        await cluster.nodes[leader].propose(encode_put(b"key", b"last"))

        cluster.kill(leader, power=True)

        syncs = [node.registry.get_sample_value("replog_persists_total") or 0 for node in cluster.nodes.values()]
        assert CALLS < sum(syncs) < 1.5 * CALLS
        assert (await client.query(encode_get(b"key"))).endswith(b"last")
