"""One HTTP/2 connection, as a server has it: what each frame means (RFC 9113, sections 5 and 6).

Each stream's request goes to a `Receiver` that `serve` makes for it. `windows` and `streams` know
how much both sides may still send. Bytes come and go through `framing`.
"""

from __future__ import annotations

import asyncio
from struct import Struct
from typing import Final

from hpack.exceptions import HPACKError

from replog.net.http2 import settings, wire
from replog.net.http2.fast_path import FindSmall, MakeSmall, SmallRequest
from replog.net.http2.framing import FRAME_BYTES_MAX
from replog.net.http2.headers import HEADERS_BYTES_MAX, NO_TABLE, TABLE_BYTES_FIRST, BadHeaders, Head, HeaderReader
from replog.net.http2.limits import STREAMS_MAX, StreamLimit
from replog.net.http2.streams import STREAM_WINDOW, Serve, Stream
from replog.net.http2.watch import Watch
from replog.net.http2.windows import CONNECTION_WINDOW, Windows
from replog.net.http2.wire import Code, ConnectionFault, StreamFault, frame
from replog.net.slots import ConnectionSlot
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

_SETTINGS_COST: Final = 20
"""New settings may concern every stream, so they count for more."""
_RAPID_RESET_SECONDS: Final = 0.05
"""A request that is cancelled later than this has cost its client a stream, like any other."""
_BLOCK_BYTES_MAX: Final = 64 * 1024
"""Of a header block with its continuations. Already a shorter one may be too long to be read."""
_PREFACE_SECONDS_MAX: Final = 5.0
"""For the client's preface and its settings."""
_SMALL_AT_ONCE_BYTES: Final = 4 * 1024
"""Of small requests. Then the clock is looked at."""
_unpack_head: Final = Struct(">BHBBI").unpack_from
"""Of a frame. The first field is 0 unless it has 64 KiB or more."""
_OURS: Final = settings.write(
    {
        wire.HEADER_TABLE_SIZE: 0,
        wire.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
        wire.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
        wire.MAX_FRAME_SIZE: FRAME_BYTES_MAX,
        wire.MAX_HEADER_LIST_SIZE: HEADERS_BYTES_MAX,
    }
)


