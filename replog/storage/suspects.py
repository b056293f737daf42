"""The file `suspects`: a divergence of this node that is not repaired yet, for its next start.

::

    | magic "RPSU" | version u16 = 1 | count u16 | diverged index u64 |          little-endian
    | u64, `count` times, which only earlier releases use | CRC-32 of all before it u32 |

The file is overwritten in place, and an invalid one counts as empty. Releases that do not know
it ignore it.
"""

from __future__ import annotations

import struct
from contextlib import closing, suppress
from typing import Final

from replog.filesystem import FileSystem, join, write_all
from replog.storage.files import CHECKSUM_BYTES, has_checksum, open_or_create, read_file, with_checksum
from replog.types import Index

FILE_NAME: Final = "suspects"
MAGIC: Final = b"RPSU"
VERSION: Final = 1

_COUNT_MAX: Final = 1024
_HEAD: Final = struct.Struct("<4sHHQ")


class SuspectsFile:
    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory
        self._path = join(directory, FILE_NAME)

    def store(self, diverged_index: Index) -> None:
        """Failures are ignored: the node still acts on what it has in memory."""
        with suppress(OSError), closing(open_or_create(self._fs, self._path)) as file:
            write_all(file, with_checksum(_HEAD.pack(MAGIC, VERSION, 0, diverged_index)), 0)
            file.sync()
            self._fs.sync_dir(self._directory)

    def load(self) -> Index:
        """Where the state was found to have diverged, or 0."""
        with suppress(OSError, struct.error):
            data = read_file(self._fs, self._path, _HEAD.size + 8 * _COUNT_MAX + CHECKSUM_BYTES)
            magic, version, count, diverged_index = _HEAD.unpack_from(data)
            if (magic, version) == (MAGIC, VERSION) and has_checksum(data, _HEAD.size + 8 * count):
                return int(diverged_index)
        return 0
