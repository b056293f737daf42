"""S18: a node never serves a state that is older than one it has served before.

This holds across crashes, snapshots that repair a state, and a wiped disk.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replog.testing.properties.base import Property
from replog.testing.properties.ledger import Ledger, NodeRecord
from replog.types import Index, NodeId

if TYPE_CHECKING:
    from replog.replica.replica import Replica


class MonotonicReads(Property):
    name = "S18"
    title = "a node never serves an older state than it has served before"
    source = "stale reads of one node are monotonic: thesis 6.4"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._served: dict[NodeId, Index] = {}

    def on_step(self, record: NodeRecord, replica: Replica) -> None:
        served, applied = self._served.get(record.node, 0), replica.applied_index
        if applied == served or replica.read_refusal() is not None:
            return
        if applied < served:
            self.broken(f"{record.node} serves the state at index {applied}, and has served that at {served}")
        self._served[record.node] = applied
