"""`replog recover` on a file-level copy of a directory, while its cluster keeps running."""

from __future__ import annotations

import asyncio
import os
import shutil

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.server.local_files import free_ports
from replog.sqlite import SQLiteStateMachine
from tests.fault.operations.operating import replog
from tests.integration.backup.support import COMPACTING, commands_at, real_node, shipped
from tests.integration.cluster_of_nodes import running, until
from tests.integration.nodes.test_damaged_directories import DiskCluster
from tests.support.certificates import Authority

pytestmark = [pytest.mark.slow, pytest.mark.long]


class Notes(SQLiteStateMachine):
    schema = "CREATE TABLE notes (text BLOB)"

    def execute(self, db, entry):
        db.execute("INSERT INTO notes VALUES (?)", [entry.payload])
        return b""

    def read(self, db, request):
        return b"%d" % db.execute("SELECT count(*) FROM notes").fetchone()


def free_address():
    return f"127.0.0.1:{free_ports(1)[0]}"


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file() and path.name != "lock"}


@pytest.mark.parametrize("has_tls", [False, True])
async def test_recover_warns_for_as_long_as_the_old_cluster_has_a_leader(tmp_path, has_tls):
    cluster, copy, options = DiskCluster(tmp_path), str(tmp_path / "copy"), []
    if has_tls:
        cluster.authority = Authority(tmp_path / "authority")
        options = ["--certificates", os.path.dirname(cluster.authority.node("n3").certificate)]
    async with running(cluster):
        await cluster.write(1)
        await cluster.nodes.pop("n3").stop()
        await asyncio.to_thread(shutil.copytree, cluster.directory("n3"), copy)
        await cluster.write(1)

        planned = await replog("recover", copy, "--json", *options)
        done = await replog("recover", copy, "--yes", *options)

    assert planned.json["executed"] is False
    assert "wipe" not in done.out
    assert "may have newer writes, so keep their data. Do not start n3 at its original's address" in done.out
    assert f"`replog recover {copy} --as-new-cluster`" in done.out
    separated = await replog("recover", copy, "--as-new-cluster", "--address", free_address(), "--yes")
    assert "done: start n3 at" in separated.out
    for each in (planned, done):
        assert "the cluster still has a leader" in each.err
        assert f"`replog recover {copy} --as-new-cluster`" in each.err
    assert (await replog("recover", str(cluster.directory("n3")), *options)).err == ""


async def test_a_new_cluster_stays_out_of_the_backups_of_its_original(tmp_path):
    backups, copy, address = tmp_path / "backups", tmp_path / "copy", free_address()
    settings = {"backup_interval_seconds": 0.05, "backup_retention_seconds": 1}
    async with real_node(tmp_path / "n1", backup_to=backups) as original:
        await original.propose(b"original")
    await asyncio.to_thread(shutil.copytree, tmp_path / "n1", copy)
    backed_up, before = files_in(backups), files_in(copy)

    plan = await replog("recover", str(copy), "--as-new-cluster")
    refused = await replog("recover", str(copy), "--as-new-cluster", "--yes", code=2)
    assert "pass --address HOST:PORT and --yes" in plan.out
    assert "--address" in refused.err
    assert files_in(copy) == before
    done = await replog("recover", str(copy), "--as-new-cluster", "--address", address, "--yes", "--json")
    assert (done.json["executed"], done.json["address"]) == (True, address)

    async with real_node(copy, bind_address=address, backup_to=backups, **settings) as node:
        await node.propose(b"test")
        await until(lambda: "that this one was copied from" in node.status().backup.error)
    assert files_in(backups) == backed_up
    assert commands_at(backups) == [b"original"]

    async with real_node(copy, bind_address=address, backup_to=tmp_path / "others", **settings) as node:
        await shipped(node)
    assert commands_at(tmp_path / "others") == [b"original", b"test"]


async def test_a_new_cluster_keeps_a_state_that_is_on_disk(tmp_path):
    def node_in(name, address, **settings):
        members = {} if settings else {name: address}
        config = NodeConfig(
            node_id=name[:2], data_dir=tmp_path / name, bind_address=address, insecure=True, **COMPACTING, **settings
        )
        return Node(ClusterConfig(initial_members={key[:2]: each for key, each in members.items()}), config, Notes())

    async with node_in("n1", free_address()) as original:
        await original.propose_many([b"%0100d" % number for number in range(100)])
        await original.take_snapshot()
        await original.propose(b"last")
    await asyncio.to_thread(shutil.copytree, tmp_path / "n1", tmp_path / "n1-copy")
    address = free_address()

    await replog("recover", str(tmp_path / "n1-copy"), "--as-new-cluster", "--address", address, "--yes")

    async with node_in("n1-copy", address) as first, node_in("n2", free_address(), join=[address]) as second:
        await until(lambda: second.status().membership.voters == ("n1", "n2"))
        assert [await node.query(b"") for node in (first, second)] == [b"101", b"101"]
        assert not first.status().repairs
