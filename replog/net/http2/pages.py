"""Serves non-gRPC requests over HTTP/2 with the HTTP/1.1 handler, for browsers and `curl`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from replog.errors import Busy
from replog.net.http1 import ANSWER_SECONDS_MAX, BODY_BYTES_MAX, Handle, HttpRequest, Response
from replog.net.http1.messages import must_wait, path_and_query
from replog.net.http2.headers import write_headers
from replog.net.http2.streams import Http2Stream, Receiver
from replog.net.http2.wire import ErrorCode
from replog.net.transports import wake
from replog.text.loggers import named_logger

logger = named_logger("replog.net")


class PageRequest(Receiver):
    """One request. Its body is charged to the connection's slot."""

    def __init__(self, stream: Http2Stream, handle: Handle) -> None:
        self._stream = stream
        self._handle = handle
        self._body = bytearray()
        self._refusal: Response | None = None
        """Sent once the body is complete, since `curl` treats an earlier response as a failure."""
        self._task: asyncio.Task[None] | None = None
        self._writable: asyncio.Future[None] | None = None
        """Exists while a streamed response waits for the client's window."""

    def data(self, data: bytes) -> None:
        self._stream.consumed(len(data))
        if self._refusal is not None:
            return
        if len(self._body) + len(data) > BODY_BYTES_MAX:
            self._stream.slot.refused("HTTP/2", f"request body too large: at most {BODY_BYTES_MAX} bytes")
            self._refuse(413, f"request body too large: at most {BODY_BYTES_MAX} bytes\n")
            return
        try:
            self._stream.slot.grow(len(data))
        except Busy as busy:
            self._refuse(503, f"{busy}\n")
            return
        self._body += data

    def _refuse(self, status: int, reason: str) -> None:
        self._refusal = Response(status, reason.encode())
        self._forget_body()

    def end(self) -> None:
        if self._refusal is not None:
            self._send(self._refusal)
            return
        self._task = asyncio.get_running_loop().create_task(self._answer())

    async def _answer(self) -> None:
        stream = self._stream
        path, query = path_and_query(stream.head.path.encode("latin-1"))
        if must_wait(path, stream.slot):
            await stream.slot.task_budget.wait()
        request = HttpRequest(
            method=stream.head.method,
            path=path,
            query=query,
            headers={"host": stream.head.authority, **stream.head.fields},
            body=bytes(self._body),
            peer=stream.peer,
            caller=stream.caller,
        )
        self._forget_body()
        try:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                response = await self._handle(request)
        except Exception:
            logger.exception("internal error: %s %s", request.method, path[:100])
            response = Response(500, b"internal error; see the node's log\n")
        if response.parts is not None and stream.head.method != "HEAD":
            await self._send_parts(response, response.parts)
        else:
            self._task = None
            self._send(response)

    async def _send_parts(self, response: Response, parts: AsyncGenerator[bytes, None]) -> None:
        stream = self._stream
        stream.begin(write_headers(response.status, response.fields))
        try:
            async with aclosing(parts):
                async for part in parts:
                    if not stream.write(part):
                        self._writable = asyncio.get_running_loop().create_future()
                        await self._writable
        except Exception:
            logger.exception("internal error while streaming to %s", stream.peer)
            self._task = None
            stream.reset(ErrorCode.INTERNAL_ERROR)
            return
        self._task = None
        stream.finish(None)

    def _send(self, response: Response) -> None:
        head = write_headers(response.status, response.fields)
        if self._stream.head.method == "HEAD":
            self._stream.refuse(head)
        else:
            self._stream.answer(head, response.body)

    def _forget_body(self) -> None:
        self._stream.slot.grow(-len(self._body))
        self._body = bytearray()

    def late(self) -> None:
        self._send(Response(408, b"request timeout: the request is incomplete\n"))

    def gone(self) -> None:
        self._forget_body()
        if self._task is not None:
            self._task.cancel()

    def writable(self) -> None:
        wake(self._writable)
