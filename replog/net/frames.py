"""replog's own frames: what peers and the Python client speak once HTTP has let them in.

::

    length u32 | payload          little-endian; 1 <= length <= the limit of the connection
    control u32 | ...             a length that no payload has:
        0xFFFFFFFF                ping: answer with a pong
        0xFFFFFFFE                pong
        0xFFFFFFFD | status u16 | length u16 | text     the last word: why the sender ends here

`Frames` is one end of such a connection. It hands over whole payloads, as many as came together. It
notices when the other end has fallen silent, or does not read.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Sequence
from typing import Final, cast

from replog.errors import Busy, MalformedMessage
from replog.net.graceful_close import close_gracefully
from replog.net.progress import SendProgress, abort_when_stalled
from replog.net.slots import ConnectionSlot
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

LENGTH: Final = struct.Struct("<I")
_LENGTH_BYTES: Final = LENGTH.size
_GOODBYE: Final = struct.Struct("<IHH")
CONTROL_MIN: Final = 0xFFFFFFFD
_PING: Final = LENGTH.pack(0xFFFFFFFF)
_PONG: Final = LENGTH.pack(0xFFFFFFFE)
_PING_NUMBER: Final = 0xFFFFFFFF
_PONG_NUMBER: Final = 0xFFFFFFFE
INVALID_ARGUMENT: Final = 3
"""The status for who breaks the rules."""
RESOURCE_EXHAUSTED: Final = 8
"""The status for who comes when there is no room."""
_TEXT_BYTES_MAX: Final = 1_000
_PAYLOADS_AT_ONCE_MAX: Final = 1_024
"""More wait for the next iteration of the loop, and nothing is read meanwhile."""
_CONTROLS_AT_ONCE_MAX: Final = 1_000
"""Pings and pongs in one read, beside those that piled up under backpressure. More is a flood."""
_LIFE_SECONDS: Final = 0.1
"""So often an end that receives a large frame says that it is alive."""
_CLOSE_SECONDS_MAX: Final = 5.0
"""Without progress, for what was written last when the connection is closed."""
_LOOKS: Final = 4
"""How often silence is looked for within the time that is allowed."""


class Goodbye(Exception):
    """The other end said why it ends the connection. `status` is one of gRPC's status numbers."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


