"""Nodes with their own `StateMachine` or the store, and clients, run without `replog.objects`."""

import subprocess
import sys

PROGRAM = """
import asyncio, socket, sys
sys.modules["replog.objects"] = None  # any import of it fails
import replog, replog.blocking, replog.cli.main, replog.kv.client, replog.kv.lock
from replog.server.state_machine import make_machine

class Echo(replog.StateMachine):
    def apply(self, entry): return entry.payload
    def snapshot(self): return replog.BytesSnapshot(b"state")
    def restore(self, source): pass

async def main():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    config = replog.NodeConfig(node_id="n1", data_dir=sys.argv[1], bind_address=address, insecure=True)
    cluster = replog.ClusterConfig(initial_members={"n1": address})
    async with replog.Node(cluster, config, Echo()) as node:
        await node.propose(b"first")
        await node.take_snapshot()
        async with replog.ReplogClient([address]) as client:
            print(await client.propose(b"second"), node.status().role)
    async with replog.ThreadedNode(cluster, config, make_machine("__main__:Echo")) as node:
        print(await node.propose(b"third"))
    return cluster, config, make_machine("__main__:Echo")

with replog.blocking.Node(*(arguments := asyncio.run(main()))) as node:
    with replog.blocking.ReplogClient([arguments[1].bind_address]) as client:
        print(node.propose(b"fourth"), client.propose(b"fifth"))
make_machine("kv")
"""


def test_a_plain_state_machine_never_imports_the_objects(tmp_path):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, timeout=60, check=False
    )

    assert done.stdout == "b'second' leader\nb'third'\nb'fourth' b'fifth'\n", done.stderr
