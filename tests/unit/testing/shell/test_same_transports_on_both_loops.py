"""Streams and transports do the same on the virtual loop as on the real one."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import pytest

from replog.testing.shell import run

P = TypeVar("P", bound=asyncio.BaseProtocol)
Run = Callable[[Coroutine[Any, Any, Any]], Any]


@pytest.fixture(params=["asyncio", "virtual"])
def on_loop(request: pytest.FixtureRequest) -> Run:
    return asyncio.run if request.param == "asyncio" else run


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(100):
        writer.write(data)
        await writer.drain()
    writer.close()


async def served(server: asyncio.Server) -> tuple[str, int]:
    host, port = server.sockets[0].getsockname()
    return host, port


class Recorder(asyncio.Protocol):
    """Notes what its transport tells it."""

    def __init__(self) -> None:
        self.events: list[Any] = []
        self.lost: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.received = bytearray()
        self.heard = asyncio.Event()
        self.transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.events.append("made")

    def data_received(self, data: bytes) -> None:
        self.received += data
        self.heard.set()

    def eof_received(self) -> bool | None:
        self.events.append("eof")
        return None

    def pause_writing(self) -> None:
        self.events.append("pause")

    def resume_writing(self) -> None:
        self.events.append("resume")

    def connection_lost(self, exc: Exception | None) -> None:
        self.events.append("lost")
        self.lost.set_result(exc)


async def pair(kind: Callable[[], P]) -> tuple[asyncio.Server, Recorder, P]:
    """A server, a client, and what the server made for it."""
    loop = asyncio.get_running_loop()
    accepted: asyncio.Future[P] = loop.create_future()

    def accept() -> P:
        protocol = kind()
        accepted.set_result(protocol)
        return protocol

    server = await loop.create_server(accept, "127.0.0.1", 0)
    _, client = await loop.create_connection(Recorder, *await served(server))
    return server, client, await accepted


# -- streams -------------------------------------------------------------------------------------


def test_streams_echo_until_the_client_sends_no_more(on_loop: Run) -> None:
    async def main() -> bytes:
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*await served(server))
            writer.writelines([b"one ", b"two ", b"three"])
            writer.write_eof()
            answer = await reader.read()
            writer.close()
            await writer.wait_closed()
            return answer

    assert on_loop(main()) == b"one two three"


def test_a_large_message_arrives_whole_through_small_buffers(on_loop: Run) -> None:
    message = bytes(range(256)) * 8192

    async def main() -> bytes:
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*await served(server), limit=1000)

            async def send() -> None:
                writer.write(message)
                await writer.drain()

            sending = asyncio.create_task(send())
            answer = await reader.readexactly(len(message))
            await sending
            writer.close()
            await writer.wait_closed()
            return answer

    assert on_loop(main()) == message


def test_no_server_listens_and_the_address_is_taken(on_loop: Run) -> None:
    async def main() -> list[int | None]:
        found = []
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            host, port = await served(server)
            try:
                await asyncio.start_server(echo, host, port)
            except OSError as error:
                found.append(error.errno)
        try:
            await asyncio.open_connection(host, port)
        except OSError as error:
            found.append(error.errno)
        return found

    assert on_loop(main()) == [errno.EADDRINUSE, errno.ECONNREFUSED]


def test_an_unknown_name_is_an_error_of_the_system(on_loop: Run) -> None:
    async def main() -> None:
        await asyncio.open_connection("no-such-host.invalid", 80)

    with pytest.raises(OSError, match=r"no-such-host|Name|resolution|known"):
        on_loop(main())


def test_h11_speaks_over_streams(on_loop: Run) -> None:
    h11 = pytest.importorskip("h11")

    async def next_event(connection: Any, reader: asyncio.StreamReader) -> Any:
        while (event := connection.next_event()) is h11.NEED_DATA:
            connection.receive_data(await reader.read(7))
        return event

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = h11.Connection(h11.SERVER)
        request = await next_event(connection, reader)
        writer.write(connection.send(h11.Response(status_code=200, headers=[("Content-Length", "5")])))
        writer.write(connection.send(h11.Data(request.target)))
        writer.write(connection.send(h11.EndOfMessage()))
        writer.close()

    async def main() -> tuple[int, bytes]:
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*await served(server))
            connection = h11.Connection(h11.CLIENT)
            writer.write(connection.send(h11.Request(method="GET", target="/live", headers=[("Host", "n1")])))
            writer.write(connection.send(h11.EndOfMessage()))
            response = await next_event(connection, reader)
            body = b""
            while isinstance(event := await next_event(connection, reader), h11.Data):
                body += event.data
            writer.close()
            await writer.wait_closed()
            return response.status_code, body

    assert on_loop(main()) == (200, b"/live")


def test_a_cancelled_reader_leaves_its_connection_usable(on_loop: Run) -> None:
    async def main() -> bytes:
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            reader, writer = await asyncio.open_connection(*await served(server))
            reading = asyncio.create_task(reader.read(10))
            await asyncio.sleep(0.001)
            reading.cancel()
            await asyncio.wait([reading])
            assert reading.cancelled()
            writer.write(b"again")
            answer = await reader.readexactly(5)
            writer.close()
            await writer.wait_closed()
            return answer

    assert on_loop(main()) == b"again"


# -- transports ----------------------------------------------------------------------------------


def test_a_protocol_hears_of_its_connection_in_order(on_loop: Run) -> None:
    async def main() -> tuple[list[str], Exception | None]:
        server, client, accepted = await pair(Recorder)
        client.transport.write(b"hello")
        client.transport.close()
        client.transport.close()
        await client.lost
        error = await accepted.lost
        server.close()
        assert client.transport.is_closing()
        assert accepted.received == b"hello"
        return client.events + accepted.events, error

    assert on_loop(main()) == (["made", "lost", "made", "eof", "lost"], None)


def test_a_writer_is_paused_while_the_peer_does_not_read(on_loop: Run) -> None:
    size = 20_000_000

    async def main() -> list[str]:
        server, client, accepted = await pair(Recorder)
        accepted.transport.pause_reading()
        client.transport.set_write_buffer_limits(high=1000, low=100)
        client.transport.write(bytes(size))
        await asyncio.sleep(0.01)
        assert client.events == ["made", "pause"]
        assert client.transport.get_write_buffer_size() > 1000

        accepted.transport.resume_reading()
        client.transport.close()
        await client.lost
        await accepted.lost
        server.close()
        assert len(accepted.received) == size
        return client.events

    assert on_loop(main()) == ["made", "pause", "resume", "lost"]


def test_abort_drops_what_was_not_sent(on_loop: Run) -> None:
    async def main() -> tuple[list[str], Exception | None]:
        server, client, accepted = await pair(Recorder)
        accepted.transport.pause_reading()
        client.transport.write(bytes(20_000_000))
        client.transport.abort()
        error = await client.lost
        accepted.transport.resume_reading()
        await accepted.lost
        server.close()
        assert 0 < len(accepted.received) < 20_000_000
        return client.events, error

    assert on_loop(main()) == (["made", "pause", "lost"], None)


def test_a_client_that_writes_to_a_closed_peer_loses_the_connection_with_an_error(on_loop: Run) -> None:
    class Deaf(Recorder):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            super().connection_made(transport)
            self.transport.abort()

    class Stays(Recorder):
        def eof_received(self) -> bool:
            return True

    async def main() -> bool:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(Deaf, "127.0.0.1", 0)
        transport, client = await loop.create_connection(Stays, *await served(server))
        while not client.lost.done():
            transport.write(b"are you there?")
            await asyncio.sleep(0.001)
        server.close()
        return isinstance(await client.lost, ConnectionError)

    assert on_loop(main())


def test_a_protocol_that_raises_loses_its_connection_and_the_loop_hears_of_it(on_loop: Run) -> None:
    class Broken(Recorder):
        def data_received(self, data: bytes) -> None:
            raise ValueError(data)

    async def main() -> list[str]:
        seen: list[str] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: seen.append(repr(context["exception"])))
        server, client, accepted = await pair(Broken)
        client.transport.write(b"x")
        await client.lost
        server.close()
        return [*seen, repr(await accepted.lost)]

    assert on_loop(main()) == ["ValueError(b'x')", "ValueError(b'x')"]


def test_a_buffered_protocol_gets_data_in_its_own_buffer(on_loop: Run) -> None:
    class Buffered(asyncio.BufferedProtocol):
        def __init__(self) -> None:
            self.buffer = bytearray(3)
            self.received = b""
            self.lost = asyncio.get_running_loop().create_future()

        def get_buffer(self, sizehint: int) -> bytearray:
            return self.buffer

        def buffer_updated(self, nbytes: int) -> None:
            self.received += self.buffer[:nbytes]

        def connection_lost(self, exc: Exception | None) -> None:
            self.lost.set_result(None)

    async def main() -> bytes:
        server, client, accepted = await pair(Buffered)
        client.transport.write(b"in pieces of three")
        client.transport.close()
        await client.lost
        await accepted.lost
        server.close()
        return accepted.received

    assert on_loop(main()) == b"in pieces of three"


def test_a_connection_can_change_its_protocol(on_loop: Run) -> None:
    class Upgrades(Recorder):
        def __init__(self) -> None:
            super().__init__()
            self.next = Recorder()

        def data_received(self, data: bytes) -> None:
            super().data_received(data)
            self.transport.set_protocol(self.next)
            assert self.transport.get_protocol() is self.next
            self.transport.write(b"go on")

    async def main() -> tuple[bytes, bytes]:
        server, client, accepted = await pair(Upgrades)
        client.transport.write(b"upgrade")
        await client.heard.wait()
        client.transport.write(b"frames")
        client.transport.close()
        await accepted.next.lost
        server.close()
        return bytes(accepted.received), bytes(accepted.next.received)

    assert on_loop(main()) == (b"upgrade", b"frames")


def test_misuse_of_a_transport_has_the_same_errors(on_loop: Run) -> None:
    async def main() -> list[type[Exception]]:
        server, client, _ = await pair(Recorder)
        transport: Any = client.transport
        found: list[type[Exception]] = []
        for misuse in (
            lambda: transport.write("text"),
            lambda: transport.set_write_buffer_limits(high=1, low=2),
            lambda: (transport.write_eof(), transport.write(b"more")),
        ):
            try:
                misuse()
            except Exception as error:  # noqa: BLE001 - which one is the question
                found.append(type(error))
        transport.close()
        await client.lost
        server.close()
        return found

    assert on_loop(main()) == [TypeError, ValueError, RuntimeError]
