"""The tables of the mixed load, beside etcd.

Each system runs alone, first with a fixed number of requests in flight and then at a fixed rate.
`slower_disks` repeats that with time added to every sync, and draws latency against load.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from cluster.bench import slow_syncs
from cluster.bench.disk_engine import Workload
from cluster.bench.mixed_load import System, drive, fill, local_cluster, percentiles_ms, running_etcd, running_replog
from cluster.bench.pages import LATENCY_CHART
from cluster.bench.picture import latency_picture
from cluster.bench.processes import cpu_seconds
from cluster.bench.tables import Lines, alternating, header, progress, row, with_range

IN_FLIGHT: Final = 64
RATE: Final = 2_000
"""About half of what etcd sustains on two cores. Near that limit, latency only shows a queue."""
SLOW_DISK_RATE: Final = 500
ADDED_SYNC_MS: Final = (0, 2, 8)
_CHART_SYNC_MS: Final = (0, 2)
_CHART_IN_FLIGHT: Final = (6, 24, IN_FLIGHT, 256)
"""The chart's loads. Unlike fixed rates, these cannot overload a system on a slow machine."""
_CHART_TITLE: Final = "Latency against load: three nodes with TLS, half puts and half linearizable reads"


class _Load(NamedTuple):
    """A fixed rate or, if that is 0, a fixed number of requests in flight."""

    rate: int = 0
    in_flight: int = IN_FLIGHT


def _load_name(rate: int) -> str:
    return f"{rate:,} requests/s" if rate else f"{IN_FLIGHT} in flight"


async def _measure(system: System, work: Workload, rate: int) -> str:
    snapshots, cpu, began = system.snapshots(), sum(map(cpu_seconds, system.pids)), time.monotonic()
    puts, reads = await asyncio.to_thread(drive, system, work, rate, IN_FLIGHT)
    latencies = puts + reads
    seconds, cpu = time.monotonic() - began, sum(map(cpu_seconds, system.pids)) - cpu
    line = row(
        _load_name(rate),
        system.name,
        f"{len(latencies) / seconds:,.0f}",
        *(f"{each:,.1f}" for each in percentiles_ms(latencies, 0.5, 0.99, 0.999, 1)),
        f"{cpu / len(latencies) * 1e6:,.0f}",
        str(system.snapshots() - snapshots),
    )
    progress(line)
    return line


async def sustained(where: str, *, keys: int, seconds: float, etcd: str, rate: int = RATE) -> Lines:
    """Each of the four runs lasts `seconds`."""
    local = local_cluster(where)
    work = Workload(keys, 100, seconds, rounds=1, restarts=0, skipped=())
    rows: dict[int, list[str]] = {0: [], rate: []}
    for running in (running_replog(local), running_etcd(etcd, Path(where), local)):
        async with running as system:
            await fill(system, work)
            for each, lines in rows.items():
                lines.append(await _measure(system, work, each))
    latencies = (f"{name}, ms" for name in ("p50", "p99", "p99.9", "Longest"))
    yield header("Load", "System", "Requests/s", *latencies, "CPU µs/request", "Snapshots", labels=2)
    for lines in rows.values():
        yield "\n".join(lines)


async def _measure_apart(system: System, work: Workload, load: _Load, sync_ms: float) -> list[float]:
    """Returns the requests per second, and then the p50 and p99 of puts and of reads."""
    began = time.monotonic()
    puts, reads = await asyncio.to_thread(drive, system, work, load.rate, load.in_flight)
    throughput = (len(puts) + len(reads)) / (time.monotonic() - began)
    slow_syncs.check_applied(system.name, system.pids, sync_ms, min(puts))
    return [throughput, *percentiles_ms(puts, 0.5, 0.99), *percentiles_ms(reads, 0.5, 0.99)]


async def slower_disks(where: str, *, keys: int, seconds: float, rounds: int, etcd: str) -> Lines:
    """For each added time, the systems alternate on new clusters. Each run lasts `seconds`.

    The chart is written into `where`.
    """
    work = Workload(keys, 100, seconds, rounds=1, restarts=0, skipped=())
    latencies = (f"{kind} {name}, ms" for kind in ("Put", "Read") for name in ("p50", "p99"))
    yield header("Added to each sync", "Load", "System", "Requests/s", *latencies, labels=3)
    table_loads = [_Load(), _Load(rate=SLOW_DISK_RATE)]
    curves: dict[str, dict[str, list[tuple[float, float, float]]]] = defaultdict(lambda: defaultdict(list))
    for sync_ms in ADDED_SYNC_MS:
        chart_loads = [_Load(in_flight=each) for each in _CHART_IN_FLIGHT if sync_ms in _CHART_SYNC_MS]
        runs: dict[_Load, dict[str, list[list[float]]]] = {
            load: defaultdict(list) for load in table_loads + chart_loads
        }
        for name in alternating(("replog", "etcd"), rounds):
            with tempfile.TemporaryDirectory(dir=where) as directory:
                local = local_cluster(directory)
                local.command_prefixes = dict.fromkeys(local.nodes, slow_syncs.command_prefix(Path(where), sync_ms))
                async with (
                    running_replog(local) if name == "replog" else running_etcd(etcd, Path(directory), local) as system
                ):
                    await fill(system, work)
                    for load, by_system in runs.items():
                        by_system[system.name].append(await _measure_apart(system, work, load, sync_ms))
        for load in table_loads:
            for name, figures in runs[load].items():
                throughputs, *percentiles = zip(*figures, strict=True)
                cells = (f"{median(each):,.1f}" for each in percentiles)
                yield row(f"{sync_ms} ms", _load_name(load.rate), name, with_range(throughputs), *cells)
        for load in chart_loads:
            for name, figures in runs[load].items():
                throughput, put_p50, put_p99, read_p50, read_p99 = map(median, zip(*figures, strict=True))
                curves[f"Put latency, ms, with {sync_ms} ms added to each sync"][name].append(
                    (throughput, put_p50, put_p99)
                )
                curves[f"Read latency, ms, with {sync_ms} ms added to each sync"][name].append(
                    (throughput, read_p50, read_p99)
                )
    chart = latency_picture(curves, _CHART_TITLE)
    await asyncio.to_thread(Path(where, LATENCY_CHART.name).write_text, chart, encoding="utf-8")
    *fewer, most = map(str, _CHART_IN_FLIGHT)
    yield f"\nIn the chart, the points of each line have {', '.join(fewer)} and {most} requests in flight."
    yield f"\n![{_CHART_TITLE}](../images/{LATENCY_CHART.name})"
