"""gRPC over the virtual network, by the package `h2`, which shares no code with the server."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from urllib.parse import unquote

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.exceptions

from cluster.chaos.stores import ChannelFailed

UNAVAILABLE, DEADLINE = 14, 4
KEEPALIVE_SECONDS = 1.0
"""Who does not answer a ping for so long is gone."""


class Call:
    """One stream. It has a CallStream's methods."""

    def __init__(self, connection: Connection, number: int) -> None:
        self._connection, self._number = connection, number
        self._data = bytearray()
        self._news = asyncio.Event()
        self._status: tuple[int, str] | None = None

    async def write(self, data: bytes, *, is_last: bool = False) -> None:
        self._connection.send(self._number, b"\0" + len(data).to_bytes(4, "big") + data, is_last=is_last)

    async def read(self) -> bytes | None:
        """The next message."""
        while True:
            size = int.from_bytes(self._data[1:5], "big") if len(self._data) >= 5 else None
            if size is not None and len(self._data) >= 5 + size:
                message = bytes(self._data[5 : 5 + size])
                del self._data[: 5 + size]
                return message
            if self._status is not None:
                if self._status[0]:
                    raise ChannelFailed(*self._status)
                return None
            self._news.clear()
            await self._news.wait()

    async def close(self) -> None:
        if self._status is None:
            self._connection.reset(self._number)

    def received(self, data: bytes) -> None:
        self._data += data
        self._news.set()

    def ended(self, status: int, text: str) -> None:
        self._status = self._status or (status, text)
        self._news.set()


class Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True))
        self.calls: dict[int, Call] = {}
        self.is_lost = False
        self._is_answered = True
        self._looking: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.h2.initiate_connection()
        self._flush()
        self._look()

    def _look(self) -> None:
        if not self._is_answered:
            self.transport.abort()
            return
        self._is_answered = False
        self.h2.ping(b"anybody?")
        self._flush()
        self._looking = asyncio.get_running_loop().call_later(KEEPALIVE_SECONDS, self._look)

    def data_received(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            match event:
                case h2.events.PingAckReceived():
                    self._is_answered = True
                case h2.events.DataReceived():
                    if event.flow_controlled_length:
                        self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                    if event.stream_id in self.calls:
                        self.calls[event.stream_id].received(event.data)
                case h2.events.ResponseReceived() | h2.events.TrailersReceived():
                    headers = dict(event.headers)
                    if b"grpc-status" in headers and event.stream_id in self.calls:
                        text = unquote(headers.get(b"grpc-message", b"").decode())
                        self.calls.pop(event.stream_id).ended(int(headers[b"grpc-status"]), text)
                case h2.events.StreamReset() if event.stream_id in self.calls:
                    self.calls.pop(event.stream_id).ended(UNAVAILABLE, f"the stream was reset: {event.error_code}")
                case h2.events.ConnectionTerminated():
                    self.transport.close()
        self._flush()

    def connection_lost(self, error: Exception | None) -> None:
        self.is_lost = True
        if self._looking is not None:
            self._looking.cancel()
        for call in self.calls.values():
            call.ended(UNAVAILABLE, f"the connection is lost: {error!r}")
        self.calls.clear()

    def _flush(self) -> None:
        self.transport.write(self.h2.data_to_send())

    def begin(self, path: str) -> Call:
        number = self.h2.get_next_available_stream_id()
        call = self.calls[number] = Call(self, number)
        fields = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "n")]
        self.h2.send_headers(number, [*fields, ("content-type", "application/grpc"), ("te", "trailers")])
        self._flush()
        return call

    def send(self, number: int, data: bytes, *, is_last: bool) -> None:
        """All at once: what is asked here is smaller than any window."""
        if number in self.calls:
            self.h2.send_data(number, data, end_stream=is_last)
            self._flush()

    def reset(self, number: int) -> None:
        if self.calls.pop(number, None) is not None and not self.is_lost:
            with suppress(h2.exceptions.ProtocolError):
                self.h2.reset_stream(number, h2.errors.ErrorCodes.CANCEL)
            self._flush()


class GrpcClient:
    """A `cluster.chaos.stores.Channel`. When a connection is lost, the next node is tried."""

    def __init__(self, hosts: Sequence[str], port: int) -> None:
        self._hosts, self._port = [*hosts], port
        self._connection: Connection | None = None
        self._connecting = asyncio.Lock()

    async def _connected(self) -> Connection:
        async with self._connecting:
            if self._connection is None or self._connection.is_lost:
                self._hosts.append(self._hosts.pop(0))
                loop = asyncio.get_running_loop()
                try:
                    async with asyncio.timeout(1.0):
                        _, self._connection = await loop.create_connection(Connection, self._hosts[0], self._port)
                except OSError as error:
                    raise ChannelFailed(UNAVAILABLE, repr(error)) from error
            return self._connection

    async def call(self, path: str, data: bytes, seconds: float) -> bytes:
        try:
            async with asyncio.timeout(seconds):
                call = (await self._connected()).begin(path)
                try:
                    await call.write(data, is_last=True)
                    answer = await call.read()
                finally:
                    await call.close()
        except TimeoutError:
            raise ChannelFailed(DEADLINE, f"no answer for {seconds:g} s") from None
        if answer is None:
            raise ChannelFailed(UNAVAILABLE, "no answer")
        return answer

    async def open_stream(self, path: str) -> Call:
        return (await self._connected()).begin(path)

    async def close(self) -> None:
        if self._connection is not None:
            self._connection.transport.abort()
