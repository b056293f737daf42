"""A listener that stops lets each HTTP/1.1 exchange finish."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from replog.net.http1 import Response
from replog.net.listener import Listener


@asynccontextmanager
async def connected(size):
    """Yield a listener that responds with `size` bytes, and a socket with small buffers."""

    async def handle(_):
        return Response(200, b"x" * size)

    listener = Listener(handle=handle, upgrades={}, http2=None)
    port = int((await listener.bind("127.0.0.1:0")).rpartition(":")[2])
    await listener.start()
    listener._sockets()[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8192)
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
        client.connect(("127.0.0.1", port))
        client.setblocking(False)
        yield listener, client
    await listener.stop(0)


async def body_during_drain(listener, client):
    received = b""
    while part := await asyncio.get_running_loop().sock_recv(client, 4096):
        received += part
        listener.slots.drain()
        await asyncio.sleep(0)
    return received.rpartition(b"\r\n\r\n")[2]


@pytest.mark.parametrize("size", [50_000, 150_000], ids=["below the high-water mark", "above it"])
async def test_a_slow_reader_gets_its_whole_response(size):
    async with connected(size) as (listener, client):
        client.send(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")

        assert len(await body_during_drain(listener, client)) == size


async def test_a_request_whose_body_has_yet_to_arrive_is_answered():
    async with connected(1) as (listener, client):
        client.send(b"POST / HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n")
        await asyncio.get_running_loop().sock_recv(client, 4096)

        listener.slots.drain()
        client.send(b"1")

        assert await body_during_drain(listener, client) == b"x"
