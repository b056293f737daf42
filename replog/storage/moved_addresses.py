"""The file `addresses`: the members' new addresses, after a stopped cluster was moved.

::

    {"version": 1, "addresses": {"n1": "10.1.0.1:7000", ...}, "crc32": ...}

The logs of a stopped cluster may differ in length, so no entry can be appended to them offline.
Nodes dial the addresses in this file instead, until a leader has committed them
(`replog.replica.peers.members`). Then the file is removed.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from replog.errors import FormatUnknown, StorageError
from replog.filesystem import FileSystem, join
from replog.storage.files import json_checksum, read_file, remove_file, replace_file, storage_errors
from replog.types import NodeId

FILE_NAME: Final = "addresses"
VERSION: Final = 1
_FILE_BYTES_MAX: Final = 1 << 20


def store(fs: FileSystem, directory: str, addresses: Mapping[NodeId, str]) -> None:
    """Replace the file atomically and durably. Raises `DiskFull` or `StorageFailed`."""
    content = {"version": VERSION, "addresses": dict(addresses), "crc32": json_checksum(dict(addresses))}
    replace_file(fs, directory, FILE_NAME, lambda _: json.dumps(content).encode() + b"\n")


def load(fs: FileSystem, directory: str) -> dict[NodeId, str]:
    """The addresses; empty without the file. Raises `StorageError` or `OSError`."""
    path = join(directory, FILE_NAME)
    if not fs.exists(path):
        return {}
    data = read_file(fs, path, _FILE_BYTES_MAX)
    with suppress(ValueError, LookupError, TypeError):
        content = json.loads(data)
        if content["version"] > VERSION:
            raise FormatUnknown(path, content["version"], VERSION, "address file format")
        if content["crc32"] == json_checksum(content["addresses"]):
            return dict(content["addresses"])
    raise StorageError(f"{path}: the file is corrupt; run `replog moved --addresses` again")


def remove(fs: FileSystem, directory: str) -> None:
    """Remove the file, if there is one. Raises `DiskFull` or `StorageFailed`."""
    with storage_errors(f"{join(directory, FILE_NAME)}: removing"):
        remove_file(fs, directory, FILE_NAME)
