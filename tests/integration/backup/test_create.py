"""`create_backup`, on an embedded node and through the admin service."""

import asyncio
import json
import logging
import os
import stat
from contextlib import AsyncExitStack
from functools import partial

import pytest

from replog.backup import Catalog
from replog.client.admin import AdminClient
from replog.client.backup import download
from replog.config import MIB
from replog.errors import BackupStoreFailed, Busy, ConfigError, NodeStopped, PermissionDenied, Unavailable
from replog.node.backup import exporter
from replog.node.handlers import backups
from replog.security.identity import ClientRole
from tests.integration.backup.support import COMPACTING, Writer, commands_at, corrupt_snapshot, real_node
from tests.integration.cluster_of_nodes import nodes, until
from tests.support.certificates import Authority


@pytest.fixture(params=["embedded", "remote"])
async def create(request):
    async def remote(node, destination, **options):
        async with AdminClient(node.bound_address) as admin:
            return await admin.create_backup(destination, **options)

    return remote if request.param == "remote" else lambda node, *args, **options: node.create_backup(*args, **options)


async def test_a_backup_from_a_follower_has_every_acknowledged_write(create, tmp_path):
    async with nodes(3) as cluster:
        leader, writer, shown = await cluster.leader(), Writer(), []
        follower = cluster.followers()[0]
        await writer.write(leader, 20)
        await create(follower, tmp_path / "first.rbk")
        await writer.write(leader, 30)

        made = await create(follower, tmp_path / "second.rbk", progress=lambda *now: shown.append(now))

    assert commands_at(tmp_path / "first.rbk") == writer.commands[:20]
    assert commands_at(made.path) == writer.commands
    assert made.ranges[0].first_index < made.ranges[0].last_index, "the first one's snapshot is reused"
    assert (made.source.cluster_id, made.source.state_machine) == ("replog", "Register")
    assert shown == sorted(shown)
    assert shown[-1][0] == 1
    assert made.size_bytes == os.path.getsize(made.path)
    assert stat.S_IMODE(os.stat(made.path).st_mode) == 0o600
    assert not Catalog(tmp_path).verify().defects


async def test_a_folder_gets_generated_names_and_a_file_is_never_overwritten(tmp_path):
    async with nodes(1) as cluster:
        node = await cluster.leader()
        first = await node.create_backup(f"{tmp_path}/new/folder/")
        second = await node.create_backup(tmp_path / "new/folder")
        with pytest.raises(ConfigError, match="does not exist yet"):
            await node.create_backup(first.path)
        with pytest.raises(BackupStoreFailed, match="the file exists"):
            await node.create_backup(tmp_path / "raced", progress=lambda *_: (tmp_path / "raced").write_text("mine"))
        with pytest.raises(BackupStoreFailed, match="Not a directory"):
            await node.create_backup(f"{first.path}/below")

    assert {each.name for each in Catalog(tmp_path / "new/folder").backups} == {first.name, second.name}
    assert (tmp_path / "raced").read_text() == "mine"


async def test_a_backup_that_compaction_overtakes_starts_again_from_a_new_snapshot(create, tmp_path, monkeypatch):
    async with nodes(1, **COMPACTING) as cluster:
        node, writer = await cluster.leader(), Writer()
        assert await node.take_snapshot()
        await writer.write(node, 100, b"x" * 100)
        read_log = exporter.Exporter._read_log

        async def compact_first(self, base, last):
            await writer.write(node, 100, b"x" * 100)
            await node.take_snapshot()
            return await read_log(self, base, last)

        monkeypatch.setattr(exporter.Exporter, "_read_log", compact_first)
        await create(node, tmp_path / "b.rbk")

    assert commands_at(tmp_path / "b.rbk") == writer.commands
    assert len(writer.commands) == 200
    assert os.listdir(tmp_path) == ["b.rbk"]


async def test_an_entry_larger_than_a_reply_arrives_whole(create, tmp_path):
    async with nodes(1) as cluster:
        node, writer = await cluster.leader(), Writer()
        assert await node.take_snapshot()
        await writer.write(node, 1, b"x" * 5 * MIB)
        made = await create(node, tmp_path / "b.rbk")

    assert commands_at(made.path) == writer.commands
    assert made.size_bytes < MIB / 4


