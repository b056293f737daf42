"""What a backup costs in memory.

Writes and automatic snapshots would add to the memory, so there are none. The continuous backup is
held back by making its folder inaccessible, so that both measurements use the same processes.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from cluster.bench.large_store import fill
from cluster.bench.processes import rss_bytes
from cluster.bench.tables import Lines, header, row
from replog.client.admin import AdminClient
from replog.config import MIB
from replog.kv.client import KeyValueClient
from replog.server.local import LocalCluster
from replog.server.process import quieten_garbage_collection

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


async def backup(where: str, *, keys: int) -> Lines:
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

        added = [await _memory_during(local, work) for work in (backups.create, backups.start_continuous)]
        command = f"{backups.command_bytes / MIB:.0f}"
        yield header(f"Backup of {keys:,} keys", "Added to a node, MiB", "The whole command, MiB")
        yield row("`backup create`", f"{added[0] / MIB:.0f}", command)
        yield row("Continuous", f"{added[1] / MIB:.0f}", "")
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()


async def _take_snapshot(address: str) -> None:
    async with AdminClient(address, timeout=300.0) as admin:
        await admin.take_snapshot()


async def _memory_during(local: LocalCluster, work: Callable[[], Awaitable[None]]) -> int:
    """The most by which the resident memory of a node grew during `work`."""
    before = {pid: rss_bytes(pid) for pid in (local.process(name).pid for name in local.nodes)}
    added, running = 0, asyncio.ensure_future(work())
    while not running.done():
        added = max(added, *(rss_bytes(pid) - size for pid, size in before.items()))
        await asyncio.sleep(_SAMPLE_SECONDS)
    running.result()
    return added
