"""Replaces the contents of a data directory atomically, in place.

The new files are written beside the old ones, under names that end in `.restoring`. No directory is
renamed, so the data directory, `wal` and `snapshots` may be mount points. An empty marker file
records the progress, and each step is durable before the next one begins::

    marker             step                        after a crash
    restore.started    write the staged files      the old data; without any, no node starts
    restore.staged     remove the old files        the new data: the next lock holder resumes
    restore.cleared    rename the staged files     likewise
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, cast

from replog.filesystem import LOCK_NAME, File, FileSystem, Lock, join
from replog.storage import (
    acceptance,
    applied_mark,
    extent,
    hard_state,
    join_record,
    machine_kind,
    moved_addresses,
    outcomes,
    suspects,
)

WAL_DIRECTORY: Final = "wal"
SNAPSHOT_DIRECTORY: Final = "snapshots"
_SUFFIX: Final = ".restoring"
_STARTED: Final = "restore.started"
_STAGED: Final = "restore.staged"
_CLEARED: Final = "restore.cleared"
STATE_FILES: Final = (
    hard_state.FILE_NAME,
    applied_mark.FILE_NAME,
    extent.FILE_NAME,
    moved_addresses.FILE_NAME,
    outcomes.FILE_NAME,
    suspects.FILE_NAME,
    acceptance.FILE_NAME,
    join_record.FILE_NAME,
    machine_kind.FILE_NAME,
)
"""Name prefixes. Other files in the data directory, such as the audit log, are kept."""


@contextmanager
def replacing(fs: FileSystem, directory: str) -> Iterator[FileSystem]:
    """Yield a view of `fs` in which `directory` is empty. What the block writes replaces the data.

    The caller holds the lock. If the block raises, the directory is unchanged. Raises `OSError`.
    """
    _discard_staged(fs, directory)
    if not is_interrupted(fs, directory):
        fs.create(join(directory, _STARTED)).close()
    fs.sync_dir(directory)
    try:
        yield cast("FileSystem", _StagedFiles(fs))
    except BaseException:
        with suppress(OSError):  # the marker stays, and the next user of the directory cleans up
            _discard_staged(fs, directory)
            fs.remove(join(directory, _STARTED))
        raise
    _sync(fs, directory)
    _advance(fs, directory, _STARTED, _STAGED)
    resume(fs, directory)


def resume(fs: FileSystem, directory: str) -> None:
    """Complete or undo an interrupted replacement. The caller holds the lock. Raises `OSError`."""
    if is_interrupted(fs, directory):
        _discard_staged(fs, directory)
        if hard_state.exists(fs, directory):
            fs.remove(join(directory, _STARTED))
    if fs.exists(join(directory, _STAGED)):
        fs.sync_dir(directory)  # the process may have died between the rename and its sync
        for path in data_files(fs, directory):
            fs.remove(path)
        _sync(fs, directory)
        _advance(fs, directory, _STAGED, _CLEARED)
    if fs.exists(join(directory, _CLEARED)):
        fs.sync_dir(directory)
        for path in _staged_files(fs, directory):
            fs.rename(path, path.removesuffix(_SUFFIX))
        _sync(fs, directory)
        fs.remove(join(directory, _CLEARED))
        fs.sync_dir(directory)


def is_interrupted(fs: FileSystem, directory: str) -> bool:
    """Whether a replacement has begun, and has not written all of the new files."""
    return fs.exists(join(directory, _STARTED))


def data_files(fs: FileSystem, directory: str) -> list[str]:
    """The paths of the files that make up a node's state."""
    return [
        join(parent, name)
        for parent in _directories(fs, directory)
        for name in fs.list(parent)
        if (name.startswith(STATE_FILES) if parent == directory else name[0].isdecimal() or name.startswith("salvage-"))
        and not name.endswith(_SUFFIX)
    ]


def has_data(fs: FileSystem, directory: str) -> bool:
    """Whether the directory holds any state, counting a replacement that only remains to finish."""
    return bool(data_files(fs, directory)) or any(fs.exists(join(directory, name)) for name in (_STAGED, _CLEARED))


def _directories(fs: FileSystem, directory: str) -> list[str]:
    paths = (join(directory, WAL_DIRECTORY), join(directory, SNAPSHOT_DIRECTORY), directory)
    return [path for path in paths if fs.exists(path)]


def _staged_files(fs: FileSystem, directory: str) -> list[str]:
    parents = _directories(fs, directory)
    return [join(parent, name) for parent in parents for name in fs.list(parent) if name.endswith(_SUFFIX)]


def _discard_staged(fs: FileSystem, directory: str) -> None:
    for path in _staged_files(fs, directory):
        fs.remove(path)
    _sync(fs, directory)


def _sync(fs: FileSystem, directory: str) -> None:
    for path in _directories(fs, directory):
        fs.sync_dir(path)


def _advance(fs: FileSystem, directory: str, marker: str, following: str) -> None:
    fs.rename(join(directory, marker), join(directory, following))
    fs.sync_dir(directory)


class _NoLock:
    def release(self) -> None:
        return


class _StagedFiles:
    """A `FileSystem` that shows only the staged files, under their final names."""

    def __init__(self, fs: FileSystem) -> None:
        self._fs = fs

    def __getattr__(self, name: str) -> Any:
        """Operations on directories are unchanged."""
        return getattr(self._fs, name)

    def create(self, path: str) -> File:
        return self._fs.create(_staged(path))

    def open(self, path: str, *, writable: bool = False) -> File:
        return self._fs.open(_staged(path), writable=writable)

    def exists(self, path: str) -> bool:
        is_directory = path.rpartition("/")[2] in (WAL_DIRECTORY, SNAPSHOT_DIRECTORY)
        return self._fs.exists(path if is_directory else _staged(path))

    def size(self, path: str) -> int:
        return self._fs.size(_staged(path))

    def rename(self, source: str, target: str) -> None:
        self._fs.rename(_staged(source), _staged(target))

    def remove(self, path: str) -> None:
        self._fs.remove(_staged(path))

    def lock(self, path: str) -> Lock:
        """The caller of `replacing` already holds the lock of the data directory."""
        return _NoLock() if path.rpartition("/")[2] == LOCK_NAME else self._fs.lock(path)

    def list(self, directory: str) -> list[str]:
        return sorted(name.removesuffix(_SUFFIX) for name in self._fs.list(directory) if name.endswith(_SUFFIX))


def _staged(path: str) -> str:
    """Also accepts the `File.path` of a staged file."""
    return path.removesuffix(_SUFFIX) + _SUFFIX
