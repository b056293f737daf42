"""Keeps corrupt bytes for inspection, within `corrupt_bytes_max`.

::

    corrupt/<index>-<segment>-<offset>.bin     bytes of the log, from the first bad entry on
    snapshots/<index>-<term>.snap.damaged      a whole snapshot
    wal/broken-tail-*                          entries that a leader has overwritten

The first are only evidence, so they are not synced, and a failure to write them is ignored.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Final

from replog.filesystem import FileSystem, join, list_if_present, write_all
from replog.storage.corruption import salvage
from replog.storage.snapshots.format import CORRUPT_SUFFIX, parse_snapshot_name
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY
from replog.types import Index

DIRECTORY: Final = "corrupt"
EXCERPT_BYTES_MAX: Final = 1 << 20


class Evidence:
    """The corrupt bytes of one data directory."""

    def __init__(self, fs: FileSystem, directory: str, bytes_max: int) -> None:
        self._fs = fs
        self._directory = join(directory, DIRECTORY)
        self._snapshot_directory = join(directory, SNAPSHOT_DIRECTORY)
        self._log_directory = join(directory, WAL_DIRECTORY)
        self._bytes_max = bytes_max

    def keep(self, index: Index, segment: Index, offset: int, data: bytes) -> None:
        """Keep `data`, which was at `offset` of a segment in place of the entry `index`."""
        data = data[: min(EXCERPT_BYTES_MAX, self._bytes_max)]
        path = join(self._directory, f"{index:020d}-{segment}-{offset}.bin")
        with suppress(OSError):
            if data and not self._fs.exists(path):
                self._fs.make_dirs(self._directory)
                self._remove_beyond(self._files(self._directory, ".bin"), self._bytes_max - len(data))
                with closing(self._fs.create(path)) as file:
                    write_all(file, data, 0)

    def prune(self, snapshot_index: Index) -> None:
        """Enforce the limit. `snapshot_index` is that of the newest valid snapshot.

        A corrupt snapshot may be the last copy of a state, so it stays if it is newer than that, or
        if the entries of a kept salvage may build on it.
        """
        with suppress(OSError):
            covered = 0 if salvage.has_kept(self._fs, self._log_directory) else snapshot_index
            files = [
                (name, path)
                for name, path in self._files(self._snapshot_directory, CORRUPT_SUFFIX)
                if (key := parse_snapshot_name(name.removesuffix(CORRUPT_SUFFIX))) is not None and key[0] <= covered
            ]
            self._remove_beyond(files + self._files(self._directory, ".bin"), self._bytes_max)
            salvage.prune_tails(self._fs, self._log_directory, self._bytes_max)

    def _files(self, directory: str, suffix: str) -> list[tuple[str, str]]:
        names = list_if_present(self._fs, directory)
        return [(name, join(directory, name)) for name in names if name.endswith(suffix)]

    def _remove_beyond(self, files: list[tuple[str, str]], left_bytes: int) -> None:
        """Keep the files with the highest indexes that fit."""
        for _, path in sorted(files, reverse=True):
            size_bytes = self._fs.size(path)
            if size_bytes > left_bytes:
                self._fs.remove(path)
            else:
                left_bytes -= size_bytes
