"""Directories of formats 2 and later open whole; `tests/data/compat/generate.py` wrote them."""

import json
import shutil
from pathlib import Path

import pytest

from replog import ClusterConfig, Node, NodeConfig, ReplogError, wal
from replog.cluster_version import NEWEST_VERSION, VERSION_2, VERSION_9
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.storage.data_directory import DiskStorage
from replog.storage.opening import claim_copy
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from tests.compat.format_1 import load
from tests.data.compat import generate
from tests.data.compat.generate import BANK, CONTENTS, JOBS, LOCKS, cluster_of
from tests.support.sweeps import sweep


@pytest.fixture(params=range(VERSION_2, NEWEST_VERSION + 1), ids="format {}".format)
def fixtures(request):
    return Path(generate.__file__).parent / f"format-{request.param}"


def expected(fixtures, kind):
    return json.loads((fixtures / "expected.json").read_text())[kind]


def loaded(fixtures, kind):
    cluster = cluster_of(kind)
    for name, disk in cluster.disks.items():
        load(disk, fixtures / kind / name)
        claim_copy(disk, "data")  # as `replog moved`: git keeps no inode numbers
    return cluster


def copied(source, target):
    """Git keeps no modes either."""
    shutil.copytree(source, target)
    for path in (target, *target.rglob("*")):
        path.chmod(0o700 if path.is_dir() else 0o600)
    return str(target)


def test_a_stand_alone_log_has_its_entries_and_takes_more(fixtures, tmp_path):
    with wal.open(copied(fixtures / "wal", tmp_path / "wal")) as log:
        entries = {sequence: log.read(sequence) for sequence in range(log.first_sequence, log.next_sequence)}
        appended = log.append(b"new")

    assert entries == {sequence: bytes.fromhex(byte) * size for sequence, size, byte in expected(fixtures, "wal")}
    assert appended == max(entries) + 1


@pytest.mark.parametrize("kind", CONTENTS)
@virtual_time
async def test_every_node_holds_what_the_old_release_held(fixtures, kind):
    """Node n3 of the key-value cluster is behind, and gets an old snapshot."""
    async with loaded(fixtures, kind) as cluster:
        for _ in ("from the old files", "from a new snapshot"):
            await cluster.advance(5)
            for name, node in list(cluster.nodes.items()):
                assert await CONTENTS[kind](node) == expected(fixtures, kind), name
                assert node.status().cluster_version == NEWEST_VERSION
                # Other code wrote the fixture and was killed. No digest covers its last entries.
                is_unverified = kind != "kv" and int(fixtures.name.removeprefix("format-")) >= VERSION_9
                assert all(is_unverified and "could not all be verified" in each.text for each in node.status().repairs)
                await node.take_snapshot()
            assert len({node.state_machine.state_digest() for node in cluster.nodes.values()}) == 1
            await cluster.stop()
            await cluster.start()


@virtual_time
async def test_old_leases_end_and_revisions_continue(fixtures):
    async with loaded(fixtures, "kv") as cluster:
        node = cluster.nodes[await cluster.leader()]
        revision = int.from_bytes(await node.propose(encode_put(b"new", b"")), "little")
        store = node.state_machine
        await cluster.stop()

    assert revision == expected(fixtures, "kv")["revision"] + 1
    store.advance(store.time + 3_700_000)
    assert store.versions.live(b"leased") is None
    assert store.versions.live(b"leased later") is not None


@virtual_time
async def test_old_objects_jobs_and_locks_work_on(fixtures):
    async with loaded(fixtures, "objects") as cluster:
        node = cluster.nodes["n1"]

        assert await node.call(BANK.book, "anna", 5) == 75
        # The fixture ends with a recovery, which voids all holds from format 14 on.
        is_void = int(fixtures.name.removeprefix("format-")) >= 14
        assert await node.call(JOBS.consume, 1, 1) is not is_void
        jobs = [await node.call(JOBS.get) for _ in range(2)]
        assert [(job.item, job.attempt) for job in jobs] == [("fails", 2 + is_void), ("waits", 1 + is_void)]
        assert await node.call(LOCKS.leave, "printer", "b") is not is_void
        assert (
            await node.read(LOCKS.token, "printer", "c")
            == expected(fixtures, "objects")["token after the recovery"] + 1
        )


async def test_an_exported_snapshot_is_imported_and_recovered(fixtures, tmp_path):
    cluster = ClusterConfig(cluster_id="fixture", tick_ms=5)
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", preallocate=False)
    storage = DiskStorage.open_for(cluster, config)
    meta = storage.import_snapshot(str(fixtures / "kv.snap"))
    storage.close()
    assert meta.cluster_version == storage.hard_state.cluster_version == int(fixtures.name.removeprefix("format-"))
    execute_lost_quorum_recovery(plan_lost_quorum_recovery(config.directory))

    async with Node(cluster, config, KeyValueStore()) as node:
        await node.read_barrier()
        store = node.state_machine

        assert store.versions.live(b"a").value == b"first"
        assert store.versions.live(b"leased").lease == 7
        assert store.auth.is_root("root")
        assert store.cluster_version == NEWEST_VERSION


@pytest.mark.parametrize(
    ("kind", "wrong", "name"),
    sweep(
        [
            ("kv", generate.objects, "the key-value store"),
            ("objects", KeyValueStore, "replicated objects"),
            ("custom", KeyValueStore, "a custom StateMachine"),
        ]
    ),
)
@virtual_time
async def test_the_wrong_kind_of_state_machine_is_named(fixtures, kind, wrong, name):
    right = loaded(fixtures, kind)
    mistaken = VirtualCluster(wrong, count=len(right.names), cluster_options={"cluster_id": "fixture"})
    mistaken.disks.update(right.disks)

    with pytest.raises(ReplogError, match=f"holds the data of {name}"):
        await mistaken.start("n1")
    async with right:
        await right.advance(5)
        assert await CONTENTS[kind](right.nodes["n1"]) == expected(fixtures, kind)
