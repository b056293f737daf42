"""A directory of snapshots: writing, verification, retention, export and import.

A snapshot is published atomically (write `.snap.tmp`, sync, rename, sync the directory), so an
invalid one is corrupt. It is renamed to `.damaged`, and the previous snapshot is the fallback. An
unreadable one (EIO) keeps its name, and is retried at the next start.

Snapshots are written in a separate thread, so a lock guards the list. It is never held during I/O.
Removing a file does not affect readers that have it open.
"""

from __future__ import annotations

import io
import zlib
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from threading import Lock
from typing import BinaryIO, Final, cast

from replog.errors import SnapshotCorrupt, StorageFailed
from replog.filesystem import File, FileSystem, StrPath, join, path_text, remove_if_present, write_all
from replog.storage.files import is_medium_error, is_unreadable, storage_error, storage_errors
from replog.storage.snapshots.chunks import check_chunk
from replog.storage.snapshots.files import BUFFER_BYTES, SYNC_BYTES, BodySink, read_header, reader, verify
from replog.storage.snapshots.format import (
    CORRUPT_SUFFIX,
    SnapshotHeader,
    encode_header,
    header_bytes,
    is_temporary_name,
    snapshot_name,
    snapshots_among,
)
from replog.storage.snapshots.receiving import SnapshotReceiver
from replog.types import Index, SnapshotMeta, SnapshotWriter, Term

_IMPORT_CHUNK_BYTES: Final = 1 << 20


