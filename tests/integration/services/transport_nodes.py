"""Two and more transports on real sockets, each with its own server, for tests."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from io import BufferedRWPair
from threading import Thread
from typing import Any

from replog.config import ClusterConfig
from replog.net.certificates import Certificates
from replog.net.frames import LENGTH
from replog.net.http1 import HttpRequest, Response
from replog.net.listener import Listener
from replog.raft.messages import AppendEntries, EntryRange, HeartbeatReply
from replog.replica.messages import Message
from replog.rpc import raft_pb2 as pb
from replog.rpc.methods import PEER_PROTOCOL
from replog.storage.entry_frames import EntryFrameCodec
from replog.transport import PeerTransport, WireLimits
from replog.types import EntryKind, Index
from tests.support.handshakes import FakeHandshake

CLUSTER = ClusterConfig(cluster_id="test")
CODEC = EntryFrameCodec.of(CLUSTER)
LIMITS = WireLimits.of(CLUSTER)


class Endpoint:
    """A transport, its server, and what came in."""

    def __init__(
        self,
        name: str,
        *,
        bind_address: str = "127.0.0.1:0",
        outbox_bytes_max: int = 64 << 20,
        silence_seconds_max: float = 10.0,
        certificates: Certificates | None = None,
        **identity: Any,
    ) -> None:
        fields: dict[str, Any] = {"cluster_id": "test", "fingerprint": CLUSTER.fingerprint(), "incarnation": 1}
        self.identity = FakeHandshake(node_id=name, **{**fields, **identity})
        self.transport = PeerTransport(
            self.identity,
            decode_frames=CODEC.decode,
            limits=LIMITS,
            outbox_bytes_max=outbox_bytes_max,
            silence_seconds_max=silence_seconds_max,
            certificates=certificates,
        )
        self.listener = Listener(
            handle=_no_pages,
            upgrades={PEER_PROTOCOL: self.transport.upgrade},
            http2=None,
            certificates=certificates,
        )
        self.address = bind_address
        self.received: list[Message] = []
        self.lost: list[str] = []

    async def start(self) -> None:
        self.address = self.identity.address = await self.listener.bind(self.address)
        await self.listener.start()
        await self.transport.start(self._receive, self.lost.append)

    def _receive(self, messages: Sequence[Message]) -> None:
        self.received += messages

    async def stop(self) -> None:
        await self.transport.stop()
        await self.listener.stop(0.0)


async def _no_pages(_request: HttpRequest) -> Response:
    return Response(404, b"nothing here\n")


@asynccontextmanager
async def running(*endpoints: Endpoint) -> AsyncIterator[None]:
    """Start them; they know nothing of each other yet."""
    try:
        for endpoint in endpoints:
            await endpoint.start()
        yield
    finally:
        for endpoint in endpoints:
            await endpoint.stop()


async def until(condition: Callable[[], object], seconds: float = 30.0) -> None:
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.002)


def reply(source: str, target: str, number: int) -> HeartbeatReply:
    return HeartbeatReply(source=source, target=target, term=1, round=number)


def append(source: str, target: str, first_index: Index, payloads: list[bytes]) -> AppendEntries:
    frames = CODEC.encode(first_index, 1, EntryKind.COMMAND, payloads)
    entries = EntryRange(
        first_index=first_index, last_index=frames.last_index, terms=frames.terms, size_bytes=frames.size_bytes
    )
    return AppendEntries(
        source=source,
        target=target,
        term=1,
        prev_index=first_index - 1,
        prev_term=int(first_index > 1),
        committed_index=0,
        entries=entries,
        frames=frames,
    )


@contextmanager
def recording_peer(arrived: list[float]) -> Iterator[str]:
    """A peer "b" in a thread of its own: notes when each envelope comes in, whatever the test's
    loop does meanwhile.
    """

    def serve() -> None:
        connection, _ = server.accept()
        with connection, connection.makefile("rwb") as stream:
            while stream.readline().strip():
                pass  # the request
            stream.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: replog-peer\r\n\r\n")
            stream.flush()
            _take_frame(stream)
            notice = pb.Notice(accepted=pb.Accepted(version=1, node="b", incarnation=1)).SerializeToString()
            stream.write(LENGTH.pack(len(notice)) + notice)
            stream.flush()
            while _take_frame(stream):
                arrived.append(time.monotonic())

    server = socket.create_server(("127.0.0.1", 0))
    thread = Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield f"127.0.0.1:{server.getsockname()[1]}"
    finally:
        server.close()
        thread.join(5)


def _take_frame(stream: BufferedRWPair | Any) -> bytes:
    head = stream.read(LENGTH.size)
    return stream.read(LENGTH.unpack(head)[0]) if len(head) == LENGTH.size else b""


@asynccontextmanager
async def swallowing_proxy(behind: Endpoint) -> AsyncIterator[tuple[str, asyncio.Event]]:
    """An address that leads to `behind`, until the event is set: then bytes vanish."""
    swallow = asyncio.Event()
    tasks: set[asyncio.Task[None]] = set()

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(ConnectionError):
                while data := await reader.read(65536):
                    if not swallow.is_set():
                        writer.write(data)
        finally:
            writer.close()

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, _, port = behind.address.rpartition(":")
        far_reader, far_writer = await asyncio.open_connection(host, int(port))
        tasks.add(asyncio.create_task(pump(reader, far_writer)))
        tasks.add(asyncio.create_task(pump(far_reader, writer)))

    server = await asyncio.start_server(connected, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", swallow
    finally:
        server.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
