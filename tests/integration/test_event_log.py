"""The event log with processes, backups, roles, repair, full disks and the wrong service."""

import asyncio
import os
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.bench.events import growth, rates
from cluster.bench.tables import cells_of
from replog import Node, ThreadedNode, blocking, restore
from replog.client import AdminClient
from replog.errors import DiskFull, LeaseLost, PermissionDenied, ReplogError
from replog.events import EventLog, EventLogService, PositionUnknown
from replog.kv import KeyValueStore
from replog.kv.commands import encode_put
from replog.security.identity import ClientRole
from replog.server.local import LocalCluster
from replog.testing.shell import VirtualCluster, run
from tests.support.certificates import Authority
from tests.unit.events.support import embedded_node, shrink

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("old_versions")]


def test_a_restore_keeps_earlier_cursors_and_refuses_those_beyond_its_point(tmp_path):
    with embedded_node(tmp_path / "old") as node:
        log = blocking.EventLog(node)
        log.append("a", b"saved")
        with log.consumer("c", None) as consumer:
            consumer.commit(next(consumer))
        node.create_backup(backup := tmp_path / "backup")
        log.append("a", b"lost")
        saved, lost = log.read()

    node = embedded_node(tmp_path / "new")
    restore.restore_node(restore.plan_restore(backup), node.cluster, node.config)
    with node:
        log = blocking.EventLog(node)
        assert log.append_batch([("a", b"new"), ("a", b"newer")]) == range(2, 4)

        assert [each.data for each in log.read(after=saved.cursor)] == [b"new", b"newer"]
        with pytest.raises(PositionUnknown):
            next(log.subscribe(after=lost.cursor))
        with log.consumer("c", None) as consumer:
            assert next(consumer).data == b"new"


def test_the_backup_of_a_small_log_leaves_out_its_expired_records(tmp_path):
    with embedded_node(tmp_path / "data") as node:
        log = blocking.EventLog(node)
        log.set_retention(max_bytes=20_000)
        log.append_batch(("a", os.urandom(1000)) for _ in range(1000))

        node.create_backup(backup := tmp_path / "copy.rbk")

    assert backup.stat().st_size < 40_000


async def test_erasures_in_a_row_share_a_snapshot_in_the_backup(tmp_path):
    options = {"backup_to": str(tmp_path / "backup"), "backup_interval_seconds": 0.1}
    async with (
        embedded_node(tmp_path / "data", node=Node, **options) as node,
        AdminClient(node.bound_address, timeout=100) as admin,
    ):
        await EventLog(node).append_batch((f"user{each % 8}", os.urandom(10_000)) for each in range(160))
        while not node.status().backup.index:
            await asyncio.sleep(0.1)

        for number in range(4):
            await admin.erase_deleted(f"user{number}")
            await asyncio.sleep(1)  # a snapshot that is requested has time to be uploaded

    # The records as they were appended, and one copy after the first erasure.
    assert sum(each.stat().st_size for each in (tmp_path / "backup").rglob("*") if each.is_file()) < 2.2 * 1_600_000


async def test_an_erasure_names_the_backup_until_its_points_expire_also_in_an_idle_log(tmp_path):
    options = {"backup_to": str(tmp_path / "backup"), "backup_retention_seconds": 5, "backup_interval_seconds": 0.1}
    async with (
        embedded_node(tmp_path / "data", node=Node, **options) as node,
        AdminClient(node.bound_address, timeout=100) as admin,
    ):
        await EventLog(node).append("a", b"secret")
        while not node.status().backup.index:
            await asyncio.sleep(0.1)
        await EventLog(node).delete_stream("a")

        assert "still holds them, in its points" in await admin.erase_deleted()
        async with asyncio.timeout(100):
            while "no longer holds" not in await admin.erase_deleted():
                await asyncio.sleep(1)
        assert node.status().backup.gaps == 0


def test_a_worker_that_runs_through_a_restore_gets_the_new_record_at_a_position(tmp_path):
    old = embedded_node(tmp_path / "old")
    with old, blocking.ReplogClient([old.bound_address]) as client:
        log = blocking.EventLog(client)
        with log.consumer("c", "a", shared=True) as consumer:
            old.create_backup(backup := tmp_path / "backup")
            log.append("a", b"undone")
            undone = next(consumer)
            old.stop()
            config = replace(old.config, data_dir=str(tmp_path / "new"))
            restore.restore_node(restore.plan_restore(backup), old.cluster, config)
            with blocking.Node(old.cluster, config, EventLogService()) as new:
                blocking.EventLog(new).append("a", b"new")

                assert next(consumer).data == b"new"
                with pytest.raises(LeaseLost):
                    consumer.commit(undone)


def test_a_reader_can_read_and_subscribe_but_changes_nothing(tmp_path):
    authority = Authority(tmp_path)
    with embedded_node(tmp_path / "data", certificates=str(Path(authority.node("n1").certificate).parent)) as node:
        blocking.EventLog(node).append("a", b"1")
        with blocking.ReplogClient([node.bound_address], tls=authority.client("ann", ClientRole.READER)) as client:
            log = blocking.EventLog(client)

            assert [each.data for each in log.subscribe(idle_timeout=0.1)] == [b"1"]
            for write in (lambda: log.append("a", b""), log.set_retention, log.consumer("c", None).__enter__):
                with pytest.raises(PermissionDenied):
                    write()


