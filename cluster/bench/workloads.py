"""Throughput and latency of replog's own APIs. Each workload changes one thing about another."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace
from itertools import product
from statistics import median
from typing import Final, NamedTuple

from cluster.bench.rows import Row
from cluster.bench.run import BenchOptions, bench_cluster, embedded, via_client
from cluster.bench.tables import Lines, alternating, header, row, with_range


class _Workload(NamedTuple):
    name: str
    options: BenchOptions
    nodes: int = 3
    tls: bool = False

    @property
    def cluster(self) -> str:
        """Workloads share a cluster if they need the same nodes and the same state."""
        return f"{self.options.app}-{self.options.payload_bytes}-{self.nodes}-{self.tls}"


_WORKLOADS: Final = (
    _Workload("Embedded puts", BenchOptions()),
    _Workload("Embedded puts of 4 KiB", BenchOptions(payload_bytes=4096)),
    _Workload("Embedded puts, five nodes", BenchOptions(), nodes=5),
    _Workload("Embedded puts to a replicated object", BenchOptions(app="objects")),
    _Workload("Embedded linearizable reads", BenchOptions(operation="read")),
    _Workload("Client puts", BenchOptions(via="client")),
    _Workload("Client puts with mTLS", BenchOptions(via="client"), tls=True),
    _Workload("Client linearizable reads", BenchOptions(via="client", operation="read")),
)


async def workloads(where: str, *, rounds: int, seconds: float) -> Lines:
    found: dict[tuple[str, int], list[Row]] = defaultdict(list)
    # One cluster runs at a time, because this many idle nodes would take a share of the CPU.
    for key, setup in {work.cluster: work for work in _WORKLOADS}.items():
        sharing = [work for work in _WORKLOADS if work.cluster == key]
        with bench_cluster(f"{where}/{key}", setup.options.app, nodes=setup.nodes, tls=setup.tls) as local:
            local.start_all()
            await local.wait_serving()
            for width, work in product((1, 1024), alternating(sharing, rounds)):
                leader, options = await local.wait_leader(), replace(work.options, in_flight=width, seconds=seconds)
                run = embedded(local, leader, options) if options.via == "embedded" else via_client(local, options)
                found[work.name, width].append(await run)
            await local.disconnect()
    yield header("Workload", "1 in flight: p50, ms", "1,024 in flight: operations/s", "p99, ms")
    for work in _WORKLOADS:
        single, many = found[work.name, 1], found[work.name, 1024]
        yield row(
            work.name,
            f"{median(each['p50_ms'] for each in single):.2f}",
            with_range([each["ops_per_second"] for each in many]),
            f"{median(each['p99_ms'] for each in many):.1f}",
        )
