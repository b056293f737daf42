"""How much both sides of a connection may still send (RFC 9113, sections 5.2 and 6.9).

Each stream has windows of its own besides, in `streams`.
"""

from __future__ import annotations

from typing import Final

from replog.net.http2 import wire
from replog.net.http2.fast_path import SmallRequest
from replog.net.http2.framing import Framing
from replog.net.http2.limits import FloodBudget
from replog.net.http2.stream_ids import StreamIds
from replog.net.http2.streams import Stream
from replog.net.http2.turns import Turns
from replog.net.http2.wire import Code, ConnectionFault, StreamFault, frame
from replog.net.slots import ConnectionSlot

CONNECTION_WINDOW: Final = 16 * 1024 * 1024
"""Bytes of all its requests that may come before somebody has taken them."""
_WIDENED_BYTES: Final = 1024 * 1024
"""The window is widened in steps of this."""


class Windows(Framing):
    """A connection as far as its streams and their windows go. `connection` has the rest."""

    def __init__(self, slot: ConnectionSlot) -> None:
        super().__init__(slot)
        self.send_window = wire.WINDOW_FIRST
        """What the client takes on the connection; each stream has its own besides."""
        self.stream_window = wire.WINDOW_FIRST
        """... and what it takes on a new stream."""
        self.streams: dict[int, Stream | SmallRequest] = {}
        """Those that are open."""
        self._numbers = StreamIds()
        """Of these and of the ones before."""
        self._room = CONNECTION_WINDOW
        """Bytes of data that the client may still send."""
        self._taken = 0
        """Bytes that it does not know yet that it may send."""
        self._turns = Turns(self)
        self.floods = FloodBudget()
        self.bulk_bytes = 0
        """Moved so far, of requests and responses that end and take more than one step."""

    # -- what we send -----------------------------------------------------------------------------

    def send_for(self, stream: Stream | SmallRequest) -> None:
        """Something waits on `stream`: send what the windows allow when its turn comes."""
        self._turns.add(stream)
        self._turns.go_on()

    def resume_writing(self) -> None:
        super().resume_writing()
        self._turns.go_on()

    def on_window_update(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(Code.FRAME_SIZE_ERROR, "a window update has 4 bytes")
        if number and self._numbers.is_idle(number):
            raise ConnectionFault(Code.PROTOCOL_ERROR, f"a window update of stream {number}, which is idle")
        more = wire.U32.unpack(payload)[0] & wire.STREAM_MASK
        stream = self.streams.get(number)
        before = stream.window if stream is not None else 0 if number else self.send_window
        if not more or before + more > wire.WINDOW_MAX:
            code = Code.FLOW_CONTROL_ERROR if more else Code.PROTOCOL_ERROR
            text = f"a window of {before} bytes cannot grow by {more}"
            raise StreamFault(number, code, text) if number else ConnectionFault(code, text)
        if not number:
            self.send_window += more
            self._turns.go_on()
        elif stream is not None:
            stream.window += more
            self.send_for(stream)

    def widen_streams(self, more: int) -> None:
        """The client takes `more` bytes on each stream, or fewer (section 6.9.2)."""
        for stream in self.streams.values():
            stream.window += more
            if stream.window > wire.WINDOW_MAX:
                raise ConnectionFault(Code.FLOW_CONTROL_ERROR, "a stream's window is too large")
            self._turns.add(stream)
        self._turns.go_on()

    # -- what the client sends --------------------------------------------------------------------

    def consumed(self, size: int) -> None:
        """`size` bytes of data were taken by somebody, so that the client may send as many more."""
        self._taken += size
        if self._taken >= _WIDENED_BYTES:
            self.send(frame(wire.WINDOW_UPDATE, 0, 0, wire.U32.pack(self._taken)))
            self._room += self._taken
            self._taken = 0
