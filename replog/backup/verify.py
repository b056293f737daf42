"""Reads a backup completely, and reports everything that would make a restore fail."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial

from replog.backup.archive import ArchiveReader, stored_bytes
from replog.backup.claims import keys_of
from replog.backup.interface import BackupStore, ReadableStore
from replog.backup.keys import Identities
from replog.backup.layout import BackupPart, unless_pruned
from replog.backup.log_reader import read_log
from replog.backup.manifest import EntryMark, SharedFile
from replog.backup.point import check_continues
from replog.backup.shared_files import Copy, list_copies, missing_file, read_copy
from replog.errors import BackupCorrupt, BackupKeyMismatch, FormatUnknown
from replog.types import Index


@dataclass(frozen=True, slots=True, kw_only=True)
class Verification:
    """The result of `Catalog.verify`."""

    defects: tuple[str, ...]
    """One message for each corrupt, truncated, missing, unsupported or undecryptable file."""
    gaps: tuple[str, ...]
    """Entries that were never uploaded, because an outage outlasted the log. They are no defect."""


def verify_files(
    store: BackupStore, identities: Identities, parts: list[BackupPart], advance: Callable[[int], None] | None
) -> tuple[list[str], set[Index]]:
    """The defects of one backup, and the indexes of its snapshots that follow a gap."""
    defects: list[str] = []
    after_gaps: set[Index] = set()
    marks: dict[Index, EntryMark] = {}
    copies_in, checked = cache(partial(list_copies, store)), set[SharedFile]()

    def check_shared(snapshot: BackupPart, file: SharedFile) -> int:
        if (copy := copies_in(snapshot.folder).get(file.key)) is None:
            if store.size(snapshot.name) is None:  # it has expired meanwhile
                return 0
            defects.append(str(missing_file(store, snapshot, file.key)))
        else:
            try:
                for _ in read_copy(store, copy, file, identities):
                    pass
            except (BackupCorrupt, BackupKeyMismatch) as error:
                defects.append(str(error))
        checked.add(file)
        return copy.size_bytes if copy is not None else 0

    def check(part: BackupPart, file: ReadableStore) -> Iterator[int]:
        try:
            with unless_pruned(store, part, parts):
                reader = part.open(file, identities)
                for _ in _read(reader, marks):
                    pass
                if reader.manifest.follows_gap:
                    after_gaps.add(part.base_index)
                if (shared := reader.manifest.shared_files) is not None:
                    yield from (check_shared(part, each) for each in shared.files if each not in checked)
        except (BackupCorrupt, BackupKeyMismatch, FormatUnknown) as error:
            defects.append(str(error))
        yield part.size_bytes

    for size_bytes in read_log(store, sorted({part.name: part for part in parts}.values()), check):
        if advance is not None:
            advance(size_bytes)
    return defects, after_gaps


class CopiesCorrupt(BackupCorrupt):
    """Shared files of a snapshot are corrupt or missing. `names` has all the corrupt copies."""

    names: frozenset[str] = frozenset()


def verify_without_key(store: BackupStore, parts: list[BackupPart], intact: set[Copy] | None = None) -> Iterator[str]:
    """Read a chain in small steps, and raise `BackupCorrupt` at its first defect.

    Each step yields the fingerprint of the current file's recipients. The copies of shared files
    in `intact` are skipped, and the others are added to it once they are verified.
    """
    marks: dict[Index, EntryMark] = {}
    for part in parts:
        receipt, found = part.inspect(store), hashlib.sha256()
        if receipt.manifest.shared_files is not None:
            yield from (receipt.recipients for _ in _read_copies(store, part, set() if intact is None else intact))
        if not receipt.recipients:
            yield from ("" for _ in _read(part.open(store), marks))
            continue
        for data in stored_bytes(store, part.name, part.size_bytes):
            found.update(data)
            yield receipt.recipients
        if found.hexdigest() != receipt.sha256:
            raise BackupCorrupt(f"{store.describe(part.name)}: the backup is corrupt: it does not match its receipt")


def _read_copies(store: BackupStore, snapshot: BackupPart, intact: set[Copy]) -> Iterator[None]:
    """Read all the shared files, even after a defect, so that one new snapshot repairs them all."""
    copies, defects, corrupt = list_copies(store, snapshot.folder), [], []
    for key in keys_of(store, snapshot):
        if (copy := copies.get(key)) is None:
            defects.append(str(missing_file(store, snapshot, key)))
        elif copy not in intact:
            found = hashlib.sha256()
            for data in stored_bytes(store, copy.name, copy.size_bytes):
                found.update(data)
                yield
            if found.hexdigest() == copy.sha256:
                intact.add(copy)
            else:
                corrupt.append(copy.name)
                defects.append(f"{store.describe(copy.name)}: the backup is corrupt: it does not match its receipt")
    if defects:
        error = CopiesCorrupt(defects[0] + (f" (one of {len(defects)} such files)" if defects[1:] else ""))
        error.names = frozenset(corrupt)
        raise error


def _read(reader: ArchiveReader, marks: dict[Index, EntryMark]) -> Iterator[None]:
    """Read a file block by block. Compare it with the `marks` of earlier files, and add its own."""
    manifest, base = reader.manifest, reader.manifest.base_index
    for index in [each for each in marks if each < base]:
        del marks[index]
    if base in marks:
        check_continues(reader.path, base, marks[base], manifest.base_mark)
    for _ in reader.snapshot():
        yield
    for frames in reader.entries():
        for index, mark in marks.items():
            if frames.first_index <= index <= frames.last_index:
                check_continues(reader.path, index, mark, EntryMark.of(frames, index))
        yield
    marks[manifest.last_index] = manifest.last_mark
