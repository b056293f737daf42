"""HTTP on a node's one address: its answers, and that neither rubbish nor slowness holds it up."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
from prometheus_client import CollectorRegistry, Counter
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from replog.errors import PortTaken
from replog.net import http1, listener
from replog.net.http1 import HttpRequest
from replog.node.pages import MonitoringPages
from tests.integration.door import Door


class Broken(Collector):
    """Raises when it is scraped, not when it is registered."""

    armed = False

    def collect(self) -> Iterator[Metric]:
        if self.armed:
            raise ValueError("no numbers today")
        return iter(())


class Site:
    """A node's pages, whose health a test sets."""

    def __init__(self) -> None:
        self.not_alive = ""
        self.not_ready = ""
        self.registry = CollectorRegistry()
        pages = MonitoringPages(self.registry, alive=lambda: self.not_alive, ready=lambda: self.not_ready)
        self.door = Door(handle=pages.answer)
        self.port = 0

    async def ask(self, data: bytes) -> tuple[int, bytes]:
        """Send `data`, read to the end: status and body (0 when nothing came)."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(data)
        try:
            answer = await reader.read()
        except ConnectionError:
            answer = b""
        writer.close()
        if not answer:
            return 0, b""
        head, _, body = answer.partition(b"\r\n\r\n")
        assert b"content-length: " in head
        return int(head.split(b" ")[1]), body

    async def get(self, path: str) -> tuple[int, bytes]:
        return await self.ask(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())


@asynccontextmanager
async def serving() -> AsyncIterator[Site]:
    site = Site()
    site.port = int((await site.door.bind("127.0.0.1:0")).rpartition(":")[2])
    await site.door.start()
    try:
        yield site
    finally:
        await site.door.stop(0.0)


async def test_metrics_are_those_of_the_registry() -> None:
    async with serving() as site:
        Counter("replog_things", "Things", registry=site.registry).inc(3)
        status, body = await site.get("/metrics")

    assert status == 200
    assert b"replog_things_total 3.0" in body


async def test_health_is_told_with_one_line_why_not() -> None:
    async with serving() as site:
        assert await site.get("/livez") == (200, b"ok\n")
        assert await site.get("/readyz?verbose") == (200, b"ok\n")
        site.not_ready = "no leader\nis known"
        assert await site.get("/livez") == (200, b"ok\n")
        assert await site.get("/readyz") == (503, b"no leader is known\n")
        site.not_alive = "failed: disk"
        assert await site.get("/livez") == (503, b"failed: disk\n")
        assert await site.get("/readyz") == (503, b"failed: disk\n")


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET /nothing HTTP/1.0\r\n\r\n", 404),
        (b"GET /../etc/passwd HTTP/1.0\r\n\r\n", 404),
        (b"POST /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhello", 405),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"\x16\x03\x01\x02\x00\x01\r\n\r\n", 400),
        (b"\x00\x00\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"x" * 20_000 + b"\r\n\r\n", 431),
    ],
)
async def test_what_it_does_not_serve_has_its_status(data: bytes, status: int) -> None:
    async with serving() as site:
        assert (await site.ask(data))[0] in (status, 0 if status == 431 else status)
        assert (await site.get("/livez"))[0] == 200


async def test_a_connection_serves_one_request_after_another_also_those_that_come_together() -> None:
    async with serving() as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\nHEAD /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        first = await reader.readuntil(b"ok\n")
        second = await reader.readuntil(b"\r\n\r\n")
        writer.write(b"GET /readyz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        third = await reader.read()
        writer.close()

    assert [answer.split(b"\r\n")[0] for answer in (first, second, third)] == [b"HTTP/1.1 200 OK"] * 3
    assert second.endswith(b"cache-control: no-store\r\n\r\n"), "HEAD has no body"
    assert third.endswith(b"ok\n")


async def test_a_collector_that_raises_costs_one_answer() -> None:
    async with serving() as site:
        broken = Broken()
        site.registry.register(broken)
        broken.armed = True

        assert await site.get("/metrics") == (500, b"a collector failed: ValueError: no numbers today\n")
        assert (await site.get("/livez"))[0] == 200


async def test_a_slow_request_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http1.connection, "REQUEST_SECONDS_MAX", 0.05)
    async with serving() as site:
        assert (await site.ask(b"GET / HT"))[0] == 408


async def test_a_client_that_says_nothing_frees_its_slot_for_a_client_that_asks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A thousand silent connections keep no probe out."""
    async with serving() as site:
        site.door.slots.held.limit = 3
        silent = [await asyncio.open_connection("127.0.0.1", site.port) for _ in range(10)]

        assert [(await site.get("/livez"))[0] for _ in range(5)] == [200] * 5
        assert len(site.door.slots) <= 3
        monkeypatch.setattr(listener, "GREETING_SECONDS_MAX", 0.05)
        late, writer = await asyncio.open_connection("127.0.0.1", site.port)
        async with asyncio.timeout(5):
            assert await late.read() == b"", "who says nothing for long is let go anyway"
        writer.close()
        for _, writer in silent:
            writer.close()


