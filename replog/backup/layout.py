"""The files of a backup location, and the index ranges that their names promise.

::

    NAME.rbk                                       one backup: a snapshot and the log after it
    CLUSTER-DATE-RANDOM/                           the continuous backup of one cluster
        snapshots/INDEX-MILLISECONDS.rbk
        log/LAST-FIRST-MILLISECONDS.rbk

Files are immutable and hold only committed entries. There is no shared index file, so a deposed
leader that still uploads can only add log files that overlap those of its successor.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final, NamedTuple

from replog.backup.archive import SUFFIX, ArchiveReader
from replog.backup.interface import Store, join
from replog.backup.manifest import Manifest
from replog.errors import BackupCorrupt
from replog.types import INDEX_MAX, Index

SNAPSHOTS: Final = "snapshots"
LOG: Final = "log"
_SNAPSHOT_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,14})\.rbk")
_LOG_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,20})-([0-9]{1,14})\.rbk")


class Part(NamedTuple):
    """A snapshot at `last_index`, or the entries after `base_index`, and the file that has it."""

    base_index: Index
    last_index: Index
    unix_ms: int
    """When the entry at `last_index` was appended."""
    name: str
    size_bytes: int

    def open(self, store: Store) -> ArchiveReader:
        reader = ArchiveReader(store, self.name, self.size_bytes)
        found = reader.manifest
        is_snapshot = self.base_index == self.last_index
        if found.base_index != self.base_index or (
            found.snapshot is None if is_snapshot else found.last_index != self.last_index
        ):
            raise BackupCorrupt(f"{reader.path}: the backup is corrupt: the contents do not match the file's name")
        return reader


def new_name(cluster_id: str) -> str:
    """A unique name that sorts by time."""
    return f"{cluster_id}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}-{secrets.token_hex(3)}"


def part_name(folder: str, manifest: Manifest) -> str:
    """The name of a file in the continuous backup `folder`."""
    if manifest.snapshot is not None:
        return join(folder, SNAPSHOTS, f"{manifest.last_index:020d}-{manifest.last_unix_ms}{SUFFIX}")
    return join(folder, LOG, f"{manifest.last_index:020d}-{manifest.base_index + 1}-{manifest.last_unix_ms}{SUFFIX}")


def list_snapshots(store: Store, folder: str) -> list[Part]:
    """Oldest first."""
    return sorted(
        Part(int(found[1]), int(found[1]), int(found[2]), join(folder, SNAPSHOTS, name), size)
        for name, size in store.files(join(folder, SNAPSHOTS)).items()
        if (found := _SNAPSHOT_NAME.fullmatch(name))
    )


def list_log(store: Store, folder: str, after: Index = 0, upto: Index = INDEX_MAX) -> list[Part]:
    """The files whose last index is after `after` and at most `upto`, ordered by their first."""
    return sorted(
        Part(int(found[2]) - 1, int(found[1]), int(found[3]), join(folder, LOG, name), size)
        for name, size in store.files(join(folder, LOG), f"{after + 1:020d}", f"{upto + 1:020d}").items()
        if (found := _LOG_NAME.fullmatch(name))
    )


def chain(snapshot: Part, log: Iterable[Part]) -> list[Part]:
    """`snapshot`, and then the files of the ordered `log` that continue it without a gap."""
    parts = [snapshot]
    for part in log:
        if part.base_index > parts[-1].last_index:
            break
        if part.last_index > parts[-1].last_index:
            parts.append(part)
    return parts


def prune(store: Store, folder: str, oldest_ms: float) -> None:
    """Delete what is not needed to restore any point since the Unix time `oldest_ms`."""
    expired = [snapshot for snapshot in list_snapshots(store, folder) if snapshot.unix_ms <= oldest_ms]
    if len(expired) > 1:
        # Snapshots go first, so that an interruption never leaves one without its log.
        store.delete([snapshot.name for snapshot in expired[:-1]])
        store.delete([part.name for part in list_log(store, folder, upto=expired[-1].last_index)])
