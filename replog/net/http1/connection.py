"""HTTP/1.1: probes, metrics, the page for a browser, and the door to replog's own frames.

`h11` parses and judges; here are the limits, the deadlines and the order of things. One request of
a connection is answered at a time, and nothing is read meanwhile.

A request with ``Upgrade: NAME`` for a NAME that is known turns the connection into another
protocol. Names that are not known are ignored, as HTTP wants it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing
from http import HTTPStatus
from typing import Final, cast

import h11

from replog.errors import Busy
from replog.net.graceful_close import close_gracefully
from replog.net.http1.messages import Handle, Request, Response, Upgrade, path_of, until_time_for
from replog.net.progress import SendProgress
from replog.net.slots import ConnectionSlot
from replog.text.loggers import named_logger

logger = named_logger("replog.net")

HEAD_BYTES_MAX: Final = 16 * 1024
BODY_BYTES_MAX: Final = 4 * 1024 * 1024
REQUEST_SECONDS_MAX: Final = 5.0
"""For a request's head, from its first byte or the connection's opening; then between two parts of
its body."""
IDLE_SECONDS_MAX: Final = 75.0
"""Between two requests."""
ANSWER_SECONDS_MAX: Final = 30.0
"""For making a response, and for a client to take the next part of one."""
_CLOSE_SECONDS_MAX: Final = 1.0
"""For our last word to get through."""
_FED_BYTES_MAX: Final = 4 * 1024
"""`h11` gets so many at a time. It parses a head of any size in one step, if it has all of it."""
_TOO_LARGE: Final = f"request body too large: at most {BODY_BYTES_MAX} bytes"
_MISTAKE: Final = "internal error: %s %s"
_FAILED: Final = Response(500, b"internal error; see the node's log\n")


class Http1(asyncio.Protocol):
    """One connection. It holds its place while it has a whole request."""

    def __init__(self, handle: Handle, upgrades: Mapping[str, Upgrade], slot: ConnectionSlot) -> None:
        self._handle = handle
        self._upgrades = upgrades
        self._slot = slot
        self._connection = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        """None: not connected yet, or not any more."""
        self._received = bytearray()
        """What came, and `h11` has not got yet."""
        self._is_in_line = False
        """It waits for time to decode."""
        self._head: h11.Request | None = None
        self._body = bytearray()
        """Counted by the place."""
        self._deadline: asyncio.TimerHandle | None = None
        self._deadline_seconds = 0.0
        self._progress = SendProgress()
        self._answering: asyncio.Task[None] | None = None
        self._is_idle = True
        """Nothing of the next request has come."""
        self._is_blocked = False
        """The client does not read."""
        self._unblocked: asyncio.Future[None] | None = None
        """Set when it reads again; there while a stream waits for that."""
        self._has_ended = False
        """The client sends nothing more."""
        self._is_draining = False
        self._is_streaming = False

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)  # uvloop's own are none by type
        self._slot.drain = self._drain
        self._end_within(REQUEST_SECONDS_MAX)

    def connection_lost(self, error: Exception | None) -> None:  # noqa: ARG002 - asyncio's interface
        self._transport = None
        self._slot.drained()
        self._end_within(None)
        self._forget_body()
        if self._answering is not None:
            self._answering.cancel()

    def data_received(self, data: bytes) -> None:
        if self._transport is None:
            return
        if self._is_idle or (self._head is not None and self._answering is None):  # a first byte, or more of a body
            self._is_idle = False
            self._end_within(REQUEST_SECONDS_MAX)
        self._received += data
        if self._is_streaming and len(self._received) > HEAD_BYTES_MAX:
            # Without reading on, a quiet stream would never notice that its client is gone.
            self._received.clear()
            self._is_draining = True
        self._go_on()

    def eof_received(self) -> bool:
        self._has_ended = True
        if self._is_streaming and self._transport is not None:
            # Most likely the client is gone. A quiet stream would find out when it next has a part.
            self._transport.abort()
            return False
        self._go_on()
        return self._transport is not None  # whoever closed its half may still want the answer

    def pause_writing(self) -> None:
        self._is_blocked = True
        self._read_or_not()

    def resume_writing(self) -> None:
        self._is_blocked = False
        if self._unblocked is not None and not self._unblocked.done():
            self._unblocked.set_result(None)
        self._read_or_not()
        self._go_on()

    # -- a request --------------------------------------------------------------------------------

    def _go_on(self) -> None:
        """Take what has come of a request; when it is whole, answer it.

        A client that does not read its answers gets no further ones.
        """
        clock, decode_budget = asyncio.get_running_loop().time, self._slot.decode_budget
        while self._transport is not None and self._answering is None and not (self._is_blocked or self._is_in_line):
            if self._is_idle and not self._has_ended:
                return
            if not decode_budget.is_left:
                self._is_in_line = True
                self._read_or_not()
                self._slot.enqueue(len(self._received) + len(self._connection.trailing_data[0]), self._take_turn)
                return
            began = clock()
            try:
                if not self._take_event():
                    return
            except h11.RemoteProtocolError as error:
                self._refuse(error.error_status_hint, str(error))
            finally:
                decode_budget.spend(clock() - began)

    def _take_turn(self) -> None:
        self._is_in_line = False
        self._read_or_not()
        self._go_on()

    def _take_event(self) -> bool:
        """False: more has to come first."""
        event = self._connection.next_event()
        if event is h11.NEED_DATA:
            if not self._received and not self._has_ended:
                if self._connection.they_are_waiting_for_100_continue:
                    self._send(h11.InformationalResponse(status_code=100, headers=[]))
                return False
            self._connection.receive_data(bytes(self._received[:_FED_BYTES_MAX]))  # no bytes: the end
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
        target, _, query = self._head.target.decode("ascii", "replace").partition("?")
        request = Request(
            method=self._head.method.decode("ascii"),
            path=path_of(target),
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
        self._read_or_not()

    def _upgrade(self, name: str, upgrade: Upgrade, request: Request) -> None:
        try:
            answer = upgrade(request)
        except Exception:
            logger.exception(_MISTAKE, request.method, request.path[:100])
            answer = _FAILED
        if isinstance(answer, asyncio.Protocol):
            self._switch(name, answer)
        else:
            self._answer(answer)

    async def _make_answer(self, request: Request) -> None:
        await until_time_for(request.path, self._slot)
        self._forget_body()
        try:
            response = await self._handle(request)
        except Exception:
            logger.exception(_MISTAKE, request.method, request.path[:100])
            response = _FAILED
        is_stream = response.parts is not None and request.method != "HEAD"
        if is_stream:
            await self._stream(response)
        self._answering = None
        if self._transport is not None:
            self._read_or_not()
            if is_stream:
                self._end_answer(b"")
            else:
                self._answer(response)
            self._go_on()

    async def _stream(self, response: Response) -> None:
        """Send the head and each part; the end of the answer follows."""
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
                    transport.write(connection.send(h11.Data(data=part)) or b"")
                    if self._is_blocked:
                        await self._until_unblocked()
        except Exception:
            logger.exception("internal error while streaming to %s", self._slot.peer)
            transport.abort()  # so that nobody takes what has come for the whole
            self._transport = None
        self._is_streaming = False

    async def _until_unblocked(self) -> None:
        self._end_within(ANSWER_SECONDS_MAX)
        self._unblocked = asyncio.get_running_loop().create_future()
        await self._unblocked
        self._unblocked = None
        self._end_within(None)

    def _read_or_not(self) -> None:
        """Nothing is read while a request waits or is answered, or while its answer is not taken.

        A stream is read from, as it may last for ever.
        """
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if (self._answering is not None and not self._is_streaming) or self._is_blocked or self._is_in_line:
            transport.pause_reading()
        else:
            transport.resume_reading()

    def _answer(self, response: Response) -> None:
        """Send `response` at once."""
        connection = self._connection
        if connection.our_state not in {h11.IDLE, h11.SEND_RESPONSE}:
            self._close()
            return
        data = self._head_of(response)
        if self._head is None or self._head.method != b"HEAD":
            data += connection.send(h11.Data(data=response.body)) or b""
        self._end_answer(data)

    def _end_answer(self, data: bytes) -> None:
        """Send `data`, which is the last of an answer, and look what the client wants now."""
        connection, transport = self._connection, self._transport
        assert transport is not None
        self._head = None
        transport.write(data + (connection.send(h11.EndOfMessage()) or b""))
        if self._is_draining or connection.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
            self._close()
            return
        connection.start_next_cycle()
        self._is_idle = not (self._received or connection.trailing_data[0])
        if self._is_blocked:
            self._end_within(ANSWER_SECONDS_MAX)
        elif self._is_idle:
            self._slot.release()
            self._end_within(IDLE_SECONDS_MAX)
        else:
            self._end_within(REQUEST_SECONDS_MAX)

    def _head_of(self, response: Response) -> bytes:
        reason = HTTPStatus(response.status).phrase.encode()
        return (
            self._connection.send(h11.Response(status_code=response.status, headers=response.fields, reason=reason))
            or b""
        )

    def _refuse(self, status: int, reason: str) -> None:
        """Answer what is no request, and close."""
        if self._transport is not None:
            self._slot.refused("HTTP/1.1", reason)
            self._answer(Response(status, reason.encode("ascii", "replace") + b"\n"))
            self._close()

    def _drain(self) -> None:
        """Answer what is under way, and no more."""
        self._is_draining = True
        if self._transport is not None and self._answering is None and not self._is_blocked:
            self._transport.abort()

    def _close(self) -> None:
        """End the connection behind what was written."""
        transport = self._transport
        if transport is None:
            return
        self._transport = None
        self._end_within(None)
        self._forget_body()
        is_sending = transport.get_write_buffer_size() > 0
        if self._has_ended and not is_sending:
            transport.close()
        else:
            close_gracefully(transport, ANSWER_SECONDS_MAX if is_sending else _CLOSE_SECONDS_MAX, self._slot)

    def _switch(self, name: str, protocol: asyncio.Protocol) -> None:
        """`protocol` has the connection from now on, and what came behind the request."""
        transport = self._transport
        assert transport is not None
        headers = [("connection", "Upgrade"), ("upgrade", name)]
        self._send(h11.InformationalResponse(status_code=101, headers=headers, reason=b"Switching Protocols"))
        rest = self._connection.trailing_data[0] + self._received
        self._end_within(None)
        self._transport = None
        self._slot.drain = None
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        if rest:
            protocol.data_received(rest)

    def _send(self, event: h11.InformationalResponse) -> None:
        assert self._transport is not None
        self._transport.write(self._connection.send(event) or b"")

    def _end_within(self, seconds: float | None) -> None:
        """Abort the connection after `seconds` without progress, unless another deadline is set."""
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        if seconds is not None:
            if self._transport is not None and self._transport.get_write_buffer_size():
                self._progress.check(self._transport)
            self._deadline_seconds = seconds
            self._deadline = asyncio.get_running_loop().call_later(seconds, self._too_late)

    def _too_late(self) -> None:
        if self._transport is None:
            return
        if self._progress.check(self._transport) or self._is_in_line:  # the latter delay is ours
            self._end_within(self._deadline_seconds)
            return
        if self._is_blocked or not self._is_idle:  # an idle one owes nothing
            self._slot.count_timeout()
        if self._answering is None and not self._is_idle and not self._is_blocked:
            self._refuse(408, f"request timeout: incomplete after waiting {REQUEST_SECONDS_MAX:g} s for more")
        else:
            self._transport.abort()
