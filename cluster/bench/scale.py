"""How cost grows with the size of batches, values and the cluster.

`endurance` covers log length and time; `watches`, `large_store` and `stalls` the key-value store;
`outages` failover and restart; `certificates` TLS; and `backup` backups. Each measurement prints a
Markdown table. On a busy machine, CPU per entry is more repeatable than throughput.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from statistics import median
from typing import Any, Final

from cluster.bench.audit import digest_costs, digest_overhead
from cluster.bench.backup import backup
from cluster.bench.certificates import certificates
from cluster.bench.endurance import memory, startup
from cluster.bench.fast_paths import fast_paths
from cluster.bench.large_store import large_store
from cluster.bench.load import bare_futures
from cluster.bench.machine import machine
from cluster.bench.outages import failover, restart
from cluster.bench.rejections import rejections
from cluster.bench.rollback import LARGE_ITEMS, rollback
from cluster.bench.run import BenchOptions, run_bench
from cluster.bench.stalls import stalls
from cluster.bench.tables import Lines, header
from cluster.bench.watches import watches
from replog.config import KIB, MIB, check_choice, check_range
from replog.net.scheduling import loop_factory
from replog.server.process import quieten_garbage_collection
from replog.system import platform

COSTS: Final = ((1, 1), (64, 1), (1024, 1), (4096, 1), (64, 10), (64, 100), (64, 1000))
"""(in flight, commands in one `propose_many`)."""
PAYLOADS: Final = ((16, 1024), (100, 1024), (KIB, 1024), (16 * KIB, 256), (MIB, 16))
"""(bytes of a value, in flight)."""
SIZES: Final = (1, 3, 5)
KEYS_MAX: Final = 1_000_000
"""The size of the large key-value store."""
SESSION_RUNS: Final = 16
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
    """The etcd binary that failover and restart are compared with."""
    times: int = 30
    """How often a leader is killed."""
    directory: str | None = None
    """Where the logs go. None: a temporary directory."""

    def __post_init__(self) -> None:
        check_range("entries", self.entries, 1_000, 1_000_000_000)
        check_range("times", self.times, 1, 1_000)

    @property
    def keys(self) -> int:
        return min(self.entries, KEYS_MAX)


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


async def cost(options: ScaleOptions, where: str) -> Lines:
    """CPU per entry against batch size."""
    yield header(
        "in flight",
        "commands per call",
        "entries per write",
        "entries/s",
        "leader, CPU µs per entry (with the load)",
        "follower, CPU µs per entry",
        labels=0,
    )
    for in_flight, batch in COSTS:
        run = BenchOptions(in_flight=in_flight, batch=batch, seconds=options.seconds, app="counter")
        row = await _one(where, run)
        yield (
            f"| {in_flight:,} | {batch:,} | {row['entries_per_write']:,.0f} | {row['ops_per_second']:,.0f} "
            f"| {row['leader_cpu_us_per_op']:.2f} | {row['follower_cpu_us_per_op']:.2f} |"
        )


async def callers(options: ScaleOptions, where: str) -> Lines:
    """Where the CPU time of an awaited command goes.

    A single caller with batches of the same size gives the share of the log, and bare futures give
    that of asyncio.
    """

    def floor_us(in_flight: int) -> float:
        with asyncio.Runner(loop_factory=loop_factory()) as runner:
            result = runner.run(bare_futures(in_flight=in_flight, seconds=options.seconds))
        return result.cpu_seconds / (result.operations + result.operations_before) * 1e6

    yield header(
        "in flight",
        "leader, CPU µs per command",
        "of that: bare future, task and load generator",
        "log, replication and apply",
        "the rest",
        "follower, CPU µs per command",
        labels=0,
    )
    quieten_garbage_collection()  # as in a node
    for in_flight in (64, 1024, 4096):
        singly = BenchOptions(in_flight=in_flight, seconds=options.seconds, app="counter")
        each, batched = [
            row
            async for row in run_bench(f"{where}/{in_flight}", [singly, replace(singly, in_flight=1, batch=in_flight)])
        ]
        total, log = each["leader_cpu_us_per_op"], batched["leader_cpu_us_per_op"]
        floor = await asyncio.to_thread(floor_us, in_flight)
        figures = (total, floor, log, total - floor - log, each["follower_cpu_us_per_op"])
        yield f"| {in_flight:,} | {' | '.join(f'{each:.2f}' for each in figures)} |"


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


async def sessions(options: ScaleOptions, where: str) -> Lines:
    """64 batches of 100 commands, with and without sessions.

    Both alternate on the same nodes, because the difference is smaller than the noise between runs.
    """
    wide = BenchOptions(in_flight=64, batch=100, seconds=options.seconds / 4, app="counter")
    runs = [replace(wide, sessions=number % 4 in (0, 3)) for number in range(SESSION_RUNS)]
    rows = [row async for row in run_bench(where, runs)]
    yield header(
        "sessions", "entries/s, median", "leader, CPU µs per entry (with the load)", "follower, CPU µs per entry"
    )
    for has_sessions in (False, True):
        mine = [row for run, row in zip(runs, rows, strict=True) if run.sessions is has_sessions]
        rate, leader, follower = [
            median(row[name] for row in mine)
            for name in ("ops_per_second", "leader_cpu_us_per_op", "follower_cpu_us_per_op")
        ]
        yield f"| {'with' if has_sessions else 'without'} | {rate:,.0f} | {leader:.2f} | {follower:.2f} |"


async def _in_turn(first: Lines, second: Lines) -> Lines:
    async for line in first:
        yield line
    yield ""
    async for line in second:
        yield line


MEASURES: Final[dict[str, Callable[[ScaleOptions, str], Lines]]] = {
    "cost": cost,
    "callers": callers,
    "payload": payload,
    "nodes": nodes,
    "sessions": sessions,
    "certificates": lambda options, where: certificates(where, seconds=options.seconds),
    "memory": lambda options, where: memory(where, entries=options.entries),
    "startup": lambda options, where: startup(where, entries_max=options.entries),
    "failover": lambda options, where: failover(where, times=options.times, etcd=options.etcd),
    "restart": lambda options, where: restart(where, keys=options.keys, etcd=options.etcd),
    "watches": lambda options, where: watches(where, seconds=options.seconds),
    "keys": lambda options, where: large_store(where, keys=options.keys),
    "stalls": lambda options, where: stalls(where, keys=options.keys),
    "backup": lambda options, where: backup(where, keys=options.keys),
    "rollback": lambda _options, _where: _in_turn(rollback(), rejections(LARGE_ITEMS)),
    "audit": lambda options, where: _in_turn(
        digest_costs(options.entries), digest_overhead(where, seconds=options.seconds / 2, pairs=7)
    ),
    "fast-paths": lambda options, where: fast_paths(where, seconds=options.seconds),
}
