"""Under sudo, every offline command leaves files that the service's user can open."""

import os
import shutil
import stat
from pathlib import Path

import pytest

from replog.config import ClusterConfig, NodeConfig
from replog.filesystem import OS_FILE_SYSTEM
from replog.node.node import Node
from replog.server.local import LocalCluster
from replog.system.ownership import keeping_owner
from tests.unit.cli.conftest import flip, make_log, segments
from tests.unit.replica.harness import Register

SERVICE = (12345, 23456)

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def tree(directory):
    return [Path(directory), *Path(directory).rglob("*")]


def give_away(directory):
    for path in tree(directory):
        os.chown(path, *SERVICE)


def foreign(directory):
    return [str(path) for path in tree(directory) if (path.stat().st_uid, path.stat().st_gid) != SERVICE]


@pytest.fixture
async def stopped_node():
    config = NodeConfig(node_id="n1", data_dir="service/n1", segment_bytes_max=4096)
    async with Node(ClusterConfig(initial_members={"n1": "127.0.0.1:1"}), config, Register()) as node:
        await node.propose(b"x")
        await node.take_snapshot()


@pytest.mark.long
@pytest.mark.usefixtures("stopped_node")
def test_every_offline_command_keeps_the_owner(replog):
    shutil.copytree("service/n1", "service/copy")
    Path("service/copy/lock").unlink()
    for name in ("empty", "new-log"):
        Path("service", name).mkdir()
    make_log(Path("service/log"))
    flip(segments(Path("service/log"))[1], 40)
    LocalCluster.create("up", 1)
    Path("up").rename("service/moved-up")
    give_away("service")

    for line in (
        "snapshot verify service/copy",
        "moved service/copy --yes",
        "snapshot export service/n1 service/saved.snap",
        "snapshot import service/empty service/saved.snap --node-id n1 --cluster-id replog",
        "recover service/n1 --yes",
        "accept service/n1",
        "wal init service/new-log --preallocate 0",
        "wal repair service/log --yes",
        "wal rewrite service/log service/rewritten",
        "cert ca --dir service",
        "cert node n1 --dir service",
        "cert client anna --dir service",
        "cert revoke anna --dir service",
        "cert rotate --dir service",
        "cert renew --dir service",
    ):
        done = replog(*line.split())
        assert (done.code, foreign("service")) == (0, []), (line, done.err)
    assert "is not running" in replog("status", "--dir", "service/moved-up").err  # it rewrites the paths
    assert foreign("service") == []


def test_a_renewed_file_keeps_its_owner_and_group_access_in_a_directory_of_root(replog):
    for line in ("cert ca", "cert node n1 --out etc", "cert rotate"):
        replog(*line.split())
    os.chown("etc/tls.crt", *SERVICE)
    os.chown("data/certificates/authority/ca.key", 0, SERVICE[1])
    os.chmod("data/certificates/authority/ca.key", 0o640)

    assert "renewed" in replog("cert", "renew", "etc").out
    replog("cert", "renew")
    assert replog("cert", "rotate").code == 0

    key = os.stat("data/certificates/authority/ca.key")
    assert (foreign("etc/tls.crt"), key.st_gid, stat.S_IMODE(key.st_mode)) == ([], SERVICE[1], 0o640)


def test_a_volume_of_root_that_is_open_to_a_group_belongs_to_the_owner_of_its_files():
    Path("volume").mkdir()
    Path("volume").chmod(0o2770)
    Path("volume/hard_state").touch()
    give_away("volume/hard_state")

    with keeping_owner("volume"):
        OS_FILE_SYSTEM.create("volume/inside").close()
    OS_FILE_SYSTEM.create("volume/later").close()

    assert sorted(foreign("volume")) == ["volume", "volume/later"]
