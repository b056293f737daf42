"""The one table of what a node measures.

Nearly all of it are numbers that the node has anyway. They are read when Prometheus asks, so they
cost the hot path nothing. Only what needs a distribution is observed as it happens, once a batch.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Literal

from replog.compat.metrics import OLD_METRICS
from replog.node.status import NodeStatus
from replog.types import Role


@dataclass(frozen=True, slots=True, kw_only=True)
class Counts:
    """Counts since the start of the process that are not in the status."""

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
    connections_closed_for_room: int
    unfinished_bytes: int
    requests_refused_for_room: int
    requests_refused_for_backlog: int
    deadlines_missed: int
    status_pages: int
    divergences: int
    state_repairs: int


@dataclass(frozen=True, slots=True)
class Metric:
    """One row: name, kind, help text, and where the number is found."""

    name: str
    kind: Literal["gauge", "counter"]
    help: str
    value: Callable[[NodeStatus, Counts], float]


METRICS: tuple[Metric, ...] = (
    Metric("replog_term", "gauge", "Raft term", lambda s, _: s.term),
    Metric("replog_is_leader", "gauge", "1 on the leader, 0 elsewhere", lambda s, _: s.role == Role.LEADER.value),
    Metric("replog_has_leader", "gauge", "1 while a leader is known", lambda s, _: s.leader is not None),
    Metric("replog_committed_index", "gauge", "Last index known to be committed", lambda s, _: s.committed_index),
    Metric("replog_applied_index", "gauge", "Last index applied to the state machine", lambda s, _: s.applied_index),
    Metric("replog_persisted_index", "gauge", "Last index on this node's synced disk", lambda s, _: s.persisted_index),
    Metric("replog_first_index", "gauge", "First index still in the log", lambda s, _: s.first_index),
    Metric("replog_last_index", "gauge", "Last index in the log", lambda s, _: s.last_index),
    Metric("replog_snapshot_index", "gauge", "Index of the newest snapshot", lambda s, _: s.snapshot_index),
    Metric("replog_log_bytes", "gauge", "Bytes of the log's segments on disk", lambda s, _: s.log_bytes),
    Metric("replog_voters", "gauge", "Voters in the membership in force", lambda s, _: len(s.membership.all_voters)),
    Metric("replog_learners", "gauge", "Learners in the membership in force", lambda s, _: len(s.membership.learners)),
    Metric("replog_cluster_version", "gauge", "Cluster version in force", lambda s, _: s.cluster_version),
    Metric(
        "replog_cluster_version_max", "gauge", "Newest cluster version supported", lambda s, _: s.cluster_version_max
    ),
    Metric("replog_pending_proposals", "gauge", "Proposals without a result yet", lambda _, c: c.pending_proposals),
    Metric(
        "replog_turn_bytes_max",
        "gauge",
        "Most bytes of proposals in one turn, as measured",
        lambda s, _: s.turn_bytes_max,
    ),
    Metric("replog_turns", "counter", "Turns of the owner", lambda _, c: c.turns),
    Metric("replog_persists", "counter", "Batches made durable", lambda _, c: c.persists),
    Metric(
        "replog_persists_inline",
        "counter",
        "Batches made durable on the event loop, without a thread",
        lambda _, c: c.inline_persists,
    ),
    Metric(
        "replog_refusals",
        "counter",
        "Calls and connections that were refused",
        lambda _, c: c.refusals,
    ),
    Metric(
        "replog_persisted_bytes",
        "counter",
        "Bytes of entries made durable on this node",
        lambda _, c: c.persisted_bytes,
    ),
    Metric(
        "replog_messages_rejected", "counter", "Messages of peers that broke a rule", lambda _, c: c.rejected_messages
    ),
    Metric(
        "replog_elections_started",
        "counter",
        "Campaigns of this node, pre-votes included",
        lambda _, c: c.elections_started,
    ),
    Metric("replog_leader_changes", "counter", "Changes of the leader this node knows", lambda _, c: c.leader_changes),
    Metric("replog_conflicts", "counter", "Truncations because of a conflict", lambda _, c: c.conflicts),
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
        "Messages dropped because an outbox was full or a stream broke",
        lambda _, c: c.messages_dropped,
    ),
    Metric("replog_transport_sent_bytes", "counter", "Bytes sent to peers", lambda _, c: c.bytes_sent),
    Metric("replog_transport_received_bytes", "counter", "Bytes received from peers", lambda _, c: c.bytes_received),
    Metric(
        "replog_state_divergences",
        "counter",
        "Comparisons that found nodes with different states",
        lambda _, c: c.divergences,
    ),
    Metric(
        "replog_state_repairs",
        "counter",
        "Times that this node replaced its diverged state",
        lambda _, c: c.state_repairs,
    ),
    Metric("replog_transport_connects", "counter", "Connections opened to peers", lambda _, c: c.connects),
    Metric("replog_connections", "gauge", "Connections of clients, peers and probes", lambda _, c: c.connections),
    Metric(
        "replog_connections_closed_for_room",
        "counter",
        "Idle connections closed, or new ones refused, because there were too many",
        lambda _, c: c.connections_closed_for_room,
    ),
    Metric(
        "replog_unfinished_bytes",
        "gauge",
        "Bytes of messages that have not come whole yet",
        lambda _, c: c.unfinished_bytes,
    ),
    Metric(
        "replog_requests_refused_for_room",
        "counter",
        "Requests refused as Busy, because clients have too many of them, or too many bytes, under way",
        lambda _, c: c.requests_refused_for_room,
    ),
    Metric(
        "replog_requests_refused_for_backlog",
        "counter",
        "Requests refused as Busy by the log itself, also those of this process; a batch counts once",
        lambda _, c: c.requests_refused_for_backlog,
    ),
    Metric(
        "replog_deadlines_missed",
        "counter",
        "Connections to this node, and requests on them, that were ended as too slow or silent",
        lambda _, c: c.deadlines_missed,
    ),
    Metric("replog_status_pages", "gauge", "Browsers that have this node's page open", lambda _, c: c.status_pages),
)
METRICS += tuple(
    replace(row, name=OLD_METRICS[row.name], help=f"Deprecated: use {row.name}_total")
    for row in METRICS
    if row.name in OLD_METRICS
)
