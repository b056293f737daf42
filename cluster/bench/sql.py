"""The SQL service on three local nodes, beside a local `sqlite3`.

Run `python -m cluster.bench.sql`. The default import needs about 15 GiB of free space.
"""

from __future__ import annotations

import argparse
import asyncio
import sqlite3
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.bench.processes import cpu_seconds, rss_bytes
from replog.server.local import LocalCluster
from replog.sqlite import dbapi
from replog.sqlite.transfer import import_file

_TABLE: Final = "CREATE TABLE t (id INTEGER PRIMARY KEY, value BLOB)"
_INSERT: Final = "INSERT INTO t (value) VALUES (?)"
_POINT_READ: Final = "SELECT value FROM t WHERE id = ?"
_BACKFILLED: Final = """
    CREATE TABLE events (id INTEGER PRIMARY KEY, at, day);
    WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < {})
    INSERT INTO events SELECT id, '2020-01-01 10:00:00', NULL FROM n;
"""
_BACKFILL: Final = "BEGIN; UPDATE events SET day = date(at); COMMIT"
_READ_PAUSE_SECONDS: Final = 0.002
_VALUE: Final = bytes(100)
_IN_FLIGHT: Final = (1, 64)


@asynccontextmanager
async def _serving_cluster(directory: Path, app: str) -> AsyncIterator[LocalCluster]:
    with LocalCluster.create(str(directory), process={"app": app}) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        await cluster.wait_leader()
        await cluster.disconnect()
        yield cluster


class _Meter:
    def __init__(self, cluster: LocalCluster | None = None) -> None:
        self.pids = [cluster.process(name).pid for name in cluster.nodes] if cluster else []
        self._began = self._clocks()

    def _clocks(self) -> tuple[float, float, float]:
        return time.monotonic(), time.process_time(), sum(map(cpu_seconds, self.pids))

    def row(self, name: str, count: int) -> str:
        wall, client, nodes = ((now - then) / count for now, then in zip(self._clocks(), self._began, strict=True))
        return f"| {name} | {1 / wall:,.0f} | {client * 1e6:,.0f} | {nodes * 1e6:,.0f} |"


def _in_threads(calls: Sequence[Callable[[], object]], seconds: float) -> int:
    end = time.monotonic() + seconds

    def repeat(call: Callable[[], object]) -> int:
        count = 0
        while not count or time.monotonic() < end:
            call()
            count += 1
        return count

    with ThreadPoolExecutor(len(calls)) as pool:
        return sum(pool.map(repeat, calls))


def _local(directory: Path, seconds: float) -> str:
    with closing(sqlite3.connect(directory / "local.db", isolation_level=None, check_same_thread=False)) as db:
        db.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {_TABLE}")
        return _Meter().row("Local `sqlite3` inserts", _in_threads([partial(db.execute, _INSERT, [_VALUE])], seconds))


def _inserts(cluster: LocalCluster, seconds: float) -> Iterator[str]:
    connect = partial(dbapi.connect, cluster.addresses, tls="")
    connect().executescript(_TABLE)
    for threads in _IN_FLIGHT:
        calls = [partial(connect(isolation_level=None).execute, _INSERT, [_VALUE]) for _ in range(threads)]
        yield _Meter(cluster).row(f"SQL inserts from threads, {threads} in flight", _in_threads(calls, seconds))
    with closing(connect()) as db:

        def transaction(size: int) -> None:
            with db:
                for _ in range(size):
                    db.execute(_INSERT, [_VALUE])

        for size in (1, 100, 1000, 10_000):
            name = f"SQL inserts in transactions of {size:,}"
            yield _Meter(cluster).row(name, size * _in_threads([partial(transaction, size)], seconds))


def _read_transactions(cluster: LocalCluster, seconds: float) -> Iterator[str]:
    connect = partial(dbapi.connect, cluster.addresses, tls="")
    autocommit, db = connect(isolation_level=None), connect()

    def read_twice() -> None:
        with db:
            for row in (1, 2):
                db.execute(_POINT_READ, [row]).fetchall()

    yield _Meter(cluster).row("SQL point reads", _in_threads([partial(autocommit.execute, _POINT_READ, [1])], seconds))
    yield _Meter(cluster).row("SQL transactions of two reads", _in_threads([read_twice], seconds))


