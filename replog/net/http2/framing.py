"""Bytes in and out of an HTTP/2 connection: takes frames apart, and gathers those to be sent.

What frames mean is told in `connection`. Here is what keeps a client from holding up others:

* Frames are taken for a few milliseconds at a time. The rest waits for the next iteration of the
  loop, and nothing is read meanwhile.
* That time is shared by all connections (`replog.net.scheduling`). Small calls are apart from that,
  unless they are a stranger's, or very many connections bring some at once.
* Nothing is read from a client that does not read, so answers cannot pile up.
* A frame that has not come whole is counted by the connection's place.
"""

from __future__ import annotations

import asyncio
from typing import Final, cast

from replog.errors import Busy
from replog.net.graceful_close import close_gracefully
from replog.net.http2 import wire
from replog.net.http2.wire import PREFACE, Code, ConnectionFault, StreamFault
from replog.net.scheduling import SHORT_BYTES_MAX
from replog.net.slots import ConnectionSlot
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

FRAME_BYTES_MAX: Final = 256 * 1024
_UNREAD_BYTES_MAX: Final = 256 * 1024
"""Written and not read by the client yet: then it counts as blocked."""
_SLICE_SECONDS_MAX: Final = 0.005
_BESIDE_CALLS: Final = (wire.PING, wire.WINDOW_UPDATE)
_BESIDE_CALLS_MAX: Final = 16
"""Clients send such frames between small calls. So many at once need none of the shared time."""
_SENT_TOGETHER_MAX: Final = 64
"""Frames that may wait for the end of the iteration. Then it is seen whether the client reads."""
_CLOSE_SECONDS_MAX: Final = 1.0
"""For the GOAWAY to reach a client that broke a rule."""
_STALL_SECONDS_MAX: Final = 30.0
"""Without progress, for the last responses of a connection that ends in order."""


