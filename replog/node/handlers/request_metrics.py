"""Request rate, errors and latency by API and operation.

Operations and error codes come from fixed tables, never from a request, so the number of series is
bounded. A batch is recorded once, with its size as the weight.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from itertools import accumulate
from time import perf_counter
from typing import Final

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric

_BUCKETS: Final = (0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class OperationCounts:
    """The completed requests of one operation."""

    __slots__ = ("buckets", "errors", "seconds", "untimed")

    def __init__(self) -> None:
        self.buckets = [0] * (len(_BUCKETS) + 1)
        self.seconds = 0.0
        self.untimed = 0
        """Streams and long polls, whose duration is the client's choice, and early rejections."""
        self.errors: Counter[str] = Counter()

    @property
    def total(self) -> int:
        return sum(self.buckets) + self.untimed

    def histogram(self) -> list[tuple[str, int]]:
        """The cumulative buckets, as Prometheus takes them."""
        return [*zip([*map(str, _BUCKETS), "+Inf"], accumulate(self.buckets), strict=True)]

    def record(self, began: float | None, count: int = 1, error: str = "") -> None:
        """Record `count` requests that arrived at `began`, a `perf_counter` time, and end now."""
        if began is None:
            self.untimed += count
        else:
            seconds = perf_counter() - began
            self.buckets[bisect_left(_BUCKETS, seconds)] += count
            self.seconds += seconds * count
        if error:
            self.errors[error] += count


class RequestCounts(defaultdict[str, OperationCounts]):
    """The requests of one API, by operation."""

    def __init__(self) -> None:
        super().__init__(OperationCounts)


def request_metrics(apis: Mapping[str, RequestCounts]) -> Iterator[Metric]:
    labels = ["api", "operation"]
    total = CounterMetricFamily(
        "replog_requests", "Completed client requests; each command or query of a batch counts", labels=labels
    )
    errors = CounterMetricFamily("replog_request_errors", "Client requests that failed", labels=[*labels, "code"])
    durations = HistogramMetricFamily(
        "replog_request_duration_seconds",
        "Time from receiving a request to queuing its response, except for streams and long polls",
        labels=labels,
    )
    for api, operations in apis.items():
        for operation, counts in sorted(operations.items()):
            total.add_metric([api, operation], counts.total)
            for code, count in sorted(counts.errors.items()):
                errors.add_metric([api, operation, code], count)
            if any(counts.buckets):
                durations.add_metric([api, operation], counts.histogram(), counts.seconds)
    yield from (total, errors, durations)
