"""The offline commands on directories and exported snapshots of format 1."""

from __future__ import annotations

import json

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog import ClusterConfig, NodeConfig
from replog.errors import StorageFailed
from replog.filesystem import OS_FILE_SYSTEM
from replog.kv.store import KeyValueStore
from replog.storage.data_directory import DiskStorage
from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster
from tests.compat.format_1 import CLUSTER_ID, EXPECTED, FIXTURES, Journal, copy, files_in, items_of, load

CLUSTER = ClusterConfig(cluster_id=CLUSTER_ID)
KV = EXPECTED["kv"]


def state_in(directory, machine, node_id="n1"):
    """Of a node that is the only voter."""

    @virtual_time
    async def start():
        cluster = VirtualCluster(lambda: machine, cluster_options={"cluster_id": CLUSTER_ID})
        load(cluster.disks[node_id], directory)
        await cluster.start(node_id)
        await cluster.nodes[node_id].read_barrier(timeout=30)
        await cluster.stop()

    start()
    return machine


@pytest.mark.parametrize(
    "command",
    [
        "snapshot list {}",
        "snapshot verify {}",
        "recover {}",
        "moved {} --yes",
        "wal verify {}/wal",
        "snapshot export {} {}.snap",
    ],
)
def test_reading_does_not_migrate(replog, tmp_path, command):
    directory = copy("kv/n1", tmp_path / "n1")

    outcome = replog(*[word.format(directory) for word in command.split()])

    assert (outcome.code, outcome.err) == (0, "")
    assert files_in(directory) == files_in(FIXTURES / "kv/n1")


def test_a_copy_becomes_a_new_cluster_with_the_same_keys(replog, tmp_path):
    recovered, new = copy("kv/n1", tmp_path / "recovered"), copy("kv/n1", tmp_path / "new")
    assert replog("recover", recovered, "--yes").code == 0

    assert replog("recover", new, "--as-new-cluster", "--address", "n1:7000", "--yes").code == 0

    assert items_of(state_in(new, KeyValueStore())) == items_of(state_in(recovered, KeyValueStore()))


def test_an_exported_key_value_snapshot_is_imported_whole(replog, tmp_path):
    imported = replog(
        "snapshot", "import", tmp_path / "n1", FIXTURES / "kv.snap", "--node-id=n1", "--cluster-id", CLUSTER_ID
    )
    assert imported.code == 0
    assert replog("recover", tmp_path / "n1", "--yes").code == 0

    store = state_in(tmp_path / "n1", KeyValueStore())

    assert items_of(store) == KV["exported"]["items"]
    assert store.revision >= KV["exported"]["revision"]


def test_an_exported_snapshot_of_an_application_is_imported_whole(replog, tmp_path):
    imported = replog(
        "snapshot",
        "import",
        tmp_path / "n1",
        FIXTURES / "custom.snap",
        "--node-id=n1",
        "--cluster-id",
        CLUSTER_ID,
        "--json",
    )

    journal = state_in(tmp_path / "n1", Journal())

    assert journal.entries == [entry for entry in EXPECTED["custom"] if entry[0] <= json.loads(imported.out)["index"]]


@pytest.mark.long
def test_an_old_directory_takes_an_old_snapshot_and_refuses_a_corrupt_one_unchanged(replog, tmp_path):
    directory = copy("kv/n3", tmp_path / "n3")
    (tmp_path / "bad.snap").write_bytes((FIXTURES / "kv.snap").read_bytes()[:-1])

    assert replog("snapshot", "import", directory, tmp_path / "bad.snap").code != 0
    assert files_in(directory) == files_in(FIXTURES / "kv/n3")
    assert replog("snapshot", "import", directory, FIXTURES / "kv.snap").code == 0

    assert replog("recover", directory, "--yes").code == 0
    assert items_of(state_in(directory, KeyValueStore(), "n3")) == KV["exported"]["items"]


def test_a_survivor_of_format_1_is_recovered(replog, tmp_path):
    directory = copy("kv/n2", tmp_path / "n2")

    assert replog("recover", directory, "--yes").code == 0

    assert items_of(state_in(directory, KeyValueStore(), "n2")) == KV["committed"]["items"]


def test_a_corrupt_old_log_is_repaired_and_recovered(replog, tmp_path):
    directory = copy("kv/n1", tmp_path / "n1")
    segment = max((directory / "wal").iterdir())
    segment.write_bytes(segment.read_bytes().replace(b"only on n1", b"only on n9"))

    assert replog("wal", "repair", directory / "wal", "--yes").code == 0
    assert replog("recover", directory, "--yes").code == 0

    assert items_of(state_in(directory, KeyValueStore())) == KV["committed"]["items"]


@pytest.mark.parametrize("command", ["snapshot verify", "recover"])
def test_an_interrupted_migration_is_finished_first(replog, tmp_path, command):
    directory = copy("kv/n1", tmp_path / "n1")
    node = NodeConfig(node_id="n1", data_dir=str(directory), preallocate=False)
    with pytest.raises(StorageFailed):
        DiskStorage.open(
            str(directory), CLUSTER, node, FaultyFileSystem(OS_FILE_SYSTEM, Fault(kind="rename", number=6))
        )
    assert not list(directory.glob("snapshots/*.snap"))

    assert replog(*command.split(), directory).code == 0

    assert len(list(directory.glob("snapshots/*.snap"))) == 2
