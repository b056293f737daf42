"""Keeps the files of this node's snapshots in the pool for as long as someone reads them.

A snapshot that only lists its files is cheap to take, and would keep deleted files on the disk. So
it is not saved for later: once its readers are done, it counts as a checkpoint.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from replog.replica.effects import Compute
from replog.statemachine import StateFile
from replog.storage.file_pool import FilePool
from replog.types import Index, SnapshotMeta

_UNUSED_TICKS: Final = 200
"""Time enough for the caller that has requested a snapshot to begin reading it."""


@dataclass(slots=True)
class _Pin:
    files: Sequence[StateFile]
    readers: int = 0
    unused_ticks: int = 0


class Pins:
    def __init__(self, pool: FilePool) -> None:
        self._pool = pool
        self._pins: dict[Index, _Pin] = {}
        self._is_sweeping = False

    def add(self, index: Index, files: Sequence[StateFile]) -> None:
        """Call it in the snapshot's thread, before another flush can begin. Raises `OSError`."""
        self._pool.pin(index, files)
        self._pins.setdefault(index, _Pin(files)).unused_ticks = 0

    def has(self, meta: SnapshotMeta) -> bool:
        return meta.index in self._pins

    def size_bytes(self, meta: SnapshotMeta) -> int:
        pin = self._pins.get(meta.index)
        return sum(each.size_bytes for each in pin.files) if pin is not None else 0

    @contextmanager
    def reading(self, meta: SnapshotMeta) -> Iterator[None]:
        """Keep the files of `meta` during this block, if they are still pinned."""
        pin = self._pins.get(meta.index, _Pin(()))
        pin.readers += 1
        try:
            yield
        finally:
            pin.readers -= 1

    def tick(self, sending: Collection[Index], *, may_sweep: bool) -> Iterator[Compute]:
        """Release unused pins. No snapshot may be in the making."""
        for index, pin in list(self._pins.items()):
            pin.unused_ticks = 0 if pin.readers or index in sending else pin.unused_ticks + 1
            if pin.unused_ticks >= _UNUSED_TICKS:
                del self._pins[index]
                self._pool.release(index)
        if may_sweep and not (self._pool.is_swept or self._is_sweeping):
            self._is_sweeping = True
            yield Compute(self._sweep, self._swept)

    def _sweep(self) -> None:
        with suppress(OSError):  # the next sweep tries again
            self._pool.sweep()
            self._pool.unlink_reused()

    def _swept(self) -> None:
        self._is_sweeping = False
