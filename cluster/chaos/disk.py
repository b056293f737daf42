"""A disk that a control file can make full, slow or failing.

The file is next to the data directory. The node reads it before each disk operation, so
`python -m cluster chaos` can change the faults while the node runs. Writes and syncs are real.

- ``full``: no file may be created or grow, which raises ENOSPC. What was allocated can be written.
- ``sync_seconds``: every data sync is delayed by this long.
- ``failing``: every data sync fails with EIO.
"""

from __future__ import annotations

import errno
import json
import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog.config import ClusterConfig, NodeConfig
from replog.filesystem import FileSystem, OsFileSystem
from replog.storage.data_directory import DiskStorage
from replog.storage.interface import Storage

SWITCHES_FILE: Final = "disk.json"
_FAILING: Final = Fault(kind="sync", number=0, error=errno.EIO, sticky=True)
_SYNCS: Final = ("sync", "sync_dir")


def switches_path(data_dir: str) -> str:
    """The file with the switches of the node with this data directory."""
    return str(Path(data_dir).resolve().parent / SWITCHES_FILE)


def turn(data_dir: str, switches: Mapping[str, object]) -> None:
    """Set the disk's switches; None clears all faults.

    The node notices at its next disk operation.
    """
    path = switches_path(data_dir)
    if not switches:
        Path(path).unlink(missing_ok=True)
        return
    Path(path + ".tmp").write_text(json.dumps(dict(switches)), encoding="utf-8")
    os.replace(path + ".tmp", path)


def open_switched_storage(cluster: ClusterConfig, node: NodeConfig) -> Storage:
    """The node's storage on a disk with switches, for `replog.Node`'s `open_storage`."""
    return DiskStorage.open_for(
        cluster, node, filesystem=SwitchedFileSystem(OsFileSystem(), switches_path(node.directory))
    )


class SwitchedFileSystem(FaultyFileSystem):
    """`inner` with the faults that the file `switches` names."""

    def __init__(self, inner: FileSystem, switches: str) -> None:
        super().__init__(inner)
        self._switches = switches
        self._seen: tuple[int, int] | None = None
        """Inode and time of the file that was read last. None: there was none."""
        self._sync_seconds = 0.0

    def fails(self, kind: str) -> Fault | None:
        """Read the switches, and return the fault for this disk operation.

        Also sleeps for a slow sync.
        """
        self._look()
        if self._sync_seconds and kind in _SYNCS:
            time.sleep(self._sync_seconds)
        return super().fails(kind)

    def _look(self) -> None:
        try:
            status = os.stat(self._switches)
        except FileNotFoundError:
            if self._seen is not None:
                self._seen = None
                self._set({})
            return
        seen = (status.st_ino, status.st_mtime_ns)
        if seen == self._seen:
            return
        try:
            found = json.loads(Path(self._switches).read_text(encoding="utf-8"))
        except FileNotFoundError:
            return  # just removed; the next call notices
        self._seen = seen
        self._set(found)

    def _set(self, switches: Mapping[str, object]) -> None:
        self.room_bytes = 0 if switches.get("full") else None
        self.fault = _FAILING if switches.get("failing") else None
        seconds = switches.get("sync_seconds", 0.0)
        self._sync_seconds = float(seconds) if isinstance(seconds, int | float) else 0.0