class Http2(Windows):
    """It holds its place while a request is worked on."""

    def __init__(self, serve: Serve, slot: ConnectionSlot, find_small: FindSmall | None = None) -> None:
        """`find_small`: for requests that may be small; None: `serve` gets everything."""
        super().__init__(slot)
        self.frame_bytes_max = wire.FRAME_BYTES_FIRST
        self._serve = serve
        self._find_small = find_small
        self._newest: tuple[bytes, MakeSmall, Head, str] | None = None
        """The newest request that began as small. Many clients send the same headers again."""
        self._reader = HeaderReader()
        self._allowance = StreamLimit(slot)
        self._block: tuple[int, int, bytearray] | None = None
        """Stream, flags and bytes of a header block that goes on in the next frame."""
        self._is_set = False
        """The client's first settings have come."""
        self._watch = Watch(self)
        self._deadline: asyncio.TimerHandle | None = None
        """For the client's first settings."""
        self._is_draining = False
        self._last_accepted = 0
        """The stream that the first GOAWAY named. No later one may name a higher one."""
        self._has_shrunk_table = False
        """The table of the response headers, which is never used."""

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._deadline = asyncio.get_running_loop().call_later(_PREFACE_SECONDS_MAX, self._preface_is_late)
        self.slot.drain = self.drain
        widened = wire.U32.pack(CONNECTION_WINDOW - wire.WINDOW_FIRST)
        self.send(frame(wire.SETTINGS, 0, 0, _OURS) + frame(wire.WINDOW_UPDATE, 0, 0, widened))

    def _preface_is_late(self) -> None:
        if self.is_postponed:  # the delay is ours
            self._deadline = asyncio.get_running_loop().call_later(_PREFACE_SECONDS_MAX, self._preface_is_late)
        else:
            self.slot.abort_on_timeout()

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        if self._deadline is not None:
            self._deadline.cancel()
        self.slot.drained()
        self._watch.end()
        self._turns.clear()
        self._allowance.give_back()
        streams, self.streams = self.streams, {}
        for stream in streams.values():
            stream.unconsumed()
            stream.gone(Code.CANCEL)

    # -- frames -----------------------------------------------------------------------------------

    def take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        block = self._block
        if block is not None and (kind != wire.CONTINUATION or stream != block[0]):
            raise ConnectionFault(Code.PROTOCOL_ERROR, "a header block goes on without a break")
        if not self._is_set and (kind != wire.SETTINGS or flags & wire.ACK):
            raise ConnectionFault(Code.PROTOCOL_ERROR, "the first frame has the settings")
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
                raise ConnectionFault(Code.PROTOCOL_ERROR, "clients promise nothing")
            case wire.PING:
                self._on_ping(flags, stream, payload)
            case wire.GOAWAY:
                if stream:
                    raise ConnectionFault(Code.PROTOCOL_ERROR, "GOAWAY belongs to stream 0")
                self.drain()
            case wire.WINDOW_UPDATE:
                self.on_window_update(stream, payload)
            case wire.CONTINUATION:
                self._on_continuation(flags, stream, payload)
            case _:
                self.floods.charge()  # a frame of an extension is ignored

    def _on_headers(self, flags: int, stream: int, payload: bytes) -> None:
        if not stream:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "headers on stream 0")
        if flags & (wire.PADDED | wire.HAS_PRIORITY):
            payload = wire.without_padding(flags, payload)
            if flags & wire.HAS_PRIORITY:
                payload = wire.without_priority(stream, payload)
        if flags & wire.END_HEADERS:
            self._on_block(flags, stream, payload)
        else:
            self._block = (stream, flags, bytearray(payload))

    def _on_continuation(self, flags: int, stream: int, payload: bytes) -> None:
        if self._block is None:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "a continuation of nothing")
        _, first_flags, block = self._block
        block += payload
        self.floods.charge()
        if len(block) > _BLOCK_BYTES_MAX:
            raise ConnectionFault(Code.ENHANCE_YOUR_CALM, f"a header block of more than {_BLOCK_BYTES_MAX} bytes")
        if flags & wire.END_HEADERS:
            self._block = None
            self._on_block(first_flags, stream, bytes(block))

    def _on_block(self, flags: int, number: int, block: bytes) -> None:
        """A whole header block: of a new request, or behind the body of one that is open."""
        if len(block) > _BLOCK_BYTES_MAX:
            raise ConnectionFault(Code.ENHANCE_YOUR_CALM, f"a header block of more than {_BLOCK_BYTES_MAX} bytes")
        try:
            if number >= self._numbers.next and number & 1:
                self._begin(flags, number, block)
                return
            stream = self.streams.get(number)
            if isinstance(stream, SmallRequest) and not stream.is_received:
                stream = self.as_stream(stream)
            if isinstance(stream, Stream) and not stream.is_received:
                self._reader.trailers(block)
                if not flags & wire.END_STREAM:
                    raise StreamFault(number, Code.PROTOCOL_ERROR, "trailers end a stream")
                stream.receive_end()
                return
            self._reader.skip(block)
        except BadHeaders as error:
            if error.code is Code.ENHANCE_YOUR_CALM:
                self.slot.refused("HTTP/2", str(error))
            raise StreamFault(number, error.code, str(error)) from None
        except HPACKError as error:
            raise ConnectionFault(Code.COMPRESSION_ERROR, f"{type(error).__name__}: {error}") from None
        self._judge_late(number, "headers")

    def _begin(self, flags: int, number: int, block: bytes) -> None:
        """A new request."""
        self._numbers.open(number)
        head, timeout = self._reader.request(block)
        if len(self.streams) >= self._allowance.streams:
            self._allowance.grow(number)
        stream = Stream(self, number, head, timeout)
        if not self.streams:
            self.slot.hold()
            self._watch.begin()
        self.streams[number] = stream
        stream.receiver = self._serve(stream)
        if flags & wire.END_STREAM:
            stream.receive_end()

    def take_small(self, data: bytes, at: int) -> int:
        if self._block is not None:
            return at
        streams, numbers, size, taken = self.streams, self._numbers, len(data), 0
        stop = min(size - wire.HEAD_BYTES, at + _SMALL_AT_ONCE_BYTES)
        while at <= stop:
            high, length, kind, flags, number = _unpack_head(data, at)
            begin = at + wire.HEAD_BYTES
            end = begin + length
            if high or end > size:
                break
            if kind == wire.DATA and flags == wire.END_STREAM:
                request = streams.get(number)
                if not isinstance(request, SmallRequest) or length > self._room or not request.take(data, begin, end):
                    break
                self._room -= length
                taken += length
            elif kind == wire.HEADERS and flags == wire.END_HEADERS and number == numbers.next:
                newest = self._newest
                if newest is None or newest[0] != data[begin:end]:
                    newest = self._look_up(data[begin:end])
                if newest is None or (len(streams) >= self._allowance.streams and not self._allowance.can_grow()):
                    break
                if not streams:
                    self.slot.hold()
                    self._watch.begin()
                _, (make, method), head, timeout = newest
                numbers.next = number + 2
                streams[number] = make(method, self, number, head, timeout, self.stream_window, self.read_at)
            else:
                break
            at = end
        self.consumed(taken)
        return at

    def _look_up(self, block: bytes) -> tuple[bytes, MakeSmall, Head, str] | None:
        """What `_newest` becomes if a request with this header block may be small."""
        known = self._reader.known(block)
        if known is None or self._find_small is None:
            return None
        make = self._find_small(known[0])
        if make is None:
            return None
        self._newest = block, make, *known
        return self._newest

    def as_stream(self, request: SmallRequest) -> Stream:
        """`request` is not small: a stream takes its place, and its receiver is asked for."""
        stream = Stream(self, request.number, request.head, request.timeout)
        stream.window, stream.opened_at = request.window, request.opened_at
        self.streams[stream.number] = stream
        stream.receiver = self._serve(stream)
        return stream

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        if not number:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "data on stream 0")
        size = len(payload)
        if flags & wire.PADDED:
            payload = wire.without_padding(flags, payload)
        self._room -= size
        if self._room < 0:
            raise ConnectionFault(Code.FLOW_CONTROL_ERROR, "more data than the connection's window")
        stream = self.streams.get(number)
        if isinstance(stream, SmallRequest) and not stream.is_received:
            stream = self.as_stream(stream)
        if not isinstance(stream, Stream) or stream.is_received:
            self.consumed(size)
            self._judge_late(number, "data")
            return
        if flags & wire.END_STREAM:
            stream.is_received = True  # who takes the data may want to know that it is the last
            stream.receive(payload, size)
            stream.receive_end()
        else:
            if not payload:
                self.floods.charge()
            stream.receive(payload, size)

    def _judge_late(self, number: int, what: str) -> None:
        """`what` came on a stream that takes nothing more. Returns where that is no fault."""
        if number in self.streams:
            raise StreamFault(number, Code.STREAM_CLOSED, f"{what} behind the end of the request")
        self._numbers.judge(number, what)
        self.floods.charge()

    def _on_priority(self, stream: int, payload: bytes) -> None:
        """Priorities are advice, and not taken."""
        if not stream:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "a priority for stream 0")
        self.floods.charge()
        if len(payload) != 5:
            code, text = Code.FRAME_SIZE_ERROR, "a priority has 5 bytes"
        elif wire.U32.unpack_from(payload)[0] & wire.STREAM_MASK == stream:
            code, text = Code.PROTOCOL_ERROR, "a stream that depends on itself"
        else:
            return
        if self._numbers.is_idle(stream):
            raise ConnectionFault(code, text)  # a stream that is idle cannot be reset
        raise StreamFault(stream, code, text)

    def _on_reset(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise ConnectionFault(Code.FRAME_SIZE_ERROR, "a reset has 4 bytes")
        if self._numbers.is_idle(number):
            raise ConnectionFault(Code.PROTOCOL_ERROR, f"a reset of stream {number}, which is idle")
        stream = self.streams.get(number)
        if stream is None or self.read_at - stream.opened_at < _RAPID_RESET_SECONDS:
            self.floods.charge()
        if stream is not None:
            self._numbers.was_reset(number, by_us=False)
            self.forget(stream)
            stream.gone(wire.U32.unpack(payload)[0])

    def _on_settings(self, flags: int, stream: int, payload: bytes) -> None:
        if stream:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "settings belong to stream 0")
        if self._is_set:
            self.floods.charge(_SETTINGS_COST)
        if flags & wire.ACK:
            if payload:
                raise ConnectionFault(Code.FRAME_SIZE_ERROR, "an acknowledgement has no settings")
            self._reader.settings_acknowledged()
            return
        wanted = settings.read(payload)
        if not self._is_set:
            self._is_set = True
            assert self._deadline is not None
            self._deadline.cancel()
        before = self.stream_window
        self.stream_window = wanted.get(wire.INITIAL_WINDOW_SIZE, before)
        self.frame_bytes_max = min(wanted.get(wire.MAX_FRAME_SIZE, self.frame_bytes_max), FRAME_BYTES_MAX)
        self.send(frame(wire.SETTINGS, wire.ACK, 0))
        if wanted.get(wire.HEADER_TABLE_SIZE, TABLE_BYTES_FIRST) < TABLE_BYTES_FIRST and not self._has_shrunk_table:
            self._has_shrunk_table = True
            self.begin_next_block_with(NO_TABLE)  # RFC 7541, section 4.2; nghttp2 insists on it
        if self.stream_window != before:
            self.widen_streams(self.stream_window - before)

    def _on_ping(self, flags: int, stream: int, payload: bytes) -> None:
        if stream:
            raise ConnectionFault(Code.PROTOCOL_ERROR, "a ping belongs to stream 0")
        if len(payload) != 8:
            raise ConnectionFault(Code.FRAME_SIZE_ERROR, "a ping has 8 bytes")
        self.floods.charge_ping()
        if not flags & wire.ACK:
            self.send(frame(wire.PING, wire.ACK, 0, payload))

    # -- for streams ------------------------------------------------------------------------------

    def forget(self, stream: Stream | SmallRequest) -> None:
        """`stream` is over in both directions, or was reset."""
        if self.streams.pop(stream.number, None) is None:
            return
        self._turns.remove(stream)
        unconsumed = stream.unconsumed()
        if unconsumed:
            self.consumed(unconsumed)
        if not self.streams:
            self._rest()

    def end_small(self, number: int, frames: bytes) -> None:
        """`frames` are the answer to a `SmallRequest`, of which nothing else is kept."""
        del self.streams[number]
        self.floods.responses += 1
        self._out.append(frames)
        if not self.streams:
            self._rest()
        elif not self._is_flushing_later:
            self._flush_later()

    def _rest(self) -> None:
        """No request is open. So nothing more comes that the last answers could leave with."""
        self.flush()
        self.slot.release()
        self._allowance.give_back()
        if self._is_draining:
            self.end(Code.NO_ERROR, "")

    def blame(self, fault: StreamFault) -> None:
        self.reset(fault.stream, fault.code)
        if fault.code is not Code.REFUSED_STREAM:
            self.floods.charge()  # who has us reset its requests may as well do it itself

    def reset(self, number: int, code: Code) -> None:
        """End a stream from our side."""
        self.send(frame(wire.RST_STREAM, 0, number, wire.U32.pack(code)))
        self._numbers.was_reset(number, by_us=True)
        stream = self.streams.get(number)
        if stream is not None:
            self.forget(stream)
            stream.gone(code)

    # -- the end ----------------------------------------------------------------------------------

    def drain(self) -> None:
        """Take no new requests; the connection ends when the open ones are answered."""
        if not self._is_draining and self.transport is not None:
            self._is_draining, self._last_accepted = True, self._numbers.last
            self._allowance.end()
            self.send(self.goodbye(Code.NO_ERROR, ""))
            if not self.streams:
                self.end(Code.NO_ERROR, "")

    def goodbye(self, code: Code, text: str) -> bytes:
        told = text.encode("utf-8", "replace")[:200]
        last = self._last_accepted if self._is_draining else self._numbers.last
        return frame(wire.GOAWAY, 0, 0, wire.U32.pack(last) + wire.U32.pack(code) + told)
