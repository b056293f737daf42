"""A relative path keeps its meaning when the program changes its working directory."""

import asyncio
from pathlib import Path

import pytest
import typer

import replog
from replog import wal
from replog.cli import serve
from replog.client import AdminClient
from replog.kv import KeyValueStore
from replog.kv.commands import encode_put
from replog.net import certificates
from replog.objects import Counter
from replog.server.local_files import free_ports
from tests.support.certificates import Authority

ALONE = replog.ClusterConfig(initial_members={"n1": "127.0.0.1:0"})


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


async def test_backups_stay_in_their_folder(tmp_path, elsewhere, monkeypatch):
    config = replog.NodeConfig(node_id="n1", data_dir="data", backup_to="backups", preallocate=False)
    async with replog.Node(ALONE, config, KeyValueStore()) as node:
        monkeypatch.chdir(elsewhere)
        await node.propose(encode_put(b"key", b"value"))
        index = node.status().applied_index

    assert not list(elsewhere.iterdir())
    assert replog.restore.plan_restore(tmp_path / "backups").index >= index
    assert node.config is config


async def test_paths_are_relative_to_the_directory_at_the_start(tmp_path, elsewhere, monkeypatch):
    config = replog.NodeConfig(node_id="n1", data_dir="data", backup_to="backups", preallocate=False)
    node = replog.Node(ALONE, config, KeyValueStore())
    monkeypatch.chdir(elsewhere)
    async with node:
        await node.propose(encode_put(b"key", b"value"))

    assert list(tmp_path.iterdir()) == [elsewhere]
    assert sorted(path.name for path in elsewhere.iterdir()) == ["backups", "data"]


async def test_a_node_reloads_its_own_certificate(tmp_path, elsewhere, monkeypatch):
    monkeypatch.setattr(certificates, "RELOAD_SECONDS", 0)
    authority = Authority(tmp_path)
    authority.node("n1", days=30)
    config = replog.NodeConfig(node_id="n1", data_dir="data", certificates="authority/node-n1", preallocate=False)
    async with replog.Node(ALONE, config, Counter()) as node:
        monkeypatch.chdir(elsewhere)
        authority.node("n1", days=300)
        async with AdminClient(node.bound_address, tls=authority.client("anna")) as admin:
            assert (await admin.status())["certificate_seconds_left"] > 200 * 86_400


async def test_a_client_connects_with_the_certificate_that_it_was_given(tmp_path, elsewhere, monkeypatch):
    authority = Authority(tmp_path)
    authority.node("n1")
    authority.client("anna")
    config = replog.NodeConfig(node_id="n1", data_dir="data", certificates="authority/node-n1", preallocate=False)
    async with replog.Node(ALONE, config, Counter()) as node:
        given = "authority/admin-anna", replog.CertificateFiles.in_directory("authority/admin-anna")
        clients = [AdminClient(node.bound_address, tls=tls) for tls in given]
        monkeypatch.chdir(elsewhere)
        for client in clients:
            async with client:
                assert (await client.status())["node_id"] == "n1"


@pytest.mark.long
async def test_a_leader_calls_a_joining_node_back(tmp_path, elsewhere, monkeypatch):
    authority = Authority(tmp_path)
    authority.node("n1")
    own = Path(authority.node("n2").certificate).parent
    (seed,) = (f"127.0.0.1:{port}" for port in free_ports(1))
    first = replog.NodeConfig(
        node_id="n1", data_dir="n1", bind_address=seed, certificates="authority/node-n1", preallocate=False
    )
    second = replog.NodeConfig(node_id="n2", data_dir="n2", join=[seed], certificates=own, preallocate=False)
    async with replog.Node(replog.ClusterConfig(initial_members={"n1": seed}), first, Counter()):
        monkeypatch.chdir(elsewhere)
        async with replog.Node(replog.ClusterConfig(), second, Counter()) as node, asyncio.timeout(30):
            while "n2" not in node.status().membership.members:
                await asyncio.sleep(0.02)


def test_a_server_reloads_its_own_configuration_file(tmp_path, elsewhere, monkeypatch):
    for directory, priority in ((tmp_path, 1), (elsewhere, 2)):
        (directory / "node.toml").write_text(f'[node]\nnode_id = "n1"\ndata_dir = "data"\nleader_priority = {priority}')
    reloaded = []

    def run(_configuration, reload):
        monkeypatch.chdir(elsewhere)
        reloaded.append(reload().node.leader_priority)
        return 0

    monkeypatch.setattr(serve, "run", run)
    with pytest.raises(typer.Exit):
        serve.serve(config="node.toml")

    assert reloaded == [1]
