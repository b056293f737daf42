"""One request over HTTP/2 and its answer, with the windows of both directions."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from replog.errors import Busy
from replog.net.http2 import wire
from replog.net.http2.headers import Head
from replog.net.http2.limits import FloodBudget
from replog.net.http2.wire import Code, StreamFault, frame
from replog.net.slots import ConnectionSlot
from replog.security.callers import Caller

STREAM_WINDOW: Final = 1024 * 1024
"""Bytes of a request's body that may come before somebody has taken them."""
_SHARE_BYTES: Final = 64 * 1024
"""A large answer lets others go first behind so many bytes."""
_SMALL_BYTES: Final = 4 * 1024
"""A part of an answer that needs no turn of its own. Every client takes frames of that size."""


class Connection(Protocol):
    """What a stream needs of `replog.net.http2.connection.Http2`, which documents the members."""

    slot: ConnectionSlot
    floods: FloodBudget
    is_blocked: bool
    send_window: int
    stream_window: int
    frame_bytes_max: int
    bulk_bytes: int
    read_at: float

    def send(self, data: bytes | memoryview) -> None: ...
    def send_for(self, stream: Stream) -> None: ...
    def takes_more(self) -> bool: ...
    def consumed(self, size: int) -> None: ...
    def forget(self, stream: Stream) -> None: ...
    def reset(self, number: int, code: Code) -> None: ...


class Receiver(Protocol):
    """Who answers a request. Nothing here may block or raise."""

    is_streaming: bool
    """The request may take as long as the client likes: a conversation."""

    def data(self, data: bytes) -> None:
        """A part of the body. Say `Stream.consumed` for it, sooner or later."""
        ...

    def end(self) -> None:
        """The body is whole."""
        ...

    def late(self) -> None:
        """The request is not whole, and the time for it is over. Refuse it."""
        ...

    def gone(self, code: int) -> None:
        """The client has given the request up, or is gone itself. Nothing can be sent any more."""
        ...

    def writable(self) -> None:
        """What waited to be sent has left."""
        ...


class _Nobody:
    """The receiver of what was received before, or given up."""

    is_streaming = False

    def data(self, data: bytes) -> None:
        """Nothing more comes."""

    def end(self) -> None:
        """It was seen before."""

    def late(self) -> None:
        """It was not."""

    def gone(self, code: int) -> None:
        """The answer is given, and nobody else waits."""

    def writable(self) -> None:
        """The answer has left."""


NOBODY: Final = _Nobody()


