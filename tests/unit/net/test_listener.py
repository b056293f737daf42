"""A listener that stops."""

from __future__ import annotations

import asyncio
import gc
import socket
import warnings
from contextlib import suppress

import pytest

from replog.net.http1 import HttpRequest, Response
from replog.net.listener import Listener


@pytest.mark.parametrize("steps", range(5))
def test_a_client_that_connects_while_a_listener_stops_is_disconnected(steps: int) -> None:
    async def answer(_request: HttpRequest) -> Response:
        return Response(200, b"")

    async def connect_and_stop() -> socket.socket:
        listener = Listener(handle=answer, upgrades={}, http2=None)
        host, _, port = (await listener.bind("127.0.0.1:0")).rpartition(":")
        await listener.start()
        client = socket.create_connection((host, int(port)))
        for _ in range(steps):
            await asyncio.sleep(0)
        await listener.stop(0.0)
        return client

    with warnings.catch_warnings(record=True) as said:
        warnings.simplefilter("always")
        client = asyncio.run(connect_and_stop())
        gc.collect()
    client.settimeout(10)
    with client, suppress(ConnectionResetError):
        assert client.recv(1) == b""
    assert [str(each.message) for each in said] == []
