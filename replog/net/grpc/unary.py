"""Unary gRPC calls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import ClassVar, Final, Protocol

from replog.net import streams
from replog.net.grpc.messages import PREFIX, PREFIX_BYTES, Messages
from replog.net.grpc.status import DONE, HEAD, status_block
from replog.net.http2.fast_path import ResponseTemplate, SmallRequest
from replog.net.http2.headers import RequestHead
from replog.net.http2.streams import Http2Stream, Receiver
from replog.net.streams import Refused
from replog.security.callers import Principal
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

_SMALL_BYTES_MAX: Final = 16 * 1024
_unpack_prefix: Final = PREFIX.unpack_from

Answer = Callable[["UnaryCall", bytes], None]
"""The handler of a unary method. It raises `Refused`, or ends the `UnaryCall` now or later."""


class UnaryCall(Protocol):
    """A unary call, as its handler sees it."""

    on_cancelled: Callable[[], object] | None
    """Called if the client cancels the call."""

    @property
    def stream(self) -> Http2Stream | SmallRequest:
        """What is known of the request."""

    @property
    def head(self) -> RequestHead:
        """That of `stream`."""

    @property
    def is_over(self) -> bool:
        """The call was answered or cancelled."""

    def reply(self, message: bytes) -> None:
        """Answer the call."""

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        """As `reply` with the concatenation of `parts`, without copying a large message."""

    def fail(self, status: int, text: str) -> None:
        """End the call without a reply."""


Refusal = Callable[[Principal, str, str], str]
"""Takes the caller, its address and the path. Returns why it is refused; empty if it is not."""


class SmallCall(SmallRequest):
    """A unary call on the fast path. `method` is its handler and its authorization check."""

    envelope: ClassVar[ResponseTemplate] = ResponseTemplate(HEAD, partial(PREFIX.pack, 0), DONE)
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
            _fail_with(self, error)
        return True

    @property
    def stream(self) -> SmallRequest:
        return self

    @property
    def is_over(self) -> bool:
        return self.is_sent

    def fail(self, status: int, text: str) -> None:
        self.refuse(status_block(status, text, with_head=True))

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        if not self.is_sent:
            self.is_sent = True
            _send_parts(self.to_stream(), parts)


def _send_parts(stream: Http2Stream, parts: Sequence[bytes]) -> None:
    stream.begin(HEAD)
    for part in (PREFIX.pack(0, sum(map(len, parts))), *parts):
        stream.write(part)
    stream.finish(DONE)


def status_for(caller: Principal) -> int:
    """The status for a call that `caller` is not allowed to make."""
    return streams.UNAUTHENTICATED if caller.identity is None else streams.PERMISSION_DENIED


def _fail_with(call: UnaryCall, error: BaseException) -> None:
    """End `call` with what its handler has raised."""
    if isinstance(error, Refused):
        call.fail(error.status, error.text)
    else:
        logger.error("internal error: %s", call.head.path[:100], exc_info=error)
        call.fail(streams.INTERNAL, "internal error; see the node's log")


class PartialCall(Receiver):
    """A unary call off the fast path, such as one with a fragmented or compressed request."""

    __slots__ = ("_answer", "_message_bytes_max", "_messages", "_request", "is_over", "on_cancelled", "stream")

    def __init__(self, stream: Http2Stream, answer: Answer, message_bytes_max: int) -> None:
        self.stream = stream
        self.is_over = False
        self.on_cancelled: Callable[[], object] | None = None
        self._answer = answer
        self._message_bytes_max = message_bytes_max
        self._request: bytes | None = None
        self._messages: Messages | None = None
        """Created only if the request does not arrive in one frame."""

    @property
    def head(self) -> RequestHead:
        return self.stream.head

    def reply(self, message: bytes) -> None:
        if not self.is_over:
            self._finish()
            self.stream.answer(HEAD, PREFIX.pack(0, len(message)) + message, DONE)

    def reply_in_parts(self, parts: Sequence[bytes]) -> None:
        if not self.is_over:
            self._finish()
            _send_parts(self.stream, parts)

    def fail(self, status: int, text: str) -> None:
        if not self.is_over:
            self._finish()
            self.stream.refuse(status_block(status, text, with_head=True))

    def _finish(self) -> None:
        self.is_over = True
        if self._messages is not None:
            self._messages.clear()

    # -- Receiver ---------------------------------------------------------------------------------

    def data(self, data: bytes) -> None:
        stream = self.stream
        stream.consumed(len(data))
        if self.is_over:
            return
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
            self.fail(refused.status, refused.text)
            return
        if len(messages) > 1:
            self.fail(streams.UNIMPLEMENTED, "more than one request in a unary call")

    def end(self) -> None:
        if self.is_over:
            return
        try:
            self._answer(self, self._take_request())
        except Exception as error:  # noqa: BLE001 - it is logged
            _fail_with(self, error)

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
        self.fail(streams.DEADLINE_EXCEEDED, "request timeout: the request is incomplete")

    def gone(self) -> None:
        if not self.is_over:
            self._finish()
            if self.on_cancelled is not None:
                self.on_cancelled()
