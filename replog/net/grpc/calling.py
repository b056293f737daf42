"""One call to a node, on a connection that is for this call alone.

gRPC's own client shows nobody the node's certificate. Here the caller connects, and so can judge
it. This is no client for other servers: it counts on a node's large windows, and on its answers,
which have no padding and short headers.
"""

from __future__ import annotations

import asyncio
from typing import Final
from urllib.parse import unquote

import hpack

from replog.net import streams
from replog.net.http2 import settings, wire
from replog.net.http2.wire import FRAME_BYTES_FIRST, frame
from replog.net.streams import Refused
from replog.security.identity import CERTIFIED_NAME

_STREAM: Final = 1
_PREFIX_BYTES: Final = 5
"""In front of a message: whether it is compressed, and its length."""
_TIMEOUT_MS_MAX: Final = 99_999_999


async def call_once(transport: asyncio.Transport, path: str, request: bytes, seconds: float, bytes_max: int) -> bytes:
    """The reply, of at most `bytes_max`. Raises `Refused`. The caller closes `transport`."""
    if transport.is_closing():
        raise Refused(streams.UNAVAILABLE, "the connection has ended")
    reader = asyncio.StreamReader()
    transport.set_protocol(_Feeding(reader))
    transport.write(_opening(bytes_max) + _request(path, request, seconds))
    try:
        async with asyncio.timeout(seconds):
            return await _reply(reader, transport, bytes_max)
    except TimeoutError:
        raise Refused(streams.DEADLINE_EXCEEDED, "no answer in time") from None
    except asyncio.IncompleteReadError:
        raise Refused(streams.UNAVAILABLE, "the connection has ended") from None
    except (hpack.HPACKError, ValueError):
        raise Refused(streams.INTERNAL, "the answer is no gRPC") from None


def _opening(bytes_max: int) -> bytes:
    return (
        wire.PREFACE
        + frame(wire.SETTINGS, 0, 0, settings.write({wire.INITIAL_WINDOW_SIZE: bytes_max}))
        + frame(wire.WINDOW_UPDATE, 0, 0, wire.U32.pack(bytes_max))
    )


def _request(path: str, request: bytes, seconds: float) -> bytes:
    fields = {
        ":method": "POST",
        ":scheme": "https",
        ":path": path,
        ":authority": CERTIFIED_NAME,
        "content-type": "application/grpc",
        "te": "trailers",
        "grpc-timeout": f"{max(1, int(min(1000 * seconds, _TIMEOUT_MS_MAX)))}m",
    }
    body = b"\0" + wire.U32.pack(len(request)) + request
    frames = [frame(wire.HEADERS, wire.END_HEADERS, _STREAM, hpack.Encoder().encode(fields.items()))]
    for begin in range(0, len(body), FRAME_BYTES_FIRST):
        end = begin + FRAME_BYTES_FIRST
        frames.append(frame(wire.DATA, wire.END_STREAM if end >= len(body) else 0, _STREAM, body[begin:end]))
    return b"".join(frames)


async def _reply(reader: asyncio.StreamReader, transport: asyncio.Transport, bytes_max: int) -> bytes:
    decoder, body = hpack.Decoder(), bytearray()
    while len(body) <= bytes_max:
        high, low, kind, flags, _ = wire.HEAD.unpack(await reader.readexactly(wire.HEAD_BYTES))
        payload = await reader.readexactly(high << 8 | low)
        match kind:
            case wire.SETTINGS | wire.PING if not flags & wire.ACK:
                transport.write(frame(kind, wire.ACK, 0, payload if kind == wire.PING else b""))
            case wire.RST_STREAM:
                raise Refused(streams.UNAVAILABLE, "the node has ended the call")
            case wire.DATA:
                body += payload
            case wire.HEADERS:
                fields = dict(decoder.decode(payload, raw=True))
                if flags & wire.END_STREAM:
                    if status := int(fields.get(b"grpc-status", b"")):
                        raise Refused(status, unquote(fields.get(b"grpc-message", b"")))
                    return bytes(body[_PREFIX_BYTES:])
    raise Refused(streams.INTERNAL, f"the answer has more than {bytes_max} bytes")


class _Feeding(asyncio.Protocol):
    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader

    def data_received(self, data: bytes) -> None:
        self._reader.feed_data(data)

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self._reader.feed_eof()
