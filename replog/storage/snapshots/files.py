"""File objects through which a state machine streams a snapshot's body, in constant memory."""

from __future__ import annotations

import io
import zlib
from contextlib import suppress
from typing import TYPE_CHECKING, BinaryIO, Final, cast

from replog.errors import SnapshotCorrupt
from replog.filesystem import File, write_all
from replog.storage.snapshots.format import HEADER_BYTES_MAX, SnapshotHeader, decode_header

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

BUFFER_BYTES: Final = 1 << 20
SYNC_BYTES: Final = 8 << 20
"""The sync interval for a received snapshot, which keeps the final sync short."""
_OWN_SYNC_BYTES: Final = 1 << 20
"""The same for a local snapshot. It is smaller, because log syncs queue behind these."""


class BodySink(io.RawIOBase):
    """Writes and checksums a body at `offset`. Not seekable; `close` leaves the file open."""

    def __init__(self, file: File, offset: int) -> None:
        super().__init__()
        self._file = file
        self._offset = offset
        self._unsynced_bytes = 0
        self.size_bytes = 0
        self.checksum = 0

    def writable(self) -> bool:
        return True

    def write(self, data: ReadableBuffer, /) -> int:
        view = memoryview(data).cast("B")
        write_all(self._file, view, self._offset + self.size_bytes)
        self.checksum = zlib.crc32(view, self.checksum)
        self.size_bytes += len(view)
        self._unsynced_bytes += len(view)
        if self._unsynced_bytes >= _OWN_SYNC_BYTES:
            self._file.sync()
            self._unsynced_bytes = 0
            # Recycle the pages. Otherwise the snapshot evicts the application's files from the page
            # cache, and fresh pages cost up to 20 ms per MiB in a virtual machine.
            with suppress(OSError):  # only a hint
                self._file.drop_cache()
        return len(view)


class BodySource(io.RawIOBase):
    """Reads a body; position 0 is its first byte. Closing it closes the file."""

    def __init__(self, file: File, offset: int, size_bytes: int) -> None:
        super().__init__()
        self._file = file
        self._offset = offset
        self._size = size_bytes
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        base = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: self._size}[whence]
        if base + offset < 0:
            raise ValueError(f"position {base + offset} is before the body")
        self._position = base + offset
        return self._position

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer).cast("B")
        data = self._file.pread(max(0, min(len(view), self._size - self._position)), self._offset + self._position)
        view[: len(data)] = data
        self._position += len(data)
        return len(data)

    def close(self) -> None:
        if not self.closed:
            self._file.close()
        super().close()


def reader(file: File, header: SnapshotHeader) -> BinaryIO:
    """The body of an open snapshot file, buffered, at its start."""
    source = BodySource(file, header.body_offset, header.meta.size_bytes)
    return cast("BinaryIO", io.BufferedReader(source, BUFFER_BYTES))


def read_header(file: File) -> SnapshotHeader:
    """Read the header and check the file's size. Raises `SnapshotCorrupt` or `OSError`."""
    header = decode_header(file.pread(min(file.size(), HEADER_BYTES_MAX), 0), file.path)
    found, expected = file.size(), header.body_offset + header.meta.size_bytes
    if found != expected:
        raise SnapshotCorrupt(f"{file.path}: {found} bytes, but header and body are {expected}")
    return header


def checksum_of(file: File, offset: int, size_bytes: int, checksum: int = 0) -> int:
    """CRC-32 of a part of a file, a piece at a time."""
    end = offset + size_bytes
    while offset < end:
        data = file.pread(min(BUFFER_BYTES, end - offset), offset)
        if not data:
            raise SnapshotCorrupt(f"{file.path}: ends at {offset}, expected {end}")
        checksum = zlib.crc32(data, checksum)
        offset += len(data)
    return checksum


def verify(file: File) -> SnapshotHeader:
    """Read and check all of a snapshot file. Raises `SnapshotCorrupt`, OSError."""
    header = read_header(file)
    found = checksum_of(file, header.body_offset, header.meta.size_bytes)
    if found != header.body_checksum:
        raise SnapshotCorrupt(
            f"{file.path}: checksum of the body is {found:#010x}, the header says {header.body_checksum:#010x}"
        )
    return header
