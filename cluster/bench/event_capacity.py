"""How much of a filesystem an event log can fill before it refuses appends.

    python -m cluster.bench.event_capacity DIRECTORY

This fills the filesystem of `DIRECTORY`, so give it an empty one of the size to test.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from typing import Final

from cluster.bench.processes import bytes_on_disk
from cluster.bench.tables import Lines, header, row
from replog import DiskFull
from replog.config import MIB
from replog.events import EventLog
from replog.server.local import LocalCluster

_RECORD_BYTES: Final = 1000
_STREAMS: Final = 1000
_EVENTS: Final = {"app": "events"}
_REFUSALS: Final = 5
"""A node may refuse a write while it frees its log."""


async def _append(log: EventLog) -> None:
    await log.append_batch([(f"order-{number}", os.urandom(_RECORD_BYTES)) for number in range(_STREAMS)])


async def fill(directory: str) -> Lines:
    """The table of how much of its filesystem a log holds when appends are refused."""
    with LocalCluster.create(f"{directory}/fill", 1, process=_EVENTS) as cluster:
        cluster.start_all()
        await cluster.wait_serving()
        async with cluster.client() as client:
            client.timeout, log, refusals = 300, EventLog(client), 0
            while refusals < _REFUSALS:
                try:
                    await _append(log)
                    refusals = 0
                except DiskFull:
                    refusals += 1
                    await asyncio.sleep(2)
            sizes = shutil.disk_usage(directory).total, (await log.info()).size_bytes, bytes_on_disk(directory)
        await cluster.disconnect()
    shutil.rmtree(f"{directory}/fill")
    yield header("Disk, MiB", "Records, MiB", "All files, MiB", "Records' share")
    yield row(*(f"{each / MIB:,.0f}" for each in sizes), f"{sizes[1] / sizes[0]:.0%}")


async def _main(directory: str) -> None:
    async for line in fill(directory):
        print(line, flush=True)


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
