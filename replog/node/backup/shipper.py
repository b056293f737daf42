"""Continuous backup: the leader uploads its committed log, and now and then a snapshot.

The store is the only record of progress. A new leader finds its cluster's folder there, and resumes
after the last file (`replog.backup.layout`). Nothing is buffered or pinned for the store: entries
are reread from the log, and if they were compacted meanwhile, the backup continues from a snapshot.

A write is applied by the leader that acknowledges it. So if every node that has led uploads the
entries of its terms after it has stopped serving, a clean stop in any order leaves no write out.
"""

from __future__ import annotations

import asyncio
import math
import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from typing import Final

import msgspec

from replog.backup import claims, layout, retention
from replog.backup.create import BackupExport, write_archive
from replog.backup.holders import describe_holders
from replog.backup.interface import is_out_of_space
from replog.backup.keys import parse_recipients
from replog.backup.layout import BackupPart
from replog.backup.location import parse_location
from replog.backup.receipt import Receipt
from replog.backup.renewal import Renewal, erasure_interval, renewal
from replog.backup.shared_files import list_copies
from replog.backup.status import BackupStatus
from replog.backup.store import open_store
from replog.backup.verify import CopiesCorrupt
from replog.backup.worker import Worker
from replog.config import MIB
from replog.errors import (
    BackupCorrupt,
    BackupStoreFailed,
    ConfigError,
    FormatUnknown,
    HistoryCompacted,
    ReplogError,
    SnapshotCorrupt,
)
from replog.filesystem import OS_FILE_SYSTEM, anchored
from replog.net.scheduling import cancel_and_wait, sleep_unless
from replog.node.backup.exporter import Exporter
from replog.node.backup.file_uploader import FileUploader
from replog.node.backup.losses import Losses
from replog.node.backup.merger import Merger
from replog.node.backup.verifier import Verifier
from replog.node.backup.watched_store import WatchedStore
from replog.node.group import Group
from replog.storage.new_cluster import original_of
from replog.text.loggers import named_logger
from replog.types import INDEX_MAX, Index, Term, Time

logger = named_logger("replog.backup")

LOG_FILE_BYTES_MAX: Final = 8 * MIB
"""Before compression. One such file is in memory at a time."""
MAINTENANCE_SECONDS_MAX: Final = 60.0
IDLE_INTERVALS_MAX: Final = 20
"""How long entries that only record the time may wait for their upload."""
_INTERVALS_PER_CHECK: Final = 10
"""How often a node that does not lead checks that it can reach the store."""
_POLL_SECONDS: Final = 0.1
_FLUSH_SECONDS: Final = 2.0
_FINAL_UPLOAD_SECONDS: Final = 8.0
"""How long a stop waits for a silent store, or for an upload that a successor will make anyway."""


