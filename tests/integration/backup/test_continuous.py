"""Continuous backup to a folder: leader changes, outages, retention and other clusters."""

import asyncio
import shutil
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from replog.backup import Catalog, layout, renewal
from replog.backup.create import write_archive
from replog.backup.folder import FolderStore
from replog.config import ClusterConfig, NodeConfig
from replog.errors import BackupNotFound, BackupStoreFailed, ConfigError, ReplogError
from replog.node.backup import shipper
from replog.node.node import Node
from tests.integration.backup.support import (
    COMPACTING,
    NEVER,
    Writer,
    a_moment,
    commands_at,
    corrupt_snapshot,
    notes_of,
    pass_time,
    real_node,
    shipped,
)
from tests.integration.cluster_of_nodes import NodeCluster, metric, nodes, running, until
from tests.unit.replica.harness import Register

OFTEN = {"backup_interval_seconds": 0.02}


@pytest.fixture(autouse=True)
def patient_shutdown(monkeypatch):
    """The last upload syncs real files, which can take seconds on a busy machine."""
    monkeypatch.setattr(shipper, "_FLUSH_SECONDS", 20)
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 20)


@pytest.fixture
def outage(monkeypatch):
    """While it is set, every call of the store fails."""
    event, describe = threading.Event(), FolderStore.describe

    def failing(self, name=""):
        if event.is_set():
            raise BackupStoreFailed("the store is down")
        return describe(self, name)

    monkeypatch.setattr(FolderStore, "describe", failing)
    return event


@pytest.mark.long
async def test_every_point_can_be_restored_by_index_and_by_time_across_leader_changes(tmp_path):
    async with nodes(3, backup_to=tmp_path, **NEVER) as cluster:
        leader, writer, points = await cluster.leader(), Writer(), []
        await shipped(leader)
        for _ in range(3):
            for _ in range(2):
                commands = await writer.write(leader, 5)
                index = leader.applied_index
                for follower in cluster.followers():  # its successor has seen when they were written
                    await follower.read_barrier()
                    follower._exporter.sample_clock()
                await a_moment()
                points.append((commands, index, datetime.now(UTC)))
                await a_moment()
            await leader.transfer_leadership()  # before it has uploaded them
            leader = await cluster.leader(other_than=leader.config.node_id)
            await until(lambda leader=leader, index=index: leader.status().backup.index >= index)

    (backup,) = Catalog(tmp_path).backups
    assert len(backup.ranges) == 1
    for commands, index, moment in points:
        assert commands_at(tmp_path, index=index) == commands
        assert commands_at(tmp_path, time=moment) == commands
    assert commands_at(backup.path) == writer.commands
    assert not Catalog(tmp_path).verify().defects


async def test_a_late_upload_of_a_deposed_leader_does_no_harm(tmp_path):
    async with nodes(3, backup_to=tmp_path, **NEVER) as cluster:
        deposed, writer = await cluster.leader(), Writer()
        await shipped(deposed)
        base = deposed.status().backup.index
        await writer.write(deposed, 5)
        late = await deposed._exporter.log_after(base, 1 << 20)
        await writer.write(deposed, 5)
        await deposed.transfer_leadership()
        leader = await cluster.leader(other_than=deposed.config.node_id)
        await shipped(leader)
        (backup,) = Catalog(tmp_path).backups
        await write_archive(FolderStore(str(tmp_path)), layout.part_name(backup.name, late.manifest), late)
        await writer.write(leader, 5)
        await leader.stop()

    assert commands_at(tmp_path) == writer.commands
    assert commands_at(tmp_path, index=late.manifest.last_index) == writer.commands[:5]
    assert not Catalog(tmp_path).verify().defects


async def test_a_stopping_node_uploads_its_last_entries_and_resumes_after_a_restart(tmp_path):
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        writer = Writer()
        for _ in range(2):
            node = await cluster.leader()
            await shipped(node)
            await writer.write(node, 3)
            await node.stop()
            assert commands_at(tmp_path) == writer.commands
            await cluster.start("n1")

    assert len(Catalog(tmp_path).backups) == 1


