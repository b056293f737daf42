"""One HTTP/2 stream: a request and its response, with flow control in both directions."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from msgspec import Struct

from replog.errors import Busy
from replog.net.http2 import wire
from replog.net.http2.headers import RequestHead
from replog.net.http2.limits import FloodBudget
from replog.net.http2.wire import ConnectionFault, ErrorCode, StreamFault, frame
from replog.net.slots import ConnectionSlot
from replog.security.callers import Principal

STREAM_WINDOW: Final = 1024 * 1024
"""The receive window: body bytes that may arrive before they are consumed."""
_SHARE_BYTES: Final = 64 * 1024
"""The round-robin quantum: a large response yields to others after this many bytes."""
_SMALL_BYTES: Final = 4 * 1024
"""A write of up to this size bypasses the send queue. Every client accepts such a frame."""
RESETS_REMEMBERED_MAX: Final = 4_096


class StreamHost(Protocol):
    """What a stream needs of `replog.net.http2.connection.Http2`, which documents the members."""

    slot: ConnectionSlot
    floods: FloodBudget
    is_blocked: bool
    send_window: int
    frame_bytes_max: int
    bulk_bytes: int
    streams: dict[int, Http2Stream | SmallRequest]

    def send(self, data: bytes | memoryview) -> None: ...
    def send_for(self, stream: Http2Stream) -> None: ...
    def takes_more(self) -> bool: ...
    def consumed(self, size: int) -> None: ...
    def forget(self, stream: Http2Stream) -> None: ...
    def end_small(self, number: int, frames: bytes) -> None: ...
    def reset(self, number: int, code: ErrorCode) -> None: ...


class Receiver:
    """Handles one request. Its methods must not block or raise, and by default do nothing."""

    __slots__ = ()
    is_streaming = False
    """The request may stay open for as long as the client likes."""

    def data(self, data: bytes) -> None:
        """Receive a part of the body. Call `Http2Stream.consumed` for it, now or later."""

    def end(self) -> None:
        """The body is complete."""

    def late(self) -> None:
        """The request has timed out before it was complete. Refuse it."""

    def gone(self) -> None:
        """The client has cancelled the request or disconnected. Nothing more can be sent."""

    def writable(self) -> None:
        """All queued data has been sent."""


NO_RECEIVER: Final = Receiver()
"""For a request that is already received or cancelled."""


@dataclass(slots=True, eq=False, repr=False)
class Http2Stream:
    """A request. Its `receiver` responds with `answer`, or with `begin`, `write` and `finish`."""

    connection: StreamHost
    number: int
    head: RequestHead
    timeout: str
    """``grpc-timeout`` as the client wrote it; empty where there is none."""
    window: int
    """The send window. It may be negative (RFC 9113, section 6.9.2)."""
    opened_at: float
    """On the loop's clock."""
    is_received: bool = False
    """The request is complete, or its last part is being delivered."""
    is_sent: bool = False
    """The response has been sent completely, or the stream is closed."""
    receiver: Receiver = NO_RECEIVER
    _receive_window: int = STREAM_WINDOW
    _taken: int = 0
    """Consumed, but not yet returned to the client in a WINDOW_UPDATE."""
    _received_bytes: int = 0
    _is_over: bool = False
    _stalled_checks: int = 0
    _waiting: deque[memoryview] | None = None
    """Data queued for lack of window. Created on first use."""
    _waiting_bytes: int = 0
    _counted_bytes: int = 0
    """The queued bytes that are charged to the slot."""
    _trailers: bytes | None = None
    """The frame that ends the response, held until all data has been sent."""

    @property
    def slot(self) -> ConnectionSlot:
        return self.connection.slot

    @property
    def peer(self) -> str:
        """The remote address, for messages."""
        return self.connection.slot.peer

    @property
    def caller(self) -> Principal:
        return self.connection.slot.caller

    # -- input, called by the connection ----------------------------------------------------------

    def receive(self, data: bytes, size: int) -> None:
        """`size` includes the padding."""
        self._receive_window -= size
        self._received_bytes += len(data)
        if self._receive_window < 0:
            raise StreamFault(
                self.number, ErrorCode.FLOW_CONTROL_ERROR, "DATA exceeds the stream's flow control window"
            )
        if self.head.length is not None and self._received_bytes > self.head.length:
            raise StreamFault(self.number, ErrorCode.PROTOCOL_ERROR, "more data than content-length")
        if size > len(data):
            self.consumed(size - len(data))
        if data:
            if not self.is_received and not self.receiver.is_streaming:
                self.connection.bulk_bytes += len(data)
            self.receiver.data(data)

    def receive_end(self) -> None:
        if self.head.length is not None and self._received_bytes != self.head.length:
            raise StreamFault(self.number, ErrorCode.PROTOCOL_ERROR, "less data than content-length")
        self.is_received = True
        if self.is_sent:
            self.connection.forget(self)
        else:
            self.receiver.end()

    def gone(self) -> None:
        """It was reset, or the connection is over."""
        if self._waiting is not None:
            self._waiting.clear()
            self._waiting_bytes = 0
            self._count_waiting()
        self.is_sent = True
        self.receiver.gone()
        self.receiver = NO_RECEIVER  # break the cycle

    def unconsumed(self) -> int:
        """Close the receiving side, and return the bytes that will never be consumed."""
        self._is_over = True
        return STREAM_WINDOW - self._receive_window - self._taken

    def consumed(self, size: int) -> None:
        """Return `size` bytes to the receive windows."""
        if self._is_over:
            return
        self.connection.consumed(size)
        self._taken += size
        if self._taken >= STREAM_WINDOW // 2 and not self.is_received:
            self.connection.send(frame(wire.WINDOW_UPDATE, 0, self.number, wire.U32.pack(self._taken)))
            self._receive_window += self._taken
            self._taken = 0

    def check_stall(self, checks_max: int, *, is_busy: bool, is_sending: bool) -> None:
        """End the stream if, for `checks_max` checks, the client owed it data or window.

        Time in which other streams fill the link does not count. `is_busy`: the connection has
        moved bulk data since the last check; `is_sending`: it has sent a part of any response.
        """
        is_unsent = self._trailers is not None
        is_owed = is_unsent or not (self.is_received or self.receiver.is_streaming)
        if not is_owed or is_busy or (is_sending and self.can_send()):
            self._stalled_checks = 0
            return
        self._stalled_checks += 1
        if self._stalled_checks > checks_max:
            self.slot.count_timeout()
            if is_unsent:
                self.reset(ErrorCode.CANCEL)
            else:
                self.receiver.late()

    # -- the response -----------------------------------------------------------------------------

    def answer(self, head: bytes, data: bytes) -> None:
        """Send a whole response without trailers. `head` is an encoded header block."""
        connection, size = self.connection, len(data)
        if self.is_sent:
            return
        if connection.is_blocked or size > min(self.window, connection.send_window, connection.frame_bytes_max):
            self.begin(head)
            self.write(data)
            self.finish(None)
            return
        self.window -= size
        connection.send_window -= size
        connection.send(frame(wire.HEADERS, wire.END_HEADERS, self.number, head))
        connection.send(frame(wire.DATA, wire.END_STREAM, self.number, data))
        self._sent()

    def refuse(self, head: bytes) -> None:
        """Send a response that consists of headers only."""
        if not self.is_sent:
            ending = wire.END_HEADERS | wire.END_STREAM
            self.connection.send(frame(wire.HEADERS, ending, self.number, head))
            self._sent()

    def begin(self, head: bytes) -> None:
        """Send the response's headers; data follows."""
        if not self.is_sent:
            self.connection.floods.responses += 1
            self.connection.send(frame(wire.HEADERS, wire.END_HEADERS, self.number, head))

    def write(self, data: bytes) -> bool:
        """Send `data` under flow control.

        Returns False if some is queued; `Receiver.writable` is called once it has been sent.
        """
        if self.is_sent:
            return False
        if self.write_if_free(data):
            return True
        if data:
            if self._waiting is None:
                self._waiting = deque()
            self._waiting.append(memoryview(data))
            self._waiting_bytes += len(data)
            self.connection.send_for(self)
            if self._waiting_bytes and not self._count_waiting():
                self.reset(ErrorCode.ENHANCE_YOUR_CALM)
                return False
        return not self._waiting_bytes

    def write_if_free(self, data: bytes) -> bool:
        """Send a small frame, such as a watch event, if that needs no queueing."""
        connection, size = self.connection, len(data)
        if (
            not 0 < size <= _SMALL_BYTES
            or self.is_sent
            or self._waiting_bytes
            or size > self.window
            or size > connection.send_window
            or not connection.takes_more()
        ):
            return False
        self.window -= size
        connection.send_window -= size
        connection.floods.responses += 1
        connection.send(wire.HEAD.pack(size >> 8, size & 0xFF, wire.DATA, 0, self.number) + data)
        return True

    def finish(self, trailers: bytes | None) -> None:
        """End the response after any queued data."""
        if self.is_sent:
            return
        if trailers is None:
            self._trailers = frame(wire.DATA, wire.END_STREAM, self.number)
        else:
            self._trailers = frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, self.number, trailers)
        if not self._waiting_bytes:
            self._send_trailers()

    def reset(self, code: ErrorCode) -> None:
        """Reset the stream, unless it is already complete."""
        if not self.is_sent or not self.is_received:
            self.connection.reset(self.number, code)

    def can_send(self) -> bool:
        """Whether data is queued and the stream's window is open."""
        return self._waiting_bytes > 0 and self.window > 0

    def send_waiting(self) -> int:
        """Send one quantum of queued data, as far as the windows allow. Returns its size."""
        connection, waiting = self.connection, self._waiting
        assert waiting is not None
        share = left = min(self.window, connection.send_window, _SHARE_BYTES, self._waiting_bytes)
        if share <= 0:
            return 0  # the client has narrowed the window since
        while left > 0:
            data = waiting[0]
            size = min(len(data), left, connection.frame_bytes_max)
            connection.send(wire.HEAD.pack(size >> 8, size & 0xFF, wire.DATA, 0, self.number))
            connection.send(data[:size])
            left -= size
            if size == len(data):
                waiting.popleft()
            else:
                waiting[0] = data[size:]
        self.window -= share
        connection.send_window -= share
        connection.floods.responses += 1
        if self._trailers is not None:
            connection.bulk_bytes += share
        self._waiting_bytes -= share
        if self._counted_bytes:
            self._count_waiting()
        if not self._waiting_bytes:
            if self._trailers is not None:
                self._send_trailers()
            else:
                self.receiver.writable()
        return share

    def _count_waiting(self) -> bool:
        """Charge the queued bytes to the slot. Returns False if they exceed the quota."""
        change = self._waiting_bytes - self._counted_bytes
        if change:
            try:
                self.slot.grow(change, self._counted_bytes)
            except Busy:
                return False
            self._counted_bytes += change
            self.slot.add_backlog(change)
        return True

    def _send_trailers(self) -> None:
        ending, self._trailers = self._trailers, None
        assert ending is not None
        self.connection.send(ending)
        self._sent()

    def _sent(self) -> None:
        """The response is complete. The rest of the request, if any, is no longer needed."""
        self.is_sent = True
        self.connection.floods.responses += 1
        if self.is_received:
            self.connection.forget(self)
            self.receiver = NO_RECEIVER  # break the cycle, so that both are freed immediately
        else:
            self.connection.reset(self.number, ErrorCode.NO_ERROR)


