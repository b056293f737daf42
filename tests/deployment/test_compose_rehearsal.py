"""`cluster/compose.sh restore` with a fake Compose whose one-off containers are real processes."""

import asyncio
import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import pytest

import replog
from replog.server.local_files import free_ports
from tests import ROOT

pytestmark = pytest.mark.long

FAKE_DOCKER = """#!/bin/sh
case "$*" in
    *" stop "*) touch stopped; exit 1 ;;
    *"--entrypoint sh node1"*) shift 8; exec sh "$@" ;;
    *"node1 backup"*) shift 6; exec replog "$@" ;;
esac
"""
STOCK = """
import replog

class Stock(replog.Replicated):
    def __init__(self) -> None:
        self.count = 100

    @replog.command
    def take(self, count: int) -> int:
        self.count -= {}
        return self.count
"""


@pytest.fixture
def script(tmp_path, monkeypatch):
    """Runs the script in a directory with `b.rbk`, a backup whose log has calls of `Stock.take`."""
    (tmp_path / "stock.py").write_text(STOCK.format("count"))
    spec = importlib.util.spec_from_file_location("stock", tmp_path / "stock.py")
    monkeypatch.setitem(sys.modules, "stock", module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def back_up():
        cluster = replog.ClusterConfig(initial_members={"node1": address})
        config = replog.NodeConfig(node_id="node1", data_dir=str(tmp_path / "data"), bind_address=address)
        async with replog.Node(cluster, config, stock := module.Stock()) as node:
            await node.call(stock.take, 1)
            await node.take_snapshot()
            await node.call(stock.take, 2)
            await asyncio.sleep(1)  # the leader records the results
            await node.call(stock.take, 3)
            await node.create_backup(tmp_path / "b.rbk")

    asyncio.run(back_up())
    (tmp_path / "docker").write_text(FAKE_DOCKER)
    (tmp_path / "docker").chmod(0o700)
    environment = {
        "PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONDONTWRITEBYTECODE": "1",
        "REPLOG_APP": "stock:Stock",
        "REPLOG_NODE_ID": "node1",
        "REPLOG_DATA_DIR": str(tmp_path / "data"),
        "REPLOG_BIND_ADDRESS": address,
        "REPLOG_INITIAL_MEMBERS": f"node1={address}",
        "REPLOG_BACKUP_TO": str(tmp_path / "backups"),
        "REPLOG_INSECURE": "true",
    }

    def run(*arguments):
        command = [ROOT / "cluster/compose.sh", *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=200)

    return run


def test_code_that_cannot_replay_the_backup_stops_no_node_until_it_is_reverted(script, tmp_path):
    (tmp_path / "stock.py").write_text(STOCK.format("2 * count"))

    refused = script("restore", "b.rbk")

    assert "does not replay" in refused.stderr
    assert "build certificates" in refused.stderr
    assert not (tmp_path / "stopped").exists()

    (tmp_path / "stock.py").write_text(STOCK.format("count + 0"))  # another version with the former results
    accepted = script("restore", "b.rbk")

    assert (tmp_path / "stopped").exists(), accepted.stderr
    assert not (tmp_path / "data/rehearsal").exists()
    assert not (tmp_path / "backups").exists()
    assert "point: index" in accepted.stdout
    assert "--force" not in accepted.stdout
    assert "dry run" not in accepted.stdout
