"""The benchmarks, with their parameters. Each one fills one block of the benchmarks page.

`publish` runs this module once per section, with the arguments ``NAME DIRECTORY ETCD quick|full``.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Final, TypeVar

from cluster.bench import beside_etcd, beside_postgres, beside_redis, compare, delays, events, postgres_cluster, sql
from cluster.bench.connections import PER_NODE, connections
from cluster.bench.disk_engine import Workload, engines
from cluster.bench.etcd_cluster import etcd_version
from cluster.bench.interfaces import interfaces
from cluster.bench.object_pauses import CASES, object_pauses
from cluster.bench.outages import failover
from cluster.bench.pages import CHART, LATENCY_CHART
from cluster.bench.peers import OPENRAFT, PEERS, Peer
from cluster.bench.picture import picture
from cluster.bench.rollback import LARGE_ITEMS, rollback
from cluster.bench.rollout import STATE_BYTES, rollout
from cluster.bench.rows import Comparison
from cluster.bench.schema_changes import ORDERS, schema_changes
from cluster.bench.sustained import slower_disks, sustained
from cluster.bench.tables import Lines, header, medians, progress, row
from cluster.bench.watched_queries import watched_queries
from cluster.bench.watches import watches
from cluster.bench.workloads import workloads
from replog.cli.wal import bench as wal_bench
from replog.config import MIB
from replog.errors import OperatorError
from replog.net.scheduling import loop_factory

_T = TypeVar("_T")
Check = Callable[[str], object]
"""Takes the path of etcd, and raises `OperatorError` if a tool is missing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The parameters that the sections share."""

    directory: str
    etcd: str
    is_quick: bool

    def pick(self, full: _T, quick: _T) -> _T:
        return quick if self.is_quick else full

    @property
    def rounds(self) -> int:
        return self.pick(3, 1)

    @property
    def seconds(self) -> float:
        return self.pick(1.0, 0.2)

    @property
    def widths(self) -> list[int]:
        return self.pick([1, 64, 1024, 4096], [1, 1024])

    @property
    def keys(self) -> int:
        return self.pick(250_000, 5_000)


@dataclass(frozen=True, slots=True)
class Section:
    """One benchmark, which runs in a process of its own."""

    measure: Callable[[Run], Lines]
    seconds: int
    """The usual duration on two cores, which sets the section's share of the time limit."""
    needs: Sequence[Check] = ()
    chart: Path | None = None
    """The page's chart, if the section writes a file of that name into its directory."""


def repeated(measure: Callable[[Run], Lines], ranged: str = "") -> Callable[[Run], Lines]:
    """Run a benchmark that has no rounds of its own once per round, and report the `medians`."""

    async def in_rounds(run: Run) -> Lines:
        tables = []
        for number in range(1, run.rounds + 1):
            with tempfile.TemporaryDirectory(dir=run.directory) as directory:
                tables.append("\n".join([line async for line in measure(replace(run, directory=directory))]))
            progress(f"round {number} of {run.rounds}:\n{tables[-1]}")
        yield medians(tables, ranged)

    return in_rounds


# --- Tools


def _recent_etcd(etcd: str) -> None:
    version = etcd_version(etcd)
    if [int(part) for part in version.split(".")[:2] if part.isdigit()] < [3, 5]:
        raise OperatorError(f"{etcd} has version {version or 'unknown'}, so select etcd 3.5 or newer with --etcd")


def _program(name: str, package: str) -> Check:
    def check(_: str) -> None:
        if shutil.which(name) is None:
            raise OperatorError(f"{name} is not installed (Debian has it in {package})")

    return check


def _disk_engine(_: str) -> None:
    if find_spec("rocksdict") is None:
        raise OperatorError("rocksdict is not installed (replog's extra `disk` has it)")


def _redis_tools(etcd: str) -> None:
    _program("redis-server", "redis-server")(etcd)
    _program("redis-benchmark", "redis-tools")(etcd)
    if find_spec("lmdb") is None:
        raise OperatorError("lmdb is not installed (replog's extra `dev` has it)")


def _nats(etcd: str) -> None:
    _program("nats-server", "nats-server")(etcd)
    if find_spec("nats") is None:
        raise OperatorError("nats-py is not installed (pip has it)")


def _builds(peer: Peer) -> Check:
    return lambda _: peer.command()