@pytest.mark.long
@pytest.mark.parametrize("order", ["together", "leader first", "followers first"])
async def test_a_clean_stop_under_load_leaves_no_acknowledged_write_out(order, tmp_path):
    acknowledged = []

    async def write(node, name):
        with suppress(ReplogError):
            while True:
                await node.propose(command := b"%d-%d" % (name, len(acknowledged)))
                acknowledged.append(command)

    async with nodes(3, backup_to=tmp_path, **NEVER) as cluster:
        leader = await cluster.leader()
        await shipped(leader)
        followers = cluster.followers()
        writers = [asyncio.create_task(write(node, name)) for name, node in enumerate([leader, *followers])]
        await until(lambda: len(acknowledged) > 20)
        if order == "leader first":
            for node in (leader, *followers):
                await node.stop()
        elif order == "followers first":
            for node in followers:
                await node.stop()
            await until(lambda: not leader.is_leader and leader.status().backup.age_seconds is None)
    await asyncio.gather(*writers)

    assert set(acknowledged) <= set(commands_at(tmp_path))
    assert len(Catalog(tmp_path).backups) == 1
    assert not Catalog(tmp_path).verify().defects


async def test_a_node_that_stops_right_after_its_first_write_leaves_a_backup(tmp_path):
    async with real_node(tmp_path / "n1", backup_to=tmp_path / "store", **NEVER) as node:
        commands = await Writer().write(node)

    assert commands_at(tmp_path / "store") == commands


async def test_the_last_node_uploads_a_snapshot_without_a_quorum_if_its_log_is_compacted(tmp_path):
    async with nodes(3, backup_to=tmp_path, **NEVER, **COMPACTING) as cluster:
        leader, writer = await cluster.leader(), Writer()
        await shipped(leader)
        for _ in range(4):
            await writer.write(leader, 50, b"x" * 100)
        await leader.take_snapshot()
        await writer.write(leader, 3)
        for node in cluster.followers():
            await node.stop()
        await until(lambda: not leader.is_leader)

    assert commands_at(tmp_path) == writer.commands
    assert not Catalog(tmp_path).verify().defects


async def test_a_stop_during_an_outage_warns_that_the_backup_is_incomplete(tmp_path, outage, caplog):
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        node = await cluster.leader()
        await shipped(node)
        outage.set()
        await Writer().write(node)
        index = node.applied_index

    assert f"the backup may lack writes up to index {index}: the store is down" in caplog.text


async def test_an_outage_shows_and_is_caught_up_without_a_gap(tmp_path, outage):
    async with nodes(1, backup_to=tmp_path, **OFTEN) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        assert notes_of(cluster) == ()
        outage.set()
        await writer.write(node, 10)
        await until(lambda: metric(node, "replog_backup_age_seconds") > 0.2 and metric(node, "replog_backup_failing"))
        assert metric(node, "replog_backup_failures_total") > 0
        assert metric(node, "replog_backup_index") < node.applied_index
        assert "n1: backup upload failed: the store is down" in notes_of(cluster)[0]

        outage.clear()
        await shipped(node)
        await until(lambda: notes_of(cluster) == ())

    assert commands_at(tmp_path) == writer.commands
    assert len(Catalog(tmp_path).backups[0].ranges) == 1


@pytest.mark.long
@pytest.mark.parametrize("failing_call", ["children", "upload"], ids=["unreachable", "read-only"])
async def test_a_leader_change_does_not_reset_the_age_of_a_failing_backup(failing_call, tmp_path, monkeypatch):
    def fail(*_, **__):
        raise BackupStoreFailed("the store is down")

    async with nodes(3, backup_to=tmp_path, **OFTEN) as cluster:
        leader = await cluster.leader()
        await shipped(leader)
        with monkeypatch.context() as patch:
            for call in {failing_call, "upload"}:
                patch.setattr(FolderStore, call, fail)
            await Writer().write(leader)
            if failing_call == "children":
                await until(lambda: all(metric(node, "replog_backup_failing") for node in cluster.nodes.values()))
                assert sum("backup check failed: the store is down" in note for note in notes_of(cluster)) == 2
            failing_since = asyncio.get_running_loop().time()
            await asyncio.sleep(0.5)
            await leader.transfer_leadership()
            leader = await cluster.leader(other_than=leader.config.node_id)
            await until(lambda: "upload failed" in leader.status().backup.error)

            elapsed = asyncio.get_running_loop().time() - failing_since
            assert metric(leader, "replog_backup_age_seconds") > elapsed - 0.4
        await shipped(leader)
        await until(lambda: notes_of(cluster) == ())


