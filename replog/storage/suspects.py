"""The file `suspects`: a divergence of this node that is not repaired yet, for its next start.

::

    | magic "RPSU" | version u16 = 1 | count u16 | diverged index u64 |          little-endian
    | u64, `count` times, which only old files have | CRC-32 of all before it u32 |

The file is overwritten in place, and an invalid one counts as empty.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replog.filesystem import FileSystem, join
from replog.storage.files import (
    RecordFile,
    read_file,
)
from replog.types import Index

FILE_NAME: Final = "suspects"
_COUNT_OFFSET: Final = 6


def _file(count: int) -> RecordFile:
    return RecordFile(FILE_NAME, b"RPSU", f"HQ{8 * count}x")


class SuspectsFile:
    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory

    def store(self, diverged_index: Index) -> None:
        """Failures are ignored: the node still acts on what it has in memory."""
        with suppress(OSError):
            _file(0).store(self._fs, self._directory, 0, diverged_index, syncs=True)
            self._fs.sync_dir(self._directory)

    def load(self) -> Index:
        """Where the state was found to have diverged, or 0."""
        with suppress(OSError):
            count = read_file(self._fs, join(self._directory, FILE_NAME), _COUNT_OFFSET + 2)[_COUNT_OFFSET:]
            if fields := _file(int.from_bytes(count, "little")).load(self._fs, self._directory):
                return fields[1]
        return 0
