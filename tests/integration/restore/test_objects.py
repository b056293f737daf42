"""A cluster of replicated objects is restored without the application's code."""

import asyncio

import pytest

from replog import Node, named
from replog.objects import Dict, Queue
from replog.server.config_file import load
from tests.integration.restore.clusters import configure, replog, restore_all


@pytest.mark.long
@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_objects_keep_their_state_and_fencing_tokens_rise(tmp_path, has_snapshot):
    def node_of(config):
        found, objects = load(str(config), {}), [named("prices", Dict[str, int]()), named("jobs", Queue[str]())]
        return Node(found.cluster, found.node, objects), *objects

    old, new = configure(tmp_path / "old", "n1"), configure(tmp_path / "new", "a")
    node, prices, _ = node_of(old[0])
    async with node:
        await node.call(prices.set, "tea", 3)
        if has_snapshot:
            await node.take_snapshot()
        await node.call(prices.set, "milk", 2)
        done = await asyncio.to_thread(replog, "backup", "create", tmp_path / "saved", "-e", node.bound_address)
        assert done.code == 0, done.err
        await node.call(prices.set, "tea", 4)
        async with node.lock("report") as held:
            token = held.token

    await asyncio.to_thread(restore_all, tmp_path / "saved", new)

    node, prices, _ = node_of(new[0])
    async with node:
        assert [await node.read(prices.get, key) for key in ("tea", "milk")] == [3, 2]
        async with node.lock("report") as held:
            assert held.token > token
