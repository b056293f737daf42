"""The file `joining`: what a node with seed addresses must remember until it is a member.

::

    {"version": 1, "record": {"cluster_seen_at": "", "pledge": {"proposal": ...}}, "crc32": ...}

See `replog.node.joining`. Releases that do not know the file ignore it.
"""

from __future__ import annotations

import json
import zlib
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from typing import Final

from replog.errors import FormatUnknown
from replog.filesystem import FileSystem, join, write_all
from replog.storage.snapshots.files import storage_error
from replog.types import NodeId

FILE_NAME: Final = "joining"
VERSION: Final = 1
_FILE_BYTES_MAX: Final = 4096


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
        fs, temporary = self._fs, self._path + ".tmp"
        content = {"version": VERSION, "record": asdict(record), "crc32": _checksum(asdict(record))}
        try:
            if fs.exists(temporary):
                fs.remove(temporary)
            if record != NO_RECORD:
                with closing(fs.create(temporary)) as file:
                    write_all(file, json.dumps(content).encode() + b"\n", 0)
                    file.sync()
                fs.rename(temporary, self._path)
            elif fs.exists(self._path):
                fs.remove(self._path)
            fs.sync_dir(self._directory)
        except OSError as error:
            raise storage_error(error, f"{self._path}: writing") from error

    def load(self) -> JoinRecord:
        """Raises `StorageError`. A corrupt file counts as evidence of a cluster, which is safe."""
        try:
            if not self._fs.exists(self._path):
                return NO_RECORD
            with closing(self._fs.open(self._path)) as file:
                data = file.pread(_FILE_BYTES_MAX, 0)
        except OSError as error:
            raise storage_error(error, f"{self._path}: reading") from error
        with suppress(ValueError, LookupError, TypeError):
            content = json.loads(data)
            record = content["record"]
            if content["crc32"] == _checksum(record):
                if content["version"] > VERSION:
                    raise FormatUnknown(self._path, content["version"], VERSION, "join record format")
                pledge = Pledge(**record["pledge"]) if record["pledge"] is not None else None
                return JoinRecord(cluster_seen_at=record["cluster_seen_at"], pledge=pledge)
        return JoinRecord(cluster_seen_at=f"the corrupt file {self._path}")


def _checksum(record: object) -> int:
    return zlib.crc32(json.dumps(record, sort_keys=True).encode())