class Frames(asyncio.Protocol):
    """One end of a connection that carries frames.

    `deliver` gets the payloads of one read, in order, and must not block. `ended` is called once,
    when the connection is over: None for an end in order, else `Goodbye`, `MalformedMessage` (the
    other end broke the rules) or an `OSError`. `writable` is called when `write` may go on.

    An end that was written to owes a sign of life within `silence_seconds_max`, and all the time
    while `is_waiting` says so. Without one the connection is given up, if `gives_up` agrees.
    `place` counts what has not come whole yet.
    """

    def __init__(
        self,
        *,
        payload_bytes_max: int,
        silence_seconds_max: float,
        deliver: Callable[[list[bytes]], None],
        ended: Callable[[Exception | None], None],
        writable: Callable[[], None] = lambda: None,
        is_waiting: Callable[[], bool] = lambda: False,
        gives_up: Callable[[], bool] = lambda: True,
        slot: ConnectionSlot | None = None,
    ) -> None:
        assert payload_bytes_max < CONTROL_MIN
        self._payload_bytes_max = payload_bytes_max
        self.silence_seconds_max = silence_seconds_max
        self._deliver = deliver
        self._ended: Callable[[Exception | None], None] | None = ended
        self._writable = writable
        self._is_waiting = is_waiting
        self._gives_up = gives_up
        self._slot = slot
        self._counted_bytes = 0
        """Of `_partial`, by `place`."""
        self._transport: asyncio.Transport | None = None
        self._partial = bytearray()
        """The beginning of a frame whose end has not come yet."""
        self._needed = _LENGTH_BYTES
        """So many bytes `_partial` must have before it is looked at again."""
        self.is_blocked = False
        """Whether something written before waits for the other end to read."""
        self._error: Exception | None = None
        self._is_paused = False
        """Nothing is read for now."""
        self._is_going_on_later = False
        """Whole frames are left in `_partial`."""
        self._is_heard = True
        """Something came since the last look."""
        self._is_owed = False
        """Something was written since the last look, so that the other end owes a sign of life."""
        self._silent_looks = 0
        self._is_pinged = False
        """A ping was among what is being read."""
        self._shown_at = 0.0
        self._progress = SendProgress()
        self._paused_at = 0.0
        self._piled_up_max = 0
        """So many pings and pongs may have piled up while reading was paused."""
        self._watch: asyncio.TimerHandle | None = None

    # -- writing ----------------------------------------------------------------------------------

    def write(self, pieces: Sequence[bytes | memoryview]) -> bool:
        """Send one payload, whose bytes are the concatenation of `pieces`.

        It leaves at once, before this returns, as far as the system takes it. False: a part waits,
        and `writable` is called when it has left; write nothing before that, as it would pile up in
        memory. False also when the connection is over, of which `ended` tells.
        """
        transport = self._transport
        if transport is None or transport.is_closing():
            return False
        if len(pieces) == 1:
            piece = pieces[0]
            transport.write(LENGTH.pack(len(piece)) + piece)
        else:
            transport.writelines([LENGTH.pack(sum(map(len, pieces))), *pieces])
        self._is_owed = True
        if self._watch is None:
            self._look_later()
        return not self.is_blocked

    def close(self, status: int = 0, text: str = "") -> None:
        """End the connection when what was written has left.

        With a `status`, the other end is told why.
        """
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        loop = asyncio.get_running_loop()
        if status:
            told = text.encode(errors="replace")[:_TEXT_BYTES_MAX]
            transport.write(_GOODBYE.pack(CONTROL_MIN, status, len(told)) + told)
            self._transport = None
            close_gracefully(transport, _CLOSE_SECONDS_MAX, self._slot)
            loop.call_soon(self.connection_lost, None)
            return
        transport.close()
        if transport.get_write_buffer_size():
            abort_when_stalled(transport, _CLOSE_SECONDS_MAX)

    def abort(self, error: Exception) -> None:
        """End the connection now, because of `error`."""
        if self._error is None:
            self._error = error
        if self._transport is not None:
            self._transport.abort()

    def pause_reading(self) -> None:
        """Take nothing more for now; the other end comes to stand."""
        if not self._is_paused:
            self._is_paused, self._paused_at = True, asyncio.get_running_loop().time()
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._piled_up_max += int(2 * (asyncio.get_running_loop().time() - self._paused_at) / _LIFE_SECONDS)
        if self._transport is not None and not self._transport.is_closing() and not self._is_going_on_later:
            self._transport.resume_reading()

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's own are none by type
        # With a limit of 0 a write goes to the system at once. uvloop otherwise keeps it until the
        # end of the iteration: behind the owner's sync.
        self._transport.set_write_buffer_limits(high=0)
        if self._is_waiting():
            self._look_later()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        self._partial = bytearray()
        self._count()
        self._deliver, self._writable = lambda _: None, lambda: None  # their owner has this: a cycle
        ended, self._ended = self._ended, None
        if ended is not None:
            ended(self._error or error)

    def eof_received(self) -> bool:
        if self._partial and self._error is None:
            self._error = ConnectionResetError(
                f"the connection ended in the middle of a frame, after {len(self._partial)} bytes"
            )
        return False  # close

    def pause_writing(self) -> None:
        self.is_blocked = True

    def resume_writing(self) -> None:
        self.is_blocked = False
        self._writable()

    def data_received(self, data: bytes) -> None:
        if self._error is not None:
            return
        self._is_heard = True
        partial = self._partial
        came: bytes | bytearray = data
        if partial:
            partial += data
            if len(partial) < self._needed:
                self._count()
                self._show_life()
                return
            came = partial
            partial = self._partial = bytearray()
        payloads: list[bytes] = []
        size = len(came)
        if size > _LENGTH_BYTES and LENGTH.unpack_from(came)[0] == size - _LENGTH_BYTES <= self._payload_bytes_max:
            # As nearly always: one frame, and it is whole. A large one is copied only once.
            payloads.append(data[_LENGTH_BYTES:] if came is data else bytes(memoryview(came)[_LENGTH_BYTES:]))
        else:
            data = bytes(came)
            try:
                rest = self._split(data, payloads)
            except (MalformedMessage, Goodbye) as error:
                self._error = error
                rest = size
            if rest < size:
                partial += memoryview(data)[rest:]
        if partial or self._counted_bytes:
            self._count()
        if payloads:
            try:
                self._deliver(payloads)
            except Exception as error:
                logger.exception("internal error; closed a connection")
                self._error = error
        if isinstance(self._error, MalformedMessage):
            self.close(INVALID_ARGUMENT, f"MalformedMessage: {self._error}")
        elif self._error is not None and self._transport is not None:
            self._transport.abort()

    def _go_on_later(self) -> None:
        if not self._is_going_on_later and self._transport is not None:
            self._is_going_on_later = True
            self._transport.pause_reading()
            asyncio.get_running_loop().call_soon(self._go_on)

    def _go_on(self) -> None:
        self._is_going_on_later = False
        if self._transport is None or self._transport.is_closing():
            return
        self.data_received(b"")
        if not self._is_going_on_later and not self._is_paused:
            self.resume_reading()

    def _count(self) -> None:
        """Have `place` know how much of a frame is kept here."""
        change = len(self._partial) - self._counted_bytes
        if not change or self._slot is None:
            return
        try:
            self._slot.grow(change)
        except Busy as busy:
            self._error = busy
            self.close(RESOURCE_EXHAUSTED, str(busy))
        else:
            self._counted_bytes += change

    def _show_life(self) -> None:
        """A large frame is on its way over a slow line, and a ping would come behind it."""
        now = asyncio.get_running_loop().time()
        if now >= self._shown_at + _LIFE_SECONDS and self._transport is not None and not self.is_blocked:
            self._shown_at = now
            self._transport.write(_PONG)

    def _split(self, data: bytes, payloads: list[bytes]) -> int:
        """Take the whole frames out of `data`; returns where the rest begins.

        Raises `MalformedMessage` and `Goodbye`; what stood in front is in `payloads`.
        """
        at, end, controls = 0, len(data), 0
        self._is_pinged = False
        self._needed = _LENGTH_BYTES
        while end - at >= _LENGTH_BYTES:
            (length,) = LENGTH.unpack_from(data, at)
            begin = at + _LENGTH_BYTES
            if length >= CONTROL_MIN:
                controls += 1
                if controls > _CONTROLS_AT_ONCE_MAX + self._piled_up_max:
                    raise MalformedMessage(f"more than {_CONTROLS_AT_ONCE_MAX} pings in one read")
                at = self._control(length, data, begin)
                if at < 0:
                    at = begin - _LENGTH_BYTES
                    break
                continue
            if not 0 < length <= self._payload_bytes_max:
                raise MalformedMessage(f"invalid frame length {length}; allowed: 1 to {self._payload_bytes_max}")
            if begin + length > end:
                self._needed = _LENGTH_BYTES + length
                break
            at = begin + length
            payloads.append(data[begin:at])
            if len(payloads) >= _PAYLOADS_AT_ONCE_MAX:
                self._go_on_later()
                break
        if controls > _CONTROLS_AT_ONCE_MAX:
            self._piled_up_max -= controls - _CONTROLS_AT_ONCE_MAX
        if self._is_pinged and self._transport is not None and not self.is_blocked:
            self._transport.write(_PONG)  # one sign of life answers all of them
        return at

    def _control(self, number: int, data: bytes, begin: int) -> int:
        """Do what a control frame asks. Returns where the next one begins; -1: it is not whole."""
        if number == _PING_NUMBER:
            self._is_pinged = True
            return begin
        if number == _PONG_NUMBER:
            return begin
        head = begin - _LENGTH_BYTES
        if len(data) < head + _GOODBYE.size:
            self._needed = _GOODBYE.size
            return -1
        _, status, length = _GOODBYE.unpack_from(data, head)
        end = head + _GOODBYE.size + length
        if length > _TEXT_BYTES_MAX:
            raise MalformedMessage(f"close frame too large: {length} bytes; the limit is {_TEXT_BYTES_MAX}")
        if len(data) < end:
            self._needed = end - head
            return -1
        raise Goodbye(status, data[end - length : end].decode(errors="replace"))

    # -- silence ----------------------------------------------------------------------------------

    def _look_later(self) -> None:
        self._watch = asyncio.get_running_loop().call_later(self.silence_seconds_max / _LOOKS, self._look)

    def _look(self) -> None:
        """Look for a sign of life: something came, or something that waited has left.

        Who owes one is asked for it by a ping. While we do not read, nobody can give one. Silence
        is counted in looks and not in time, so that a loop of our own that was held up blames
        nobody.
        """
        self._watch = None
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        has_advanced, waiting = self._progress.check(transport), transport.get_write_buffer_size()
        is_owed = self._is_owed or self._is_waiting()
        if self._is_heard or has_advanced or (self._is_paused and not waiting):
            self._silent_looks = 0
            if not is_owed and not waiting:
                return  # nobody waits for anything; the next write looks again
        else:
            self._silent_looks += 1
            if self._silent_looks >= _LOOKS - 1 and self._gives_up():
                unread = f"; {waiting} bytes unsent" if waiting else ""
                if self._slot is not None:
                    self._slot.count_timeout()
                self.abort(TimeoutError(f"keepalive timeout after {self.silence_seconds_max:g} s{unread}"))
                return
        if is_owed and not self.is_blocked:
            transport.write(_PING)
            self._is_owed = False
        self._is_heard = False
        self._look_later()
