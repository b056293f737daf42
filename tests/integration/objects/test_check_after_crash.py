"""`replog check` on the data of a node that has crashed before cluster version 15."""

import subprocess
import sys

import pytest

from replog.server.local_files import free_ports
from tests import ROOT

APPLICATION = """
import replog

class Ledger(replog.Replicated):
    def __init__(self) -> None:
        self.rows: list[str] = []

    @replog.command
    def note(self, name: str) -> None:
        self.rows.append(name)

class Shop(replog.Replicated):
    @replog.command
    def sell(self, name: str) -> None:
        ledger.note(name)

objects = shop, ledger = [Shop(), Ledger()]
"""
CRASH = """
import os, sys
import replog, replog.blocking
from shop import objects, shop
sys.path.append(sys.argv[2])
from tests.support.old_versions import allowing_old_versions

cluster = replog.ClusterConfig(initial_members={"n1": sys.argv[1]})
with allowing_old_versions():
    options = {"bind_address": sys.argv[1], "cluster_version_max": 14, "insecure": True}
    with replog.blocking.Node(cluster, replog.NodeConfig(node_id="n1", data_dir="data", **options), objects) as node:
        for name in ("tea", "milk", "sugar"):
            node.call(shop.sell, name)
        os._exit(0)
"""


@pytest.mark.long
def test_a_command_that_has_used_a_global_object_replays_as_on_the_node(tmp_path):
    def python(*arguments):
        command = [sys.executable, *arguments]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)

    (tmp_path / "shop.py").write_text(APPLICATION)
    crashed = python("-c", CRASH, f"127.0.0.1:{free_ports(1)[0]}", str(ROOT))
    assert crashed.returncode == 0, crashed.stderr

    done = python("-m", "replog_program", "check", "shop:objects", "--data-dir", "data")
    assert (done.returncode, done.stdout.split()[0]) == (0, "compatible"), done.stdout + done.stderr
