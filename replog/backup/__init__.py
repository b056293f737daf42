"""List, verify and read backups. `Node.create_backup` and `AdminClient.create_backup` write them.

::

    catalog = replog.backup.Catalog("s3://backups/orders")
    for backup in catalog.backups:
        print(backup.name, backup.ranges[-1].last_time)
    assert not catalog.verify().defects
"""

from typing import TYPE_CHECKING

from replog._exports import lazy

if TYPE_CHECKING:
    from replog.backup.catalog import Backup, Catalog, RestoreRange
    from replog.backup.manifest import Source
    from replog.backup.point import RestorePoint
    from replog.backup.status import BackupStatus
    from replog.backup.verify import Verification
else:
    __getattr__, __dir__ = lazy(
        __name__,
        {
            "catalog": ["Backup", "Catalog", "RestoreRange"],
            "manifest": ["Source"],
            "point": ["RestorePoint"],
            "status": ["BackupStatus"],
            "verify": ["Verification"],
        },
    )

__all__ = ["Backup", "BackupStatus", "Catalog", "RestorePoint", "RestoreRange", "Source", "Verification"]
