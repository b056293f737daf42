"""What the core must know of the configuration, as a plain value. Times are in ticks.

So a core can be driven without files or a cluster. `from_configs` makes it from `ClusterConfig` and
`NodeConfig`, which have checked the ranges.
"""

from __future__ import annotations

from dataclasses import dataclass

from replog.config import ClusterConfig, NodeConfig
from replog.types import NodeId

MIB = 1024 * 1024
_SPARED_MS_MAX = 50
"""With longer ticks nobody is spared, as callers may have to wait for the next one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreConfig:
    """Limits and timeouts of one core."""

    node_id: NodeId
    heartbeat_ticks: int = 5
    """Ticks between a leader's heartbeats."""
    election_timeout_ticks_min: int = 50
    """Least election timeout.

    For so long after a leader's message a node votes for nobody (leader stickiness). A leader that
    has reached no quorum for so long steps down.
    """
    election_timeout_ticks_max: int = 100
    """Largest election timeout that `draw_timeout` returns.

    The core itself uses it only to give up on reads and on removed nodes.
    """
    lease_drift_percent: int = 10
    """Most that the rates of two clocks differ. Leases are shortened by it."""
    append_bytes_max: int = MIB
    """Most bytes of entries in one AppendEntries; a single larger entry is still sent.

    Where a batch is cut, sizes are estimates.
    """
    append_entries_max: int = 32_768
    """Most entries in one AppendEntries."""
    in_flight_messages_max: int = 64
    """Most appends to one follower that wait for an answer: the send window."""
    in_flight_bytes_max: int = 32 * MIB
    """Most bytes of entries in those appends; the last one may exceed it."""
    uncommitted_bytes_max: int = 64 * MIB
    """Most uncommitted bytes. `propose` raises `Busy` above it.

    While nothing is uncommitted, a proposal of any size is taken.
    """
    unapplied_entries_max: int = 1_000_000
    """Most entries committed but not applied. `propose` raises `Busy` above it."""
    promote_lag_entries: int = 1_000
    """A learner has caught up when it lacks at most so many entries."""
    reads_waiting_max: int = 65_536
    """Most reads that wait for their index. `read_index` raises `Busy` above it."""
    pre_vote: bool = True
    """Ask whether an election could be won before raising the term (thesis 9.6)."""
    check_quorum: bool = True
    """A leader without a quorum steps down, and followers of a leader vote for nobody else.

    See thesis 6.2 and 4.2.3. Leases need it.
    """
    auto_promote: bool = False
    """The leader makes a learner a voter by itself once it has caught up."""
    announce_commit_at_once: bool = True
    """Send a new commit index at once, in a message of its own if no append carries it.

    False: wait for the next append or tick, unless somebody waits for it there.
    """
    quickest_majority_after: int = 0
    """Requests of a tick that go to all voters (`replog.raft.rules.thrifty`). 0: all of them."""
    quiet_after_start: bool = False
    """Vote for nobody for the least election timeout after a restart.

    The node may have confirmed a leader's lease just before it crashed.
    """

    @classmethod
    def from_configs(cls, cluster: ClusterConfig, node: NodeConfig) -> CoreConfig:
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
            # A message for each commit would slow down a lone writer. The next append or tick
            # carries the commit index as well.
            announce_commit_at_once=False,
            quickest_majority_after=node.quickest_majority_after if cluster.tick_ms <= _SPARED_MS_MAX else 0,
            quiet_after_start=True,
        )
