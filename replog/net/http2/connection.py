"""The server side of one HTTP/2 connection: framing, flow control and keepalive (RFC 9113).

Each request goes to a `Receiver` created by `serve`, or takes the fast path as a `SmallRequest`.
These rules keep one client from delaying others:

* Frames are decoded for a few milliseconds at a time. The rest is deferred to the next loop
  iteration, and reading is paused meanwhile.
* All connections share one `DecodeBudget`. Fast-path calls are exempt, unless the client is
  anonymous or very many connections send them in the same iteration.
* Nothing is read from a client that does not read its responses (backpressure).
* A partially received frame is charged to the connection's slot.
"""

from __future__ import annotations

import asyncio
from struct import Struct
from typing import Final, cast

from hpack.exceptions import HPACKError

from replog.errors import Busy
from replog.net.http2 import wire
from replog.net.http2.headers import (
    HEADERS_BYTES_MAX,
    NO_TABLE,
    TABLE_BYTES_FIRST,
    BadHeaders,
    HeaderReader,
    HeadersTooLarge,
    RequestHead,
    write_headers,
)
from replog.net.http2.limits import STREAMS_MAX, FloodBudget, StreamLimit
from replog.net.http2.streams import STREAM_WINDOW, FindSmall, Http2Stream, MakeSmall, Serve, SmallRequest, StreamIds
from replog.net.http2.wire import PREFACE, ConnectionFault, ErrorCode, StreamFault, frame
from replog.net.scheduling import SHORT_BYTES_MAX
from replog.net.slots import ConnectionSlot
from replog.net.streams import RESOURCE_EXHAUSTED
from replog.net.transports import SendProgress, close_gracefully
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

FRAME_BYTES_MAX: Final = 256 * 1024
_UNREAD_BYTES_MAX: Final = 256 * 1024
"""The high-water mark of the write buffer. Above it, the connection is blocked."""
_SLICE_SECONDS_MAX: Final = 0.005
_CONTROL_FRAMES: Final = (wire.PING, wire.WINDOW_UPDATE)
_FREE_CONTROL_FRAMES_MAX: Final = 16
"""Clients send pings and window updates between calls. This many per read are not budgeted."""
_BUFFERED_FRAMES_MAX: Final = 64
"""Frames buffered until the end of the iteration. More are flushed, to detect backpressure."""
_CLOSE_SECONDS_MAX: Final = 1.0
"""Time for the GOAWAY to reach a client that violated the protocol."""
_STALL_SECONDS_MAX: Final = 30.0
"""Time without progress allowed for the last responses during a graceful close."""
CONNECTION_WINDOW: Final = 16 * 1024 * 1024
"""The receive window: request bytes that may arrive before they are consumed."""
_WINDOW_UPDATE_BYTES: Final = 1024 * 1024
"""The receive window is replenished in steps of this size."""
_SEND_ROUND_BYTES: Final = 1024 * 1024
"""Queued response data that is written in one loop iteration."""
KEEPALIVE_SECONDS: Final = 5.0
"""Interval of the keepalive and stall checks, which run while a request is open."""
_SILENT_CHECKS_MAX: Final = 5
"""The first check sends a ping, so the client has 20 s to answer: gRPC's keepalive timeout."""
_STALLED_CHECKS_MAX: Final = 6
"""Checks without progress before an incomplete request or an unread response is ended."""
_SETTINGS_COST: Final = 20
"""A SETTINGS frame may affect every stream, so it costs more of the flood budget."""
_RAPID_RESET_SECONDS: Final = 0.05
"""A stream that is reset sooner than this after it was opened is charged as a rapid reset."""
_BLOCK_BYTES_MAX: Final = 64 * 1024
"""Limit on a header block with its continuations. Decoding has a lower limit of its own."""
_PREFACE_SECONDS_MAX: Final = 5.0
"""Timeout for the client's preface and first SETTINGS."""
_FAST_PATH_STEP_BYTES: Final = 4 * 1024
"""Input handled on the fast path between two readings of the clock."""
_unpack_head: Final = Struct(">BHBBI").unpack_from
"""Unpacks a frame header. The first field is 0 unless the frame has 64 KiB or more."""
_SERVER_SETTINGS: Final = wire.write_settings(
    {
        wire.HEADER_TABLE_SIZE: 0,
        wire.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
        wire.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
        wire.MAX_FRAME_SIZE: FRAME_BYTES_MAX,
        wire.MAX_HEADER_LIST_SIZE: HEADERS_BYTES_MAX,
    }
)


