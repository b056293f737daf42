"""The latency of SQL point reads beside long reports, on three local nodes.

Run `python -m cluster.bench.sql_reports`. One connection reads a row by its primary key, with a
pause between reads, while the others each run a join that does not end. The reports start together
with the small reads, so those figures include the start of their processes.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from cluster.bench.sql import serving_cluster
from replog.sqlite import dbapi

_SCHEMA: Final = """
    CREATE TABLE pages (id INTEGER PRIMARY KEY, body);
    INSERT INTO pages VALUES (1, zeroblob(100)), (2, zeroblob(40000));
    CREATE TABLE orders (amount);
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 60000) INSERT INTO orders SELECT i FROM n;
"""
_REPORT: Final = "SELECT total(a.amount) FROM orders a, orders b, orders c"
_ROWS: Final = {"100 bytes": 1, "40 kB": 2}
_PAUSE_SECONDS: Final = 0.005
_Connect = Callable[[], dbapi.Connection]


@contextmanager
def _running_reports(connect: _Connect, count: int) -> Iterator[None]:
    with ThreadPoolExecutor(count or 1) as threads, ExitStack() as stack:
        reports = []
        for _ in range(count):
            db = stack.enter_context(closing(connect()))
            stack.callback(db.interrupt)
            reports.append(threads.submit(db.execute, _REPORT))
        yield
        assert not any(each.done() for each in reports), "a report has ended early"


def _latencies(db: dbapi.Connection, row: int, seconds: float) -> list[float]:
    found: list[float] = []
    ends = time.monotonic() + seconds
    while (began := time.monotonic()) < ends or not found:
        db.execute("SELECT body FROM pages WHERE id = ?", [row]).fetchall()
        found.append(time.monotonic() - began)
        time.sleep(_PAUSE_SECONDS)
    return sorted(found)


def _lines(connect: _Connect, seconds: float) -> Iterator[str]:
    yield "| Reports | Row | Reads | p50, ms | p99, ms | Longest, ms |"
    yield "|--:|---|--:|--:|--:|--:|"
    with closing(connect()) as db:
        db.executescript(_SCHEMA)
        for count in (0, 8):
            with _running_reports(connect, count):
                for name, row in _ROWS.items():
                    found = _latencies(db, row, seconds)
                    cells = (f"{1000 * found[round(share * (len(found) - 1))]:,.1f}" for share in (0.5, 0.99, 1))
                    yield f"| {count} | {name} | {len(found):,} | {' | '.join(cells)} |"


async def table(directory: Path, seconds: float) -> str:
    """Run the benchmark in an empty directory, and return its Markdown table."""
    async with serving_cluster(directory / "reports", "sql") as cluster:
        connect = partial(dbapi.connect, cluster.addresses, tls="", isolation_level=None)
        return await asyncio.to_thread("\n".join, _lines(connect, seconds))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=15, help="of each row of the table")
    with tempfile.TemporaryDirectory() as temporary:
        print(asyncio.run(table(Path(temporary), parser.parse_args().seconds)))
