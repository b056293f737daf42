"""The empty file `accepted`: an operator has chosen this node's state for the whole cluster.

`replog accept` creates it, whether or not the node is running. The node removes it once the
cluster has adopted its state (`replog.replica.rollout`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replog.filesystem import FileSystem, join
from replog.storage.files import remove_file, replace_file

FILE_NAME: Final = "accepted"


class AcceptanceFile:
    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory

    def exists(self) -> bool:
        with suppress(OSError):
            return self._fs.exists(join(self._directory, FILE_NAME))
        return False

    def create(self) -> None:
        """Raises `StorageError`."""
        replace_file(self._fs, self._directory, FILE_NAME, lambda _: b"")

    def remove(self) -> None:
        with suppress(OSError):
            remove_file(self._fs, self._directory, FILE_NAME)
