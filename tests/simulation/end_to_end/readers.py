"""Readers that follow the log under faults: each change once, in order, and none left out."""

from __future__ import annotations

import asyncio

from replog.errors import HistoryCompacted, ReplogError
from replog.node.node import Node
from replog.objects.changes import Changes
from replog.testing.shell.cluster import VirtualCluster
from replog.types import Index
from tests.simulation.end_to_end.ledger import CallRecorder


class Reader:
    """Follows by `index`, whatever happens to those who answer."""

    def __init__(self, name: str, ledger: CallRecorder) -> None:
        self.name = name
        self.index: Index = 0
        self._ledger = ledger
        self._seen: list[Index] = []
        self._gone: list[range] = []
        """What was in no log any more."""

    async def follow(self, changes: Changes, upto: Index | None = None) -> None:
        """Read until `upto`, or until there is an error; then a new `changes` goes on."""
        try:
            while upto is None or self.index < upto:
                self._seen.append((await anext(changes)).index)
                self.index = self._seen[-1]
        except HistoryCompacted as gone:
            self._ledger.met["histories compacted"] += 1
            self._gone.append(range(self.index + 1, gone.oldest + 1))
            self.index = gone.oldest

    def verify(self) -> None:
        seen, ledger = self._seen, self._ledger
        ledger.met["changes followed"] += len(seen)
        if sorted(set(seen)) != seen:
            ledger.broken.append(f"{self.name} got changes twice or out of order")
        expected = {
            index for index in ledger.effective if index <= self.index and not any(index in gone for gone in self._gone)
        }
        if expected != set(seen):
            ledger.broken.append(f"{self.name} missed {expected - set(seen)}, and got {set(seen) - expected} too much")


async def through_a_client(cluster: VirtualCluster, reader: Reader) -> None:
    """Runs until it is cancelled."""
    with cluster.machine("reader"):
        async with cluster.client(timeout=1.0) as client:
            while True:
                try:
                    await reader.follow(client.changes(since=reader.index))
                except ReplogError:
                    await asyncio.sleep(0.1)


async def on_a_node(name: str, node: Node, ledger: CallRecorder) -> None:
    """Read again all that the node has applied."""
    reader, last = Reader(f"a reader on {name}", ledger), max(ledger.effective, default=0)
    try:
        async with asyncio.timeout(5):
            while reader.index < last:
                await reader.follow(node.changes(since=reader.index), last)
    except TimeoutError:
        ledger.broken.append(f"{reader.name} is stuck at {reader.index} of {last}")
    reader.verify()
