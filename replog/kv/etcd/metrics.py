"""The metrics of the key-value store."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from replog.kv.etcd.backend import Backend
from replog.rpc.etcd import api_pb2 as pb


def store_metrics(api: Backend) -> Iterator[Metric]:
    """Those of the state are absent while the gate is closed, because they would be too low."""
    store = api.store
    yield GaugeMetricFamily("replog_kv_quota_bytes", "The setting `quota_bytes`", value=api.options.quota_bytes)
    yield GaugeMetricFamily("replog_kv_watches", "Open watches on this node, of both APIs", value=api.hub.watches)
    if api.gate.refusal() is not None:
        return
    yield GaugeMetricFamily(
        "replog_kv_size_bytes", "Size of keys, values, history and leases, as the quota counts it", value=api.size_bytes
    )
    yield GaugeMetricFamily("replog_kv_keys", "Live keys", value=len(store))
    yield GaugeMetricFamily("replog_kv_revision", "Current revision", value=store.revision)
    yield GaugeMetricFamily(
        "replog_kv_compacted_revision", "Revision up to which history is compacted", value=store.versions.compacted
    )
    yield GaugeMetricFamily("replog_kv_leases", "Active leases", value=len(store.leases.by_id))
    alarms = GaugeMetricFamily("replog_kv_alarm", "1 while any member has raised this alarm", labels=["alarm"])
    raised = {kind for _, kind in store.alarms}
    for kind in (pb.NOSPACE, pb.CORRUPT):
        alarms.add_metric([pb.AlarmType.Name(kind)], kind in raised)
    yield alarms