class Http2(asyncio.Protocol):
    """An HTTP/2 server connection. It holds its slot while any stream is open."""

    def __init__(self, serve: Serve, slot: ConnectionSlot, find_small: FindSmall) -> None:
        """`find_small` selects requests for the fast path. `serve` gets the others."""
        self.slot = slot
        self._loop = asyncio.get_running_loop()
        """Cached, because `get_running_loop` makes a system call in Python 3.11."""
        self.is_blocked = False
        """The write buffer is full because the client does not read."""
        self._has_received = True
        """Data has arrived since the last keepalive check."""
        self.transport: asyncio.Transport | None = None
        """None before the connection is made and after it has ended."""
        self._received = bytearray()
        """Input that has not been decoded yet."""
        self._counted_bytes = 0
        """The part of `_received` that is charged to the slot."""
        self._needed = len(PREFACE)
        """Decoding resumes once `_received` has this many bytes."""
        self._uncounted_bytes = 0 if self.slot.is_anonymous else slot.decode_budget.join(slot)
        self._has_preface = False
        self._is_deferred = False
        self._is_reading = True
        self._out: list[bytes | memoryview] = []
        self._is_flushing_later = False
        self._block_prefix = b""
        """Prepended to the next header block that is sent on any stream."""
        self.read_at = self._loop.time()
        """When the frames now being decoded were read."""

        self.send_window = wire.WINDOW_FIRST
        """The client's window for the connection. Each stream has its own as well."""
        self.stream_window = wire.WINDOW_FIRST
        """The client's initial window for a new stream."""
        self.streams: dict[int, Http2Stream | SmallRequest] = {}
        """Open streams, by id."""
        self._ids = StreamIds()
        self._receive_window = CONNECTION_WINDOW
        self._consumed_bytes = 0
        """Consumed, but not yet returned to the client in a WINDOW_UPDATE."""
        self._sendable: dict[Http2Stream, None] = {}
        """Streams with queued data and an open window, in round-robin order."""
        self._is_send_scheduled = False
        self.floods = FloodBudget()
        self.bulk_bytes = 0
        """Bytes transferred so far for finite requests and responses that span several steps."""

        self._keepalive: asyncio.TimerHandle | None = None
        self._silent_checks = 0
        self._progress = SendProgress()
        self._checked_bulk_bytes = self._checked_responses = 0
        """The counters as of the last keepalive check."""

        self.frame_bytes_max = wire.FRAME_BYTES_FIRST
        self._serve = serve
        self._find_small = find_small
        self._last_small: tuple[bytes, MakeSmall, RequestHead, str] | None = None
        """The latest fast-path header block and its meaning. Most clients repeat it."""
        self._reader = HeaderReader()
        self._stream_limit = StreamLimit(slot)
        self._block: tuple[int, int, bytearray] | None = None
        """Stream id, flags and bytes of a header block that awaits a CONTINUATION."""
        self._deadline: asyncio.TimerHandle | None = None
        """Timeout for the client's first SETTINGS; None once they have arrived."""
        self._is_draining = False
        self._last_accepted = 0
        """The stream id in the first GOAWAY. A later GOAWAY must not name a higher one."""
        self._has_shrunk_table = False
        """A size update for the (unused) HPACK table of responses has been scheduled."""

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        self.transport.set_write_buffer_limits(high=_UNREAD_BYTES_MAX)
        self._deadline = asyncio.get_running_loop().call_later(_PREFACE_SECONDS_MAX, self._preface_is_late)
        self.slot.drain, self.slot.serves_http = self.drain, True
        widened = wire.U32.pack(CONNECTION_WINDOW - wire.WINDOW_FIRST)
        self.send(frame(wire.SETTINGS, 0, 0, _SERVER_SETTINGS) + frame(wire.WINDOW_UPDATE, 0, 0, widened))

    def _preface_is_late(self) -> None:
        if self._is_deferred:  # the delay is ours
            self._deadline = asyncio.get_running_loop().call_later(_PREFACE_SECONDS_MAX, self._preface_is_late)
        else:
            self.slot.abort_on_timeout()

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self.transport = None
        self._out.clear()
        self._received = bytearray()
        self._count_received()
        if self._deadline is not None:
            self._deadline.cancel()
        self.slot.drained()
        if self._keepalive is not None:
            self._keepalive.cancel()
            self._keepalive = None
        self._sendable.clear()
        self._stream_limit.give_back()
        streams, self.streams = self.streams, {}
        for stream in streams.values():
            if isinstance(stream, Http2Stream):
                stream.unconsumed()
            stream.gone()

    def pause_writing(self) -> None:
        self.is_blocked = True
        self._update_reading()

    def resume_writing(self) -> None:
        self.is_blocked = False
        self._update_reading()
        self._send_queued()

    # -- reading ----------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self.transport is None:
            return
        self._has_received = True
        if not (self._received or self._is_deferred) and len(data) >= self._needed:
            self._decode(data)
            return
        self._received += data
        if self._is_deferred or len(self._received) < self._needed:
            self._count_received()
        else:
            self._decode(bytes(self._received))

    def _decode(self, data: bytes) -> None:
        """Decode frames from `data` until time runs out, and buffer the rest."""
        try:
            rest = self._take_frames(data)
        except ConnectionFault as fault:
            self.end(fault.code, str(fault))
            return
        except Exception:
            logger.exception("%s: internal error; closed an HTTP/2 connection", self.slot.peer)
            self.end(ErrorCode.INTERNAL_ERROR, "internal error")
            return
        if self.transport is None:
            return
        if rest < len(data) or self._received:
            self._received = bytearray(memoryview(data)[rest:])
            self._count_received()
        if self._out:
            self.flush()

    def _take_frames(self, data: bytes) -> int:
        """Returns the offset of the first frame that was not handled."""
        at, size = 0, len(data)
        if not self._has_preface:
            if data[: len(PREFACE)] != PREFACE:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "invalid HTTP/2 connection preface")
            self._has_preface = True
            at = len(PREFACE)
        clock, unpack = self._loop.time, wire.HEAD.unpack_from
        self.read_at = clock()
        until, count = self.read_at + _SLICE_SECONDS_MAX, 0
        is_all_budgeted = self.slot.is_anonymous or (
            size > self._uncounted_bytes and not self.slot.decode_budget.allows(self, size)
        )
        while size - at >= wire.HEAD_BYTES:
            if is_all_budgeted:
                if self._defer_if_over_budget(size - at):
                    break
                began = clock()
                begin, at = at, self._take_small(data, at)
                self.slot.decode_budget.spend(clock() - began)
            else:
                begin, at = at, self._take_small(data, at)
            if at != begin:
                if at < size and not is_all_budgeted and clock() >= until:
                    self._defer()
                    break
                continue
            high, low, kind, flags, stream = unpack(data, at)
            length = high << 8 | low
            if length > FRAME_BYTES_MAX:
                raise ConnectionFault(
                    ErrorCode.FRAME_SIZE_ERROR, f"frame too large: {length} bytes, at most {FRAME_BYTES_MAX}"
                )
            begin = at + wire.HEAD_BYTES
            if begin + length > size:
                self._needed = wire.HEAD_BYTES + length
                return at
            count += 1
            is_budgeted = is_all_budgeted or count > _FREE_CONTROL_FRAMES_MAX or kind not in _CONTROL_FRAMES
            if is_budgeted and not is_all_budgeted and self._defer_if_over_budget(size - at):
                break
            at = begin + length
            began = clock() if is_budgeted else 0.0
            try:
                self._on_frame(kind, flags, stream & wire.STREAM_MASK, data[begin:at])
            except StreamFault as fault:
                self._on_stream_fault(fault)
            finally:
                if is_budgeted:
                    self.slot.decode_budget.spend(clock() - began)
        self._needed = wire.HEAD_BYTES
        return at

    def _defer_if_over_budget(self, waiting_bytes: int) -> bool:
        """Queue for the shared decode budget if it is exhausted. Returns whether it was."""
        if self.slot.decode_budget.is_left:
            return False
        self._is_deferred = True
        self._update_reading()
        self.slot.enqueue(waiting_bytes, self._resume)
        return True

    def _defer(self) -> None:
        self._is_deferred = True
        self._update_reading()
        self._loop.call_soon(self._resume)

    def _resume(self) -> None:
        self._is_deferred = False
        if self.transport is not None:
            self._decode(bytes(self._received))
            self._update_reading()

    def _update_reading(self) -> None:
        transport, wanted = self.transport, not (self.is_blocked or self._is_deferred)
        if transport is None or transport.is_closing() or wanted == self._is_reading:
            return
        self._is_reading = wanted
        if wanted:
            transport.resume_reading()
        else:
            transport.pause_reading()

    def _count_received(self) -> None:
        size = len(self._received)
        if self._is_deferred and size <= SHORT_BYTES_MAX:
            size = 0  # a probe may wait even if other anonymous clients have exhausted the quota
        change = size - self._counted_bytes
        if change:
            try:
                self.slot.grow(change)
            except Busy as busy:
                self.end(ErrorCode.ENHANCE_YOUR_CALM, str(busy))
            else:
                self._counted_bytes += change

    # -- frames -----------------------------------------------------------------------------------

    def _on_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        block = self._block
        if block is not None and (kind != wire.CONTINUATION or stream != block[0]):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "expected a CONTINUATION frame")
        if self._deadline is not None and (kind != wire.SETTINGS or flags & wire.ACK):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the first frame must be SETTINGS")
        match kind:
            case wire.DATA:
                self._on_data(flags, stream, payload)
            case wire.HEADERS:
                self._on_headers(flags, stream, payload)
            case wire.PRIORITY:
                self._on_priority(stream, payload)
            case wire.RST_STREAM:
                self._on_reset(stream, payload)
            case wire.SETTINGS:
                self._on_settings(flags, stream, payload)
            case wire.PUSH_PROMISE:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE from a client")
            case wire.PING:
                self._on_ping(flags, stream, payload)
            case wire.GOAWAY:
                if stream:
                    raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "GOAWAY must be on stream 0")
                self.drain()
            case wire.WINDOW_UPDATE:
                self._on_window_update(stream, payload)
            case wire.CONTINUATION:
                self._on_continuation(flags, stream, payload)
            case _:
                self.floods.charge()  # unknown frame types are ignored

    def _on_headers(self, flags: int, stream: int, payload: bytes) -> None:
        if not stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0")
        payload = wire.header_fragment(flags, stream, payload)
        if flags & wire.END_HEADERS:
            self._on_block(flags, stream, payload)
        else:
            self._block = (stream, flags, bytearray(payload))

    def _on_continuation(self, flags: int, stream: int, payload: bytes) -> None:
        if self._block is None:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without a header block")
        _, first_flags, block = self._block
        block += payload
        self.floods.charge()
        if len(block) > _BLOCK_BYTES_MAX:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"header block exceeds {_BLOCK_BYTES_MAX} bytes")
        if flags & wire.END_HEADERS:
            self._block = None
            self._on_block(first_flags, stream, bytes(block))

    def _on_block(self, flags: int, number: int, block: bytes) -> None:
        """Handle a complete header block: a new request, or the trailers of an open one."""
        if len(block) > _BLOCK_BYTES_MAX:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, f"header block exceeds {_BLOCK_BYTES_MAX} bytes")
        is_request = number >= self._ids.next and number & 1
        try:
            if is_request:
                self._begin(flags, number, block)
                return
            if (stream := self._receiving(number)) is not None:
                self._reader.trailers(block)
                if not flags & wire.END_STREAM:
                    raise StreamFault(number, ErrorCode.PROTOCOL_ERROR, "trailers without END_STREAM")
                stream.receive_end()
                return
            self._reader.skip(block)
        except HeadersTooLarge as error:
            self.slot.refused("HTTP/2", str(error))
            if is_request:
                self._answer_too_large(flags, number, str(error))
            if error.loses_table:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, str(error)) from None
            if not is_request:
                raise StreamFault(number, ErrorCode.ENHANCE_YOUR_CALM, str(error)) from None
            self.floods.charge()
            return
        except BadHeaders as error:
            raise StreamFault(number, ErrorCode.PROTOCOL_ERROR, str(error)) from None
        except HPACKError as error:
            raise ConnectionFault(ErrorCode.COMPRESSION_ERROR, f"{type(error).__name__}: {error}") from None
        self._check_late_frame(number, "headers")

    def _begin(self, flags: int, number: int, block: bytes) -> None:
        self._ids.open(number)
        stream = self._open_stream(number, *self._reader.request(block))
        stream.receiver = self._serve(stream)
        if flags & wire.END_STREAM:
            stream.receive_end()

    def _answer_too_large(self, flags: int, number: int, text: str) -> None:
        """The kind of the request is unknown. A response without a body suits HTTP and gRPC."""
        stream = self._open_stream(number, RequestHead(method=""), "")
        stream.is_received = bool(flags & wire.END_STREAM)
        fields = [
            ("content-type", "application/grpc"),
            ("grpc-status", str(RESOURCE_EXHAUSTED)),
            ("grpc-message", text),
        ]
        stream.finish(write_headers(431, fields))

    def _open_stream(self, number: int, head: RequestHead, timeout: str) -> Http2Stream:
        if len(self.streams) >= self._stream_limit.streams:
            self._stream_limit.grow(number)
        stream = Http2Stream(self, number, head, timeout, self.stream_window, self.read_at)
        if not self.streams:
            self.slot.hold()
            self._start_keepalive()
        self.streams[number] = stream
        return stream

    def _take_small(self, data: bytes, at: int) -> int:
        if self._block is not None:
            return at
        streams, numbers, size, taken = self.streams, self._ids, len(data), 0
        stop = min(size - wire.HEAD_BYTES, at + _FAST_PATH_STEP_BYTES)
        while at <= stop:
            high, length, kind, flags, number = _unpack_head(data, at)
            begin = at + wire.HEAD_BYTES
            end = begin + length
            if high or end > size:
                break
            if kind == wire.DATA and flags == wire.END_STREAM:
                request = streams.get(number)
                if (
                    not isinstance(request, SmallRequest)
                    or length > self._receive_window
                    or not request.take(data, begin, end)
                ):
                    break
                self._receive_window -= length
                taken += length
            elif kind == wire.HEADERS and flags == wire.END_HEADERS and number == numbers.next:
                newest = self._last_small
                if newest is None or newest[0] != data[begin:end]:
                    newest = self._match_small(data[begin:end])
                if newest is None or (len(streams) >= self._stream_limit.streams and not self._stream_limit.can_grow()):
                    break
                if not streams:
                    self.slot.hold()
                    self._start_keepalive()
                _, (make, method), head, timeout = newest
                numbers.next = number + 2
                streams[number] = make(method, self, number, head, timeout, self.stream_window, self.read_at)
            else:
                break
            at = end
        self.consumed(taken)
        return at

    def _match_small(self, block: bytes) -> tuple[bytes, MakeSmall, RequestHead, str] | None:
        """Update and return `_last_small` if this header block qualifies for the fast path."""
        known = self._reader.known(block)
        if known is None or (make := self._find_small(known[0])) is None:
            return None
        self._last_small = block, make, *known
        return self._last_small

    def _receiving(self, number: int) -> Http2Stream | None:
        """The stream, if it is open and its request is incomplete. It leaves the fast path."""
        stream = self.streams.get(number)
        if stream is None or stream.is_received:
            return None
        if isinstance(stream, SmallRequest):
            stream = stream.to_stream()
            stream.receiver = self._serve(stream)
        return stream

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        if not number:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "DATA on stream 0")
        size = len(payload)
        payload = wire.without_padding(flags, payload)
        self._receive_window -= size
        if self._receive_window < 0:
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "DATA exceeds the connection's flow control window")
        if (stream := self._receiving(number)) is None:
            self.consumed(size)
            self._check_late_frame(number, "data")
            return
        if flags & wire.END_STREAM:
            stream.is_received = True  # the receiver may need to know that this is the last part
            stream.receive(payload, size)
            stream.receive_end()
        else:
            if not payload:
                self.floods.charge()
            stream.receive(payload, size)

    def _check_late_frame(self, number: int, what: str) -> None:
        """Raise unless `what` arrived on a closed stream through no fault of the client."""
        if number in self.streams:
            raise StreamFault(number, ErrorCode.STREAM_CLOSED, f"{what} after the end of the request")
        self._ids.check_late_frame(number, what)
        self.floods.charge()

    def _on_priority(self, stream: int, payload: bytes) -> None:
        """Validate and ignore a PRIORITY frame."""
        if not stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        self.floods.charge()
        if len(payload) != 5:
            code, text = ErrorCode.FRAME_SIZE_ERROR, "PRIORITY must have 5 bytes"
        elif wire.U32.unpack_from(payload)[0] & wire.STREAM_MASK == stream:
            code, text = ErrorCode.PROTOCOL_ERROR, "stream depends on itself"
        else:
            return
        if self._ids.is_idle(stream):
            raise ConnectionFault(code, text)  # an idle stream cannot be reset
        raise StreamFault(stream, code, text)

    def _on_reset(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM must have 4 bytes")
        if self._ids.is_idle(number):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"RST_STREAM on idle stream {number}")
        stream = self.streams.get(number)
        if stream is None or self.read_at - stream.opened_at < _RAPID_RESET_SECONDS:
            self.floods.charge()
        if stream is not None:
            self._ids.was_reset(number, by_us=False)
            self.forget(stream)
            stream.gone()

    def _on_settings(self, flags: int, stream: int, payload: bytes) -> None:
        if stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "SETTINGS must be on stream 0")
        if self._deadline is None:
            self.floods.charge(_SETTINGS_COST)
        if flags & wire.ACK:
            if payload:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "a SETTINGS acknowledgement must be empty")
            self._reader.settings_acknowledged()
            return
        wanted = wire.read_settings(payload)
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        before = self.stream_window
        self.stream_window = wanted.get(wire.INITIAL_WINDOW_SIZE, before)
        self.frame_bytes_max = min(wanted.get(wire.MAX_FRAME_SIZE, self.frame_bytes_max), FRAME_BYTES_MAX)
        self.send(frame(wire.SETTINGS, wire.ACK, 0))
        if wanted.get(wire.HEADER_TABLE_SIZE, TABLE_BYTES_FIRST) < TABLE_BYTES_FIRST and not self._has_shrunk_table:
            self._has_shrunk_table = True
            self.flush()
            self._block_prefix = NO_TABLE  # RFC 7541, section 4.2; nghttp2 insists on it
        if self.stream_window != before:
            self._resize_stream_windows(self.stream_window - before)

    def _on_ping(self, flags: int, stream: int, payload: bytes) -> None:
        if stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PING must be on stream 0")
        if len(payload) != 8:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "PING must have 8 bytes")
        self.floods.charge_ping()
        if not flags & wire.ACK:
            self.send(frame(wire.PING, wire.ACK, 0, payload))

    # -- flow control -----------------------------------------------------------------------------

    def _on_window_update(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE must have 4 bytes")
        if number and self._ids.is_idle(number):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"WINDOW_UPDATE on idle stream {number}")
        more = wire.U32.unpack(payload)[0] & wire.STREAM_MASK
        stream = self.streams.get(number)
        before = stream.window if stream is not None else 0 if number else self.send_window
        if not more or before + more > wire.WINDOW_MAX:
            code = ErrorCode.FLOW_CONTROL_ERROR if more else ErrorCode.PROTOCOL_ERROR
            text = f"a window of {before} bytes cannot grow by {more}"
            raise StreamFault(number, code, text) if number else ConnectionFault(code, text)
        if not number:
            self.send_window += more
            self._send_queued()
        elif stream is not None:
            stream.window += more
            self.send_for(stream)

    def _resize_stream_windows(self, more: int) -> None:
        """Apply a change of the client's initial window size to all streams (section 6.9.2)."""
        for stream in self.streams.values():
            stream.window += more
            if stream.window > wire.WINDOW_MAX:
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "stream window overflow")
            self._mark_sendable(stream)
        self._send_queued()

    def consumed(self, size: int) -> None:
        """Return `size` bytes to the receive window."""
        self._consumed_bytes += size
        if self._consumed_bytes >= _WINDOW_UPDATE_BYTES:
            self.send(frame(wire.WINDOW_UPDATE, 0, 0, wire.U32.pack(self._consumed_bytes)))
            self._receive_window += self._consumed_bytes
            self._consumed_bytes = 0

    def send_for(self, stream: Http2Stream | SmallRequest) -> None:
        """Schedule the queued data of `stream`."""
        self._mark_sendable(stream)
        self._send_queued()

    def _mark_sendable(self, stream: Http2Stream | SmallRequest) -> None:
        if isinstance(stream, Http2Stream) and stream.can_send():
            self._sendable[stream] = None

    def _send_queued(self) -> None:
        if not self._is_send_scheduled:
            self._send_round()

    def _send_round(self) -> None:
        """Send a quantum of each stream in turn, so that a small response overtakes a large one."""
        self._is_send_scheduled = False
        sendable, left = self._sendable, _SEND_ROUND_BYTES
        while sendable and self.send_window > 0 and not self.is_blocked:
            if left <= 0:
                self._is_send_scheduled = True
                self._loop.call_soon(self._send_round)
                return
            stream = next(iter(sendable))
            del sendable[stream]
            left -= stream.send_waiting()
            self._mark_sendable(stream)
            self.flush()  # may set `is_blocked`

    # -- writing ----------------------------------------------------------------------------------

    def send(self, data: bytes | memoryview) -> None:
        """Buffer complete frames. They are written by the end of this loop iteration."""
        self._out.append(data)
        if not self._is_flushing_later:
            self._flush_later()

    def _flush_later(self) -> None:
        self._is_flushing_later = True
        self._loop.call_soon(self._flush_now)

    def takes_more(self) -> bool:
        """Whether a small frame may be sent now."""
        if len(self._out) >= _BUFFERED_FRAMES_MAX:
            self.flush()  # may set `is_blocked`
        return not self.is_blocked

    def _flush_now(self) -> None:
        self._is_flushing_later = False
        self.flush()

    def flush(self) -> None:
        if self._out:
            data = b"".join(self._out)
            self._out.clear()
            if self._block_prefix:
                data = self._with_block_prefix(data)
            if self.transport is not None:
                self.transport.write(data)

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

    # -- for streams ------------------------------------------------------------------------------

    def forget(self, stream: Http2Stream | SmallRequest) -> None:
        """Remove a stream that is closed in both directions or was reset."""
        if self.streams.pop(stream.number, None) is None:
            return
        if isinstance(stream, Http2Stream):
            self._sendable.pop(stream, None)
            self.consumed(stream.unconsumed())
        if not self.streams:
            self._on_idle()

    def end_small(self, number: int, frames: bytes) -> None:
        """Send `frames`, the complete response to a `SmallRequest`, and remove its stream."""
        del self.streams[number]
        self.floods.responses += 1
        self._out.append(frames)
        if not self.streams:
            self._on_idle()
        elif not self._is_flushing_later:
            self._flush_later()

    def _on_idle(self) -> None:
        """No stream is open, so there is nothing to batch the last responses with."""
        self.flush()
        self.slot.release()
        self._stream_limit.give_back()
        if self._is_draining:
            self.end(ErrorCode.NO_ERROR, "")

    def _on_stream_fault(self, fault: StreamFault) -> None:
        self.reset(fault.stream, fault.code)
        if fault.code is not ErrorCode.REFUSED_STREAM:
            self.floods.charge()  # a provoked reset costs as much as a rapid reset

    def reset(self, number: int, code: ErrorCode) -> None:
        """Reset a stream from the server's side."""
        self.send(frame(wire.RST_STREAM, 0, number, wire.U32.pack(code)))
        self._ids.was_reset(number, by_us=True)
        stream = self.streams.get(number)
        if stream is not None:
            self.forget(stream)
            stream.gone()

    # -- keepalive and stall timeouts -------------------------------------------------------------

    def _start_keepalive(self) -> None:
        if self._keepalive is None:
            self._keepalive = self._loop.call_later(KEEPALIVE_SECONDS, self._check_keepalive)

    def _check_keepalive(self) -> None:
        """Ping a silent client and end stalled streams. Only time without progress counts."""
        self._keepalive = None
        transport = self.transport
        if transport is None or not (self.streams or self.is_blocked):
            return  # the next request restarts the timer
        # The client's frames may be stuck behind our own backlog, which is not its fault.
        is_excused = self._progress.check(transport) or self._is_deferred
        is_busy = is_excused or self.bulk_bytes != self._checked_bulk_bytes
        is_sending = self.floods.responses != self._checked_responses
        self._checked_bulk_bytes, self._checked_responses = self.bulk_bytes, self.floods.responses
        if self._has_received or is_excused:
            self._silent_checks = 0
        else:
            self._silent_checks += 1
            if self._silent_checks >= _SILENT_CHECKS_MAX:
                logger.debug("%s: keepalive timeout, %d bytes unsent", self.slot.peer, self._progress.backlog_bytes)
                self.slot.abort_on_timeout()
                return
            if not self.is_blocked:
                self.send(frame(wire.PING, 0, 0, bytes(8)))
        self._has_received = False
        self._start_keepalive()
        for number, each in [*self.streams.items()]:
            if isinstance(stream := self._receiving(number) or each, Http2Stream):
                stream.check_stall(_STALLED_CHECKS_MAX, is_busy=is_busy, is_sending=is_sending)

    # -- shutdown ---------------------------------------------------------------------------------

    def drain(self) -> None:
        """Send GOAWAY, and close the connection once the open streams have been answered."""
        if not self._is_draining and self.transport is not None:
            self._is_draining, self._last_accepted = True, self._ids.last
            self._stream_limit.end()
            self.send(self._goaway(ErrorCode.NO_ERROR, ""))
            if not self.streams:
                self.end(ErrorCode.NO_ERROR, "")

    def _goaway(self, code: ErrorCode, text: str) -> bytes:
        reason = text.encode("utf-8", "replace")[:200]
        last = self._last_accepted if self._is_draining else self._ids.last
        return frame(wire.GOAWAY, 0, 0, wire.U32.pack(last) + wire.U32.pack(code) + reason)

    def end(self, code: ErrorCode, text: str) -> None:
        """Close the connection after flushing. An error is reported in a GOAWAY first."""
        transport = self.transport
        if transport is None:
            return
        if code:
            logger.debug("%s: HTTP/2 connection error: %s: %s", self.slot.peer, code.name, text)
            self.slot.refused("HTTP/2", f"{code.name}: {text}")
            self._out.append(self._goaway(code, text))
        self.flush()
        self.transport = None
        close_gracefully(transport, _CLOSE_SECONDS_MAX if code else _STALL_SECONDS_MAX, self.slot)
        self.connection_lost(None)
