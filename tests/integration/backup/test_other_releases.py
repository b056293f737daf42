"""A backup job keeps working while its release differs from the cluster's."""

import asyncio
import json
import subprocess
import sys

import pytest

from replog.backup import Catalog, merging
from replog.backup.create import create_backup
from replog.client.admin import AdminClient
from replog.client.backup import download
from replog.cluster_version import NEWEST_VERSION
from replog.errors import FormatUnknown
from replog.kv import KeyValueStore
from replog.kv.commands import Put, encode_command
from replog.rpc import methods
from tests.compat.releases import extract
from tests.integration.backup.support import NEVER, Writer, real_node, shipped
from tests.integration.cluster_of_nodes import until
from tests.integration.restore.clusters import configure


async def test_a_client_copies_the_backup_of_a_newer_cluster_unchanged(tmp_path):
    manifests = []

    async def call_newer_node(method, request, reply):
        await admin._ask(method, request, reply, harmless=True)
        if method == methods.BACKUP_BEGIN:
            manifest = json.loads(reply.manifest) | {"added": [1], "anchors": "another form"}
            manifest["source"] |= {"cluster_version": 99, "checksum_type": "new", "added": True}
            manifest["snapshot"] |= {"cluster_version": 99, "membership": "another form"}
            reply.manifest = json.dumps(manifest).encode()
            manifests.append(reply.manifest)
        elif method == methods.BACKUP_READ and b"c0" in reply.data:
            reply.data = b"entries of an unknown kind"

    async with real_node(tmp_path / "n1") as node, AdminClient(node.bound_address) as admin:
        await node.read_barrier()
        await node.take_snapshot()
        await Writer().write(node, 3)
        written = node.applied_index  # the node's own entries may follow

        made = await create_backup(
            lambda fresh: download(call_newer_node, needs_recipients=False, fresh=fresh), tmp_path / "b.rbk", None
        )

        assert made.source.cluster_version == 99
        assert written <= made.ranges[-1].last_index <= node.applied_index
    assert manifests[0] in (tmp_path / "b.rbk").read_bytes()
    with pytest.raises(FormatUnknown, match="cluster version 99"):
        Catalog(made.path).select()


OLD_NODE = """
import asyncio, sys
from replog import ClusterConfig, Node, NodeConfig
from replog.kv import KeyValueStore
from replog.kv.commands import Put, encode_command

async def main():
    config = NodeConfig(node_id="n1", data_dir=sys.argv[1], backup_to=sys.argv[2], backup_interval_seconds=0.01)
    async with Node(ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), config, KeyValueStore()) as node:
        for number in range(8):
            await node.propose(encode_command(Put(b"old", b"%d" % number)))
            while node.status().backup.index < node.applied_index:
                await asyncio.sleep(0.01)
        print(node.applied_index)

asyncio.run(main())
"""


@pytest.mark.long
async def test_0_15_2_restores_its_own_points_after_this_release_has_continued_its_backup(tmp_path, monkeypatch):
    def old(program, *arguments):
        command = [sys.executable, "-c", program, *map(str, arguments)]
        done = subprocess.run(command, cwd=release, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    monkeypatch.setattr(merging, "FILES_MIN", 5)
    release, store = extract("270eda3a", tmp_path / "release"), tmp_path / "store"
    index = int(await asyncio.to_thread(old, OLD_NODE, tmp_path / "n1", store))
    written = {path: path.read_bytes() for path in store.rglob("*.rbk")}
    async with real_node(tmp_path / "n1", KeyValueStore, backup_to=store, **NEVER) as node:
        await until(lambda: node.status().cluster_version == NEWEST_VERSION)
        for _ in range(8):
            await node.propose(encode_command(Put(b"new", b"")))
            await shipped(node)
        for _ in range(4):
            await node._shipper._tenure._maintain_once()

    assert {path: path.read_bytes() for path in written} == written
    assert len([*store.rglob("*.rbk")]) <= len(written) + 4
    assert not Catalog(store).verify().defects
    assert Catalog(store).newest().ranges[0].first_index < index < Catalog(store).select().index
    program = "import sys; from replog.cli.main import run; sys.exit(run(sys.argv[1:]))"
    await asyncio.to_thread(old, program, "backup", "verify", store)
    arguments = ("backup", "restore", store, "--to-index", index, "--config", *configure(tmp_path / "new", "a"))
    assert f"point: index {index}," in await asyncio.to_thread(old, program, *arguments)
