"""A listener that stops."""

from __future__ import annotations

import asyncio
import gc
import socket
import warnings
from contextlib import ExitStack, suppress

import pytest

from replog.net.http1 import HttpRequest, Response
from replog.net.listener import Listener
from replog.net.scheduling import loop_factory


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


@pytest.mark.parametrize("make_loop", [asyncio.SelectorEventLoop, loop_factory()], ids=["asyncio", "serve"])
@pytest.mark.parametrize(("descriptors", "at_once"), [(1024, 16), (256, 4)])
@pytest.mark.parametrize("steps", [1, 2, 3, 6, 40])
def test_a_burst_of_connections_is_accepted_in_few_iterations_and_closed_at_a_stop(
    make_loop, descriptors, at_once, steps, monkeypatch
) -> None:
    monkeypatch.setattr("replog.system.platform.descriptor_limit", lambda: descriptors)

    async def connect_and_stop(stack):
        listener = Listener(handle=None, upgrades={}, http2=None)
        host, _, port = (await listener.bind("127.0.0.1:0")).rpartition(":")
        await listener.start()
        clients = [stack.enter_context(socket.create_connection((host, int(port)), 10)) for _ in range(100)]
        for _ in range(steps):
            await asyncio.sleep(0)
        accepted = [slot.transport.get_extra_info("socket") for slot in listener.slots]
        assert all(each.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for each in accepted)
        await listener.stop(0.0)
        return clients, len(accepted)

    with ExitStack() as stack, asyncio.Runner(loop_factory=make_loop) as runner:
        clients, count = runner.run(connect_and_stop(stack))

        assert count == 100 if steps == 40 else count <= at_once * steps
        for client in clients:
            with suppress(ConnectionResetError):
                assert client.recv(1) == b""
