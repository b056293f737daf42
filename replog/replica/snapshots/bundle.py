"""Converts between a snapshot that only lists its files, and one that contains them.

Both directions stream, so that neither a backup nor a restore needs room for a second copy.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from hashlib import sha256
from io import BufferedReader, RawIOBase
from shutil import copyfileobj
from typing import Any, BinaryIO, cast

from replog.errors import SnapshotCorrupt
from replog.filesystem import OS_FILE_SYSTEM as FILES
from replog.replica.application.file_list import MAGIC, read_after_magic, read_contents, read_file_list
from replog.replica.sessions.format import read_table
from replog.statemachine import StateFile
from replog.storage.file_pool import PIECE_BYTES, FilePool
from replog.storage.files import storage_errors
from replog.storage.snapshots.files import BodySink
from replog.storage.snapshots.store import SnapshotStore, write_file
from replog.types import SnapshotMeta, with_needs_files

Reader = Callable[[StateFile, int, int], bytes]
"""Reads a file at an offset, as `StateFiles.read` does."""


class Bundle:
    """A snapshot with the contents of its files. Its methods block, and raise `SnapshotCorrupt`."""

    def __init__(self, meta: SnapshotMeta, body: BinaryIO, read: Reader) -> None:
        """`body` only lists the files, and `read` supplies them. The caller closes `body`."""
        body.seek(0)
        read_table(body)
        table_bytes = body.tell()
        if (listing := read_file_list(body)) is None:
            raise SnapshotCorrupt(f"the snapshot at index {meta.index} has been replaced")
        self.meta = replace(with_needs_files(meta, False), size_bytes=meta.size_bytes + listing.size_bytes)
        self.files = listing.files
        self.reading: StateFile | None = None
        """The file that is being read, which is the corrupt one after a failure."""
        self._body, self._read, self._rest_offset = body, read, body.tell()
        body.seek(0)
        self._head = body.read(table_bytes) + listing._replace(has_contents=True).encode()

    @property
    def contents_offset(self) -> int:
        """Where the contents of the files begin in the body."""
        return len(self._head)

    def pieces(self, *, with_contents: bool = True) -> Iterator[bytes]:
        """The body. Each file is verified before its last piece."""
        yield self._head
        for file in self.files if with_contents else ():
            self.reading = file
            yield from verified(file, self._read)
        self.reading = None
        self._body.seek(self._rest_offset)
        while data := self._body.read(PIECE_BYTES):
            yield data

    def open(self, *, with_contents: bool = True) -> BinaryIO:
        """The body as a stream, which cannot seek."""
        return cast("BinaryIO", BufferedReader(_Stream(self.pieces(with_contents=with_contents)), PIECE_BYTES))

    def write(self, sink: BinaryIO) -> None:
        sink.writelines(self.pieces())


class _Stream(RawIOBase):
    def __init__(self, pieces: Iterator[bytes]) -> None:
        super().__init__()
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any, /) -> int:
        rest = self._rest or memoryview(next(self._pieces, b""))
        count = min(len(buffer), len(rest))
        buffer[:count], self._rest = rest[:count], rest[count:]
        return count


def verified(file: StateFile, read: Reader) -> Iterator[bytes]:
    """The pieces of `file`. Raises `SnapshotCorrupt` in place of the last one if they are wrong."""
    running = sha256()
    for offset in range(0, file.size_bytes, PIECE_BYTES):
        running.update(data := read(file, offset, min(PIECE_BYTES, file.size_bytes - offset)))
        if offset + PIECE_BYTES >= file.size_bytes and running.digest() != file.sha256:
            raise SnapshotCorrupt(f"the state machine's file {file.name!r} is corrupt or has been deleted")
        yield data


def unbundle(body: BinaryIO, sink: BinaryIO, pool: FilePool) -> None:
    """Write the files in `body` durably to `pool`, and the rest to `sink`.

    Files that the node already has are linked. `body` need not be seekable. Raises
    `SnapshotCorrupt`, `MalformedMessage` or `OSError`.
    """
    read_table(body).write(sink)
    if body.read(len(MAGIC)) != MAGIC:
        raise SnapshotCorrupt("the snapshot has no list of files")
    listing = read_after_magic(body)
    present = {each for step in pool.search(listing.files, pool.state_paths()) for each in step}
    for file in listing.files:
        contents = read_contents(body, file)
        if file in present:
            deque(contents, maxlen=0)
        elif not pool.accept(pool.draft(file).extend(contents)):
            raise SnapshotCorrupt(f"the snapshot's file {file.name!r} does not match its hash")
    pool.sync()
    sink.write(listing._replace(has_contents=False).encode())
    copyfileobj(body, sink, PIECE_BYTES)


def export_with_files(store: SnapshotStore, meta: SnapshotMeta, state_directory: str, path: str) -> SnapshotMeta | None:
    """Write a stopped node's snapshot with its files to `path`, durably. Raises `StorageError`.

    Returns its metadata, or None if the node no longer has all of those files.
    """
    pool = FilePool(state_directory)

    def read(file: StateFile, offset: int, size_bytes: int) -> bytes:
        with closing(FILES.open(pool.path(file))) as opened:
            return opened.pread(size_bytes, offset)

    with storage_errors(f"{path}: exporting the snapshot"), store.open_body(meta) as body:
        bundle = Bundle(meta, body, read)
        if sum(map(len, pool.search(bundle.files, pool.state_paths()))) < len(bundle.files):
            return None
        temporary, header = write_file(FILES, path, bundle.meta, bundle, BodySink)
        FILES.rename(temporary, path)
        FILES.sync_dir(path.rpartition("/")[0] or ".")
    return header.meta
