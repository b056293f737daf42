"""`ByteStream`: the input and output of one connection, with flow control and memory accounting."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Protocol, cast

from replog.config import KIB
from replog.errors import Busy
from replog.net.quotas import Quota
from replog.net.slots import ConnectionSlot
from replog.net.transports import SendProgress, close_gracefully, wake
from replog.text.loggers import named_logger

logger = named_logger("replog.node")

_READ_AHEAD_BYTES: Final = 64 * KIB
_LINE_BYTES_MAX: Final = 64 * KIB
_PIECE_BYTES: Final = 128 * KIB
"""The transport keeps all of a write until its last byte is sent, and no quota counts that."""
_STALL_SECONDS_MAX: Final = 60.0
_LINGER_SECONDS: Final = 5.0


class StreamEvents(Protocol):
    def on_open(self) -> None: ...

    def on_room(self) -> None:
        """The client has read some of the unsent output."""

    def on_lost(self) -> None: ...

    def is_unread(self) -> bool:
        """Whether the connection waits for the client to read."""


class ByteStream(asyncio.Protocol):
    """One task at a time may read. Input is charged to the slot, and unsent output to `answers`."""

    _transport: asyncio.Transport

    def __init__(self, slot: ConnectionSlot, answers: Quota, events: StreamEvents) -> None:
        self._slot, self._answers, self._events = slot, answers, events
        self._client = slot.caller.quota_key(slot.peer)
        self._input = bytearray()
        self._charged_bytes = 0
        self._wanted_bytes = 0
        """The size that the waiting reader needs, which may exceed the read-ahead."""
        self._reader: asyncio.Future[None] | None = None
        self._has_ended = False
        self._is_reading = True
        self._unsent: deque[bytes] = deque()
        self._unsent_bytes = 0
        self._stall_check: asyncio.TimerHandle | None = None
        """Set while the transport's own buffer is full."""

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        self._slot.drop_input_with(self.end_input)
        self._events.on_open()

    def data_received(self, data: bytes) -> None:
        if self._has_ended:
            return
        self._input += data
        try:
            self._charge_input()
        except Busy as error:
            self._slot.refused("send to the service's port", str(error))
            self._transport.abort()
            return
        if len(self._input) >= self._wanted_bytes:
            wake(self._reader)
            if len(self._input) >= _READ_AHEAD_BYTES and self._is_reading:
                self._is_reading = False
                self._transport.pause_reading()

    def eof_received(self) -> bool:
        self._has_ended = True
        wake(self._reader)
        return True  # the replies follow

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        if self._events.is_unread():
            logger.warning(
                "%s has left %d bytes of replies unread on the service's port, so its further requests were not read;"
                " send shorter pipelines, or raise caller_bytes_max or the memory limit",
                self._slot.peer,
                self._unsent_bytes,
            )
        self._release()
        self._events.on_lost()

    def pause_writing(self) -> None:
        progress = SendProgress()

        def check(*, is_first: bool = False) -> None:
            if progress.check(self._transport) or is_first:
                self._stall_check = asyncio.get_running_loop().call_later(_STALL_SECONDS_MAX, check)
            else:
                self._slot.abort_on_timeout()

        check(is_first=True)

    def resume_writing(self) -> None:
        self._end_stall_check()
        while self._unsent and self._stall_check is None:
            self._charge_output(-len(data := self._unsent.popleft()))
            self._write_now(data)
        self._events.on_room()

    # -- input ------------------------------------------------------------------------------------

    async def read(self, size: int | None) -> bytes:
        if size is not None and size < 0:
            raise ValueError(f"cannot read {size} bytes")
        while len(self._input) < (wanted := 1 if size is None else size):
            await self._wait_for(wanted)
        return self._take(len(self._input) if size is None else size, 0)

    async def read_until(self, separator: bytes) -> bytes:
        start, end = 0, _LINE_BYTES_MAX + len(separator)
        while (found := self._input.find(separator, start, end)) < 0:
            if len(self._input) >= end:
                raise ValueError(f"no {separator!r} within {_LINE_BYTES_MAX} bytes")
            start = max(0, len(self._input) - len(separator) + 1)
            await self._wait_for(len(self._input) + 1)
        return self._take(found, len(separator))

    def end_input(self) -> None:
        """Discard what has not been read, and all that follows."""
        self._has_ended = True
        self._input.clear()
        self._charge_input()
        wake(self._reader)
        self._resume_reading()  # the client may not read its replies until it has written everything

    def _take(self, size: int, skipped: int) -> bytes:
        data = bytes(self._input[:size])
        del self._input[: size + skipped]
        return data

    async def _wait_for(self, size: int) -> None:
        if self._has_ended:
            await asyncio.sleep(0)  # a loop that swallows the error must not starve the node
            raise EOFError("the connection's input has ended")
        if self._reader is not None:
            raise RuntimeError("another task is reading from this connection")
        self._charge_input()
        self._wanted_bytes, self._reader = size, asyncio.get_running_loop().create_future()
        self._resume_reading()
        try:
            await self._reader
        finally:
            self._wanted_bytes, self._reader = 0, None

    def _resume_reading(self) -> None:
        if not self._is_reading and not self._transport.is_closing():
            self._is_reading = True
            self._transport.resume_reading()

    def _charge_input(self) -> None:
        """Raises `Busy`. Each read does not settle the charge, since that would be slow."""
        self._slot.grow(change := len(self._input) - self._charged_bytes)
        self._charged_bytes += change
        self._slot.add_backlog(change)

    # -- output -----------------------------------------------------------------------------------

    @property
    def is_blocked(self) -> bool:
        """Whether output is waiting for the client to read."""
        return self._stall_check is not None

    def write(self, data: bytes) -> None:
        for start in range(0, len(data), _PIECE_BYTES):
            piece = data[start : start + _PIECE_BYTES]
            if self.is_blocked:
                self._unsent.append(piece)
                self._charge_output(len(piece))
            else:
                self._write_now(piece)

    def close(self) -> None:
        """Close after the output has been sent. No further event follows."""
        while self._unsent:
            self._write_now(self._unsent.popleft())
        self._release()
        close_gracefully(self._transport, _LINGER_SECONDS, self._slot)

    def _write_now(self, data: bytes) -> None:
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def _charge_output(self, size: int) -> None:
        self._unsent_bytes += size
        self._answers.add(self._client, size)
        self._slot.add_backlog(size)

    def _end_stall_check(self) -> None:
        if self._stall_check is not None:
            self._stall_check.cancel()
            self._stall_check = None

    def _release(self) -> None:
        self.end_input()
        self._end_stall_check()
        self._unsent.clear()
        self._charge_output(-self._unsent_bytes)