class SmallRequest(Struct, eq=False):
    """The fast path: a request without the queues of a `Http2Stream`.

    It suffices if the body and the response each fit in one frame, as those of most calls do.
    """

    method: Any
    """The handler, for the subclass to interpret."""
    connection: StreamHost
    number: int
    head: RequestHead
    timeout: str
    window: int
    opened_at: float
    is_received: bool = False
    """The body has arrived, and `take` has accepted it."""
    is_over: bool = False
    """The request was answered or cancelled."""
    on_cancelled: Callable[[], object] | None = None
    """Called if the client cancels the request."""

    def when_cancelled(self, callback: Callable[[], object]) -> None:
        self.on_cancelled = callback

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

    def to_stream(self) -> Http2Stream:
        """Replace this request with a `Http2Stream`, which has queues and flow control."""
        stream = self.connection.streams[self.number] = Http2Stream(
            self.connection, self.number, self.head, self.timeout, self.window, self.opened_at, self.is_received
        )
        return stream

    def gone(self) -> None:
        if not self.is_over:
            self.is_over = True
            if self.on_cancelled is not None:
                self.on_cancelled()


MakeSmall = tuple[type[SmallRequest], Any]
"""The class of a request, and its `method`."""
FindSmall = Callable[[RequestHead], MakeSmall | None]
"""Selects the fast path for a request's headers, or returns None."""
Serve = Callable[[Http2Stream], Receiver]
"""Creates the receiver for a request whose headers have arrived."""


