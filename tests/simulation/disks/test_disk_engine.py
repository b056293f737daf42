"""The key-value store's disk engine on whole nodes: switching engines, and failing files."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from unittest.mock import patch

import pytest

from replog import LocalFailure, ReplogError, StateCorrupt
from replog.client.cluster_report import report_of
from replog.errors import DiskFull, StateMachineFailed
from replog.kv import DiskKeyValueStore, KeyValueStore
from replog.kv.client import KeyValueClient
from replog.kv.commands import TO_THE_END, Compact, Delete, Range, encode_command, encode_get, encode_put, encode_query
from replog.kv.disk import loading, versions
from replog.kv.disk.database import RocksDatabase
from replog.kv.disk.loading import Loader
from replog.kv.disk.versions import DiskVersions
from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.replica.snapshots.transfer import SnapshotStreams
from replog.testing.shell import run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, repairs, until, virtual, whole, wipe

SMALL = {"snapshot_entries": 20, "trailing_entries": 0, "trailing_bytes": 0, "segment_bytes_max": 4096}
ALL = encode_query(Range(key=b"\0", end=TO_THE_END))


async def fill(cluster, prefix):
    """Write 60 keys, which compacts the log."""
    leader = cluster.nodes[await cluster.leader()]
    for first in range(0, 60, 20):
        await leader.propose_many([encode_put(b"%b%d" % (prefix, first + each), bytes(300)) for each in range(20)])
        await asyncio.sleep(0.1)


async def keys_of_all(cluster):
    """The number of keys. All nodes must have the same state."""
    await whole(cluster)
    nodes = cluster.nodes.values()
    states = {(await node.query(ALL, "stale"), node.state_machine.state_digest()) for node in nodes}
    assert len(states) == 1
    return len(cluster.nodes["n1"].state_machine)


@pytest.mark.long
@virtual
async def test_a_cluster_switches_its_engine_node_by_node_and_back():
    engines = dict.fromkeys(("n1", "n2", "n3"), KeyValueStore)
    async with cluster_of(lambda: engines[HOST.get().name](), **SMALL) as cluster:
        written = 0
        for engine in (DiskKeyValueStore, KeyValueStore, DiskKeyValueStore):
            for name in engines:
                await whole(cluster)
                await fill(cluster, b"%d/" % written)
                written += 60
                engines[name] = engine
                await cluster.restart(name)
                assert await keys_of_all(cluster) == written
                assert {node.status().state_machine for node in cluster.nodes.values()} == {"KeyValueStore"}


@virtual
async def test_a_restart_after_a_power_failure_needs_no_snapshot():
    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        await whole(cluster)
        await fill(cluster, b"a")
        for name in cluster.names:
            cluster.kill(name, power=True)
        with patch.object(DiskKeyValueStore, "restore", side_effect=AssertionError):
            await cluster.start()
            assert await keys_of_all(cluster) == 60


@pytest.mark.parametrize("pattern", ["*.sst", "MANIFEST-*", "CURRENT", "engine.json"])
@virtual
async def test_a_corrupt_file_is_repaired_from_a_peer(pattern):
    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        _, victim, _ = await whole(cluster)
        await fill(cluster, b"a")
        cluster.kill(victim)
        for path in Path(cluster.state_directory(victim)).rglob(pattern):
            data = path.read_bytes()
            path.write_bytes(data[:10] + b"\xff" * 4 + data[14:])

        await cluster.start(victim)
        assert await keys_of_all(cluster) == 60
        assert repairs(cluster.nodes[victim])["state_rebuilt"] == 1


@pytest.mark.parametrize("step", ["checkpoint", "file"])
@virtual
async def test_a_snapshot_without_space_keeps_no_files_from_being_deleted(step, caplog):
    caplog.set_level("CRITICAL", "replog")  # a captured record would keep the traceback
    async with cluster_of(DiskKeyValueStore, count=1) as cluster:
        await whole(cluster)
        node = cluster.nodes["n1"]
        await node.propose(encode_put(b"k", bytes(500_000)))
        cluster.disks["n1"].space = lambda _: None
        cluster.disks["n1"].free_bytes = 100_000
        with patch.object(RocksDatabase, "free_bytes", return_value=0 if step == "checkpoint" else 2**30):
            with pytest.raises(ReplogError, match="no space"):
                await node.take_snapshot()
            await asyncio.sleep(0.1)

        assert not node.state_machine.versions.database._views


@virtual
async def test_a_checkpoint_without_space_is_repeated():
    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        await whole(cluster)
        await fill(cluster, b"a")
        with patch.object(RocksDatabase, "free_bytes", return_value=0):
            await fill(cluster, b"b")
        with patch.object(RocksDatabase, "_write", side_effect=lambda _: throw("IO error: No space left on device")):
            for node in cluster.nodes.values():
                with pytest.raises(StateMachineFailed, match="no space left"):
                    await node.take_snapshot()
        assert await keys_of_all(cluster) == 120
        await asyncio.sleep(10)
        await fill(cluster, b"c")
        for name in cluster.names:
            await until(lambda name=name: cluster.nodes[name].status().snapshot_index > 120, "a checkpoint succeeds")
            cluster.kill(name)
        await cluster.start()
        assert await keys_of_all(cluster) == 180


def throw(text):
    raise Exception(text)  # noqa: TRY002 - as rocksdict does


@virtual
async def test_a_node_whose_flush_fails_stops_and_loses_nothing():
    write = RocksDatabase._write

    def write_or_fail(self, rows):
        if HOST.get().name == victim:
            throw("IO error: Read-only file system")
        write(self, rows)

    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        _, victim, _ = await whole(cluster)
        await fill(cluster, b"a")
        node = cluster.nodes[victim]
        with patch.object(RocksDatabase, "_write", write_or_fail):
            await fill(cluster, b"b")
            await until(lambda: node.failure, "the node stops")
        assert type(node.failure) is LocalFailure
        assert "Read-only file system" in str(node.failure)
        await cluster.restart(victim)
        assert await keys_of_all(cluster) == 120
        assert not repairs(cluster.nodes[victim]).get("state_rebuilt")


@virtual
async def test_corruption_that_a_read_finds_stops_the_node_and_is_repaired_at_its_restart():
    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        leader, victim, _ = await whole(cluster)
        await cluster.nodes[leader].propose(encode_put(b"first", bytes(5_000)))
        await cluster.nodes[leader].propose(encode_put(b"large", b"needle" * 2_000))
        await cluster.nodes[leader].propose(encode_put(b"other", bytes(5_000)))
        await fill(cluster, b"a")
        cluster.kill(victim)
        for path in Path(cluster.state_directory(victim)).rglob("*.sst"):
            path.write_bytes(path.read_bytes().replace(b"needle", b"noodle"))
        await cluster.start(victim)
        await whole(cluster)
        node = cluster.nodes[victim]

        with pytest.raises(ReplogError, match="corrupt"):
            await node.query(encode_get(b"large"), "stale")

        await until(lambda: node.failure, "the node stops")
        assert isinstance(node.failure, StateCorrupt)
        await cluster.restart(victim)
        assert await keys_of_all(cluster) == 63


@pytest.mark.long
@virtual
async def test_an_idle_cluster_returns_the_space_of_what_was_compacted():
    async with cluster_of(DiskKeyValueStore) as cluster:
        leader = cluster.nodes[(await whole(cluster))[0]]
        for number in range(10):
            await leader.propose(encode_put(b"%d" % number, bytes(500_000)))
        await leader.propose_many([encode_command(Delete(b"\0", TO_THE_END)), encode_put(b"k", b"")])
        await leader.propose(encode_command(Compact(leader.state_machine.revision)))

        databases = [node.state_machine.versions.database for node in cluster.nodes.values()]
        await until(lambda: all(each._reclaiming for each in databases), "every node rewrites its files")


@pytest.mark.long
@virtual
async def test_the_log_is_kept_for_a_follower_whose_restore_takes_over_a_minute():
    restore, restores = SnapshotThreads.restore, []

    async def restore_slowly(self, meta):
        restores.append(meta.index)
        await asyncio.sleep(66)
        await restore(self, meta)

    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        leader, victim, _ = await whole(cluster)
        for number in range(6):
            await cluster.nodes[leader].propose(encode_put(b"%d" % number, bytes(500_000)))
        await fill(cluster, b"a")
        wipe(cluster, victim)
        with patch.object(SnapshotThreads, "restore", restore_slowly):
            await cluster.start(victim)
            await until(lambda: restores, "the follower restores a snapshot")
            await asyncio.sleep(62)
            await fill(cluster, b"b")
            await asyncio.sleep(10)
        assert len(restores) == 1
        assert await keys_of_all(cluster) == 126
        first_index = cluster.nodes[leader].status().last_index
        await fill(cluster, b"c")
        assert cluster.nodes[leader].status().first_index > first_index


@virtual
async def test_the_status_shows_each_phase_of_a_catch_up():
    notes = []

    def noting(function):
        def call(*arguments):
            result = function(*arguments)
            statuses = {name: json.loads(node.status().to_json()) for name, node in cluster.nodes.items()}
            notes.extend(note for note in report_of(statuses).notes if " snapshot " in note)
            return result

        return call

    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        leader, victim, _ = await whole(cluster)
        for number in range(3):
            await cluster.nodes[leader].propose(encode_put(b"%d" % number, bytes(500_000)))
        await fill(cluster, b"a")
        wipe(cluster, victim)
        with (
            patch.object(DiskKeyValueStore, "snapshot", noting(DiskKeyValueStore.snapshot)),
            patch.object(SnapshotStreams, "on_reply", noting(SnapshotStreams.on_reply)),
            patch.object(Loader, "_add_batch", noting(Loader._add_batch)),
        ):
            await cluster.start(victim)
            await whole(cluster)
        assert not any(node.status().snapshot_progress for node in cluster.nodes.values())

    index = notes[0].split()[3]
    assert notes[0] == f"{leader}: writing snapshot {index} for {victim}"
    assert f"{leader}: sending snapshot {index} to {victim}: 34% of 1.4 MiB" in notes
    restoring = [note for note in notes if "restoring" in note]
    assert restoring[-1] == f"{victim}: restoring snapshot {index}: 100% of 1.4 MiB"
    assert len(set(restoring)) > 2


@virtual
async def test_a_client_reads_from_another_node_if_a_later_step_meets_corruption():
    scan, failed = RocksDatabase.scan, []

    def scan_unless_first(self, *arguments, **options):
        if not failed or failed[0] is self:
            failed.append(self)
            raise self.corrupt("checksum mismatch")
        return scan(self, *arguments, **options)

    async with cluster_of(DiskKeyValueStore) as cluster:
        await whole(cluster)
        async with KeyValueClient(cluster.client()) as store:
            await store.put(b"k", b"v")
            with patch.object(RocksDatabase, "scan", scan_unless_first):
                assert (await store.range(Range(key=b"a", end=b"z"))).result.count == 1
        assert failed
        await until(lambda: any(node.failure for node in cluster.nodes.values()), "the node stops")
        await cluster.restart(next(name for name, node in cluster.nodes.items() if node.failure))


@virtual
async def test_a_follower_frees_compacted_history_without_entries_from_its_leader():
    def make():
        return DiskKeyValueStore() if HOST.get().name == "n3" else KeyValueStore()

    with patch.object(versions, "_STEP_SECONDS", -1):  # one version per step
        async with cluster_of(make) as cluster:
            await whole(cluster)
            if await cluster.leader() == "n3":
                await cluster.nodes["n3"].transfer_leadership("n1")
            leader, follower = cluster.nodes[await cluster.leader()], cluster.nodes["n3"]
            await leader.propose_many([encode_put(b"k", b"")] * 100)
            await leader.propose(encode_command(Compact(leader.state_machine.revision)))
            await asyncio.sleep(40)
            assert follower.state_machine.versions.size_bytes == leader.state_machine.versions.size_bytes


@virtual
async def test_a_node_that_removed_its_database_for_a_snapshot_recovers_alone_from_a_power_failure():
    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        _, victim, _ = await whole(cluster)
        await fill(cluster, b"a")
        cluster.kill(victim)
        await asyncio.sleep(5)
        await fill(cluster, b"b")
        pointer = Path(cluster.state_directory(victim), "engine.json")
        assert pointer.exists()
        with patch.object(DiskVersions, "restore", side_effect=DiskFull("no space")):
            await cluster.start(victim)
            await until(lambda: not pointer.exists(), "the old database is removed")
            for name in cluster.names:
                cluster.kill(name, power=True)

        await cluster.start(victim)
        assert len(cluster.nodes[victim].state_machine) == 120


async def restore_rewritten_keys():
    """An empty follower loads keys that were deleted and put again, and then loses its power."""
    async with cluster_of(DiskKeyValueStore, **SMALL) as cluster:
        leader, victim, _ = await whole(cluster)
        await fill(cluster, b"a")
        await cluster.nodes[leader].propose(encode_command(Delete(b"a1", b"a3")))
        await fill(cluster, b"a")
        wipe(cluster, victim)
        with patch.object(versions, "BUFFER_BYTES", 8_000), patch.object(loading, "_BATCH_ITEMS", 8):
            await cluster.start(victim)
            await whole(cluster)
        cluster.kill(victim, power=True)
        await cluster.start(victim)
        assert await keys_of_all(cluster) == 60
        stores = [node.state_machine for node in cluster.nodes.values()]
        for revision in (61, 62):
            past = encode_query(Range(key=b"\0", end=TO_THE_END, revision=revision))
            assert len({store.query(past) for store in stores}) == 1, "the histories differ"


@pytest.mark.long
@pytest.mark.parametrize(
    "mutant",
    [
        edit(Loader._add_batch, "before.position, before.size", 'b"", 0'),
        edit(Loader._find, "if position else None", "if False else None"),
    ],
    ids=["no link to the previous version", "no link to a tombstone"],
)
def test_a_follower_that_loads_a_snapshot_in_bulk_has_the_history_of_the_others(mutant):
    run(restore_rewritten_keys(), seed=1)
    with edited(mutant), pytest.raises(AssertionError, match="histories differ"):
        run(restore_rewritten_keys(), seed=1)
