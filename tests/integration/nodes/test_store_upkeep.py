"""A key-value store compacts early when its node is short of room, with or without etcd's API."""

import asyncio

import pytest

from replog.config import MIB
from replog.kv import EtcdApi, KeyValueStore
from replog.kv.commands import Put, encode_command
from replog.replica.disk_space import SpaceGuard
from tests.integration.cluster_of_nodes import NodeCluster, running, until


@pytest.mark.parametrize("services", [None, EtcdApi], ids=["embedded", "etcd"])
async def test_the_history_shrinks_to_the_room_that_is_left(services, monkeypatch):
    monkeypatch.setattr(SpaceGuard, "room_bytes", MIB)
    cluster = NodeCluster(1, make_machine=KeyValueStore)
    cluster.services = services
    async with running(cluster):
        node = await cluster.leader()
        store = node.state_machine
        async with asyncio.timeout(10):
            while store.versions.compacted <= 1:  # the store's own policy would wait for far more
                await node.propose(encode_command(Put(b"key", bytes(MIB // 4))))
                await asyncio.sleep(0.1)

        await until(lambda: store.versions.kept == store.versions.compacted)
