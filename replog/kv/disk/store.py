"""The key-value state machine on the disk engine."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from threading import Event
from typing import BinaryIO, Final

import msgspec

from replog.config import check_whole
from replog.errors import DiskFull, SnapshotCorrupt
from replog.kv.disk import CACHE_BYTES_DEFAULT, CACHE_BYTES_RANGE
from replog.kv.disk import versions as engine
from replog.kv.disk.database import RocksDatabase, load_rocksdb
from replog.kv.disk.generations import Generations
from replog.kv.disk.rows import SAVED_KEY, Saved
from replog.kv.disk.transactions import DiskTransactions
from replog.kv.disk.versions import DiskVersions
from replog.kv.snapshot import read_state
from replog.kv.store import IDLE_WRITES, KeyValueStore
from replog.statemachine import Checkpoint, CommandError, DiskStateMachine
from replog.types import Index, Term, Time

_FLUSH_WAIT_SECONDS: Final = 0.005
"""Backpressure: the wait per batch while commands fill the buffers faster than they are flushed."""
_GETS_MAX: Final = 8
"""Keys that are looked up between two checks of the time, while reads are fast."""


class DiskKeyValueStore(KeyValueStore, DiskStateMachine):
    """A `KeyValueStore` whose keys and values are on disk, so they need not fit in memory.

    It has the same results and snapshots, so one cluster may have nodes of both classes. It needs
    the `disk` extra, and raises `ConfigError` without it.
    """

    _replog_traits = KeyValueStore._replog_traits  # repeated, to mark this class as built in
    _counts_as = KeyValueStore
    """See `replog.node.machine_kind.peers.machine_name`."""
    _gets_max = 1

    def __init__(self, *, cache_bytes: int = CACHE_BYTES_DEFAULT) -> None:
        """`cache_bytes` is the size of the read cache. The page cache adds to it."""
        check_whole("cache_bytes", cache_bytes, *CACHE_BYTES_RANGE)
        load_rocksdb()
        super().__init__()
        self._cache_bytes = cache_bytes
        self._disk: DiskVersions | None = None
        """`versions`, once the store is open."""
        self._generations: Generations | None = None
        self._flushed = Event()
        """Clear while a flush runs."""
        self._flushed.set()
        self._index_at_tick: Index | None = None

    def _opened(self) -> tuple[DiskVersions, Generations]:
        assert self._disk is not None, "the node opens the store"
        assert self._generations is not None
        return self._disk, self._generations

    def open(self, directory: str) -> bytes | None:
        self._generations = generations = Generations(directory)
        path = generations.current
        versions = DiskVersions(
            RocksDatabase(path or generations.add(), self._cache_bytes, create=path is None), self._step_clock
        )
        try:
            saved = _load(versions) if path is not None else None
            self._install(saved.head if saved is not None else KeyValueStore()._head(0), versions, DiskTransactions)
        except BaseException as error:
            versions.release()
            if isinstance(error, SnapshotCorrupt):
                raise versions.database.corrupt(str(error)) from None
            raise
        self._disk = versions
        if saved is None:
            return None
        generations.remove_others()
        return saved.record

    def close(self) -> None:
        self.versions.release()

    def checkpoint(self, checkpoint: Checkpoint) -> Callable[[], None]:
        versions, generations = self._opened()
        head, (totals, commit) = self._head(versions.stored), versions.seal()

        def flush() -> None:
            self._flushed.clear()
            try:
                commit([(SAVED_KEY, Saved(checkpoint.encode(), head, totals).encode())])
                generations.switch_to(versions.database.path)
            finally:
                self._flushed.set()

        return flush

    def needs_checkpoint(self) -> bool:
        versions, _ = self._opened()
        if versions.database.failure is not None:
            raise versions.database.failure
        return versions.buffered_bytes >= engine.BUFFER_BYTES or versions.has_garbage

    def checkpoint_space_needed(self) -> int:
        """The buffers, and a copy of all data for a snapshot or a rewrite."""
        versions, _ = self._opened()
        return versions.database.copy_bytes() + 2 * versions.unstored_bytes

    def _replog_run_background_step(self) -> None:
        """Freeing is slower here than on a leader in memory, whose entries may end too soon."""
        is_idle, self._index_at_tick = self._index_at_tick == self.applied_index, self.applied_index
        self.versions.clean(IDLE_WRITES if is_idle else engine.STEP)

    def _clean_while_idle(self) -> None:
        """Under a node, ticks do this. A busy store also has entries without commands."""
        if self._index_at_tick is None:
            super()._clean_while_idle()

    def restore(self, source: BinaryIO) -> None:
        """The snapshot is loaded into a new database, which the next checkpoint makes current.

        The old one is removed first only if the disk cannot hold both.
        """
        try:
            self.__restore(source)
        except DiskFull:
            versions, generations = self._opened()
            versions.release()
            generations.remove_all()
            source.seek(0)
            self.__restore(source)

    def __restore(self, source: BinaryIO) -> None:
        _, generations = self._opened()
        path = generations.add()
        versions = DiskVersions(RocksDatabase(path, self._cache_bytes, create=True), self._step_clock)
        try:
            head = read_state(source, versions)
            self._install(head, versions, DiskTransactions)
        except BaseException:
            versions.release()
            generations.remove(path)
            raise
        self._disk = versions

    def _apply_some(
        self, first_index: Index, term: Term, time: Time, payloads: Sequence[bytes], is_over: Callable[[], bool]
    ) -> list[bytes | CommandError]:
        if not self._flushed.is_set() and self._opened()[0].buffered_bytes > 2 * engine.BUFFER_BYTES:
            self._flushed.wait(_FLUSH_WAIT_SECONDS)
        return super()._apply_some(first_index, term, time, payloads, is_over)

    def _start_queries(self, requests: Sequence[bytes]) -> Sequence[bytes | Exception | Generator[None, None, bytes]]:
        is_over = self.versions.step_timer()
        answers = super()._start_queries(requests)
        self._gets_max = 1 if is_over and is_over() else min(2 * self._gets_max, _GETS_MAX)
        return answers


def _load(versions: DiskVersions) -> Saved:
    """Read the last checkpoint into the empty `versions`."""
    try:
        saved = msgspec.msgpack.decode(versions.database.get(SAVED_KEY) or b"", type=Saved)
    except msgspec.MsgspecError:
        raise versions.database.corrupt("its checkpoint is missing or invalid") from None
    head = saved.head
    versions.resume(saved.totals, head.count)
    versions.compacted, versions.kept, versions.sum = head.compacted, head.kept or 0, head.sum
    return saved
