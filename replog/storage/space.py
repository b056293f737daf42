"""Free space of a data directory, and the file `reserve`, which holds some back.

The reserve is preallocated, so that it survives when another program fills the disk. It shrinks in
small steps, just before the node needs them, and grows again once the disk has space. Its contents
mean nothing, and it may be deleted at any time.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final, NamedTuple

from replog import wal
from replog.config import KIB, MIB, NodeConfig
from replog.errors import DiskFull
from replog.filesystem import FileSystem, disk_space, is_disk_full, join
from replog.storage import state_directory
from replog.storage.files import open_or_create
from replog.storage.snapshots.store import SnapshotStore
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY

FILE_NAME: Final = "reserve"
_RESERVE_SHARE: Final = 16
_SEGMENT_SHARE: Final = 32
"""The reserve and one segment take at most 1/n of a filesystem."""
_SEGMENT_BYTES_MIN: Final = 4 * KIB
_SHARE_BYTES_MIN: Final = 32 * MIB
"""A disk may be full just briefly, and tiny segments would slow the node until it restarts."""
_METADATA_BYTES: Final = 16 * KIB
"""Enough for a new hard state and a new segment's header."""
_DATABASE_BYTES: Final = 256 * KIB
"""Enough for the files that a database writes when it is opened."""
_RELEASE_STEPS: Final = 32


class Space(NamedTuple):
    """One measurement, in bytes."""

    free_bytes: int
    """Available on the filesystem. It excludes the next two."""
    held_bytes: int
    """In the reserve."""
    preallocated_bytes: int
    """Unused in the last segment."""
    reserve_bytes: int
    """The size of a complete reserve."""
    segment_bytes: int
    snapshot_bytes: int
    """The size of the newest snapshot."""
    log_bytes: int
    """The size of the segments that have entries after that snapshot."""
    passing_bytes: int
    """In the snapshot that is being written, and in older ones, which can be dropped."""
    trailing_bytes: int = 0
    """In the segments that the newest snapshot covers, which can be dropped too."""


def fitted(fs: FileSystem, directory: str, node: NodeConfig) -> NodeConfig:
    """`node`, with segments and a reserve that suit the space which other programs leave to it.

    Otherwise compaction could not free space, or a small state would count as too large.
    """
    found = disk_space(fs, directory)
    if found is None:
        return node
    free_bytes, capacity_bytes = found
    held_bytes = _size(fs, join(directory, FILE_NAME))
    parts = [path for name in (WAL_DIRECTORY, SNAPSHOT_DIRECTORY) if fs.exists(path := join(directory, name))]
    used_bytes = sum(_size(fs, join(path, name)) for path in parts for name in fs.list(path))
    share_bytes = max(_SHARE_BYTES_MIN, free_bytes + held_bytes + used_bytes)
    return replace(
        node,
        segment_bytes_max=_segment_bytes(node, min(capacity_bytes, share_bytes)),
        disk_reserve_bytes=min(node.disk_reserve_bytes, max(held_bytes, share_bytes // _RESERVE_SHARE)),
    )


def _segment_bytes(node: NodeConfig, capacity_bytes: int) -> int:
    return min(node.segment_bytes_max, max(_SEGMENT_BYTES_MIN, capacity_bytes // _SEGMENT_SHARE))


def free_space_to_start(fs: FileSystem, directory: str) -> None:
    """On a full disk, release enough of the reserve to write the hard state and open the state."""
    needed_bytes = _DATABASE_BYTES if fs.exists(join(directory, state_directory.NAME)) else _METADATA_BYTES
    found = disk_space(fs, directory)
    if found is not None and found[0] < needed_bytes:
        path = join(directory, FILE_NAME)
        if held_bytes := _size(fs, path):
            _resize(fs, path, max(0, held_bytes - needed_bytes))


def spending_reserve(fs: FileSystem, directory: str, step: Callable[[], None]) -> None:
    """Run `step`, and repeat it with half of the reserve for as long as it finds the disk full.

    Raises what `step` raises.
    """
    path = join(directory, FILE_NAME)
    while True:
        try:
            step()
        except (OSError, DiskFull) as error:
            is_full = isinstance(error, DiskFull) or is_disk_full(error)
            if not is_full or not (held_bytes := _size(fs, path)):
                raise
            _resize(fs, path, held_bytes // 2 if held_bytes > _METADATA_BYTES else 0)
            if _size(fs, path) == held_bytes:
                raise
        else:
            free_space_to_start(fs, directory)
            return


def _size(fs: FileSystem, path: str) -> int:
    try:
        return fs.size(path)
    except OSError:
        return 0


def _resize(fs: FileSystem, path: str, size_bytes: int) -> None:
    with suppress(OSError), closing(open_or_create(fs, path)) as file:
        if size_bytes > file.size():
            file.allocate(size_bytes)
        else:
            file.truncate(size_bytes)
            file.sync()  # a journaling filesystem reuses the blocks only after that


class DirectorySpace:
    """No method raises `OSError`: a reserve that cannot be changed stays as it is."""

    def __init__(
        self, fs: FileSystem, directory: str, node: NodeConfig, snapshots: SnapshotStore, log: Callable[[], wal.Log]
    ) -> None:
        self._fs = fs
        self._directory = directory
        self._path = join(directory, FILE_NAME)
        self._node = node
        self._snapshots = snapshots
        self._log = log

    def measure(self) -> Space | None:
        """None if the filesystem does not report its size. It does not wait for an append."""
        found = disk_space(self._fs, self._directory)
        if found is None:
            return None
        free_bytes, capacity_bytes = found
        newest, segments = self._snapshots.newest(), self._log()._replog_peek_segments()
        covered = newest.index if newest is not None else 0
        return Space(
            free_bytes=free_bytes,
            held_bytes=_size(self._fs, self._path),
            preallocated_bytes=max(0, _size(self._fs, segments[-1].path) - segments[-1].end_offset),
            reserve_bytes=min(self._node.disk_reserve_bytes, capacity_bytes // _RESERVE_SHARE),
            segment_bytes=_segment_bytes(self._node, capacity_bytes),
            snapshot_bytes=newest.size_bytes if newest is not None else 0,
            log_bytes=sum(each.end_offset for each in segments if each.next_sequence > covered + 1),
            passing_bytes=sum(each.size_bytes for each in self._snapshots.all()[:-1]) + self._snapshots.written_bytes,
            trailing_bytes=sum(each.end_offset for each in segments[:-1] if each.next_sequence <= covered + 1),
        )

    def hold(self, size_bytes: int) -> None:
        """Grow or shrink the reserve to this size."""
        _resize(self._fs, self._path, size_bytes)

    def release(self, size_bytes: int) -> None:
        """Give up enough of the reserve for a write of this size, and a step more."""
        held_bytes = _size(self._fs, self._path)
        if held_bytes:
            self.hold(max(0, held_bytes - size_bytes - max(_METADATA_BYTES, held_bytes // _RELEASE_STEPS)))

    def drop_fallbacks(self) -> None:
        """Remove all snapshots but the newest."""
        self._snapshots.prune(1)
