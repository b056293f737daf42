"""A backup of a store that has no snapshot yet reaches back to its first write."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.kv.client import KeyValueClient
from replog.kv.commands import Delete, Put, encode_command
from replog.kv.disk.store import DiskKeyValueStore
from replog.kv.store import KeyValueStore
from replog.node.backup import exporter
from replog.restore import plan_restore, restore_node
from replog.server.local_files import free_ports
from replog.types import Entry, EntryKind


@asynccontextmanager
async def cluster_of(directory, size, machine, plan=None):
    members = {f"n{at}": f"127.0.0.1:{port}" for at, port in enumerate(free_ports(size))}
    cluster, nodes = ClusterConfig(initial_members=members), []
    for name, address in members.items():
        config = NodeConfig(
            node_id=name, data_dir=directory / name, bind_address=address, preallocate=False, insecure=True
        )
        if plan is not None:
            restore_node(plan, cluster, config)
        nodes.append(Node(cluster, config, machine()))
    try:
        await asyncio.gather(*(node.start() for node in nodes))
        yield nodes[0]
    finally:
        await asyncio.gather(*(node.stop() for node in nodes))


async def value_in(node):
    async with KeyValueClient(ReplogClient([node.bound_address], timeout=60)) as client:
        item = await client.get(b"key")
        return item and item.value


@pytest.mark.long
@pytest.mark.parametrize(
    ("machine", "size", "entries"),
    [(KeyValueStore, 3, 1), (DiskKeyValueStore, 1, 1), (KeyValueStore, 1, 64)],
)
async def test_a_deletion_can_be_undone(machine, size, entries, tmp_path, monkeypatch):
    monkeypatch.setattr(exporter, "_FIRST_ENTRIES_MAX", entries)  # 1: as if a command came second
    async with cluster_of(tmp_path / "old", size, machine) as node:
        await node.propose(encode_command(Put(b"key", b"value")), timeout=60)
        await node.read_barrier()
        index = node.applied_index
        await node.propose(encode_command(Delete(b"key")), timeout=60)
        made = await node.create_backup(tmp_path / "b.rbk")

    async with cluster_of(tmp_path / "new", size, machine, plan_restore(made.path, to_index=index)) as node:
        assert await value_in(node) == b"value"
        assert (await node.create_backup(tmp_path / "c.rbk")).ranges[0].first_index > index


class Subclass(KeyValueStore):
    pass


def preloaded():
    store = KeyValueStore()
    store.apply(Entry(0, 0, EntryKind.COMMAND, encode_command(Put(b"key", b"value")), 0))
    return store


@pytest.mark.parametrize("machine", [Subclass, preloaded])
async def test_a_store_whose_initial_state_is_unknown_takes_a_snapshot(machine, tmp_path):
    async with cluster_of(tmp_path, 1, machine) as node:
        await node.propose(encode_command(Put(b"other", b"")), timeout=60)
        index = node.applied_index
        assert (await node.create_backup(tmp_path / "b.rbk")).ranges[0].first_index >= index
