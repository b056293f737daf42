"""How whole programs with `replog.blocking` end, and what they leave to forked children."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]

_START = """
import gc, os, sys
from replog import ClusterConfig, NodeConfig, blocking
from tests.unit.objects.samples import Flags

cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:0"})
node = blocking.Node(cluster, NodeConfig(node_id="n1", data_dir=sys.argv[1], insecure=True), Flags())
node.start()
client = blocking.ReplogClient([node.bound_address])
client.call(Flags().put, "dark", True)
"""
_FORKS = """
if os.fork() == 0:
    node = client = None
    gc.collect()
    sys.exit()
print(os.wait()[1])
with blocking.ReplogClient([node.bound_address]) as another:
    print(another.call(Flags().put, "dark", False), client.call(Flags().put, "dark", True))
"""
_FORKS_IN_BLOCKS = """
try:
    with client, client.lock("report") as lease:
        if os.fork() == 0:
            sys.exit(7)
        print(os.waitstatus_to_exitcode(os.wait()[1]), client.call(Flags().put, "dark", False), bool(lease))
finally:
    node.stop()
"""

_A_PEER_IS_AWAY = """
import sys
sys.modules["uvloop"] = None  # asyncio's own loop looks up addresses in a thread
from replog import ClusterConfig, NodeConfig, blocking
from tests.unit.objects.samples import Flags
from tests.integration.cluster_of_nodes import free_ports

members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
nodes = {}
for name, address in members.items():
    config = NodeConfig(node_id=name, data_dir=f"{sys.argv[1]}/{name}", bind_address=address, insecure=True)
    nodes[name] = blocking.Node(ClusterConfig(initial_members=members), config, Flags())
    nodes[name].start()
nodes["n1"].call(Flags().put, "dark", True)
nodes["n3"].stop()
"""


def run(program: str, directory: Path) -> tuple[int, str, str]:
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program, str(directory)], capture_output=True, text=True, timeout=50
    )
    return done.returncode, done.stdout, done.stderr


def test_a_program_that_closes_nothing_ends_in_order_and_without_a_word(tmp_path: Path) -> None:
    assert run(_START, tmp_path / "n1") == (0, "", "")


def test_a_child_ends_as_usual_and_the_node_of_its_parent_goes_on(tmp_path: Path) -> None:
    assert run(_START + _FORKS, tmp_path / "n1") == (0, "0\nTrue False\n", "")


def test_a_child_that_leaves_the_blocks_of_its_parent_closes_and_releases_nothing(tmp_path: Path) -> None:
    assert run(_START + _FORKS_IN_BLOCKS, tmp_path / "n1") == (0, "7 True True\n", "")


def test_a_program_that_ends_while_a_peer_is_away_says_nothing_of_its_own_threads(tmp_path: Path) -> None:
    status, _, log = run(_A_PEER_IS_AWAY, tmp_path)

    assert (status, "Traceback" in log) == (0, False), log
