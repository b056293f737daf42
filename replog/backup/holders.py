"""Tells an operator which backups may still hold records that the nodes have erased."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from replog.backup.archive import SUFFIX
from replog.backup.interface import BackupStore
from replog.backup.layout import folders_of, list_snapshots
from replog.backup.renewal import erasure_interval
from replog.types import Index


def describe_holders(
    store: BackupStore, cluster_id: str, current: str, index: Index, retention_seconds: float
) -> list[str]:
    """Return a sentence for each backup with data from up to `index`. Raises `BackupStoreFailed`.

    `current` is the folder of the continuous backup, if it is known. The indexes in other folders
    may be of another history, so all of those are named.
    """
    files, folders = store.children()
    lines, seconds = [], retention_seconds + erasure_interval(retention_seconds)
    for folder in (own := folders_of(folders, cluster_id)):
        where, snapshots = store.describe(folder), list_snapshots(store, folder)
        if folder != (current or own[0]):
            lines.append(f"The earlier backup {where} may still hold them, and does not expire by itself.")
        elif snapshots and snapshots[0].last_index <= index:
            began = datetime.fromtimestamp(snapshots[0].unix_ms / 1000, UTC)
            lines.append(
                f"The continuous backup {where} still holds them, in its points from {began:%Y-%m-%dT%H:%M:%SZ} "
                f"until the erasure. They can expire {timedelta(seconds=round(seconds))} after it. "
                "Run `replog events erase` without a stream then, until it confirms that they have."
            )
        else:
            lines.append(f"The continuous backup {where} no longer holds them.")
    names = sorted(name for name in files if name.endswith(SUFFIX))
    return [*lines, *(f"The backup {store.describe(name)} holds them if it is older." for name in names)]
