"""A client that says whatever it likes to an HTTP/2 connection, without a network."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

from hyperframe.frame import Frame

from replog.net.grpc import GrpcMethods, UnaryCall
from replog.net.http1 import HttpRequest, Response
from replog.net.http2.connection import Http2
from replog.net.slots import ConnectionSlot, ConnectionSlots
from replog.net.streams import Stream
from replog.security.callers import TRUSTED, Principal

MIB = 1024 * 1024


class Wire(asyncio.Transport):
    """What is written lies here. With `is_read` False nobody takes it."""

    def __init__(self) -> None:
        super().__init__()
        self.written = bytearray()
        self.unread_bytes = 0
        self.is_read = True
        self.is_open = True
        self.is_paused = False
        self.has_said_eof = False
        self._protocol: asyncio.BaseProtocol | None = None
        self._high = 64 * 1024
        self._is_blocked = False

    def write(self, data: Any) -> None:
        assert not self.has_said_eof
        if not self.is_open:
            return
        self.written += data
        if not self.is_read:
            self.unread_bytes += len(data)
            if self.unread_bytes > self._high and not self._is_blocked:
                self._is_blocked = True
                assert isinstance(self._protocol, asyncio.Protocol)
                self._protocol.pause_writing()

    def read(self) -> None:
        """Take everything, and go on reading."""
        self.is_read, self.unread_bytes = True, 0
        if self._is_blocked:
            self._is_blocked = False
            assert isinstance(self._protocol, asyncio.Protocol)
            self._protocol.resume_writing()

    def read_some(self, size):
        """Take `size` bytes, as a slow link does."""
        self.unread_bytes = max(0, self.unread_bytes - size)
        if self._is_blocked and self.unread_bytes <= self._high // 4:
            self._is_blocked = False
            self._protocol.resume_writing()

    def close(self) -> None:
        self._lose()

    def abort(self) -> None:
        self._lose()

    def _lose(self) -> None:
        if self.is_open:
            self.is_open = False
            protocol = self._protocol
            assert isinstance(protocol, asyncio.Protocol)
            asyncio.get_running_loop().call_soon(protocol.connection_lost, None)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.has_said_eof = True

    def is_closing(self) -> bool:
        return not self.is_open

    @property
    def is_over(self) -> bool:
        """The server has ended the connection."""
        return self.has_said_eof or not self.is_open

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        assert self._protocol is not None
        return self._protocol

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False

    def get_write_buffer_size(self) -> int:
        return self.unread_bytes

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = 64 * 1024 if high is None else high

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


class Site:
    """What the client finds: ``/slow`` answers when `go` is set, everything else at once.

    ``/stream`` sends parts of 10,000 bytes for as long as they are taken, ``/broken`` one, and then
    it fails.
    """

    def __init__(self) -> None:
        self.go = asyncio.Event()
        self.calls: list[UnaryCall] = []
        self.cancelled = 0
        self.conversations = 0
        self.answer_bytes = 100
        self.parts = 0
        self.streams = 0
        """Open now."""
        self.slots = ConnectionSlots(100)

    async def page(self, request: HttpRequest) -> Response:
        if request.path == "/slow":
            await self.go.wait()
        if request.path in ("/stream", "/broken"):
            return Response(200, b"", parts=self._parts(fails=request.path == "/broken"))
        return Response(200, b"x" * self.answer_bytes)

    async def _parts(self, *, fails: bool) -> AsyncGenerator[bytes, None]:
        self.streams += 1
        try:
            while not self.go.is_set():
                self.parts += 1
                yield b"p" * 10_000
                await asyncio.sleep(0)
                if fails:
                    raise ValueError("no more")
        finally:
            self.streams -= 1

    def echo(self, call: UnaryCall, message: bytes) -> None:
        call.reply(message)

    def keep(self, call: UnaryCall, message: bytes) -> None:
        """Answered by the test."""
        call.on_cancelled = self._count_cancelled
        self.calls.append(call)

    def _count_cancelled(self) -> None:
        self.cancelled += 1

    async def talk(self, stream: Stream) -> None:
        self.conversations += 1
        try:
            while (message := await stream.read()) is not None:
                await stream.write(message)
        finally:
            self.conversations -= 1

    async def watch(self, stream: Stream) -> None:
        """Says nothing unless the client is gone."""
        self.conversations += 1
        try:
            await asyncio.Event().wait()
        finally:
            self.conversations -= 1

    def methods(self) -> GrpcMethods:
        return GrpcMethods(
            {"/t.T/Echo": self.echo, "/t.T/Keep": self.keep},
            {"/t.T/Talk": self.talk, "/t.T/Watch": self.watch},
            self.page,
            message_bytes_max=32 * MIB,
            refusal=lambda *_: "",
        )


class RawClient:
    """Sends bytes, and reads frames."""

    def __init__(self, site: Site, first: bytes = b"", *, machine: str = "client", caller: Principal = TRUSTED) -> None:
        self.site = site
        self.wire = Wire()
        slot = site.slots.take(self.wire, f"{machine}:1", caller)
        assert slot is not None
        self.slot: ConnectionSlot = slot
        methods = site.methods()
        self.http2 = Http2(methods.serve, slot, methods.find_small)
        self._read = 0
        self.wire.set_protocol(self.http2)
        self.http2.connection_made(self.wire)
        if first:
            self.send(first)

    def send(self, data: bytes) -> None:
        if self.wire.is_open:
            protocol = self.wire.get_protocol()
            assert isinstance(protocol, asyncio.Protocol)
            protocol.data_received(data)

    def frames(self) -> list[Any]:
        """Those that have come since the last call."""
        found: list[Any] = []
        data = memoryview(self.wire.written)
        while len(data) - self._read >= 9:
            frame, length = Frame.parse_frame_header(data[self._read : self._read + 9])
            assert len(data) >= self._read + 9 + length, "the server has written half a frame"
            frame.parse_body(data[self._read + 9 : self._read + 9 + length])
            self._read += 9 + length
            found.append(frame)
        data.release()
        return found

    async def settle(self, turns: int = 10) -> None:
        """Let the server do what it has to do."""
        for _ in range(turns):
            await asyncio.sleep(0)
            while not self.slot.decode_budget.is_left:
                await asyncio.sleep(0)