@pytest.mark.parametrize(
    ("first", "second", "remedy"),
    [(EventLogService, KeyValueStore, "replog serve events"), (KeyValueStore, EventLogService, "replog serve kv")],
)
def test_a_start_with_the_wrong_service_is_refused_and_loses_nothing(tmp_path, first, second, remedy):
    with embedded_node(tmp_path, first) as node:
        if first is EventLogService:
            blocking.EventLog(node).append("a", b"1")
        else:
            node.propose(encode_put(b"k", b"v"))

    with pytest.raises(ReplogError, match=remedy):
        embedded_node(tmp_path, second).start()
    with embedded_node(tmp_path, first) as node:
        assert first is KeyValueStore or blocking.EventLog(node).version("a") == 1


def test_before_version_14_a_corrupt_record_stops_its_node_while_a_subscriber_continues(monkeypatch):
    async def main():
        async with (
            VirtualCluster(EventLogService, node_options={"trailing_entries": 0, "cluster_version_max": 13}) as cluster,
            cluster.client() as client,
        ):
            log = EventLog(client)
            for number in range(30):
                await log.append("a", b"%1000d" % number)
            await asyncio.sleep(2)
            victim = await cluster.leader()
            path = min(Path(cluster.state_directory(victim)).glob("*/records/*.wal"))
            path.write_bytes(path.read_bytes().replace(b"  1", b"  7"))

            assert [int(each.data) async for each in log.subscribe(idle_timeout=1)] == list(range(30))
            assert "corrupt" in str(cluster.nodes[victim].failure)
            await cluster.stop(victim)
            await cluster.start(victim)
            await asyncio.sleep(10)
            assert [int(each.data) async for each in EventLog(cluster.nodes[victim]).read()] == list(range(30))

    shrink(monkeypatch)
    run(main(), seed=1)


def test_a_node_that_stored_other_bytes_is_found_and_repaired():
    async def main():
        options = {"state_digest_entries": 5}
        async with VirtualCluster(EventLogService, cluster_options=options) as cluster, cluster.client() as client:
            log = EventLog(client)
            await log.append("a", b"right")
            victim = next(node for node in cluster.nodes.values() if not node.is_leader)
            machine, apply = victim.state_machine, victim.state_machine.apply
            machine.apply = lambda entry: apply(entry._replace(payload=entry.payload.replace(b"right", b"wrong")))
            await log.append("a", b"right")
            await asyncio.sleep(1)
            del machine.apply
            for _ in range(30):
                await log.append("a", b"right")
                await asyncio.sleep(0.5)

            assert victim.status().divergences == 1
            assert [each.data async for each in EventLog(victim).read()] == [b"right"] * 32

    run(main(), seed=1)


def test_a_full_cluster_refuses_appends_but_serves_consumers_and_accepts_lower_retention():
    async def main():
        async with VirtualCluster(EventLogService, count=1) as cluster, cluster.client() as client:
            log = EventLog(client)
            await log.append_batch([("a", bytes(100_000))] * 8)
            needed = cluster.nodes["n1"].state_machine.checkpoint_space_needed
            cluster.disks["n1"].free_bytes = 1 << 30
            cluster.nodes["n1"].state_machine.checkpoint_space_needed = lambda: needed() * 2000
            await asyncio.sleep(3)
            with pytest.raises(DiskFull):
                await log.append("a", b"")
            async with log.consumer("c", None) as consumer:
                await consumer.commit(await anext(consumer))
            await log.set_retention(max_bytes=1000)
            await asyncio.sleep(10)
            assert await log.append("a", b"") == 9

    run(main(), seed=1)


async def test_processes_host_it_and_a_killed_leader_costs_no_record(tmp_path):
    with LocalCluster.create(str(tmp_path), process={"app": "events"}) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        async with cluster.client() as client:
            log = EventLog(client)
            appends = asyncio.gather(*(log.append("a", b"%d" % number, timeout=120) for number in range(2000)))
            records = log.subscribe()
            seen = [await anext(records)]
            cluster.kill(await cluster.wait_leader())
            positions = await appends
            await log.append("a", b"end", timeout=120)
            while seen[-1].data != b"end":
                seen.append(await anext(records))
        await cluster.disconnect()

    assert len(seen) == 2001
    assert [int(seen[position - 1].data) for position in positions] == list(range(2000))


async def test_a_threaded_node_keeps_the_order_of_each_loop(tmp_path):
    async def produce(log, stream):
        await asyncio.gather(*(log.append(stream, b"", expected_version=each, timeout=60) for each in range(300)))

    async with embedded_node(tmp_path, node=ThreadedNode) as node:
        log = EventLog(node)
        await asyncio.gather(produce(log, "a"), asyncio.to_thread(asyncio.run, produce(log, "b")))

        assert [each async for each in log.streams()] == [("a", 300), ("b", 300)]


async def test_the_benchmark_measures_every_figure(tmp_path):
    _, *rows = cells_of("\n".join([line async for line in rates(tmp_path, seconds=0.05, rounds=1, nats_server="")]))
    _, sizes = cells_of("\n".join([line async for line in growth(tmp_path, [5000])]))

    assert (len(rows), sizes[0], len(sizes)) == (4, "5,000", 4)
    assert not any(rate.startswith("0") for _, rate in rows)
