"""The admin calls through which a client downloads a backup: begin, read until empty, end."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from typing import Final

import msgspec

from replog.backup.create import BackupExport, ExportBlock, OpenExport
from replog.config import MIB
from replog.errors import Busy, StorageError, Unavailable
from replog.net.scheduling import cancel_and_wait
from replog.rpc import admin_pb2 as pb

DOWNLOADS_MAX: Final = 4
IDLE_SECONDS_MAX: Final = 300.0
"""An abandoned download is then closed, since it can keep a pruned snapshot on the disk."""
_EVICTION_SECONDS: Final = 30.0
"""A download that is idle for this long gives its slot to a new one."""
_REPLY_BYTES_MAX: Final = 4 * MIB


class _Download:
    def __init__(self, export: BackupExport, resources: AsyncExitStack) -> None:
        self.export = export
        self.resources = resources
        self.reading = asyncio.Lock()
        self.used_at = asyncio.get_running_loop().time()
        self.block = ExportBlock(b"")
        """The unsent rest of the current block."""

    async def next_block(self) -> ExportBlock:
        return await anext(self.export.blocks, None) or ExportBlock(b"")


class BackupDownloads:
    """The backups that clients are reading from this node."""

    def __init__(self, open_export: OpenExport, recipients: Sequence[str]) -> None:
        """`recipients` are the public keys to which a client encrypts by default."""
        self._recipients = recipients
        self._open_export = open_export
        self._downloads: dict[int, _Download] = {}
        self._opening = 0
        self._expiry: asyncio.Task[None] | None = None

    async def begin(self, request: pb.BackupBeginRequest, _timeout: float | None) -> pb.BackupBeginReply:
        if len(self._downloads) + self._opening >= DOWNLOADS_MAX:
            await self._close_idle(_EVICTION_SECONDS)
        if (count := len(self._downloads) + self._opening) >= DOWNLOADS_MAX:
            raise Busy("the number of backups in progress", count, DOWNLOADS_MAX)
        resources = AsyncExitStack()
        self._opening += 1
        try:
            with _storage_errors():
                export = await resources.enter_async_context(self._open_export(fresh=request.fresh))
        finally:
            self._opening -= 1
        number = secrets.randbits(64)
        self._downloads[number] = _Download(export, resources)
        if self._expiry is None or self._expiry.done():
            self._expiry = asyncio.get_running_loop().create_task(self._expire(), name="replog-backup-expiry")
        message = f"backup of index {export.manifest.last_index} started"
        manifest = msgspec.json.encode(export.manifest)
        return pb.BackupBeginReply(message=message, id=number, manifest=manifest, recipients=self._recipients)

    async def read(self, request: pb.BackupReadRequest, _timeout: float | None) -> pb.BackupReadReply:
        download = self._download(request.id)
        async with download.reading:
            try:
                with _storage_errors():
                    block = download.block if download.block.data else await download.next_block()
            except BaseException:
                await self._close(request.id)  # another read would look like a regular end
                raise
            download.block = block._replace(data=block.data[_REPLY_BYTES_MAX:])
            download.used_at = asyncio.get_running_loop().time()
        return pb.BackupReadReply(
            data=block.data[:_REPLY_BYTES_MAX],
            continues=bool(download.block.data),
            done=block.done,
            is_loaded=block.is_loaded,
            cpu_seconds=block.cpu_seconds,
        )

    async def end(self, request: pb.BackupEndRequest, _timeout: float | None) -> pb.AdminReply:
        index = self._download(request.id).export.manifest.last_index
        await self._close(request.id)
        outcome = "completed" if request.is_complete else "abandoned"
        return pb.AdminReply(message=f"backup of index {index} {outcome}", index=index)

    async def close(self) -> None:
        await cancel_and_wait(self._expiry)
        for number in [*self._downloads]:
            await self._close(number)

    def _download(self, number: int) -> _Download:
        if number not in self._downloads:
            raise Unavailable("the node has closed this backup, after a restart or a long pause; start it again")
        return self._downloads[number]

    async def _close(self, number: int) -> None:
        if (download := self._downloads.pop(number, None)) is not None:
            await download.resources.aclose()

    async def _close_idle(self, seconds: float) -> None:
        now = asyncio.get_running_loop().time()
        for number, download in [*self._downloads.items()]:
            if now - download.used_at >= seconds and not download.reading.locked():
                await self._close(number)

    async def _expire(self) -> None:
        while self._downloads:
            await asyncio.sleep(_EVICTION_SECONDS)
            await self._close_idle(IDLE_SECONDS_MAX)


@contextmanager
def _storage_errors() -> Iterator[None]:
    """For the client, a problem of this node's disk is a reason to use another node."""
    try:
        yield
    except (StorageError, OSError) as error:
        raise Unavailable(f"cannot read a backup from this node: {error}") from error
