"""Rereads a data directory from the disk, and verifies its checksums.

It runs in a thread, beside the node's writes. So what it finds in the log is only a suspicion,
which `Repairer.find_hole` confirms.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final, NamedTuple

from replog.errors import FormatUnknown, HardStateCorrupt, SnapshotCorrupt, StorageFailed
from replog.filesystem import File, FileSystem, join
from replog.statemachine import StateFile
from replog.storage import hard_state
from replog.storage.files import is_medium_error
from replog.storage.snapshots.files import read_header
from replog.storage.snapshots.format import snapshot_name
from replog.storage.snapshots.store import SnapshotStore
from replog.types import Index, SnapshotMeta
from replog.wal.patching import LogPatcher, Window

STEP_BYTES: Final = 256 * 1024


class SuspectEntries(NamedTuple):
    """The log may be corrupt at or after this index."""

    first: Index


class CorruptSnapshot(NamedTuple):
    meta: SnapshotMeta
    reason: str


class CorruptHardState(NamedTuple):
    reason: str


class CorruptStateFile(NamedTuple):
    file: StateFile
    reason: str


ScrubFinding = SuspectEntries | CorruptSnapshot | CorruptHardState | CorruptStateFile
Step = int | ScrubFinding
"""The number of bytes that were just read, or a finding."""


def scrub_hard_state(fs: FileSystem, directory: str) -> Iterator[Step]:
    path = join(directory, hard_state.FILE_NAME)
    try:
        with closing(fs.open(path)) as file:
            _drop_cache(file)
        if reason := hard_state.load(fs, directory).corruption:  # one of its two records
            yield CorruptHardState(reason)
    except (HardStateCorrupt, FormatUnknown) as error:
        yield CorruptHardState(str(error))
    except StorageFailed as error:
        if not isinstance(error.__cause__, OSError):
            raise
        yield CorruptHardState(_reason(path, error.__cause__))
    except OSError as error:
        yield CorruptHardState(_reason(path, error))


def scrub_log(fs: FileSystem, log: LogPatcher) -> Iterator[Step]:
    index, last, path = log.first_sequence, log.next_sequence - 1, ""
    while index <= last and (window := log.window(max(index, log.first_sequence), STEP_BYTES)) is not None:
        try:
            with closing(fs.open(window.path)) as file:
                if window.path != path:
                    _drop_cache(file)
                is_intact = window.frames_file(file) and _verifies(file, window)
        except OSError as error:
            _reason(window.path, error)
            is_intact = False
        yield window.stop - window.start
        if not is_intact:
            yield SuspectEntries(window.first)
        index, path = max(window.next_sequence, index + 1), window.path


def scrub_snapshot(fs: FileSystem, store: SnapshotStore, meta: SnapshotMeta) -> Iterator[Step]:
    path = join(store.directory, snapshot_name(meta.index, meta.term))
    try:
        with closing(fs.open(path)) as file:
            _drop_cache(file)
            header, checksum = read_header(file), 0
            for offset in range(header.body_offset, file.size(), STEP_BYTES):
                data = file.pread(STEP_BYTES, offset)
                checksum = zlib.crc32(data, checksum)
                yield len(data)
        if checksum != header.body_checksum:
            text = f"{path}: checksum of the body is {checksum:#010x}, the header says {header.body_checksum:#010x}"
            yield CorruptSnapshot(meta, text)
    except (SnapshotCorrupt, FormatUnknown) as error:
        yield CorruptSnapshot(meta, str(error))
    except OSError as error:
        yield CorruptSnapshot(meta, _reason(path, error))


def _verifies(file: File, window: Window) -> bool:
    data = file.pread(window.stop - window.start, window.start)
    ends: list[int] = []
    window.codec.scan(data, 0, len(data), ends)
    return len(ends) == window.next_sequence - window.first


def _drop_cache(file: File) -> None:
    """Otherwise the page cache hides what is on the disk."""
    with suppress(OSError):
        file.drop_cache()


def _reason(path: str, error: OSError) -> str:
    """Describe the loss of a file or of a sector. Any other `error` is raised."""
    if not (isinstance(error, FileNotFoundError) or is_medium_error(error)):
        raise error
    return f"{path}: {error.strerror}"
