"""A gRPC client for unary calls, on a connection that the caller has opened.

grpcio does not expose the server's certificate, so it cannot reject a revoked key. With this client
the caller does the TLS handshake, and verifies the very connection that carries the calls. Unlike
grpcio it also runs on the simulator's network, and tells an unsent call from an unanswered one.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote

import hpack

from replog.net import streams
from replog.net.grpc.messages import PREFIX, PREFIX_BYTES
from replog.net.http2 import wire
from replog.net.http2.headers import HEADERS_BYTES_MAX
from replog.net.http2.wire import FRAME_BYTES_FIRST, ConnectionFault, ErrorCode, frame
from replog.net.streams import Refused
from replog.net.transports import peer_has_closed

KEEPALIVE_SECONDS: Final = 2.0
"""A server that is silent for this long during a call is pinged, and has as long to answer."""
IDLE_SECONDS_MAX: Final = 30.0
"""An unused connection is closed, so a client that is never closed leaks no descriptor."""
_TIMEOUT_MS_MAX: Final = 99_999_999


class NotProcessed(Refused):
    """The call failed, and the server certainly did not execute it."""

    def __init__(self, text: str) -> None:
        super().__init__(streams.UNAVAILABLE, text)


@dataclass(slots=True, kw_only=True)
class _Call:
    reply: asyncio.Future[bytes]
    unsent: bytes
    window: int
    body: bytearray = field(default_factory=bytearray)

    def fail(self, error: Refused) -> None:
        if not self.reply.done():
            self.reply.set_exception(error)


class GrpcConnection(asyncio.Protocol):
    """One HTTP/2 connection that multiplexes unary calls."""

    def __init__(self, transport: asyncio.Transport, authority: str, reply_bytes_max: int) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        scheme = "http" if transport.get_extra_info("ssl_object") is None else "https"
        self._pseudo_headers = [(":method", "POST"), (":scheme", scheme), (":authority", authority)]
        self._body_bytes_max = PREFIX_BYTES + reply_bytes_max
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
        ours = wire.write_settings({wire.ENABLE_PUSH: 0, wire.INITIAL_WINDOW_SIZE: wire.WINDOW_MAX})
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

    async def call(self, path: str, request: bytes, seconds: float) -> bytes:
        """Send `request` and return the reply. Raises `Refused` with the call's status."""
        if not self.is_usable:
            raise NotProcessed("connection closed")
        number, self._next_stream = self._next_stream, self._next_stream + 2
        headers = [
            *self._pseudo_headers,
            (":path", path),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("grpc-timeout", f"{max(1, int(min(1000 * seconds, _TIMEOUT_MS_MAX)))}m"),
        ]
        message = PREFIX.pack(0, len(request)) + request
        call = self._calls[number] = _Call(
            reply=self._loop.create_future(), unsent=message, window=self._initial_window
        )
        self._send(wire.HEADERS, wire.END_HEADERS, number, self._encoder.encode(headers))
        self._send_requests()
        try:
            async with asyncio.timeout(seconds):
                return await call.reply
        except TimeoutError:
            raise Refused(streams.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        finally:
            self._used_at = self._loop.time()
            if self._calls.pop(number, None) is not None:  # the stream is still open
                self._send(wire.RST_STREAM, 0, number, wire.U32.pack(ErrorCode.CANCEL))
            if self._is_draining:
                self.drain()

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
            self._calls.popitem()[1].fail(Refused(streams.UNAVAILABLE, reason))

    def _send(self, kind: int, flags: int, number: int, payload: bytes = b"") -> None:
        if not self.is_closed:
            self._transport.write(frame(kind, flags, number, payload))

    def _send_requests(self) -> None:
        for number, call in self._calls.items():
            while (size := min(len(call.unsent), call.window, self._window, FRAME_BYTES_FIRST)) > 0:
                data, call.unsent = call.unsent[:size], call.unsent[size:]
                call.window -= size
                self._window -= size
                self._send(wire.DATA, 0 if call.unsent else wire.END_STREAM, number, data)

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
        elif self._silent_checks > 2:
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
                    self._calls.pop(each).fail(NotProcessed("the server is closing the connection"))
                self.drain()
            case wire.RST_STREAM if number in self._calls:
                text = f"the server reset the stream with error code {_u31(payload)}"
                is_refused = _u31(payload) == ErrorCode.REFUSED_STREAM
                self._calls.pop(number).fail(NotProcessed(text) if is_refused else Refused(streams.UNAVAILABLE, text))
            case wire.DATA:
                self._on_data(flags, number, payload)
            case wire.HEADERS | wire.CONTINUATION:
                self._on_headers(kind, flags, number, payload)

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        if payload:
            self._send(wire.WINDOW_UPDATE, 0, 0, wire.U32.pack(len(payload)))
        call = self._calls.get(number)
        if call is None or call.reply.done():
            return
        call.body += wire.without_padding(flags, payload)
        if len(call.body) > self._body_bytes_max:
            call.fail(Refused(streams.RESOURCE_EXHAUSTED, f"the reply exceeds {self._body_bytes_max} bytes"))
        elif flags & wire.END_STREAM:
            call.fail(Refused(streams.INTERNAL, "the response has no gRPC status"))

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
        if call is None or call.reply.done() or not self._block_flags & wire.END_STREAM:
            return
        if not call.unsent:
            del self._calls[number]
        status, text = streams.INTERNAL, "the response has no gRPC status"
        with suppress(ValueError):
            status, text = int(fields.get(b"grpc-status", b"")), unquote(fields.get(b"grpc-message", b""))
        if status:
            call.fail(Refused(status, text))
        elif call.body[:PREFIX_BYTES] != PREFIX.pack(0, max(0, len(call.body) - PREFIX_BYTES)):
            call.fail(Refused(streams.INTERNAL, "the response is not one uncompressed gRPC message"))
        else:
            call.reply.set_result(bytes(call.body[PREFIX_BYTES:]))


def _u31(payload: bytes) -> int:
    return int.from_bytes(payload[:4]) & wire.STREAM_MASK
