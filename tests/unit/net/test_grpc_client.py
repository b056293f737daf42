"""The gRPC client of `AdminClient`, against grpcio's server and against servers that misbehave."""

import asyncio
from contextlib import asynccontextmanager

import grpc
import grpc.aio
import pytest

from replog.client import AdminClient
from replog.client.admin import Unreachable
from replog.errors import OutcomeUnknown
from replog.net import streams
from replog.net.dial import connect
from replog.net.grpc import client
from replog.net.grpc.client import GrpcConnection
from replog.net.http2 import wire
from replog.net.streams import Refused

SETTINGS = wire.frame(wire.SETTINGS, 0, 0)


@asynccontextmanager
async def connected_to_grpcio(reply_bytes_max=1 << 24):
    async def echo(request, _context):
        return request

    async def deny(_request, context):
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "100% nö")

    async def hang(_request, _context):
        await asyncio.Event().wait()

    handlers = {each.__name__: grpc.unary_unary_rpc_method_handler(each) for each in (echo, deny, hang)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("t", handlers)])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    await server.start()
    connection = GrpcConnection(await connect(address), address, reply_bytes_max)
    try:
        await connection.wait_ready()
        yield connection
    finally:
        connection.abort("done")
        await server.stop(None)


async def test_concurrent_calls_of_any_size_share_one_connection():
    requests = [bytes([number]) * size for number, size in enumerate((0, 1, 16_379, 16_380, 70_000, 3_000_000))]
    async with connected_to_grpcio() as connection:
        assert await asyncio.gather(*(connection.call("/t/echo", each, 60) for each in requests)) == requests


async def test_a_failed_call_has_its_status_and_leaves_the_connection_usable():
    async with connected_to_grpcio(reply_bytes_max=100) as connection:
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
