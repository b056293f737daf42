"""Continuous backup: the leader uploads its committed log, and now and then a snapshot.

The store is the only record of progress. A new leader finds its cluster's folder there, and resumes
after the last file (`replog.backup.layout`). Nothing is buffered or pinned for the store: entries
are reread from the log, and if they were compacted meanwhile, the backup continues from a snapshot.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import Final

import msgspec

from replog.backup import layout
from replog.backup.create import Export, write_archive
from replog.backup.interface import Store
from replog.backup.layout import Part
from replog.backup.location import parse_location
from replog.backup.status import BackupStatus
from replog.backup.store import open_store
from replog.backup.worker import Worker
from replog.config import MIB
from replog.errors import (
    BackupCorrupt,
    BackupStoreFailed,
    ConfigError,
    FormatUnknown,
    HistoryCompacted,
    ReplogError,
    SnapshotDamaged,
)
from replog.node.backup.exporter import Exporter
from replog.node.group import Group
from replog.text.loggers import named_logger
from replog.types import Index

logger = named_logger("replog.backup")

LOG_FILE_BYTES_MAX: Final = 8 * MIB
"""Before compression. One such file is in memory at a time."""
LOG_FILES_PER_SNAPSHOT_MAX: Final = 4096
"""Bounds what a new leader lists, and what a restore downloads."""
SNAPSHOT_SECONDS_MAX: Final = 86_400.0
MAINTENANCE_SECONDS_MAX: Final = 60.0
_INTERVALS_PER_CHECK: Final = 10
"""How often a node that does not lead checks that it can reach the store."""
_POLL_SECONDS: Final = 0.1
_FLUSH_SECONDS: Final = 2.0


class Shipper:
    """Runs on every node that has `backup_to`, and uploads while the node is the leader."""

    def __init__(self, group: Group, exporter: Exporter) -> None:
        """Raises `ConfigError` if the store can never work, as without credentials."""
        config = group.config
        location = parse_location("backup_to", config.backup_to)
        try:
            self._store = open_store(location)
        except BackupStoreFailed as error:
            raise ConfigError("backup_to", str(location), f"a store that can be used ({error})") from None
        self._group = group
        self._exporter = exporter
        status = BackupStatus(destination=str(location), interval_seconds=config.backup_interval_seconds)
        self._totals = _Totals(status, group.clock())
        self._task: asyncio.Task[None] | None = None
        self._tenure: _Tenure | None = None
        self._check_error = ""
        self._unreachable_since = math.inf
        """When the first unsuccessful check began. The next tenure's age counts from it."""

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run(), name="replog-backup")

    async def stop(self) -> None:
        """Upload the last entries if that is quick, since there may be no next leader."""
        if self._task is None:
            return
        if self._tenure is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(_FLUSH_SECONDS):
                    await self._tenure.flush()
        self._task.cancel()
        await asyncio.wait([self._task])

    def status(self) -> BackupStatus:
        tenure, status = self._tenure, self._totals.status
        if tenure is None:
            return replace(status, error=self._check_error)
        age_seconds = self._group.clock() - tenure.complete_at
        return replace(status, age_seconds=age_seconds, index=tenure.index, error="; ".join(tenure.errors.values()))

    async def _run(self) -> None:
        while self._group.is_running:
            with Worker() as worker:
                await self._while(self._check_store(worker), is_leader=False)
            with Worker() as worker:
                self._tenure = tenure = _Tenure(self._group, self._exporter, self._store, worker, self._totals)
                tenure.complete_at = min(tenure.complete_at, self._unreachable_since)
                await self._while(tenure.ship(), tenure.maintain(), is_leader=True)
                self._check_error, self._unreachable_since = "", tenure.complete_at

    async def _while(self, *work: Coroutine[None, None, None], is_leader: bool) -> None:
        """Run `work` for as long as the node has this role."""
        tasks = [asyncio.create_task(each) for each in work]
        try:
            while self._group.is_running and self._group.started().replica.core.is_leader == is_leader:
                self._exporter.sample_clock()
                await asyncio.sleep(_POLL_SECONDS)
        finally:
            self._tenure = None
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def _check_store(self, worker: Worker) -> None:
        """Notice an outage, or this node's wrong credentials, before the node is elected."""
        while True:
            self._unreachable_since = min(self._unreachable_since, self._group.clock())
            try:
                await worker.run(self._store.children)
            except BackupStoreFailed as error:
                self._check_error = f"check failed: {error}"
            else:
                self._check_error, self._unreachable_since = "", math.inf
            await asyncio.sleep(_INTERVALS_PER_CHECK * self._group.config.backup_interval_seconds)