class Shipper:
    """Runs on every node that has `backup_to`, and uploads while the node is the leader."""

    def __init__(self, group: Group, exporter: Exporter) -> None:
        """Raises `ConfigError` if the store can never work, as without credentials."""
        self._target = _Target(group)
        self._group = group
        self._exporter = exporter
        self._task: asyncio.Task[None] | None = None
        self._tenure: _Tenure | None = None
        self._last_tenure: _Tenure | None = None
        """It outlasts the role, so that the final upload knows where the store ends."""
        self.has_left_writes = False
        """The node has stopped with writes that the store may lack, and no leader took over."""
        self._check_error = ""
        self._unreachable_since = math.inf
        """When the first unsuccessful check began. The next tenure's age counts from it."""

    def anchor(self) -> None:
        """Resolve a relative folder now, so that `os.chdir` cannot redirect the backups."""
        self._target.anchor()

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run(), name="replog-backup")

    async def stop(self) -> None:
        """Catch up if that is quick, while the node still serves."""
        if self._task is None:
            return
        replica = self._group.started().replica
        index = replica.applied_index
        with suppress(TimeoutError):
            async with asyncio.timeout(_FLUSH_SECONDS):
                while self._group.is_running and replica.core.is_leader:
                    if self._tenure is not None and not self._tenure.hurry(index):
                        break
                    await asyncio.sleep(_POLL_SECONDS / 10)
        await cancel_and_wait(self._task)
        term_at = replica.core.term_at
        if self._last_tenure is not None and term_at(self._last_tenure.index) != term_at(replica.applied_index):
            self._last_tenure = None  # a successor has continued from there

    async def upload_rest(self) -> None:
        """Upload the applied entries that the store lacks. Call it after the owner has stopped."""
        if self._task is None or self._group.failure is not None:
            return
        replica = self._group.started().replica
        has_led = self._group.observations.has_led
        if not replica.applied_index or (not has_led and replica.core.leader is not None):
            return  # it has acknowledged nothing, and the leader uploads what it has applied
        node, has_successor = self._group.config.node_id, self._has_successor()
        store = self._target.watch()
        upload = asyncio.create_task(self._upload_once())
        limit = asyncio.create_task((asyncio.sleep if has_successor else store.until_silent)(_FINAL_UPLOAD_SECONDS))
        try:
            while True:
                await asyncio.wait([upload, limit], timeout=_FINAL_UPLOAD_SECONDS / 2, return_when="FIRST_COMPLETED")
                if upload.done():
                    upload.result()
                    return
                if limit.done():
                    what = "the upload did not finish" if has_successor else "the store did not respond"
                    raise TimeoutError(f"{what} within {_FINAL_UPLOAD_SECONDS:g} s")
                if not has_successor:
                    logger.warning(
                        "%s: the stop waits for the backup while its upload makes progress, since no other node is "
                        "known to take over; a kill loses no local data, but leaves the backup incomplete",
                        node,
                    )
        except (ReplogError, OSError) as error:
            self.has_left_writes = not has_successor
            logger.warning(
                "%s: the backup may lack writes up to index %d: %s; %s",
                node,
                replica.applied_index,
                error,
                f"they are left to the new leader {replica.core.leader}"
                if has_successor
                else "keep the data directories until the cluster has a leader again and has uploaded them",
            )
        finally:
            await cancel_and_wait(*(task for task in (upload, limit) if not task.done()))

    async def _upload_once(self) -> None:
        last, has_led = self._last_index_before_successor(), self._group.observations.has_led
        with Worker() as worker:
            tenure = _Tenure(self._group, self._exporter.after_stop(), worker, self._target)
            if self._last_tenure is not None:
                await tenure.extend(self._last_tenure, last)
            try:
                await tenure.finish(last, may_start=has_led)
            except SnapshotCorrupt:  # the next attempt takes a new snapshot
                await tenure.finish(last, may_start=has_led)

    def _has_successor(self) -> bool:
        """Whether another node leads. If that one stops too, its own stop waits for the upload."""
        return self._group.started().replica.core.leader not in (None, self._group.config.node_id)

    def _last_index_before_successor(self) -> Index:
        """The applied index if no successor is known. Compaction can make it too high."""
        replica = self._group.started().replica
        core, applied = replica.core, replica.applied_index
        if not self._has_successor():
            return applied
        return bisect_left(range(1, applied + 1), core.term, key=lambda index: core.term_at(index) or 0)

    def status(self) -> BackupStatus:
        tenure, status = self._tenure, self._target.status
        if tenure is None:
            return replace(status, error=self._check_error)
        age_seconds = self._group.clock() - tenure.complete_at
        return replace(
            status,
            age_seconds=age_seconds,
            index=tenure.index,
            error="; ".join(tenure.errors.values()),
            verified_age_seconds=tenure.verifier.age_seconds,
            unverified=tenure.verifier.is_failing,
        )

    def needs_log_up_to(self, index: Index) -> bool:
        """Whether compaction up to `index` would leave a gap. If so, the upload begins now."""
        if self._tenure is None:
            return self._group.started().replica.core.is_leader
        return self._tenure.hurry(index) or self._tenure.index < index

    def follow_erasure(self) -> None:
        if self._tenure is not None:
            self._tenure.follow_erasure()

    async def describe_up_to(self, index: Index) -> list[str]:
        """Say which of the cluster's backups in the store may hold data from up to `index`."""
        target, group = self._target, self._group
        try:
            with Worker() as worker:
                return await worker.run(
                    describe_holders,
                    target.store,
                    group.cluster.cluster_id,
                    target.losses.folder,
                    index,
                    group.config.backup_retention_seconds,
                )
        except BackupStoreFailed as error:
            return [f"The backups in {target.status.destination} may still hold them, but could not be listed: {error}"]

    async def _run(self) -> None:
        while self._group.is_running:
            with Worker() as worker:
                await self._while(self._check_store(worker), is_leader=False)
            with Worker() as worker:
                self._tenure = self._last_tenure = tenure = _Tenure(self._group, self._exporter, worker, self._target)
                tenure.complete_at = min(tenure.complete_at, self._unreachable_since)
                await self._while(tenure.ship(), tenure.maintain(), is_leader=True)
                self._check_error, self._unreachable_since = "", tenure.complete_at

    async def _while(self, *work: Coroutine[None, None, None], is_leader: bool) -> None:
        """Run `work` for as long as the node has this role."""
        tasks = [asyncio.create_task(each) for each in work]
        try:
            while self._group.is_running and self._group.started().replica.core.is_leader == is_leader:
                self._exporter.sample_clock()
                if self._tenure is not None:
                    self._tenure.follow_code()
                await asyncio.sleep(_POLL_SECONDS)
        finally:
            self._tenure = None
            await cancel_and_wait(*tasks)

    async def _check_store(self, worker: Worker) -> None:
        """Notice an outage, a loss or this node's wrong credentials before the node is elected."""
        while True:
            self._unreachable_since = min(self._unreachable_since, self._group.clock())
            try:
                _, folders = await worker.run(self._target.store.children)
                await self._target.losses.check_snapshots(worker)
                if not self._target.losses.folder:
                    await self._find_folder(worker, folders)
            except BackupStoreFailed as error:
                self._check_error = f"check failed: {error}"
            else:
                self._check_error, self._unreachable_since = "", math.inf
            await asyncio.sleep(_INTERVALS_PER_CHECK * self._group.config.backup_interval_seconds)

    async def _find_folder(self, worker: Worker, folders: list[str]) -> None:
        for folder in layout.folders_of(folders, self._group.cluster.cluster_id):
            if snapshots := await worker.run(layout.list_snapshots, self._target.store, folder):
                with suppress(BackupCorrupt, FormatUnknown):
                    receipt = await worker.run(snapshots[-1].inspect, self._target.store)
                    if self._exporter.is_same_cluster(receipt.manifest):
                        await self._target.losses.watch(worker, folder, snapshots[0].last_index)
                        return


