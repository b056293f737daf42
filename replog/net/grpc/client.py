"""`RpcChannel`, through which every gRPC call is made, and its implementation for replog's nodes.

grpcio does not expose the server's certificate, so it can check neither a node's identity nor its
revocation. `NodeChannel` verifies the very connection that carries the calls. It also runs on the
simulator's network, and tells an unsent call from an unanswered one.
"""

from __future__ import annotations

import asyncio
import math
import ssl
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, Protocol
from urllib.parse import unquote

import hpack

from replog.net import streams
from replog.net.certificates import Certificates
from replog.net.dial import ConnectFailed, connect
from replog.net.grpc.messages import PREFIX, PREFIX_BYTES
from replog.net.http2 import wire
from replog.net.http2.headers import HEADERS_BYTES_MAX
from replog.net.http2.wire import FRAME_BYTES_FIRST, ConnectionFault, ErrorCode, frame
from replog.net.streams import Refused
from replog.net.transports import peer_has_closed
from replog.security.trust import TrustStore

KEEPALIVE_SECONDS: Final = 2.0
"""A server that is silent for this long during a call is pinged."""
_CHECKS_MAX: Final = 2
_BUSY_CHECKS_MAX: Final = 8
"""A server that has completed the handshake may be busy with the call, such as a slow snapshot."""
IDLE_SECONDS_MAX: Final = 30.0
"""An unused connection is closed, so a client that is never closed leaks no descriptor."""
_TIMEOUT_MS_MAX: Final = 99_999_999
_CONNECT_SECONDS_MAX: Final = 15.0
"""For a stream without a deadline."""
_WINDOW_BYTES: Final = 16 * 1024 * 1024
"""How far the server may be ahead of a stream's reader."""
_NO_STATUS: Final = streams.INTERNAL, "the response has no gRPC status"

Metadata = tuple[tuple[str, str], ...]


class NotProcessed(Refused):
    """The call failed, and the server certainly did not execute it."""

    def __init__(self, text: str) -> None:
        super().__init__(streams.UNAVAILABLE, text)


class RpcChannel(Protocol):
    """Calls to one server, which connect as needed.

    They raise `Refused` with their status, or `ConnectFailed`.
    """

    address: str

    async def call(self, path: str, request: bytes, seconds: float, metadata: Metadata = ()) -> bytes:
        """Call a unary method."""

    def stream(
        self, path: str, requests: Sequence[bytes], seconds: float | None, metadata: Metadata = ()
    ) -> AsyncGenerator[bytes, None]:
        """Send one or more requests, and yield the responses. Closing the generator cancels it.

        A stream without a deadline is not half-closed, since etcd's proxy would end a watch then.
        """

    async def close(self) -> None:
        """Fail the calls in flight, and all later ones."""


