"""The file `machine_kind`: the kind of state machine whose data the directory holds.

::

    {"version": 1, "record": {"kind": "SQL_SERVICE", "incarnation": 4711}, "crc32": ...}

In an old directory, the file may have outlived a reset or a restore by a release that ignored it.
So it counts only for the incarnation that it names. A node works without it
(`replog.node.machine_kind`), and therefore no method here fails.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replog.errors import FormatUnknown, StorageError
from replog.filesystem import FileSystem, join
from replog.storage.files import load_json, store_json

FILE_NAME: Final = "machine_kind"


class MachineKindFile:
    def __init__(self, fs: FileSystem, directory: str, incarnation: int) -> None:
        self._fs, self._directory, self._incarnation = fs, directory, incarnation

    def load(self) -> str:
        """Return the name of a `MachineKind`, or an empty string if none is recorded."""
        with suppress(OSError, FormatUnknown):
            match load_json(self._fs, join(self._directory, FILE_NAME), "record", "machine kind format"):
                case {"kind": str(kind), "incarnation": self._incarnation}:
                    return kind
        return ""

    def store(self, kind: str) -> None:
        """Replace the record. An empty `kind` withdraws it."""
        with suppress(StorageError):  # a node must be able to start on a full disk
            store_json(self._fs, self._directory, FILE_NAME, "record", {"kind": kind, "incarnation": self._incarnation})
