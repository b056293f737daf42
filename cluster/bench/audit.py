"""What the comparison of states costs, and how its interval grows with the state.

The cost is the CPU time of one digest, as the lowest of three rounds.
"""

from __future__ import annotations

import asyncio
import sqlite3
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from functools import partial
from itertools import pairwise
from multiprocessing import get_context
from typing import Any, Final

import replog
from cluster.bench.rollback import Bank, Prices
from cluster.bench.tables import Lines, header, row, with_range
from replog.cluster_version import NEWEST_VERSION
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.objects.calls import encode
from replog.objects.evolution.versions import Announcement
from replog.objects.machine import ObjectMachine
from replog.replica.audit.digester import interval_between
from replog.server.local_files import free_ports
from replog.sqlite import Database, SQLiteStateMachine
from replog.sqlite.digest import BLOCK_ROWS, digest

_SIZES: Final = (1_000, 30_000, 1_000_000)
_ROUNDS: Final = 3
_WARM_UP_SECONDS: Final = 0.5
_SCHEMA: Final = "CREATE TABLE prices (name TEXT, price INTEGER)"


class _Table(SQLiteStateMachine):
    schema = _SCHEMA

    def execute(self, db: Database, entry: replog.Entry) -> bytes:
        db.execute("INSERT INTO prices VALUES (?, 1)", [entry.payload])
        return b""


def _put_price(node: replog.Node, prices: Prices) -> Awaitable[object]:
    return node.call(prices.put, "key")


_WORKLOADS: Final[dict[str, tuple[Callable[[], Any], Callable[[replog.Node, Any], Awaitable[object]]]]] = {
    "key-value store": (KeyValueStore, lambda node, _: node.propose(encode_put(b"key", b"value"))),
    "object, 10 items": (partial(Prices, 10), _put_price),
    "object, 30,000 items": (partial(Prices, 30_000), _put_price),
    "SQLite": (_Table, lambda node, _: node.propose(b"key")),
}


async def digest_costs(items_max: int) -> Lines:
    yield header("State", "Items", "Longest pause, ms", "Total, ms", "Whole state compared every")
    for name, measure in (
        ("object: `dict` of numbers", partial(digest_object, Prices)),
        ("object: `dict` of dataclasses", partial(digest_object, Bank)),
        ("SQLite", _digest_table),
    ):
        for size in sorted({min(each, items_max) for each in _SIZES}):
            pause, total, share = min(measure(size) for _ in range(_ROUNDS))
            interval = interval_between(total) / share
            yield f"| {name} | {size:,} | {1000 * pause:,.1f} | {1000 * total:,.1f} | {interval:,.1f} s |"


async def digest_overhead(where: str, *, seconds: float, pairs: int) -> Lines:
    yield header("Throughput relative to no digests", "1 caller", "256 callers")
    loop = asyncio.get_running_loop()
    with ProcessPoolExecutor(2, mp_context=get_context("spawn")) as pool:

        async def ratio(name: str, callers: int) -> float:
            """Both nodes run concurrently, so that the machine's speed is the same for them."""
            rate = partial(_run_rate, name, where, callers, seconds)
            runs = zip(free_ports(2), (True, False), strict=True)
            audited, plain = await asyncio.gather(*(loop.run_in_executor(pool, rate, *each) for each in runs))
            return audited / plain

        for name in _WORKLOADS:
            ratios = [[await ratio(name, callers) for _ in range(pairs)] for callers in (1, 256)]
            yield row(name, *(with_range(each, ".2f") for each in ratios))


def digest_object(make: Callable[[int], replog.Replicated], size: int) -> tuple[float, float, float]:
    """The seconds of the longest step and of all, and the share of the state that they cover."""
    machine = ObjectMachine(instance := make(0))
    vars(instance).update(vars(make(size)))
    machine.set_cluster_version(NEWEST_VERSION)
    machine.announce(encode(Announcement(["n1"], {"n1": machine.commands}, {"n1": machine.code.schema})))
    times = [time.thread_time()]
    times += (time.thread_time() for _ in machine._replog_digest(0))  # noqa: SLF001 - as a node does
    times.append(time.thread_time())
    return max(after - before for before, after in pairwise(times)), times[-1] - times[0], 1


def _digest_table(size: int) -> tuple[float, float, float]:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute(_SCHEMA)
        connection.executemany("INSERT INTO prices VALUES (?, ?)", ((f"key{each}", each) for each in range(size)))
        found = digest(connection, 1, time.thread_time, NEWEST_VERSION)
    rows = BLOCK_ROWS * sum(name.startswith("table ") for name in found.parts)
    return found.thread_seconds, found.thread_seconds, min(1, rows / size)


def _run_rate(workload: str, where: str, callers: int, seconds: float, port: int, is_audited: bool) -> float:
    return asyncio.run(_rate(workload, where, callers, seconds, port, is_audited=is_audited))


async def _rate(workload: str, where: str, callers: int, seconds: float, port: int, *, is_audited: bool) -> float:
    """Commands per second of CPU time, on a single node, where no network hides the cost."""
    make, call = _WORKLOADS[workload]
    settings: dict[str, Any] = {} if is_audited else {"state_digest_entries": 0}
    count, machine = 0, make()
    with tempfile.TemporaryDirectory(dir=where) as directory:
        address = f"127.0.0.1:{port}"
        cluster = replog.ClusterConfig(initial_members={"n1": address}, **settings)
        config = replog.NodeConfig(node_id="n1", data_dir=directory, bind_address=address)
        async with replog.Node(cluster, config, machine) as node:

            async def caller(ends: float) -> None:
                nonlocal count
                while time.monotonic() < ends:
                    await call(node, machine)
                    count += 1

            await call(node, machine)
            await caller(time.monotonic() + _WARM_UP_SECONDS)  # uses up the share that was saved
            count, began = 0, time.process_time()
            await asyncio.gather(*(caller(time.monotonic() + seconds) for _ in range(callers)))
            return count / (time.process_time() - began)