class _Target:
    """The store and its keys, and what is known of it beyond one tenure."""

    def __init__(self, group: Group) -> None:
        config = group.config
        location = parse_location("backup_to", config.backup_to)
        try:
            self.store = open_store(location)
        except BackupStoreFailed as error:
            raise ConfigError("backup_to", str(location), f"a store that can be used ({error})") from None
        self.recipients = parse_recipients("backup_recipients", config.backup_recipients)
        self.status = BackupStatus(
            destination=str(location),
            interval_seconds=config.backup_interval_seconds,
            recipients=self.recipients.fingerprint,
        )
        self.started_at = group.clock()
        self.losses = Losses(self.store, config.backup_retention_seconds, self.add_gap)
        self._node = config.node_id
        self._location = location
        self._has_noted_versioning = False
        self._retention_seconds = config.backup_retention_seconds

    def anchor(self) -> None:
        """The status keeps the location as configured, because the nodes' settings are compared."""
        location = self._location
        if not location.bucket and (path := anchored(OS_FILE_SYSTEM, location.path)) != location.path:
            self.store = open_store(replace(location, path=path))
            self.losses = Losses(self.store, self._retention_seconds, self.add_gap)

    def watch(self) -> WatchedStore:
        """Time all further calls to the store."""
        self.store = store = WatchedStore(self.store, is_bucket=bool(self._location.bucket))
        self.losses.read_from(store)
        return store

    def note_versioning(self) -> None:
        if not self._has_noted_versioning:
            self._has_noted_versioning = True
            logger.warning(
                "%s: the bucket of %s has versioning, so retention only hides the files that it deletes; "
                "they keep their space and their data until a lifecycle rule expires noncurrent versions",
                self._node,
                self._location,
            )

    def add(self, name: str, count: int = 1) -> None:
        self.status = replace(self.status, **{name: getattr(self.status, name) + count})

    def add_gap(self, gap: str) -> None:
        logger.warning("%s: %s", self._node, gap)
        self.status = replace(self.status, gap=gap, gaps=self.status.gaps + 1)


