"""Decides which files of a continuous backup the retained points need, and deletes the others."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from replog.backup.claims import claim_of, list_claims, read_claim
from replog.backup.interface import BackupStore, join
from replog.backup.layout import LOG, SNAPSHOTS, BackupPart, list_log, list_receipts, list_snapshots
from replog.backup.shared_files import list_stored
from replog.errors import BackupCorrupt, FormatUnknown

SNAPSHOTS_KEPT_MIN: Final = 2
"""If the newest snapshot turns out to be corrupt, a restore can start from the one before it."""


def retention_base(
    store: BackupStore, folder: str, oldest_ms: float, oldest_time: float = math.inf, kept: int = SNAPSHOTS_KEPT_MIN
) -> BackupPart | None:
    """The oldest snapshot to keep; None if no snapshot is older than the retention period.

    It covers the points since the Unix time `oldest_ms`, and since the cluster time `oldest_time`.
    Cluster time never runs fast, so it protects the history from a wall clock that is ahead.
    The newest `kept` snapshots stay whatever their age.
    """
    snapshots = list_snapshots(store, folder)
    for base in reversed(snapshots[: max(1, len(snapshots) - kept + 1)]):
        if base.unix_ms <= oldest_ms and (oldest_time == math.inf or _cluster_time(store, base) <= oldest_time):
            return base
    return None


def expired(store: BackupStore, folder: str, base: BackupPart) -> list[list[str]]:
    """The names that only the points before `base` need, in batches to delete one after another.

    Snapshots go first and receipts last, so that an interruption never leaves a snapshot without
    its log or its shared files, or a file without its receipt.
    """
    batches = [
        _snapshots_before(store, folder, base),
        [part.name for part in list_log(store, folder, upto=base.last_index)],  # a later one may begin before `base`
        list_receipts(store, join(folder, SNAPSHOTS), 0, base.last_index - 1),
        list_receipts(store, join(folder, LOG), 0, base.last_index),
        *_expired_shared_files(store, folder, base),
    ]
    return [batch for batch in batches if batch]


def _snapshots_before(store: BackupStore, folder: str, base: BackupPart) -> list[str]:
    return [snapshot.name for snapshot in list_snapshots(store, folder) if snapshot.name < base.name]


def _expired_shared_files(store: BackupStore, folder: str, base: BackupPart) -> list[list[str]]:
    """The copies that no claim from `base` on protects, and then the claims before `base`.

    `replog.backup.claims` explains the order of the listings. Only the expiry of a claim frees a
    file, so the claims go last, and make the next leader complete an interrupted deletion.
    """
    former = [name for name, index in list_claims(store, folder).items() if index < base.last_index]
    if not former:
        return []
    stored = list_stored(store, folder)
    snapshots = [snapshot for snapshot in list_snapshots(store, folder) if snapshot.name >= base.name]
    claims = {name for name, index in list_claims(store, folder).items() if index >= base.last_index}
    try:
        claims.update(filter(None, (claim_of(store, snapshot) for snapshot in snapshots)))  # one may be lost
        needed = {key for name in claims for key in read_claim(store, name).keys}
    except (BackupCorrupt, FormatUnknown):  # any file may be needed, until that snapshot expires
        return []
    reached = snapshots[-1].last_index if snapshots else -1
    return [sorted(each.name for each in stored if each.key not in needed and each.snapshot_index <= reached), former]


def prune(store: BackupStore, folder: str, base: BackupPart) -> None:
    """Delete what only the points before the snapshot `base` need."""
    # An upload may reuse the files of a snapshot that it sees, so delete those before deciding.
    if snapshots := _snapshots_before(store, folder, base):
        store.delete(snapshots)
    for batch in expired(store, folder, base):
        store.delete(batch)


def delete_merged(store: BackupStore, folder: str, parts: Sequence[BackupPart], merged: BackupPart) -> None:
    """Delete log files whose entries are all in the file `merged`, which must be intact.

    A file only ever gives way to a wider one. So whatever two leaders delete at the same time, the
    widest file with each entry remains.
    """
    assert all(merged.covers(part) for part in parts)
    names = {part.name for part in parts}
    receipts = list_receipts(store, join(folder, LOG), merged.base_index + 1, merged.last_index)
    store.delete(sorted(names))
    store.delete([receipt for receipt in receipts if receipt.rsplit(".", 2)[0] in names])


def _cluster_time(store: BackupStore, snapshot: BackupPart) -> float:
    """At least the cluster time of `snapshot`. A corrupt one never expires its predecessors."""
    try:
        manifest = snapshot.inspect(store).manifest
    except BackupCorrupt:
        return math.inf
    return manifest.snapshot_unix_ms - min(anchor.offset_ms for anchor in manifest.anchors)
