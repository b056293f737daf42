"""A replicated counter, with failing commands, a batch and a snapshot.

Usage: python examples/counter.py
"""

from __future__ import annotations

import asyncio
import logging
import tempfile
from typing import BinaryIO

from replog import BytesSnapshot, ClusterConfig, CommandFailed, Entry, Node, NodeConfig, StateMachine


class Counter(StateMachine):
    """`add N` adds N and returns the new value, which never drops below zero."""

    def __init__(self) -> None:
        self.value = 0

    def apply(self, entry: Entry) -> bytes:
        word, _, amount = entry.payload.decode().partition(" ")
        if word != "add":
            raise ValueError(f"unknown command {word!r}; expected: add N")
        if self.value + int(amount) < 0:
            raise ValueError(f"{self.value} {int(amount):+d} would be negative")  # validate before mutating
        self.value += int(amount)
        return str(self.value).encode()

    def snapshot(self) -> BytesSnapshot:
        return BytesSnapshot(str(self.value).encode())

    def restore(self, source: BinaryIO) -> None:
        self.value = int(source.read())


async def main(directory: str) -> None:
    logging.getLogger("replog").setLevel(logging.ERROR)  # hide the traceback of the failing command
    cluster = ClusterConfig(cluster_id="counter", initial_members={"me": "127.0.0.1:0"})  # one node, on any free port
    config = NodeConfig(node_id="me", data_dir=directory, bind_address="127.0.0.1:0")

    async with Node(cluster, config, Counter()) as node:
        print("add 3 ->", (await node.propose(b"add 3")).decode())
        try:
            await node.propose(b"add -10")
        except CommandFailed as error:  # it fails on every node, and later commands still apply
            print("add -10 ->", error)
        results = await node.propose_many([b"add 1"] * 1000)  # one batch
        print("1000 times add 1 ->", results[-1].decode() if isinstance(results[-1], bytes) else results[-1])
        await node.take_snapshot()

    counter = Counter()
    async with Node(cluster, config, counter) as node:  # restores the snapshot, then replays the log
        await node.read_barrier()
        print("after a restart:", counter.value)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(temporary))
