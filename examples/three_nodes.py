"""Three nodes in one process. The leader stops, and the client fails over without an error.

Usage: python examples/three_nodes.py
"""

from __future__ import annotations

import asyncio
import json
import socket
import tempfile
from typing import BinaryIO

from replog import BytesSnapshot, ClusterConfig, Entry, Node, NodeConfig, ReplogClient, StateMachine


class Register(StateMachine):
    """Holds one value. A command replaces it and returns the previous one."""

    def __init__(self) -> None:
        self.value = ""

    def apply(self, entry: Entry) -> bytes:
        before, self.value = self.value, entry.payload.decode()
        return before.encode()

    def query(self, request: bytes) -> bytes:  # noqa: ARG002 - there is only one query
        return self.value.encode()

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(json.dumps(self.value).encode())

    def restore(self, source: BinaryIO) -> None:
        self.value = json.load(source)


def free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


async def main(directory: str) -> None:
    addresses = {name: free_address() for name in ("a", "b", "c")}
    cluster = ClusterConfig(cluster_id="three", initial_members=addresses)
    nodes = {}
    for name, address in addresses.items():
        # `insecure` lets every local process in. In production, pass `certificates`.
        config = NodeConfig(node_id=name, data_dir=f"{directory}/{name}", bind_address=address, insecure=True)
        nodes[name] = Node(cluster, config, Register())
    await asyncio.gather(*(node.start() for node in nodes.values()))

    async with ReplogClient(list(addresses.values()), cluster_id="three") as client:
        await client.propose(b"first")
        leader = next(name for name, node in nodes.items() if node.is_leader)
        print(f"wrote 'first'; the leader is {leader}")

        await nodes.pop(leader).stop()  # transfers leadership first
        before = await client.propose(b"second")
        print(f"stopped {leader}; wrote 'second' over {before.decode()!r}")
        print(f"read: {(await client.query(b'')).decode()!r}")

    await asyncio.gather(*(node.stop() for node in nodes.values()))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(temporary))
