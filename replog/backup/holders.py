"""Tells an operator which backups may still hold records that the nodes have erased."""

from __future__ import annotations

import math
from datetime import UTC, datetime
from typing import Final

from replog.backup.archive import SUFFIX
from replog.backup.claims import list_claims
from replog.backup.interface import BackupStore
from replog.backup.layout import BackupPart, folders_of, list_log, list_snapshots
from replog.backup.renewal import erasure_interval
from replog.types import Index

_UNITS: Final = (("days", 86_400), ("hours", 3_600), ("minutes", 60))
_REPEAT: Final = "Run `replog events erase` without a stream then, until it confirms that they have."
_KEEPS_VERSIONS: Final = (
    "The bucket has versioning, so it keeps deleted files, and with them the records, as earlier versions. "
    "replog can neither list nor delete those. They remain until a lifecycle rule for noncurrent versions "
    "removes them, which Object Lock delays."
)
_MAY_KEEP_VERSIONS: Final = (
    "That covers the files that the bucket lists. Check it for interrupted multipart uploads and, "
    "if it has ever had versioning, for earlier versions."
)


def describe_holders(
    store: BackupStore, cluster_id: str, current: str, index: Index, retention_seconds: float
) -> list[str]:
    """Return a sentence for each backup with data from up to `index`. Raises `BackupStoreFailed`.

    `current` is the folder of the continuous backup, if it is known. The indexes in other folders
    may be of another history, so all of those are named.
    """
    files, folders = store.children()
    lines = []
    for folder in (own := folders_of(folders, cluster_id)):
        if folder == (current or own[0]):
            lines.append(_describe_current(store, folder, index, retention_seconds))
        else:
            where = store.describe(folder)
            lines.append(f"The earlier backup {where} may still hold them, and does not expire by itself.")
    names = sorted(name for name in files if name.endswith(SUFFIX))
    return [*lines, *(f"The backup {store.describe(name)} holds them if it is older." for name in names)]


def _describe_current(store: BackupStore, folder: str, index: Index, retention_seconds: float) -> str:
    subject, snapshots = f"The continuous backup {store.describe(folder)}", list_snapshots(store, folder)
    keeps_versions = store.keeps_versions(snapshots[-1].name) if snapshots else None
    if snapshots and snapshots[0].last_index <= index:
        verdict = f"{subject} still holds them, {_describe_points(snapshots[0], retention_seconds)}"
    elif _has_files_up_to(store, folder, index):
        verdict = (
            f"{subject} has no point with them, but may still hold them in files that retention has yet to delete. "
            "`replog status` shows whether the store refuses that. Run `replog events erase` without a stream "
            "later, until it confirms that they are gone."
        )
    elif keeps_versions:
        verdict = f"{subject} has deleted its files with them."
    elif keeps_versions is None:
        verdict = f"{subject} no longer holds them. {_MAY_KEEP_VERSIONS}"
    else:
        verdict = f"{subject} no longer holds them."
    return f"{verdict} {_KEEPS_VERSIONS}" if keeps_versions else verdict


def _describe_points(oldest: BackupPart, retention_seconds: float) -> str:
    began = datetime.fromtimestamp(oldest.unix_ms / 1000, UTC)
    points = f"in its points from {began:%Y-%m-%dT%H:%M:%SZ} until the erasure."
    if retention_seconds == math.inf:
        return f"{points} They never expire, since backup_retention_seconds is unlimited."
    seconds = retention_seconds + erasure_interval(retention_seconds)
    unit, size = next((each for each in _UNITS if seconds >= 2 * each[1]), ("seconds", 1))
    return f"{points} They can expire about {math.ceil(seconds / size)} {unit} after it. {_REPEAT}"


def _has_files_up_to(store: BackupStore, folder: str, index: Index) -> bool:
    """Retention deletes a snapshot before its log, and its claim after its shared files."""
    has_log = any(part.base_index < index for part in list_log(store, folder))
    return has_log or any(each <= index for each in list_claims(store, folder).values())
