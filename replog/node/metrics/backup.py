"""The metrics of continuous backup. Only nodes with `backup_to` have them."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric

from replog.backup.status import BackupStatus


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
