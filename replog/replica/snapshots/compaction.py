"""`Compaction`: decides how much of the log a snapshot lets the node remove."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from functools import partial

from replog.config import NodeConfig
from replog.replica.apply import Applier
from replog.replica.context import ReplicaContext
from replog.replica.effects import AwaitAppends, Effect, on_disk
from replog.replica.snapshots.absences import STATE_BYTES_MIN, STATE_SHARE, Absences
from replog.replica.snapshots.transfer import SnapshotStreams
from replog.replica.stored_snapshots import StoredSnapshots
from replog.storage.data_directory import data_directory_of
from replog.types import INDEX_MAX, Index, SnapshotMeta


class Compaction:
    def __init__(
        self, context: ReplicaContext, applier: Applier, stored: StoredSnapshots, streams: SnapshotStreams
    ) -> None:
        self._config = context.config
        self._core = context.core
        self._storage = context.storage
        self._applier = applier
        self._application = applier.application
        self._stored = stored
        self._streams = streams
        self._absences = Absences(context.node_id, context.core, context.capabilities.is_connected)

    def reconfigure(self, config: NodeConfig) -> None:
        self._config = config

    def after_snapshot(self, meta: SnapshotMeta, *, is_early: bool) -> Iterator[Effect]:
        """Remove the entries that `meta` covers, except for those that peers may still need."""
        yield AwaitAppends()  # the storage cannot measure its log during a write
        upto = yield from self._spare_absent(meta, self._trailing_index(is_early=is_early))
        yield from self._compact(meta, upto)

    def _trailing_index(self, *, is_early: bool) -> Index:
        """The last entry to remove. Followers and subscribers lose none to an early snapshot."""
        config = self._config
        entries, size_bytes = config.trailing_entries, config.trailing_bytes
        if is_early:
            intervals = max(1, config.snapshots_retained - 1)  # since the oldest snapshot
            entries = max(entries, intervals * config.snapshot_entries or INDEX_MAX)
            size_bytes = max(size_bytes, intervals * config.snapshot_bytes or INDEX_MAX)
        return max(self._applier.applied_index - entries, self._storage.trailing_index(size_bytes))

    def _spare_absent(self, meta: SnapshotMeta, upto: Index) -> Generator[Effect, None, Index]:
        """Lower `upto` if a member could still catch up from the log (`absences`)."""
        needed = self._absences.newest_needed(upto)
        if needed is None or not (self._config.trailing_entries and self._config.trailing_bytes):
            return upto
        state_bytes, directory = meta.size_bytes, data_directory_of(self._storage)
        if self._application.disk_machine is not None and directory is not None:
            state_bytes = yield from on_disk(directory.state_directory.size_bytes)
        bound = self._storage.trailing_index(state_bytes // STATE_SHARE)
        return min(upto, bound) if state_bytes >= STATE_BYTES_MIN and bound <= needed else upto

    def compact_fully(self) -> Generator[Effect, None, bool]:
        """Compact without keeping trailing entries. Returns whether that removed any."""
        first_index = self._storage.first_index
        self._streams.stop_waiting()
        if self._stored.meta is not None and first_index <= self._stored.meta.index and not self._stored.is_lost:
            yield from self._compact(self._stored.meta, self._stored.meta.index)
        return self._storage.first_index != first_index

    def compact_up_to(self, index: Index) -> Iterator[Effect]:
        """As `compact_fully`, but keep the entries after `index`."""
        if self._stored.meta is not None:
            self._streams.stop_waiting()
            yield from self._compact(self._stored.meta, index)

    def _compact(self, meta: SnapshotMeta, upto: Index) -> Iterator[Effect]:
        """Remove the entries up to `upto` that `meta` covers and no transfer needs."""
        core = self._core
        upto = min(meta.index, upto, self._streams.keep_behind(), core.retain_index - 1)
        first_index = yield from on_disk(partial(self._storage.compact, upto))
        core.compacted(first_index, meta)