async def test_an_outage_does_not_hold_back_compaction_and_the_gap_is_reported(tmp_path, outage):
    async with nodes(1, backup_to=tmp_path, **OFTEN, **COMPACTING) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        before = await writer.write(node, 3)
        await shipped(node)
        index = node.applied_index
        outage.set()
        await until(lambda: node.status().backup.error)
        for _ in range(3):
            await writer.write(node, 50, b"x" * 100)
        lost = datetime.now(UTC)
        await a_moment()
        await writer.write(node, 50, b"x" * 100)
        await node.take_snapshot()
        assert node.status().first_index > index + 1

        outage.clear()
        await writer.write(node, 3)
        await shipped(node)
        assert metric(node, "replog_backup_gaps_total") == 1
        assert any("were compacted before they could be uploaded" in note for note in notes_of(cluster))

    assert commands_at(tmp_path) == writer.commands
    assert commands_at(tmp_path, index=index) == before
    for point in ({"index": index + 10}, {"time": lost}):
        with pytest.raises(BackupNotFound, match=r"no backup covers .* available: index"):
            Catalog(tmp_path).select(**point)
    verification = Catalog(tmp_path).verify()
    assert (len(verification.gaps), verification.defects) == (1, ())


async def test_a_corrupt_snapshot_on_the_leader_is_replaced(tmp_path, outage):
    outage.set()
    async with real_node(tmp_path / "n1", backup_to=tmp_path / "store", **OFTEN) as node:
        writer = Writer()
        await writer.write(node, 5)
        await node.take_snapshot()
        corrupt_snapshot(tmp_path / "n1")
        await writer.write(node, 5)
        outage.clear()
        await shipped(node)

    assert commands_at(tmp_path / "store") == writer.commands
    assert len([*(tmp_path / "store").iterdir()]) == 1


async def test_a_store_that_hangs_delays_neither_writes_nor_the_shutdown(tmp_path, monkeypatch):
    release = threading.Event()
    monkeypatch.setattr(FolderStore, "children", lambda _: (release.wait(60), ({}, []))[1])
    monkeypatch.setattr(shipper, "_FLUSH_SECONDS", 0.05)
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 0.05)
    try:
        async with asyncio.timeout(30), nodes(1, backup_to=tmp_path, **OFTEN) as cluster:
            node = await cluster.leader()
            await Writer().write(node, 10)
            await until(lambda: node.status().backup.age_seconds is not None)
            node._shipper._tenure.complete_at -= 60
            assert "the store is slow or does not respond" in notes_of(cluster)[0]
            assert "or this node has only just become the leader" in notes_of(cluster)[0]
    finally:
        release.set()


@pytest.mark.parametrize("loss", ["everything", "a log file"])
async def test_what_is_deleted_from_the_store_is_uploaded_again(loss, tmp_path, monkeypatch):
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 0.05)
    store = tmp_path / "store"
    async with nodes(1, backup_to=store, **OFTEN) as cluster:
        node, writer = await cluster.leader(), Writer()
        for _ in range(4):
            await writer.write(node, 3)
            await shipped(node)
        if loss == "everything":
            shutil.move(store, tmp_path / "elsewhere")
            await until(lambda: any(store.glob("*/snapshots/*.rbk")))
        else:
            sorted(store.glob("*/log/*"))[-2].unlink()
            await until(lambda: not Catalog(store).verify().defects)
        await shipped(node)
        assert metric(node, "replog_backup_gaps_total") == (loss == "everything")

    assert commands_at(store) == writer.commands


