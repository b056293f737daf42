"""Generated URLs arrive as they were meant, over HTTP/1.1 and HTTP/2 alike."""

import asyncio
import json
import random
import re
from contextlib import aclosing
from urllib.parse import parse_qsl, unquote

import h2.config
import h2.connection
import h2.events
import pytest

from replog.net.http1 import Response
from tests.integration.door import Door

LETTERS = 'az09-._~üß€𝄞Ã\x85\xa0/=;:@?&+%# "<>\\^`{|}[]\t\n\0'


async def echo(request):
    return Response(200, json.dumps([request.path, request.query]).encode() + b"\n")


@pytest.fixture
async def address():
    door = Door(handle=echo)
    host, _, port = (await door.bind("127.0.0.1:0")).rpartition(":")
    await door.start()
    yield host, int(port)
    await door.stop(0.0)


async def exchange(address, parts):
    """Send `parts` so that the server reads them separately, and yield what it answers."""
    reader, writer = await asyncio.open_connection(*address)
    try:
        for part in parts:
            writer.write(part)
            for _ in range(3):
                await asyncio.sleep(0)
        while data := await reader.read(65536):
            yield data
    finally:
        writer.close()
        await writer.wait_closed()


async def over_http1(address, targets, rng):
    """The requests are pipelined, and cut at random places."""
    sent = b"".join(b"GET %b HTTP/1.1\r\nhost: n1\r\n\r\n" % each for each in targets)
    sent = sent.removesuffix(b"\r\n") + b"connection: close\r\n\r\n"
    cuts = sorted(rng.sample(range(len(sent)), rng.randrange(8)))
    parts = [sent[start:end] for start, end in zip([0, *cuts], [*cuts, None], strict=True)]
    received = b"".join([data async for data in exchange(address, parts)])
    return [json.loads(each) for each in re.findall(rb"\r\n\r\n(\[.*)\n", received)]


async def over_http2(address, targets):
    client = h2.connection.H2Connection(h2.config.H2Configuration(validate_outbound_headers=False))
    client.initiate_connection()
    bodies, open_streams = {}, len(targets)
    for target in targets:
        fields = {":method": "GET", ":scheme": "http", ":authority": "n1", ":path": target}
        client.send_headers(number := client.get_next_available_stream_id(), [*fields.items()], end_stream=True)
        bodies[number] = b""
    async with aclosing(exchange(address, [client.data_to_send()])) as received:
        while open_streams:
            for event in client.receive_data(await anext(received)):
                if isinstance(event, h2.events.DataReceived):
                    bodies[event.stream_id] += event.data
                open_streams -= isinstance(event, h2.events.StreamEnded)
    return [json.loads(each) for each in bodies.values()]


def generated(rng):
    """Return the segments and parameters of a URL, and one way of writing it."""

    def text():
        return "".join(rng.choices(LETTERS, k=rng.randrange(1, 6)))

    def written(text, reserved):
        escaped = (each <= " " or each in reserved or rng.random() < 0.2 for each in text)
        return "".join(
            "%" + rng.choice([str.upper, str.lower])(each.encode().hex("%")) if is_escaped else each
            for each, is_escaped in zip(text, escaped, strict=True)
        )

    segments = [text() for _ in range(rng.randrange(1, 4))]
    parameters = [(text(), text()) for _ in range(rng.randrange(3))]
    url = rng.choice(["", "", "http://n1", "HTTPS://n1:7000"])
    url += "".join("/" + written(each, "/?%#") for each in segments)
    query = "&".join(f"{written(name, '&=+%#')}={written(value, '&+%#')}" for name, value in parameters)
    return segments, parameters, (f"{url}?{query}" if query else url).encode()


async def test_a_url_means_the_same_over_both_protocols(address):
    for seed in range(60):
        rng = random.Random(seed)
        urls = [generated(rng) for _ in range(4)]
        targets = [target for _, _, target in urls]

        found = await over_http1(address, targets, rng)

        assert found == await over_http2(address, targets), seed
        for (path, query), (segments, parameters, _) in zip(found, urls, strict=True):
            assert ([*map(unquote, path.split("/")[1:])], parse_qsl(query)) == (segments, parameters), seed


async def test_both_protocols_agree_on_bytes_that_are_no_valid_url(address):
    for seed in range(40):
        rng = random.Random(seed)
        targets = [bytes(rng.choices(b"a/?%#&:\x80\xbc\xc3\xe2\xff", k=8)) for _ in range(4)]
        assert await over_http1(address, targets, rng) == await over_http2(address, targets), seed
