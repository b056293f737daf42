"""S7: when a leader commits an index, it is durable on a quorum of the membership.

It is also durable on the leader. Raft does not need that, but the repair of corrupt logs does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replog.testing.properties.base import Property
from replog.testing.properties.ledger import NodeRecord
from replog.types import Index, Membership, NodeId

if TYPE_CHECKING:
    from replog.replica.replica import Replica


class SyncedQuorum(Property):
    name = "S7"
    title = "a committed entry is on the synced disks of a quorum"
    source = (
        "paper 5.3, figure 2 (replicated on a majority; stable storage); thesis 10.2.1 (the leader's own write"
        " counts once durable)"
    )

    def on_commit(self, record: NodeRecord, replica: Replica, before: Index, after: Index) -> None:
        if not replica.core.is_leader or after <= before:
            return
        wanted = record.log.chain_at(after)
        # The newest membership of that moment counted: the one at the index, or a later one. In the
        # same turn yet another may have come since.
        memberships = [
            replica.core.membership_at(after),
            *(one for index, one in record.log.memberships if index > after),
        ]
        lacking = [self._lacking(membership, after, wanted) for membership in memberships]
        if all(lacking):
            self.broken(f"{record.node} commits {after}, synced only by {lacking[0]}")
        if not self._holds(record.node, after, wanted):
            self.broken(f"{record.node} commits {after} before it has synced that itself")

    def _lacking(self, membership: Membership, after: Index, wanted: int | None) -> str:
        """The half of `membership` without a majority that holds the entry.

        Empty: both have one.
        """
        for half in (membership.voters, membership.voters_outgoing):
            holders = [node for node in half if self._holds(node, after, wanted)]
            if half and 2 * len(holders) <= len(half):
                return f"{holders} of {list(half)}"
        return ""

    def _holds(self, node: NodeId, index: Index, wanted: int | None) -> bool:
        record = self.ledger.records.get(node)
        if record is None:
            return False
        return any(
            record.snapshot_index >= index or log.durable_last >= index
            if index <= log.base
            else log.durable_last >= index and log.chain_at(index) == wanted
            for log in (record.log, *record.split_logs)
        )
