"""Unary gRPC calls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final

from replog.errors import Busy
from replog.net import streams
from replog.net.bursts import UNCHECKED_BYTES
from replog.net.grpc.messages import PREFIX, PREFIX_BYTES, Messages
from replog.net.grpc.status import DONE, HEAD, status_block
from replog.net.http2 import wire
from replog.net.http2.streams import NO_RECEIVER, Http2Stream, Receiver, SmallRequest
from replog.net.streams import Refused
from replog.security.callers import Principal
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

_SMALL_BYTES_MAX: Final = 16 * 1024
_unpack_prefix: Final = PREFIX.unpack_from

Answer = Callable[["UnaryCall", bytes], None]
"""The handler of a unary method. It raises `Refused`, or ends the `UnaryCall` now or later."""
Refusal = Callable[[Principal, str, str], str]
"""Takes the caller, its address and the path. Returns why it is refused; empty if it is not."""


class UnaryCall(SmallRequest):
    """A unary call, as its handler sees it. `method` is that handler and its access check."""

    method: tuple[Answer, Refusal]

    def take(self, data: bytes, begin: int, end: int) -> bool:
        message = data[begin + PREFIX_BYTES : end]
        size, declared_size = end - begin, self.head.length
        if self.is_received or not PREFIX_BYTES <= size <= _SMALL_BYTES_MAX:
            return False
        is_compressed, length = _unpack_prefix(data, begin)
        if is_compressed or length != len(message) or (declared_size is not None and declared_size != size):
            return False
        self.is_received = True
        answer, refusal = self.method
        caller = self.connection.slot.caller
        if not caller.is_trusted:
            reason = refusal(caller, self.peer, self.head.path)
            if reason:
                self.fail(status_for(caller), reason)
                return True
        try:
            answer(self, message)
        except Exception as error:  # noqa: BLE001 - it is logged
            self.fail_with(error)
        return True

    def reply(self, message: bytes) -> None:
        if self.is_over:
            return
        connection, number = self.connection, self.number
        size, prefix, before_data = _response_parts(len(message))
        if size > UNCHECKED_BYTES and self._fails_for_memory(size):
            return
        if (
            size > self.window
            or size > connection.send_window
            or size > connection.frame_bytes_max
            or connection.is_blocked
        ):
            self._send([prefix + message])
            return
        self.is_over = True
        connection.send_window -= size
        parts = _BEFORE_HEAD, before_data, prefix + message + _BEFORE_TRAILERS, DONE
        connection.end_small(number, number.to_bytes(4).join(parts))

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        """As `reply` with the concatenation of `parts`, without copying a large message."""
        size = sum(map(len, parts))
        if not (self.is_over or (size > UNCHECKED_BYTES and self._fails_for_memory(size))):
            self._send([PREFIX.pack(0, size), *parts])

    def _fails_for_memory(self, size: int) -> bool:
        """What goes straight to the write buffer is in no quota."""
        try:
            self.connection.slot.check_memory(size)
        except Busy as busy:
            self.fail(streams.UNAVAILABLE, f"the response was dropped: {busy}")  # the call may have had an effect
        return self.is_over

    def _send(self, parts: Sequence[bytes]) -> None:
        self.is_over, stream = True, self.to_stream()
        stream.begin(HEAD)
        for part in parts:
            stream.write(part)
        stream.finish(DONE)

    def fail(self, status: int, text: str) -> None:
        """End the call without a reply."""
        if not self.is_over:
            self.is_over = True
            self.to_stream().refuse(status_block(status, text, with_head=True))

    def fail_with(self, error: Exception) -> None:
        """End the call with what its handler has raised."""
        if isinstance(error, Refused):
            self.fail(error.status, error.text)
        else:
            logger.error("internal error: %s", self.head.path[:100], exc_info=error)
            self.fail(streams.INTERNAL, "internal error; see the node's log")


def _frame_begins(size: int, kind: int, flags: int) -> bytes:
    """A frame header up to its stream id, so that responses can be encoded in advance."""
    return (size & 0xFFFFFF).to_bytes(3) + bytes((kind, flags))  # a larger response needs a `Http2Stream`


_BEFORE_HEAD: Final = _frame_begins(len(HEAD), wire.HEADERS, wire.END_HEADERS)
_BEFORE_TRAILERS: Final = _frame_begins(len(DONE), wire.HEADERS, wire.END_HEADERS | wire.END_STREAM)


@lru_cache(maxsize=4096)
def _response_parts(message_bytes: int) -> tuple[int, bytes, bytes]:
    """The size of the data, its prefix, and the bytes between the first two stream ids."""
    size = PREFIX_BYTES + message_bytes
    return size, PREFIX.pack(0, message_bytes), HEAD + _frame_begins(size, wire.DATA, 0)


def status_for(caller: Principal) -> int:
    """The status for a call that `caller` is not allowed to make."""
    return streams.UNAUTHENTICATED if caller.identity is None else streams.PERMISSION_DENIED


class UnaryRequest(Receiver):
    """Receives a request that the fast path cannot take, such as a fragmented or compressed one.

    Once it is complete, a `UnaryCall` replaces the stream.
    """

    def __init__(self, stream: Http2Stream, method: tuple[Answer, Refusal], message_bytes_max: int) -> None:
        self._stream = stream
        self._method = method
        self._message_bytes_max = message_bytes_max
        self._request: bytes | None = None
        self._messages: Messages | None = None
        """Created only if the request does not arrive in one frame."""

    def data(self, data: bytes) -> None:
        stream = self._stream
        stream.consumed(len(data))
        messages = self._messages
        if messages is None:
            length = len(data) - PREFIX_BYTES
            if (
                stream.is_received
                and 0 <= length <= self._message_bytes_max
                and data[:PREFIX_BYTES] == PREFIX.pack(0, length)
            ):
                self._request = data[PREFIX_BYTES:]
                return
            encoding = stream.head.fields.get("grpc-encoding", "")
            messages = self._messages = Messages(stream.slot, encoding, self._message_bytes_max)
        try:
            messages.feed(data)
        except Refused as refused:
            self._fail(refused.status, refused.text)
            return
        if len(messages) > 1:
            self._fail(streams.UNIMPLEMENTED, "more than one request in a unary call")

    def end(self) -> None:
        stream, (answer, _) = self._stream, self._method
        stream.receiver = NO_RECEIVER  # break the cycle
        call = stream.connection.streams[stream.number] = UnaryCall(
            self._method, stream.connection, stream.number, stream.head, stream.timeout, stream.window, stream.opened_at
        )
        call.is_received = True
        try:
            answer(call, self._take_request())
        except Exception as error:  # noqa: BLE001 - it is logged
            self.gone()
            call.fail_with(error)

    def _take_request(self) -> bytes:
        request, self._request, messages = self._request, None, self._messages
        if messages is not None and messages.is_partial:
            raise Refused(streams.INTERNAL, "the request is incomplete")
        if messages:
            return messages.take()
        if request is None:
            raise Refused(streams.UNIMPLEMENTED, "no request in a unary call")
        return request

    def late(self) -> None:
        self._fail(streams.DEADLINE_EXCEEDED, "request timeout: the request is incomplete")

    def gone(self) -> None:
        if self._messages is not None:
            self._messages.clear()

    def _fail(self, status: int, text: str) -> None:
        self.gone()
        self._stream.refuse(status_block(status, text, with_head=True))
