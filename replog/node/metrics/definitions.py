"""The table of a node's metrics.

Nearly all are values that the node has anyway. They are read at scrape time, and cost the hot path
nothing. Only histograms are updated as events happen, once per batch.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from replog.node.driver.owner import Owner
from replog.node.observations import Observations
from replog.node.status import NodeStatus
from replog.raft.quorum import failures_tolerated
from replog.transport.interface import Counters
from replog.types import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Counts:
    """What the metrics need beside `NodeStatus`: the parts that count, and values at one moment."""

    owner: Owner
    transport: Counters
    events: Observations
    persisted_bytes: int
    refusals: int
    snapshots_installed: int
    connections: int
    connections_shed: int
    unfinished_bytes: int
    requests_refused_for_quota: int
    deadlines_missed: int
    status_pages: int
    is_ready: bool


@dataclass(frozen=True, slots=True)
class MetricRow:
    """One metric: its name, type, help text and source."""

    family: ClassVar[type[GaugeMetricFamily | CounterMetricFamily]]
    name: str
    help: str
    value: Callable[[NodeStatus, Counts], float]


class GaugeRow(MetricRow):
    family = GaugeMetricFamily


class CounterRow(MetricRow):
    family = CounterMetricFamily


def _failures_tolerated(status: NodeStatus, _counts: Counts) -> float:
    if status.role != Role.LEADER.value:
        return float("nan")
    up = {status.node_id, *(peer.node for peer in status.peers if peer.recently_active)}
    return failures_tolerated(
        up.difference(status.stuck_voters), status.membership.voters, status.membership.voters_outgoing
    )


METRICS: tuple[MetricRow, ...] = (
    GaugeRow("replog_term", "Current Raft term", lambda s, _: s.term),
    GaugeRow("replog_is_leader", "1 on the leader, 0 elsewhere", lambda s, _: s.role == Role.LEADER.value),
    GaugeRow("replog_has_leader", "1 while a leader is known", lambda s, _: s.leader is not None),
    GaugeRow("replog_ready", "1 while /readyz reports ready", lambda _, c: c.is_ready),
    GaugeRow("replog_committed_index", "Last index known to be committed", lambda s, _: s.committed_index),
    GaugeRow("replog_applied_index", "Last index applied to the state machine", lambda s, _: s.applied_index),
    GaugeRow("replog_persisted_index", "Last index synced to this node's disk", lambda s, _: s.persisted_index),
    GaugeRow("replog_first_index", "First index still in the log", lambda s, _: s.first_index),
    GaugeRow("replog_last_index", "Last index in the log", lambda s, _: s.last_index),
    GaugeRow("replog_snapshot_index", "Index of the newest snapshot", lambda s, _: s.snapshot_index),
    GaugeRow("replog_log_bytes", "Size of the log segments on disk", lambda s, _: s.log_bytes),
    GaugeRow(
        "replog_disk_free_bytes",
        "Free space on the data directory's filesystem, without the reserve; NaN if unknown",
        lambda s, _: float("nan") if s.disk_free_bytes is None else s.disk_free_bytes,
    ),
    GaugeRow(
        "replog_disk_headroom_bytes",
        "How much the node's files can still grow before writes are refused; NaN if unknown",
        lambda s, _: float("nan") if s.disk_headroom_bytes is None else s.disk_headroom_bytes,
    ),
    GaugeRow("replog_disk_low", "1 while the disk is too full for ordinary writes", lambda s, _: bool(s.disk_low)),
    GaugeRow(
        "replog_memory_limit_bytes",
        "The memory limit that leaves the least free; NaN without one",
        lambda s, _: s.memory_limit_bytes or float("nan"),
    ),
    GaugeRow(
        "replog_memory_used_bytes",
        "Memory that counts against that limit; NaN without one",
        lambda s, _: s.memory_used_bytes or float("nan"),
    ),
    GaugeRow("replog_memory_low", "1 while memory is too full for ordinary writes", lambda s, _: bool(s.memory_low)),
    CounterRow(
        "replog_commands_refused_for_disk",
        "Commands rejected with DiskFull, because this leader or a quorum is low on disk space or memory",
        lambda _, c: c.owner.replica.space.refused,
    ),
    GaugeRow("replog_voters", "Voters in the current membership", lambda s, _: len(s.membership.all_voters)),
    GaugeRow(
        "replog_failures_tolerated",
        "How many more voters may fail without loss of quorum; NaN except on the leader",
        _failures_tolerated,
    ),
    GaugeRow("replog_learners", "Learners in the current membership", lambda s, _: len(s.membership.learners)),
    GaugeRow(
        "replog_learners_pending",
        "Learners that await promotion, which excludes read replicas",
        lambda s, _: sum(not s.membership.members[node].stays_learner for node in s.membership.learners),
    ),
    GaugeRow("replog_cluster_version", "Current cluster version", lambda s, _: s.cluster_version),
    GaugeRow(
        "replog_cluster_version_max",
        "Newest cluster version that this node supports",
        lambda s, _: s.cluster_version_max,
    ),
    GaugeRow(
        "replog_rollout_state",
        "1 during a change of the code version, 2 while that waits for an operator, and otherwise 0",
        lambda s, _: 2 if s.rollout.startswith("blocked:") else bool(s.rollout),
    ),
    GaugeRow(
        "replog_peers_with_other_settings",
        "Members whose cluster settings differ from this node's, as during a rolling change",
        lambda _, c: len(c.owner.replica.peers.settings.differing),
    ),
    GaugeRow(
        "replog_pending_proposals", "Proposals in flight", lambda _, c: len(c.owner.replica.state.applier.pending)
    ),
    GaugeRow(
        "replog_turn_bytes_max",
        "Adaptive limit on the bytes of proposals in one batch",
        lambda s, _: s.turn_bytes_max,
    ),
    CounterRow(
        "replog_turns",
        "Iterations of the Raft loop, each handling one batch of inputs",
        lambda _, c: c.owner.turns,
    ),
    CounterRow("replog_persists", "Batches written and synced", lambda _, c: c.owner.persister.persists),
    CounterRow(
        "replog_persists_inline",
        "Batches synced on the event loop instead of in a thread",
        lambda _, c: c.owner.persister.inline_persists,
    ),
    CounterRow(
        "replog_refusals",
        "Requests and connections refused as unauthorized, malformed or oversized",
        lambda _, c: c.refusals,
    ),
    CounterRow(
        "replog_persisted_bytes",
        "Bytes of entries written and synced on this node",
        lambda _, c: c.persisted_bytes,
    ),
    CounterRow(
        "replog_messages_rejected",
        "Peer messages and handshakes that were rejected",
        lambda _, c: c.owner.replica.rejected_messages + c.transport.malformed + c.transport.refused,
    ),
    CounterRow(
        "replog_elections_started",
        "Elections started by this node, including pre-votes",
        lambda _, c: c.events.elections_started,
    ),
    CounterRow("replog_leader_changes", "Leader changes seen by this node", lambda _, c: c.events.leader_changes),
    CounterRow(
        "replog_conflicts", "Log truncations caused by a conflict with the leader", lambda _, c: c.events.conflicts
    ),
    CounterRow(
        "replog_snapshots_taken", "Snapshots written by this node", lambda _, c: c.owner.replica.state.snapshots.taken
    ),
    CounterRow(
        "replog_snapshots_installed",
        "Snapshots received and installed: to catch up, for a repair or for a change of code",
        lambda _, c: c.snapshots_installed,
    ),
    CounterRow(
        "replog_snapshot_chunks_sent",
        "Snapshot chunks sent",
        lambda _, c: c.owner.replica.state.snapshots.streams.chunks_sent,
    ),
    CounterRow(
        "replog_snapshot_chunks_received",
        "Snapshot chunks received",
        lambda _, c: c.owner.replica.state.snapshots.streams.chunks_received,
    ),
    CounterRow("replog_messages_sent", "Messages sent to peers", lambda _, c: c.transport.messages_sent),
    CounterRow("replog_messages_received", "Messages received from peers", lambda _, c: c.transport.messages_received),
    CounterRow(
        "replog_messages_dropped",
        "Messages dropped because a peer's send queue was full or its connection broke",
        lambda _, c: c.transport.messages_dropped,
    ),
    CounterRow("replog_transport_sent_bytes", "Bytes sent to peers", lambda _, c: c.transport.bytes_sent),
    CounterRow("replog_transport_received_bytes", "Bytes received from peers", lambda _, c: c.transport.bytes_received),
    CounterRow(
        "replog_state_divergences",
        "State digest comparisons that found a divergence",
        lambda _, c: c.owner.replica.state.repair.divergences,
    ),
    GaugeRow(
        "replog_state_disputed",
        "1 while the nodes' states differ and none has a majority",
        lambda s, _: s.disputed_since is not None,
    ),
    CounterRow(
        "replog_state_repairs",
        "Times this node replaced its diverged state with a snapshot",
        lambda _, c: c.owner.replica.state.repair.repaired,
    ),
    CounterRow(
        "replog_scrubs",
        "Complete scrubs of this node's data directory",
        lambda _, c: c.owner.replica.corruption.scrubs,
    ),
    GaugeRow(
        "replog_log_unrepairable",
        "1 while no member supplies corrupt entries that this node needs",
        lambda s, _: bool(s.corruption),
    ),
    GaugeRow(
        "replog_fenced",
        "1 if this node's history was superseded or is in conflict, until it is recovered or reset",
        lambda s, _: bool(s.fenced),
    ),
    CounterRow("replog_transport_connects", "Connections opened to peers", lambda _, c: c.transport.connects),
    GaugeRow(
        "replog_connections",
        "Open inbound connections of clients, peers and probes",
        lambda _, c: c.connections,
    ),
    CounterRow(
        "replog_connections_shed",
        "Idle connections evicted, or new ones rejected, at the connection limit",
        lambda _, c: c.connections_shed,
    ),
    GaugeRow(
        "replog_unfinished_bytes",
        "Bytes buffered for partially received or unsent messages",
        lambda _, c: c.unfinished_bytes,
    ),
    CounterRow(
        "replog_requests_refused_for_quota",
        "Requests rejected as Busy by a quota on the number or bytes of requests in flight",
        lambda _, c: c.requests_refused_for_quota,
    ),
    CounterRow(
        "replog_requests_refused_for_backlog",
        "Requests rejected as Busy by the log's backpressure, including embedded ones; a batch counts once",
        lambda _, c: c.owner.inbox.refused,
    ),
    CounterRow(
        "replog_deadlines_missed",
        "Inbound connections and requests ended by a timeout",
        lambda _, c: c.deadlines_missed,
    ),
    GaugeRow("replog_status_pages", "Browsers that have this node's status page open", lambda _, c: c.status_pages),
)
