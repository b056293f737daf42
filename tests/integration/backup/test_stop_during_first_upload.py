"""A node that stops before its backup has a snapshot uploads one, and takes one if it must."""

import asyncio
import os
import threading
import time

import pytest

from replog.backup import Catalog, folder
from replog.errors import BackupNotFound
from replog.events import EventLog
from replog.node.backup import shipper
from replog.node.backup.watched_store import WatchedStore
from replog.replica.snapshots import pins
from tests.integration.backup.support import NEVER, Writer, commands_at, corrupt_snapshot, real_node
from tests.integration.backup.test_shared_files import node_in
from tests.integration.cluster_of_nodes import nodes, until
from tests.integration.test_event_log_copies import restored_records
from tests.machinery.mutants.planting import edit, edited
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


async def test_a_snapshot_that_outlasts_the_final_upload_is_left_to_a_successor(stall, tmp_path, monkeypatch, caplog):
    is_over = threading.Event()

    class Endless(Register):
        def snapshot(self):
            return self

        def write(self, sink):
            while not is_over.wait(0.01):
                sink.write(bytes(100_000))

    stall("_resume")
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 0.3)
    monkeypatch.setattr(shipper.Shipper, "_has_successor", lambda _: True)
    async with real_node(tmp_path / "node", Endless, backup_to=tmp_path / "store", snapshot_replay_seconds=0) as node:
        await Writer().write(node)
        try:
            await asyncio.wait_for(node.stop(), 30)
        finally:
            is_over.set()

    assert "the backup may lack writes" in caplog.text
    with pytest.raises(BackupNotFound):
        Catalog(tmp_path / "store").select()


@pytest.fixture
def slow_store(stall, monkeypatch):
    """Each write takes a fraction of the time limit, and all of them together exceed it."""
    stall("_resume")
    write = folder._FileUpload.write

    def write_slowly(upload, data):
        time.sleep(len(data) / 1e6)
        write(upload, data)

    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 3)
    monkeypatch.setattr(folder._FileUpload, "write", write_slowly)


async def stop_and_restore(path):
    async with real_node(path / "node", backup_to=path / "store", **NEVER) as node:
        commands = await Writer().write(node, 8, os.urandom(500_000).hex().encode())
    assert commands_at(path / "store") == commands


@pytest.mark.long
@pytest.mark.usefixtures("slow_store")
async def test_a_stop_waits_for_an_upload_that_makes_progress(tmp_path, caplog):
    await stop_and_restore(tmp_path)

    assert "the stop waits for the backup" in caplog.text
    assert "may lack" not in caplog.text


@pytest.mark.long
@pytest.mark.usefixtures("slow_store")
@pytest.mark.parametrize(
    "mutant",
    [
        edit(shipper.Shipper.upload_rest, "else store.until_silent", "else asyncio.sleep"),
        edit(shipper.Shipper._has_successor, "not in (None, self._group.config.node_id)", "is not None"),
        edit(shipper._Tenure.finish, "if may_start or ", "if "),
    ],
    ids=["gives up despite progress", "takes itself for its successor", "starts no backup"],
)
async def test_a_mutant_of_the_stop_is_detected(mutant, tmp_path):
    with edited(mutant), pytest.raises(BackupNotFound):
        await stop_and_restore(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("step", ["write", "commit"])
async def test_a_store_that_dies_during_the_upload_does_not_hold_up_the_stop(
    step, stall, tmp_path, monkeypatch, caplog
):
    stall("_resume")
    is_over = threading.Event()
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 0.2)
    monkeypatch.setattr(folder._FileUpload, step, lambda *_: is_over.wait())
    async with real_node(tmp_path / "node", backup_to=tmp_path / "store") as node:
        await Writer().write(node)
        try:
            await asyncio.wait_for(node.stop(), 30)
        finally:
            is_over.set()

    assert "the store did not respond within 0.2 s; keep the data directories" in caplog.text


async def test_a_leader_that_hands_over_at_its_stop_has_a_successor(tmp_path):
    async with nodes(3, backup_to=tmp_path, **NEVER) as cluster:
        await Writer().write(former := await cluster.leader())
        assert not former._shipper._has_successor()
        await former.stop()
        assert former._shipper._has_successor()


@pytest.mark.long
async def test_a_long_request_to_a_bucket_is_awaited_while_the_bucket_answers(tmp_path):
    is_dead, is_over = threading.Event(), threading.Event()

    class Bucket(folder.FolderStore):
        def size(self, _name):
            if is_dead.is_set():
                is_over.wait()

    store = WatchedStore(Bucket(str(tmp_path)), is_bucket=True)
    request = asyncio.create_task(asyncio.to_thread(store.watch(is_over.wait)))
    silence = asyncio.create_task(store.until_silent(2))
    try:
        await asyncio.sleep(3)
        assert not silence.done()
        is_dead.set()
        await asyncio.wait_for(silence, 30)
    finally:
        is_over.set()
        await request
