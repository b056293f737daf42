"""Backups, exports and restores of an event log, whose own snapshots only list its files."""

import asyncio
import os
import subprocess
import sys
from dataclasses import replace

import pytest

from replog import Node
from replog.errors import BackupCorrupt, DiskFull, Unavailable
from replog.events import EventLog, segments, store
from replog.filesystem import OsFileSystem
from replog.replica.snapshots.coordinator import Snapshots
from replog.restore import plan_restore, restore_node
from tests.integration.cluster_of_nodes import until
from tests.unit.events.support import embedded_node

SEGMENT = 65_536
RECORDS = [os.urandom(1000) for _ in range(800)]


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_BYTES", SEGMENT)
    monkeypatch.setattr(store, "BUFFER_BYTES", 50_000)


def node_in(directory):
    return embedded_node(directory, node=Node, disk_reserve_bytes=0)


def replog(*arguments):
    subprocess.run([sys.executable, "-m", "replog_program", *map(str, arguments)], check=True, timeout=120)


async def fill(node, records=RECORDS):
    """Append the records, and wait for the flush in the background that puts them into files."""
    for first in range(0, len(records), 50):
        await EventLog(node).append_batch([("a", each) for each in records[first : first + 50]])
    await until(lambda: sum(each.size_bytes for each in node.state_machine.state_files()) > 1000 * len(records))


def stored_bytes(directory, pattern):
    return sum({each.stat().st_ino: each.stat().st_size for each in directory.glob(pattern) if each.is_file()}.values())


async def restored_records(source, directory):
    node = node_in(directory)
    plan = await asyncio.to_thread(plan_restore, source)
    await asyncio.to_thread(restore_node, plan, node.cluster, node.config, force=True)
    async with node, asyncio.timeout(60):
        while list(directory.glob("state_machine.files/*")):
            await asyncio.sleep(0.05)
        return [each.data async for each in EventLog(node).read("a")]


async def test_neither_a_backup_nor_its_restore_stores_a_second_copy(tmp_path):
    async with node_in(tmp_path / "old") as node:
        await fill(node)
        await node.create_backup(tmp_path / "copy.rbk")
        assert stored_bytes(tmp_path / "old", "snapshots/*") < SEGMENT

    for _ in range(2):  # the second restore finds the files of the first
        assert await restored_records(tmp_path / "copy.rbk", tmp_path / "new") == RECORDS
        assert stored_bytes(tmp_path / "new", "snapshots/*") < SEGMENT
        assert stored_bytes(tmp_path / "new", "state_machine*/**/*") < 1.3 * 1000 * len(RECORDS)
    assert len(list(tmp_path.glob("new/state_machine.discarded/**/*.wal"))) <= 1, "expired files would keep their space"


@pytest.mark.parametrize(
    ("count", "message"),
    [(100, "01.wal is corrupt"), (800, "'1-0' is corrupt")],
    ids=["records are copied", "files are listed"],
)
async def test_a_corrupt_file_does_not_enter_a_backup(tmp_path, count, message):
    async with node_in(tmp_path / "old") as node:
        await fill(node, RECORDS[:count])
        path = min(tmp_path.glob("old/state_machine/*/records/*.wal"))
        with path.open("r+b") as file:
            file.write(path.read_bytes()[:500] + b"corrupt")

        with pytest.raises(Unavailable, match=message):
            await node.create_backup(tmp_path / "copy.rbk")
        assert not (tmp_path / "copy.rbk").exists()


async def test_an_operators_snapshot_stands_alone(tmp_path):
    async with node_in(tmp_path / "old") as node:
        await fill(node)
        await node.create_backup(tmp_path / "copy.rbk")
        await node.take_snapshot()

    assert await restored_records(max(tmp_path.glob("old/snapshots/*.snap")), tmp_path / "new") == RECORDS


@pytest.mark.long
async def test_without_room_for_a_copy_a_snapshot_lists_its_files_and_the_export_adds_them(tmp_path, monkeypatch):
    note_space = Snapshots.note_space
    monkeypatch.setattr(Snapshots, "note_space", lambda self, **_: note_space(self, has_room_for_copy=False))
    async with node_in(tmp_path / "old") as node:
        await fill(node)
        assert (await node.take_snapshot()).size_bytes < SEGMENT
        await EventLog(node).append("a", b"later, in the same file")
    with pytest.raises(BackupCorrupt, match="only lists the files"):
        plan_restore(max(tmp_path.glob("old/snapshots/*.snap")))

    identity = ("--node-id", "n1", "--cluster-id", node.cluster.cluster_id)
    with pytest.raises(subprocess.CalledProcessError):
        replog("snapshot", "import", tmp_path / "imported", max(tmp_path.glob("old/snapshots/*.snap")), *identity)
    assert not (tmp_path / "imported").exists()

    replog("snapshot", "export", tmp_path / "old", tmp_path / "exported")

    assert await restored_records(tmp_path / "exported", tmp_path / "new") == RECORDS
    imported = node_in(tmp_path / "imported")
    replog("snapshot", "import", tmp_path / "imported", tmp_path / "exported", *identity)
    async with imported:
        assert [each.data async for each in EventLog(imported).read("a")] == RECORDS


async def backed_up(tmp_path):
    async with node_in(tmp_path / "old") as node:
        await fill(node)
        await node.create_backup(tmp_path / "copy.rbk")
    return await asyncio.to_thread(plan_restore, tmp_path / "copy.rbk")


async def test_a_restore_fits_its_log_to_a_small_disk(tmp_path, monkeypatch):
    plan = await backed_up(tmp_path)
    monkeypatch.setattr(OsFileSystem, "space", lambda *_: (64 << 20, 64 << 20))
    config = replace(node_in(tmp_path / "new").config, preallocate=True)

    await asyncio.to_thread(restore_node, plan, node_in(tmp_path / "new").cluster, config)

    assert stored_bytes(tmp_path / "new", "wal/*") <= 2 << 20


async def test_a_dry_run_tells_whether_the_files_fit_beside_the_old_ones(tmp_path, monkeypatch):
    plan = await backed_up(tmp_path)
    monkeypatch.setattr(OsFileSystem, "space", lambda *_: (3 * SEGMENT, 64 << 20))
    node = node_in(tmp_path / "old")

    def dry_run():
        restore_node(plan, node.cluster, node.config, force=True, dry_run=True)

    dry_run()  # the node has those files
    for path in sorted(tmp_path.glob("old/state_machine/*/records/*.wal"))[:4]:
        path.write_bytes(bytes(path.stat().st_size))
    with pytest.raises(DiskFull, match="replog reset"):
        dry_run()
