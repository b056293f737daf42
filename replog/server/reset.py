"""Empties a data directory in place, so that its node rejoins as if its disk had been replaced.

The directory itself may be a mount point, which can be neither renamed nor removed. So the node's
files move to a subdirectory `discarded-N`, and other files, such as `lost+found`, stay.

The hard state moves first. An interrupted reset thus never leaves the old identity with part of
its data, and running it again completes it.
"""

from __future__ import annotations

import errno
import os
import shutil
from itertools import count
from pathlib import Path
from typing import Final

from replog.filesystem import OS_FILE_SYSTEM, private
from replog.storage import replaced, state_directory
from replog.storage.files import storage_error
from replog.storage.staging import SNAPSHOT_DIRECTORY, STATE_FILES, WAL_DIRECTORY

_KEPT_PREFIX: Final = "discarded-"
_PARTS: Final = (state_directory.NAME, *STATE_FILES, SNAPSHOT_DIRECTORY, WAL_DIRECTORY, replaced.DIRECTORY)
"""In the order in which they move. Temporary files add a suffix to these names."""


def parts_of(directory: str) -> list[Path]:
    """The node's files and subdirectories. Raises `OSError`."""
    found = sorted(Path(directory).iterdir())
    return [path for part in _PARTS for path in found if path.name.partition(".")[0] == part]


def reset_directory(directory: str, *, keep: bool = True) -> str | None:
    """Remove the node's data from `directory`, whose lock the caller holds.

    Returns where it was moved; None if there was none or if it was deleted. Raises `StorageError`.
    """
    try:
        parts = parts_of(directory)
        kept = _new_subdirectory(directory) if keep and parts else None
        for part in parts:
            _discard(part, kept)
            if kept is not None:
                OS_FILE_SYSTEM.sync_dir(str(kept))
            OS_FILE_SYSTEM.sync_dir(directory)
    except OSError as error:
        raise storage_error(error, f"{directory}: resetting the data directory") from error
    return str(kept) if kept is not None else None


def _new_subdirectory(directory: str) -> Path:
    names = (Path(directory, f"{_KEPT_PREFIX}{number}") for number in count(1))
    path = next(name for name in names if not os.path.lexists(name))
    OS_FILE_SYSTEM.make_dirs(str(path))
    return path


def _copy_durably(source: str, target: str) -> None:
    """For a file on another mount, which is deleted next."""
    with open(source, "rb") as original, open(target, "xb", opener=private) as copy:
        shutil.copyfileobj(original, copy)
        copy.flush()
        os.fsync(copy.fileno())
    shutil.copystat(source, target)
    OS_FILE_SYSTEM.sync_dir(os.path.dirname(target))


def _discard(path: Path, kept: Path | None) -> None:
    """Move `path` into `kept`, or delete it. Of a mount point, only the contents go."""
    if path.is_symlink() or not path.is_dir():
        if kept is None:
            path.unlink()
        else:
            shutil.move(path, kept / path.name, _copy_durably)
        return
    inner = kept / path.name if kept is not None else None
    if inner is not None:
        OS_FILE_SYSTEM.make_dirs(str(inner))
    for child in sorted(path.iterdir()):
        if child.name != "lost+found":
            _discard(child, inner)
    for changed in filter(None, (inner, path)):
        OS_FILE_SYSTEM.sync_dir(str(changed))
    try:
        path.rmdir()
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.ENOTEMPTY):
            raise