class Framing(asyncio.Protocol):
    """`Http2` without the meaning of frames."""

    def __init__(self, slot: ConnectionSlot) -> None:
        self.slot = slot
        self._loop = asyncio.get_running_loop()
        """Kept, because asking which loop runs is a system call (Python 3.11)."""
        self.is_blocked = False
        """The client does not read."""
        self.is_heard = True
        """Something came since this was set to False."""
        self.transport: asyncio.Transport | None = None
        """None: not connected yet, or not any more."""
        self._received = bytearray()
        """What came and was not taken yet."""
        self._counted_bytes = 0
        """Of `_received`, by `place`."""
        self._needed = len(PREFACE)
        """So many bytes it must have before it is looked at."""
        self._is_stranger = slot.caller.identity is None and not slot.caller.is_trusted
        self._uncounted_bytes = 0 if self._is_stranger else slot.decode_budget.join(slot)
        self._is_greeted = False
        self._is_working_later = False
        self._is_reading = True
        self._out: list[bytes | memoryview] = []
        self._is_flushing_later = False
        self._block_prefix = b""
        self.read_at = self._loop.time()
        """When the frames that are being taken were read."""

    @property
    def is_postponed(self) -> bool:
        """Received frames wait for time on the loop, and nothing is read meanwhile."""
        return self._is_working_later

    # -- for the subclass -------------------------------------------------------------------------

    def take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Do what a frame asks. Raises `ConnectionFault` and `StreamFault`."""
        raise NotImplementedError

    def take_small(self, data: bytes, at: int) -> int:
        """Take some frames of requests that have nothing unusual, from `at` on.

        Returns where the first frame begins that was not taken.
        """
        raise NotImplementedError

    def blame(self, fault: StreamFault) -> None:
        """End the stream of a client that broke a rule. Raises `ConnectionFault`."""
        raise NotImplementedError

    def goodbye(self, code: Code, text: str) -> bytes:
        """The frame that tells why the connection ends."""
        raise NotImplementedError

    # -- what comes in ----------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's own are none by type
        self.transport.set_write_buffer_limits(high=_UNREAD_BYTES_MAX)

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self.transport = None
        self._out.clear()
        self._received = bytearray()
        self._count_received()

    def data_received(self, data: bytes) -> None:
        if self.transport is None:
            return
        self.is_heard = True
        if self._received or self._is_working_later:
            self._received += data
            if self._is_working_later or len(self._received) < self._needed:
                self._count_received()
            else:
                self._work(bytes(self._received))
        elif len(data) >= self._needed:
            self._work(data)
        else:
            self._received += data
            self._count_received()

    def _work(self, data: bytes) -> None:
        """Take the frames out of `data`, for as long as a slice of time lasts."""
        try:
            rest = self._take_frames(data)
        except ConnectionFault as fault:
            self.end(fault.code, str(fault))
            return
        except Exception:
            logger.exception("%s: a mistake of ours ended an HTTP/2 connection", self.slot.peer)
            self.end(Code.INTERNAL_ERROR, "a mistake of this node's")
            return
        if self.transport is None:
            return
        if rest < len(data) or self._received:
            self._received = bytearray(memoryview(data)[rest:])
            self._count_received()
        if self._out:
            self.flush()

    def _take_frames(self, data: bytes) -> int:
        """Returns where the frames begin that were not taken."""
        at, size = 0, len(data)
        if not self._is_greeted:
            if data[: len(PREFACE)] != PREFACE:
                raise ConnectionFault(Code.PROTOCOL_ERROR, "no preface of HTTP/2")
            self._is_greeted = True
            at = len(PREFACE)
        clock, unpack = self._loop.time, wire.HEAD.unpack_from
        self.read_at = clock()
        until, count = self.read_at + _SLICE_SECONDS_MAX, 0
        shares_all = self._is_stranger or (
            size > self._uncounted_bytes and not self.slot.decode_budget.allows(self, size)
        )
        while size - at >= wire.HEAD_BYTES:
            if shares_all:
                if self._lines_up(size - at):
                    break
                began = clock()
                begin, at = at, self.take_small(data, at)
                self.slot.decode_budget.spend(clock() - began)
            else:
                begin, at = at, self.take_small(data, at)
            if at != begin:
                if at < size and not shares_all and clock() >= until:
                    self._work_later()
                    break
                continue
            high, low, kind, flags, stream = unpack(data, at)
            length = high << 8 | low
            if length > FRAME_BYTES_MAX:
                raise ConnectionFault(Code.FRAME_SIZE_ERROR, f"a frame of {length} bytes, at most {FRAME_BYTES_MAX}")
            begin = at + wire.HEAD_BYTES
            if begin + length > size:
                self._needed = wire.HEAD_BYTES + length
                return at
            count += 1
            is_shared = shares_all or count > _BESIDE_CALLS_MAX or kind not in _BESIDE_CALLS
            if is_shared and not shares_all and self._lines_up(size - at):
                break
            at = begin + length
            began = clock() if is_shared else 0.0
            try:
                self.take(kind, flags, stream & wire.STREAM_MASK, data[begin:at])
            except StreamFault as fault:
                self.blame(fault)
            finally:
                if is_shared:
                    self.slot.decode_budget.spend(clock() - began)
        self._needed = wire.HEAD_BYTES
        return at

    def _lines_up(self, waiting_bytes: int) -> bool:
        """Wait for a turn if the shared time is used up. False: there is some left."""
        if self.slot.decode_budget.is_left:
            return False
        self._is_working_later = True
        self._read_or_not()
        self.slot.enqueue(waiting_bytes, self._work_on)
        return True

    def _work_later(self) -> None:
        self._is_working_later = True
        self._read_or_not()
        self._loop.call_soon(self._work_on)

    def _work_on(self) -> None:
        self._is_working_later = False
        if self.transport is not None:
            self._work(bytes(self._received))
            self._read_or_not()

    def _read_or_not(self) -> None:
        transport, wanted = self.transport, not (self.is_blocked or self._is_working_later)
        if transport is None or transport.is_closing() or wanted == self._is_reading:
            return
        self._is_reading = wanted
        if wanted:
            transport.resume_reading()
        else:
            transport.pause_reading()

    def _count_received(self) -> None:
        size = len(self._received)
        if self._is_working_later and size <= SHORT_BYTES_MAX:
            size = 0  # a probe may wait for its turn, though other strangers have taken all room
        change = size - self._counted_bytes
        if change:
            try:
                self.slot.grow(change)
            except Busy as busy:
                self.end(Code.ENHANCE_YOUR_CALM, str(busy))
            else:
                self._counted_bytes += change

    # -- what goes out ----------------------------------------------------------------------------

    def send(self, data: bytes | memoryview) -> None:
        """Have whole frames written at the end of this iteration at the latest."""
        self._out.append(data)
        if not self._is_flushing_later:
            self._flush_later()

    def _flush_later(self) -> None:
        self._is_flushing_later = True
        self._loop.call_soon(self._flush_now)

    def takes_more(self) -> bool:
        """Whether something small may be sent."""
        if len(self._out) >= _SENT_TOGETHER_MAX:
            self.flush()  # which tells whether the client reads
        return not self.is_blocked

    def _flush_now(self) -> None:
        self._is_flushing_later = False
        self.flush()

    def flush(self) -> None:
        """Write what was gathered."""
        if self._out:
            data = b"".join(self._out)
            self._out.clear()
            if self._block_prefix:
                data = self._with_block_prefix(data)
            if self.transport is not None:
                self.transport.write(data)

    def begin_next_block_with(self, prefix: bytes) -> None:
        """Put `prefix` in front of the next header block that is sent, whichever stream has it."""
        self.flush()
        self._block_prefix = prefix

    def _with_block_prefix(self, data: bytes) -> bytes:
        at = 0
        while at < len(data):
            high, low, kind, flags, stream = wire.HEAD.unpack_from(data, at)
            begin = at + wire.HEAD_BYTES
            end = begin + (high << 8 | low)
            if kind == wire.HEADERS:
                prefix, self._block_prefix = self._block_prefix, b""
                return data[:at] + wire.frame(kind, flags, stream, prefix + data[begin:end]) + data[end:]
            at = end
        return data

    def pause_writing(self) -> None:
        self.is_blocked = True
        self._read_or_not()

    def resume_writing(self) -> None:
        self.is_blocked = False
        self._read_or_not()

    def end(self, code: Code, text: str) -> None:
        """Tell the client why, and close when that has left."""
        transport = self.transport
        if transport is None:
            return
        if code:
            logger.debug("%s: ended its HTTP/2 connection: %s: %s", self.slot.peer, code.name, text)
            self.slot.refused("HTTP/2", f"{code.name}: {text}")
            self._out.append(self.goodbye(code, text))
        self.flush()
        self.transport = None
        close_gracefully(transport, _CLOSE_SECONDS_MAX if code else _STALL_SECONDS_MAX, self.slot)
        self.connection_lost(None)
