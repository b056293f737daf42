"""Safety while the nodes' cluster settings differ, as they do during a rolling change.

Each node runs on its own timers, and learns those of its peers from their handshakes. Raft itself
needs no agreement on them, but leases do.

A follower refuses to vote for its own minimum election timeout. So a leader's lease
is no longer than the shortest promise of any peer that it has met in this run. A node that is
restarted with a shorter timeout still owes the longer promise of its previous run. The hard state
records it, and the node neither votes nor campaigns until it has passed.
"""

from __future__ import annotations

from collections.abc import Iterator

from replog.config import ClusterConfig
from replog.replica.context import ReplicaContext
from replog.replica.effects import Persist
from replog.replica.inputs import Inputs
from replog.storage.changes import Notes
from replog.types import NodeId


class PeerSettings:
    """Adapts the core to the settings of the peers."""

    def __init__(self, context: ReplicaContext) -> None:
        cluster, found = context.cluster, context.storage.recovered
        self._cluster = cluster
        self._core = context.core
        self._capabilities = context.capabilities
        self._differing: set[NodeId] = set()
        if found.lease_promise_ms > cluster.lease_promise_ms:
            promise_ends = found.lease_promise_ms // cluster.tick_ms + 2
            context.core.abstain(promise_ends)
            context.agenda.on_tick.add(self._record_promise, promise_ends)
        self._limit_lease(cluster)

    @property
    def differing(self) -> list[NodeId]:
        """The members whose last handshake had other settings than this node's."""
        return sorted(self._differing & self._core.membership.members.keys())

    def seen(self, node: NodeId, theirs: ClusterConfig) -> None:
        """`node` has connected. Call it before delivering any message of that connection."""
        self._limit_lease(theirs)
        self._capabilities.note_audit_setting(node, is_enabled=bool(theirs.state_digest_entries))
        if theirs.fingerprint() == self._cluster.fingerprint():
            self._differing.discard(node)
        else:
            self._differing.add(node)

    def _limit_lease(self, voter: ClusterConfig) -> None:
        drift_percent = max(voter.lease_drift_percent, self._cluster.lease_drift_percent)
        promised_ms = voter.lease_promise_ms - voter.tick_ms  # its first tick may follow the heartbeat immediately
        self._core.limit_lease(promised_ms * (100 - drift_percent) // (100 * self._cluster.tick_ms))

    def _record_promise(self, _inputs: Inputs) -> Iterator[Persist]:
        yield Persist(Notes(lease_promise_ms=self._cluster.lease_promise_ms))