class Stream:
    """What its `receiver` answers on: `answer` alone, or `begin`, `write` and `finish`."""

    __slots__ = (
        "_connection",
        "_counted_bytes",
        "_is_over",
        "_received_bytes",
        "_room",
        "_stalled_checks",
        "_taken",
        "_trailers",
        "_waiting",
        "_waiting_bytes",
        "head",
        "is_received",
        "is_sent",
        "number",
        "opened_at",
        "receiver",
        "timeout",
        "window",
    )

    def __init__(self, connection: Connection, number: int, head: Head, timeout: str) -> None:
        self.number = number
        self.head = head
        self.timeout = timeout
        """``grpc-timeout`` as the client wrote it; empty where there is none."""
        self.window = connection.stream_window
        """Bytes that the client takes; may be negative (RFC 9113, section 6.9.2)."""
        self.opened_at = connection.read_at
        """On the loop's clock."""
        self.is_received = False
        """The request is whole, or its last part is being handed over."""
        self.is_sent = False
        """The answer is whole, and has left."""
        self.receiver: Receiver
        self._connection = connection
        self._room = STREAM_WINDOW
        """Bytes that the client may still send."""
        self._taken = 0
        """Bytes that it does not know yet that it may send."""
        self._received_bytes = 0
        self._is_over = False
        self._stalled_checks = 0
        self._waiting: deque[memoryview] | None = None
        """Data that waits for a window; None: never any."""
        self._waiting_bytes = 0
        self._counted_bytes = 0
        """Of what waits, by the connection's place."""
        self._trailers: bytes | None = None
        """The frame that ends the answer, once all data has left."""

    @property
    def slot(self) -> ConnectionSlot:
        """Of the connection."""
        return self._connection.slot

    @property
    def peer(self) -> str:
        """Address of the caller, for people."""
        return self._connection.slot.peer

    @property
    def caller(self) -> Caller:
        return self._connection.slot.caller

    # -- what comes in, said by the connection ----------------------------------------------------

    def receive(self, data: bytes, size: int) -> None:
        """`size`: with the padding."""
        self._room -= size
        self._received_bytes += len(data)
        if self._room < 0:
            raise StreamFault(self.number, Code.FLOW_CONTROL_ERROR, "DATA exceeds the stream's flow control window")
        if self.head.length is not None and self._received_bytes > self.head.length:
            raise StreamFault(self.number, Code.PROTOCOL_ERROR, "more data than content-length")
        if size > len(data):
            self.consumed(size - len(data))
        if data:
            if not self.is_received and not self.receiver.is_streaming:
                self._connection.bulk_bytes += len(data)
            self.receiver.data(data)

    def receive_end(self) -> None:
        if self.head.length is not None and self._received_bytes != self.head.length:
            raise StreamFault(self.number, Code.PROTOCOL_ERROR, "less data than content-length")
        self.is_received = True
        if self.is_sent:
            self._connection.forget(self)
        else:
            self.receiver.end()

    def gone(self, code: int) -> None:
        """It was reset, or the connection is over."""
        if self._waiting is not None:
            self._waiting.clear()
            self._waiting_bytes = 0
            self._count_waiting()
        self.is_sent = True
        self.receiver.gone(code)
        self.receiver = NOBODY  # no cycle is left

    def unconsumed(self) -> int:
        """Bytes of the body that nobody has taken, and now nobody will."""
        self._is_over = True
        return STREAM_WINDOW - self._room - self._taken

    def consumed(self, size: int) -> None:
        """`size` bytes of the body were taken: the client may send as many more."""
        if self._is_over:
            return
        self._connection.consumed(size)
        self._taken += size
        if self._taken >= STREAM_WINDOW // 2 and not self.is_received:
            self._connection.send(frame(wire.WINDOW_UPDATE, 0, self.number, wire.U32.pack(self._taken)))
            self._room += self._taken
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
                self.reset(Code.CANCEL)
            else:
                self.receiver.late()

    # -- the answer -------------------------------------------------------------------------------

    def answer(self, head: bytes, data: bytes, trailers: bytes | None) -> None:
        """All of it at once: the blocks of its headers and of its trailers (None: it has none)."""
        connection, size = self._connection, len(data)
        if self.is_sent:
            return
        if (
            size > self.window
            or size > connection.send_window
            or size > connection.frame_bytes_max
            or connection.is_blocked
        ):
            self.begin(head)
            self.write(data)
            self.finish(trailers)
            return
        self.window -= size
        connection.send_window -= size
        number = self.number
        if trailers is None:
            connection.send(
                frame(wire.HEADERS, wire.END_HEADERS, number, head) + frame(wire.DATA, wire.END_STREAM, number, data)
            )
        else:
            connection.send(
                frame(wire.HEADERS, wire.END_HEADERS, number, head)
                + frame(wire.DATA, 0, number, data)
                + frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, number, trailers)
            )
        self._sent()

    def refuse(self, head: bytes) -> None:
        """An answer that is the block of its headers alone."""
        if not self.is_sent:
            ending = wire.END_HEADERS | wire.END_STREAM
            self._connection.send(frame(wire.HEADERS, ending, self.number, head))
            self._sent()

    def begin(self, head: bytes) -> None:
        """Send the block of the answer's headers; data follows."""
        if not self.is_sent:
            self._connection.floods.responses += 1
            self._connection.send(frame(wire.HEADERS, wire.END_HEADERS, self.number, head))

    def write(self, data: bytes) -> bool:
        """Send `data` as the client takes it.

        False: a part waits, and `Receiver.writable` follows.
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
            self._connection.send_for(self)
            if self._waiting_bytes and not self._count_waiting():
                self.reset(Code.ENHANCE_YOUR_CALM)
                return False
        return not self._waiting_bytes

    def write_if_free(self, data: bytes) -> bool:
        """Send something small, as an event for a watch. False: it was not taken."""
        connection, size = self._connection, len(data)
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
        """End the answer, behind whatever waits."""
        if self.is_sent:
            return
        if trailers is None:
            self._trailers = frame(wire.DATA, wire.END_STREAM, self.number)
        else:
            self._trailers = frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, self.number, trailers)
        if not self._waiting_bytes:
            self._send_trailers()

    def reset(self, code: Code) -> None:
        """Give the request up."""
        if not self.is_sent or not self.is_received:
            self._connection.reset(self.number, code)

    def can_send(self) -> bool:
        """Something waits, and the stream's window is open."""
        return self._waiting_bytes > 0 and self.window > 0

    def send_waiting(self) -> int:
        """Send a share of what waits, as far as the windows allow. Returns its bytes."""
        connection, waiting = self._connection, self._waiting
        assert waiting is not None
        share = room = min(self.window, connection.send_window, _SHARE_BYTES, self._waiting_bytes)
        if share <= 0:
            return 0  # the client has narrowed the window since
        while room > 0:
            data = waiting[0]
            size = min(len(data), room, connection.frame_bytes_max)
            connection.send(wire.HEAD.pack(size >> 8, size & 0xFF, wire.DATA, 0, self.number))
            connection.send(data[:size])
            room -= size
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
        """Have the place know how much waits here. False: it has no room for that."""
        change = self._waiting_bytes - self._counted_bytes
        if change:
            try:
                self.slot.grow(change)
            except Busy:
                return False
            self._counted_bytes += change
        return True

    def _send_trailers(self) -> None:
        ending, self._trailers = self._trailers, None
        assert ending is not None
        self._connection.send(ending)
        self._sent()

    def _sent(self) -> None:
        """The answer has left. What may still come of the request interests nobody."""
        self.is_sent = True
        self._connection.floods.responses += 1
        if self.is_received:
            self._connection.forget(self)
            del self.receiver  # which has this stream: both are freed at once, without a search for cycles
        else:
            self._connection.reset(self.number, Code.NO_ERROR)


Serve = Callable[[Stream], Receiver]
"""Begins to answer a request whose headers have come."""