@pytest.mark.parametrize("loss", ["the folder", "the snapshots", "the oldest snapshot", "an old log file"])
async def test_a_loss_of_restore_points_is_reported_once(loss, tmp_path, monkeypatch):
    store = tmp_path / "store"
    monkeypatch.setattr(renewal, "LOG_FILES_PER_SNAPSHOT_MAX", 1)
    async with nodes(1, backup_to=store, **NEVER) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        tenure = node._shipper._tenure

        async def maintain():
            await writer.write(node)
            await shipped(node)
            await tenure._renew_snapshot()
            await tenure._check_history()

        for _ in range(3):
            await maintain()
        assert notes_of(cluster) == ()
        (folder,) = store.iterdir()
        if loss in ("the folder", "the snapshots"):
            shutil.rmtree(folder if loss == "the folder" else folder / "snapshots")
        else:
            min(folder.glob("snapshots/*" if loss == "the oldest snapshot" else "log/*")).unlink()
        for _ in range(3):
            await maintain()
        for _ in range(12):
            await tenure._check_history()

        assert metric(node, "replog_backup_gaps_total") == 1
        (note,) = notes_of(cluster)
        assert "restore points were lost" in note
        assert folder.name in note


@pytest.mark.parametrize("loss", ["a log file before it", "the last log file before it", "the snapshot after it"])
async def test_a_gap_from_an_outage_hides_no_other_loss(loss, tmp_path, outage):
    async with nodes(1, backup_to=tmp_path, **NEVER, **COMPACTING) as cluster:
        await shipped(node := await cluster.leader())
        tenure, writer = node._shipper._tenure, Writer()
        for _ in range(2):
            for _ in range(3):
                await writer.write(node)
                await shipped(node)
            outage.set()
            for _ in range(4):
                await writer.write(node, 50, b"x" * 100)
            await node.take_snapshot()
            outage.clear()
            await shipped(node)
        for _ in range(0 if loss == "a log file before it" else 2):
            await tenure._check_history()
        assert node.status().backup.gaps == 2

        snapshot = sorted(tmp_path.glob("*/snapshots/*"))[1]
        *_, middle, last = sorted(path for path in tmp_path.glob("*/log/*") if path.name < snapshot.name)
        {"a log file before it": middle, "the last log file before it": last}.get(loss, snapshot).unlink()
        for _ in range(4):
            await tenure._check_history()

        assert node.status().backup.gaps == 3
        assert "restore points were lost" in node.status().backup.gap


async def test_a_snapshot_that_was_waiting_for_the_log_does_not_turn_a_gap_into_a_defect(tmp_path):
    async with nodes(1, backup_to=tmp_path, **NEVER, **COMPACTING) as cluster:
        await shipped(node := await cluster.leader())
        tenure, writer = node._shipper._tenure, Writer()
        for _ in range(4):
            await writer.write(node, 50, b"x" * 100)
        tenure._needs_snapshot = True
        renewal = asyncio.create_task(tenure._renew_snapshot())
        await until(lambda: node.status().first_index > tenure.index + 1)
        await shipped(node)
        await until(lambda: node.status().backup.gaps)  # it is counted after the snapshot's export has closed
        await renewal
        await tenure._check_history()

        assert Catalog(tmp_path).verify().defects == ()
        assert node.status().backup.gaps == 1


async def test_a_backup_that_vanishes_with_its_leader_is_reported_by_the_others(tmp_path):
    store = tmp_path / "store"
    async with nodes(3, backup_to=store, **OFTEN) as cluster:
        leader = await cluster.leader()
        await shipped(leader)
        others = cluster.followers()
        await until(lambda: all(node._shipper._target.losses.folder for node in others))
        await leader.stop()
        shutil.move(store, tmp_path / "unmounted")

        await until(lambda: all(node.status().backup.gaps == 1 for node in others))


