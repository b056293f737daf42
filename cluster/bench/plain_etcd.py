"""A minimal etcd client on a plain socket. Calls are pre-encoded, so it uses almost no CPU."""

from __future__ import annotations

import socket
import ssl
import struct
from collections.abc import Iterator, Sequence
from types import TracebackType
from typing import Final, Self

from replog.errors import OperatorError
from replog.kv.etcd.plain import varint
from replog.net.http2 import wire
from replog.net.http2.headers import write_headers
from replog.net.http2.wire import frame
from replog.security.identity import CERTIFIED_NAME

SILENT_SECONDS_MAX: Final = 30.0
"""The socket timeout."""
_RECEIVE_BYTES: Final = 1024 * 1024
_OK: Final = b"grpc-status\x010"
_OK_HUFFMAN: Final = bytes.fromhex("9acac8b21234da8f") + b"\x010"
"""The same trailer as etcd encodes it."""


def field(number: int, content: bytes) -> bytes:
    """Encode a protobuf field."""
    return bytes((number << 3 | 2,)) + varint(len(content)) + content


def with_prefix(message: bytes) -> bytes:
    """Add gRPC's length prefix."""
    return struct.pack(">BI", 0, len(message)) + message


def put_request(key: bytes, value: bytes) -> bytes:
    return field(1, key) + field(2, value)


def watch_request(key: bytes) -> bytes:
    return field(1, field(1, key))


def count_messages(data: bytes) -> int:
    """`data` must consist of whole messages, each with its prefix."""
    count = at = 0
    while at < len(data):
        at += 5 + int.from_bytes(data[at + 1 : at + 5])
        count += 1
    return count


class PlainConnection:
    """One HTTP/2 connection, with unlimited flow-control windows."""

    def __init__(self, address: str, tls: ssl.SSLContext | None = None) -> None:
        """Raises `OSError`."""
        self.address = address
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=SILENT_SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=CERTIFIED_NAME)
        self._scheme = "https" if tls else "http"
        self.next_stream = 1
        self._rest = b""
        wanted = wire.write_settings({wire.INITIAL_WINDOW_SIZE: wire.WINDOW_MAX, wire.HEADER_TABLE_SIZE: 0})
        more = wire.U32.pack(wire.WINDOW_MAX - wire.WINDOW_FIRST)
        self.socket.sendall(wire.PREFACE + frame(wire.SETTINGS, 0, 0, wanted) + frame(wire.WINDOW_UPDATE, 0, 0, more))

    def head(self, method: str) -> bytes:
        """The headers of a call of `method`, which is ``KV/Put``."""
        path = f"/etcdserverpb.{method}"
        pairs = {":method": "POST", ":scheme": self._scheme, ":path": path, ":authority": self.address}
        return write_headers(None, [*pairs.items(), ("content-type", "application/grpc"), ("te", "trailers")])

    def begin(self, head: bytes, messages: Sequence[bytes], *, ends: bool) -> bytes:
        """The frames of a new call. Send them in the order in which they were made."""
        number, self.next_stream = self.next_stream, self.next_stream + 2
        parts = [frame(wire.HEADERS, wire.END_HEADERS, number, head)]
        parts += [frame(wire.DATA, 0, number, with_prefix(message)) for message in messages[:-1]]
        parts.append(frame(wire.DATA, wire.END_STREAM if ends else 0, number, with_prefix(messages[-1])))
        return b"".join(parts)

    def call(self, head: bytes, request: bytes) -> None:
        """Send a request, and wait for its response. No other call may be in flight."""
        self.socket.sendall(self.begin(head, [request], ends=True))
        while wire.HEADERS not in dict(self.receive()):
            pass

    def receive(self) -> Iterator[tuple[int, bytes]]:
        """Data frames (`wire.DATA`), and the trailers of successful calls (`wire.HEADERS`).

        Raises `OperatorError` if a call fails or the connection closes.
        """
        return ((kind, payload) for kind, _, payload in self._receive())

    def finished(self) -> list[int]:
        """Like `receive`, but returns only the streams of the calls that have succeeded."""
        return [stream for kind, stream, _ in self._receive() if kind == wire.HEADERS]

    def _receive(self) -> Iterator[tuple[int, int, bytes]]:
        received = self.socket.recv(_RECEIVE_BYTES)
        if not received:
            raise OperatorError(f"{self.address} closed the connection")
        data, at = self._rest + received, 0
        while len(data) - at >= wire.HEAD_BYTES:
            high, low, kind, flags, stream = wire.HEAD.unpack_from(data, at)
            begin = at + wire.HEAD_BYTES
            end = begin + (high << 8 | low)
            if end > len(data):
                break
            payload, at = data[begin:end], end
            if kind == wire.DATA:
                yield wire.DATA, stream, payload
            elif kind == wire.HEADERS and flags & wire.END_STREAM:
                if _OK not in payload and _OK_HUFFMAN not in payload:
                    raise OperatorError(f"{self.address}: a call has failed: {payload!r}")
                yield wire.HEADERS, stream, payload
            elif kind in (wire.SETTINGS, wire.PING) and not flags & wire.ACK:
                self.socket.sendall(frame(kind, wire.ACK, 0, payload if kind == wire.PING else b""))
            elif kind in (wire.GOAWAY, wire.RST_STREAM):
                raise OperatorError(f"{self.address} reset a call or the connection: {payload!r}")
        self._rest = data[at:]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.socket.close()
