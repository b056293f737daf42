"""replog's framing, which peers and the Python client use after the HTTP upgrade.

    length u32 | payload          little-endian; 1 <= length <= the connection's limit
    control u32 | ...             reserved lengths:
        0xFFFFFFFF                ping: answered with a pong
        0xFFFFFFFE                pong
        0xFFFFFFFD | status u16 | length u16 | text     close, with the reason

`FramedConnection` is one end of such a connection. It delivers complete payloads in batches,
and detects a peer that is dead or has stopped reading. `FrameStream` offers it as a `Stream`.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Final, cast

from replog.errors import Busy, MalformedMessage
from replog.net.side_writer import SideWriter
from replog.net.slots import ConnectionSlot
from replog.net.streams import INVALID_ARGUMENT, OK, RESOURCE_EXHAUSTED, Refused, StreamBroken
from replog.net.transports import SendProgress, abort_when_stalled, close_gracefully, wake
from replog.security.callers import ANONYMOUS
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

LENGTH: Final = struct.Struct("<I")
_LENGTH_BYTES: Final = LENGTH.size
_PAYLOAD: Final = slice(_LENGTH_BYTES, None)
_GOODBYE: Final = struct.Struct("<IHH")
CONTROL_MIN: Final = 0xFFFFFFFD
_PING_NUMBER: Final = 0xFFFFFFFF
_PING: Final = LENGTH.pack(_PING_NUMBER)
_PONG: Final = LENGTH.pack(0xFFFFFFFE)
_TEXT_BYTES_MAX: Final = 1_000
_PAYLOADS_PER_ITERATION_MAX: Final = 1_024
"""Further payloads are deferred to the next loop iteration, with reading paused."""
_CONTROLS_PER_READ_MAX: Final = 1_000
"""More pings and pongs in one read are a flood, unless they piled up under backpressure."""
_PONG_SECONDS: Final = 0.1
"""While a large frame is arriving, an unsolicited pong is sent at this interval."""
_PAUSED_PING_SECONDS: Final = 0.25
_CLOSE_SECONDS_MAX: Final = 5.0
"""Time without progress allowed for flushing on close."""
_CHECKS: Final = 4
"""Keepalive checks per timeout period."""
_QUEUED_MAX: Final = 4_096
"""Limit on the number of unread payloads. Empty ones take memory too."""
_QUEUED_BYTES_MAX: Final = 1024 * 1024
"""Limit on the bytes of unread payloads. The last one may exceed it."""


class FramedConnection(asyncio.Protocol):
    """One end of a framed connection.

    `deliver` gets the payloads of one read, in order, and must not block. `ended` is called once:
    with None after a clean close, otherwise with `Refused`, `MalformedMessage` or an `OSError`.
    `writable` is called when `write` may be used again.

    After a write, and for as long as `is_waiting` is true, the other end must show activity within
    `silence_seconds_max`. Otherwise the connection is aborted, if `gives_up` agrees.
    With a limit of 0, the owner checks for itself, with `ping` and `poll_activity`.

    Partial frames are charged to `slot`.
    """

    def __init__(
        self,
        *,
        payload_bytes_max: int,
        silence_seconds_max: float,
        deliver: Callable[[list[bytes]], None],
        ended: Callable[[Exception | None], None],
        writable: Callable[[], None] | None = None,
        is_waiting: Callable[[], bool] | None = None,
        gives_up: Callable[[], bool] | None = None,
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
        """The part of `_partial` that is charged to the slot."""
        self._transport: asyncio.Transport | None = None
        self._partial = bytearray()
        """Input that has not been delivered, usually an incomplete frame."""
        self._needed = _LENGTH_BYTES
        """Decoding resumes once `_partial` has this many bytes."""
        self.is_blocked = False
        """Written data is waiting for the other end to read."""
        self._error: Exception | None = None
        self._is_paused = False
        self._is_resume_scheduled = False
        """Complete frames in `_partial` are deferred to the next iteration."""
        self._has_received = True
        """Data has arrived since the last keepalive check."""
        self._is_owed = False
        """Data was written since the last ping, so the other end must show activity."""
        self._silent_checks = 0
        self._pong_sent_at = 0.0
        self._progress = SendProgress()
        self._paused_at = 0.0
        self._piled_up_max = 0
        """The number of pings and pongs that may have piled up while reading was paused."""
        self._watch: asyncio.TimerHandle | None = None

    # -- writing ----------------------------------------------------------------------------------

    def write(self, pieces: Sequence[bytes | memoryview]) -> bool:
        """Send one payload, the concatenation of `pieces`.

        It is passed to the kernel before this returns, as far as that accepts it. False means
        backpressure: write nothing until `writable` is called. False is also returned on a closed
        connection.
        """
        transport = self._transport
        if transport is None or transport.is_closing():
            return False
        if len(pieces) == 1:
            (piece,) = pieces
            transport.write(LENGTH.pack(len(piece)) + piece)
        else:
            transport.writelines([LENGTH.pack(sum(map(len, pieces))), *pieces])
        self._is_owed = True
        if self._watch is None and self.silence_seconds_max:
            self._schedule_check()
        return not self.is_blocked

    def close(self, status: int = 0, text: str = "") -> None:
        """Close the connection after flushing. A non-zero `status` is sent with `text`."""
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        loop = asyncio.get_running_loop()
        if status:
            reason = text.encode(errors="replace")[:_TEXT_BYTES_MAX]
            transport.write(_GOODBYE.pack(CONTROL_MIN, status, len(reason)) + reason)
            self._transport = None
            close_gracefully(transport, _CLOSE_SECONDS_MAX, self._slot)
            loop.call_soon(self.connection_lost, None)
            return
        transport.close()
        if transport.get_write_buffer_size():
            abort_when_stalled(transport, _CLOSE_SECONDS_MAX)

    def abort(self, error: Exception) -> None:
        """Close the connection immediately, and pass `error` to `ended`."""
        if self._error is None:
            self._error = error
        if self._transport is not None:
            self._transport.abort()

    def pause_reading(self) -> None:
        """Stop reading, which applies backpressure to the other end."""
        if not self._is_paused:
            self._is_paused, self._paused_at = True, asyncio.get_running_loop().time()
        if self._transport is not None and not self._transport.is_closing():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self._piled_up_max += int(2 * (asyncio.get_running_loop().time() - self._paused_at) / _PONG_SECONDS)
        if self._transport is not None and not self._transport.is_closing() and not self._is_resume_scheduled:
            self._transport.resume_reading()

    @property
    def is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    @property
    def partial_bytes(self) -> int:
        """How much of an incomplete frame has arrived."""
        return len(self._partial)

    def side_writer(self) -> SideWriter | None:
        """A writer for other threads, which the caller must close; None if there can be none."""
        try:
            return SideWriter(self._transport) if self._transport is not None and self.is_open else None
        except OSError:  # the process has no descriptor left, but the connection itself works
            return None

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        # With a limit of 0, writes reach the kernel immediately. uvloop would otherwise buffer them
        # until the end of the iteration, after the owner's sync.
        self._transport.set_write_buffer_limits(high=0)
        if self._is_waiting is not None and self._is_waiting():
            self._schedule_check()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None
        self._partial = bytearray()
        self._count()
        self._deliver, self._writable, self._gives_up = lambda _: None, None, None  # break the cycle with their owner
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
        if self._writable is not None:
            self._writable()

    def data_received(self, data: bytes) -> None:
        if self._error is not None:
            return
        self._has_received = True
        came: bytes | memoryview = data
        if self._partial:
            self._partial += data
            if len(self._partial) < self._needed:
                self._count()
                self._send_keepalive()
                return
            came, self._partial = memoryview(self._partial), bytearray()
        length = len(came) - _LENGTH_BYTES
        if length > 0 and LENGTH.unpack_from(came)[0] == length <= self._payload_bytes_max:
            # The common case is exactly one complete frame. A large one is copied only once.
            payloads = [bytes(came[_PAYLOAD])]
            if self._counted_bytes:
                self._count()
        else:
            payloads = []
            try:
                rest = self._split(bytes(came), payloads)
                self._partial += memoryview(came)[rest:]
            except (MalformedMessage, Refused) as error:
                self._error = error.with_traceback(None)
            self._count()
        if payloads:
            try:
                self._deliver(payloads)
            except Exception as error:
                logger.exception("internal error; closed a connection")
                self._error = error
        if self._error is None:
            return
        if isinstance(self._error, MalformedMessage):
            self.close(INVALID_ARGUMENT, f"MalformedMessage: {self._error}")
        elif self._transport is not None:
            self._transport.abort()

    def _resume_later(self) -> None:
        if not self._is_resume_scheduled and self._transport is not None:
            self._is_resume_scheduled = True
            self._transport.pause_reading()
            asyncio.get_running_loop().call_soon(self._resume)

    def _resume(self) -> None:
        self._is_resume_scheduled = False
        if self._transport is None or self._transport.is_closing():
            return
        self.data_received(b"")
        if not self._is_resume_scheduled and not self._is_paused:
            self.resume_reading()

    def _count(self) -> None:
        """Charge the current size of `_partial` to the slot."""
        change = len(self._partial) - self._counted_bytes
        if not change or self._slot is None:
            return
        try:
            self._slot.grow(change)
        except Busy as busy:
            # Free the input now. The traceback would keep it until the next garbage collection.
            self._error, self._partial = busy.with_traceback(None), bytearray()
            self.close(RESOURCE_EXHAUSTED, str(busy))
        else:
            self._counted_bytes += change

    def _send_keepalive(self) -> None:
        """Send a pong unasked: on a slow link, the sender's ping is stuck behind a large frame."""
        now = asyncio.get_running_loop().time()
        if now >= self._pong_sent_at + _PONG_SECONDS and self._transport is not None and not self.is_blocked:
            self._pong_sent_at = now
            self._transport.write(_PONG)

    def _split(self, data: bytes, payloads: list[bytes]) -> int:
        """Append the complete frames in `data` to `payloads`, and return the offset of the rest.

        Raises `MalformedMessage` or `Refused`; the earlier frames are in `payloads` by then.
        """
        at, end, controls, is_pinged = 0, len(data), 0, False
        self._needed = _LENGTH_BYTES
        while end - at >= _LENGTH_BYTES:
            (length,) = LENGTH.unpack_from(data, at)
            begin = at + _LENGTH_BYTES
            if length >= CONTROL_MIN:
                controls += 1
                if controls > _CONTROLS_PER_READ_MAX + self._piled_up_max:
                    raise MalformedMessage(f"more than {_CONTROLS_PER_READ_MAX} pings in one read")
                if length == CONTROL_MIN:
                    self._needed = _close_frame_bytes(data, at)
                    break
                at, is_pinged = begin, is_pinged or length == _PING_NUMBER
                continue
            if not 0 < length <= self._payload_bytes_max:
                raise MalformedMessage(f"invalid frame length {length}; allowed: 1 to {self._payload_bytes_max}")
            if begin + length > end:
                self._needed = _LENGTH_BYTES + length
                break
            at = begin + length
            payloads.append(data[begin:at])
            if len(payloads) >= _PAYLOADS_PER_ITERATION_MAX:
                self._resume_later()
                break
        if controls > _CONTROLS_PER_READ_MAX:
            self._piled_up_max -= controls - _CONTROLS_PER_READ_MAX
        if is_pinged and self._transport is not None and not self.is_blocked:
            self._transport.write(_PONG)  # one pong answers all pings
        return at

    # -- keepalive --------------------------------------------------------------------------------

    def ping(self) -> None:
        """Ask the other end to show activity."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(_PING)

    def poll_activity(self) -> bool:
        """Whether data has arrived, or unsent data has advanced, since the last call."""
        has_received, self._has_received = self._has_received, False
        return (self._transport is not None and self._progress.check(self._transport)) or has_received

    def _schedule_check(self) -> None:
        self._watch = asyncio.get_running_loop().call_later(self.silence_seconds_max / _CHECKS, self._check_activity)

    def _check_activity(self) -> None:
        """Check for activity: received data, or progress on unsent data. Ping if any is due.

        Silence is not counted while reading is paused. It is counted in checks, not seconds, so
        that a stall of our own loop is not blamed on the other end.
        """
        self._watch = None
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        has_advanced, waiting = self._progress.check(transport), transport.get_write_buffer_size()
        is_owed = self._is_owed or (self._is_waiting is not None and self._is_waiting())
        if self._has_received or has_advanced or (self._is_paused and not waiting):
            self._silent_checks = 0
            if not is_owed and not waiting:
                return  # idle; the next write restarts the timer
        else:
            self._silent_checks += 1
            if self._silent_checks >= _CHECKS - 1 and (self._gives_up is None or self._gives_up()):
                unread = f"; {waiting} bytes unsent" if waiting else ""
                if self._slot is not None:
                    self._slot.count_timeout()
                self.abort(TimeoutError(f"keepalive timeout after {self.silence_seconds_max:g} s{unread}"))
                return
        if is_owed and not self.is_blocked:
            transport.write(_PING)
            self._is_owed = False
        self._has_received = False
        self._schedule_check()


def _close_frame_bytes(data: bytes, at: int) -> int:
    """The size that the close frame at `at` needs. Once it is complete, raises it as `Refused`."""
    begin = at + _GOODBYE.size
    if len(data) < begin:
        return _GOODBYE.size
    _, status, length = _GOODBYE.unpack_from(data, at)
    if length > _TEXT_BYTES_MAX:
        raise MalformedMessage(f"close frame too large: {length} bytes; the limit is {_TEXT_BYTES_MAX}")
    if len(data) < begin + length:
        return _GOODBYE.size + int(length)
    raise Refused(status, data[begin : begin + length].decode(errors="replace"))


class FrameStream:
    """A `Stream` over replog's frames. `frames` is the protocol to install on the connection."""

    def __init__(
        self, peer: str, *, payload_bytes_max: int, silence_seconds_max: float, slot: ConnectionSlot | None = None
    ) -> None:
        self.peer = peer
        self.caller = slot.caller if slot is not None else ANONYMOUS
        self.fields: Mapping[str, str] = {}
        self.frames = FramedConnection(
            payload_bytes_max=payload_bytes_max,
            silence_seconds_max=silence_seconds_max,
            deliver=self._deliver,
            ended=self._end,
            writable=lambda: wake(self._writer),
            is_waiting=lambda: slot is not None,  # so that a dead client frees its slot
            slot=slot,
        )
        self.take_at_once: Callable[[bytes], bool] | None = None
        """Fast path for a single payload that arrives while `read` is waiting.

        It saves waking a task. If it returns False, the payload goes to `read`.
        """
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._backlog_bytes = 0
        """The part of the queue that arrived while nobody was reading."""
        self._slot = slot
        self._counted_bytes = 0
        """Charged to the slot: the size of the queue when it became full."""
        self._is_paused = False
        self._keepalive: asyncio.TimerHandle | None = None
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._is_over = False
        self._error: Exception | None = None

    def open_fast_path(self, take: Callable[[bytes], bool]) -> None:
        self.take_at_once = take

    def add_backlog(self, size: int) -> None:
        """See `ConnectionSlot.add_backlog`."""
        if self._slot is not None:
            self._slot.add_backlog(size)

    async def read(self) -> bytes | None:
        while not self._queue:
            if self._is_over:
                if self._error is None:
                    return None
                raise StreamBroken(_reason(self._error)) from self._error
            self._reader = asyncio.get_running_loop().create_future()
            await self._reader
        payload = self._queue.popleft()
        self._queued_bytes -= len(payload)
        if self._backlog_bytes > self._queued_bytes:
            self.add_backlog(self._queued_bytes - self._backlog_bytes)
            self._backlog_bytes = self._queued_bytes
        if self._is_paused and not self._queue:
            self._is_paused = False
            self._count(0)
            self.frames.resume_reading()
        return payload

    async def write(self, message: bytes) -> None:
        await self._until_free()
        if self._is_over:
            raise StreamBroken(_reason(self._error)) from self._error
        self.frames.write((message,))
        await self._until_free()

    async def write_parts(self, parts: Sequence[bytes]) -> None:
        await self.write(b"".join(parts))  # only etcd's API has large ones, and it is not served here

    async def _until_free(self) -> None:
        while self.frames.is_blocked and not self._is_over:
            self._writer = asyncio.get_running_loop().create_future()
            await self._writer

    @property
    def is_free(self) -> bool:
        """Whether a write would not have to wait."""
        return not self._is_over and not self.frames.is_blocked

    @property
    def has_timed_out(self) -> bool:
        """Whether the stream has ended because the other end was silent."""
        return isinstance(self._error, TimeoutError)

    def write_if_free(self, messages: Sequence[bytes]) -> bool:
        if not self.is_free:
            return False
        for message in messages:
            self.frames.write((message,))
        return True

    def close(self, status: int = OK, text: str = "") -> None:
        """Close the connection. A status other than `OK` is sent to the client with `text`."""
        self.take_at_once = None  # break the cycle with its owner
        self.frames.close(status, text)

    def _deliver(self, payloads: list[bytes]) -> None:
        reader = self._reader
        if (
            len(payloads) == 1
            and not self._queue
            and reader is not None
            and not reader.done()
            and self.take_at_once is not None
            and self.take_at_once(payloads[0])
        ):
            return
        self._queue += payloads
        self._queued_bytes += (size := sum(map(len, payloads)))
        if reader is None or reader.done():  # otherwise the input does not wait
            self._backlog_bytes += size
            self.add_backlog(size)
        if (self._queued_bytes > _QUEUED_BYTES_MAX or len(self._queue) > _QUEUED_MAX) and not self._is_paused:
            self._is_paused = True
            self.frames.pause_reading()
            self._count(self._queued_bytes)
            if self._keepalive is None:
                self._keep_alive()
        wake(self._reader)

    def _keep_alive(self) -> None:
        """Show activity under backpressure, during which the client's pings are not read."""
        if self._keepalive is not None and self._is_paused and self.is_free:
            self.frames.ping()
        self._keepalive = None
        if self._is_paused and not self._is_over:
            self._keepalive = asyncio.get_running_loop().call_later(_PAUSED_PING_SECONDS, self._keep_alive)

    def _count(self, size: int) -> None:
        """Set the bytes charged to the slot. Over the quota, close the connection."""
        if self._slot is None:
            return
        try:
            self._slot.grow(size - self._counted_bytes)
        except Busy as busy:
            self._queue.clear()
            self._queued_bytes = 0
            self.close(RESOURCE_EXHAUSTED, str(busy))
        else:
            self._counted_bytes = size

    def _end(self, error: Exception | None) -> None:
        self._is_over, self._error = True, error
        self._count(0)
        wake(self._reader)
        wake(self._writer)


def _reason(error: Exception | None) -> str:
    return "the connection is closed" if error is None else str(error) or type(error).__name__
