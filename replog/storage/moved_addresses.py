"""The file `addresses`: the members' new addresses, after a stopped cluster was moved.

::

    {"version": 1, "addresses": {"n1": "10.1.0.1:7000", ...}, "crc32": ...}

The logs of a stopped cluster may differ in length, so no entry can be appended to them offline.
Nodes dial the addresses in this file instead, until a leader has committed them
(`replog.replica.peers.members`). Then the file is removed.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Final

from replog.errors import FormatUnknown, StorageError
from replog.filesystem import FileSystem, join, write_all
from replog.storage.snapshots.files import storage_error
from replog.types import NodeId

FILE_NAME: Final = "addresses"
VERSION: Final = 1
_FILE_BYTES_MAX: Final = 1 << 20


def store(fs: FileSystem, directory: str, addresses: Mapping[NodeId, str]) -> None:
    """Replace the file atomically and durably. Raises `DiskFull` or `StorageFailed`."""
    path = join(directory, FILE_NAME)
    temporary = path + ".tmp"
    content = {"version": VERSION, "addresses": dict(addresses), "crc32": _checksum(dict(addresses))}
    try:
        if fs.exists(temporary):
            fs.remove(temporary)
        with closing(fs.create(temporary)) as file:
            write_all(file, json.dumps(content).encode() + b"\n", 0)
            file.sync()
        fs.rename(temporary, path)
        fs.sync_dir(directory)
    except OSError as error:
        raise storage_error(error, f"{path}: writing") from error


def load(fs: FileSystem, directory: str) -> dict[NodeId, str]:
    """The addresses; empty without the file. Raises `StorageError` or `OSError`."""
    path = join(directory, FILE_NAME)
    if not fs.exists(path):
        return {}
    with closing(fs.open(path)) as file:
        data = file.pread(_FILE_BYTES_MAX, 0)
    with suppress(ValueError, LookupError, TypeError):
        content = json.loads(data)
        if content["version"] > VERSION:
            raise FormatUnknown(path, content["version"], VERSION, "address file format")
        if content["crc32"] == _checksum(content["addresses"]):
            return dict(content["addresses"])
    raise StorageError(f"{path}: the file is corrupt; run `replog moved --addresses` again")


def remove(fs: FileSystem, directory: str) -> None:
    """Remove the file, if there is one. Raises `DiskFull` or `StorageFailed`."""
    path = join(directory, FILE_NAME)
    try:
        if fs.exists(path):
            fs.remove(path)
            fs.sync_dir(directory)
    except OSError as error:
        raise storage_error(error, f"{path}: removing") from error


def _checksum(addresses: object) -> int:
    return zlib.crc32(json.dumps(addresses, sort_keys=True).encode())
