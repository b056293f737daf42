"""Opens the store at a location, and tells whether that is a file or a folder."""

from __future__ import annotations

from contextlib import suppress

from replog.backup import archive, encryption
from replog.backup.folder import FolderStore
from replog.backup.interface import BackupStore
from replog.backup.location import BackupLocation
from replog.errors import BackupStoreFailed


def open_store(location: BackupLocation) -> BackupStore:
    """Open a store without accessing it. Raises `BackupStoreFailed` if it cannot be configured."""
    if not location.bucket:
        return FolderStore(location.path)
    try:
        from replog.backup.s3 import S3Store
    except ImportError:
        raise BackupStoreFailed(f"{location}: S3 needs an optional package: pip install 'replog[s3]'") from None
    return S3Store(location)


def size_as_file(store: BackupStore) -> int | None:
    """The size of the file at the store's own location; None if that is a folder, or nothing.

    A key in a bucket can be both, and some servers answer for every folder as for an object. Such
    a key is a folder unless its object begins like a backup.
    """
    if (size := store.size("")) is None:
        return None
    is_folder = False
    with suppress(BackupStoreFailed):  # an account may be allowed to read only this object
        is_folder = store.is_folder()
    start = store.read("", 0, min(size, len(encryption.MAGIC))) if is_folder and size else b""
    return None if is_folder and not start.startswith((archive.MAGIC, encryption.MAGIC)) else size