class SnapshotStore:
    """The snapshots of one node. Create it with `open`.

    Methods raise `SnapshotCorrupt`, `DiskFull` or `StorageFailed`; none of these is permanent.
    """

    def __init__(self, fs: FileSystem, directory: str, retained: int, arrivals: SnapshotReceiver) -> None:
        """Use `open`."""
        assert retained >= 1
        self.directory: Final = directory
        self.passed_over: list[SnapshotCorrupt | StorageFailed] = []
        """The errors of skipped snapshots, which were corrupt or unreadable."""
        self.skipped_index: Index = 0
        """The highest index of a snapshot that was corrupt at the start."""
        self._fs = fs
        self._sink: BodySink | None = None
        self._retained = retained
        self._arrivals = arrivals
        self._lock = Lock()
        self._headers: dict[tuple[Index, Term], SnapshotHeader] = {}
        """By (index, term), ascending."""
        self._verified: set[tuple[Index, Term]] = set()

    @classmethod
    def open(cls, fs: FileSystem, directory: str, retained: int, *, sync_bytes: int = SYNC_BYTES) -> SnapshotStore:
        """Remove incomplete files, and find the latest valid snapshot.

        The caller holds the directory lock. Raises `FormatUnknown` for a snapshot of a newer
        release.
        """
        store = cls(fs, directory, retained, SnapshotReceiver(fs, directory, sync_bytes=sync_bytes))
        with storage_errors(f"{directory}: opening the snapshots"):
            fs.make_dirs(directory)
            names = fs.list(directory)
            store._load(names)
            for name in names:
                if is_temporary_name(name):
                    fs.remove(join(directory, name))
            store._arrivals.resume(names, store.newest())
            fs.sync_dir(directory)  # the process may have been killed between a rename and its sync
        return store

    def _load(self, names: list[str]) -> None:
        """Read all headers, and verify bodies from the newest down until one is valid."""
        for key in reversed(snapshots_among(names)):
            header = self._inspect(key, read_header if self._headers else verify)
            if header is not None:
                if not self._headers:
                    self._verified.add(key)
                self._headers[key] = header
        self._headers = dict(sorted(self._headers.items()))
        self.prune(self._retained)

    def _inspect(self, key: tuple[Index, Term], check: Callable[[File], SnapshotHeader]) -> SnapshotHeader | None:
        """The snapshot's header if it passes `check`, or else None. A corrupt file is renamed."""
        path = self._path(key)
        try:
            with closing(self._fs.open(path)) as file:
                header = check(file)
                check_name(header.meta, path, key)
        except SnapshotCorrupt as error:
            self.skipped_index = max(self.skipped_index, key[0])
            self._fs.rename(path, path + CORRUPT_SUFFIX)
            self._fs.sync_dir(self.directory)
            self.passed_over.append(SnapshotCorrupt(f"{error}; renamed to {path}{CORRUPT_SUFFIX}"))
            return None
        except OSError as error:
            if not is_medium_error(error):
                raise
            self.passed_over.append(StorageFailed(f"{path}: read failed: {error.strerror}"))
            return None
        return header

    def _path(self, key: tuple[Index, Term]) -> str:
        return join(self.directory, snapshot_name(*key))

    # -- reading --

    def all(self) -> tuple[SnapshotMeta, ...]:
        """Every snapshot, oldest first. Of the older ones only the header was verified."""
        with self._lock:
            return tuple(header.meta for header in self._headers.values())

    def newest(self) -> SnapshotMeta | None:
        """The latest valid snapshot."""
        with self._lock:
            return next(reversed(self._headers.values())).meta if self._headers else None

    def _header(self, meta: SnapshotMeta) -> SnapshotHeader:
        with self._lock:
            header = self._headers.get((meta.index, meta.term))
        if header is None:
            raise SnapshotCorrupt(f"{self._path((meta.index, meta.term))}: not found")
        return header

    def checksum(self, meta: SnapshotMeta) -> int:
        """CRC-32 of the body, from the header."""
        return self._header(meta).body_checksum

    def open_body(self, meta: SnapshotMeta) -> BinaryIO:
        """Open the body, verifying it on first use. The caller closes it."""
        key = (meta.index, meta.term)
        header = self._header(meta)
        path = self._path(key)
        with storage_errors(f"{path}: opening the snapshot"), ExitStack() as on_failure:
            try:
                file = on_failure.enter_context(closing(self._fs.open(path)))
                if key not in self._verified:
                    verify(file)
                    self._verified.add(key)
            except FileNotFoundError:
                raise SnapshotCorrupt(f"{path}: not found") from None
            except SnapshotCorrupt as error:
                self.passed_over.append(error)
                raise
            on_failure.pop_all()
        return reader(file, header)

    # -- writing --

    @property
    def written_bytes(self) -> int:
        """The size so far of the snapshot that is being written."""
        sink = self._sink
        return sink.size_bytes if sink is not None else 0

    def write(self, meta: SnapshotMeta, writer: SnapshotWriter) -> SnapshotMeta:
        """Write a snapshot and prune old ones. Returns `meta` with the size filled in.

        An exception from `writer` propagates, and leaves no file.
        """
        path = self._path((meta.index, meta.term))
        try:
            temporary, header = write_file(self._fs, path, meta, writer, self._new_sink)
            self._publish(temporary, header)
        except OSError as error:
            raise storage_error(error, f"{path}: writing the snapshot") from error
        finally:
            self._sink = None
        return header.meta

    def _new_sink(self, file: File, offset: int) -> BodySink:
        sink = self._sink = BodySink(file, offset)
        return sink

    def _publish(self, path: str, header: SnapshotHeader) -> None:
        """Rename a complete, synced file into place, and prune old snapshots."""
        key = (header.meta.index, header.meta.term)
        self._fs.rename(path, self._path(key))
        self._fs.sync_dir(self.directory)
        with self._lock:
            self._headers[key] = header
            self._headers = dict(sorted(self._headers.items()))
            self._verified.add(key)
        self.prune(self._retained)

    def prune(self, retained: int) -> None:
        """Remove all but the newest snapshots. What cannot be removed now is tried again later."""
        with self._lock:
            surplus = list(self._headers)[:-retained]
        for key in surplus:
            with suppress(OSError):
                remove_if_present(self._fs, self._path(key))
                with self._lock:
                    self._headers.pop(key, None)
                    self._verified.discard(key)

    def set_aside(self, meta: SnapshotMeta) -> None:
        """Stop using a corrupt snapshot, and rename its file. Raises `OSError`."""
        key = (meta.index, meta.term)
        with self._lock:
            self._headers.pop(key, None)
            self._verified.discard(key)
        with suppress(FileNotFoundError):
            self._fs.rename(self._path(key), self._path(key) + CORRUPT_SUFFIX)
        self._fs.sync_dir(self.directory)

    # -- receiving, import and export --

    def has_received(self, meta: SnapshotMeta) -> bool:
        """Whether `meta` is ready for `install`."""
        return self._arrivals.received == meta

    def open_received(self) -> BinaryIO:
        """Open the body of the snapshot that is ready for `install`. The caller closes it."""
        with storage_errors(f"{self.directory}: opening the received snapshot"):
            return self._arrivals.open_received()

    def receive(
        self, meta: SnapshotMeta, offset: int, data: bytes, *, checksum: int, body_checksum: int, done: bool
    ) -> tuple[int, bool]:
        """See `Storage.receive_chunk`."""
        check_chunk(meta, offset, data, checksum=checksum, body_checksum=body_checksum, done=done, newest=self.newest())
        return self._arrivals.receive(meta, offset, data, body_checksum)

    def install(self, meta: SnapshotMeta) -> SnapshotMeta:
        """Publish the received snapshot. Durable on return."""
        key, received = (meta.index, meta.term), self._arrivals.received
        if received is None:  # a write is repeated, because its later steps found the disk full
            assert key in self._headers
            return self._headers[key].meta
        assert (received.index, received.term) == key
        with storage_errors(f"{self._path(key)}: installing the snapshot"):
            self._arrivals.install(self._publish)
        return received

    def import_file(self, path: str) -> SnapshotMeta:
        """Stage an exported file for `install`, as if it had been received from a peer.

        Raises `SnapshotCorrupt`, or `MalformedMessage` if it is not newer than the latest snapshot.
        """
        with storage_errors(f"{path}: importing the snapshot"), closing(self._fs.open(path)) as file:
            header = verify(file)
            check_stands_alone(header.meta, path)
            meta, offset, complete = header.meta, 0, False
            while not complete:
                length = min(_IMPORT_CHUNK_BYTES, meta.size_bytes - offset)
                data = file.pread(length, header.body_offset + offset)
                offset, complete = self.receive(
                    meta,
                    offset,
                    data,
                    checksum=zlib.crc32(data),
                    body_checksum=header.body_checksum,
                    done=offset + length == meta.size_bytes,
                )
        return meta

    def export(self, meta: SnapshotMeta, path: StrPath) -> None:
        """Write a verified copy to the new file `path`. Durable on return."""
        path = path_text(path)
        temporary = path + ".tmp"
        with storage_errors(f"{path}: exporting the snapshot"), ExitStack() as on_failure:
            if self._fs.exists(path):
                raise FileExistsError(f"the file exists: {path}")
            with self.open_body(meta) as body, closing(self._fs.create(temporary)) as target:
                on_failure.callback(_discard, self._fs, temporary)  # it would block the next attempt
                head = encode_header(self._header(meta).meta, self.checksum(meta))
                write_all(target, head, 0)
                offset = len(head)
                while data := body.read(BUFFER_BYTES):
                    write_all(target, data, offset)
                    offset += len(data)
                target.sync()
            self._fs.rename(temporary, path)
            on_failure.pop_all()
            self._fs.sync_dir(path.rpartition("/")[0] or ".")

    def close(self) -> None:
        """Close the files. An incoming transfer resumes after a restart."""
        self._arrivals.close()


