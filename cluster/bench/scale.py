"""How cost grows with the size of values, of the cluster and of the log.

`endurance` covers the length of the log, and `outages` covers failover. Each measurement prints a
Markdown table. On a busy machine, CPU per entry is more repeatable than throughput.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from cluster.bench.endurance import memory, startup
from cluster.bench.machine import machine
from cluster.bench.outages import failover
from cluster.bench.run import BenchOptions, run_bench
from cluster.bench.tables import Lines, header
from replog.config import KIB, MIB, check_choice, check_range
from replog.system import platform

PAYLOADS: Final = ((16, 1024), (100, 1024), (KIB, 1024), (16 * KIB, 256), (MIB, 16))
"""(bytes of a value, in flight)."""
SIZES: Final = (1, 3, 5)
_BARE_BYTES_MIN, _BARE_BYTES_MAX = 64 * MIB, 1024 * MIB
"""Size of the file that one process writes alone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScaleOptions:
    """What all measures share."""

    seconds: float = 5.0
    """Length of each run."""
    entries: int = 10_000_000
    """Entries in the longest log, and in the run for memory."""
    etcd: str = "etcd"
    """The etcd binary that failover is compared with."""
    times: int = 30
    """How often a leader is killed."""
    directory: str | None = None
    """Where the logs go. None: a temporary directory."""

    def __post_init__(self) -> None:
        check_range("entries", self.entries, 1_000, 1_000_000_000)
        check_range("times", self.times, 1, 1_000)


async def run_scale(names: list[str], options: ScaleOptions) -> None:
    """`bench --scale NAME`: print the table of each named measure. "all" stands for all."""
    for name in names:
        check_choice("scale", name, (*MEASURES, "all"))
    chosen = list(MEASURES) if "all" in names else names
    for name, value in machine(options.directory or tempfile.gettempdir()).items():
        if name != "compilers":
            print(f"- {name}: {value}")
    for name in chosen:
        print(f"\n### {name}\n", flush=True)
        with tempfile.TemporaryDirectory(prefix="replog-scale-", dir=options.directory) as where:
            async for line in MEASURES[name](options, where):
                print(line, flush=True)
    print(f"\n- load after: {' '.join(f'{load:.1f}' for load in os.getloadavg())}")


async def _one(where: str, run: BenchOptions, **more: Any) -> dict[str, Any]:
    """One run on a new cluster."""
    with tempfile.TemporaryDirectory(dir=where) as directory:
        (found,) = [row async for row in run_bench(directory, [run], **more)]  # the nodes stop when the generator ends
        return found


async def payload(options: ScaleOptions, where: str) -> Lines:
    """Throughput against the size of a value.

    Beside it is the rate at which one process writes and syncs such values.
    """
    yield header(
        "bytes of a value",
        "in flight",
        "values/s",
        "MB/s",
        "p50 ms",
        "p99 ms",
        "leader, CPU µs",
        "follower, CPU µs",
        "one process alone, values/s",
        "share",
        labels=0,
    )
    for size, in_flight in PAYLOADS:
        before = await asyncio.to_thread(bare_rate, where, size, options.seconds / 2)
        run = BenchOptions(in_flight=in_flight, payload_bytes=size, seconds=options.seconds, app="counter")
        row = await _one(where, run)
        alone = (
            before + await asyncio.to_thread(bare_rate, where, size, options.seconds / 2)
        ) / 2  # before and after: the disk's speed varies
        rate = row["ops_per_second"]
        share = f"{rate / alone:.2f}"
        yield (
            f"| {size:,} | {in_flight:,} | {rate:,.0f} | {rate * size / 1e6:,.1f} | {row['p50_ms']:.2f} |"
            f" {row['p99_ms']:.2f} "
            f"| {row['leader_cpu_us_per_op']:,.1f} | {row['follower_cpu_us_per_op']:,.1f} | {alone:,.0f} | {share} |"
        )


def bare_rate(where: str, size_bytes: int, seconds: float) -> float:
    """Values per second that one process writes and syncs, one by one, into a preallocated file."""
    value = os.urandom(size_bytes)
    reserved = min(_BARE_BYTES_MAX, max(_BARE_BYTES_MIN, size_bytes * 4096))
    path = os.path.join(where, "bare")
    descriptor = os.open(path, os.O_CREAT | os.O_RDWR)
    try:
        platform.allocate(descriptor, reserved)
        os.fsync(descriptor)
        count, started = 0, time.perf_counter()
        while (elapsed := time.perf_counter() - started) < seconds and (count + 1) * size_bytes <= reserved:
            os.pwrite(descriptor, value, count * size_bytes)
            platform.data_sync(descriptor)
            count += 1
        return count / elapsed
    finally:
        os.close(descriptor)
        os.remove(path)


async def nodes(options: ScaleOptions, where: str) -> Lines:
    """Throughput against the number of nodes, all on this machine."""
    yield header(
        "nodes",
        "entries/s at 1 in flight",
        "p50 ms",
        "entries/s at 1,024",
        "p50 ms",
        "p99 ms",
        "leader, CPU µs per entry",
        "follower, CPU µs per entry",
        labels=0,
    )
    for size in SIZES:
        alone, many = [
            await _one(where, BenchOptions(in_flight=in_flight, seconds=options.seconds, app="counter"), nodes=size)
            for in_flight in (1, 1024)
        ]
        yield (
            f"| {size} | {alone['ops_per_second']:,.0f} | {alone['p50_ms']:.2f} | {many['ops_per_second']:,.0f} |"
            f" {many['p50_ms']:.2f} "
            f"| {many['p99_ms']:.2f} | {many['leader_cpu_us_per_op']:.2f} | {many['follower_cpu_us_per_op']:.2f} |"
        )


MEASURES: Final[dict[str, Callable[[ScaleOptions, str], Lines]]] = {
    "payload": payload,
    "nodes": nodes,
    "memory": lambda options, where: memory(where, entries=options.entries),
    "startup": lambda options, where: startup(where, entries_max=options.entries),
    "failover": lambda options, where: failover(where, times=options.times, etcd=options.etcd),
}
