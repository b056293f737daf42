"""A relative path keeps its meaning when the program changes its working directory."""

import pytest

import replog
from replog import wal
from replog.objects import Counter


@pytest.fixture
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (path := tmp_path / "elsewhere").mkdir()
    return path


async def test_a_node_writes_no_snapshot_into_another_directory_of_that_name(tmp_path, elsewhere, monkeypatch):
    (elsewhere / "data/snapshots").mkdir(parents=True)
    cluster = replog.ClusterConfig(initial_members={"n1": "127.0.0.1:7000"})
    async with replog.Node(cluster, replog.NodeConfig(node_id="n1", data_dir="data"), Counter()) as node:
        await node.read_barrier()
        monkeypatch.chdir(elsewhere)
        await node.take_snapshot()
    assert not list(elsewhere.rglob("*.snap"))
    assert list((tmp_path / "data").rglob("*.snap"))


def test_a_log_rolls_over_in_its_own_directory(elsewhere, monkeypatch):
    options = wal.WalOptions(segment_bytes_max=4096)
    wal.create("log", options)
    with wal.open("log", options) as log, wal.Reader("log") as reader:
        monkeypatch.chdir(elsewhere)
        for _ in range(10):
            log.append(bytes(1000))
        assert len(list(reader)) == 10
