"""The Prometheus collector of a node."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import accumulate

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector, CollectorRegistry

from replog.backup.status import BackupStatus
from replog.node import troubles
from replog.node.metrics.definitions import METRICS, Counts
from replog.node.status import NodeStatus
from replog.replica.admission.table import OF_COPY, OF_HISTORY
from replog.storage.repairs import RepairKind

_SYNC_BUCKETS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


class NodeCollector(Collector):
    """Reads the node on each scrape. `close` unregisters it."""

    def __init__(
        self,
        registry: CollectorRegistry,
        read: Callable[[], tuple[NodeStatus, Counts]],
        more: Callable[[], Iterable[Metric]] = tuple,
        conditions: Callable[[], Iterable[str]] = tuple,
        of_application: Callable[[Container[str]], Iterable[Metric]] | None = None,
    ) -> None:
        """`more` yields the protocols' metrics, and `conditions` the kinds of the warnings.

        `of_application` gets the names of all other metrics, and yields those of the application.
        """
        self._of_application = of_application
        self._conditions = conditions
        self._more = more
        self._registry = registry
        self._read = read
        self._persists = [0] * (len(_SYNC_BUCKETS) + 1)
        """Counts per bucket; the last is for all slower ones."""
        self._persist_seconds = 0.0
        registry.register(self)

    def observe_persist(self, seconds: float) -> None:
        """Called once per batch, before acknowledgements are sent, so it must be cheap."""
        self._persists[bisect_left(_SYNC_BUCKETS, seconds)] += 1
        self._persist_seconds += seconds

    def close(self) -> None:
        self._registry.unregister(self)

    def persist_durations(self, name: str) -> Metric:
        upto = [*map(str, _SYNC_BUCKETS), "+Inf"]
        return HistogramMetricFamily(
            name,
            "Time to write and fsync one batch",
            buckets=[*zip(upto, accumulate(self._persists), strict=True)],
            sum_value=self._persist_seconds,
        )

    def describe(self) -> Iterator[Metric]:
        """Describe nothing, or the registry would call `collect` before the node has started."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        yield from (own := [*self._own_metrics()])
        if self._of_application is not None:
            yield from self._of_application({each.name for each in own})

    def _own_metrics(self) -> Iterator[Metric]:
        status, counts = self._read()
        info = GaugeMetricFamily(
            "replog_node_info",
            "The node's id, cluster id and role as labels; always 1",
            labels=["node_id", "cluster_id", "role"],
        )
        info.add_metric([status.node_id, status.cluster_id, status.role], 1)
        yield info
        build = GaugeMetricFamily("replog_build_info", "The version of replog as a label; always 1", labels=["version"])
        build.add_metric([status.replog_version], 1)
        yield build
        history = GaugeMetricFamily(
            "replog_history_info", "The id of the cluster's history as a label; always 1", labels=["history_id"]
        )
        history.add_metric([status.history_id], 1)
        yield history
        conflicts = GaugeMetricFamily(
            "replog_history_conflicts",
            "Nodes with incompatible data that this node has met in the last ten seconds, by kind of conflict",
            labels=["kind"],
        )
        for rule in (*OF_HISTORY, *(each for each in OF_COPY if each.name != "rival")):
            conflicts.add_metric([rule.name], sum(each.kind == rule.name for each in status.history_conflicts))
        yield conflicts
        yield self.persist_durations("replog_persist_duration_seconds")
        yield from self._more()
        for row in METRICS:
            yield row.family(row.name, row.help, value=float(row.value(status, counts)))
        if status.backup is not None:
            yield from backup_metrics(status.backup)
        if status.certificate_seconds_left is not None:
            yield GaugeMetricFamily(
                "replog_certificate_seconds_left",
                "Seconds until this node's certificate or its CA expires",
                value=float(status.certificate_seconds_left),
            )
        warnings = GaugeMetricFamily(
            "replog_warnings",
            "1 while the node has this kind of trouble, such as a failed reload; `replog status` describes it",
            labels=["kind"],
        )
        for trouble in sorted({*troubles.KINDS, *self._conditions()}):
            warnings.add_metric([trouble], float(trouble in status.warnings))
        yield warnings
        repairs = CounterMetricFamily(
            "replog_repairs",
            "Corruption found and automatic repairs, by kind; see the log",
            labels=["kind"],
        )
        for kind in RepairKind:
            repairs.add_metric([kind.value], float(status.repair_counts.get(kind.value, 0)))
        yield repairs
        failures = CounterMetricFamily(
            "replog_application_failures",
            "Failures of the application's state machine, by method; see the log",
            labels=["hook"],
        )
        for each in status.application_failures:
            failures.add_metric([each.hook], float(each.count))
        yield failures
        lag = GaugeMetricFamily(
            "replog_peer_lag_entries",
            "Replication lag of a follower, in entries",
            labels=["peer", "state"],
        )
        for peer in status.peers:
            lag.add_metric([peer.node, peer.state], float(status.last_index - peer.match_index))
        yield lag
        acknowledgement = GaugeMetricFamily(
            "replog_peer_acknowledgement_seconds",
            "Recent mean time from sending an append to its acknowledgement",
            labels=["peer"],
        )
        for node, seconds in status.acknowledgement_seconds.items():
            acknowledgement.add_metric([node], seconds)
        yield acknowledgement
        window = GaugeMetricFamily(
            "replog_peer_window_bytes",
            "Adaptive flow control window: bytes of entries allowed in flight to a follower",
            labels=["peer"],
        )
        for peer in status.peers:
            window.add_metric([peer.node], float(peer.window_bytes))
        yield window


def backup_metrics(status: BackupStatus) -> Iterator[Metric]:
    if status.age_seconds is not None:
        yield GaugeMetricFamily(
            "replog_backup_age_seconds",
            "On the leader: time since the continuous backup last had every committed entry",
            value=status.age_seconds,
        )
        yield GaugeMetricFamily(
            "replog_backup_index", "On the leader: last index in the continuous backup", value=status.index
        )
        yield GaugeMetricFamily(
            "replog_backup_unverified",
            "On the leader: 1 while the verification of the newest backup fails or is overdue",
            value=int(status.unverified),
        )
    if status.verified_age_seconds is not None:
        yield GaugeMetricFamily(
            "replog_backup_verified_age_seconds",
            "On the leader: time since it last read the newest backup and found it intact",
            value=status.verified_age_seconds,
        )
    yield GaugeMetricFamily(
        "replog_backup_failing",
        "1 while this node's backup uploads, cleanups or checks fail",
        value=int(bool(status.error)),
    )
    yield CounterMetricFamily("replog_backup_failures", "Failed backup uploads and cleanups", value=status.failures)
    yield CounterMetricFamily(
        "replog_backup_gaps", "Losses of restore points, to an outage or from the store", value=status.gaps
    )
    yield CounterMetricFamily(
        "replog_backup_uploaded_bytes", "Compressed bytes uploaded by continuous backup", value=status.uploaded_bytes
    )
