"""What the HTTP/1.1 parser accepts and refuses, with h11 as a second opinion."""

import asyncio
import random
import re
from contextlib import suppress

import h11
import pytest

from replog.net.http1 import Response
from tests.unit.net.test_http1 import CHUNKED, GET, STREAM, Client
from tests.unit.net.wire import Site

pytestmark = pytest.mark.usefixtures("own_clock")
POST = b"POST / HTTP/1.1\r\nHost: x\r\n"
UPGRADE = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"
REFUSALS = {
    "no host": (b"GET / HTTP/1.1\r\n\r\n", 400),
    "two hosts": (POST + b"Host: x\r\n\r\n", 400),
    "no version": (b"GET /\r\n\r\n", 400),
    "another protocol": (b"GET / RTSP/1.0\r\n\r\n", 400),
    "a space in the target": (b"GET /a b HTTP/1.1\r\nHost: x\r\n\r\n", 400),
    "bare line feeds": (b"GET / HTTP/1.1\nHost: x\n\n", 400),
    "a bare line feed at the end": (POST + b"\n", 400),
    "a bare carriage return": (POST + b"A: b\rContent-Length: 1\r\n\r\n", 400),
    "a folded header": (POST + b"A: b\r\n c\r\n\r\n", 400),
    "a space before the colon": (POST + b"Content-Length : 1\r\n\r\n", 400),
    "a zero byte": (POST + b"A: \0\r\n\r\n", 400),
    "two lengths": (POST + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
    "a signed length": (POST + b"Content-Length: +1\r\n\r\n", 400),
    "an empty length": (POST + b"Content-Length:\r\n\r\n", 400),
    "a length of many digits": (POST + b"Content-Length: " + b"0" * 5000 + b"\r\n\r\n", 400),
    "a length and chunks": (POST + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
    "those with an upgrade": (POST + UPGRADE + b"Transfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n", 400),
    "another coding": (POST + b"Transfer-Encoding: gzip, chunked\r\n\r\n", 501),
    "an empty coding": (POST + b"Transfer-Encoding:\r\n\r\n", 400),
    "two codings": (POST + b"Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n\r\n", 501),
    "a tunnel": (b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n", 501),
    "a chunk with a wrong end": (CHUNKED + b"1\r\naXX0\r\n\r\n", 400),
    "a line feed in an extension": (CHUNKED + b"1;a\nb\r\na\r\n0\r\n\r\n", 400),
    "a long target": (b"GET /" + b"a" * 20_000, 431),
    "a long extension": (CHUNKED + b"1;" + b"a" * 30_000, 431),
    "long trailers": (CHUNKED + b"0\r\n" + b"a: b\r\n" * 5_000, 431),
    "large chunks": (CHUNKED + (b"100000\r\n" + bytes(0x100000) + b"\r\n") * 5, 413),
}


@pytest.mark.parametrize("name", REFUSALS)
async def test_an_invalid_request_ends_the_connection_before_the_next_one(name):
    data, status = REFUSALS[name]
    client = Client(Site())

    answer = await client.send(data + GET)

    assert answer.startswith(b"HTTP/1.1 %d " % status)
    assert (client.requests, client.wire.is_over, client.site.slots.unfinished.used) == ([], True, 0)


@pytest.mark.parametrize("data", [b"GET / HT", POST + b"Content-Length: 2\r\n\r\na", CHUNKED + b"1\r\na\r\n"])
async def test_a_truncated_request_is_refused(data):
    await (client := Client(Site())).send(data)
    client.http1.eof_received()

    assert (await client.send(b"")).startswith(b"HTTP/1.1 400 ")


async def test_a_stream_for_http_1_0_has_no_chunks_and_ends_with_the_connection():
    await (client := Client(Site())).send(STREAM.replace(b"1.1", b"1.0"))
    client.site.go.set()

    head, _, body = (await client.send(b"")).partition(b"\r\n\r\n")

    assert (set(body), client.wire.is_over) == ({ord("p")}, True)
    assert head.endswith(b"connection: close")


@pytest.mark.parametrize(
    "response",
    [
        Response(200, b"", "text/plain\r\nset-cookie: a"),
        Response(200, b"", headers=(("allow", "GET\nset-cookie: a"),)),
        Response(200, b"", headers=(("set-cookie: a\r\nb", ""),)),
        Response(101, b""),
    ],
)
async def test_a_response_cannot_inject_a_header(response):
    client = Client(Site())
    client.site.page = lambda _: asyncio.sleep(0, response)

    answer = await client.send(GET)

    assert answer.startswith(b"HTTP/1.1 500 ")
    assert b"set-cookie" not in answer


# -- generated requests ---------------------------------------------------------------------------


def valid_request(rng):
    method = rng.choice([b"GET", b"POST", b"PUT", b"FLUSH", b"get", b"M-SEARCH"])
    target = rng.choice([b"/", b"/a/b", b"*", b"a", b"/%zz{}"]) + rng.choice([b"", b"?a=b#c"])
    others = [b"Accept: */*", b"X:", b"x:\t a b \t", b"X: \xfc", b"Connection: keep-alive", b"Proxy-Connection: close"]
    headers = [rng.choice([b"Host: x", b"hOST:"]), *rng.sample([*others, UPGRADE[:-2]], rng.randrange(4))]
    parts = rng.choices([b"a", b"\r\n", b"\r\n\r\n", b"\n", GET, b"0\r\n\r\n", bytes(5000)], k=rng.randrange(4))
    body = b"".join(parts)
    if rng.random() < 0.5:
        headers.append(rng.choice([b"Transfer-Encoding: chunked", b"transfer-encoding:Chunked "]))
        body = b"".join(b"%X%b\r\n%b\r\n" % (len(each), rng.choice([b"", b";a=b"]), each) for each in parts)
        body += rng.choice([b"0\r\n\r\n", b"00\r\nHost: y\r\n\r\n"])
    elif body or rng.random() < 0.5:
        headers.append(rng.choice([b"Content-Length: %d", b"content-length:0%d "]) % len(body))
    rng.shuffle(headers)
    return b"%b %b HTTP/1.1\r\n%b\r\n\r\n%b" % (method, target, b"\r\n".join(headers), body)


def damaged(rng, data):
    insertions = [b"", b" ", b"\t", b"\r", b"\n", b"\r\n", b"\0", b":", b",", b";", b"1", b"-", b"\x0b", b"\x7f"]
    insertions += [b"Content-Length: 3\r\n", b"Transfer-Encoding: chunked\r\n", b"Host: z\r\n"]
    at = rng.choice([each.end() for each in re.finditer(rb"[ :;\r\n0-9]", data)]) - rng.randrange(2)
    return data[:at] + rng.choice(insertions) + data[at + rng.randrange(2) :]


def read_by_h11(data):
    connection, requests = h11.Connection(h11.SERVER), []
    connection.receive_data(data)
    with suppress(h11.ProtocolError):
        while (event := connection.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Request):
                head, body = event, b""
            elif isinstance(event, h11.Data):
                body += event.data
            else:
                headers = {name.decode(): value.decode("latin-1").lower() for name, value in head.headers}
                requests.append((head.method.decode(), head.target.decode().partition("?")[0], headers, body))
                connection.send(h11.Response(status_code=204, headers=[]))
                connection.send(h11.EndOfMessage())
                connection.start_next_cycle()
    return requests


async def read_by_server(rng, data):
    client = Client(Site())
    ends = [each.start() for each in re.finditer(rb"[\r\n]", data)]
    cuts = sorted({*rng.choices(ends, k=rng.randrange(8)), rng.randrange(len(data))} - {0})
    for start, end in zip([0, *cuts], [*cuts, None], strict=True):
        await client.send(data[start:end])
    client.wire.abort()
    return [
        (each.method, each.path, {name: value.lower() for name, value in each.headers.items()}, each.body)
        for each in client.requests
    ]


async def test_valid_pipelines_are_read_as_h11_reads_them():
    for seed in range(150):
        rng = random.Random(seed)
        data = b"".join(valid_request(rng) for _ in range(3))

        assert await read_by_server(rng, data) == (expected := read_by_h11(data)), seed
        assert len(expected) == 3


async def test_no_damaged_request_is_served_that_h11_refuses_or_reads_differently():
    for seed in range(400):
        rng = random.Random(seed)
        data = damaged(rng, valid_request(rng)) + GET

        served = await read_by_server(rng, data)

        assert served == read_by_h11(data)[: len(served)], (seed, data.replace(bytes(5000), b"..."))
