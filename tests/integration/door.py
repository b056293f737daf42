"""A listener with some of a node's services behind it, for tests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from replog.net.certificates import Certificates
from replog.net.dial import dial
from replog.net.frames import FrameStream
from replog.net.grpc import Answer, Converse, GrpcMethods
from replog.net.http1 import Handle, HttpRequest, Response, Upgrade
from replog.net.http2.connection import Http2
from replog.net.listener import Listener
from replog.net.slots import ConnectionSlot
from replog.net.streams import Refused, StreamBroken

MIB = 1024 * 1024


async def no_pages(_request: HttpRequest) -> Response:
    return Response(404, b"nothing here\n")


class Door(Listener):
    """It may sleep: then it takes connections and says nothing, as a node whose loop is held."""

    def __init__(
        self,
        *,
        handle: Handle = no_pages,
        upgrades: Mapping[str, Upgrade] | None = None,
        unary: Mapping[str, Answer] | None = None,
        streaming: Mapping[str, Converse] | None = None,
    ) -> None:
        methods = GrpcMethods(unary or {}, streaming or {}, handle, message_bytes_max=32 * MIB, refusal=lambda *_: "")
        super().__init__(
            handle=handle,
            upgrades=upgrades or {},
            http2=lambda slot: Http2(methods.serve, slot, methods.find_small),
        )
        self._asleep: list[asyncio.Transport] | None = None

    def sleep(self) -> None:
        self._asleep = []
        for slot in [*self.slots]:
            self._hold(slot)

    def wake(self) -> None:
        asleep, self._asleep = self._asleep or [], None
        for transport in asleep:
            if not transport.is_closing():
                transport.resume_reading()

    def _hold(self, slot: ConnectionSlot) -> None:
        assert self._asleep is not None
        if not slot.transport.is_closing():
            slot.transport.pause_reading()
            self._asleep.append(slot.transport)

    def protocol_for(self, first: bytes, slot: ConnectionSlot, *, is_secure: bool) -> asyncio.Protocol | None:
        if self._asleep is not None:
            self._hold(slot)
            return None
        return super().protocol_for(first, slot, is_secure=is_secure)


class RawFrames(FrameStream):
    """The caller's end of a connection in frames, for a test that says whatever it likes."""

    async def end(self) -> tuple[int, str]:
        """Status and text with which the other side ends the connection."""
        try:
            async with asyncio.timeout(10):
                while await self.read() is not None:
                    pass
        except StreamBroken as broken:
            reason = broken.__cause__
            return (reason.status, reason.text) if isinstance(reason, Refused) else (-1, str(reason))
        return 0, ""


@asynccontextmanager
async def frames_to(address: str, protocol: str, certificates: Certificates | None = None) -> AsyncIterator[RawFrames]:
    stream = RawFrames(address, payload_bytes_max=64 * MIB, silence_seconds_max=60.0)
    await dial(address, protocol, stream.frames, certificates)
    try:
        yield stream
    finally:
        stream.frames.abort(ConnectionAbortedError("the test is over"))


__all__ = ["Door", "RawFrames", "frames_to", "no_pages"]
