"""The HTTP/1.1 server, for probes, metrics, the status page and protocol upgrades.

`replog.net.http1.parsing` parses and validates; this module adds limits, timeouts and sequencing.
A connection handles one request at a time, and is not read from meanwhile.

`Upgrade: NAME` switches the connection to a known protocol. Unknown names are ignored, as HTTP
requires.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from contextlib import aclosing
from typing import Final, cast

from replog.errors import Busy
from replog.net.http1.heads import HEAD_BYTES_MAX, response_head, switching_head
from replog.net.http1.messages import Handle, HttpRequest, Response, Upgrade, must_wait, path_and_query
from replog.net.http1.parsing import IncomingRequest, Malformed, take_head
from replog.net.slots import ConnectionSlot
from replog.net.transports import SendProgress, close_gracefully, switch_protocol, wake
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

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
_UNCHARGED_BYTES_MAX: Final = 4 * 1024
"""A body up to this size that arrives whole counts as part of the connection, like its head."""
_WITHOUT_BODY: Final = (204, 304)
_TOO_LARGE: Final = f"request body too large: at most {BODY_BYTES_MAX} bytes"
_INTERNAL_ERROR: Final = "internal error: %s %s"
_FAILED: Final = Response(500, b"internal error; see the node's log\n")


class Http1(asyncio.Protocol):
    """An HTTP/1.1 server connection. It holds its slot from a complete request until idle."""

    def __init__(self, handle: Handle, upgrades: Mapping[str, Upgrade], slot: ConnectionSlot) -> None:
        self._handle = handle
        self._upgrades = upgrades
        self._slot = slot
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        """None before the connection is made and after it has ended."""
        self._received = bytearray()
        """Input that has not been parsed."""
        self._backlog_bytes = 0
        """The size of `_received` when it was last counted."""
        self._is_queued = False
        """Queued for the decode budget."""
        self._request: IncomingRequest | None = None
        """Set from the end of a request's head to the end of its response."""
        self._body = bytearray()
        """Charged to the slot."""
        self._timeout_seconds = 0.0
        self._deadline = self._timer_deadline = math.inf
        """Invariant: the timer is not later than the deadline, which moves thrice per request."""
        self._timer: asyncio.TimerHandle | None = None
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
        if self._is_idle or (self._request is not None and self._answering is None):  # a first byte, or more of a body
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
        clock, decode_budget = self._loop.time, self._slot.decode_budget
        while self._transport is not None and self._answering is None and not (self._is_blocked or self._is_queued):
            if self._is_idle and not self._has_ended:
                return
            if not decode_budget.is_left:
                self._is_queued = True
                self._update_reading()
                self._slot.enqueue(len(self._received), self._resume)
                return
            began = clock()
            try:
                if not self._take_step():
                    return
            except Malformed as error:
                self._refuse(error.status, str(error))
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

    def _take_step(self) -> bool:
        """Parse a head, and a part of its body. Returns False if more input is needed."""
        if (request := self._request) is None:
            if (request := take_head(self._received)) is None:
                return self._await_input()
            self._request = request
            if request.missing_bytes > BODY_BYTES_MAX:
                raise Malformed(413, _TOO_LARGE)  # before it is sent, if the client asks first
            if request.method == "CONNECT":
                raise Malformed(501, "this server is not a proxy")  # a success would begin a tunnel
        if request.is_complete:
            self._begin_answer(request, b"")
        elif self._received:
            self._take_body(request)
        else:
            return self._await_input()
        return True

    def _await_input(self) -> bool:
        """Returns True if the connection has ended instead."""
        if self._has_ended:
            if self._request is not None or self._received:
                raise Malformed(400, "the connection has ended within a request")
            self._close()
        elif self._request is not None and self._request.expects_continue:
            assert self._transport is not None
            self._request.expects_continue = False
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        return self._has_ended

    def _take_body(self, request: IncomingRequest) -> None:
        data, request.expects_continue = request.take_body(self._received), False
        if request.is_complete and not self._body and len(data) <= _UNCHARGED_BYTES_MAX:
            self._begin_answer(request, bytes(data))
            return
        if len(self._body) + len(data) > BODY_BYTES_MAX:
            raise Malformed(413, _TOO_LARGE)
        try:
            self._slot.grow(len(data))
        except Busy as busy:
            self._refuse(503, str(busy))
            return
        self._body += data
        if request.is_complete:
            self._begin_answer(request, bytes(self._body))

    def _forget_body(self) -> None:
        if self._body:
            self._slot.grow(-len(self._body))
            self._body = bytearray()

    def _begin_answer(self, incoming: IncomingRequest, body: bytes) -> None:
        slot, headers = self._slot, incoming.headers
        slot.hold()
        path, query = path_and_query(incoming.target)
        request = HttpRequest(
            method=incoming.method,
            path=path,
            query=query,
            headers=headers,
            body=body,
            peer=slot.peer,
            slot=slot,
            caller=slot.caller,
        )
        upgrade = self._upgrades.get(headers["upgrade"]) if "upgrade" in headers else None
        if upgrade is not None and "upgrade" in headers.get("connection", "").lower():
            self._forget_body()
            self._upgrade(headers["upgrade"], upgrade, request)
            return
        self._end_within(ANSWER_SECONDS_MAX)
        self._answering = self._loop.create_task(self._make_answer(request))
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
        if must_wait(request.path, self._slot):
            await self._slot.task_budget.wait()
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
                self._end_answer(b"0\r\n\r\n" if self._knows_chunks() else b"")
            else:
                self._answer(response)
            if self._received or self._has_ended:
                self._process_input()
                self._count_backlog()
            self._slot.check_backlogs(len(response.body))

    async def _stream(self, response: Response) -> None:
        """Send the headers and all parts of a streamed response, but not its end."""
        transport, parts, is_chunked = self._transport, response.parts, self._knows_chunks()
        assert transport is not None
        assert parts is not None
        self._end_within(None)
        self._is_streaming = True
        transport.resume_reading()  # so that the end of the connection is noticed
        try:
            async with aclosing(parts):
                transport.write(self._head_of(response))
                async for part in parts:
                    transport.write(b"%x\r\n%b\r\n" % (len(part), part) if is_chunked and part else part)
                    self._slot.check_backlogs(len(part))
                    if self._is_blocked:
                        await self._until_unblocked()
        except Exception:
            logger.exception("internal error while streaming to %s", self._slot.peer)
            transport.abort()  # so that the client sees that the response is truncated
            self._transport = None
        self._is_streaming = False

    def _knows_chunks(self) -> bool:
        """If not, the client speaks HTTP/1.0, and a stream ends with the connection."""
        return self._request is not None and self._request.knows_chunks

    async def _until_unblocked(self) -> None:
        self._end_within(ANSWER_SECONDS_MAX)
        self._unblocked = self._loop.create_future()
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
        try:
            head = self._head_of(response)
        except ValueError:
            logger.exception("internal error in a response to %s", self._slot.peer)
            head = self._head_of(response := _FAILED)
        is_head = self._request is not None and self._request.method == "HEAD"
        self._end_answer(head if is_head or response.status in _WITHOUT_BODY else head + response.body)

    def _end_answer(self, data: bytes) -> None:
        """Send `data`, the end of the response, and then prepare for the next request."""
        assert self._transport is not None
        is_last, self._request = self._is_last(), None
        self._transport.write(data)
        if is_last:
            self._close()
            return
        self._is_idle = not self._received
        if self._is_blocked:
            self._end_within(ANSWER_SECONDS_MAX)
        elif self._is_idle:
            self._slot.release()
            self._end_within(IDLE_SECONDS_MAX)
        else:
            self._end_within(REQUEST_SECONDS_MAX)

    def _is_last(self) -> bool:
        return self._is_draining or self._request is None or not self._request.keeps_alive

    def _head_of(self, response: Response) -> bytes:
        """Raises `ValueError` for an invalid status or header."""
        before, after = response_head(response.status, response.content_type, response.headers)
        end = b"connection: close\r\n\r\n" if self._is_last() else b"\r\n"
        if response.parts is None:
            return b"%bcontent-length: %d\r\n%b%b" % (before, len(response.body), after, end)
        return before + (b"transfer-encoding: chunked\r\n" if self._knows_chunks() else b"") + after + end

    def _refuse(self, status: int, reason: str) -> None:
        """Reject an invalid request, and close."""
        if self._transport is not None:
            self._slot.refused("HTTP/1.1", reason)
            self._is_draining = True
            self._answer(Response(status, reason.encode("ascii", "replace") + b"\n"))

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
        transport.write(switching_head(name))
        self._end_within(None)
        self._transport = None
        self._slot.drain, self._slot.drop_input, self._slot.serves_http = None, None, False
        self._slot.add_backlog(-self._backlog_bytes)
        switch_protocol(transport, protocol, bytes(self._received))

    def _end_within(self, seconds: float | None) -> None:
        """Replace the timeout with one of `seconds` without progress; None cancels it."""
        if seconds is None:
            self._set_timer(math.inf)
            return
        if self._transport is not None and self._transport.get_write_buffer_size():
            self._progress.check(self._transport)
        self._timeout_seconds, self._deadline = seconds, self._loop.time() + seconds
        if self._deadline < self._timer_deadline:
            self._set_timer(self._deadline)

    def _set_timer(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_deadline = deadline
        self._timer = self._loop.call_at(deadline, self._on_timer) if deadline < math.inf else None

    def _on_timer(self) -> None:
        if self._transport is None:
            return
        if self._deadline > self._timer_deadline:
            self._set_timer(self._deadline)
            return
        self._set_timer(math.inf)
        if self._progress.check(self._transport) or self._is_queued:  # the latter delay is ours
            self._end_within(self._timeout_seconds)
            return
        if self._is_blocked or not self._is_idle:  # an idle timeout is not a missed deadline
            self._slot.count_timeout()
        if self._answering is None and not self._is_idle and not self._is_blocked:
            self._refuse(408, f"request timeout: incomplete after waiting {REQUEST_SECONDS_MAX:g} s for more")
        else:
            self._transport.abort()
