"""The file `suspects`: what casts doubt on this node's state, for its next start.

::

    | magic "RPSU" | version u16 = 1 | count u16 | diverged u64 |                little-endian
    | index u64, `count` times | CRC-32 of all before it u32 |

See `replog.replica.outcomes`. The file is overwritten in place and never synced, and an
invalid one counts as empty. Releases that do not know it ignore it.
"""

from __future__ import annotations

import struct
import zlib
from contextlib import closing, suppress
from typing import Final, NamedTuple

from replog.filesystem import FileSystem, join, write_all
from replog.types import Index

FILE_NAME: Final = "suspects"
MAGIC: Final = b"RPSU"
VERSION: Final = 1
FAILED_MAX: Final = 1024

_HEAD: Final = struct.Struct("<4sHHQ")
_CHECK: Final = struct.Struct("<I")


class Suspects(NamedTuple):
    failed: tuple[Index, ...] = ()
    """Commands that failed here, and are not known to have failed on other nodes too."""
    diverged_index: Index = 0
    """Where the state was found to have diverged, if it has not been repaired since; or 0."""


class SuspectsFile:
    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._path = join(directory, FILE_NAME)

    def store(self, suspects: Suspects) -> None:
        """Failures are ignored: the node still acts on what it has in memory."""
        count, fs, path = len(suspects.failed), self._fs, self._path
        data = _HEAD.pack(MAGIC, VERSION, count, suspects.diverged_index) + struct.pack(f"<{count}Q", *suspects.failed)
        with suppress(OSError), closing(fs.open(path, writable=True) if fs.exists(path) else fs.create(path)) as file:
            write_all(file, data + _CHECK.pack(zlib.crc32(data)), 0)

    def load(self) -> Suspects:
        try:
            with closing(self._fs.open(self._path)) as file:
                data = file.pread(_HEAD.size + 8 * FAILED_MAX + _CHECK.size, 0)
            magic, version, count, diverged_index = _HEAD.unpack_from(data)
            end = _HEAD.size + 8 * count
            if (magic, version, *_CHECK.unpack_from(data, end)) == (MAGIC, VERSION, zlib.crc32(data[:end])):
                return Suspects(struct.unpack_from(f"<{count}Q", data, _HEAD.size), diverged_index)
        except (OSError, struct.error):
            pass
        return Suspects()
