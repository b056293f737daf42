"""Connecting needs none of the loop's own threads: they belong to the application."""

from __future__ import annotations

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from replog.net.dial import ConnectFailed, PageReader, connect, fetch
from replog.net.http1.heads import request_head
from replog.net.scheduling import loop_factory


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_a_node_is_reached_while_all_threads_of_the_loop_wait(host: str) -> None:
    async def reach(port: int) -> None:
        loop, gate = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, gate.wait)
        try:
            (await asyncio.wait_for(connect(f"{host}:{port}"), 10)).abort()
        finally:
            gate.set()

    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner,
    ):
        runner.run(reach(server.getsockname()[1]))


@pytest.mark.parametrize("make_loop", [asyncio.SelectorEventLoop, loop_factory()], ids=["asyncio", "serve"])
def test_a_name_that_gets_no_answer_takes_one_thread_however_many_ask(monkeypatch, make_loop) -> None:
    gate, asked = threading.Event(), []

    def slowly(host: str, *_: Any, flags: int = 0, **__: Any) -> None:
        if not flags:
            asked.append(host)
            gate.wait(20)
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    async def ask() -> None:
        impatient, patient = (asyncio.create_task(connect("silent.example:7000")) for _ in range(2))
        await asyncio.sleep(0)
        impatient.cancel()
        gate.set()
        with pytest.raises(ConnectFailed, match="no answer"):
            await patient
        assert len(asked) == 1
        with pytest.raises(ConnectFailed):
            await connect("silent.example:7000")
        assert len(asked) == 2, "no answer is kept"

    monkeypatch.setattr(socket, "getaddrinfo", slowly)
    with asyncio.Runner(loop_factory=make_loop) as runner:
        runner.run(ask())


async def test_a_node_that_continues_behind_its_page_loses_the_connection() -> None:
    callers: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()
    async with await asyncio.start_server(lambda *both: callers.put_nowait(both), "127.0.0.1", 0) as server:
        page = asyncio.create_task(PageReader(f"127.0.0.1:{server.sockets[0].getsockname()[1]}").get("/"))
        reader, writer = await callers.get()
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
        assert await page == b"ok"

        writer.write(b"and more")

        assert await reader.read() == b""
        writer.close()


@pytest.mark.parametrize(
    ("response", "outcome"),
    [
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 404 \r\ncontent-length: 2\r\n\r\nno", (404, b"no")),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n", (200, b"ok")),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nokHTTP/1.1 500 \r\ncontent-length: 1\r\n\r\nx", (200, b"ok")),
        (b"SSH-2.0\r\n", "invalid HTTP response"),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\ncontent-length: 3\r\n\r\nok", "invalid HTTP response"),
        (b"HTTP/1.1 200 OK\r\na: " + b"b" * 20_000, "headers too large"),
    ],
    ids=["interim", "chunks", "a second response", "not HTTP", "two lengths", "long head"],
)
async def test_a_response_is_read_or_refused(response, outcome) -> None:
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        asking = fetch(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", None, "GET", "/", [], b"", 60)
        if isinstance(outcome, tuple):
            assert await asking == outcome
        else:
            with pytest.raises(ConnectFailed, match=outcome):
                await asking


@pytest.mark.parametrize(("target", "header"), [("/ HTTP/1.1\r\na: b", "c"), ("/", "c\r\na: b")])
def test_a_request_cannot_inject_a_header(target, header) -> None:
    with pytest.raises(ValueError, match="invalid HTTP"):
        request_head("GET", target, [("idempotency-key", header)])
