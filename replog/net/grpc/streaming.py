"""Streaming gRPC calls."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from replog.net import streams
from replog.net.grpc.messages import PREFIX, Messages
from replog.net.grpc.status import HEAD, seconds_of, status_block
from replog.net.http2.streams import Http2Stream, Receiver
from replog.net.streams import Refused, StreamBroken, drop_traceback
from replog.net.transports import wake
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

Converse = Callable[[streams.Stream], Awaitable[None]]
"""The handler of a streaming method. It can end the call with a status by raising `Refused`.

It is cancelled when the client is gone.
"""
_QUEUED_BYTES_MAX: Final = 256 * 1024
"""Beyond this many bytes of unread messages, the client's window is not replenished."""


class StreamingCall(Receiver):
    """Adapts an HTTP/2 stream to `replog.net.streams.Stream`, and runs its handler."""

    is_streaming = True

    def __init__(self, stream: Http2Stream, converse: Converse, message_bytes_max: int) -> None:
        self.peer = stream.peer
        self.caller = stream.caller
        self.fields = stream.head.fields
        self._stream = stream
        self._messages = Messages(stream.slot, stream.head.fields.get("grpc-encoding", ""), message_bytes_max)
        self._kept_bytes = 0
        """Received bytes that are not yet returned to the window, because too much is unread."""
        self._is_received = False
        self._refused: Refused | None = None
        self._is_gone = False
        self._is_begun = False
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._task: asyncio.Task[None] | None = asyncio.get_running_loop().create_task(self._run(converse))

    async def _run(self, converse: Converse) -> None:
        status, text = streams.OK, ""
        deadline = asyncio.timeout(seconds_of(self._stream.timeout))
        try:
            async with deadline:
                await converse(self)
        except Refused as refused:
            status, text = refused.status, refused.text
            drop_traceback(refused)
        except StreamBroken as broken:
            drop_traceback(broken)
            return
        except Exception:
            if deadline.expired():
                status, text = streams.DEADLINE_EXCEEDED, "deadline exceeded"
            else:
                logger.exception("internal error: %s", self._stream.head.path[:100])
                status, text = streams.INTERNAL, "internal error; see the node's log"
        finally:
            del deadline  # break the cycle: deadline, task, this frame
        self._task = None
        self._messages.clear()
        if self._is_gone:
            return
        if self._is_begun:
            self._stream.finish(status_block(status, text, with_head=False))
        else:
            self._stream.refuse(status_block(status, text, with_head=True))

    # -- replog.net.streams.Stream ----------------------------------------------------------------

    async def read(self) -> bytes | None:
        messages = self._messages
        while True:
            if messages.may_take_long:
                await self._stream.slot.task_budget.wait()
            if len(messages):
                break
            if self._refused is not None:
                raise self._refused
            if self._is_gone:
                raise StreamBroken("the client cancelled the call")
            if self._is_received:
                if messages.is_partial:
                    raise Refused(streams.INTERNAL, "the last message is incomplete")
                return None
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        message = messages.take()
        if self._kept_bytes and messages.whole_bytes <= _QUEUED_BYTES_MAX:
            kept, self._kept_bytes = self._kept_bytes, 0
            self._stream.consumed(kept)
        return message

    async def write(self, message: bytes) -> None:
        await self._write([PREFIX.pack(0, len(message)) + message])

    async def write_parts(self, parts: Sequence[bytes]) -> None:
        await self._write([PREFIX.pack(0, sum(map(len, parts))), *parts])

    async def _write(self, parts: list[bytes]) -> None:
        if self._is_gone:
            raise StreamBroken("the client cancelled the call")
        if not self._is_begun:
            self._is_begun = True
            self._stream.begin(HEAD)
        if [self._stream.write(part) for part in parts][-1]:
            return
        if not self._is_gone:
            self._writer = asyncio.get_running_loop().create_future()
            await self._writer

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        data = b""
        for message in messages:
            data += PREFIX.pack(0, len(message)) + message
        return self._is_begun and self._stream.write_if_free(data)

    # -- Receiver ---------------------------------------------------------------------------------

    def data(self, data: bytes) -> None:
        if self._refused is not None or self._task is None:
            return  # the handler reads no more
        try:
            self._messages.feed(data)
        except Refused as refused:
            self._refused = refused
        if self._messages.whole_bytes > _QUEUED_BYTES_MAX:
            self._kept_bytes += len(data)
        else:
            self._stream.consumed(len(data))
        wake(self._reader)

    def end(self) -> None:
        self._is_received = True
        wake(self._reader)

    def gone(self) -> None:
        self._is_gone = True
        self._messages.clear()
        if self._task is not None:
            self._stream.slot.cancel(self._task)  # it may be waiting for something other than the client
            self._task = None

    def writable(self) -> None:
        wake(self._writer)
