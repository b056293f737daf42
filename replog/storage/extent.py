"""The file `extent`: the log's last segment, and a size below which that file cannot be.

::

    | magic "RPEX" | version u16 = 1 | zero u16 |                                little-endian
    | run u64 | run key u32 | segment u64 | size u64 | CRC-32 of all before it u32 |

A crash never shortens a synced file. So a preallocated segment that has shrunk may have lost
acknowledged entries, although it looks like a torn write. The settings cannot tell how long the
file should be: they may have changed, and a full disk limits preallocation.

Invariant: the file is removed durably before the segment is shortened or removed on purpose, and is
written again before the next acknowledgement. A clean shutdown removes it too, since the hard state
then records the end of the log.

A release that does not know the file cannot keep that invariant. It begins a new run, however, and
the file counts only for the run that wrote it.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import Final, NamedTuple

from replog import wal
from replog.errors import DiskFull
from replog.filesystem import FileSystem, join, list_if_present
from replog.storage.entry_frames import DATA_BYTES_MAX
from replog.storage.files import (
    IgnoreMediumErrors,
    RecordFile,
    remove_file,
    storage_error,
)
from replog.storage.process_runs import Run
from replog.types import Index
from replog.wal.format import FRAME_OVERHEAD_BYTES_MAX
from replog.wal.format.header import HEADER_BYTES
from replog.wal.segment import firsts_among, is_zero, scan_segment, segment_name

FILE_NAME: Final = "extent"
_FILE: Final = RecordFile(FILE_NAME, b"RPEX", "xxQIQQ")


class Extent(NamedTuple):
    """The contents of the file."""

    run: tuple[int, int]
    """The number and key of the run that wrote it."""
    segment: Index
    size_bytes: int


def load(fs: FileSystem, directory: str) -> Extent | None:
    """None if the file is missing, corrupt or of another version. Raises `OSError`."""
    fields = _FILE.load(fs, directory)
    return Extent((fields[0], fields[1]), *fields[2:]) if fields is not None else None


def remove(fs: FileSystem, directory: str) -> None:
    """Remove the file durably, if there is one. Raises `OSError`."""
    remove_file(fs, directory, FILE_NAME)


def shortfall(fs: FileSystem, directory: str, log_directory: str, last_run: Run | None) -> str:
    """How the log falls short of its extent; empty if it does not. Raises `OSError`.

    `last_run` is None if it was lost with the hard state.
    """
    extent = load(fs, directory)
    if extent is None or (last_run is not None and extent.run != _identify(last_run)):
        return ""
    last = max(firsts_among(list_if_present(fs, log_directory)), default=0)
    path = join(log_directory, segment_name(extent.segment))
    if last < extent.segment:
        return f"{path}: the last segment is missing"
    if last > extent.segment or fs.size(path) >= extent.size_bytes or _ends_in_zeros(fs, path, last):
        return ""
    return f"{path}: the last segment has shrunk from {extent.size_bytes} to {fs.size(path)} bytes"


def _ends_in_zeros(fs: FileSystem, path: str, first: Index) -> bool:
    """Whether unused space follows the last entry, which shows that no entry was cut off."""
    with closing(fs.open(path)) as file, IgnoreMediumErrors():
        segment, size = scan_segment(file, path, first, DATA_BYTES_MAX).segment, file.size()
        end = segment.end_offset if segment is not None else size
        return size - end >= FRAME_OVERHEAD_BYTES_MAX and is_zero(file, end, size)
    return False


class ExtentFile:
    """Keeps the file of an open directory true."""

    def __init__(self, fs: FileSystem, directory: str) -> None:
        self.is_due = True
        """Whether `record` may have something to write."""
        self._fs = fs
        self._directory = directory
        self._recorded: tuple[Run, Index] | None = None

    def open_log(self, path: str, options: wal.WalOptions, durable: Index | None) -> wal.Log:
        """As `wal.open`, for a log that withdraws the extent before it shrinks."""
        return wal.open(
            path, options, sync=wal.NoSync(), durable_sequence=durable, on_shrink=self.withdraw, fs=self._fs
        )

    def withdraw(self) -> None:
        """Call it before the last segment is shortened or removed. Raises `OSError`."""
        self._recorded, self.is_due = None, True
        remove(self._fs, self._directory)

    def record(self, run: Run, log: wal.Log) -> None:
        """Record the extent of `log`, which must be synced. Raises `StorageFailed`.

        A full disk leaves no record, or an earlier one that is still true.
        """
        self.is_due, last = False, log.segments()[-1]
        if self._recorded == (run, last.first_sequence):
            return  # measuring it again could hide that it has shrunk
        fs, path, size_bytes = self._fs, join(self._directory, FILE_NAME), HEADER_BYTES
        try:
            with suppress(FileNotFoundError):
                size_bytes = min(fs.size(last.path), log.options.segment_bytes_max)  # a rollover trims the rest
            is_new = not fs.exists(path)
            _FILE.store(fs, self._directory, *_identify(run), last.first_sequence, size_bytes, syncs=True)
            if is_new:
                fs.sync_dir(self._directory)
        except OSError as error:
            if not isinstance(failure := storage_error(error, f"{path}: writing"), DiskFull):
                raise failure from error
        else:
            self._recorded = (run, last.first_sequence)


def _identify(run: Run) -> tuple[int, int]:
    return run.number, run.keys[0] if run.keys else 0
