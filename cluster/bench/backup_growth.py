"""What a continuous backup stores after a week of one small write every three seconds.

    python -m cluster.bench.backup_growth DIRECTORY [STATE_MIB [WRITES_PER_UPLOAD]]

A real node writes to a folder while its clocks are moved ahead. An upload for each write takes
long, so until the last 20 minutes an upload has the writes of an hour, as if they were merged.
"""
# ruff: noqa: SLF001 - it drives the uploads, and moves the cluster time

from __future__ import annotations

import asyncio
import random
import shutil
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from cluster.bench.tables import Lines, header, row
from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.config import KIB, MIB
from replog.events import EventLog, EventLogService
from replog.kv import DiskKeyValueStore, KeyValueStore
from replog.kv.commands import Put, encode_command
from replog.node.backup import shipper
from replog.objects import Dict
from replog.sqlite import SQLService, protocol
from replog.sqlite.dbapi.channel import statement_of

WEEK_SECONDS: Final = 7 * 86_400
_WRITE_SECONDS: Final = 3
_WRITE_BYTES: Final = 100
_FILL_BYTES: Final = 256 * KIB
_EXACT_WRITES: Final = 400
_WRITES_PER_UPLOAD: Final = 1200
_WRITES_PER_MAINTENANCE: Final = 20

Write = Callable[[int, bytes], Awaitable[object]]
"""Stores a value under a new number."""


@asynccontextmanager
async def _puts(node: Node, _: Any) -> AsyncIterator[Write]:
    yield lambda number, value: node.propose(encode_command(Put(b"%d" % number, value)))


@asynccontextmanager
async def _items(node: Node, items: Any) -> AsyncIterator[Write]:
    yield lambda number, value: node.call(items.set, number, value)


@asynccontextmanager
async def _records(node: Node, _: Any) -> AsyncIterator[Write]:
    async with ReplogClient([node.bound_address], timeout=60) as client:
        log = EventLog(client)
        yield lambda number, value: log.append(f"order-{number % 1000}", value)


@asynccontextmanager
async def _rows(node: Node, _: Any) -> AsyncIterator[Write]:
    async def execute(sql: str, *parameters: object) -> None:
        command = protocol.pack(bytes(16), protocol.RunStatements([statement_of(sql, [[*parameters]])]))
        # A new leader refuses writes for a moment, in case a client of the last one has the lock.
        while protocol.REPLIES.decode(await node.propose(command)).status is protocol.Status.LOCKED:  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    await execute("CREATE TABLE IF NOT EXISTS items (number INTEGER PRIMARY KEY, value BLOB)")
    yield lambda number, value: execute("INSERT INTO items VALUES (?, ?)", number, value)


ENGINES: Final[dict[str, tuple[Callable[[], Any], Any]]] = {
    "Key-value, memory": (KeyValueStore, _puts),
    "Key-value, disk": (DiskKeyValueStore, _puts),
    "Objects": (Dict[int, bytes], _items),
    "SQLite": (SQLService, _rows),
    "Event log": (EventLogService, _records),
}


async def _week(directory: Path, engine: str, state_bytes: int, writes: int, batch: int) -> tuple[int, int, int]:
    """The final size of the state, the bytes of the week's log entries, and the bytes uploaded."""
    make, open_writer = ENGINES[engine]
    cluster, values = ClusterConfig(initial_members={"n1": "127.0.0.1:0"}), random.Random(1)
    settings: dict[str, Any] = {"node_id": "n1", "data_dir": directory / "n1", "preallocate": False}
    filled = state_bytes // _FILL_BYTES
    async with Node(cluster, NodeConfig(**settings), machine := make()) as node, open_writer(node, machine) as write:
        for number in range(filled):
            await write(number, values.randbytes(_FILL_BYTES))
        await node.take_snapshot()

    real_time, done, log_bytes = time.time, 0, 0
    config = NodeConfig(**settings, backup_to=directory / "backup", backup_interval_seconds=86_400)
    with (
        patch.object(time, "time", lambda: real_time() + _WRITE_SECONDS * done),
        patch.object(shipper, "MAINTENANCE_SECONDS_MAX", 86_400),  # the loop below does it
    ):
        async with Node(cluster, config, machine := make()) as node, open_writer(node, machine) as write:
            assert node._shipper is not None
            while (tenure := node._shipper._tenure) is None or tenure.index < node.applied_index:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            while done < writes:
                count, base = max(1, min(batch, writes - _EXACT_WRITES - done)), tenure.index
                done += count
                node._group.started().replica.log.clock._now_ms += 1000 * _WRITE_SECONDS * count
                numbers = range(filled + done - count, filled + done)
                await asyncio.gather(*(write(number, values.randbytes(_WRITE_BYTES)) for number in numbers))
                await tenure._catch_up()
                log_bytes += sum([len(each.data) async for each in node._exporter.log_blocks(base, tenure.index)])
                if done % _WRITES_PER_MAINTENANCE < count:
                    await tenure._maintain_once()
                if tenure.errors:
                    raise RuntimeError(f"the backup failed: {tenure.errors}")
            snapshot, status = await node.take_snapshot(), node.status().backup
            if snapshot is None or snapshot.size_bytes < state_bytes + writes * _WRITE_BYTES:
                raise RuntimeError(f"{engine}: the state lacks some of the writes")
            assert status is not None
            return snapshot.size_bytes, log_bytes, status.uploaded_bytes


def _stored(directory: Path) -> list[int]:
    return [path.stat().st_size for path in (directory / "backup").rglob("*") if path.is_file()]


async def backup_growth(
    where: str, *, state_bytes: int, seconds: int = WEEK_SECONDS, batch: int = _WRITES_PER_UPLOAD
) -> Lines:
    """One row for each engine. Raises `RuntimeError` after the table if one exceeds the limit."""
    yield header("Engine", "State, MiB", "Log, MiB", "Stored, MiB", "Uploaded, MiB", "Files")
    exceeded = []
    for engine in ENGINES:
        directory = Path(where, "backup-growth")
        try:
            state, log, uploaded = await _week(directory, engine, state_bytes, seconds // _WRITE_SECONDS, batch)
            sizes, limit = _stored(directory), 2 * state + 3 * log
        finally:
            shutil.rmtree(directory, ignore_errors=True)
        yield row(engine, *(f"{each / MIB:,.0f}" for each in (state, log, sum(sizes), uploaded)), f"{len(sizes):,}")
        if seconds >= WEEK_SECONDS and sum(sizes) > limit:
            exceeded.append(engine)
    if exceeded:
        raise RuntimeError(f"the backup stores too much for: {', '.join(exceeded)}")


async def _main(where: str, state_mib: str = "200", batch: str = str(_WRITES_PER_UPLOAD)) -> None:
    async for line in backup_growth(where, state_bytes=int(state_mib) * MIB, batch=int(batch)):
        print(line, flush=True)


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
