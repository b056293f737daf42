"""S14: what a node has synced is there after every restart, even if all nodes restart at once.

With S7 (what is committed is durable on a quorum) and S4 this means: no acknowledged write is lost.
"""

from __future__ import annotations

from replog.storage.interface import Recovered
from replog.testing.properties.base import Property
from replog.testing.properties.ledger import LogMirror, NodeRecord


class AcknowledgedSurvives(Property):
    name = "S14"
    title = "what was synced survives every restart"
    source = "paper figure 2 (log[] is persistent); 3.2 of the thesis"

    def on_restart(self, record: NodeRecord, found: Recovered, mirror: LogMirror) -> None:
        before = record.log
        snapshot = found.snapshot.index if found.snapshot is not None else 0
        if snapshot < record.snapshot_index and not record.rotten:
            self.broken(
                f"{record.node} restarts with a snapshot at {snapshot}, but had synced one at {record.snapshot_index}"
            )
        if mirror.base > snapshot:
            self.broken(
                f"{record.node} restarts with a log from {mirror.base + 1}, but a snapshot only up to {snapshot}"
            )
        # Only corruption excuses a repair from peers. Otherwise repair would mask a missing sync.
        under_repair = found.salvaged_upto if record.rotten else 0
        if max(mirror.last_index, snapshot, under_repair) < before.durable_last:
            self.broken(
                f"{record.node} restarts with a log up to {mirror.last_index}, but had synced up to"
                f" {before.durable_last}"
            )
        for index in range(max(mirror.base, before.base) + 1, mirror.last_index + 1):
            held = mirror.chain_at(index)
            if held != before.chain_at(index) and held != before.replaced.get(index):
                self.broken(f"{record.node} restarts with an entry at {index} that it never wrote there")
