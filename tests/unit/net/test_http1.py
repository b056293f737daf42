"""HTTP/1.1 with clients that are fast, slow, or never read; and ``curl`` as a second opinion."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from replog.net import http1
from replog.net.http1 import HttpRequest, Response
from tests.unit.net.served_site import serving
from tests.unit.net.wire import MIB, Site, Wire

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
SLOW = b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n"
STREAM = b"GET /stream HTTP/1.1\r\nHost: x\r\n\r\n"
CHUNKED = b"POST /b HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


class Client:
    """Without a network: what it sends is a method's argument, what it gets lies in `wire`."""

    def __init__(self, site: Site, upgrades: dict[str, http1.Upgrade] | None = None) -> None:
        self.wire = Wire()
        slot = site.slots.take(self.wire, "client:1")
        assert slot is not None
        self.requests: list[HttpRequest] = []
        self.site = site
        self.http1 = http1.Http1(self._page, upgrades or {}, slot)
        self.wire.set_protocol(self.http1)
        self.http1.connection_made(self.wire)

    async def _page(self, request: HttpRequest) -> Response:
        self.requests.append(request)
        return await self.site.page(request)

    async def send(self, data: bytes) -> bytes:
        """Returns what has come back so far."""
        if self.wire.is_open:
            protocol = self.wire.get_protocol()
            assert isinstance(protocol, asyncio.Protocol)
            protocol.data_received(data)
        for _ in range(30):
            await asyncio.sleep(0)
        return bytes(self.wire.written)


@pytest.fixture
async def client(own_clock: None) -> AsyncIterator[Client]:
    client = Client(Site())
    yield client
    client.wire.abort()
    await asyncio.sleep(0)


async def test_requests_that_come_together_are_answered_in_order(client: Client) -> None:
    requests = b"".join(b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % n for n in range(5))

    answers = await client.send(requests)

    assert answers.count(b"HTTP/1.1 200 OK") == 5
    assert [request.path for request in client.requests] == [f"/{n}" for n in range(5)]


async def test_a_body_may_come_in_chunks_and_single_bytes(client: Client) -> None:
    for byte in CHUNKED + b"5\r\nhello\r\n6;x=y\r\n world\r\n0\r\nTrailer: x\r\n\r\n":
        await client.send(bytes((byte,)))

    [request] = client.requests
    assert request.body == b"hello world"


async def test_a_client_that_asks_whether_to_continue_is_told(client: Client) -> None:
    head = b"POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: "

    assert (await client.send(head + b"5\r\n\r\n")).startswith(b"HTTP/1.1 100 ")
    assert b"HTTP/1.1 200 OK" in await client.send(b"hello")
    assert b"HTTP/1.1 413 " in await client.send(head + b"5000000\r\n\r\n")
    assert client.wire.is_over


async def test_a_whole_url_names_a_path(client: Client) -> None:
    await client.send(b"GET HTTP://x:1/livez?a=http://b HTTP/1.1\r\nHost: x\r\n\r\n")

    assert (client.requests[0].path, client.requests[0].query) == ("/livez", "a=http://b")


@pytest.mark.usefixtures("own_clock")
async def test_a_body_is_counted_and_forgotten() -> None:
    site = Site()
    site.slots.connection_bytes_max = MIB
    client = Client(site)

    await client.send(CHUNKED + b"f0000\r\n" + bytes(0xF0000) + b"\r\n")
    assert site.slots.unfinished.used == 0xF0000
    answer = await client.send(b"f0000\r\n" + bytes(0xF0000) + b"\r\n")

    assert b"HTTP/1.1 503 " in answer
    assert client.wire.has_said_eof
    assert not site.slots.unfinished.used


@pytest.mark.usefixtures("own_clock")
async def test_a_client_that_does_not_read_gets_no_further_answers() -> None:
    site = Site()
    site.answer_bytes = 100_000
    client = Client(site)
    client.wire.is_read = False

    await client.send(GET * 100)
    assert len(client.requests) == 1

    client.wire.is_read = True
    client.wire.read()
    assert (await client.send(b"")).count(b"HTTP/1.1 200 OK") >= 2


async def test_a_stream_goes_as_fast_as_its_client_reads_and_ends_with_it(client: Client) -> None:
    site = client.site
    client.wire.is_read = False

    await client.send(STREAM)
    sent = site.parts
    assert sent == 7, "what the connection takes, and one"
    await client.send(b"")
    assert site.parts == sent

    client.wire.is_read = True
    client.wire.read()
    await client.send(b"")
    assert site.parts > sent
    client.wire.abort()
    await client.send(b"")
    assert not site.streams


