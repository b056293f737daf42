"""The directory in which a `DiskStateMachine` keeps its own files.

The empty file `state_machine.invalid` beside it says that they must not be used: they are corrupt,
or from before a restore. The next start discards them (`replog.replica.disk_state`).
"""

from __future__ import annotations

from typing import Final

from replog.filesystem import FileSystem, join
from replog.system.directories import tree_bytes

NAME: Final = "state_machine"


class StateDirectory:
    """All methods raise `OSError`."""

    def __init__(self, fs: FileSystem, data_directory: str) -> None:
        self._fs = fs
        self._parent = data_directory
        self._own_path = join(data_directory, NAME)
        self.path = self._own_path
        """What the state machine is given. A test cluster with virtual disks sets a real one."""
        self.marker = f"{self._own_path}.invalid"

    @property
    def exists(self) -> bool:
        return self._fs.exists(self._own_path)

    def size_bytes(self) -> int:
        """The total size of the state machine's files. It raises nothing."""
        return tree_bytes(self.path)

    def create(self) -> None:
        self._fs.make_dirs(self._own_path)

    @property
    def is_invalid(self) -> bool:
        return self._fs.exists(self.marker)

    def invalidate(self) -> None:
        if not self.is_invalid:
            self._fs.create(self.marker).close()
        self._fs.sync_dir(self._parent)

    def emptied(self) -> None:
        """The files were discarded. That becomes durable before the marker is removed."""
        self.create()
        self._fs.sync_dir(self._own_path)
        if self.is_invalid:
            self._fs.remove(self.marker)
            self._fs.sync_dir(self._parent)
