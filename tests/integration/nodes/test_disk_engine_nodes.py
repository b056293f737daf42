"""The key-value store's disk engine on real files and threads."""

import pytest

from replog import Node
from replog.kv import DiskKeyValueStore, KeyValueStore
from replog.kv.commands import encode_get, encode_put
from replog.restore import plan_restore, restore_node
from tests.integration.nodes.test_sqlite_nodes import configs


async def compact(node, key):
    """Write `key` until the log is compacted."""
    first_index = node.status().last_index
    while node.status().first_index <= first_index + 1:
        await node.propose_many([encode_put(key, b"v" * 300)] * 20)


@pytest.mark.parametrize(("source", "target"), [(DiskKeyValueStore, KeyValueStore), (KeyValueStore, DiskKeyValueStore)])
async def test_a_backup_of_one_engine_is_restored_to_the_other(source, target, tmp_path):
    cluster, (config,) = configs(tmp_path, 1)
    async with Node(cluster, config, source()) as node:
        await compact(node, b"early")
        early = await node.query(encode_get(b"early"))
        await node.create_backup(tmp_path / "store.backup")
        await compact(node, b"late")

    restore_node(plan_restore(tmp_path / "store.backup"), cluster, config, force=True)

    for _ in range(2):
        async with Node(cluster, config, target()) as node:
            assert await node.query(encode_get(b"early")) == early
            assert len(node.state_machine) == 1
