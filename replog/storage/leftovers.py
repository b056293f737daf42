"""Finds what repairs and restores have set aside in a data directory.

These files may hold any old data. They may also be its last copy, so only an operator deletes them.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from replog.filesystem import FileSystem, join, list_if_present
from replog.storage.staging import SNAPSHOT_DIRECTORY, WAL_DIRECTORY

_SET_ASIDE: Final = re.compile(r"corrupt|replaced|.*discarded.*|restore\..*|.*\.restoring")
_IN_USE: Final = re.compile(r"[0-9]{20}\.wal|[0-9]{20}-[0-9]+\.snap(\.tmp)?|(prepared|new-[0-9]+)\.tmp|\.?lock")


def find_leftovers(fs: FileSystem, directory: str) -> list[str]:
    """Return the paths of those files and directories. Raises `OSError`."""
    found = [join(directory, name) for name in fs.list(directory) if _SET_ASIDE.fullmatch(name)]
    for part in (join(directory, WAL_DIRECTORY), join(directory, SNAPSHOT_DIRECTORY)):
        found += [join(part, name) for name in list_if_present(fs, part) if not _IN_USE.fullmatch(name)]
    return sorted(path for path in found if not _is_empty_directory(fs, path))


def _is_empty_directory(fs: FileSystem, path: str) -> bool:
    with suppress(OSError):
        return not fs.list(path)
    return False