_COMPILER: Final = _program("cc", "gcc")
_BUILDS: Final = {peer: _builds(peer) for peer in PEERS}

# --- Sections


def _sustained(run: Run) -> Lines:
    return sustained(run.directory, keys=run.pick(100_000, 1_000), seconds=run.pick(60, 2), etcd=run.etcd)


def _slower_disks(run: Run) -> Lines:
    return slower_disks(
        run.directory, keys=run.pick(10_000, 1_000), seconds=5 * run.seconds, rounds=run.rounds, etcd=run.etcd
    )


async def _etcd(run: Run) -> Lines:
    yield beside_etcd.compare_with_etcd(
        run.etcd, rounds=run.rounds, seconds=run.pick(2, 1), say=progress, widths=run.widths, directory=run.directory
    )


async def _compare(run: Run, libraries: Sequence[Peer]) -> Comparison:
    found = await compare.compare(
        rounds=run.rounds,
        seconds=1,  # PySyncObj may finish nothing in less
        peers=None,
        say=progress,
        series=compare.comparable_series(run.widths),
        libraries=libraries,
        widths=run.widths,
        directory=run.directory,
    )
    if found.failures:
        raise OperatorError(f"{'; '.join(found.failures)}\n{compare.table(found)}")
    return found


async def _libraries(run: Run) -> Lines:
    found = await _compare(run, PEERS)
    chart = picture(found, compare.CHART_TITLE)
    await asyncio.to_thread(Path(run.directory, CHART.name).write_text, chart, encoding="utf-8")
    yield f"{compare.table(found)}\n\n{compare.BATCHED_NOTE}"


async def _delays(run: Run) -> Lines:
    delays.preload(run.directory)
    found = await _compare(run, [OPENRAFT])
    delays.check_applied(found)
    yield f"{compare.table(found)}\n\n{compare.BATCHED_NOTE}"


def _silent_leader(run: Run) -> Lines:
    return failover(run.directory, times=run.pick(40, 1), etcd=run.etcd, freezes=True)


_ENGINE_RANGES: Final = "(Ranges|Puts)/s,|Restart"


def _engines(run: Run) -> Lines:
    work = Workload(run.keys, 100, run.seconds, rounds=1, restarts=1, skipped=["catch-up"])
    return engines(Path(run.directory), work, storages=("memory", "disk"), etcd=run.etcd)


def _large_store(run: Run) -> Lines:
    work = Workload(10 * run.keys, 100, run.seconds, rounds=1, restarts=1, skipped=run.pick([], ["catch-up"]))
    return engines(Path(run.directory), work, storages=("memory", "disk"), etcd="")


def _connections(run: Run) -> Lines:
    return connections(run.directory, per_node=run.pick([*PER_NODE], [10]), seconds=10 * run.seconds, etcd=run.etcd)


async def _sql(run: Run) -> Lines:
    yield await sql.tables(Path(run.directory), seconds=2 * run.seconds, import_mib=run.pick(1024, 4))


async def _postgres(run: Run) -> Lines:
    seconds = beside_postgres.SECONDS * run.seconds
    yield await asyncio.to_thread(beside_postgres.table, Path(run.directory), seconds=seconds, rounds=run.rounds)


async def _redis(run: Run) -> Lines:
    requests = run.pick(100_000, 800)
    yield await asyncio.to_thread(beside_redis.table, Path(run.directory), requests=requests, rounds=run.rounds)


def _events(run: Run, sync_ms: float = 0) -> Lines:
    return events.rates(
        Path(run.directory), seconds=2 * run.seconds, rounds=run.rounds, nats_server="nats-server", sync_ms=sync_ms
    )


def _event_growth(run: Run) -> Lines:
    return events.growth(Path(run.directory), events.SIZES if not run.is_quick else [5_000])


def _watches(run: Run) -> Lines:
    return watches(run.directory, seconds=3 * run.seconds, rate=run.pick(5_000, 200))


def _object_pauses(run: Run) -> Lines:
    return object_pauses(run.directory, run.pick([*CASES], [(1_000, "pydantic")]), steady_seconds=run.pick(40.0, 0.2))


