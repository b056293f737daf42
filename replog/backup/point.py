"""`RestorePoint`: reads the snapshot and the log that lead to one index."""

from __future__ import annotations

import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import cached_property
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from replog.backup.archive import ArchiveReader
from replog.backup.interface import BackupStore, ReadableStore
from replog.backup.keys import NO_IDENTITIES, Identities
from replog.backup.layout import BackupPart
from replog.backup.log_reader import read_log
from replog.backup.manifest import EntryMark, SharedFile, Source, datetime_of, unix_ms_of
from replog.backup.read_ahead import read_ahead
from replog.backup.shared_files import list_copies, missing_file, read_copy
from replog.errors import BackupCorrupt
from replog.storage.outcomes import Mark, thinned
from replog.types import EntryFrames, Index, SnapshotMeta, Term

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

_MARKS_MAX: Final = 256


class RestorePoint:
    """The state of a cluster at one index, as a snapshot and the committed entries after it.

    Its streams verify what they yield, and raise a `BackupError` or `FormatUnknown`. Read them to
    their end before you rely on the result.
    """

    def __init__(
        self,
        store: BackupStore,
        backup: str,
        parts: Sequence[BackupPart],
        index: Index,
        identities: Identities = NO_IDENTITIES,
        *,
        _has_fallback: bool = False,
    ) -> None:
        """`parts`: a snapshot, and the log files from there to `index`."""
        self._store = store
        self._identities = identities
        self._parts = parts
        self._has_fallback = _has_fallback
        self._advance: Callable[[int], None] | None = None
        self._kept: dict[str, bytes] = {}
        self._files: Sequence[SharedFile] = ()
        with self._advising():
            base = parts[0].open(store, identities).manifest
        last, entry = next(read_log(store, parts[-1:], lambda part, file: self._find(part, file, index)))
        assert base.snapshot is not None
        # The entry of a snapshot may have been compacted, and then its mark has only a term.
        ancestry = last.manifest.source.ancestry
        if ancestry and base.source.history_id not in ("", *ancestry):
            raise BackupCorrupt(
                f"{store.describe(parts[0].name)}: the backup is corrupt: another cluster wrote either this snapshot "
                f"or {last.path}; move that file away"
            )
        self.backup: str = backup
        """The name of the backup that has the point."""
        self.index: Index = index
        self.source: Source = last.manifest.source
        """The cluster's id, epoch, state machine, version and log encoding."""
        self._base = base
        self._files = base.shared_files.files if base.shared_files is not None else ()
        copies = list_copies(store, parts[0].folder) if self._files else {}
        with self._advising():
            if absent := [file.key for file in self._files if file.key not in copies]:
                raise missing_file(store, parts[0], absent[0])
        self._copies = [copies[file.key] for file in self._files]
        size_bytes = base.snapshot.size_bytes + sum(file.size_bytes for file in self._files)
        self.snapshot: SnapshotMeta = replace(base.snapshot, size_bytes=size_bytes)
        sizes = {part.name: part.size_bytes for part in (*parts, *(copy.part for copy in self._copies))}
        self.size_bytes: int = sum(sizes.values())
        """The compressed size of the files that are needed."""
        self._replog_outcomes: list[Mark] = []
        """The marks in the files that `entries` has opened, which saves a download of each."""
        self._base_mark = base.base_mark
        term, unix_ms = last.manifest.last_mark.term, last.manifest.last_unix_ms
        if index == base.base_index:
            term, unix_ms = base.snapshot.term, base.snapshot_unix_ms
        elif entry is not None:
            term = entry.terms[0][1]
            unix_ms = unix_ms_of(last.manifest.anchors, term, entry.origins[0].time)
        self.term: Term = term
        self.time: datetime = datetime_of(unix_ms)
        """When the entry at `index` was appended."""

    @cached_property
    def snapshot_checksum(self) -> int:
        """CRC-32 of the snapshot's body. If that has shared files, the first access reads them."""
        if not self._files:
            return self._base.snapshot_checksum
        checksum = 0
        for block in self._snapshot_blocks():
            checksum = zlib.crc32(block, checksum)
        return checksum

    def _find(
        self, part: BackupPart, file: ReadableStore, index: Index
    ) -> Iterator[tuple[ArchiveReader, EntryFrames | None]]:
        """Yield the file if it reaches `index`, and that entry unless the manifest describes it."""
        if part.last_index >= index:
            reader = part.open(file, self._identities)
            if index in (reader.manifest.base_index, reader.manifest.last_index):
                yield reader, None
            else:
                yield reader, next(each for each in reader.entries() if each.last_index >= index).slice(index, index)

    def open_snapshot(self) -> BinaryIO:
        """The snapshot's body, as in a data directory. The stream is not seekable."""
        return cast("BinaryIO", io.BufferedReader(_Blocks(self._snapshot_blocks())))

    def _snapshot_blocks(self) -> Iterator[bytes]:
        shared = self._base.shared_files
        before_files = shared.offset if shared is not None else 0
        with self._advising():
            for part, file in read_ahead(self._store, self._parts[:1], self._advance):
                for block in part.open(file, self._identities).snapshot():
                    if 0 < before_files <= len(block):
                        yield block[:before_files]
                        yield from self._shared_blocks()
                        yield from filter(None, [block[before_files:]])
                    else:
                        yield block
                    before_files -= len(block)

    def _shared_blocks(self) -> Iterator[bytes]:
        stores = read_ahead(self._store, [copy.part for copy in self._copies], self._advance)
        try:
            for (_, store), copy, file in zip(stores, self._copies, self._files, strict=True):
                yield from read_copy(store, copy, file, self._identities)
        except BackupCorrupt as error:
            path = self._store.describe(self._parts[0].name)
            raise BackupCorrupt(f"{error}; the snapshot {path} needs it") from error

    @contextmanager
    def _replog_reporting(self, progress: Callable[[float, int], None]) -> Iterator[None]:
        """Report the share and the bytes of one pass over the snapshot and the entries."""
        read_bytes, total_bytes = (
            0,
            sum(part.size_bytes for part in (*self._parts, *(copy.part for copy in self._copies))),
        )

        def advance(size_bytes: int) -> None:
            nonlocal read_bytes
            read_bytes += size_bytes
            progress(min(1.0, read_bytes / total_bytes), read_bytes)

        silent, self._advance = self._advance, advance
        try:
            yield
        finally:
            self._advance = silent

    @contextmanager
    def _advising(self) -> Iterator[None]:
        """The operator decides on a fallback: it replays older commands with today's code."""
        try:
            yield
        except BackupCorrupt as error:
            if not self._has_fallback:
                raise
            moved = "that snapshot" if self._files else "it"
            raise BackupCorrupt(
                f"{error}; move {moved} away to reach the same point from an earlier snapshot"
            ) from error

    def entries(self) -> Iterator[EntryFrames]:
        """Each entry after the snapshot, up to and including `index`, exactly once and in order."""
        done, mark = self.snapshot.index, self._base_mark
        self._replog_outcomes = []

        def read(part: BackupPart, file: ReadableStore) -> Iterator[EntryFrames]:
            nonlocal done, mark
            reader = part.open(file, self._identities)
            if part.base_index == done:
                check_continues(reader.path, done, mark, reader.manifest.base_mark)
            recorded = (each for each in reader.manifest.outcomes if done < each.index <= self.index)
            self._replog_outcomes += thinned(recorded, max(1, _MARKS_MAX // len(self._parts)))
            for frames in reader.entries():
                if frames.first_index <= done <= frames.last_index:
                    check_continues(reader.path, done, mark, EntryMark.of(frames, done))
                if done < (last := min(frames.last_index, self.index)):
                    yield frames.slice(done + 1, last)
                    done, mark = last, EntryMark.of(frames, last)
            if done == part.last_index:
                mark = reader.manifest.last_mark

        yield from read_log(self._store, self._parts[1:], read, self._advance, self._kept)
        assert done == self.index


def check_continues(path: str, index: Index, expected: EntryMark, found: EntryMark) -> None:
    """Raise `BackupCorrupt` unless two files agree on the entry at `index`."""
    if not expected.matches(found):
        raise BackupCorrupt(
            f"{path}: the backup is corrupt: entry {index} differs from that of the preceding file, so another "
            "cluster wrote this one; move it away"
        )


class _Blocks(io.RawIOBase):
    def __init__(self, blocks: Iterator[bytes]) -> None:
        super().__init__()
        self._blocks = blocks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer).cast("B")
        rest = self._rest or memoryview(next(self._blocks, b""))
        count = min(len(view), len(rest))
        view[:count], self._rest = rest[:count], rest[count:]
        return count