@pytest.mark.parametrize("event", ["cancelled", "stopped", "disk full"])
async def test_an_interrupted_backup_leaves_no_file(create, event, tmp_path, monkeypatch):
    async with nodes(1) as cluster:
        node, visible = await cluster.leader(), []
        assert await node.take_snapshot()
        await Writer().write(node, 10)
        read_log = exporter.Exporter._read_log

        def fail(*_):
            raise OSError(28, "No space left on device")

        async def interrupt(self, base, last):
            visible.extend(os.listdir(tmp_path))
            if event == "cancelled":
                task.cancel()
            elif event == "stopped":
                await node.stop()
            else:
                monkeypatch.setattr(os, "fsync", fail)
            return await read_log(self, base, last)

        monkeypatch.setattr(exporter.Exporter, "_read_log", interrupt)
        task = asyncio.create_task(create(node, tmp_path / "b.rbk"))
        errors = {"cancelled": asyncio.CancelledError, "stopped": (NodeStopped, Unavailable)}
        with pytest.raises(errors.get(event, BackupStoreFailed)):
            await task
        await until(lambda: not os.listdir(tmp_path))

    assert [name.endswith(".partial") for name in visible] == [True]


async def test_a_node_without_a_quorum_refuses(create, tmp_path):
    async with nodes(3) as cluster:
        survivor = cluster.followers()[0]
        await asyncio.gather(*(node.stop() for node in cluster.nodes.values() if node is not survivor))
        with pytest.raises(Unavailable):
            await create(survivor, tmp_path / "b.rbk")

    assert not os.listdir(tmp_path)


async def test_a_snapshot_that_is_corrupt_on_the_node_is_replaced_and_never_published(create, tmp_path):
    async with real_node(tmp_path / "n1") as node:
        writer = Writer()
        await writer.write(node, 5)
        await node.take_snapshot()
        corrupt_snapshot(tmp_path / "n1")
        await writer.write(node, 5)
        await create(node, tmp_path / "b.rbk")

    assert commands_at(tmp_path / "b.rbk") == writer.commands
    assert sorted(os.listdir(tmp_path)) == ["b.rbk", "n1"]


async def test_it_needs_the_admin_role_and_is_audited(tmp_path, caplog):
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    async with nodes(1, authority=authority) as cluster:
        address = (await cluster.leader()).bound_address
        async with AdminClient(address, tls=authority.client("bob", ClientRole.WRITER)) as admin:
            with pytest.raises(PermissionDenied, match="needs the role admin"):
                await admin.create_backup(tmp_path / "bob.rbk")
        async with AdminClient(address, tls=authority.client("anna")) as admin:
            index = (await admin.create_backup(tmp_path / "anna.rbk")).ranges[0].last_index

    lines = [json.loads(record.message) for record in caplog.records if record.name == "replog.audit"]
    assert [(line["user"], line["result"]) for line in lines if line["kind"] == "admin"] == [
        ("anna", f"backup of index {index} started"),
        ("anna", f"backup of index {index} completed"),
    ]
    assert [line["user"] for line in lines if line["kind"] == "refusal"] == ["bob"]
    assert not (tmp_path / "bob.rbk").exists()


async def test_downloads_are_limited_and_an_abandoned_one_gives_way(tmp_path, monkeypatch):
    async with nodes(1) as cluster, AsyncExitStack() as stack:
        admin = await stack.enter_async_context(AdminClient((await cluster.leader()).bound_address))
        begin = partial(download, partial(admin._ask, harmless=True), needs_recipients=False, fresh=False)
        abandoned = [await stack.enter_async_context(begin()) for _ in range(backups.DOWNLOADS_MAX)]
        with pytest.raises(Busy):
            await admin.create_backup(tmp_path / "b.rbk")

        monkeypatch.setattr(backups, "_EVICTION_SECONDS", 0)
        await admin.create_backup(tmp_path / "b.rbk")

        with pytest.raises(Unavailable, match="has closed this backup"):
            await anext(abandoned[0].blocks)