async def test_behind_a_stream_that_ends_the_next_request_is_answered(client: Client) -> None:
    await client.send(STREAM + GET)
    client.site.go.set()

    answers = await client.send(b"")

    assert b"ppp\r\n0\r\n\r\nHTTP/1.1 200 OK" in answers
    assert answers.endswith(b"x" * 100)


async def test_a_stream_that_fails_is_cut_so_that_no_client_takes_it_for_whole(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    answer = await client.send(STREAM.replace(b"stream", b"broken"))

    assert answer.endswith(b"p\r\n")
    assert not client.wire.is_open
    assert "no more" in caplog.text


async def test_the_head_of_a_stream_may_be_asked_for_alone(client: Client) -> None:
    answers = await client.send(STREAM.replace(b"GET", b"HEAD") + GET)

    assert not client.site.parts
    assert answers.count(b"HTTP/1.1 200 OK") == 2


@pytest.mark.usefixtures("own_clock")
async def test_a_client_that_takes_nothing_of_a_stream_for_long_is_disconnected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http1.connection, "ANSWER_SECONDS_MAX", 0.02)
    client = Client(Site())
    client.wire.is_read = False

    await client.send(STREAM)
    async with asyncio.timeout(5):
        while client.wire.is_open or client.site.streams:
            await asyncio.sleep(0.005)


async def test_a_half_closed_connection_gets_its_answers_and_ends(client: Client) -> None:
    await client.send(SLOW + GET)

    assert client.http1.eof_received()
    client.site.go.set()
    answers = await client.send(b"")

    assert answers.count(b"HTTP/1.1 200 OK") == 2
    assert not client.wire.is_open


@pytest.mark.usefixtures("own_clock")
async def test_an_upgrade_hands_over_the_bytes_behind_it() -> None:
    class Other(asyncio.Protocol):
        received = b""

        def data_received(self, data: bytes) -> None:
            self.received += data

    def fail(_request: HttpRequest) -> asyncio.Protocol:
        raise ValueError("no")

    other = Other()
    client = Client(Site(), {"other": lambda _request: other, "full": lambda _: Response(503, b"full"), "bad": fail})
    head = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: "

    assert b"HTTP/1.1 503 " in await client.send(head + b"full\r\n\r\n")
    assert b"HTTP/1.1 500 " in await client.send(head + b"bad\r\n\r\n")
    assert b"HTTP/1.1 200 " in await client.send(head + b"h2c\r\n\r\n"), "a name that is not known is ignored"
    assert b"HTTP/1.1 101 " in await client.send(head + b"other\r\n\r\nHTTP/1.1 \0")
    await client.send(b"more")
    assert other.received == b"HTTP/1.1 \0more"


async def test_a_refusal_reaches_a_client_that_still_sends() -> None:
    """Over a real socket, where closing with unread bytes would throw it away."""
    async with serving() as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 50000000\r\n\r\n" + bytes(3 * MIB))

        assert (await reader.read()).startswith(b"HTTP/1.1 413 ")

        writer.close()


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
@pytest.mark.parametrize("version", ["--http1.0", "--http1.1", "--http2", "--http2-prior-knowledge"])
async def test_curl(version: str, tmp_path: Path) -> None:
    async def curl(*arguments: str) -> bytes:
        command = ("curl", "-sS", "--max-time", "20", version, *arguments)
        process = await asyncio.create_subprocess_exec(*command, stdout=-1, stderr=-1)
        out, errors = await process.communicate()
        assert process.returncode == 0, errors
        return out

    large, too_large = tmp_path / "large", tmp_path / "too_large"
    large.write_bytes(bytes(1_000_000))
    too_large.write_bytes(bytes(5_000_000))
    async with serving() as site:
        url = f"http://{site.address}/"
        assert await curl(url) == b"x" * 100
        assert b"content-length: 100" in await curl("--head", url)
        assert await curl("--data-binary", f"@{large}", url) == b"x" * 100
        assert b"413" in await curl("--data-binary", f"@{too_large}", "-w", "%{http_code}", url)
        site.answer_bytes = 20 * MIB
        assert len(await curl(url)) == 20 * MIB