class NodeChannel:
    """The `RpcChannel` to a replog node. `certificates` must negotiate HTTP/2."""

    def __init__(self, address: str, certificates: Certificates | None, reply_bytes_max: int) -> None:
        self.address = address
        self.certificates = certificates
        self.is_closed = False
        self.connect_seconds_max = math.inf
        """A caller that can turn to another node limits its wait for one that may be frozen."""
        self._reply_bytes_max = reply_bytes_max
        self._connecting = asyncio.Lock()
        self._connections: list[_GrpcConnection] = []
        """The last one takes new calls. The others are draining."""
        self._verified_with: tuple[ssl.SSLContext, TrustStore] | None = None
        """The certificates of the last connection. New ones, or new revocations, replace it."""

    def limit_connecting(self, seconds: float) -> None:
        self.connect_seconds_max = seconds

    def use_certificates(self, certificates: Certificates | None) -> None:
        self.certificates = certificates

    async def call(self, path: str, request: bytes, seconds: float, metadata: Metadata = ()) -> bytes:
        async with aclosing(self.stream(path, [request], seconds, metadata)) as replies:
            reply = await anext(replies, None)
            if reply is None or await anext(replies, None) is not None:
                raise Refused(streams.INTERNAL, "the response is not exactly one gRPC message")
            return reply

    async def stream(
        self, path: str, requests: Sequence[bytes], seconds: float | None, metadata: Metadata = ()
    ) -> AsyncGenerator[bytes, None]:
        limit = min(_CONNECT_SECONDS_MAX if seconds is None else seconds, self.connect_seconds_max)
        deadline = None if seconds is None else asyncio.get_running_loop().time() + seconds
        try:
            async with asyncio.timeout(limit):
                connection = await self._connection()
        except TimeoutError:
            raise ConnectFailed(f"{self.address}: no answer within {limit:g} s") from None
        with connection.open(path, requests, deadline, metadata) as call:
            while (prefix := await connection.read(call, PREFIX_BYTES)) is not None:
                is_compressed, length = PREFIX.unpack(prefix)
                if length > self._reply_bytes_max:
                    raise Refused(streams.RESOURCE_EXHAUSTED, f"the reply exceeds {self._reply_bytes_max} bytes")
                if is_compressed or (message := await connection.read(call, length)) is None:
                    break
                yield message
            if prefix is not None or call.received:
                raise Refused(streams.INTERNAL, "a gRPC message of the response is compressed or incomplete")

    async def close(self) -> None:
        self.is_closed = True
        while self._connections:
            self._connections.pop().abort("this client was closed")
        await asyncio.sleep(0)  # the sockets close in the next loop iteration

    def check_open(self) -> None:
        if self.is_closed:
            raise ConnectFailed(f"this client of {self.address} is closed; nothing was sent")

    async def _connection(self) -> _GrpcConnection:
        """The open connection, or a new one. Raises `ConnectFailed` or `NotProcessed`."""
        async with self._connecting:
            self.check_open()
            certificates = self.certificates
            current = (certificates.for_client(), certificates.trust) if certificates is not None else None
            if self._connections:
                if self._verified_with == current and self._connections[-1].is_usable:
                    return self._connections[-1]
                self._connections[-1].drain()
            connection = _GrpcConnection(await connect(self.address, certificates), self.address)
            self._connections = [*(each for each in self._connections if not each.is_closed), connection]
            self._verified_with = current
            try:
                self.check_open()
                await connection.wait_ready()
            except BaseException:
                connection.drain()
                raise
            return connection


@dataclass(slots=True)
class _Call:
    number: int
    deadline: float | None
    unsent: memoryview
    window: int
    """The bytes that we may still send, and `credit` those that the server may."""
    credit: int
    received: bytearray = field(default_factory=bytearray)
    outcome: Refused | None = None
    """Set when the call has ended; its status may be `OK`."""
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def end(self, outcome: Refused) -> None:
        self.outcome = self.outcome or outcome
        self.changed.set()


