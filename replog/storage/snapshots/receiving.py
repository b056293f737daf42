"""Stores an incoming snapshot on disk as it arrives.

The file `<index>-<term>.part` has the layout of a finished snapshot, so installing it is a rename::

    | header | body 0 .... synced .... received |                 .... size

It is synced every few megabytes. That keeps the final sync short, and lets a restarted node resume
from the last sync point after rereading that prefix for its checksum.
"""

from __future__ import annotations

from contextlib import suppress

from replog.errors import FormatUnknown, MalformedMessage, SnapshotCorrupt
from replog.filesystem import File, FileSystem, join, remove_if_present, write_all
from replog.storage.files import IgnoreMediumErrors, storage_errors
from replog.storage.snapshots.chunks import IncomingSnapshot
from replog.storage.snapshots.files import SYNC_BYTES, checksum_of
from replog.storage.snapshots.format import (
    HEADER_BYTES_MAX,
    SnapshotHeader,
    decode_header,
    encode_header,
    parse_part_name,
    part_name,
)
from replog.types import SnapshotMeta


class SnapshotReceiver:
    """Stores the chunks of one incoming snapshot. Not thread-safe."""

    def __init__(self, fs: FileSystem, directory: str, *, sync_bytes: int = SYNC_BYTES) -> None:
        self._fs = fs
        self._directory = directory
        self._sync_bytes = sync_bytes
        self._arrival: IncomingSnapshot | None = None
        """The snapshot that is arriving, or has arrived and is not installed."""
        self._file: File | None = None
        self._body_offset = 0

    @property
    def path(self) -> str:
        """The path of the partial file, which must exist."""
        assert self._arrival is not None
        return join(self._directory, part_name(self._arrival.meta.index, self._arrival.meta.term))

    def resume(self, names: list[str], newest: SnapshotMeta | None) -> None:
        """Resume the latest usable partial file in `names`, and remove the rest. Raises
        `OSError`.
        """
        parts = sorted((found, name) for name in names if (found := parse_part_name(name)) is not None)
        for (index, _), name in reversed(parts):
            path = join(self._directory, name)
            wanted = self._arrival is None and (newest is None or index > newest.index)
            if not (wanted and self._take_up(path)):
                self._fs.remove(path)

    def _take_up(self, path: str) -> bool:
        """False if the file is corrupt or unreadable. The sender can resend it."""
        file = self._fs.open(path, writable=True)
        try:
            with suppress(SnapshotCorrupt, FormatUnknown), IgnoreMediumErrors():
                header = decode_header(file.pread(min(file.size(), HEADER_BYTES_MAX), 0), path)
                if join(self._directory, part_name(header.meta.index, header.meta.term)) == path:
                    self._arrival, self._file, self._body_offset = self._measure(file, header), file, header.body_offset
        finally:
            if self._file is not file:
                file.close()
        return self._file is file

    def _measure(self, file: File, header: SnapshotHeader) -> IncomingSnapshot:
        """The reliable prefix of an earlier run's partial file: all of it, or to the last sync."""
        arrival = IncomingSnapshot(header.meta, header.body_checksum)
        held = min(max(0, file.size() - header.body_offset), header.meta.size_bytes)
        if held == header.meta.size_bytes and checksum_of(file, header.body_offset, held) == header.body_checksum:
            file.sync()
            arrival.received_bytes, arrival.checksum = held, header.body_checksum
            arrival.complete()
            return arrival
        held = min(held, max(0, header.meta.size_bytes - 1)) // self._sync_bytes * self._sync_bytes
        arrival.received_bytes, arrival.checksum = held, checksum_of(file, header.body_offset, held)
        return arrival

    def receive(self, meta: SnapshotMeta, offset: int, data: bytes, body_checksum: int) -> tuple[int, bool]:
        """Store a chunk that has passed `check_chunk`. See `Storage.receive_chunk`."""
        with storage_errors(f"{self._directory}: receiving snapshot {meta.index}-{meta.term}"):
            if self._arrival is None or not self._arrival.is_same(meta, body_checksum):
                if offset:
                    return 0, False
                self.discard()
                self._begin(meta, body_checksum)
            return self._store(offset, data)

    def _begin(self, meta: SnapshotMeta, body_checksum: int) -> None:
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
        self._arrival, self._file, self._body_offset = IncomingSnapshot(meta, body_checksum), file, len(header)

    def _store(self, offset: int, data: bytes) -> tuple[int, bool]:
        arrival, file = self._arrival, self._file
        assert arrival is not None
        if arrival.is_complete or offset != arrival.received_bytes:
            return arrival.received_bytes, arrival.is_complete
        assert file is not None
        write_all(file, data, self._body_offset + offset)
        marks_before = arrival.received_bytes // self._sync_bytes
        arrival.add(data)
        is_last = arrival.received_bytes == arrival.meta.size_bytes
        if is_last or arrival.received_bytes // self._sync_bytes > marks_before:
            try:
                file.sync()
                if is_last:
                    arrival.complete()
            except (OSError, MalformedMessage):
                self.discard()  # the contents are wrong, or unknown after a failed sync
                raise
        return arrival.received_bytes, arrival.is_complete

    @property
    def received(self) -> SnapshotMeta | None:
        """The snapshot that has arrived completely, if there is one to `take`."""
        arrival = self._arrival
        return arrival.meta if arrival is not None and arrival.is_complete else None

    def take(self) -> SnapshotHeader:
        """Close the complete part. The caller renames the file at `path`, and calls `forget`."""
        arrival = self._arrival
        assert arrival is not None
        assert arrival.is_complete
        self.close()
        return SnapshotHeader(arrival.meta, arrival.body_checksum, self._body_offset)

    def forget(self) -> None:
        """The part has become a snapshot."""
        self.close()
        self._arrival = None

    def discard(self) -> None:
        """Remove the partial file. Raises `OSError`."""
        if self._arrival is None:
            return
        path = self.path
        self.forget()
        remove_if_present(self._fs, path)

    def close(self) -> None:
        """Close the partial file, and keep it for the next run."""
        if self._file is not None:
            self._file.close()
            self._file = None
