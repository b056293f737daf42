"""Notices that restore points have disappeared from the store.

Only retention may delete files. It deletes from the oldest on, and leaves a snapshot from before
its period. Anything else that is missing was lost, as to an unmounted disk or a lifecycle rule.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import pairwise

from replog.backup import layout
from replog.backup.interface import BackupStore
from replog.backup.layout import BackupPart
from replog.backup.worker import Worker
from replog.errors import BackupCorrupt
from replog.types import INDEX_MAX, Index


class Losses:
    """What one node has seen of its cluster's backup, in any role. It reports each loss once."""

    def __init__(self, store: BackupStore, retention_seconds: float, report: Callable[[str], None]) -> None:
        self.folder = ""
        """The folder that is watched; empty if none is known."""
        self.store, self._retention_seconds, self._report = store, retention_seconds, report
        self._first_index: Index = 0
        self._checked_index: Index = 0
        """The snapshot at which the log that was checked last begins."""
        self._log_ends: dict[tuple[BackupPart, BackupPart], Index] = {}
        """Where the log between two adjacent snapshots ended when it was last checked."""

    def read_from(self, store: BackupStore) -> None:
        self.store = store

    async def watch(self, worker: Worker, folder: str, first_index: Index) -> None:
        """Check the former folder, and turn to one that has a snapshot at `first_index`."""
        if folder != self.folder:
            await self.check_snapshots(worker)
            self.folder, self._first_index = folder, first_index
        await self.check_snapshots(worker)

    async def check_snapshots(self, worker: Worker) -> list[BackupPart]:
        """Report if the backup begins later than it did, or is gone. Returns its snapshots."""
        folder, first = self.folder, self._first_index
        snapshots = await worker.run(layout.list_snapshots, self.store, folder) if folder else []
        if not folder or (folder, first) != (self.folder, self._first_index):  # another check was faster
            return []
        if not snapshots:
            self.folder = ""
            self._lost(folder, "all its snapshots have disappeared; check that the location is mounted")
            return []
        oldest = snapshots[0]
        if oldest.last_index > first and oldest.unix_ms / 1000 > time.time() - self._retention_seconds:
            self._lost(folder, f"the snapshots before index {oldest.last_index} have disappeared")
        self._first_index = oldest.last_index
        return snapshots

    async def check_log(self, worker: Worker, snapshots: Sequence[BackupPart]) -> None:
        """Check the log between two of `snapshots`, in rotation: a whole listing takes long."""
        folder, spans = self.folder, [span for span in pairwise(snapshots) if span[0].last_index < span[1].last_index]
        if not spans:
            return
        base, following = span = next((span for span in spans if span[0].last_index > self._checked_index), spans[0])
        self._checked_index = base.last_index
        # The file that reaches `following` rarely ends after the next snapshot.
        upto = next((each.last_index for each in snapshots if each.last_index > following.last_index), INDEX_MAX)
        end, expected = await worker.run(self._end_of_log, folder, base, following, upto)
        if end < self._log_ends.get(span, expected):
            self._lost(folder, f"log files between index {end} and {following.last_index} have disappeared")
        self._log_ends = {each: self._log_ends[each] for each in spans if each in self._log_ends} | {span: end}

    def _end_of_log(self, folder: str, base: BackupPart, following: BackupPart, upto: Index) -> tuple[Index, Index]:
        """Where the log from `base` to `following` ends, and how far it must once have reached."""
        log, expected = layout.list_log(self.store, folder, base.last_index, upto), following.last_index
        if (end := layout.chain(base, log)[-1].last_index) < expected:
            with suppress(BackupCorrupt):
                if following.inspect(self.store).manifest.follows_gap:  # that was reported at the time
                    return end, max((part.last_index for part in log if part.last_index < expected), default=end)
            end = layout.chain(base, layout.list_log(self.store, folder, base.last_index))[-1].last_index
        return min(end, expected), expected

    def _lost(self, folder: str, what: str) -> None:
        self._report(f"restore points were lost from {self.store.describe(folder)}: {what}")
