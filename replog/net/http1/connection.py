"""The HTTP/1.1 server, for probes, metrics, the status page and protocol upgrades.

`h11` parses and validates; this module adds limits, timeouts and sequencing. A connection handles
one request at a time, and is not read from meanwhile.

`Upgrade: NAME` switches the connection to a known protocol. Unknown names are ignored, as HTTP
requires.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping
from contextlib import aclosing
from functools import lru_cache
from http import HTTPStatus
from typing import Final, cast

import h11

from replog.errors import Busy
from replog.net.http1.messages import (
    Handle,
    HttpRequest,
    Response,
    Upgrade,
    path_and_query,
    percent_encoded,
    until_time_for,
)
from replog.net.slots import ConnectionSlot
from replog.net.transports import SendProgress, close_gracefully, switch_protocol, wake
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

HEAD_BYTES_MAX: Final = 16 * 1024
BODY_BYTES_MAX: Final = 4 * 1024 * 1024
REQUEST_SECONDS_MAX: Final = 5.0
"""Timeout for a request's headers, from its first byte or the start of the connection; then between
two parts of its body.
"""
IDLE_SECONDS_MAX: Final = 75.0
"""Keep-alive timeout between two requests."""
ANSWER_SECONDS_MAX: Final = 30.0
"""Timeout for producing a response, and for the client to read its next part."""
_CLOSE_SECONDS_MAX: Final = 1.0
"""Time for a final response to reach the client."""
_REQUEST_LINE: Final = re.compile(rb"[A-Z]+ ")
_FED_BYTES_MAX: Final = 4 * 1024
"""Input is fed to `h11` in steps, since it would parse headers of any size in one go."""
_TOO_LARGE: Final = f"request body too large: at most {BODY_BYTES_MAX} bytes"
_INTERNAL_ERROR: Final = "internal error: %s %s"
_FAILED: Final = Response(500, b"internal error; see the node's log\n")


def _new_parser() -> h11.Connection:
    return h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)


@lru_cache(maxsize=1024)
def _checked_head(status: int, fields: tuple[tuple[str, str], ...]) -> h11.Response:
    """h11 validates every header, which takes a twentieth of a request's time. Most heads recur."""
    return h11.Response(status_code=status, headers=list(fields), reason=HTTPStatus(status).phrase.encode())