def _reads_during_backfill(name: str, connect: Callable[[], Any], rows: int) -> str:
    """One connection updates all rows in a transaction, while another reads one of them."""
    with closing(connect()) as writer, closing(connect()) as reader, ThreadPoolExecutor(1) as thread:
        writer.executescript(_BACKFILLED.format(rows))
        began, waits = time.monotonic(), list[float]()
        backfill = thread.submit(writer.executescript, _BACKFILL)
        while not (waits and backfill.done()):
            asked = time.monotonic()
            reader.execute("SELECT day FROM events WHERE id = 1").fetchall()
            waits.append(time.monotonic() - asked)
            time.sleep(_READ_PAUSE_SECONDS)
        backfill.result()
    waits.sort()
    cells = " | ".join(f"{1000 * waits[int(share * (len(waits) - 1))]:,.1f}" for share in (0.5, 0.99, 1))
    return f"| {name} | {time.monotonic() - began:,.1f} | {len(waits):,} | {cells} |"


def _backfills(directory: Path, cluster: LocalCluster, rows: int) -> Iterator[str]:
    yield ""
    yield f"| Point reads during a backfill of {rows:,} rows | Backfill, s | Reads | p50, ms | p99, ms | Longest, ms |"
    yield "|---|--:|--:|--:|--:|--:|"
    local = partial(sqlite3.connect, directory / "local.db", isolation_level=None, check_same_thread=False)
    yield _reads_during_backfill("Local `sqlite3`", local, rows)
    yield _reads_during_backfill(
        "SQL service", partial(dbapi.connect, cluster.addresses, tls="", isolation_level=None, timeout=600), rows
    )


async def _import(cluster: LocalCluster, path: Path, mib: int) -> str:
    with closing(sqlite3.connect(path)) as source, source:
        source.execute("CREATE TABLE imported (id INTEGER PRIMARY KEY, value BLOB)")
        source.executemany("INSERT INTO imported VALUES (?, randomblob(1000))", zip(range(mib * 1024)))
    began, before = time.monotonic(), {pid: rss_bytes(pid) for pid in _Meter(cluster).pids}
    with closing(dbapi.connect(cluster.addresses, tls="")) as db:
        assert import_file(db, path) == mib * 1024
    seconds = time.monotonic() - began
    for name in cluster.nodes:
        async with cluster.client_of(name) as client:
            await client.read_barrier(timeout=600)
    added = max(rss_bytes(pid, "VmHWM") - rss for pid, rss in before.items())
    return f"| {mib:,} MiB | {seconds:,.0f} s | {added >> 20} MiB |"


async def tables(directory: Path, seconds: float = 3, import_mib: int = 1024) -> str:
    """Run the benchmark in an empty directory, and return its Markdown tables. 0 skips a part."""
    lines = []
    if seconds:
        lines += ["| Workload | Per second | Client CPU each, µs | CPU of all nodes each, µs |", "|---|--:|--:|--:|"]
        lines.append(_local(directory, seconds))
        async with _serving_cluster(directory / "sql", "sql") as cluster:
            await asyncio.to_thread(lines.extend, _inserts(cluster, seconds))
            await asyncio.to_thread(lines.extend, _read_transactions(cluster, seconds))
            await asyncio.to_thread(lines.extend, _backfills(directory, cluster, int(seconds * 200_000)))
    if import_mib:
        lines += ["", "| Import | Time | Peak memory added to a node |", "|---|--:|--:|"]
        async with _serving_cluster(directory / "import", "sql") as cluster:
            lines.append(await _import(cluster, directory / "source.db", import_mib))
    return "\n".join(lines).strip()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3, help="of each rate; 0 skips them")
    parser.add_argument("--import-mib", type=int, default=1024, help="0 skips the import")
    parser.add_argument("--dir", help="for the data; default: the temporary directory")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=arguments.dir) as temporary:
        print(asyncio.run(tables(Path(temporary), arguments.seconds, arguments.import_mib)))