async def test_retention_deletes_only_what_no_point_in_its_period_needs(tmp_path, monkeypatch):
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 0.02)
    real_time, days = time.time, [0]
    monkeypatch.setattr(time, "time", lambda: real_time() + 86_400 * days[0])
    async with nodes(1, backup_to=tmp_path, backup_retention_seconds=2.5 * 86_400, **OFTEN) as cluster:
        node, writer, points = await cluster.leader(), Writer(), []
        await shipped(node)
        for days[0] in range(1, 6):
            pass_time(node, 86_400)
            await a_moment()
            points.append((await writer.write(node, 3), node.applied_index))
            await until(lambda: any(tmp_path.glob(f"*/snapshots/{node.applied_index:020d}-*")))
        await until(lambda: len([*tmp_path.glob("*/snapshots/*")]) == 4 and len([*tmp_path.glob("*/log/*")]) == 3)
        await node._shipper._tenure._check_history()
        assert not node.status().backup.gaps

    assert Catalog(tmp_path).backups[0].ranges[0][:2] == (points[1][1], points[-1][1])
    for commands, index in points[1:]:
        assert commands_at(tmp_path, index=index) == commands
    assert not Catalog(tmp_path).verify().defects


@pytest.mark.parametrize("incarnation", [pytest.param(2, id="unrelated"), pytest.param(1, id="cloned")])
async def test_another_cluster_with_the_same_id_neither_joins_nor_prunes_a_backup(incarnation, tmp_path, monkeypatch):
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 0.02)
    one, other = Writer(), Writer()
    async with nodes(1, backup_to=tmp_path, **OFTEN) as first:
        node = await first.leader()
        await shipped(node)
        await one.write(node, 2)
        await shipped(node)
        (backup,) = Catalog(tmp_path).backups
        second = NodeCluster(1, backup_to=tmp_path, backup_retention_seconds=1, **OFTEN)
        second.disks["n1"].incarnation = incarnation
        async with running(second):
            await other.write(await second.leader(), 20, b"other")
            await shipped(await second.leader())
            await a_moment()
            await one.write(node, 2)

    catalog = Catalog(tmp_path)
    assert {each.name == backup.name: commands_at(each.path) for each in catalog.backups} == {
        True: one.commands,
        False: other.commands,
    }
    if incarnation != 1:
        with pytest.raises(BackupNotFound, match="several clusters; name one of"):
            catalog.select()


async def test_status_warns_of_nodes_that_disagree(tmp_path):
    async with nodes(3, backup_to=tmp_path / "a", **NEVER) as cluster:
        for name, destination in (("n2", tmp_path / "b"), ("n3", "")):
            await cluster.nodes[name].stop()
            cluster.settings["backup_to"] = destination
            await cluster.start(name)
        notes = "\n".join(notes_of(cluster))

    assert "n3: backup_to is not set" in notes
    assert "backup_to differs between nodes" in notes


@pytest.mark.parametrize(
    "location", ["s3://KEY:hunter2@bucket/x", "s3://bucket/x?secret_access_key=hunter2", "ftp://me:hunter2@127.0.0.1/"]
)
def test_a_location_with_credentials_is_refused_without_repeating_them(location, tmp_path):
    with pytest.raises(ConfigError, match="backup_to") as caught:
        Node(ClusterConfig(), NodeConfig(node_id="n1", data_dir=tmp_path / "n1", backup_to=location), Register())

    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("name", ["{folder}.keep", "{folder} (copy)", "{cluster}-before-upgrade"])
async def test_a_new_leader_leaves_a_copy_of_its_subfolder_alone(name: str, tmp_path: Path) -> None:
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        await shipped(node := await cluster.leader())
        await node.stop()
        (backup,) = Catalog(tmp_path).backups
        copy = tmp_path / name.format(folder=backup.name, cluster=backup.source.cluster_id)
        files = {*shutil.copytree(backup.path, copy).rglob("*")}
        await cluster.start("n1")
        commands = await Writer().write(await cluster.leader())

    assert {*copy.rglob("*")} == files
    assert commands_at(backup.path) == commands_at(tmp_path) == commands


async def test_a_write_waits_for_the_next_interval_even_if_the_store_is_slow(tmp_path, monkeypatch):
    """Other tests rely on this to keep writes out of the store after `shipped`."""

    def slowly(call):
        return lambda *arguments: (time.sleep(0.1), call(*arguments))[1]

    for name in ("children", "size"):
        monkeypatch.setattr(FolderStore, name, slowly(getattr(FolderStore, name)))
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        await shipped(node := await cluster.leader())
        index = node.status().backup.index
        await Writer().write(node)
        await asyncio.sleep(0.5)

        assert node.status().backup.index == index < node.applied_index
