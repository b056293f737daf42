"""Stores an incoming snapshot on disk as it arrives.

The file `<index>-<term>.part` has the layout of a finished snapshot, so installing it is a rename::

    | header | body 0 .... synced .... received |                 .... size

It is synced every few megabytes. That keeps the final sync short, and lets a restarted node resume
from the last sync point after rereading that prefix for its checksum.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import BinaryIO

from replog.errors import FormatUnknown, MalformedMessage, SnapshotCorrupt
from replog.filesystem import File, FileSystem, join, remove_if_present, write_all
from replog.storage.files import IgnoreMediumErrors, storage_errors
from replog.storage.snapshots.chunks import IncomingSnapshot
from replog.storage.snapshots.files import SYNC_BYTES, checksum_of, reader
from replog.storage.snapshots.format import (
    HEADER_BYTES_MAX,
    SnapshotHeader,
    decode_header,
    encode_header,
    parse_part_name,
    part_name,
)
from replog.types import SnapshotMeta


class _Part(IncomingSnapshot):
    """An incoming snapshot, and its file."""

    def __init__(self, path: str, file: File, header: SnapshotHeader) -> None:
        super().__init__(header.meta, header.body_checksum)
        self.path = path
        self.file = file
        self.header = header


class SnapshotReceiver:
    """Stores the chunks of one incoming snapshot. Not thread-safe."""

    def __init__(self, fs: FileSystem, directory: str, *, sync_bytes: int = SYNC_BYTES) -> None:
        self._fs = fs
        self._directory = directory
        self._sync_bytes = sync_bytes
        self._part: _Part | None = None
        """The snapshot that is arriving, or has arrived and is not installed."""

    def resume(self, names: list[str], newest: SnapshotMeta | None) -> None:
        """Resume the latest usable part in `names`, and remove the rest. Raises `OSError`."""
        parts = sorted((found, name) for name in names if (found := parse_part_name(name)) is not None)
        for (index, _), name in reversed(parts):
            path = join(self._directory, name)
            wanted = self._part is None and (newest is None or index > newest.index)
            if not (wanted and self._take_up(path)):
                self._fs.remove(path)

    def _take_up(self, path: str) -> bool:
        """False if the file is corrupt or unreadable. The sender can resend it."""
        file = self._fs.open(path, writable=True)
        try:
            with suppress(SnapshotCorrupt, FormatUnknown), IgnoreMediumErrors():
                header = decode_header(file.pread(min(file.size(), HEADER_BYTES_MAX), 0), path)
                if join(self._directory, part_name(header.meta.index, header.meta.term)) == path:
                    self._part = self._measure(path, file, header)
        finally:
            if self._part is None:
                file.close()
        return self._part is not None

    def _measure(self, path: str, file: File, header: SnapshotHeader) -> _Part:
        """The reliable prefix of an earlier run's partial file: all of it, or to the last sync."""
        part = _Part(path, file, header)
        held = min(max(0, file.size() - header.body_offset), header.meta.size_bytes)
        if held == header.meta.size_bytes and checksum_of(file, header.body_offset, held) == header.body_checksum:
            file.sync()
            part.received_bytes, part.checksum = held, header.body_checksum
            part.complete()
            return part
        held = min(held, max(0, header.meta.size_bytes - 1)) // self._sync_bytes * self._sync_bytes
        part.received_bytes, part.checksum = held, checksum_of(file, header.body_offset, held)
        return part

    def receive(self, meta: SnapshotMeta, offset: int, data: bytes, body_checksum: int) -> tuple[int, bool]:
        """Store a chunk that has passed `check_chunk`. See `Storage.receive_chunk`."""
        with storage_errors(f"{self._directory}: receiving snapshot {meta.index}-{meta.term}"):
            part = self._part
            if part is None or not part.is_same(meta, body_checksum):
                if offset:
                    return 0, False
                self._discard()
                part = self._part = self._begin(meta, body_checksum)
            if not part.is_complete and offset == part.received_bytes:
                self._store(part, offset, data)
            return part.received_bytes, part.is_complete

    def _begin(self, meta: SnapshotMeta, body_checksum: int) -> _Part:
        header = encode_header(meta, body_checksum)
        if len(header) > HEADER_BYTES_MAX:
            raise MalformedMessage(
                f"snapshot {meta.index}-{meta.term}: its header has {len(header)} bytes, "
                f"the limit is {HEADER_BYTES_MAX}"
            )
        path = join(self._directory, part_name(meta.index, meta.term))
        remove_if_present(self._fs, path)
        file = self._fs.create(path)
        try:
            write_all(file, header, 0)
        except OSError:
            file.close()
            self._fs.remove(path)
            raise
        return _Part(path, file, SnapshotHeader(meta, body_checksum, len(header)))

    def _store(self, part: _Part, offset: int, data: bytes) -> None:
        write_all(part.file, data, part.header.body_offset + offset)
        part.add(data)
        is_last = part.received_bytes == part.meta.size_bytes
        if is_last or part.received_bytes // self._sync_bytes > offset // self._sync_bytes:
            try:
                part.file.sync()
                if is_last:
                    part.complete()
            except (OSError, MalformedMessage):
                self._discard()  # the contents are wrong, or unknown after a failed sync
                raise

    @property
    def received(self) -> SnapshotMeta | None:
        """The snapshot that has arrived completely, if there is one to `install`."""
        part = self._part
        return part.meta if part is not None and part.is_complete else None

    def open_received(self) -> BinaryIO:
        """The body of the snapshot that has arrived. Raises `OSError`."""
        assert self._part is not None
        return reader(self._fs.open(self._part.path), self._part.header)

    def install(self, publish: Callable[[str, SnapshotHeader], None]) -> None:
        """Let `publish` rename the complete part. If that raises, the call can be repeated."""
        assert self._part is not None
        self.close()
        publish(self._part.path, self._part.header)
        self._part = None

    def _discard(self) -> None:
        if (part := self._part) is not None:
            self.close()
            self._part = None
            remove_if_present(self._fs, part.path)

    def close(self) -> None:
        """Close the partial file, and keep it for the next run."""
        if self._part is not None:
            self._part.file.close()
