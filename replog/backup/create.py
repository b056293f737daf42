"""Writes a backup file from what a node exports, locally or over the network."""

from __future__ import annotations

import asyncio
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
from replog.backup.store import open_store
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


class BackupExport(NamedTuple):
    """The contents of one backup file."""

    manifest: Manifest
    blocks: AsyncIterator[ExportBlock]


class BackupCopy(NamedTuple):
    """The contents of a file as a node has sent them. That node may run a newer release."""

    manifest: Outline
    blocks: AsyncIterator[ExportBlock]
    encoded_manifest: bytes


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
        if not location.is_folder and await worker.run(store.size, "") is not None:
            raise ConfigError("DEST", str(location), "a folder, or a file that does not exist yet")
        is_folder = await worker.run(store.is_folder) or location.is_folder

    async def attempt(*, fresh: bool) -> Backup:
        async with open_export(fresh=fresh) as export:
            name = new_name(export.manifest.source.cluster_id) + SUFFIX if is_folder else ""
            size_bytes = await write_archive(store, name, export, progress, recipients=keys, is_part=False)
        return Backup.of_file(store, name, size_bytes, export.manifest)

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
    uploads: list[Upload] = []

    def begin() -> tuple[ArchiveWriter, _CountedUpload]:
        snapshot = export.manifest.snapshot
        stored = _CountedUpload(store.upload(name, replace=is_part, size_hint=snapshot.size_bytes if snapshot else 0))
        uploads.append(stored)
        if recipients.keys:
            sink: Upload = stored
            if is_part:
                assert isinstance(export, BackupExport), "only a node uploads parts"
                sink = ReceiptedUpload(stored, store, name, export.manifest, recipients.fingerprint)
            uploads[0] = EncryptedUpload(sink, recipients)
        encoded = export.encoded_manifest if isinstance(export, BackupCopy) else b""
        writer = ArchiveWriter(uploads[0], export.manifest, encoded)
        writer.begin()
        return writer, stored

    def add(block: ExportBlock) -> float:
        began = time.thread_time()
        writer.add(block.data)
        return time.thread_time() - began

    def abort() -> None:
        for upload in uploads:
            upload.abort()

    with Worker() as worker:
        try:
            writer, stored = await worker.run(begin)
            async for block in export.blocks:
                cpu_seconds = block.cpu_seconds + await worker.run(add, block)
                if progress is not None:
                    progress(block.done, stored.size_bytes)
                if block.is_loaded:
                    await asyncio.sleep(_PAUSE_FACTOR * cpu_seconds)
            await worker.run(writer.commit)
        except BaseException:
            await asyncio.wait([worker.run(abort)], timeout=_ABORT_SECONDS)
            raise
    if progress is not None:  # the commit has added the last record, and what encryption held back
        progress(1.0, stored.size_bytes)
    return stored.size_bytes
