"""The disk space that a database needs.

A commit writes new pages to SQLite's WAL, and then to the file. A snapshot copies the file twice.
Free pages are returned by an incremental vacuum, since VACUUM may change rowids.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import Final, NamedTuple

from replog.errors import DiskFull
from replog.filesystem import free_bytes

_MARGIN_BYTES_MAX: Final = 128 << 20


class PageUsage(NamedTuple):
    """The size of a database, with its open transaction."""

    total_bytes: int = 0
    free_bytes: int = 0
    page_bytes: int = 0

    @property
    def used_bytes(self) -> int:
        return self.total_bytes - self.free_bytes

    @property
    def is_sparse(self) -> bool:
        """Whether more pages are free than new rows are likely to reuse soon."""
        return self.free_bytes > max(1 << 20, self.total_bytes // 4)

    @classmethod
    def of(cls, connection: sqlite3.Connection) -> PageUsage:
        names = ("page_size", "page_count", "freelist_count")
        size, total, free = (connection.execute(f"PRAGMA {name}").fetchall()[0][0] for name in names)
        return cls(total * size, free * size, size)

    def needed_bytes(self, path: Path) -> int:
        """See `checkpoint_space_needed`. Temporary files already hold a part of it."""
        taken_bytes = sum(map(_size, [Path(f"{path}-wal"), *path.parent.glob("*.tmp")]))
        # The leader's last writes overshoot its threshold, and a snapshot must still fit then.
        margin_bytes = min(self.used_bytes // 6, _MARGIN_BYTES_MAX)
        return max(0, self._growth_bytes(path) + 2 * self.used_bytes + margin_bytes - taken_bytes)

    def check_commit(self, path: Path) -> None:
        """Raise `DiskFull` if a commit cannot fit. One that fails loses the open transaction."""
        _require(path, 2 * self._growth_bytes(path) - _size(Path(f"{path}-wal")), "a checkpoint")

    def check_copy(self, path: Path) -> None:
        """Raise `DiskFull` if a snapshot would fill the disk, on which commands depend too."""
        _require(path, 2 * self.total_bytes, "a snapshot")

    def _growth_bytes(self, path: Path) -> int:
        return max(0, self.total_bytes - _size(path))


def is_full(error: BaseException | None) -> bool:
    return getattr(error, "sqlite_errorcode", 0) in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE)


def _require(path: Path, size_bytes: int, purpose: str) -> None:
    if (left_bytes := free_bytes(str(path.parent))) < size_bytes:
        raise DiskFull(f"{path}: {purpose} needs {size_bytes:,} bytes, but only {left_bytes:,} are free")


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0
