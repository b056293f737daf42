"""Removes the log and the snapshots up to an index, whatever the settings would keep.

It uses only what a full disk also does, and a rollover: a checkpoint, the removal of the older
snapshots, and compaction. So the state is durable before any of its entries is removed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from replog.replica.effects import DiskWork, Effect, repair_step
from replog.replica.inputs import Inputs
from replog.replica.snapshots.coordinator import Snapshots
from replog.storage.data_directory import DiskStorage
from replog.types import Index


class Purge:
    """Run `step` as a job of `Agenda.after_writes`, again and again, until `is_done`."""

    def __init__(
        self, directory: DiskStorage, snapshots: Snapshots, index: Index, may_remove: Callable[[Index], bool]
    ) -> None:
        """`may_remove` says whether followers and backups can do without the log up to an index."""
        self._directory, self._snapshots, self._index, self._may_remove = directory, snapshots, index, may_remove

    @property
    def is_done(self) -> bool:
        directory = self._directory
        return directory.first_index > self._index and all(each.index >= self._index for each in directory.snapshots())

    def step(self, _inputs: Inputs) -> Iterator[Effect]:
        directory, snapshots = self._directory, self._snapshots
        if self.is_done:
            return
        if (end := directory._replog_sealed_end(self._index)) is None:
            yield repair_step(directory._replog_seal_segment)
        elif snapshots.stored.index < end or snapshots.stored.is_lost:
            yield from snapshots.take_soon()
        elif not snapshots.stored.is_writing and self._may_remove(end):
            yield DiskWork(directory.space.drop_fallbacks)
            yield from snapshots.compaction.compact_up_to(end)
