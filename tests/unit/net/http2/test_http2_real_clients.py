"""What real HTTP/2 and gRPC clients do is accepted, at any rate and for any length of time."""

import asyncio

import hpack
import pytest

from replog.net.http2.wire import ErrorCode
from tests.unit.net.http2.frames_of_http2 import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GET,
    GOAWAY,
    HEADER_TABLE_SIZE,
    HEADERS,
    PING,
    PRIORITY,
    RST,
    SETTINGS,
    SLOW,
    call,
    frame,
    message,
    request,
    settings,
    u32,
)
from tests.unit.net.http2.test_http2_limits import HELLO, WIDE, ended_with
from tests.unit.net.wire import RawClient, Site

pytestmark = pytest.mark.usefixtures("own_clock")

A_PING = frame(PING, 0, 0, bytes(8))


@pytest.fixture
def low_flood_limit(monkeypatch):
    monkeypatch.setattr("replog.net.http2.limits.COST_MAX", 100)
    monkeypatch.setattr("replog.net.http2.limits.REFILL_PER_SECOND", 1)


def unary(number, method="Echo"):
    return request(number, call(method), end=False) + frame(DATA, END_STREAM, number, message(b"x"))


def talk(number):
    return request(number, call("Talk"), end=False) + frame(DATA, 0, number, message(b"x"))


def cancel(number):
    return frame(RST, 0, number, u32(8))


# What a client sends for a stream number, how long it waits, and what it sends then.
HABITS = {
    "a ping after each response": (unary, 0, lambda n: A_PING),
    "a ping after each error": (lambda n: request(n, call("Nothing")), 0, lambda n: A_PING),
    "a ping after each message": (
        lambda n: frame(DATA, 0, 1, message(b"x")) if n > 1 else talk(1),
        0,
        lambda n: A_PING,
    ),
    "a cancellation that crosses the response": (unary, 0, cancel),
    "a stream that is cancelled after its first response": (talk, 0, cancel),
    "calls that miss a short deadline": (lambda n: unary(n, "Keep"), 0.1, cancel),
    "a priority for each request": (request, 0, lambda n: frame(PRIORITY, 0, n, bytes(5))),
}


@pytest.mark.long
@pytest.mark.usefixtures("low_flood_limit")
@pytest.mark.parametrize("habit", HABITS)
async def test_control_frames_that_follow_from_real_work_are_no_flood(habit):
    first, seconds, then = HABITS[habit]
    client = RawClient(Site(), WIDE)

    for number in range(1, 600, 2):
        client.send(first(number))
        await client.settle(3)
        await asyncio.sleep(seconds)
        client.send(then(number))

    assert ended_with(client) is None


@pytest.mark.usefixtures("low_flood_limit")
async def test_an_occasional_request_does_not_hide_rapid_resets():
    client = RawClient(Site(), WIDE)

    for first in range(1, 1_000, 100):
        client.send(unary(first) + b"".join(request(n, SLOW) + cancel(n) for n in range(first + 2, first + 100, 2)))
        await client.settle()

    assert ended_with(client) is ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.parametrize("shrinks_at", [0, 2, None])
async def test_a_client_may_use_its_header_table_until_it_shrinks_it(shrinks_at):
    """Go's client before 1.20 acknowledges a table size of 0, and never applies it."""
    client, encoder = RawClient(Site(), HELLO), hpack.Encoder()

    for n in range(5):
        if n == shrinks_at:
            encoder.header_table_size = 0
        head = encoder.encode([*call("Echo"), ("grpc-timeout", f"{n % 2 + 1}S")])
        client.send(frame(HEADERS, END_HEADERS, 2 * n + 1, head) + frame(DATA, END_STREAM, 2 * n + 1, message(b"x")))
    await client.settle()

    assert [found.stream_id for found in client.frames() if found.type == DATA] == [1, 3, 5, 7, 9]


async def test_a_header_block_that_one_connection_cached_still_fills_the_table_of_another():
    encoder = hpack.Encoder()
    adds, refers = encoder.encode(GET), encoder.encode(GET)
    RawClient(Site(), HELLO + request(1) + frame(HEADERS, END_HEADERS | END_STREAM, 3, adds))

    for _ in range(2):
        client = RawClient(Site(), HELLO)
        client.send(frame(HEADERS, 5, 1, adds) + frame(HEADERS, 5, 3, refers))
        await client.settle()
        assert [found.stream_id for found in client.frames() if found.type == DATA] == [1, 3]


@pytest.mark.parametrize("size", [0, 100])
@pytest.mark.parametrize("is_in_flight", [False, True])
async def test_a_smaller_table_of_the_client_is_confirmed_in_the_next_header_block(size, is_in_flight):
    client = RawClient(Site(), HELLO + unary(1) + (talk(3) if is_in_flight else b""))
    await client.settle()
    client.frames()

    client.send(settings((HEADER_TABLE_SIZE, size)) + (frame(DATA, END_STREAM, 3) if is_in_flight else b""))
    await client.settle()
    client.send(unary(5) + unary(7))
    await client.settle()

    acknowledgement, *found = client.frames()
    assert (acknowledgement.type, acknowledgement.flags) == (SETTINGS, {"ACK"})
    decoder = hpack.Decoder()
    decoder.max_allowed_table_size = size  # it then refuses a block that leaves the table larger
    assert [decoder.decode(each.data) for each in found if each.type == HEADERS][-1] == [("grpc-status", "0")]


async def test_a_second_goaway_never_names_a_later_stream():
    client = RawClient(Site(), HELLO + request(1, SLOW))
    client.site.slots.drain()

    client.send(request(3) + frame(PING, ACK, 1, bytes(8)))
    await client.settle()

    assert [found.last_stream_id for found in client.frames() if found.type == GOAWAY] == [1, 1]


@pytest.mark.parametrize("method", ["Keep", "Watch"])
@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        ({":method": "GET"}, {":status": "405", "allow": "POST"}),
        ({":method": "PUT"}, {":status": "405", "allow": "POST"}),
        ({"origin": "http://page.example"}, {":status": "200", "grpc-status": "7"}),
        ({"origin": "null"}, {":status": "200", "grpc-status": "7"}),
    ],
)
async def test_a_call_must_be_a_post_and_not_from_a_web_page(method, headers, expected):
    client = RawClient(Site(), HELLO)
    head = tuple((dict(call(method)) | headers).items())

    for number in (1, 3, 5):  # the later ones find their header block cached
        client.send(request(number, head, end=False) + frame(DATA, END_STREAM, number, message(b"x")))
    await client.settle()

    responses = [dict(hpack.Decoder().decode(found.data)) for found in client.frames() if found.type == HEADERS]
    assert [expected.items() <= each.items() for each in responses] == [True] * 3
    assert not client.site.calls
    assert not client.site.conversations