class StreamIds:
    """Tracks which streams were opened and how they were closed (RFC 9113, section 5.1).

    The client's ids are odd; the server opens none. A frame on a closed stream may be a protocol
    error, or may have been sent before the client knew. Only resets need remembering, since both
    sides agreed on the end of any other stream.
    """

    def __init__(self) -> None:
        self.next = 1
        """The lowest number that a new stream may have."""
        self._skipped = range(0)
        """Numbers that the client left out when it opened its newest stream."""
        self._resets: dict[int, bool] = {}
        """Recently reset streams. True if we reset it, so that the client may not know yet."""
        self._forgotten = 0
        """Resets of streams up to this id may have been forgotten."""

    @property
    def last(self) -> int:
        """The newest stream; 0: there was none."""
        return max(0, self.next - 2)

    def open(self, number: int) -> None:
        """`number` is new: odd, and not below `next`."""
        if number > self.next:
            self._skipped = range(self.next, number)
        self.next = number + 2

    def is_idle(self, number: int) -> bool:
        """Whether the stream was never opened."""
        return number >= self.next or not number & 1

    def was_reset(self, number: int, *, by_us: bool) -> None:
        resets = self._resets
        resets[number] = by_us
        if len(resets) > RESETS_REMEMBERED_MAX:
            oldest = next(iter(resets))
            del resets[oldest]
            self._forgotten = max(self._forgotten, oldest)

    def check_late_frame(self, number: int, what: str) -> None:
        """Raise unless `what` arrived on a closed stream through no fault of the client."""
        if self.is_idle(number) or number in self._skipped:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"{what} on stream {number}, which was never opened")
        by_us = self._resets.get(number)
        if by_us is False:
            raise StreamFault(number, ErrorCode.STREAM_CLOSED, f"{what} after RST_STREAM")
        if by_us is None and number > self._forgotten:
            raise ConnectionFault(ErrorCode.STREAM_CLOSED, f"{what} on stream {number}, which is closed")
