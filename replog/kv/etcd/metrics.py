"""The metrics of the quota, and those that `etcd_metrics` adds."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric

from replog.kv.etcd.backend import Backend
from replog.kv.etcd.methods import TAKE_MANY, Rpc
from replog.node.handlers.request_metrics import OperationCounts


def quota_metric(api: Backend) -> Metric:
    return GaugeMetricFamily("replog_kv_quota_bytes", "The setting `quota_bytes`", value=api.options.quota_bytes)


def etcd_metrics(api: Backend) -> Iterator[Metric]:
    """The node's own values under etcd's names. The types are etcd's too."""
    status, counts = api.node.status(), api._replog_context.counts()
    gauges = [
        ("server_has_leader", "1 while a leader is known", status.leader is not None),
        ("server_is_leader", "1 on the leader", api.node.is_leader),
        ("server_is_learner", "1 on a learner", status.node_id in status.membership.learners),
        ("server_proposals_committed_total", "Last committed index", status.committed_index),
        ("server_proposals_applied_total", "Last applied index", status.applied_index),
        ("server_proposals_pending", "Proposals in flight", counts.proposals_in_flight),
        ("server_quota_backend_bytes", "The setting `quota_bytes`", api.options.quota_bytes),
    ]
    if api.gate.refusal() is None:
        gauges += [
            ("mvcc_db_total_size_in_bytes", "Size of the store, as the quota counts it", api.size_bytes),
            ("mvcc_db_total_size_in_use_in_bytes", "The same as the total size", api.size_bytes),
        ]
    for name, text, value in gauges:
        yield GaugeMetricFamily(f"etcd_{name}", text, value=value)
    for name, text, value in (
        ("server_leader_changes_seen", "New leaders seen by this node", counts.leaders_seen),
        ("network_peer_sent_bytes", "Bytes sent to all peers", counts.peer_bytes_sent),
        ("network_peer_received_bytes", "Bytes received from all peers", counts.peer_bytes_received),
    ):
        yield CounterMetricFamily(f"etcd_{name}", text, value=value)
    yield api._replog_context.persist_durations("etcd_disk_wal_fsync_duration_seconds")


def grpc_metrics(api: Backend, methods: Sequence[Rpc]) -> Iterator[Metric]:
    """The request metrics in the form of Go's gRPC middleware."""
    names = ["grpc_type", "grpc_service", "grpc_method"]
    started = CounterMetricFamily("grpc_server_started", "Completed calls and open streams", labels=names)
    handled = CounterMetricFamily("grpc_server_handled", "Completed calls", labels=[*names, "grpc_code"])
    durations = HistogramMetricFamily("grpc_server_handling_seconds", "Latency of unary calls", labels=names)
    open_streams = Counter(api._streams.values())
    for method in methods:
        kind = "unary" if method.converse is None else "bidi_stream" if method.path in TAKE_MANY else "server_stream"
        labels = [kind, *f"{method.package}.{method.path}".split("/")]
        counts = api.calls.get(method.path) or OperationCounts()
        started.add_metric(labels, counts.total + open_streams[method.path])
        handled.add_metric([*labels, "OK"], counts.total - counts.errors.total())
        # One error series always exists, so that an error rate is zero and not absent.
        for code, count in {"UNAVAILABLE": 0, **counts.errors}.items():
            handled.add_metric([*labels, "Canceled" if code == "CANCELLED" else code.title().replace("_", "")], count)
        if any(counts.buckets):
            durations.add_metric(labels, counts.histogram(), counts.seconds)
    yield from (started, handled, durations)
