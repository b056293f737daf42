"""What a backup of a million keys costs in memory and in write throughput.

Memory is measured without writes, which would add to it. Automatic snapshots are off, because one
would distort whichever interval it fell in. Continuous backup is paused by making its folder
inaccessible, so that all intervals use the same processes.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Final

from cluster.bench.large_store import fill
from cluster.bench.processes import rss_bytes
from cluster.writers import Writers
from replog.client.admin import AdminClient
from replog.config import MIB
from replog.kv.client import KeyValueClient
from replog.server.local import LocalCluster
from replog.server.process import quieten_garbage_collection

THROUGHPUT_SHARE_MIN: Final = 0.8
ADDED_MIB_MAX: Final = 100
_INTERVAL_SECONDS: Final = 9.0
"""Three uploads of a continuous backup."""
_SAMPLE_SECONDS: Final = 0.02


class _Backups:
    """Runs both kinds of backup, and records the peak memory of the command."""

    def __init__(self, local: LocalCluster, folder: Path) -> None:
        self._local = local
        self._folder = folder
        self.command_bytes = 0

    async def create(self) -> None:
        command = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "replog_program", "backup", "create", f"{self._folder}-single/"),
            *("--endpoints", ",".join(self._local.addresses)),
            stdout=asyncio.subprocess.DEVNULL,
        )
        while command.returncode is None:
            self.command_bytes = max(self.command_bytes, rss_bytes(command.pid))
            await asyncio.sleep(_SAMPLE_SECONDS)
        if command.returncode:
            raise RuntimeError(f"`replog backup create` exited with {command.returncode}")

    async def start_continuous(self) -> None:
        """Return when it has caught up."""
        self._folder.unlink()
        async with AdminClient(self._local.node(await self._local.wait_leader()).address) as leader:
            index = (await leader.status())["applied_index"]
            while ((await leader.status())["backup"]["index"]) < index:  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.2)

    def pause_continuous(self) -> None:
        self._folder.rename(f"{self._folder}-paused")
        self._folder.touch()


async def backup(where: str, *, keys: int) -> AsyncIterator[str]:
    """Two tables: added memory, and write throughput."""
    folder = Path.cwd() / where / "backups"
    node = {"backup_to": str(folder), "snapshot_entries": 0, "snapshot_bytes": 0}
    with LocalCluster.create(where, 3, cluster_id="backup", node=node, process={"log_level": "error"}) as local:
        folder.touch()
        local.start_all()
        await local.wait_serving()
        await local.wait_leader()
        quieten_garbage_collection()
        async with KeyValueClient(local.client()) as store:
            await fill(store, keys)
            await asyncio.gather(*map(_take_snapshot, local.addresses))
            await fill(store, keys // 4)  # the log after the snapshot
        backups = _Backups(local, folder)

        yield f"| {keys:,} keys | duration s | most added to a node, MiB | whole command, MiB | target |"
        yield "|---|---:|---:|---:|---|"
        for name, work in (("`backup create`", backups.create), ("continuous, first upload", backups.start_continuous)):
            backups.command_bytes = 0
            seconds, added = await _memory_during(local, work)
            holds = "yes" if max(added, backups.command_bytes) <= ADDED_MIB_MAX * MIB else "NO"
            command = f"{backups.command_bytes / MIB:.0f}" if backups.command_bytes else ""
            yield f"| {name} | {seconds:.1f} | {added / MIB:.0f} | {command} | at most {ADDED_MIB_MAX}: {holds} |"

        async with Writers(local.client) as writers:
            await asyncio.sleep(1)
            continuous = await _throughput(writers, _wait)
            backups.pause_continuous()
            before = await _throughput(writers, _wait)
            created = await _throughput(writers, backups.create)
            after = await _throughput(writers, _wait)
        seconds, plain = before[0] + after[0], (before[1] + after[1]) / 2
        yield ""
        yield "| 64 concurrent puts | duration s | puts/s | share | target |"
        yield "|---|---:|---:|---:|---|"
        yield f"| no backup | {seconds:.1f} | {plain:,.0f} | | |"
        for name, (seconds, rate) in (("`backup create`", created), ("continuous", continuous)):
            holds = "yes" if rate >= THROUGHPUT_SHARE_MIN * plain else "NO"
            target = f"at least {THROUGHPUT_SHARE_MIN:.0%}: {holds}"
            yield f"| {name} | {seconds:.1f} | {rate:,.0f} | {rate / plain:.0%} | {target} |"
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()


async def _wait() -> None:
    await asyncio.sleep(_INTERVAL_SECONDS)


async def _take_snapshot(address: str) -> None:
    async with AdminClient(address, timeout=300.0) as admin:
        await admin.take_snapshot()


async def _memory_during(local: LocalCluster, work: Callable[[], Awaitable[None]]) -> tuple[float, int]:
    """The duration of `work`, and the most by which the resident memory of a node grew."""
    before = {pid: rss_bytes(pid) for pid in (local.process(name).pid for name in local.nodes)}
    began, added, running = time.perf_counter(), 0, asyncio.ensure_future(work())
    while not running.done():
        added = max(added, *(rss_bytes(pid) - size for pid, size in before.items()))
        await asyncio.sleep(_SAMPLE_SECONDS)
    running.result()
    return time.perf_counter() - began, added


async def _throughput(writers: Writers, work: Callable[[], Awaitable[None]]) -> tuple[float, float]:
    """The duration of `work`, and the acknowledged writes per second during it."""
    began, count = time.perf_counter(), len(writers.record.acknowledged_at)
    await work()
    seconds = time.perf_counter() - began
    return seconds, (len(writers.record.acknowledged_at) - count) / seconds
