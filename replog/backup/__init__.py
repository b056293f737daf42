"""Backups: their format, the stores that hold them, and the API that reads them."""

from replog.backup.catalog import Backup, Catalog, RestoreRange
from replog.backup.manifest import Source
from replog.backup.point import RestorePoint

__all__ = ["Backup", "Catalog", "RestorePoint", "RestoreRange", "Source"]
