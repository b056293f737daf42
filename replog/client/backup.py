"""Downloads a backup from a node, for `AdminClient.create_backup`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import msgspec
from google.protobuf.message import Message

from replog.backup.create import BackupCopy, ExportBlock
from replog.backup.manifest import Outline
from replog.errors import ConfigError, MalformedMessage, ReplogError
from replog.rpc import admin_pb2 as pb
from replog.rpc import methods

_END_SECONDS: Final = 2.0

Call = Callable[[str, Message, Message], Awaitable[None]]
"""Sends a request to a method, and fills the reply or raises its failure."""


def encrypts_backups(status: Mapping[str, Any]) -> bool:
    """Whether the node with this status encrypts its continuous backup."""
    return bool((status.get("backup") or {}).get("recipients"))


@asynccontextmanager
async def download(call: Call, *, needs_recipients: bool, fresh: bool) -> AsyncIterator[BackupCopy]:
    """See `replog.backup.create.OpenExport`. With `needs_recipients`, the node must name keys."""
    begun = pb.BackupBeginReply()
    await call(methods.BACKUP_BEGIN, pb.BackupBeginRequest(fresh=fresh, copies_manifest=True), begun)
    end = pb.BackupEndRequest(id=begun.id)
    try:
        if needs_recipients and not begun.recipients:
            allowed = "public keys, because the cluster encrypts, and a node before 0.19.0 does not name its keys"
            raise ConfigError("recipients (--recipient)", None, allowed)
        yield BackupCopy(_outline(begun.manifest), _blocks(call, begun.id), begun.manifest, tuple(begun.recipients))
        end.is_complete = True
    finally:
        with suppress(ReplogError, TimeoutError):  # the node also closes it after a while
            async with asyncio.timeout(_END_SECONDS):
                await call(methods.BACKUP_END, end, pb.AdminReply())


def _outline(data: bytes) -> Outline:
    try:
        return msgspec.json.decode(data, type=Outline)
    except msgspec.DecodeError as error:
        raise MalformedMessage(f"the node's backup manifest is invalid: {error}") from None


async def _blocks(call: Call, number: int) -> AsyncIterator[ExportBlock]:
    pieces: list[bytes] = []
    while True:
        reply = pb.BackupReadReply()
        await call(methods.BACKUP_READ, pb.BackupReadRequest(id=number), reply)
        pieces.append(reply.data)
        if not pieces[-1]:
            return
        if not reply.continues:
            data, pieces = b"".join(pieces), []
            yield ExportBlock(data, reply.done, reply.is_loaded, reply.cpu_seconds)
