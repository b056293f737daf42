"""A node that stops before its backup has a snapshot uploads one, and takes one if it must."""

import asyncio
import threading

import pytest

from replog.backup import Catalog
from replog.errors import BackupNotFound
from replog.events import EventLog
from replog.node.backup import shipper
from replog.replica.snapshots import pins
from tests.integration.backup.support import NEVER, Writer, commands_at, corrupt_snapshot, real_node
from tests.integration.backup.test_shared_files import node_in
from tests.integration.cluster_of_nodes import until
from tests.integration.test_event_log_copies import restored_records
from tests.unit.replica.harness import Register


@pytest.fixture
def stall(monkeypatch):
    """Makes a step of the upload hang while the node runs. Its event is set once it does."""
    monkeypatch.setattr(shipper, "_FLUSH_SECONDS", 0)
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 60)

    def stall(name):
        step, is_reached = getattr(shipper._Tenure, name), asyncio.Event()

        async def stalled(tenure, *arguments):
            if tenure._group.is_running:
                is_reached.set()
                await asyncio.Future()
            return await step(tenure, *arguments)

        monkeypatch.setattr(shipper._Tenure, name, stalled)
        return is_reached

    return stall


@pytest.mark.parametrize("snapshot", ["none", "uploading", "released"])
async def test_an_event_log_is_backed_up_whatever_became_of_its_snapshot(snapshot, stall, tmp_path, monkeypatch):
    async with node_in(tmp_path, backs_up=False) as node:
        await EventLog(node).append("a", b"before")
    is_stalled = stall("_upload" if snapshot == "uploading" else "_resume")
    async with node_in(tmp_path) as node:
        await is_stalled.wait()
        if snapshot == "released":
            monkeypatch.setattr(pins, "_UNUSED_TICKS", 1)
            meta = await node._group.take_snapshot(may_list_files=True)
            await until(lambda: not node._group.started().replica.state.snapshots.pins.has(meta))
        await EventLog(node).append("a", b"during")

    assert not Catalog(tmp_path / "store").verify().defects
    assert await restored_records(tmp_path / "store", tmp_path / "new") == [b"before", b"during"]
    async with node_in(tmp_path, backs_up=False) as node:
        await EventLog(node).append("a", b"after")
        await node.create_backup(tmp_path / "single.rbk")
    assert await restored_records(tmp_path / "single.rbk", tmp_path / "newer") == [b"before", b"during", b"after"]


@pytest.mark.parametrize("snapshot", ["none", "corrupt"])
async def test_a_state_in_memory_is_backed_up_without_a_usable_snapshot(snapshot, stall, tmp_path):
    stall("_resume")
    async with real_node(tmp_path / "node", backup_to=tmp_path / "store", **NEVER) as node:
        commands = await Writer().write(node, 3)
        if snapshot == "corrupt":
            await node.take_snapshot()
            corrupt_snapshot(tmp_path / "node")

    assert commands_at(tmp_path / "store") == commands


async def test_a_snapshot_that_outlasts_the_final_upload_is_abandoned(stall, tmp_path, monkeypatch, caplog):
    is_over = threading.Event()

    class Endless(Register):
        def snapshot(self):
            return self

        def write(self, sink):
            while not is_over.wait(0.01):
                sink.write(bytes(100_000))

    stall("_resume")
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 0.3)
    async with real_node(tmp_path / "node", Endless, backup_to=tmp_path / "store", snapshot_replay_seconds=0) as node:
        await Writer().write(node)
        try:
            await asyncio.wait_for(node.stop(), 30)
        finally:
            is_over.set()

    assert "the backup may lack writes" in caplog.text
    with pytest.raises(BackupNotFound):
        Catalog(tmp_path / "store").select()
