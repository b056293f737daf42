"""The settings of a core, independent of `ClusterConfig` and `NodeConfig`."""

from __future__ import annotations

from dataclasses import dataclass

from replog.config import ClusterConfig, NodeConfig
from replog.types import NodeId

MIB = 1024 * 1024
_SPARED_MS_MAX = 50
"""Longer ticks disable thrifty replication, because a request may have to wait for one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreConfig:
    """Timeouts, in ticks, and limits of a `RaftCore`.

    The values are not validated. `from_configs` derives them from a node's validated settings.
    """

    node_id: NodeId
    heartbeat_ticks: int = 5
    """Heartbeat interval."""
    election_timeout_ticks_min: int = 50
    """Minimum election timeout.

    A node refuses to vote for this long after hearing from a leader (leader stickiness), and a
    leader steps down after this long without a quorum.
    """
    election_timeout_ticks_max: int = 100
    """The maximum that `draw_timeout` returns.

    The core uses it to time out forwarded reads and removed nodes, and to end an early election.
    """
    lease_drift_percent: int = 10
    """Maximum clock drift between nodes, in percent. Leases are shortened accordingly."""
    append_bytes_max: int = MIB
    """Maximum bytes of entries per `AppendEntries`. A single larger entry is still sent.

    Sizes within a batch are estimated.
    """
    append_entries_max: int = 32_768
    """Maximum number of entries per `AppendEntries`."""
    in_flight_messages_max: int = 64
    """Maximum number of unacknowledged appends per follower (the send window)."""
    in_flight_bytes_max: int = 32 * MIB
    """Maximum unacknowledged bytes per follower. The last append may exceed it."""
    uncommitted_bytes_max: int = 64 * MIB
    """Maximum bytes of uncommitted entries before `propose` raises `Busy`.

    A proposal of any size is accepted while nothing is uncommitted.
    """
    unapplied_entries_max: int = 1_000_000
    """Maximum number of committed but unapplied entries before `propose` raises `Busy`."""
    promote_lag_entries: int = 1_000
    """Maximum lag, in entries, at which a learner counts as caught up if its log is recent."""
    reads_waiting_max: int = 65_536
    """Maximum number of pending reads before `read_index` raises `Busy`."""
    pre_vote: bool = True
    """Run a pre-vote before incrementing the term (thesis 9.6)."""
    check_quorum: bool = True
    """Enable check-quorum and leader stickiness (thesis 6.2 and 4.2.3). Leases require it."""
    auto_promote: bool = False
    """Promote learners to voters automatically once they have caught up."""
    announce_commit_immediately: bool = True
    """Send a new commit index immediately, in a separate message if necessary.

    If false, it travels with the next append or tick, unless the follower has asked for it.
    """
    thrifty_after_requests: int = 0
    """Requests per tick that go to all voters before thrifty replication starts; 0 disables it."""
    quiet_after_start: bool = False
    """Refuse to vote for the minimum election timeout after a restart.

    The node may have confirmed a leader's lease just before it crashed.
    """
    async_appends: bool = False
    """The driver takes further inputs and `Ready`s while appended entries are being synced.

    An entry is then committed by a leader, and handed out for applying, only once it is `persisted`
    on that node. The driver must observe `RaftCore.needs_barrier`, and detect a stalled disk.
    """
    ordered_succession: bool = False
    """The followers of a silent leader first campaign in a fixed order. It requires `pre_vote`.

    `draw_timeout` then times only their later attempts, and elections without a previous leader.
    """

    @classmethod
    def from_configs(cls, cluster: ClusterConfig, node: NodeConfig) -> CoreConfig:
        """The core's settings for a node with these configurations."""
        return cls(
            node_id=node.node_id,
            heartbeat_ticks=cluster.heartbeat_ticks,
            election_timeout_ticks_min=cluster.election_timeout_ticks_min,
            election_timeout_ticks_max=cluster.election_timeout_ticks_max,
            lease_drift_percent=cluster.lease_drift_percent,
            append_bytes_max=node.append_bytes_max,
            append_entries_max=node.append_entries_max,
            in_flight_messages_max=node.in_flight_messages_max,
            in_flight_bytes_max=node.in_flight_bytes_max,
            uncommitted_bytes_max=node.uncommitted_bytes_max,
            unapplied_entries_max=node.unapplied_entries_max,
            promote_lag_entries=node.promote_lag_entries,
            reads_waiting_max=node.reads_waiting_max,
            auto_promote=node.auto_promote,
            # A message per commit would slow down a single writer, and the next append or tick
            # carries the commit index anyway.
            announce_commit_immediately=False,
            thrifty_after_requests=node.thrifty_after_requests if cluster.tick_ms <= _SPARED_MS_MAX else 0,
            quiet_after_start=True,
            ordered_succession=True,
        )
