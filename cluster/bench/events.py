"""The event log on three local nodes, beside NATS JetStream with three replicas.

Run `python -m cluster.bench.events`. `--nats-server PATH` adds JetStream, which needs `nats-py`.
Both sync before every acknowledgement, and each is used through its Python client, without TLS.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from cluster.bench import slow_syncs
from cluster.bench.processes import cpu_seconds, rss_bytes
from cluster.bench.tables import Lines, alternating, header, row, with_range
from replog.events import EventLog, NewRecord
from replog.net.scheduling import loop_factory
from replog.server.local import LocalCluster
from replog.server.local_files import free_ports

SIZES: Final = (1_000_000, 10_000_000)
_DATA: Final = bytes(100)
_IN_FLIGHT: Final = (1, 64, 1024)
_STREAMS: Final = 100_000


class _System(NamedTuple):
    append: Callable[[], Awaitable[object]]
    replay: Callable[[int], Awaitable[None]]
    """Reads this many records from the beginning."""
    pids: Sequence[int]


@asynccontextmanager
async def _local_log(
    directory: Path, count: int = 3, prefix: tuple[str, ...] = ()
) -> AsyncIterator[tuple[LocalCluster, EventLog]]:
    with LocalCluster.create(str(directory), count, process={"app": "events"}) as cluster:
        cluster.command_prefixes = dict.fromkeys(cluster.nodes, prefix)
        cluster.start_all()
        await cluster.wait_serving()
        await cluster.wait_leader()
        await cluster.disconnect()
        async with cluster.client() as client:
            client.timeout = 120
            yield cluster, EventLog(client)


@asynccontextmanager
async def _replog(directory: Path, prefix: tuple[str, ...]) -> AsyncIterator[_System]:
    async with _local_log(directory / "replog", prefix=prefix) as (cluster, log):

        async def replay(count: int) -> None:
            async for record in log.read(limit=count):
                assert record.data == _DATA

        yield _System(lambda: log.append("bench", _DATA), replay, [cluster.process(name).pid for name in cluster.nodes])


@asynccontextmanager
async def _jetstream(directory: Path, prefix: tuple[str, ...], program: str) -> AsyncIterator[_System]:
    import nats
    from nats.js.api import AckPolicy, ConsumerConfig

    ports, pids = free_ports(6), []
    routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in ports[3:])
    async with AsyncExitStack() as stack:
        for number in range(3):
            (config := directory / f"nats{number}.conf").write_text(
                f'server_name: n{number}\nlisten: "127.0.0.1:{ports[number]}"\n'
                f'jetstream {{ store_dir: "{directory}/nats{number}", sync_interval: always }}\n'
                f'cluster {{ name: bench, listen: "127.0.0.1:{ports[3 + number]}", routes: [{routes}] }}\n'
            )
            process = await asyncio.create_subprocess_exec(
                *prefix, program, "-c", str(config), stderr=subprocess.DEVNULL
            )
            pids.append(process.pid)
            stack.push_async_callback(process.wait)
            stack.callback(process.kill)
        await asyncio.sleep(1)
        first = await nats.connect(f"nats://127.0.0.1:{ports[0]}")
        stack.push_async_callback(first.close)
        leader = None
        async with asyncio.timeout(120):
            while not leader:  # the servers first elect a leader of their own
                await asyncio.sleep(0.5)
                with suppress(nats.errors.Error, TimeoutError):
                    info = await first.jetstream().add_stream(name="bench", subjects=["bench"], num_replicas=3)
                    leader = info.cluster and info.cluster.leader
        client = await nats.connect(f"nats://127.0.0.1:{ports[int(leader[1:])]}")  # as replog's client does
        stack.push_async_callback(client.close)
        stream = client.jetstream(timeout=120)

        async def replay(count: int) -> None:
            settings = ConsumerConfig(ack_policy=AckPolicy.NONE, num_replicas=1, mem_storage=True)
            consumer = await stream.pull_subscribe("bench", config=settings)
            while count:
                count -= len(await consumer.fetch(min(count, 2000), timeout=60))

        yield _System(lambda: stream.publish("bench", _DATA), replay, pids)


async def _count_appends(append: Callable[[], Awaitable[object]], tasks: int, seconds: float) -> tuple[int, float]:
    """Return the number of appends, and their rate."""

    async def repeat() -> int:
        count = 0
        while not count or time.monotonic() < began + seconds:
            await append()
            count += 1
        return count

    began = time.monotonic()
    count = sum(await asyncio.gather(*(repeat() for _ in range(tasks))))
    return count, count / (time.monotonic() - began)


async def _rates(system: _System, seconds: float) -> list[float]:
    found, (total, _) = [], await _count_appends(system.append, 1, seconds / 4)
    for tasks in _IN_FLIGHT:
        count, rate = await _count_appends(system.append, tasks, seconds)
        found.append(rate)
        total += count
    began = time.monotonic()
    await system.replay(total)
    return [*found, total / (time.monotonic() - began)]


async def growth(directory: Path, sizes: Sequence[int], *, has_ids: bool = False) -> Lines:
    """One node, filled round-robin. A start after a kill also replays the unflushed records."""
    yield header("Records", "Peak memory", "Start after a clean stop", "Start after a kill", labels=0)
    async with _local_log(directory / "growth", 1) as (cluster, log):
        (name,), count = cluster.nodes, 0
        for size in sizes:
            for first in range(count, size, 5000):
                await log.append_batch(
                    NewRecord(f"stream-{each % _STREAMS}", _DATA, str(each) if has_ids else None)
                    for each in range(first, first + 5000)
                )
            count, peak_bytes = size, rss_bytes(cluster.process(name).pid, "VmHWM")
            restarts = []
            for end in (cluster.kill, cluster.stop, cluster.stop, cluster.stop):
                end(name)
                cluster.start(name)
                await cluster.wait_serving()
                restarts.append(cpu_seconds(cluster.process(name).pid))
                await cluster.disconnect()
            assert len([each async for each in log.read("stream-7")]) == await log.version("stream-7")
            yield row(f"{size:,}", f"{peak_bytes >> 20} MiB", f"{median(restarts[1:]):.2f} s", f"{restarts[0]:.2f} s")


async def rates(directory: Path, *, seconds: float, rounds: int, nats_server: str, sync_ms: float = 0) -> Lines:
    """The table of appends and replay. It has JetStream's figures if `nats_server` is given."""
    systems = {"replog": _replog}
    if nats_server:
        systems["JetStream"] = partial(_jetstream, program=nats_server)
    found: dict[str, list[list[float]]] = {name: [] for name in systems}
    for name in alternating(list(systems), rounds):
        with tempfile.TemporaryDirectory(dir=directory) as where:
            async with systems[name](Path(where), slow_syncs.command_prefix(directory, sync_ms)) as system:
                found[name].append(await _rates(system, seconds))
                slow_syncs.check_applied(name, system.pids, sync_ms, 1 / found[name][-1][0])
    yield header("Workload", *(f"{name}, records/s" for name in found), *(["Ratio"] if nats_server else []))
    for number, workload in enumerate([*(f"Appends, {tasks:,} in flight" for tasks in _IN_FLIGHT), "Replay"]):
        figures = [[each[number] for each in runs] for runs in found.values()]
        ratios = [f"{median(figures[0]) / median(theirs):.2f}" for theirs in figures[1:]]
        yield row(workload, *map(with_range, figures), *ratios)


async def _main(directory: Path, arguments: argparse.Namespace) -> None:
    if arguments.seconds:
        async for line in rates(
            directory,
            seconds=arguments.seconds,
            rounds=arguments.rounds,
            nats_server=arguments.nats_server,
            sync_ms=arguments.sync_ms,
        ):
            print(line, flush=True)
    if arguments.sizes:
        print()
        async for line in growth(directory, arguments.sizes, has_ids=arguments.ids):
            print(line, flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3, help="of each rate; 0 skips them")
    parser.add_argument("--rounds", type=int, default=1, help="of the rates, in which the systems alternate")
    parser.add_argument("--nats-server", default="", help="the path of the program, version 2.10 or later")
    parser.add_argument("--sync-ms", type=float, default=0, help="added to every sync during the rates")
    parser.add_argument("--sizes", type=int, nargs="*", default=SIZES, help="none skips them")
    parser.add_argument("--ids", action="store_true", help="give each record of those sizes an id")
    parser.add_argument("--dir", help="for the data; default: the temporary directory")
    arguments = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(dir=arguments.dir) as temporary,
        asyncio.Runner(loop_factory=loop_factory()) as runner,
    ):
        runner.run(_main(Path(temporary), arguments))
