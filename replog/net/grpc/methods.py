"""Routes and authorizes gRPC calls."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from replog.net import streams
from replog.net.grpc.status import POST_ONLY, status_block
from replog.net.grpc.streaming import Converse, StreamingCall
from replog.net.grpc.unary import Answer, Refusal, UnaryCall, UnaryRequest, status_for
from replog.net.http1 import Handle
from replog.net.http1.messages import FROM_WEB_PAGE
from replog.net.http2.headers import RequestHead
from replog.net.http2.pages import PageRequest
from replog.net.http2.streams import Http2Stream, MakeSmall, Receiver

REFUSAL_SECONDS_MAX: Final = 0.1
"""How long a refusal waits for the end of the request.

`curl` treats an earlier response as a failure, but a streaming client never ends its request.
"""


class GrpcMethods:
    """The served methods, by path (`/package.Service/Method`)."""

    def __init__(
        self,
        unary: Mapping[str, Answer],
        streaming: Mapping[str, Converse],
        otherwise: Handle,
        *,
        message_bytes_max: int,
        refusal: Refusal,
    ) -> None:
        """`otherwise` handles requests that are not gRPC."""
        self.unary = unary
        self.streaming = streaming
        self._otherwise = otherwise
        self._message_bytes_max = message_bytes_max
        self._refusal = refusal

    def serve(self, stream: Http2Stream) -> Receiver:
        """Create the receiver for a new stream."""
        head = stream.head
        if not _is_grpc(head.fields.get("content-type", "")):
            return PageRequest(stream, self._otherwise)
        if head.method != "POST":
            stream.slot.refused("gRPC", f"invalid HTTP method for a gRPC call: {head.method[:20]!r}")
            return _RefusedCall(stream, POST_ONLY)
        if "origin" in head.fields:
            stream.slot.refused(head.path, FROM_WEB_PAGE)
            return _RefusedCall(stream, status_block(streams.PERMISSION_DENIED, FROM_WEB_PAGE, with_head=True))
        reason = self._refusal(stream.caller, stream.peer, head.path)
        if reason:
            return _RefusedCall(stream, status_block(status_for(stream.caller), reason, with_head=True))
        if head.path in self.unary:
            return UnaryRequest(stream, (self.unary[head.path], self._refusal), self._message_bytes_max)
        converse = self.streaming.get(head.path)
        if converse is not None:
            return StreamingCall(stream, converse, self._message_bytes_max)
        return _RefusedCall(
            stream, status_block(streams.UNIMPLEMENTED, f"unknown method {head.path[:100]}", with_head=True)
        )

    def find_small(self, head: RequestHead) -> MakeSmall | None:
        """The fast-path handler for `head`, or None if it needs `serve`."""
        if head.method != "POST" or "origin" in head.fields or head.path not in self.unary:
            return None
        is_grpc = _is_grpc(head.fields.get("content-type", ""))
        return (UnaryCall, (self.unary[head.path], self._refusal)) if is_grpc else None


def _is_grpc(content_type: str) -> bool:
    """``application/grpc``, ``application/grpc+proto``; but not ``application/grpc-web``."""
    return content_type.startswith("application/grpc") and content_type[16:17] in ("", "+", ";", " ")


class _RefusedCall(Receiver):
    """Discards the body of a refused call, and then sends the refusal."""

    def __init__(self, stream: Http2Stream, block: bytes) -> None:
        self._stream = stream
        self._block = block
        self._timer = asyncio.get_running_loop().call_later(REFUSAL_SECONDS_MAX, self.end)

    def data(self, data: bytes) -> None:
        self._stream.consumed(len(data))

    def end(self) -> None:
        self._timer.cancel()
        self._stream.refuse(self._block)

    def late(self) -> None:
        self.end()

    def gone(self) -> None:
        self._timer.cancel()
