"""Writes a backup file from what a node exports, locally or over the network."""

from __future__ import annotations

import asyncio
import dataclasses
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from os import PathLike
from typing import Final, NamedTuple, Protocol

from replog.backup.archive import SUFFIX, ArchiveWriter
from replog.backup.catalog import Backup
from replog.backup.encryption import EncryptedUpload
from replog.backup.interface import BackupStore, Upload
from replog.backup.keys import NO_RECIPIENTS, Recipients, parse_recipients
from replog.backup.layout import new_name
from replog.backup.location import parse_location
from replog.backup.manifest import Manifest, Outline
from replog.backup.receipt import ReceiptedUpload
from replog.backup.store import open_store, size_as_file
from replog.backup.worker import Worker
from replog.errors import ConfigError, HistoryCompacted, SnapshotCorrupt

_PAUSE_FACTOR: Final = 9
"""While the cluster is under load, the pause after a block as a multiple of its CPU time."""
_ABORT_SECONDS: Final = 1.0

Progress = Callable[[float, int], None]
"""Receives the completed fraction of a backup, from 0 to 1, and the bytes written so far."""


class ExportBlock(NamedTuple):
    """A piece of a snapshot's body, or whole log frames."""

    data: bytes
    done: float = 1.0
    """The estimated fraction of the backup that is complete with this block."""
    is_loaded: bool = False
    """The cluster is serving many writes, with which the backup should not compete."""
    cpu_seconds: float = 0.0
    """What it cost the node to read the block."""


class ExportedFiles(NamedTuple):
    """A state machine's files, which an export for a continuous backup keeps out of its blocks."""

    offset: int
    """Where their contents belong in the snapshot's body."""
    files: Sequence[tuple[int, bytes]]
    """The size and the SHA-256 of each."""
    read: Callable[[int], AsyncIterator[ExportBlock]]
    """Reads and verifies the file at a position of `files`."""


class BackupExport(NamedTuple):
    """The contents of one backup file."""

    manifest: Manifest
    blocks: AsyncIterator[ExportBlock]
    files: ExportedFiles | None = None

    def unpaced(self) -> BackupExport:
        """The same export, for an upload that does not yield to the cluster's writes."""

        def unloaded(blocks: AsyncIterator[ExportBlock]) -> AsyncIterator[ExportBlock]:
            return (block._replace(is_loaded=False) async for block in blocks)

        if (files := self.files) is None:
            return BackupExport(self.manifest, unloaded(self.blocks))
        return BackupExport(
            self.manifest, unloaded(self.blocks), files._replace(read=lambda number: unloaded(files.read(number)))
        )


class BackupCopy(NamedTuple):
    """The contents of a file as a node has sent them. That node may run a newer release."""

    manifest: Outline
    blocks: AsyncIterator[ExportBlock]
    encoded_manifest: bytes
    recipients: Sequence[str] = ()
    """The public keys to which that node encrypts its backups."""


class _OpenContents(Protocol):
    def __call__(self, *, fresh: bool) -> AbstractAsyncContextManager[BackupExport | BackupCopy]: ...


class OpenExport(Protocol):
    def __call__(self, *, fresh: bool) -> AbstractAsyncContextManager[BackupExport]:
        """`fresh`: take a new snapshot, instead of using the latest one and the log after it."""


async def create_backup(
    open_export: _OpenContents,
    destination: str | PathLike[str],
    progress: Progress | None,
    recipients: Sequence[str] = (),
) -> Backup:
    location = parse_location("DEST", destination)
    keys = parse_recipients("recipients", recipients)
    store = open_store(location)
    with Worker() as worker:
        if not location.is_folder and await worker.run(size_as_file, store) is not None:
            raise ConfigError("DEST", str(location), "a folder, or a file that does not exist yet")
        is_folder = await worker.run(store.is_folder) or location.is_folder

    async def attempt(*, fresh: bool) -> Backup:
        async with open_export(fresh=fresh) as export:
            name = new_name(export.manifest.source.cluster_id) + SUFFIX if is_folder else ""
            used = keys
            if isinstance(export, BackupCopy) and not keys.keys:
                used = parse_recipients("backup_recipients", export.recipients)
            size_bytes = await write_archive(store, name, export, progress, recipients=used, is_part=False)
        return dataclasses.replace(
            Backup.of_file(store, name, size_bytes, export.manifest), recipients=used.fingerprint
        )

    try:
        return await attempt(fresh=False)
    except (HistoryCompacted, SnapshotCorrupt):  # a new snapshot needs neither that log nor the old one
        return await attempt(fresh=True)


