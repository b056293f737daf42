"""The mixed load from thousands of connections, beside etcd.

Each row has a new cluster. One process opens the connections one after another, and then uses them
in turn at a fixed rate. Finally every connection keeps one request in flight.
"""

from __future__ import annotations

import asyncio
import resource
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cluster.bench.disk_engine import Workload
from cluster.bench.mixed_load import (
    System,
    connected,
    drive_clients,
    fill,
    local_cluster,
    percentiles_ms,
    running_etcd,
    running_replog,
)
from cluster.bench.processes import rss_bytes
from cluster.bench.tables import Lines, header, row
from replog.config import MIB
from replog.errors import OperatorError

PER_NODE: Final = (100, 1_000, 5_000)
RATE: Final = 1_000
_OTHER_DESCRIPTORS: Final = 100


async def connections(where: str, *, per_node: Sequence[int], seconds: float, etcd: str) -> Lines:
    """Each of the two loads lasts `seconds`."""
    _allow_descriptors(3 * max(per_node) + _OTHER_DESCRIPTORS)
    work = Workload(10_000, 100, seconds, rounds=1, restarts=0, skipped=())
    steady = (f"{name} at {RATE:,} requests/s, ms" for name in ("p50", "p99"))
    busy = ("Requests/s when all are busy", "p99 then, ms")
    yield header("Connections", "System", "Opened per second", *steady, *busy, "Memory per node, MiB", labels=2)
    for count in per_node:
        for is_ours in (True, False):
            with tempfile.TemporaryDirectory(dir=where) as directory:
                local = local_cluster(directory)
                async with running_replog(local) if is_ours else running_etcd(etcd, Path(directory), local) as system:
                    await fill(system, work)
                    yield await asyncio.to_thread(measure, system, work, count)


def measure(system: System, work: Workload, per_node: int) -> str:
    """Return the row for this number of connections to each node."""
    began = time.monotonic()
    with connected(system, work, per_node) as clients:
        opened_per_second = len(clients) / (time.monotonic() - began)
        steady = drive_clients(system, clients, work, RATE, in_flight=0)
        began = time.monotonic()
        busy = drive_clients(system, clients, work, 0, in_flight=len(clients))
        throughput = len(busy.puts + busy.reads) / (time.monotonic() - began)
        memory = max(rss_bytes(pid, "RssAnon") for pid in system.pids)
    return row(
        f"{len(clients):,}",
        system.name,
        f"{opened_per_second:,.0f}",
        *(f"{each:,.1f}" for each in percentiles_ms(steady.puts + steady.reads, 0.5, 0.99)),
        f"{throughput:,.0f}",
        f"{percentiles_ms(busy.puts + busy.reads, 0.99)[0]:,.0f}",
        f"{memory / MIB:,.0f}",
    )


def _allow_descriptors(count: int) -> None:
    """Raise the limit of this process, which the nodes inherit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < count:
        raise OperatorError(f"this benchmark needs {count:,} file descriptors, but `ulimit -Hn` is {hard:,}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, count), hard))