class _Totals:
    """The part of the status that outlives a tenure."""

    def __init__(self, status: BackupStatus, started_at: float) -> None:
        self.status = status
        self.started_at = started_at

    def add(self, name: str, count: int = 1) -> None:
        self.status = replace(self.status, **{name: getattr(self.status, name) + count})


class _Tenure:
    """The uploads during one period as the leader."""

    def __init__(self, group: Group, exporter: Exporter, store: Store, worker: Worker, totals: _Totals) -> None:
        self.index: Index = 0
        """The store has a snapshot, and every entry from there to this index."""
        self.complete_at = group.clock()
        self.errors: dict[str, str] = {}
        """The current error of each activity."""
        self._group, self._exporter, self._store, self._worker, self._totals = group, exporter, store, worker, totals
        self._config = group.config
        self._folder = ""
        self._snapshot = ""
        """The name of the newest snapshot in the store; empty if the store must be inspected."""
        self._new_folder = ""
        """The name for a folder whose first snapshot is not uploaded yet. Retries reuse it."""
        self._needs_fresh = False
        """The node's latest snapshot turned out to be corrupt."""
        self._is_due = asyncio.Event()

    async def ship(self) -> None:
        while True:
            began = self._group.clock()
            self._is_due.clear()
            if not await self._attempt("upload", self._catch_up):
                self._snapshot, began = "", self._group.clock()
            with suppress(TimeoutError):
                async with asyncio.timeout(began + self._config.backup_interval_seconds - self._group.clock()):
                    await self._is_due.wait()

    async def maintain(self) -> None:
        """Separate from `ship`, so that a long snapshot upload does not delay the log."""
        while True:
            await asyncio.sleep(min(MAINTENANCE_SECONDS_MAX, self._config.backup_retention_seconds / 4))
            if self._snapshot:
                await self._attempt("snapshot", self._renew_snapshot)
                await self._attempt("cleanup", self._prune)

    async def flush(self) -> None:
        """Wait until all that is applied now is uploaded, unless the store is failing."""
        index = self._group.started().replica.applied_index
        while self.index < index and "upload" not in self.errors and self._group.is_running:
            self._is_due.set()
            await asyncio.sleep(_POLL_SECONDS / 10)

    async def _attempt(self, activity: str, work: Callable[[], Awaitable[None]]) -> bool:
        node = self._config.node_id
        try:
            await work()
        except Exception as error:
            self._totals.add("failures")
            if activity not in self.errors:  # once for each streak
                trace = None if isinstance(error, ReplogError | OSError) else error
                logger.warning("%s: backup %s failed and will be retried: %s", node, activity, error, exc_info=trace)
            self.errors[activity] = f"{activity} failed: {error}"
            return False
        if self.errors.pop(activity, None):
            logger.info("%s: backup %s works again", node, activity)
        return True

    # -- the log ----------------------------------------------------------------------------------

    async def _catch_up(self) -> None:
        # The check detects an outage on an idle cluster, and a store that was emptied or unmounted.
        if not self._snapshot or await self._worker.run(self._store.size, self._snapshot) is None:
            await self._resume()
        now, target = self._group.clock(), self._group.started().replica.applied_index
        while self.index < target:
            try:
                export = await self._exporter.log_after(self.index, LOG_FILE_BYTES_MAX)
            except HistoryCompacted:
                await self._skip_gap()
                continue
            await self._upload(export)
            self.index = export.manifest.last_index
            # During a long catch-up, the store is complete up to the time of its last entry.
            self.complete_at = max(self.complete_at, self._clock_at(export.manifest.last_unix_ms / 1000))
        self.complete_at = max(self.complete_at, now)

    def _clock_at(self, unix_seconds: float) -> float:
        return self._group.clock() - max(0.0, time.time() - unix_seconds)

    async def _resume(self) -> None:
        """Find this cluster's folder and its last index, or start a new folder."""
        cluster_id = self._group.cluster.cluster_id
        _, folders = await self._worker.run(self._store.children)
        for folder in sorted((each for each in folders if each.startswith(cluster_id + "-")), reverse=True):
            parts = await self._worker.run(self._newest_chain, folder)
            try:
                reader = await self._worker.run(parts[-1].open, self._store) if parts else None
            except (BackupCorrupt, FormatUnknown) as error:
                logger.warning("%s: not continuing this backup: %s", self._config.node_id, error)
                continue
            if reader is not None and await self._exporter.has_written(reader.manifest):
                self._folder, self._snapshot, self.index = folder, parts[0].name, parts[-1].last_index
                self._new_folder = ""
                await self._measure_age(parts[-1])
                return
        if not self.index:  # no leader has uploaded anything since this node started
            self.complete_at = min(self.complete_at, self._totals.started_at)
        self._new_folder = self._new_folder or layout.new_name(cluster_id)
        self._folder, self._snapshot, self.index = self._new_folder, "", 0
        await self._start_from_snapshot(follows_gap=False)
        self._new_folder = ""
        logger.info("%s: continuous backup started in %s", self._config.node_id, self._store.describe(self._folder))

    async def _measure_age(self, newest: Part) -> None:
        """Count from the first entry that the store lacks, which may be a former leader's."""
        if self.index < self._group.started().replica.applied_index:
            try:
                missing_since = await self._exporter.appended_at(self.index + 1)
            except HistoryCompacted:
                missing_since = newest.unix_ms / 1000
            self.complete_at = min(self.complete_at, self._clock_at(missing_since))

    def _newest_chain(self, folder: str) -> list[Part]:
        snapshots = layout.list_snapshots(self._store, folder)
        if not snapshots:
            return []
        return layout.chain(snapshots[-1], layout.list_log(self._store, folder, snapshots[-1].last_index))

    async def _skip_gap(self) -> None:
        first = self.index + 1
        await self._start_from_snapshot(follows_gap=True)
        gap = (
            f"entries {first} to {self.index} were compacted before they could be uploaded; the backup continues "
            "from a snapshot, and has no restore points in between"
        )
        logger.warning("%s: %s", self._config.node_id, gap)
        self._totals.add("gaps")
        self._totals.status = replace(self._totals.status, gap=gap)

    async def _start_from_snapshot(self, *, follows_gap: bool) -> None:
        async with self._exporter.export(fresh=self._needs_fresh, with_log=False) as export:
            manifest = msgspec.structs.replace(export.manifest, follows_gap=follows_gap)
            unpaced = (block._replace(is_loaded=False) async for block in export.blocks)  # writes are at risk
            self._snapshot, self.index = await self._upload(Export(manifest, unpaced)), manifest.last_index

    async def _upload(self, export: Export, folder: str | None = None) -> str:
        name = layout.part_name(self._folder if folder is None else folder, export.manifest)
        try:
            self._totals.add("uploaded_bytes", await write_archive(self._store, name, export))
        except SnapshotDamaged:
            self._needs_fresh = True
            raise
        self._needs_fresh &= export.manifest.snapshot is None
        return name

    # -- snapshots and retention ------------------------------------------------------------------

    async def _renew_snapshot(self) -> None:
        """Upload a snapshot if the log after the last one is long, or retention needs one."""
        folder, index = self._folder, self.index
        parts = await self._worker.run(self._newest_chain, folder)
        if not parts or parts[-1].last_index < index:
            self._snapshot = ""  # a file was deleted; upload its entries again
            return
        snapshot, *log = parts
        if not log:
            return
        seconds_max = min(SNAPSHOT_SECONDS_MAX, self._config.backup_retention_seconds / 2)
        is_overdue = len(log) >= LOG_FILES_PER_SNAPSHOT_MAX or time.time() - snapshot.unix_ms / 1000 >= seconds_max
        has_newer = self._group.started().replica.snapshots.index > snapshot.last_index
        if not is_overdue and not (has_newer and sum(part.size_bytes for part in log) >= snapshot.size_bytes):
            return
        async with self._exporter.export(fresh=is_overdue or self._needs_fresh, with_log=False) as export:
            # A successor resumes at the newest snapshot, so the log before it must be complete.
            while self._folder == folder and self.index < export.manifest.last_index:
                if "upload" in self.errors:
                    return
                await asyncio.sleep(_POLL_SECONDS)
            name = await self._upload(export, folder) if self._folder == folder else ""
        if self._folder == folder and self._snapshot:
            self._snapshot = max(self._snapshot, name)

    async def _prune(self) -> None:
        oldest_ms = 1000 * (time.time() - self._config.backup_retention_seconds)
        with Worker() as worker:  # it may take long
            await worker.run(layout.prune, self._store, self._folder, oldest_ms)