class Http1(asyncio.Protocol):
    """An HTTP/1.1 server connection. It holds its slot from a complete request until idle."""

    def __init__(self, handle: Handle, upgrades: Mapping[str, Upgrade], slot: ConnectionSlot) -> None:
        self._handle = handle
        self._upgrades = upgrades
        self._slot = slot
        self._connection = _new_parser()
        self._transport: asyncio.Transport | None = None
        """None before the connection is made and after it has ended."""
        self._received = bytearray()
        """Input that has not been fed to `h11`."""
        self._backlog_bytes = 0
        """The size of `_received` when it was last counted."""
        self._is_queued = False
        """Queued for the decode budget."""
        self._head: h11.Request | None = None
        self._body = bytearray()
        """Charged to the slot."""
        self._deadline: asyncio.TimerHandle | None = None
        self._progress = SendProgress()
        self._answering: asyncio.Task[None] | None = None
        self._is_idle = True
        """No byte of the next request has arrived."""
        self._is_blocked = False
        """The client does not read."""
        self._unblocked: asyncio.Future[None] | None = None
        """Resolved when the client reads again. Exists only while a streamed response waits."""
        self._has_ended = False
        """The client has half-closed the connection."""
        self._is_draining = False
        self._is_streaming = False

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's transports are not subclasses
        self._slot.drain, self._slot.serves_http = self._drain, True
        self._slot.drop_input_with(self._received.clear)
        self._end_within(REQUEST_SECONDS_MAX)

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self._transport = None
        self._slot.drained()
        self._end_within(None)
        self._forget_body()
        if self._answering is not None:
            self._answering.cancel()
            self._answering = None  # break the cycle with its traceback, which holds the response

    def data_received(self, data: bytes) -> None:
        if self._transport is None:
            return
        if self._is_idle or (self._head is not None and self._answering is None):  # a first byte, or more of a body
            self._is_idle = False
            self._end_within(REQUEST_SECONDS_MAX)
        self._received += data
        if self._is_streaming and len(self._received) > HEAD_BYTES_MAX:
            # Keep reading, or a quiet stream would never notice that its client is gone.
            self._received.clear()
            self._is_draining = True
        self._process_input()
        self._count_backlog()

    def eof_received(self) -> bool:
        self._has_ended = True
        if self._is_streaming and self._transport is not None:
            # The client is most likely gone. A quiet stream would only notice at its next write.
            self._transport.abort()
            return False
        self._process_input()
        return self._transport is not None  # a client that half-closed may still want the response

    def pause_writing(self) -> None:
        self._is_blocked = True
        self._update_reading()

    def resume_writing(self) -> None:
        self._is_blocked = False
        wake(self._unblocked)
        self._update_reading()
        self._process_input()

    # -- a request --------------------------------------------------------------------------------

    def _process_input(self) -> None:
        """Parse buffered input, and respond once a request is complete.

        A client that does not read its responses gets no further ones.
        """
        clock, decode_budget = asyncio.get_running_loop().time, self._slot.decode_budget
        while self._transport is not None and self._answering is None and not (self._is_blocked or self._is_queued):
            if self._is_idle and not self._has_ended:
                return
            if not decode_budget.is_left:
                self._is_queued = True
                self._update_reading()
                self._slot.enqueue(len(self._received) + len(self._connection.trailing_data[0]), self._resume)
                return
            began = clock()
            try:
                if not self._take_event():
                    return
            except h11.RemoteProtocolError as error:
                self._refuse(error.error_status_hint, str(error))
            finally:
                decode_budget.spend(clock() - began)

    def _resume(self) -> None:
        self._is_queued = False
        self._update_reading()
        self._process_input()
        self._count_backlog()

    def _count_backlog(self) -> None:
        change = len(self._received) - self._backlog_bytes
        if change and self._transport is not None:
            self._backlog_bytes += change
            self._slot.add_backlog(change)

    def _take_event(self) -> bool:
        """Handle one `h11` event. Returns False if more input is needed."""
        event = self._connection.next_event()
        if event is h11.NEED_DATA:
            if not self._received and not self._has_ended:
                if self._connection.they_are_waiting_for_100_continue:
                    self._send(h11.InformationalResponse(status_code=100, headers=[]))
                return False
            if self._connection.their_state is h11.IDLE and not self._escape_request_line():
                return False
            self._connection.receive_data(bytes(self._received[:_FED_BYTES_MAX]))  # empty means EOF
            del self._received[:_FED_BYTES_MAX]
        elif isinstance(event, h11.Request):
            self._take_head(event)
        elif isinstance(event, h11.Data):
            self._take_body(event.data)
        elif isinstance(event, h11.EndOfMessage):
            self._begin_answer()
        else:  # ConnectionClosed
            self._close()
        return True

    def _escape_request_line(self) -> bool:
        """h11 accepts only ASCII there. Returns False if the rest of the line must arrive first."""
        end = self._received.find(b"\n", 0, HEAD_BYTES_MAX)
        if (line := self._received[: end if end >= 0 else HEAD_BYTES_MAX]).isascii():
            return True
        earlier = self._connection.trailing_data[0]
        if b"\n" in earlier or not _REQUEST_LINE.match(earlier + line):
            return True
        if end < 0:
            return self._has_ended or len(line) == HEAD_BYTES_MAX
        self._received[:end] = percent_encoded(bytes(line)).encode()
        return True

    def _take_head(self, head: h11.Request) -> None:
        self._head = head
        if sum(len(name) + len(value) for name, value in head.headers) > HEAD_BYTES_MAX:
            self._refuse(431, f"request headers too large: at most {HEAD_BYTES_MAX} bytes")
        elif any(name == b"content-length" and int(value) > BODY_BYTES_MAX for name, value in head.headers):
            self._refuse(413, _TOO_LARGE)  # before it is sent, if the client asks first
        elif head.method == b"CONNECT":
            self._refuse(501, "this server is not a proxy")  # a success would begin a tunnel

    def _take_body(self, data: bytes) -> None:
        if len(self._body) + len(data) > BODY_BYTES_MAX:
            self._refuse(413, _TOO_LARGE)
            return
        try:
            self._slot.grow(len(data))
        except Busy as busy:
            self._refuse(503, str(busy))
            return
        self._body += data

    def _forget_body(self) -> None:
        self._slot.grow(-len(self._body))
        self._body = bytearray()

    def _begin_answer(self) -> None:
        assert self._head is not None
        self._slot.hold()
        path, query = path_and_query(self._head.target)
        request = HttpRequest(
            method=self._head.method.decode("ascii"),
            path=path,
            query=query,
            headers={name.decode("ascii"): value.decode("latin-1") for name, value in self._head.headers},
            body=bytes(self._body),
            peer=self._slot.peer,
            slot=self._slot,
            caller=self._slot.caller,
        )
        wanted = request.headers.get("upgrade", "")
        upgrade = self._upgrades.get(wanted)
        if upgrade is not None and "upgrade" in request.headers.get("connection", "").lower():
            self._forget_body()
            self._upgrade(wanted, upgrade, request)
            return
        self._end_within(ANSWER_SECONDS_MAX)
        self._answering = asyncio.get_running_loop().create_task(self._make_answer(request))
        self._update_reading()

    def _upgrade(self, name: str, upgrade: Upgrade, request: HttpRequest) -> None:
        try:
            answer = upgrade(request)
        except Exception:
            logger.exception(_INTERNAL_ERROR, request.method, request.path[:100])
            answer = _FAILED
        if isinstance(answer, asyncio.Protocol):
            self._switch(name, answer)
        else:
            self._answer(answer)

    async def _make_answer(self, request: HttpRequest) -> None:
        await until_time_for(request.path, self._slot)
        self._forget_body()
        try:
            response = await self._handle(request)
        except Exception:
            logger.exception(_INTERNAL_ERROR, request.method, request.path[:100])
            response = _FAILED
        is_stream = response.parts is not None and request.method != "HEAD"
        if is_stream:
            await self._stream(response)
        self._answering = None
        if self._transport is not None:
            self._update_reading()
            if is_stream:
                self._end_answer(b"")
            else:
                self._answer(response)
            self._process_input()
            self._count_backlog()
            self._slot.check_backlogs(len(response.body))

    async def _stream(self, response: Response) -> None:
        """Send the headers and all parts of a streamed response, but not its end."""
        connection, transport, parts = self._connection, self._transport, response.parts
        assert transport is not None
        assert parts is not None
        self._end_within(None)
        self._is_streaming = True
        transport.resume_reading()  # so that the end of the connection is noticed
        transport.write(self._head_of(response))
        try:
            async with aclosing(parts):
                async for part in parts:
                    transport.write(connection.send(h11.Data(data=part)))
                    self._slot.check_backlogs(len(part))
                    if self._is_blocked:
                        await self._until_unblocked()
        except Exception:
            logger.exception("internal error while streaming to %s", self._slot.peer)
            transport.abort()  # so that the client sees that the response is truncated
            self._transport = None
        self._is_streaming = False

    async def _until_unblocked(self) -> None:
        self._end_within(ANSWER_SECONDS_MAX)
        self._unblocked = asyncio.get_running_loop().create_future()
        await self._unblocked
        self._unblocked = None
        self._end_within(None)

    def _update_reading(self) -> None:
        """Pause reading while a request is queued or being handled, or its response is unread.

        Reading continues during a streamed response, which may last forever.
        """
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if (self._answering is not None and not self._is_streaming) or self._is_blocked or self._is_queued:
            transport.pause_reading()
        else:
            transport.resume_reading()

    def _answer(self, response: Response) -> None:
        connection = self._connection
        if connection.our_state not in {h11.IDLE, h11.SEND_RESPONSE}:
            self._close()
            return
        data = self._head_of(response)
        if self._head is None or self._head.method != b"HEAD":
            data += connection.send(h11.Data(data=response.body))
        self._end_answer(data)

    def _end_answer(self, data: bytes) -> None:
        """Send `data` and the end of the response, then prepare for the next request."""
        connection, transport = self._connection, self._transport
        assert transport is not None
        self._head = None
        transport.write(data + connection.send(h11.EndOfMessage()))
        if self._is_draining or connection.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
            self._close()
            return
        connection.start_next_cycle()
        pipelined = connection.trailing_data[0]
        if not pipelined.isascii():  # it has not passed `_escape_request_line`, so it is fed again
            self._received[:0], self._connection = pipelined, _new_parser()
        self._is_idle = not (self._received or pipelined)
        if self._is_blocked:
            self._end_within(ANSWER_SECONDS_MAX)
        elif self._is_idle:
            self._slot.release()
            self._end_within(IDLE_SECONDS_MAX)
        else:
            self._end_within(REQUEST_SECONDS_MAX)

    def _head_of(self, response: Response) -> bytes:
        fields = [*response.fields, ("connection", "close")] if self._is_draining else response.fields
        return self._connection.send(_checked_head(response.status, tuple(fields)))

    def _refuse(self, status: int, reason: str) -> None:
        """Reject an invalid request, and close."""
        if self._transport is not None:
            self._slot.refused("HTTP/1.1", reason)
            self._answer(Response(status, reason.encode("ascii", "replace") + b"\n"))
            self._close()

    def _drain(self) -> None:
        """Finish the request in flight, then close."""
        self._is_draining = True
        if self._transport is None or not self._is_idle:
            return
        if self._transport.get_write_buffer_size():
            self._close()
        else:
            self._transport.abort()

    def _close(self) -> None:
        """Close the connection after flushing."""
        transport = self._transport
        if transport is None:
            return
        self._transport = None
        self._end_within(None)
        self._forget_body()
        self._slot.drained()
        is_sending = transport.get_write_buffer_size() > 0
        if self._has_ended and not is_sending:
            transport.close()
        else:
            close_gracefully(transport, ANSWER_SECONDS_MAX if is_sending else _CLOSE_SECONDS_MAX, self._slot)

    def _switch(self, name: str, protocol: asyncio.Protocol) -> None:
        """Hand the connection, and any bytes after the request, to `protocol`."""
        transport = self._transport
        assert transport is not None
        headers = [("connection", "Upgrade"), ("upgrade", name)]
        self._send(h11.InformationalResponse(status_code=101, headers=headers, reason=b"Switching Protocols"))
        rest = self._connection.trailing_data[0] + self._received
        self._end_within(None)
        self._transport = None
        self._slot.drain, self._slot.drop_input, self._slot.serves_http = None, None, False
        self._slot.add_backlog(-self._backlog_bytes)
        switch_protocol(transport, protocol, rest)

    def _send(self, event: h11.InformationalResponse) -> None:
        assert self._transport is not None
        self._transport.write(self._connection.send(event))

    def _end_within(self, seconds: float | None) -> None:
        """Replace the timeout with one of `seconds` without progress; None cancels it."""
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        if seconds is not None:
            if self._transport is not None and self._transport.get_write_buffer_size():
                self._progress.check(self._transport)
            self._deadline = asyncio.get_running_loop().call_later(seconds, self._on_timeout, seconds)

    def _on_timeout(self, seconds: float) -> None:
        if self._transport is None:
            return
        if self._progress.check(self._transport) or self._is_queued:  # the latter delay is ours
            self._end_within(seconds)
            return
        if self._is_blocked or not self._is_idle:  # an idle timeout is not a missed deadline
            self._slot.count_timeout()
        if self._answering is None and not self._is_idle and not self._is_blocked:
            self._refuse(408, f"request timeout: incomplete after waiting {REQUEST_SECONDS_MAX:g} s for more")
        else:
            self._transport.abort()