class _CountedUpload:
    def __init__(self, upload: Upload) -> None:
        self.size_bytes = 0
        self._upload = upload
        self.commit, self.abort = upload.commit, upload.abort

    def write(self, data: bytes) -> None:
        self._upload.write(data)
        self.size_bytes += len(data)


async def write_archive(
    store: BackupStore,
    name: str,
    export: BackupExport | BackupCopy,
    progress: Progress | None = None,
    *,
    recipients: Recipients = NO_RECIPIENTS,
    is_part: bool = True,
) -> int:
    """Write and publish a file, and return its size. After a failure there is no file.

    A part of a continuous backup may replace a file, and has a receipt if it is encrypted.
    """
    upload = await write_blocks(
        lambda: _ArchiveUpload(store, name, export, recipients, is_part=is_part), export.blocks, progress
    )
    return upload.size_bytes


class _ArchiveUpload:
    """An `Upload` that takes the blocks of an export."""

    def __init__(
        self, store: BackupStore, name: str, export: BackupExport | BackupCopy, recipients: Recipients, *, is_part: bool
    ) -> None:
        snapshot = export.manifest.snapshot
        self._stored = _CountedUpload(
            store.upload(name, replace=is_part, size_hint=snapshot.size_bytes if snapshot else 0)
        )
        self._sink: Upload = self._stored
        try:
            if recipients.keys:
                if is_part:
                    assert isinstance(export, BackupExport), "only a node uploads parts"
                    self._sink = ReceiptedUpload(self._sink, store, name, export.manifest, recipients.fingerprint)
                self._sink = EncryptedUpload(self._sink, recipients)
            encoded = export.encoded_manifest if isinstance(export, BackupCopy) else b""
            self._writer = ArchiveWriter(self._sink, export.manifest, encoded)
            self._writer.begin()
        except BaseException:
            self.abort()
            raise

    @property
    def size_bytes(self) -> int:
        return self._stored.size_bytes

    def write(self, data: bytes) -> None:
        self._writer.add(data)

    def commit(self) -> None:
        self._writer.commit()

    def abort(self) -> None:
        self._sink.abort()


class SizedUpload(Upload, Protocol):
    @property
    def size_bytes(self) -> int:
        """What the store has received so far."""


async def write_blocks(
    open_upload: Callable[[], SizedUpload], blocks: AsyncIterator[ExportBlock], progress: Progress | None = None
) -> SizedUpload:
    """Write `blocks` off the event loop, and commit. After a failure the upload is aborted."""
    uploads: list[SizedUpload] = []

    def add(block: ExportBlock) -> float:
        began = time.thread_time()
        uploads[0].write(block.data)
        return time.thread_time() - began

    def abort() -> None:
        for upload in uploads:
            upload.abort()

    with Worker() as worker:
        try:
            await worker.run(lambda: uploads.append(open_upload()))
            async for block in blocks:
                cpu_seconds = block.cpu_seconds + await worker.run(add, block)
                if progress is not None:
                    progress(block.done, uploads[0].size_bytes)
                if block.is_loaded:
                    await asyncio.sleep(_PAUSE_FACTOR * cpu_seconds)
            await worker.run(uploads[0].commit)
        except BaseException:
            await asyncio.wait([worker.run(abort)], timeout=_ABORT_SECONDS)
            raise
    if progress is not None:  # the commit has added the last record, and what encryption held back
        progress(1.0, uploads[0].size_bytes)
    return uploads[0]
