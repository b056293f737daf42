"""A minimal HTTP client: sequential GET requests to another node on a keep-alive connection."""

from __future__ import annotations

import asyncio
from typing import Any, Final

import h11

from replog.net.certificates import Certificates
from replog.net.dial import ConnectFailed, connect

_HEAD_BYTES_MAX: Final = 16 * 1024
PAGE_BYTES_MAX: Final = 1024 * 1024


class PageReader:
    """Fetches pages from the node at `address`. Call `close` when done."""

    def __init__(self, address: str, certificates: Certificates | None = None) -> None:
        self.address = address
        self._certificates = certificates
        self._connection: _Connection | None = None

    async def get(self, path: str) -> bytes:
        """Return the response body. Raises `ConnectFailed`, also for a status other than 200.

        The caller sets the timeout, and must not make concurrent calls.
        """
        kept = self._connection
        try:
            if kept is not None:
                try:
                    return await kept.get(path)
                except ConnectFailed as refusal:
                    if refusal.status:
                        raise
                    # The server may have closed the idle connection; retry on a new one.
            self._connection = _Connection(self.address)
            transport = await connect(self.address, self._certificates)
            transport.set_protocol(self._connection)
            self._connection.connection_made(transport)
            return await self._connection.get(path)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class _Connection(asyncio.Protocol):
    def __init__(self, address: str) -> None:
        self._address = address
        self._http = h11.Connection(h11.CLIENT, max_incomplete_event_size=_HEAD_BYTES_MAX)
        self._transport: Any = None
        self._answer: asyncio.Future[bytes] | None = None
        """The response to the request in flight."""
        self._status = 0
        self._body = bytearray()
        self._why_lost = ""

    async def get(self, path: str) -> bytes:
        if self._why_lost:
            raise ConnectFailed(f"{self._address}: {self._why_lost}")
        self._answer = asyncio.get_running_loop().create_future()
        self._status, self._body = 0, bytearray()
        request = h11.Request(method="GET", target=path, headers=[("host", self._address)])
        self._transport.write((self._http.send(request) or b"") + (self._http.send(h11.EndOfMessage()) or b""))
        return await self._answer

    def close(self) -> None:
        self._lose("closed by this client")

    # -- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def connection_lost(self, error: Exception | None) -> None:
        self._lose(str(error or "the server closed the connection"))

    def eof_received(self) -> bool:
        self._lose("the server closed the connection")
        return False

    def data_received(self, data: bytes) -> None:
        if self._answer is None:
            self._lose("unsolicited data from the server")
            return
        self._http.receive_data(data)
        try:
            while self._answer is not None:
                event = self._http.next_event()
                if event is h11.NEED_DATA:
                    return
                if isinstance(event, h11.Response):
                    self._status = event.status_code
                elif isinstance(event, h11.Data):
                    self._body += event.data
                    if len(self._body) > PAGE_BYTES_MAX:
                        self._lose(f"the response exceeds {PAGE_BYTES_MAX} bytes")
                elif isinstance(event, h11.EndOfMessage):
                    self._end()
        except h11.RemoteProtocolError as error:
            self._lose(f"invalid HTTP response: {error}")

    def _end(self) -> None:
        answer, self._answer = self._answer, None
        assert answer is not None
        if not answer.done():
            if self._status == 200:
                answer.set_result(bytes(self._body))
            else:
                reason = " ".join(self._body[:1_000].decode("utf-8", "replace").split())
                answer.set_exception(ConnectFailed(f"{self._address}: {reason} (HTTP {self._status})", self._status))
        if self._http.states == {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
            self._http.start_next_cycle()
        else:
            self._lose("the server closed the connection")

    def _lose(self, reason: str) -> None:
        """Abort the connection, and fail the request in flight with `reason`."""
        self._why_lost = self._why_lost or reason
        if self._transport is not None:
            self._transport.abort()
        answer, self._answer = self._answer, None
        if answer is not None and not answer.done():
            answer.set_exception(ConnectFailed(f"{self._address}: {self._why_lost}"))
