"""The fast path for requests whose body and response each fit in one frame.

Most calls do. So a request starts as a `SmallRequest`, without the queues of a `Http2Stream`, and
is converted to one only if needed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar, Protocol

from msgspec import Struct

from replog.net.http2 import wire
from replog.net.http2.headers import RequestHead
from replog.net.http2.streams import Http2Stream, StreamHost
from replog.security.callers import Principal

_SIZES_MAX = 4096


class FastPathConnection(StreamHost, Protocol):
    """What a `SmallRequest` needs of its connection."""

    streams: dict[int, Http2Stream | SmallRequest]

    def as_stream(self, request: SmallRequest) -> Http2Stream: ...
    def end_small(self, number: int, frames: bytes) -> None: ...


class ResponseTemplate:
    """The pre-encoded headers and trailers around a response.

    Only the stream id and the size of the data differ between responses.
    """

    def __init__(self, head: bytes, prefix: Callable[[int], bytes], trailers: bytes) -> None:
        """`prefix` returns the prefix of a message of a given size."""
        self.head = head
        self.prefix = prefix
        self.trailers = trailers
        self.by_size: dict[int, tuple[int, bytes, bytes, bytes, bytes]] = {}
        """A cache of `parts`."""

    def parts(self, message_bytes: int) -> tuple[int, bytes, bytes, bytes, bytes]:
        """The size of the data, its prefix, and the bytes before the stream id in each frame."""
        if len(self.by_size) >= _SIZES_MAX:
            self.by_size.clear()
        prefix = self.prefix(message_bytes)
        size = len(prefix) + message_bytes
        parts = self.by_size[message_bytes] = (
            size,
            prefix,
            _frame_begins(len(self.head), wire.HEADERS, wire.END_HEADERS),
            self.head + _frame_begins(size, wire.DATA, 0),
            _frame_begins(len(self.trailers), wire.HEADERS, wire.END_HEADERS | wire.END_STREAM),
        )
        return parts


def _frame_begins(size: int, kind: int, flags: int) -> bytes:
    return (size & 0xFFFFFF).to_bytes(3) + bytes((kind, flags))  # a larger answer needs a `Http2Stream`


class SmallRequest(Struct, eq=False):
    """Stands in for a `Http2Stream` until the request is answered or leaves the fast path."""

    envelope: ClassVar[ResponseTemplate]
    method: Any
    """The handler, for the subclass to interpret."""
    connection: FastPathConnection
    number: int
    head: RequestHead
    timeout: str
    window: int
    opened_at: float
    is_received: bool = False
    """The body has arrived, and `take` has accepted it."""
    is_sent: bool = False
    """The request was answered or cancelled."""
    on_cancelled: Callable[[], object] | None = None
    """Called if the client cancels the request."""

    @property
    def peer(self) -> str:
        """The remote address, for messages."""
        return self.connection.slot.peer

    @property
    def caller(self) -> Principal:
        return self.connection.slot.caller

    def take(self, data: bytes, begin: int, end: int) -> bool:
        """Handle the complete body `data[begin:end]`. Returns False if it needs a `Http2Stream`."""
        raise NotImplementedError

    def reply(self, message: bytes) -> None:
        """As `Http2Stream.answer`."""
        if self.is_sent:
            return
        self.is_sent = True
        connection, number, envelope = self.connection, self.number, self.envelope
        size, prefix, first, second, third = envelope.by_size.get(len(message)) or envelope.parts(len(message))
        if (
            size > self.window
            or size > connection.send_window
            or size > connection.frame_bytes_max
            or connection.is_blocked
        ):
            self.to_stream().answer(envelope.head, prefix + message, envelope.trailers)
            return
        connection.send_window -= size
        connection.end_small(
            number, number.to_bytes(4).join((first, second, prefix + message + third, envelope.trailers))
        )

    def refuse(self, head: bytes) -> None:
        """As `Http2Stream.refuse`."""
        if not self.is_sent:
            self.is_sent = True
            self.to_stream().refuse(head)

    def to_stream(self) -> Http2Stream:
        """Replace this request with a `Http2Stream`, which has queues and flow control."""
        stream = self.connection.streams[self.number] = Http2Stream(
            self.connection, self.number, self.head, self.timeout, self.window, self.opened_at, self.is_received
        )
        return stream

    # -- called by the connection, as on a `Http2Stream` -------------------------------------------

    def gone(self) -> None:
        if not self.is_sent:
            self.is_sent = True
            if self.on_cancelled is not None:
                self.on_cancelled()

    def unconsumed(self) -> int:
        return 0

    def check_stall(self, checks_max: int, *, is_busy: bool, is_sending: bool) -> None:
        """A request whose body is late becomes a `Http2Stream`, and is checked as one."""
        if not self.is_received:
            self.connection.as_stream(self).check_stall(checks_max, is_busy=is_busy, is_sending=is_sending)


MakeSmall = tuple[type[SmallRequest], Any]
"""The class of a request, and its `method`."""
FindSmall = Callable[[RequestHead], MakeSmall | None]
"""Selects the fast path for a request's headers, or returns None."""
