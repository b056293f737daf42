"""The files of a backup location, and the index ranges that their names promise.

::

    NAME.rbk                                       one backup: a snapshot and the log after it
    CLUSTER-DATE-RANDOM/                           the continuous backup of one cluster
        snapshots/INDEX-MILLISECONDS.v14.rbk
        log/LAST-FIRST-MILLISECONDS.v14.rbk
        */FILE.rbk.ID.json                         the receipt of an encrypted file
        snapshots/INDEX-HASH.claim                 see `replog.backup.claims`
        files/                                     see `replog.backup.shared_files`

Files are immutable and hold only committed entries. There is no shared index file, so a deposed
leader that still uploads can only add log files that overlap those of its successor.

Files that were written before cluster version 14 lack `.v14` in their names. The release that wrote
them lists only those, so it can restore its points after an upgrade.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final, NamedTuple

from replog.backup.archive import SUFFIX, ArchiveReader
from replog.backup.interface import BackupStore, ReadableStore, join
from replog.backup.keys import NO_IDENTITIES, Identities
from replog.backup.manifest import Manifest
from replog.backup.receipt import SUFFIX_PATTERN, Receipt, read_receipt
from replog.cluster_version import VERSION_14
from replog.errors import BackupCorrupt, BackupStoreFailed
from replog.types import INDEX_MAX, Index

SNAPSHOTS: Final = "snapshots"
LOG: Final = "log"
FILES: Final = "files"
_SUFFIX_14: Final = ".v14" + SUFFIX
_SUFFIXES: Final = r"(?:\.v14)?\.rbk"
_SNAPSHOT_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,14})" + _SUFFIXES)
_LOG_NAME: Final = re.compile(r"([0-9]{20})-([0-9]{1,20})-([0-9]{1,14})" + _SUFFIXES)
_RECEIPT_NAME: Final = re.compile(r"[0-9]{20}-[0-9-]+" + _SUFFIXES + SUFFIX_PATTERN)


class BackupPart(NamedTuple):
    """A snapshot at `last_index`, or the entries after `base_index`, and the file that has it."""

    base_index: Index
    last_index: Index
    unix_ms: int
    """When the entry at `last_index` was appended."""
    name: str
    size_bytes: int

    @property
    def folder(self) -> str:
        """The continuous backup that has the file."""
        return join(*self.name.split("/")[:-2])

    def covers(self, other: BackupPart) -> bool:
        """Whether this log file has all the entries of `other`, and more."""
        has_all = self.base_index <= other.base_index < other.last_index <= self.last_index
        return has_all and self[:2] != other[:2]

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
    version, last = manifest.source.cluster_version, manifest.last_index
    if manifest.snapshot is not None:
        return snapshot_name(folder, last, manifest.last_unix_ms, version)
    return join(folder, LOG, f"{last:020d}-{manifest.base_index + 1}-{manifest.last_unix_ms}{_suffix(version)}")


def snapshot_name(folder: str, index: Index, unix_ms: int, cluster_version: int = 0) -> str:
    return join(folder, SNAPSHOTS, f"{index:020d}-{unix_ms}{_suffix(cluster_version)}")


def _suffix(cluster_version: int) -> str:
    return _SUFFIX_14 if cluster_version >= VERSION_14 else SUFFIX


def list_snapshots(store: BackupStore, folder: str) -> list[BackupPart]:
    """Oldest first."""
    return sorted(
        BackupPart(int(found[1]), int(found[1]), int(found[2]), join(folder, SNAPSHOTS, name), size)
        for name, size in store.files(join(folder, SNAPSHOTS)).items()
        if (found := _SNAPSHOT_NAME.fullmatch(name))
    )


def list_log(store: BackupStore, folder: str, after: Index = 0, upto: Index = INDEX_MAX) -> list[BackupPart]:
    """The files whose last index is after `after` and at most `upto`, ordered by their first."""

    def listed() -> list[BackupPart]:
        return sorted(
            BackupPart(int(found[2]) - 1, int(found[1]), int(found[3]), join(folder, LOG, name), size)
            for name, size in store.files(join(folder, LOG), f"{after + 1:020d}", f"{upto + 1:020d}").items()
            if (found := _LOG_NAME.fullmatch(name))
        )

    log = listed()
    if log and (log[0].base_index > after > 0 or chain(log[0], log)[-1].last_index < log[-1].last_index):
        # A listing is not atomic, so it can miss both a merged file and those that it replaces.
        log = sorted({part.name: part for part in (*log, *listed())}.values())
    return log


def list_receipts(store: BackupStore, folder: str, first: Index, last: Index) -> list[str]:
    """The receipts of the files that end from `first` to `last`, even of interrupted uploads."""
    names = store.files(folder, f"{first:020d}", f"{last + 1:020d}")
    return [join(folder, name) for name in names if _RECEIPT_NAME.fullmatch(name)]


def chain(snapshot: BackupPart, log: Iterable[BackupPart]) -> list[BackupPart]:
    """`snapshot`, and then the files of the ordered `log` that continue it without a gap."""
    parts = [snapshot]
    for part in log:
        if part.base_index > parts[-1].last_index:
            break
        if part.last_index > parts[-1].last_index:
            parts.append(part)
    return parts


def replacements(store: BackupStore, part: BackupPart, failed: Container[str]) -> list[BackupPart]:
    """The files that now have the entries of the log file `part`, other than the `failed` ones.

    The result is empty unless they have all its entries.
    """
    *folders, _ = part.name.split("/")
    if folders[-1:] != [LOG]:
        return []
    log = list_log(store, join(*folders[:-1]), part.base_index)
    others = (each for each in log if each.name not in failed and each.base_index < part.last_index)
    found = chain(part._replace(last_index=part.base_index), others)
    return found[1:] if found[-1].last_index >= part.last_index else []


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
