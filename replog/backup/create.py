"""Writes a backup file from what a node exports, locally or over the network."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import PurePath
from typing import Final, NamedTuple, Protocol

from replog.backup.archive import SUFFIX, ArchiveWriter
from replog.backup.catalog import Backup
from replog.backup.interface import Store, Upload
from replog.backup.layout import new_name
from replog.backup.location import parse_location
from replog.backup.manifest import Manifest
from replog.backup.store import open_store
from replog.backup.worker import Worker
from replog.errors import ConfigError, HistoryCompacted, SnapshotDamaged

_PAUSE_FACTOR: Final = 9
"""While the cluster is under load, the pause after a block as a multiple of its CPU time."""
_ABORT_SECONDS: Final = 1.0

Progress = Callable[[float, int], None]
"""Receives the completed fraction of a backup, from 0 to 1, and the bytes written so far."""


class Block(NamedTuple):
    """A piece of a snapshot's body, or whole log frames."""

    data: bytes
    done: float = 1.0
    """The estimated fraction of the backup that is complete with this block."""
    is_loaded: bool = False
    """The cluster is serving many writes, with which the backup should not compete."""
    cpu_seconds: float = 0.0
    """What it cost the node to read the block."""


class Export(NamedTuple):
    """The contents of one backup file."""

    manifest: Manifest
    blocks: AsyncIterator[Block]


class OpenExport(Protocol):
    def __call__(self, *, fresh: bool) -> AbstractAsyncContextManager[Export]:
        """`fresh`: take a new snapshot, instead of using the latest one and the log after it."""
        ...


async def create_backup(open_export: OpenExport, destination: str | PurePath, progress: Progress | None) -> Backup:
    """See `replog.Node.create_backup`."""
    location = parse_location("DEST", destination)
    store = open_store(location)
    with Worker() as worker:
        if not location.is_folder and await worker.run(store.size, "") is not None:
            raise ConfigError("DEST", str(location), "a folder, or a file that does not exist yet")
        is_folder = await worker.run(store.is_folder) or location.is_folder

    async def attempt(*, fresh: bool) -> Backup:
        async with open_export(fresh=fresh) as export:
            name = new_name(export.manifest.source.cluster_id) + SUFFIX if is_folder else ""
            size_bytes = await write_archive(store, name, export, progress, replace=False)
        return Backup.of_file(store, name, size_bytes, export.manifest)

    try:
        return await attempt(fresh=False)
    except (HistoryCompacted, SnapshotDamaged):  # a new snapshot needs neither that log nor the old one
        return await attempt(fresh=True)


async def write_archive(
    store: Store, name: str, export: Export, progress: Progress | None = None, *, replace: bool = True
) -> int:
    """Write and publish a file, and return its size. After a failure there is no file."""
    uploads: list[Upload] = []

    def begin() -> ArchiveWriter:
        uploads.append(store.upload(name, replace=replace))
        writer = ArchiveWriter(uploads[0], export.manifest)
        writer.begin()
        return writer

    def add(block: Block) -> float:
        began = time.thread_time()
        writer.add(block.data)
        return time.thread_time() - began

    def abort() -> None:
        for upload in uploads:
            upload.abort()

    with Worker() as worker:
        try:
            writer = await worker.run(begin)
            async for block in export.blocks:
                cpu_seconds = block.cpu_seconds + await worker.run(add, block)
                if progress is not None:
                    progress(block.done, writer.size_bytes)
                if block.is_loaded:
                    await asyncio.sleep(_PAUSE_FACTOR * cpu_seconds)
            await worker.run(writer.commit)
        except BaseException:
            await asyncio.wait([worker.run(abort)], timeout=_ABORT_SECONDS)
            raise
    return writer.size_bytes
