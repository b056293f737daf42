"""Today's client follows the changes of a node that does not report its history."""

import subprocess
import sys

import pytest

from replog import blocking
from replog.errors import IndexUnknown
from tests.compat.releases import extract

SERVER = """
import os, sys
import replog
from replog import blocking
from replog.server.local_files import free_ports

class Anything(replog.StateMachine):
    def apply(self, entry):
        return b""

    def snapshot(self):
        return replog.BytesSnapshot(b"state")

    def restore(self, source):
        pass

assert replog.__file__.startswith(os.getcwd()) and replog.__version__ == "0.12.0"
address = f"127.0.0.1:{free_ports(1)[0]}"
config = replog.NodeConfig(node_id="n1", data_dir=sys.argv[1], bind_address=address, preallocate=False)
with blocking.Node(replog.ClusterConfig(initial_members={"n1": address}), config, Anything()):
    print(address, flush=True)
    sys.stdin.read()
"""


@pytest.mark.long
def test_positions_and_indexes_resume_on_a_node_of_0_12(tmp_path):
    command, tree = [sys.executable, "-c", SERVER, tmp_path / "n1"], extract("18348bab", tmp_path / "old", ["replog"])
    with (
        subprocess.Popen(command, cwd=tree, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server,
        blocking.ReplogClient([server.stdout.readline().strip()], tls="", timeout=60) as client,
    ):
        client.propose_many([b"first", b"second"])
        first = next(client.changes(since=0))

        assert (first.command, first.position) == (b"first", f":{first.index}")
        for since in (first.position, first.index):
            assert next(client.changes(since=since, reconnect=True)).command == b"second"
        with pytest.raises(IndexUnknown, match="beyond the end"):
            next(client.changes(since=":1000"))
