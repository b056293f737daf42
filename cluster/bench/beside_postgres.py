"""The SQL service beside replicated PostgreSQL, from processes with blocking drivers."""

from __future__ import annotations

import multiprocessing
import random
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from importlib import import_module
from itertools import product
from multiprocessing.pool import Pool
from pathlib import Path
from statistics import median
from typing import Any, Final

from cluster.bench import postgres_cluster, slow_syncs
from cluster.bench.tables import alternating, header, progress, row, with_range
from replog.errors import OperatorError
from replog.server.local import LocalCluster
from replog.sqlite import dbapi

SECONDS: Final = 2.0
_PRODUCTS: Final = 10_000
_PROCESSES: Final = (1, 8)
_WARM_UP_SECONDS: Final = 0.4
_SCHEMA: Final = (
    "CREATE TABLE products (id INTEGER PRIMARY KEY, stock INTEGER)",
    "CREATE TABLE sales (product INTEGER, channel TEXT)",
    "INSERT INTO products VALUES " + ", ".join(f"({number}, 0)" for number in range(_PRODUCTS)),  # noqa: S608
)
_LOOK_UP: Final = "SELECT stock FROM products WHERE id = ?"
_RECORD: Final = "INSERT INTO sales VALUES (?, 'web shop')"
_WORKLOADS: Final = {
    "Point reads": (_LOOK_UP,),
    "Inserts": (_RECORD,),
    "Transactions": ("BEGIN", "UPDATE products SET stock = stock - 1 WHERE id = ?", _LOOK_UP, _RECORD, "COMMIT"),
}


def _connect(target: str) -> Any:
    if target.startswith("postgresql:"):
        return import_module("psycopg").connect(target, autocommit=True)
    return dbapi.connect(target, isolation_level=None, tls="")


def _work(target: str, workload: str, ends_at: float) -> list[float]:
    """Repeat a workload, and return the time at which each run ended."""
    marker = "%s" if target.startswith("postgresql:") else "?"
    statements = [(sql.replace("?", marker), sql.count("?"), sql == _LOOK_UP) for sql in _WORKLOADS[workload]]
    ended: list[float] = []
    with closing(_connect(target)) as db:
        while time.monotonic() < ends_at:
            key = random.randrange(_PRODUCTS)
            for sql, count, is_read in statements:
                cursor = db.execute(sql, [key] * count)
                if is_read and cursor.fetchone() is None:
                    raise OperatorError(f"{target} has lost the product {key}")
            ended.append(time.monotonic())
    return ended


def _measure(pool: Pool, targets: list[str], sync_ms: int, seconds: float, rounds: int) -> Iterator[str]:
    sales = dict.fromkeys(targets, 0)
    for target in targets:
        with closing(_connect(target)) as db:
            for sql in _SCHEMA:
                db.execute(sql)
    for workload, processes in product(_WORKLOADS, _PROCESSES):
        rates = defaultdict(list)
        for target in alternating(targets, rounds):
            ends_at = (begins_at := time.monotonic() + _WARM_UP_SECONDS) + seconds
            runs = pool.starmap(_work, [(target, workload, ends_at)] * processes, chunksize=1)
            rates[target].append(sum(begins_at <= at < ends_at for run in runs for at in run) / seconds)
            sales[target] += sum(map(len, runs)) * (_RECORD in _WORKLOADS[workload])
        ours, theirs = (rates[target] for target in targets)
        ratio = f"{median(ours) / median(theirs):.2f}" if median(theirs) else ""
        progress(line := row(f"{sync_ms} ms", workload, str(processes), with_range(ours), with_range(theirs), ratio))
        yield line
    for target, count in sales.items():
        with closing(_connect(target)) as db:
            if (stored := db.execute("SELECT count(*) FROM sales").fetchone()[0]) != count:
                raise OperatorError(f"{target} acknowledged {count} inserts, but has {stored} rows")


def table(directory: Path, *, seconds: float, rounds: int) -> str:
    """The text names its machine and versions, so that it can be published by itself."""
    lines = [
        header(
            "Added to each sync",
            "Workload",
            "Processes",
            "replog, per second",
            "PostgreSQL, per second",
            "Ratio",
            labels=2,
        )
    ]
    directory.chmod(0o755)
    with multiprocessing.get_context("spawn").Pool(max(_PROCESSES), import_module, ["psycopg"]) as pool:
        for sync_ms in (0, 2):
            prefix = slow_syncs.command_prefix(directory, sync_ms)
            with (
                LocalCluster.create(str(directory / f"replog{sync_ms}"), process={"app": "sql"}) as cluster,
                postgres_cluster.running(directory / f"postgres{sync_ms}", prefix) as url,
            ):
                cluster.command_prefixes = dict.fromkeys(cluster.nodes, prefix)
                cluster.start_all()
                lines += _measure(pool, [",".join(cluster.addresses), url], sync_ms, seconds, rounds)
    return "\n".join([*lines, "", f"The server is PostgreSQL {postgres_cluster.version()}."])
