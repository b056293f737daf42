"""Opens the store at a location."""

from __future__ import annotations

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
