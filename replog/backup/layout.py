"""The files of a backup location, and the index ranges that their names promise.

::

    NAME.rbk                                       one backup: a snapshot and the log after it
    CLUSTER-DATE-RANDOM/                           the continuous backup of one cluster
        snapshots/INDEX-MILLISECONDS.rbk
        log/LAST-FIRST-MILLISECONDS.rbk
        */FILE.rbk.ID.json                         the receipt of an encrypted file

Files are immutable and hold only committed entries. There is no shared index file, so a deposed
leader that still uploads can only add log files that overlap those of its successor.
"""

from __future__ import annotations

import math
import re
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final, NamedTuple

from replog.backup.archive import SUFFIX, ArchiveReader
from replog.backup.interface import BackupStore, ReadableStore, join
from replog.backup.keys import NO_IDENTITIES, Identities
from replog.backup.manifest import Manifest
from replog.backup.receipt import SUFFIX_PATTERN, Receipt, read_receipt
from replog.errors import BackupCorrupt, BackupStoreFailed
from replog.types import INDEX_MAX, Index

SNAPSHOTS: Final = "snapshots"
LOG: Final = "log"
SNAPSHOTS_KEPT_MIN: Final = 3
_SNAPSHOT_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,14})\.rbk")
_LOG_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,20})-([0-9]{1,14})\.rbk")
_RECEIPT_NAME: Final = re.compile(r"[0-9]{20}-[0-9-]+\.rbk" + SUFFIX_PATTERN)


class BackupPart(NamedTuple):
    """A snapshot at `last_index`, or the entries after `base_index`, and the file that has it."""

    base_index: Index
    last_index: Index
    unix_ms: int
    """When the entry at `last_index` was appended."""
    name: str
    size_bytes: int

    def open(self, store: ReadableStore, identities: Identities = NO_IDENTITIES) -> ArchiveReader:
        reader = ArchiveReader(store, self.name, self.size_bytes, identities)
        self._check_name(reader.path, reader.manifest)
        return reader

    def inspect(self, store: BackupStore) -> Receipt:
        """What can be known of the file without a key."""
        receipt = read_receipt(store, self.name, self.size_bytes) or Receipt(manifest=self.open(store).manifest)
        self._check_name(store.describe(self.name), receipt.manifest)
        return receipt

    def _check_name(self, path: str, found: Manifest) -> None:
        is_snapshot = self.base_index == self.last_index
        if found.base_index != self.base_index or (
            found.snapshot is None if is_snapshot else found.last_index != self.last_index
        ):
            raise BackupCorrupt(f"{path}: the backup is corrupt: the contents do not match the file's name")


def new_name(cluster_id: str) -> str:
    """A unique name that sorts by time."""
    return f"{cluster_id}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


def folders_of(folders: Iterable[str], cluster_id: str) -> list[str]:
    """Those that `new_name` named, newest first. Any other may be a copy that must not expire."""
    name = re.compile(re.escape(cluster_id) + r"-[0-9]{8}T[0-9]{6}Z-[0-9a-f]{6}")
    return sorted(filter(name.fullmatch, folders), reverse=True)


def part_name(folder: str, manifest: Manifest) -> str:
    """The name of a file in the continuous backup `folder`."""
    if manifest.snapshot is not None:
        return snapshot_name(folder, manifest.last_index, manifest.last_unix_ms)
    return join(folder, LOG, f"{manifest.last_index:020d}-{manifest.base_index + 1}-{manifest.last_unix_ms}{SUFFIX}")


def snapshot_name(folder: str, index: Index, unix_ms: int) -> str:
    return join(folder, SNAPSHOTS, f"{index:020d}-{unix_ms}{SUFFIX}")


def list_snapshots(store: BackupStore, folder: str) -> list[BackupPart]:
    """Oldest first."""
    return sorted(
        BackupPart(int(found[1]), int(found[1]), int(found[2]), join(folder, SNAPSHOTS, name), size)
        for name, size in store.files(join(folder, SNAPSHOTS)).items()
        if (found := _SNAPSHOT_NAME.fullmatch(name))
    )


def list_log(store: BackupStore, folder: str, after: Index = 0, upto: Index = INDEX_MAX) -> list[BackupPart]:
    """The files whose last index is after `after` and at most `upto`, ordered by their first."""
    return sorted(
        BackupPart(int(found[2]) - 1, int(found[1]), int(found[3]), join(folder, LOG, name), size)
        for name, size in store.files(join(folder, LOG), f"{after + 1:020d}", f"{upto + 1:020d}").items()
        if (found := _LOG_NAME.fullmatch(name))
    )


def chain(snapshot: BackupPart, log: Iterable[BackupPart]) -> list[BackupPart]:
    """`snapshot`, and then the files of the ordered `log` that continue it without a gap."""
    parts = [snapshot]
    for part in log:
        if part.base_index > parts[-1].last_index:
            break
        if part.last_index > parts[-1].last_index:
            parts.append(part)
    return parts


def retention_base(
    store: BackupStore, folder: str, oldest_ms: float, oldest_time: float = math.inf
) -> BackupPart | None:
    """The oldest snapshot to keep; None if nothing has expired.

    It covers the points since the Unix time `oldest_ms`, and since the cluster time `oldest_time`.
    Cluster time never runs fast, so it protects the history from a wall clock that is ahead.
    """
    snapshots = list_snapshots(store, folder)
    for count in range(len(snapshots) - SNAPSHOTS_KEPT_MIN, 0, -1):
        base = snapshots[count]
        if base.unix_ms <= oldest_ms and (oldest_time == math.inf or _cluster_time(store, base) <= oldest_time):
            return base
    return None


def prune(store: BackupStore, folder: str, base: BackupPart) -> None:
    """Delete what only the points before the snapshot `base` need."""
    # Snapshots go first, so that an interruption never leaves one without its log.
    store.delete([snapshot.name for snapshot in list_snapshots(store, folder) if snapshot.name < base.name])
    store.delete([part.name for part in list_log(store, folder, upto=base.last_index)])
    store.delete(_receipts(store, join(folder, SNAPSHOTS), before=base.last_index))
    store.delete(_receipts(store, join(folder, LOG), before=base.last_index + 1))


@contextmanager
def unless_pruned(store: BackupStore, part: BackupPart, listed: Sequence[BackupPart]) -> Iterator[None]:
    """Skip the reading of `part` if the backup by now begins at a later snapshot of `listed`."""
    try:
        yield
    except BackupStoreFailed:
        folders = part.name.split("/")[:-1]  # a single backup file has none
        oldest = list_snapshots(store, join(*folders[:-1]))[:1] if folders else []
        if not any(base in listed and part < base and part.last_index <= base.last_index for base in oldest):
            raise


def _receipts(store: BackupStore, folder: str, *, before: Index) -> list[str]:
    """Those of interrupted uploads are included."""
    return [join(folder, name) for name in store.files(folder, "", f"{before:020d}") if _RECEIPT_NAME.fullmatch(name)]


def _cluster_time(store: BackupStore, snapshot: BackupPart) -> float:
    """At least the cluster time of `snapshot`. A corrupt one never expires its predecessors."""
    try:
        manifest = snapshot.inspect(store).manifest
    except BackupCorrupt:
        return math.inf
    return manifest.snapshot_unix_ms - min(anchor.offset_ms for anchor in manifest.anchors)
