"""S15: equal applied index, equal state.

So restoring a snapshot is the same as replaying the log. This holds for the membership in the
snapshot, too.
"""

from __future__ import annotations

from replog.testing.properties.base import Property
from replog.testing.properties.ledger import NodeRecord
from replog.types import Index, NodeId, SnapshotMeta, Time


class EqualStates(Property):
    name = "S15"
    title = "equal index, equal state"
    source = "paper 2 (replicated state machines), 5.4.3, 7"

    def on_state(self, node: NodeId, index: Index, time: Time, digest: int) -> None:
        first = self.ledger.digests.setdefault(index, (time, digest))
        if first[0] != time:
            self.broken(f"{node} applies {index} at the time {time}, the first node did at {first[0]}")
        if first[1] != digest:
            self.broken(f"{node} has a different state at {index} than the first node that reached it")

    def on_advanced(self, node: NodeId, time: Time, digest: int) -> None:
        if self.ledger.digests_by_time.setdefault(time, digest) != digest:
            self.broken(f"{node} has a different state at the time {time} than the first node that reached it")

    def on_snapshot(self, record: NodeRecord, meta: SnapshotMeta) -> None:
        at, expected = next((index, one) for index, one in reversed(self.ledger.memberships) if index <= meta.index)
        if meta.membership != expected:
            self.broken(
                f"{record.node} takes a snapshot at {meta.index} with a membership that is not the one committed at"
                f" {at}: {meta.membership}"
            )