WAL_ROWS: Final = {
    "write 100 B": "Bare `os.write`",
    "append 100 B": "`append` with `NoSync`",
    "append_many 100 B": "`append_many` with `NoSync`, per entry",
    "read 100 B": "Sequential read, per entry",
    "write + data sync": "Bare write and data sync",
    "append grouped, lone": "`append` with group commit, one writer",
    "grouped, 16 threads": "The same from 16 threads",
    "grouped, 1024 awaited": "`append_async`, 1,024 in flight",
    "write + sync, 1 MiB blocks": "Bare writes of 1 MiB, each synced",
    "append_many 1 KiB, durable": "Batches of entries of 1 KiB, each synced",
    "open and verify": "Open and verify, entries of 1 KiB",
}
"""The published rows of `replog wal bench`, and their labels."""


async def _wal(run: Run) -> Lines:
    found = await asyncio.to_thread(wal_bench.measure, run.directory, run.rounds, run.pick(256, 4) * MIB)
    figures = {figure.row.name: figure for figure in found}
    yield header("Workload", "Result", "Relative to the bare call")
    for name, label in WAL_ROWS.items():
        figure = figures[name]
        unit = {"us": "µs", "/s": "entries/s"}.get(figure.row.unit, figure.row.unit)
        ratio = "" if figure.ratio is None else f"{figure.ratio:.2f}"
        yield row(label, f"{figure.value:,.{2 if figure.value < 100 else 0}f} {unit}", ratio)


SECTIONS: Final = {
    "sustained": Section(repeated(_sustained, "Requests/s|p99,"), 840, [_recent_etcd]),
    "slower-disks": Section(_slower_disks, 450, [_recent_etcd, _COMPILER], chart=LATENCY_CHART),
    "etcd": Section(_etcd, 120, [_recent_etcd, _program("h2load", "nghttp2-client")]),
    "libraries": Section(_libraries, 215, [*_BUILDS.values()], chart=CHART),
    "delays": Section(_delays, 135, [_BUILDS[OPENRAFT], _COMPILER]),
    "failover": Section(lambda run: failover(run.directory, times=run.pick(15, 1), etcd=run.etcd), 55, [_recent_etcd]),
    "silent-leader": Section(_silent_leader, 200, [_recent_etcd]),
    "engines": Section(repeated(_engines, _ENGINE_RANGES), 400, [_recent_etcd, _disk_engine]),
    "large-store": Section(repeated(_large_store, _ENGINE_RANGES), 1300, [_disk_engine]),
    "sql": Section(repeated(_sql), 720),
    "postgres": Section(_postgres, 220, [lambda _: postgres_cluster.programs(), _COMPILER]),
    "events": Section(_events, 90, [_nats]),
    "events-slower-disk": Section(lambda run: _events(run, sync_ms=2), 90, [_nats, _COMPILER]),
    "event-growth": Section(repeated(_event_growth), 540),
    "wal": Section(_wal, 25),
    "workloads": Section(lambda run: workloads(run.directory, rounds=run.rounds, seconds=0.7 * run.seconds), 85),
    "redis": Section(_redis, 240, [_redis_tools]),
    "interfaces": Section(
        lambda run: interfaces(
            run.directory, in_flight=run.pick(256, 4), seconds=run.seconds, rounds=run.rounds, etcd=run.etcd
        ),
        420,
        [_recent_etcd, _redis_tools],
    ),
    "watches": Section(repeated(_watches), 60),
    "connections": Section(repeated(_connections), 1200, [_recent_etcd]),
    "object-pauses": Section(repeated(_object_pauses), 2100),
    "watched-queries": Section(
        lambda run: watched_queries(
            run.directory, watches=run.pick(1_000, 10), seconds=run.seconds, rounds=run.pick(7, 1)
        ),
        120,
    ),
    "rollback": Section(lambda run: rollback(run.pick(LARGE_ITEMS, 1_000)), 90),
    "rollout": Section(repeated(lambda run: rollout(run.directory, state_bytes=run.pick(STATE_BYTES, 100_000))), 900),
    "schema-changes": Section(repeated(lambda run: schema_changes(run.pick(ORDERS, 200))), 360),
}


async def _main(name: str, directory: str, etcd: str, scale: str) -> None:
    async for line in SECTIONS[name].measure(Run(directory=directory, etcd=etcd, is_quick=scale == "quick")):
        print(line, flush=True)
        progress(line)


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_main(*sys.argv[1:]))
