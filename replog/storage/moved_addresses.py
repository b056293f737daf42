"""The file `addresses`: the members' new addresses, after a stopped cluster was moved.

::

    {"version": 1, "addresses": {"n1": "10.1.0.1:7000", ...}, "crc32": ...}

The logs of a stopped cluster may differ in length, so no entry can be appended to them offline.
Nodes dial the addresses in this file instead, until a leader has committed them
(`replog.replica.peers.members`). Then the file is removed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from replog.errors import StorageError
from replog.filesystem import FileSystem, join
from replog.storage.files import (
    load_json,
    remove_file,
    storage_errors,
    store_json,
)
from replog.text.escaping import quote
from replog.types import NodeId

FILE_NAME: Final = "addresses"


def store(fs: FileSystem, directory: str, addresses: Mapping[NodeId, str]) -> None:
    """Replace the file atomically and durably. Raises `DiskFull` or `StorageFailed`."""
    store_json(fs, directory, FILE_NAME, "addresses", dict(addresses))


def load(fs: FileSystem, directory: str) -> dict[NodeId, str]:
    """The addresses; empty without the file. Raises `StorageError` or `OSError`."""
    path = join(directory, FILE_NAME)
    if not fs.exists(path):
        return {}
    if isinstance(addresses := load_json(fs, path, "addresses", "address file format"), dict):
        return addresses
    raise StorageError(
        f"{path}: the file is corrupt; run `replog moved {quote(directory)} --addresses NAME=HOST:PORT,... --yes` again"
    )


def remove(fs: FileSystem, directory: str) -> None:
    """Remove the file, if there is one. Raises `DiskFull` or `StorageFailed`."""
    with storage_errors(f"{join(directory, FILE_NAME)}: removing"):
        remove_file(fs, directory, FILE_NAME)
