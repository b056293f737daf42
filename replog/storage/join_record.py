"""The file `joining`: what a node with seed addresses must remember until it is a member.

::

    {"version": 1, "record": {"cluster_seen_at": "", "pledge": {"proposal": ...}}, "crc32": ...}

See `replog.node.joining`. Releases that do not know the file ignore it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Final

from replog.filesystem import FileSystem, join
from replog.storage.files import (
    load_json,
    storage_errors,
    store_json,
)
from replog.types import NodeId

FILE_NAME: Final = "joining"


@dataclass(frozen=True, slots=True, kw_only=True)
class Pledge:
    """A promise to found a cluster by one proposal only, and the node that has made it."""

    proposal: int
    node_id: NodeId
    incarnation: int
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinRecord:
    cluster_seen_at: str = ""
    """The node that has shown that the cluster exists; empty if none has."""
    pledge: Pledge | None = None


NO_RECORD: Final = JoinRecord()


class JoinRecordFile:
    def __init__(self, fs: FileSystem, directory: str) -> None:
        self._fs = fs
        self._directory = directory
        self._path = join(directory, FILE_NAME)

    def store(self, record: JoinRecord) -> None:
        """Replace the file atomically and durably, or remove it. Raises `StorageError`."""
        if record != NO_RECORD:
            store_json(self._fs, self._directory, FILE_NAME, "record", asdict(record))
            return
        with storage_errors(f"{self._path}: writing"):
            for path in filter(self._fs.exists, (f"{self._path}.tmp", self._path)):
                self._fs.remove(path)
            self._fs.sync_dir(self._directory)

    def load(self) -> JoinRecord:
        """Raises `StorageError`. A corrupt file counts as evidence of a cluster, which is safe."""
        with storage_errors(f"{self._path}: reading"):
            if not self._fs.exists(self._path):
                return NO_RECORD
            record = load_json(self._fs, self._path, "record", "join record format")
        with suppress(LookupError, TypeError):
            pledge = Pledge(**record["pledge"]) if record["pledge"] is not None else None
            return JoinRecord(cluster_seen_at=record["cluster_seen_at"], pledge=pledge)
        return JoinRecord(cluster_seen_at=f"the corrupt file {self._path}")
