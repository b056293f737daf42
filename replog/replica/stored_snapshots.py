"""`StoredSnapshots`: which snapshot is on the disk, and whether another is being written."""

from __future__ import annotations

from replog.types import Index, SnapshotMeta


class StoredSnapshots:
    """Invariant: at most one snapshot is being written."""

    def __init__(self, meta: SnapshotMeta | None) -> None:
        self.meta = meta
        """The newest durable snapshot."""
        self.is_writing = False
        self.is_flushing = False
        """A flush of a `DiskStateMachine` runs beside that snapshot, or without one."""
        self._lost: SnapshotMeta | None = None

    @property
    def index(self) -> Index:
        """The index of the newest durable snapshot; 0 when there is none."""
        return self.meta.index if self.meta is not None else 0

    @property
    def is_lost(self) -> bool:
        """Whether the file of `meta` has turned out to be corrupt."""
        return self._lost is not None and self._lost is self.meta

    def is_improved_by(self, index: Index, *, is_full: bool) -> bool:
        """Whether a snapshot at `index` would be newer, more complete or no longer corrupt."""
        is_partial = self.meta is not None and (self.meta.is_checkpoint or self.meta.needs_files)
        return index > self.index or (index == self.index and (self.is_lost or (is_full and is_partial)))

    def begin_write(self) -> None:
        assert not self.is_writing
        self.is_writing = True

    def end_write(self) -> None:
        self.is_writing = False

    def begin_flush(self) -> None:
        self.is_flushing = True

    def end_flush(self) -> None:
        self.is_flushing = False

    def add(self, meta: SnapshotMeta) -> None:
        """A snapshot that this node has written or received has become durable."""
        self.meta = meta

    def lose(self) -> None:
        """The file of `meta` is corrupt, so a snapshot at the same index is useful again."""
        self._lost = self.meta
