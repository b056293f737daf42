"""The table of a node's metrics.

Nearly all are values that the node has anyway. They are read at scrape time, and cost the hot path
nothing. Only histograms are updated as events happen, once per batch.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal

from replog.deprecated.metrics import OLD_METRICS
from replog.node.status import NodeStatus
from replog.types import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Counts:
    """Values for the metrics that `NodeStatus` does not have."""

    turns: int
    persists: int
    inline_persists: int
    persisted_bytes: int
    pending_proposals: int
    refusals: int
    rejected_messages: int
    elections_started: int
    leader_changes: int
    conflicts: int
    snapshots_taken: int
    snapshots_installed: int
    snapshot_chunks_sent: int
    snapshot_chunks_received: int
    messages_sent: int
    messages_received: int
    messages_dropped: int
    bytes_sent: int
    bytes_received: int
    connects: int
    connections: int
    connections_shed: int
    unfinished_bytes: int
    requests_refused_for_quota: int
    requests_refused_for_backlog: int
    deadlines_missed: int
    status_pages: int
    divergences: int
    state_repairs: int
    commands_refused_for_disk: int = 0
    peers_with_other_settings: int = 0
    scrubs: int = 0
    is_ready: int = 0


@dataclass(frozen=True, slots=True)
class Metric:
    """One metric: its name, type, help text and source."""

    name: str
    kind: Literal["gauge", "counter"]
    help: str
    value: Callable[[NodeStatus, Counts], float]


METRICS: tuple[Metric, ...] = (
    Metric("replog_term", "gauge", "Current Raft term", lambda s, _: s.term),
    Metric("replog_is_leader", "gauge", "1 on the leader, 0 elsewhere", lambda s, _: s.role == Role.LEADER.value),
    Metric("replog_has_leader", "gauge", "1 while a leader is known", lambda s, _: s.leader is not None),
    Metric("replog_ready", "gauge", "1 while /readyz reports ready", lambda _, c: c.is_ready),
    Metric("replog_committed_index", "gauge", "Last index known to be committed", lambda s, _: s.committed_index),
    Metric("replog_applied_index", "gauge", "Last index applied to the state machine", lambda s, _: s.applied_index),
    Metric("replog_persisted_index", "gauge", "Last index synced to this node's disk", lambda s, _: s.persisted_index),
    Metric("replog_first_index", "gauge", "First index still in the log", lambda s, _: s.first_index),
    Metric("replog_last_index", "gauge", "Last index in the log", lambda s, _: s.last_index),
    Metric("replog_snapshot_index", "gauge", "Index of the newest snapshot", lambda s, _: s.snapshot_index),
    Metric("replog_log_bytes", "gauge", "Size of the log segments on disk", lambda s, _: s.log_bytes),
    Metric(
        "replog_disk_free_bytes",
        "gauge",
        "Free space on the data directory's filesystem, without the reserve; NaN if unknown",
        lambda s, _: float("nan") if s.disk_free_bytes is None else s.disk_free_bytes,
    ),
    Metric(
        "replog_disk_low", "gauge", "1 while the disk is too full for ordinary writes", lambda s, _: bool(s.disk_low)
    ),
    Metric(
        "replog_memory_limit_bytes",
        "gauge",
        "The memory limit that leaves the least free; NaN without one",
        lambda s, _: s.memory_limit_bytes or float("nan"),
    ),
    Metric(
        "replog_memory_used_bytes",
        "gauge",
        "Memory that counts against that limit; NaN without one",
        lambda s, _: s.memory_used_bytes or float("nan"),
    ),
    Metric(
        "replog_memory_low", "gauge", "1 while memory is too full for ordinary writes", lambda s, _: bool(s.memory_low)
    ),
    Metric(
        "replog_commands_refused_for_disk",
        "counter",
        "Commands rejected with DiskFull, because this leader or a quorum is low on disk space or memory",
        lambda _, c: c.commands_refused_for_disk,
    ),
    Metric("replog_voters", "gauge", "Voters in the current membership", lambda s, _: len(s.membership.all_voters)),
    Metric("replog_learners", "gauge", "Learners in the current membership", lambda s, _: len(s.membership.learners)),
    Metric(
        "replog_learners_pending",
        "gauge",
        "Learners that await promotion, which excludes read replicas",
        lambda s, _: sum(not s.membership.members[node].stays_learner for node in s.membership.learners),
    ),
    Metric("replog_cluster_version", "gauge", "Current cluster version", lambda s, _: s.cluster_version),
    Metric(
        "replog_cluster_version_max",
        "gauge",
        "Newest cluster version that this node supports",
        lambda s, _: s.cluster_version_max,
    ),
    Metric(
        "replog_peers_with_other_settings",
        "gauge",
        "Members whose cluster settings differ from this node's, as during a rolling change",
        lambda _, c: c.peers_with_other_settings,
    ),
    Metric("replog_pending_proposals", "gauge", "Proposals in flight", lambda _, c: c.pending_proposals),
    Metric(
        "replog_turn_bytes_max",
        "gauge",
        "Adaptive limit on the bytes of proposals in one batch",
        lambda s, _: s.turn_bytes_max,
    ),
    Metric(
        "replog_turns",
        "counter",
        "Iterations of the Raft loop, each handling one batch of inputs",
        lambda _, c: c.turns,
    ),
    Metric("replog_persists", "counter", "Batches written and synced", lambda _, c: c.persists),
    Metric(
        "replog_persists_inline",
        "counter",
        "Batches synced on the event loop instead of in a thread",
        lambda _, c: c.inline_persists,
    ),
    Metric(
        "replog_refusals",
        "counter",
        "Requests and connections refused as unauthorized, malformed or oversized",
        lambda _, c: c.refusals,
    ),
    Metric(
        "replog_persisted_bytes",
        "counter",
        "Bytes of entries written and synced on this node",
        lambda _, c: c.persisted_bytes,
    ),
    Metric(
        "replog_messages_rejected",
        "counter",
        "Peer messages and handshakes that were rejected",
        lambda _, c: c.rejected_messages,
    ),
    Metric(
        "replog_elections_started",
        "counter",
        "Elections started by this node, including pre-votes",
        lambda _, c: c.elections_started,
    ),
    Metric("replog_leader_changes", "counter", "Leader changes seen by this node", lambda _, c: c.leader_changes),
    Metric(
        "replog_conflicts", "counter", "Log truncations caused by a conflict with the leader", lambda _, c: c.conflicts
    ),
    Metric("replog_snapshots_taken", "counter", "Snapshots written by this node", lambda _, c: c.snapshots_taken),
    Metric(
        "replog_snapshots_installed", "counter", "Snapshots received and installed", lambda _, c: c.snapshots_installed
    ),
    Metric("replog_snapshot_chunks_sent", "counter", "Snapshot chunks sent", lambda _, c: c.snapshot_chunks_sent),
    Metric(
        "replog_snapshot_chunks_received",
        "counter",
        "Snapshot chunks received",
        lambda _, c: c.snapshot_chunks_received,
    ),
    Metric("replog_messages_sent", "counter", "Messages sent to peers", lambda _, c: c.messages_sent),
    Metric("replog_messages_received", "counter", "Messages received from peers", lambda _, c: c.messages_received),
    Metric(
        "replog_messages_dropped",
        "counter",
        "Messages dropped because a peer's send queue was full or its connection broke",
        lambda _, c: c.messages_dropped,
    ),
    Metric("replog_transport_sent_bytes", "counter", "Bytes sent to peers", lambda _, c: c.bytes_sent),
    Metric("replog_transport_received_bytes", "counter", "Bytes received from peers", lambda _, c: c.bytes_received),
    Metric(
        "replog_state_divergences",
        "counter",
        "State digest comparisons that found a divergence",
        lambda _, c: c.divergences,
    ),
    Metric(
        "replog_state_disputed",
        "gauge",
        "1 while the nodes' states differ and none has a majority",
        lambda s, _: s.disputed_since is not None,
    ),
    Metric(
        "replog_state_repairs",
        "counter",
        "Times this node replaced its diverged state with a snapshot",
        lambda _, c: c.state_repairs,
    ),
    Metric("replog_scrubs", "counter", "Complete scrubs of this node's log and snapshots", lambda _, c: c.scrubs),
    Metric(
        "replog_log_unrepairable",
        "gauge",
        "1 while no member supplies corrupt entries that this node needs",
        lambda s, _: bool(s.corruption),
    ),
    Metric(
        "replog_fenced",
        "gauge",
        "1 if this node's history was superseded or is in conflict, until it is recovered or reset",
        lambda s, _: bool(s.fenced),
    ),
    Metric("replog_transport_connects", "counter", "Connections opened to peers", lambda _, c: c.connects),
    Metric(
        "replog_connections",
        "gauge",
        "Open inbound connections of clients, peers and probes",
        lambda _, c: c.connections,
    ),
    Metric(
        "replog_connections_shed",
        "counter",
        "Idle connections evicted, or new ones rejected, at the connection limit",
        lambda _, c: c.connections_shed,
    ),
    Metric(
        "replog_unfinished_bytes",
        "gauge",
        "Bytes buffered for partially received or unsent messages",
        lambda _, c: c.unfinished_bytes,
    ),
    Metric(
        "replog_requests_refused_for_quota",
        "counter",
        "Requests rejected as Busy by a quota on the number or bytes of requests in flight",
        lambda _, c: c.requests_refused_for_quota,
    ),
    Metric(
        "replog_requests_refused_for_backlog",
        "counter",
        "Requests rejected as Busy by the log's backpressure, including embedded ones; a batch counts once",
        lambda _, c: c.requests_refused_for_backlog,
    ),
    Metric(
        "replog_deadlines_missed",
        "counter",
        "Inbound connections and requests ended by a timeout",
        lambda _, c: c.deadlines_missed,
    ),
    Metric(
        "replog_status_pages", "gauge", "Browsers that have this node's status page open", lambda _, c: c.status_pages
    ),
)
METRICS += tuple(
    replace(row, name=OLD_METRICS[row.name], help=f"Deprecated: use {row.name}_total")
    for row in METRICS
    if row.name in OLD_METRICS
)