class _Tenure:
    """The uploads during one period as the leader."""

    def __init__(self, group: Group, exporter: Exporter, worker: Worker, target: _Target) -> None:
        self.index: Index = 0
        """The store has a snapshot, and every entry from there to this index."""
        self.complete_at = group.clock()
        self.errors: dict[str, str] = {}
        """The current error of each activity."""
        self._out_of_space: set[str] = set()
        """The activities whose last attempt found the store full."""
        self._group, self._exporter, self._worker, self._target = group, exporter, worker, target
        self._store, self._losses, self._recipients = target.store, target.losses, target.recipients
        self.verifier = Verifier(target.store, group.config.backup_verify_seconds, group.clock)
        self._merger = Merger(target.store, exporter, self.verifier, target.recipients.fingerprint)
        self._files = FileUploader(target.store, target.recipients, lambda size: target.add("uploaded_bytes", size))
        self._shared_sizes: tuple[BackupPart | None, list[int]] = None, []
        """A snapshot, and the stored sizes of its shared files."""
        self._config = group.config
        self._folder = ""
        self._snapshot = ""
        """The name of the newest snapshot in the store; empty if the store must be inspected."""
        self._is_end_unknown = False
        """An upload has failed, and may have stored its file nevertheless."""
        self._new_folder = ""
        """The name for a folder whose first snapshot is not uploaded yet. Retries reuse it."""
        self._needs_fresh = False
        """The node's latest snapshot turned out to be corrupt."""
        self._is_due = asyncio.Event()
        self._idle_intervals = 0
        self._next_timer: tuple[Index, Time | None] = 0, None
        """As of the last upload."""
        self._needs_snapshot = False
        """The newest point needs a file that is corrupt, or is for other keys or other code."""
        self._has_erasure = False
        """An erasure awaits its snapshot, which is taken no earlier than `_follows_erasure_at`."""
        self._follows_erasure_at = 0.0
        self._found_other_keys = False
        """As of `_resume`, an end of its newest chain was not written for these keys."""
        self._found_term: Term = 0
        """As of `_resume`, the term of the last entry in the store."""
        self._is_maintenance_due = asyncio.Event()
        self._defect = ""
        """The corruption that was reported last."""
        self._corrupt_base: BackupPart | None = None
        """Retention waits for the snapshot after this one."""

    async def ship(self) -> None:
        while True:
            began = self._group.clock()
            if not await self._attempt("upload", self._ship_once):
                self._is_end_unknown, began = True, self._group.clock()
            await sleep_unless(self._is_due, began + self._config.backup_interval_seconds - self._group.clock())

    async def maintain(self) -> None:
        """Separate from `ship`, so that a long snapshot upload does not delay the log."""
        config = self._config
        seconds = min(config.backup_retention_seconds / 4, config.backup_verify_seconds)
        while True:
            await sleep_unless(self._is_maintenance_due, min(MAINTENANCE_SECONDS_MAX, seconds))
            self._is_maintenance_due.clear()
            if self._snapshot:
                await self._maintain_once()

    async def _maintain_once(self) -> None:
        """A store that refuses uploads is still pruned, since it may be full."""
        if self._has_erasure and (now := self._group.clock()) >= self._follows_erasure_at:
            self._follows_erasure_at = now + erasure_interval(self._config.backup_retention_seconds)
            self._has_erasure, self._needs_snapshot = False, True
        if "upload" not in self.errors:
            await self._attempt("snapshot", self._renew_snapshot)
        if self._snapshot and self.verifier.is_due:
            self.verifier.record(is_intact=await self._attempt("verification", self._verify))
        if not self.verifier.is_failing:  # the old files may be the only intact ones
            await self._attempt("cleanup", self._prune)
            if "upload" not in self.errors:
                await self._attempt("merge", self._merge)
        await self._attempt("check", self._check_history)

    def hurry(self, index: Index) -> bool:
        """Upload now. Returns False if the store has `index`, or is failing."""
        awaits_snapshot = self._is_snapshot_of_former_code and "snapshot" not in self.errors
        if (self.index >= index and not awaits_snapshot) or "upload" in self.errors:
            return False
        self._is_due.set()
        return True

    def follow_erasure(self) -> None:
        """Upload a snapshot soon, since only later snapshots let the erased data expire."""
        self._has_erasure = True
        self._is_maintenance_due.set()

    def follow_code(self) -> None:
        """Upload a snapshot after a change of code, so that the new code alone can restore."""
        if self._is_snapshot_of_former_code:
            self._request_snapshot()

    @property
    def _is_snapshot_of_former_code(self) -> bool:
        """False on a leader whose own code is not in force: its successor uploads the snapshot."""
        is_older = "" < self._snapshot < layout.snapshot_name(self._folder, self._exporter.code_since, 0)
        return is_older and self._group.started().replica.state.trust.decides

    async def extend(self, former: _Tenure, last: Index) -> None:
        """Continue the log of `former` without a listing, which a slow link may not finish in time.

        `finish` must follow. It finds whatever is still missing, and reports the errors.
        """
        index = former.index
        with suppress(HistoryCompacted, BackupStoreFailed):
            while index < last and former._snapshot and not former._is_end_unknown:
                if await self._worker.run(self._store.size, former._snapshot) is None:
                    return
                export = await self._exporter.log_after(index, LOG_FILE_BYTES_MAX, last)
                await self._upload(export, layout.part_name(former._folder, export.manifest))
                index = export.manifest.last_index

    async def finish(self, last: Index, *, may_start: bool) -> None:
        """Catch up once. The entries after `last` are a successor's.

        Without `may_start`, only continue a folder that exists.
        """
        if may_start or await self._resume():
            await self._find_end()
            core = self._group.started().replica.core
            if core.leader not in (None, self._config.node_id) and self._found_term >= core.term:
                last = self.index  # the store has all earlier terms, which a compacted log cannot show
            # A successor may never upload its entries, so only a key change leaves them to it.
            await self._catch_up(last if self._found_other_keys else INDEX_MAX)

    async def _attempt(self, activity: str, work: Callable[[], Awaitable[None]]) -> bool:
        node = self._config.node_id
        try:
            await work()
        except Exception as error:
            self._target.add("failures")
            if activity not in self.errors:  # once for each streak
                trace = None if isinstance(error, ReplogError | OSError) else error
                logger.warning("%s: backup %s failed and will be retried: %s", node, activity, error, exc_info=trace)
            self.errors[activity] = f"{activity} failed: {error}"
            if is_out_of_space(error):
                self._out_of_space.add(activity)
            else:
                self._out_of_space.discard(activity)
            return False
        self._out_of_space.discard(activity)
        if self.errors.pop(activity, None):
            logger.info("%s: backup %s works again", node, activity)
        return True

    # -- the log ----------------------------------------------------------------------------------

    async def _ship_once(self) -> None:
        """A pending timer adds an empty entry each second, which alone is not worth a file."""
        may_wait = not self._is_due.is_set() and self._idle_intervals < IDLE_INTERVALS_MAX
        self._is_due.clear()
        await self._find_end()
        now, (index, timer) = self._group.clock(), self._next_timer
        if index == self.index == self._group.started().replica.applied_index or (
            may_wait and index <= self.index and await self._exporter.is_idle_since(index, timer)
        ):
            self._idle_intervals += 1
            self.complete_at = max(self.complete_at, now)
        else:
            self._idle_intervals, self._next_timer = 0, await self._exporter.next_timer()
            await self._catch_up()

    async def _find_end(self) -> None:
        # The check detects an outage on an idle cluster, and a store that was emptied or unmounted.
        is_known = bool(self._snapshot) and not self._is_end_unknown
        try:
            is_in_place = is_known and await self._worker.run(self._store.size, self._snapshot) is not None
            is_found = is_in_place or await self._resume()
        except Exception:
            self._snapshot = ""  # no maintenance until the store can be read
            raise
        self._is_end_unknown = False
        if not is_found:
            self._snapshot = ""
            await self._start_folder()

    async def _catch_up(self, last: Index = INDEX_MAX) -> None:
        now, target = self._group.clock(), min(last, self._group.started().replica.applied_index)
        while self.index < target:
            try:
                export = await self._exporter.log_after(self.index, LOG_FILE_BYTES_MAX, last)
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

    async def _resume(self) -> bool:
        """Find this cluster's folder and its last index. Returns False if it has none."""
        _, folders = await self._worker.run(self._store.children)
        for folder in layout.folders_of(folders, self._group.cluster.cluster_id):
            parts = await self._worker.run(self._newest_chain, folder)
            try:
                ends, defect = await self._worker.run(self._inspect_ends, parts)
            except FormatUnknown as error:
                logger.warning("%s: not continuing this backup: %s", self._config.node_id, error)
                continue
            is_ours = bool(ends) and await self._exporter.has_written(ends[-1].manifest)
            is_ours &= not defect or parts[-1].last_index <= self._group.started().replica.applied_index
            if defect and (is_ours or folder == self._losses.folder):
                self._report_corrupt(defect)
            if is_ours:
                await self._losses.watch(self._worker, folder, parts[0].last_index)
                self._folder, self._snapshot, self.index = folder, parts[0].name, parts[-1].last_index
                self._new_folder = ""
                self._found_other_keys = any(each.recipients != self._recipients.fingerprint for each in ends)
                self._found_term = ends[-1].manifest.last_mark.term
                if defect or self._found_other_keys:
                    self._request_snapshot()
                await self._measure_age(parts[-1])
                return True
            if defect:
                logger.warning("%s: not continuing this backup: %s", self._config.node_id, defect)
        return False

    def _inspect_ends(self, parts: list[BackupPart]) -> tuple[list[Receipt], str]:
        """The first and the last readable file of a chain, and any defect on the way to them."""
        ends, defect = [], ""
        for inwards in (parts, parts[::-1]):
            for part in inwards:
                try:
                    ends.append(part.inspect(self._store))
                    break
                except BackupCorrupt as error:
                    defect = str(error)
        return ends, defect

    async def _check_not_the_originals(self) -> None:
        """A test cluster usually starts with its original's settings.

        Its folder beside the original's would make a restore from the whole location ambiguous.
        """
        original = original_of(self._group.started().replica.core.membership)
        if original is None:
            return
        _, folders = await self._worker.run(self._store.children)
        for folder in layout.folders_of(folders, self._group.cluster.cluster_id):
            ends, _ = await self._worker.run(self._inspect_ends, await self._worker.run(self._newest_chain, folder))
            if any(original in (each.manifest.source.history_id, *each.manifest.source.ancestry) for each in ends):
                raise BackupStoreFailed(
                    f"{self._store.describe()} has the backups of the cluster that this one was copied from; "
                    "set another backup_to, or none"
                )

    async def _start_folder(self) -> None:
        await self._check_not_the_originals()
        await self._losses.check_snapshots(self._worker)  # the upload may fail, or take long
        if not self.index:  # no leader has uploaded anything since this node started
            self.complete_at = min(self.complete_at, self._target.started_at)
        begun = await self._begun_folder()
        self._new_folder = begun or self._new_folder or layout.new_name(self._group.cluster.cluster_id)
        self._folder, self._snapshot, self.index = self._new_folder, "", 0
        # A former leader may yet complete a snapshot there, from which no log leads to this one.
        await self._start_from_snapshot(follows_gap=bool(begun))
        self._new_folder = ""
        await self._losses.watch(self._worker, self._folder, self.index)
        logger.info("%s: continuous backup started in %s", self._config.node_id, self._store.describe(self._folder))

    async def _begun_folder(self) -> str:
        """The folder in which an upload of this cluster's first snapshot has left files, if any."""
        if self._group.started().replica.application.checkpoints.files is not None:
            _, folders = await self._worker.run(self._store.children)
            for folder in layout.folders_of(folders, self._group.cluster.cluster_id)[:1]:
                if await self._worker.run(self._files.is_begun, folder, self._exporter.history_id):
                    return folder
        return ""

    async def _measure_age(self, newest: BackupPart) -> None:
        """Count from the first entry that the store lacks, which may be a former leader's."""
        if self.index < self._group.started().replica.applied_index:
            try:
                missing_since = await self._exporter.appended_at(self.index + 1)
            except HistoryCompacted:
                missing_since = newest.unix_ms / 1000
            self.complete_at = min(self.complete_at, self._clock_at(missing_since))

    def _newest_chain(self, folder: str) -> list[BackupPart]:
        snapshots = layout.list_snapshots(self._store, folder)
        if not snapshots:
            return []
        return layout.chain(snapshots[-1], layout.list_log(self._store, folder, snapshots[-1].last_index))

    async def _skip_gap(self) -> None:
        first = self.index + 1
        await self._start_from_snapshot(follows_gap=True)
        self._target.add_gap(
            f"entries {first} to {self.index} were compacted before they could be uploaded; the backup continues "
            "from a snapshot, and has no restore points in between"
        )

    async def _start_from_snapshot(self, *, follows_gap: bool) -> None:
        async with self._exporter.export(fresh=self._needs_fresh, with_log=False, shares_files=True) as export:
            manifest = msgspec.structs.replace(export.manifest, follows_gap=follows_gap)
            unpaced = export._replace(manifest=manifest).unpaced()  # writes are at risk
            self._snapshot, self.index = await self._upload(unpaced), manifest.last_index

    async def _upload(self, export: BackupExport, name: str = "") -> str:
        name = name or layout.part_name(self._folder, export.manifest)
        if export.files is not None:
            export = export._replace(manifest=await self._files.upload(self._folder, export.manifest, export.files))
        try:
            self._target.add(
                "uploaded_bytes", await write_archive(self._store, name, export, recipients=self._recipients)
            )
        except SnapshotCorrupt:
            self._needs_fresh = True
            raise
        if export.manifest.snapshot is None:
            self._merger.remember(name, export.manifest)
        else:
            self._needs_fresh = False
        return name

    # -- snapshots and retention ------------------------------------------------------------------

    def _request_snapshot(self) -> None:
        if not self._needs_snapshot:
            self._needs_snapshot = True
            self._is_maintenance_due.set()

    async def _renew_snapshot(self) -> None:
        """Upload a snapshot on request, or when `renewal` finds that one is due."""
        folder, index, newest = self._folder, self.index, self._snapshot
        parts = await self._worker.run(self._newest_chain, folder)
        if not parts or parts[-1].last_index < index:
            self._snapshot = ""  # a file was deleted; upload its entries again
            return
        snapshot, *log = parts
        if log and self._shared_sizes[0] != snapshot:
            self._shared_sizes = snapshot, await self._worker.run(self._sizes_of_shared_files, snapshot)
        due = renewal(snapshot, log, time.time(), self._config.backup_retention_seconds, self._shared_sizes[1])
        is_overdue = self._needs_snapshot or due is Renewal.OVERDUE
        has_newer = self._group.started().replica.state.snapshots.stored.index > snapshot.last_index
        if not is_overdue and not (has_newer and due is Renewal.IF_AVAILABLE):
            return
        is_fresh = is_overdue or self._needs_fresh
        async with self._exporter.export(fresh=is_fresh, with_log=False, shares_files=True) as export:
            # A successor resumes at the newest snapshot, so the log before it must be complete.
            while self._folder == folder and self.index < export.manifest.last_index:
                if "upload" in self.errors:
                    return
                if self._is_snapshot_of_former_code:
                    self._is_due.set()
                await asyncio.sleep(_POLL_SECONDS)
            if self._snapshot != newest:  # after a gap, the log does not lead to this one
                return
            # At the same index it must sort after the last one, and not overwrite it: the fault may
            # be in the link to the store, and that file intact.
            is_repeat = export.manifest.last_index == snapshot.last_index
            version = export.manifest.source.cluster_version
            name = layout.snapshot_name(folder, snapshot.last_index, snapshot.unix_ms + 1, version) if is_repeat else ""
            name = await self._upload(export, name) if self._folder == folder else ""
        self._needs_snapshot &= not is_overdue
        if self._folder == folder and self._snapshot:
            self._snapshot = max(self._snapshot, name)

    def _sizes_of_shared_files(self, snapshot: BackupPart) -> list[int]:
        if self._group.started().replica.application.checkpoints.files is not None:
            with suppress(BackupCorrupt, FormatUnknown):  # verification reports it
                keys, copies = claims.keys_of(self._store, snapshot), list_copies(self._store, snapshot.folder)
                return [copies[key].size_bytes for key in keys if key in copies]
        return []

    async def _verify(self) -> None:
        """Read what a restore of the newest point needs. A new snapshot supersedes a defect."""
        self.verifier.forget()
        with suppress(BackupCorrupt, BackupStoreFailed):  # a former leader may have replaced or merged a file
            await self._read_newest()
            return
        try:
            await self._read_newest()
        except BackupCorrupt as error:
            self._report_corrupt(str(error))
            if isinstance(error, CopiesCorrupt):
                self._files.corrupt.update(error.names)
            self._needs_snapshot = True
            await self._renew_snapshot()
            await self._read_newest()

    async def _read_newest(self) -> None:
        folder, index = self._folder, self.index
        parts = await self._worker.run(self._newest_chain, folder)
        if not parts or parts[-1].last_index < index:  # `_renew_snapshot` has them uploaded again
            raise BackupStoreFailed(f"{self._store.describe(folder)}: files up to index {index} are missing")
        if await self.verifier.read(parts) != {self._recipients.fingerprint}:
            logger.warning(
                "%s: the newest backup has files that do not match backup_recipients; uploading a snapshot",
                self._config.node_id,
            )
            self._request_snapshot()
        self._defect = ""

    def _report_corrupt(self, defect: str) -> None:
        if defect != self._defect:
            self._defect = defect
            self._target.add_gap(f"{defect}; restore points from that file to the next snapshot may be lost")

    async def _check_history(self) -> None:
        with Worker() as worker:  # it may take long
            await self._losses.check_log(worker, await self._losses.check_snapshots(worker))

    async def _merge(self) -> None:
        await self._merger.merge(self._folder, self._upload)

    async def _prune(self) -> None:
        folder, retention_ms = self._folder, 1000 * self._config.backup_retention_seconds
        oldest = 1000 * time.time() - retention_ms, self._group.started().replica.cluster_time - retention_ms
        # A full store cannot take the third snapshot that would let the first one expire.
        is_full = bool(self._out_of_space)
        with Worker() as worker:  # it may take long
            for kept in (retention.SNAPSHOTS_KEPT_MIN, 1) if is_full else (retention.SNAPSHOTS_KEPT_MIN,):
                base = await worker.run(retention.retention_base, self._store, folder, *oldest, kept)
                if base is None or not await worker.run(retention.expired, self._store, folder, base):
                    continue
                if await worker.run(self._store.keeps_versions, base.name):
                    self._target.note_versioning()
                    if kept == 1:  # giving up the spare snapshot would free no space
                        return
                if await self._is_intact(base, is_last=kept == 1):
                    await worker.run(retention.prune, self._store, folder, base)
                    return  # this may have freed enough

    async def _is_intact(self, base: BackupPart, *, is_last: bool) -> bool:
        """Whether a snapshot can stand in for its predecessors. It may never have been read.

        One that will be the last copy is read in full, even if verification is disabled.
        """
        if base != self._corrupt_base and (is_last or self._config.backup_verify_seconds < math.inf):
            if is_last:
                self.verifier.forget()
            try:
                await self.verifier.read([base])
            except BackupCorrupt as error:
                self._corrupt_base = base
                self._report_corrupt(str(error))
        return base != self._corrupt_base