class _GrpcConnection(asyncio.Protocol):
    """One HTTP/2 connection that multiplexes calls."""

    def __init__(self, transport: asyncio.Transport, authority: str) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        scheme = "http" if transport.get_extra_info("ssl_object") is None else "https"
        self._pseudo_headers = [(":method", "POST"), (":scheme", scheme), (":authority", authority)]
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()
        self._encoder.header_table_size = 0
        self._received = bytearray()
        self._block = b""
        """A header block that awaits a CONTINUATION."""
        self._block_flags = 0
        self._calls: dict[int, _Call] = {}
        self._next_stream = 1
        self._window = self._initial_window = wire.WINDOW_FIRST
        self._ready = asyncio.Event()
        """Set by the server's first SETTINGS, or when the connection ends."""
        self._is_draining = False
        self._silent_checks = 0
        self._used_at = self._loop.time()
        self._timer = self._loop.call_later(KEEPALIVE_SECONDS, self._check)
        if transport.is_closing():
            self.abort("connection closed")
            return
        transport.set_protocol(self)
        ours = wire.write_settings({wire.ENABLE_PUSH: 0, wire.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        more = wire.U32.pack(wire.WINDOW_MAX - wire.WINDOW_FIRST)
        transport.write(wire.PREFACE + frame(wire.SETTINGS, 0, 0, ours) + frame(wire.WINDOW_UPDATE, 0, 0, more))

    @property
    def is_closed(self) -> bool:
        return self._transport.is_closing()

    @property
    def is_usable(self) -> bool:
        """Whether a new call may start. This also detects a close that has not been read yet."""
        return not (self._is_draining or self.is_closed or peer_has_closed(self._transport))

    async def wait_ready(self) -> None:
        """Wait until the server has proved to speak HTTP/2. Raises `NotProcessed`."""
        await self._ready.wait()
        if self._is_draining:
            raise NotProcessed("failed to connect: the HTTP/2 handshake failed")

    @contextmanager
    def open(self, path: str, requests: Sequence[bytes], deadline: float | None, metadata: Metadata) -> Iterator[_Call]:
        """Start a call, and cancel it on exit unless it has ended. Raises `NotProcessed`."""
        if not self.is_usable:
            raise NotProcessed("connection closed")
        number, self._next_stream = self._next_stream, self._next_stream + 2
        headers = [*self._pseudo_headers, (":path", path), ("content-type", "application/grpc"), ("te", "trailers")]
        if deadline is not None:
            left_ms = min(1000 * (deadline - self._loop.time()), _TIMEOUT_MS_MAX)
            headers.append(("grpc-timeout", f"{max(1, int(left_ms))}m"))
        headers += metadata
        data = b"".join(PREFIX.pack(0, len(request)) + request for request in requests)
        call = self._calls[number] = _Call(number, deadline, memoryview(data), self._initial_window, _WINDOW_BYTES)
        self._send(wire.HEADERS, wire.END_HEADERS, number, self._encoder.encode(headers))
        self._send_requests()
        try:
            yield call
        finally:
            self._used_at = self._loop.time()
            if self._calls.pop(number, None) is not None:  # the stream is still open
                self._send(wire.RST_STREAM, 0, number, wire.U32.pack(ErrorCode.CANCEL))
            if self._is_draining:
                self.drain()

    async def read(self, call: _Call, size: int) -> bytes | None:
        """The next `size` bytes of the response; None if it has ended before. Raises `Refused`."""
        while len(call.received) < size:
            if call.outcome is not None:
                if call.outcome.status != streams.OK:
                    raise call.outcome
                return None
            if call.credit < _WINDOW_BYTES // 2:
                self._send(wire.WINDOW_UPDATE, 0, call.number, wire.U32.pack(_WINDOW_BYTES - call.credit))
                call.credit = _WINDOW_BYTES
            call.changed.clear()
            try:
                async with asyncio.timeout_at(call.deadline):
                    await call.changed.wait()
            except TimeoutError:
                raise Refused(streams.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        data = bytes(call.received[:size])
        del call.received[:size]
        return data

    def drain(self) -> None:
        """Start no new calls, and close once those in flight have ended."""
        self._is_draining = True
        if not self._calls:
            self.abort("connection closed")

    def abort(self, reason: str) -> None:
        """Close now. Calls in flight fail as `UNAVAILABLE`."""
        self._is_draining = True
        self._ready.set()
        self._timer.cancel()
        self._transport.abort()
        while self._calls:
            self._calls.popitem()[1].end(Refused(streams.UNAVAILABLE, reason))

    def _send(self, kind: int, flags: int, number: int, payload: bytes = b"") -> None:
        if not self.is_closed:
            self._transport.write(frame(kind, flags, number, payload))

    def _send_requests(self) -> None:
        for number, call in self._calls.items():
            while (size := min(len(call.unsent), call.window, self._window, FRAME_BYTES_FIRST)) > 0:
                data, call.unsent = call.unsent[:size], call.unsent[size:]
                call.window -= size
                self._window -= size
                self._send(
                    wire.DATA, 0 if call.unsent or call.deadline is None else wire.END_STREAM, number, bytes(data)
                )

    def _check(self) -> None:
        self._timer = self._loop.call_later(KEEPALIVE_SECONDS, self._check)
        if not self._calls:
            self._silent_checks = 0
            if self._ready.is_set() and self._loop.time() - self._used_at >= IDLE_SECONDS_MAX:
                self.drain()
            return
        self._silent_checks += 1  # the first check only starts a full interval of silence
        if self._silent_checks == 2:
            self._send(wire.PING, 0, 0, bytes(8))
        elif self._silent_checks > (_BUSY_CHECKS_MAX if self._ready.is_set() else _CHECKS_MAX):
            self.abort("keepalive timeout")

    def connection_lost(self, error: Exception | None) -> None:
        self.abort(f"connection lost: {error}" if error else "connection closed")

    def data_received(self, data: bytes) -> None:
        self._silent_checks = 0
        received = self._received
        received += data
        try:
            while len(received) >= wire.HEAD_BYTES and not self.is_closed:
                high, low, kind, flags, number = wire.HEAD.unpack_from(received)
                length = high << 8 | low
                if length > FRAME_BYTES_FIRST or (kind != wire.SETTINGS and not self._ready.is_set()):
                    raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "unexpected frame")  # noqa: TRY301 - handled like the others
                end = wire.HEAD_BYTES + length
                if len(received) < end:
                    return
                payload = bytes(received[wire.HEAD_BYTES : end])
                del received[:end]
                self._on_frame(kind, flags, number & wire.STREAM_MASK, payload)
        except (ConnectionFault, hpack.HPACKError) as error:
            self.abort(f"invalid HTTP/2 from the server: {error}")

    def _on_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        match kind:
            case wire.SETTINGS if not flags & wire.ACK:
                initial = wire.read_settings(payload).get(wire.INITIAL_WINDOW_SIZE, self._initial_window)
                for call in self._calls.values():
                    call.window += initial - self._initial_window
                self._initial_window = initial
                self._send(wire.SETTINGS, wire.ACK, 0)
                self._send_requests()
                self._ready.set()
            case wire.PING if not flags & wire.ACK:
                self._send(wire.PING, wire.ACK, 0, payload)
            case wire.WINDOW_UPDATE:
                if not number:
                    self._window += _u31(payload)
                elif number in self._calls:
                    self._calls[number].window += _u31(payload)
                self._send_requests()
            case wire.GOAWAY:
                for each in [each for each in self._calls if each > _u31(payload)]:
                    self._calls.pop(each).end(NotProcessed("the server is closing the connection"))
                self.drain()
            case wire.RST_STREAM if number in self._calls:
                text = f"the server reset the stream with error code {_u31(payload)}"
                is_refused = _u31(payload) == ErrorCode.REFUSED_STREAM
                self._calls.pop(number).end(NotProcessed(text) if is_refused else Refused(streams.UNAVAILABLE, text))
            case wire.DATA:
                self._on_data(flags, number, payload)
            case wire.HEADERS | wire.CONTINUATION:
                self._on_headers(kind, flags, number, payload)

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        if payload:
            self._send(wire.WINDOW_UPDATE, 0, 0, wire.U32.pack(len(payload)))
        call = self._calls.get(number)
        if call is None or call.outcome is not None:
            return
        call.credit -= len(payload)
        if call.credit < 0:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "more data than the window allows")
        call.received += wire.without_padding(flags, payload)
        call.changed.set()
        if flags & wire.END_STREAM:
            call.end(Refused(*_NO_STATUS))

    def _on_headers(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if kind == wire.HEADERS:
            self._block_flags, payload = flags, wire.header_fragment(flags, number, payload)
        self._block += payload
        if len(self._block) > HEADERS_BYTES_MAX:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "header block too large")
        if not flags & wire.END_HEADERS:
            return
        fields, self._block = dict(self._decoder.decode(self._block, raw=True)), b""
        call = self._calls.get(number)
        if call is None or not self._block_flags & wire.END_STREAM:
            return
        if not call.unsent and call.deadline is not None:  # both sides have ended
            del self._calls[number]
        status, text = _NO_STATUS
        with suppress(ValueError):
            status, text = int(fields.get(b"grpc-status", b"")), unquote(fields.get(b"grpc-message", b""))
        call.end(Refused(status, text))


def _u31(payload: bytes) -> int:
    return int.from_bytes(payload[:4]) & wire.STREAM_MASK
