"""The gRPC channels, against grpcio's server and against servers that misbehave."""

import asyncio
from contextlib import aclosing, asynccontextmanager

import grpc
import grpc.aio
import pytest

from replog.client import AdminClient
from replog.client.admin import Unreachable
from replog.errors import OutcomeUnknown
from replog.net import streams
from replog.net.grpc import client
from replog.net.grpc.client import NodeChannel
from replog.net.http2 import wire
from replog.net.http2.headers import write_headers
from replog.net.streams import Refused
from replog.rpc.channel import GrpcioChannel

SETTINGS = wire.frame(wire.SETTINGS, 0, 0)


both_channels = pytest.mark.parametrize("kind", [NodeChannel, GrpcioChannel])


@asynccontextmanager
async def connected_to_grpcio(kind, reply_bytes_max=1 << 25, events=None):
    async def repeat(requests, context):
        yield dict(context.invocation_metadata())["token"].encode()
        async for request in requests:
            yield request
        await context.abort(grpc.StatusCode.NOT_FOUND, "half-closed")

    async def endless(_requests, context):
        context.add_done_callback(lambda _: events.put_nowait("ended"))
        while True:
            yield bytes(1 << 20)
            events.put_nowait("sent")

    async def echo(request, _context):
        return request

    async def deny(_request, context):
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "100% nö")

    async def hang(_request, _context):
        await asyncio.Event().wait()

    handlers = {each.__name__: grpc.unary_unary_rpc_method_handler(each) for each in (echo, deny, hang)}
    handlers |= {each.__name__: grpc.stream_stream_rpc_method_handler(each) for each in (repeat, endless)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("t", handlers)])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    connection = kind(address, None, reply_bytes_max)
    try:
        yield connection
    finally:
        await connection.close()
        await server.stop(None)


@both_channels
async def test_concurrent_calls_of_any_size_share_one_connection(kind):
    requests = [bytes([number]) * size for number, size in enumerate((0, 1, 16_379, 16_380, 70_000, 3_000_000))]
    async with connected_to_grpcio(kind) as connection:
        assert await asyncio.gather(*(connection.call("/t/echo", each, 60) for each in requests)) == requests


@both_channels
async def test_a_failed_call_has_its_status_and_leaves_the_connection_usable(kind):
    async with connected_to_grpcio(kind, reply_bytes_max=100) as connection:
        for method, request, seconds, status in (
            ("deny", b"", 60, streams.PERMISSION_DENIED),
            ("missing", b"", 60, streams.UNIMPLEMENTED),
            ("echo", bytes(101), 60, streams.RESOURCE_EXHAUSTED),
        ):
            with pytest.raises(Refused, match="100% nö" if method == "deny" else None) as refused:
                await connection.call(f"/t/{method}", request, seconds)
            assert refused.value.status == status
        with pytest.raises(Refused):
            await connection.call("/t/hang", b"", 0.01)
        assert await connection.call("/t/echo", bytes(100), 60) == bytes(100)


@both_channels
async def test_a_stream_delivers_its_responses_before_its_status(kind):
    async with connected_to_grpcio(kind) as channel:
        stream = channel.stream("/t/repeat", [b"a", b"", bytes(70_000)], 60, (("token", "t"),))
        assert [await anext(stream) for _ in range(4)] == [b"t", b"a", b"", bytes(70_000)]
        with pytest.raises(Refused, match="half-closed"):
            await anext(stream)


@both_channels
async def test_a_stream_without_a_deadline_stays_open(kind):
    async with connected_to_grpcio(kind) as channel:
        stream = channel.stream("/t/repeat", [b"a"], None, (("token", "t"),))
        assert [await anext(stream) for _ in range(2)] == [b"t", b"a"]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(stream), 0.1)


async def test_the_reader_of_a_stream_paces_the_server_and_cancels_it(monkeypatch):
    monkeypatch.setattr(client, "_WINDOW_BYTES", 1 << 16)  # less than a message
    events = asyncio.Queue()
    async with connected_to_grpcio(NodeChannel, events=events) as channel:
        async with aclosing(channel.stream("/t/endless", [b""], None)) as stream:
            assert [len(await anext(stream)) for _ in range(3)] == [1 << 20] * 3
            for _ in range(20):
                assert await channel.call("/t/echo", b"other", 60) == b"other"
            assert events.qsize() <= 4
        while await events.get() != "ended":
            pass


def reply(data):
    trailers = write_headers(None, [("grpc-status", "0")])
    return wire.frame(wire.DATA, 0, 1, data) + wire.frame(wire.HEADERS, 5, 1, trailers)


@pytest.mark.parametrize(
    ("greeting", "response", "error", "text"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", b"", Unreachable, "failed to connect"),
        (SETTINGS, b"", OutcomeUnknown, "keepalive timeout"),
        (SETTINGS, wire.frame(wire.GOAWAY, 0, 0, bytes(8)), Unreachable, "closing the connection"),
        (SETTINGS, wire.frame(wire.RST_STREAM, 0, 1, wire.U32.pack(7)), Unreachable, "error code 7"),
        (SETTINGS, wire.frame(wire.RST_STREAM, 0, 1, wire.U32.pack(2)), OutcomeUnknown, "error code 2"),
        (SETTINGS, wire.frame(wire.HEADERS, 5, 1, b"\x88"), OutcomeUnknown, "no gRPC status"),
        (SETTINGS, wire.frame(wire.HEADERS, 5, 1, b"\xff"), OutcomeUnknown, "invalid HTTP/2"),
        (SETTINGS, reply(b""), OutcomeUnknown, "exactly one"),
        (SETTINGS, reply(bytes(10)), OutcomeUnknown, "exactly one"),
        (SETTINGS, reply(bytes(7)), OutcomeUnknown, "incomplete"),
        (SETTINGS, reply(b"\0\0\0\0\1"), OutcomeUnknown, "incomplete"),
        (SETTINGS, reply(b"\1\0\0\0\0"), OutcomeUnknown, "compressed"),
    ],
)
async def test_the_outcome_is_unknown_unless_the_server_did_not_process_the_call(
    monkeypatch, greeting, response, error, text
):
    if text == "keepalive timeout":
        monkeypatch.setattr(client, "KEEPALIVE_SECONDS", 0.01)
    transports = []

    class Server(asyncio.Protocol):
        received = b""

        def connection_made(self, transport):
            self.transport = transport
            transports.append(transport)

        def data_received(self, data):
            if not self.received:
                self.transport.write(greeting)
            self.received += data
            if wire.frame(wire.DATA, wire.END_STREAM, 1, bytes(5)) in self.received:
                self.transport.write(response)

    server = await asyncio.get_running_loop().create_server(Server, "127.0.0.1", 0)
    try:
        async with AdminClient(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", timeout=60, tls="") as admin:
            with pytest.raises(error, match=text):
                await admin.take_snapshot()
    finally:
        server.close()
        for transport in transports:
            transport.abort()
        await asyncio.sleep(0)
