"""What an event log's follower receives after an absence or corruption, and how full a disk gets.

    python -m cluster.bench.catch_up DIRECTORY [STATE_MIB...]
    python -m cluster.bench.catch_up DIRECTORY fill

A follower is stopped while the log grows by a fifth, and all bytes from its peers are counted. It
catches up from the Raft log or, without trailing entries, from a snapshot and files. Finally a
scrub repairs one corrupt record.

The second form fills the filesystem of `DIRECTORY`, so give it an empty one of the size to test.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.request import urlopen

from cluster.bench.processes import bytes_on_disk
from cluster.bench.tables import Lines, header, row
from replog import DiskFull
from replog.client.admin import AdminClient
from replog.config import MIB
from replog.events import EventLog
from replog.server.local import LocalCluster

_RECORD_BYTES: Final = 1000
_STREAMS: Final = 1000
_MISSED_SHARE: Final = 5
_EVENTS: Final = {"app": "events"}
_WITHOUT_LOG: Final = {"trailing_entries": 0, "segment_bytes_max": MIB, "snapshots_retained": 1}
_REFUSALS: Final = 5
"""A node may refuse a write while it frees its log."""


async def _append(log: EventLog, size_bytes: int) -> None:
    for _ in range(max(1, size_bytes // (_STREAMS * _RECORD_BYTES))):
        await log.append_batch([(f"order-{number}", os.urandom(_RECORD_BYTES)) for number in range(_STREAMS)])


async def _metric(cluster: LocalCluster, node: str, name: str) -> float:
    def read() -> str:
        with urlopen(f"http://{cluster.node(node).address}/metrics", timeout=120) as response:
            return str(response.read().decode())

    lines = (await asyncio.to_thread(read)).splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.replace("{", " ").startswith(f"replog_{name} "))


async def _received_after_absence(cluster: LocalCluster, log: EventLog, size_bytes: int) -> tuple[str, float, float]:
    """The follower, and the MiB that it has missed and received."""
    leader = await cluster.wait_leader()
    follower = next(name for name in cluster.nodes if name != leader)

    async def catch_up() -> None:
        last = (await log.info()).last_position
        while await _metric(cluster, follower, "events_last_position") < last:  # noqa: ASYNC110
            await asyncio.sleep(0.5)

    await catch_up()
    cluster.stop(follower)
    before = (await log.info()).size_bytes
    await _append(log, size_bytes)
    missed = (await log.info()).size_bytes - before
    cluster.start(follower)
    await cluster.wait_serving(follower)
    await catch_up()
    return follower, missed / MIB, await _metric(cluster, follower, "transport_received_bytes_total") / MIB


def _corrupt_a_record(directory: str) -> None:
    with min(Path(directory).glob("**/events-*/records/*.wal")).open("r+b") as file:
        file.seek(1000)
        file.write(b"corrupt")


async def _received_for_repair(cluster: LocalCluster, node: str) -> float:
    before = await _metric(cluster, node, "transport_received_bytes_total")
    _corrupt_a_record(cluster.node(node).directory)
    async with AdminClient(cluster.node(node).address, timeout=600) as admin:
        assert "repaired" in await admin.scrub()
    return (await _metric(cluster, node, "transport_received_bytes_total") - before) / MIB


async def catch_up(directory: str, sizes_mib: Sequence[int]) -> Lines:
    """The table of the bytes that a follower receives."""
    yield header("Log, MiB", "Missed, MiB", "Received, MiB", "Without trailing log, MiB", "For one bad record, MiB")
    for size_mib in sizes_mib:
        where, missed_bytes = f"{directory}/catch-up", size_mib * MIB // _MISSED_SHARE
        with LocalCluster.create(where, process=_EVENTS) as cluster:
            cluster.start_all()
            await cluster.wait_serving()
            async with cluster.client() as client:
                client.timeout, log = 300, EventLog(client)
                await _append(log, size_mib * MIB)
                _, missed, by_log = await _received_after_absence(cluster, log, missed_bytes)
                cluster.stop_all()
                members = {"initial_members": {name: cluster.node(name).address for name in cluster.nodes}}
                for name in cluster.nodes:
                    cluster.configure(cluster.node(name), members, _WITHOUT_LOG, _EVENTS)
                cluster.start_all()
                await cluster.wait_serving()
                follower, _, by_files = await _received_after_absence(cluster, log, missed_bytes)
                assert await _metric(cluster, follower, "snapshots_installed_total"), "the log was not compacted"
                for_repair = await _received_for_repair(cluster, follower)
            await cluster.disconnect()
        shutil.rmtree(where)
        yield row(f"{size_mib:,}", *(f"{each:,.1f}" for each in (missed, by_log, by_files, for_repair)))


async def fill(directory: str) -> Lines:
    """The table of how much of its filesystem a log holds when appends are refused."""
    with LocalCluster.create(f"{directory}/fill", 1, process=_EVENTS) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        async with cluster.client() as client:
            client.timeout, log, refusals = 300, EventLog(client), 0
            while refusals < _REFUSALS:
                try:
                    await _append(log, 0)
                    refusals = 0
                except DiskFull:
                    refusals += 1
                    await asyncio.sleep(2)
            sizes = shutil.disk_usage(directory).total, (await log.info()).size_bytes, bytes_on_disk(directory)
        await cluster.disconnect()
    shutil.rmtree(f"{directory}/fill")
    yield header("Disk, MiB", "Records, MiB", "All files, MiB", "Records' share")
    yield row(*(f"{each / MIB:,.0f}" for each in sizes), f"{sizes[1] / sizes[0]:.0%}")


async def _main(directory: str, *arguments: str) -> None:
    sizes = [int(each) for each in arguments if each != "fill"]
    async for line in fill(directory) if "fill" in arguments else catch_up(directory, sizes or [200]):
        print(line, flush=True)


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