def write_file(
    fs: FileSystem, path: str, meta: SnapshotMeta, writer: SnapshotWriter, new_sink: Callable[[File, int], BodySink]
) -> tuple[str, SnapshotHeader]:
    """Write and sync a temporary file, to be renamed to `path`. A failure leaves none."""
    temporary, offset = path + ".tmp", header_bytes(meta)
    remove_if_present(fs, temporary)
    file = fs.create(temporary)
    try:
        write_all(file, bytes(offset), 0)
        sink = new_sink(file, offset)
        with io.BufferedWriter(sink, BUFFER_BYTES) as buffered:
            writer.write(cast("BinaryIO", buffered))
        written = replace(meta, size_bytes=sink.size_bytes)
        head = encode_header(written, sink.checksum)
        assert len(head) == offset
        write_all(file, head, 0)
        file.sync()
    except BaseException:
        file.close()
        _discard(fs, temporary)  # removed at the next open too
        raise
    file.close()
    return temporary, SnapshotHeader(written, sink.checksum, offset)


def _discard(fs: FileSystem, path: str) -> None:
    with suppress(OSError):
        fs.remove(path)


def check_name(meta: SnapshotMeta, path: str, key: tuple[Index, Term]) -> None:
    if (meta.index, meta.term) != key:
        raise SnapshotCorrupt(f"{path}: the header says {meta.index}-{meta.term}")


def check_stands_alone(meta: SnapshotMeta, path: str) -> None:
    """Raise `SnapshotCorrupt` if the snapshot is of no use outside its node's directory."""
    if meta.needs_files:
        raise SnapshotCorrupt(
            f"{path}: this snapshot only lists the files of its node's state machine; use a file from "
            "`replog snapshot export DATA_DIR FILE` or `replog backup create DEST`"
        )


def verify_file(fs: FileSystem, path: str) -> SnapshotHeader:
    """Verify the snapshot file at `path`. Raises `SnapshotCorrupt` or `StorageFailed`."""
    with storage_errors(f"{path}: verifying the snapshot"), closing(fs.open(path)) as file:
        return verify(file)


def newest_usable(fs: FileSystem, directory: str) -> SnapshotMeta | None:
    """The newest snapshot in this directory that verifies. Changes nothing.

    Raises StorageFailed, OSError.
    """
    for key in reversed(snapshots_among(fs.list(directory))):
        try:
            return verify_file(fs, join(directory, snapshot_name(*key))).meta
        except SnapshotCorrupt:
            continue
        except StorageFailed as error:
            if not is_unreadable(error):
                raise
    return None