async def test_a_reader_that_never_reads_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http1.connection, "ANSWER_SECONDS_MAX", 0.1)
    async with serving() as site:
        things = Counter("replog_things", "x" * 1000, ["name"], registry=site.registry)
        for number in range(200):
            things.labels(f"{number:050000}")
        _, writer = await asyncio.open_connection("127.0.0.1", site.port, limit=1)
        greedy = writer.transport
        assert isinstance(greedy, asyncio.Transport)
        greedy.pause_reading()
        writer.write(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        async with asyncio.timeout(10):
            while not len(site.door.slots):
                await asyncio.sleep(0.005)
            while len(site.door.slots):
                await asyncio.sleep(0.005)
        writer.close()

        assert (await site.get("/livez"))[0] == 200


async def test_a_taken_port_is_named() -> None:
    async with serving() as site:
        with pytest.raises(PortTaken, match=f"cannot listen on 127.0.0.1:{site.port}: the port is taken"):
            await Door().bind(f"127.0.0.1:{site.port}")


async def test_a_port_that_is_taken_between_bind_and_listen_is_named() -> None:
    first, second = Door(), Door()
    address = await first.bind("127.0.0.1:0")

    async def race():
        await second.bind(address)  # Linux allows it until one of them listens
        await first.start()
        await second.start()

    try:
        with pytest.raises(PortTaken, match=f"cannot listen on {address}: the port is taken"):
            await race()
    finally:
        await first.stop()
        await second.stop()


async def test_an_address_of_another_machine_cannot_be_bound() -> None:
    with pytest.raises(PortTaken, match=r"192\.0\.2\.1"):
        await Door().bind("192.0.2.1:0")


async def test_a_name_of_several_addresses_has_one_port_on_all_of_them() -> None:
    door = Door()
    address = await door.bind("[::]:0")
    await door.start()
    port = int(address.rpartition(":")[2])
    try:
        for host in ("127.0.0.1", "::1"):
            _, writer = await asyncio.open_connection(host, port)
            writer.close()
    finally:
        await door.stop(0.0)


async def test_stopping_ends_open_connections() -> None:
    async with serving() as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"GET")
        async with asyncio.timeout(5):
            while not len(site.door.slots):
                await asyncio.sleep(0.005)
            await site.door.stop()
            with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                await reader.readexactly(1)
        writer.close()


async def test_a_wrong_method_is_told_the_allowed_ones() -> None:
    async with serving() as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"DELETE /livez HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        response = await reader.read()
        writer.close()

    assert response.startswith(b"HTTP/1.1 405")
    assert b"allow: GET, HEAD\r\n" in response


@pytest.mark.parametrize("accept", ["", "*/*", "text/plain; version=0.0.4"])
async def test_metrics_are_labelled_with_a_version_that_the_scraper_accepts(accept: str) -> None:
    pages = MonitoringPages(CollectorRegistry(), alive=str, ready=str)

    response = pages._metrics(HttpRequest(method="GET", path="/metrics", headers={"accept": accept}))

    assert "version=0.0.4" in response.content_type
