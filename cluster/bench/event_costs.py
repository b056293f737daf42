"""What a record of the event log costs a node when there is ten times as much around it.

Run `python -m cluster.bench.event_costs`. Each figure is from a new node, and is its CPU time.
A job is taken and committed by a shared consumer. The time includes the requests that waiting
subscribers and workers renew, which weigh more the slower the records arrive.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from cluster.bench.events import local_log
from cluster.bench.processes import cpu_seconds
from cluster.bench.tables import Lines, alternating, header, row, with_range
from replog.events import Consumer, EventLog, Record
from replog.net.scheduling import loop_factory
from replog.server.local import LocalCluster

RECORDS: Final = 500
_DATA: Final = bytes(100)
_BATCH: Final = 5000
_GROUP: Final = 50
_Work = Callable[[], Awaitable[None]]


class _Case(NamedTuple):
    label: str
    size: int
    prepare: Callable[[EventLog, int, int], AbstractAsyncContextManager[_Work]]
    """Sets up surroundings of a size, and gives the function that handles a number of records."""


@asynccontextmanager
async def _in_background(work: Iterable[Coroutine[Any, Any, object]]) -> AsyncIterator[None]:
    tasks = [asyncio.create_task(each) for each in work]
    try:
        await asyncio.sleep(1)
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def _append(log: EventLog, prefix: str, count: int) -> None:
    for first in range(0, count, _BATCH):
        await log.append_batch((f"{prefix}{each}", _DATA) for each in range(first, min(first + _BATCH, count)))


async def _fill(log: EventLog, stream: str, count: int) -> None:
    for first in range(0, count, _BATCH):
        await log.append_batch([(stream, _DATA)] * min(_BATCH, count - first))


def _worker(log: EventLog) -> Consumer:
    return log.consumer("jobs", prefix="job-", shared=True)


async def _commit(consumer: Consumer, count: int) -> None:
    for _ in range(count):
        await consumer.commit(await anext(consumer))


@asynccontextmanager
async def _idle_workers(log: EventLog, size: int, count: int) -> AsyncIterator[_Work]:
    done = asyncio.Queue[Record]()

    async def work() -> None:
        async with _worker(log) as consumer:
            async for record in consumer:
                await consumer.commit(record)
                done.put_nowait(record)

    async def one_at_a_time() -> None:
        for number in range(count):
            await log.append(f"job-{number}", _DATA)
            await done.get()

    async with _in_background(work() for _ in range(size)):
        yield one_at_a_time


@asynccontextmanager
async def _backlog(log: EventLog, size: int, count: int) -> AsyncIterator[_Work]:
    """Half of the backlog is queued behind a record in backoff, and half is not read yet."""
    async with _worker(log) as consumer:
        await _fill(log, "job-stuck", size)
        await consumer.retry(await anext(consumer), delay=3600)
        await _append(log, "job-", count + size)
        await _commit(consumer, 1)
        yield lambda: _commit(consumer, count)


@asynccontextmanager
async def _failed_records(log: EventLog, size: int, count: int) -> AsyncIterator[_Work]:
    await _append(log, "job-", size + count)
    async with _worker(log) as consumer, asyncio.TaskGroup() as retries:
        for _ in range(size):
            last = retries.create_task(consumer.retry(await anext(consumer), delay=3600))
        await last
        yield lambda: _commit(consumer, count)


@asynccontextmanager
async def _subscribers(log: EventLog, size: int, count: int) -> AsyncIterator[_Work]:
    async def wait(number: int) -> None:
        await anext(log.subscribe(prefix=f"tenant-{number}/"))

    async def append() -> None:
        for _ in range(count):
            await log.append("clicks", _DATA)

    async with _in_background(map(wait, range(size))):
        yield append


@asynccontextmanager
async def _prefix_read(log: EventLog, size: int, count: int) -> AsyncIterator[_Work]:
    """The wanted records come in groups of 50."""
    for group in range(groups := -(-count // _GROUP)):
        await _append(log, f"order-{group}-", min(_GROUP, count - group * _GROUP))
        await _fill(log, "clicks", size // groups)
    for _ in range(20):  # a full buffer moves the records to the files, at either size
        await log.append("clicks", bytes(1 << 20))
    await asyncio.sleep(2)

    async def read() -> None:
        assert len([each async for each in log.read(prefix="order-")]) == count

    yield read


_CASES: Final = (
    _Case("A job, with 4 and 40 idle workers", 4, _idle_workers),
    _Case("A job, with a backlog of 10,000 and 100,000", 5000, _backlog),
    _Case("A job, with 500 and 5,000 records in backoff", 500, _failed_records),
    _Case("An append, with 20 and 200 subscribers of other prefixes", 20, _subscribers),
    _Case("A prefix read, among 50,000 and 500,000 other records", 50_000, _prefix_read),
)


async def _applied_index(cluster: LocalCluster) -> int:
    (status,) = (await cluster.statuses()).values()
    assert status is not None
    return int(status["applied_index"])


async def _measure(directory: Path, case: _Case, size: int, count: int) -> tuple[float, float]:
    """Return the node's CPU time in microseconds, and its log entries, for each record."""
    with tempfile.TemporaryDirectory(dir=directory) as where:
        async with local_log(Path(where), 1) as (cluster, log), case.prepare(log, size, count) as work:
            (name,) = cluster.nodes
            index, pid = await _applied_index(cluster), cluster.process(name).pid
            began = cpu_seconds(pid)
            await work()
            await asyncio.sleep(0.02)  # Linux adds a running thread's time only when it sleeps, or at a tick
            seconds = cpu_seconds(pid) - began
            return seconds * 1e6 / count, (await _applied_index(cluster) - index) / count


async def costs(directory: Path, *, rounds: int, count: int = RECORDS) -> Lines:
    """The table. A `count` below the default also shrinks the surroundings."""
    yield header("Cost of one record", "First, µs", "Second, µs", "Ratio", "Log entries, second")
    for case in _CASES:
        size = max(1, case.size * count // RECORDS)
        found: dict[int, list[tuple[float, float]]] = {size: [], 10 * size: []}
        for each in alternating(list(found), rounds):
            found[each].append(await _measure(directory, case, each, count))
        first, second = ([cost for cost, _ in runs] for runs in found.values())
        entries = max(entries for _, entries in found[10 * size])
        yield row(
            case.label, with_range(first), with_range(second), f"{median(second) / median(first):.2f}", f"{entries:.2f}"
        )


async def _main(directory: Path, rounds: int) -> None:
    async for line in costs(directory, rounds=rounds):
        print(line, flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="in which the two sizes alternate")
    with tempfile.TemporaryDirectory() as temporary, asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_main(Path(temporary), parser.parse_args().rounds))
