"""What a client may not do to a server over HTTP/2, and how it is told so."""

from __future__ import annotations

import asyncio
import gc
import gzip
import tracemalloc
from weakref import WeakSet

import hpack
import pytest

from replog.net.grpc.unary import _response_parts
from replog.net.http2 import limits
from replog.net.http2.wire import ErrorCode
from tests.performance.calls import CallCounter
from tests.unit.net.http2.frames_of_http2 import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_SIZE,
    GET,
    GOAWAY,
    HEADERS,
    INITIAL_WINDOW,
    POST,
    PREFACE,
    RST,
    SETTINGS,
    SLOW,
    WINDOW,
    block,
    call,
    frame,
    message,
    request,
    settings,
    u32,
)
from tests.unit.net.wire import MIB, RawClient, Site, Wire

pytestmark = pytest.mark.usefixtures("own_clock")

HELLO = PREFACE + settings() + frame(SETTINGS, ACK)
WIDE = PREFACE + settings((INITIAL_WINDOW, 2**31 - 1)) + frame(SETTINGS, ACK) + frame(WINDOW, 0, 0, u32(2**30))


def ended_with(client: RawClient) -> ErrorCode | None:
    codes = [found.error_code for found in client.frames() if found.type == GOAWAY]
    return ErrorCode(codes[-1]) if codes else None


@pytest.mark.parametrize("is_whole", [True, False])
async def test_a_header_block_has_a_limit(is_whole: bool) -> None:
    client = RawClient(Site(), HELLO)

    client.send(frame(HEADERS, END_HEADERS if is_whole else 0, 1, block(GET) + bytes(100_000)))
    if not is_whole:
        client.send(frame(CONTINUATION, 0, 1, b"x"))
    await client.settle()

    assert ended_with(client) is ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.parametrize("has_table", [False, True])
@pytest.mark.parametrize("has_body", [False, True])
async def test_a_long_header_gets_status_431_with_the_limit(has_table: bool, has_body: bool) -> None:
    client, encoder = RawClient(Site(), HELLO), hpack.Encoder()
    encoder.header_table_size = 4096 if has_table else 0
    head = encoder.encode([*GET, ("cookie", "x" * 20_000)], huffman=False)

    client.send(frame(HEADERS, END_HEADERS | (0 if has_body else END_STREAM), 1, head))
    await client.settle()
    (response,) = (dict(hpack.Decoder().decode(each.data)) for each in client.frames() if each.type in (HEADERS, DATA))

    assert response[":status"] == "431"
    assert response["grpc-message"] == "request headers too large: at most 16384 bytes"
    assert client.wire.is_over == has_table


async def test_too_many_headers_cost_their_own_request_only() -> None:
    """Without a table nothing that follows depends on them."""
    client = RawClient(Site(), HELLO)

    client.send(request(1, SLOW) + request(3, GET, *[(f"x-{n}", "x") for n in range(1_000)]) + request(5))
    await client.settle()
    found = client.frames()

    assert [frame.stream_id for frame in found if frame.type == HEADERS and b"headers too large" in frame.data] == [3]
    assert any(frame.type == HEADERS and frame.stream_id == 5 for frame in found)


async def test_a_header_bomb_is_not_unpacked() -> None:
    """One byte each for a header of 4,000 bytes that the table holds."""
    client = RawClient(Site(), PREFACE + settings())
    bomb = block(GET) + b"\x40\x01x\x7f\x81\x1e" + b"x" * 3_968 + b"\xbe" * 10_000

    tracemalloc.start()
    client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, bomb))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert ended_with(client) is ErrorCode.COMPRESSION_ERROR
    assert peak < MIB


@pytest.mark.long
async def test_one_request_too_many_is_refused_and_may_be_tried_again() -> None:
    client = RawClient(Site(), HELLO)
    for n in range(limits.STREAMS_MAX + 1):
        client.send(request(2 * n + 1, SLOW))
    found = client.frames()

    assert [(frame.stream_id, frame.error_code) for frame in found if frame.type == RST] == [(8_193, 7)]
    client.site.go.set()
    await client.settle()
    client.send(request(9_001))
    await client.settle()
    assert any(frame.type == HEADERS and frame.stream_id == 9_001 for frame in client.frames())


async def test_open_requests_are_counted_over_all_connections() -> None:
    site = Site()
    site.slots.unfinished.limit = 400 * limits.STREAM_BYTES  # a half of it for one client
    clients = [RawClient(site, HELLO) for _ in range(3)]
    for client in clients:
        client.send(b"".join(request(2 * n + 1, SLOW) for n in range(128)))
    await clients[0].settle()

    refused = [sum(found.type == RST and found.error_code == 7 for found in client.frames()) for client in clients]
    assert sorted(refused) == [0, 64, 96], "who comes first depends on how busy the machine is"
    site.go.set()
    await clients[0].settle()
    assert not site.slots.unfinished.used


@pytest.mark.slow
@pytest.mark.parametrize("method", ["Keep", "Talk", "Watch"])
@pytest.mark.parametrize("is_whole", [True, False])
async def test_unfinished_requests_keep_no_more_than_the_limit(method: str, is_whole: bool) -> None:
    """Their beginnings, and whole messages behind which more could come."""
    site = Site()
    site.slots.connection_bytes_max = 4 * MIB
    client = RawClient(site, HELLO)
    body = message(bytes(200_000)) if is_whole else message(bytes(200_001))[:-1]

    for n in range(400):
        client.send(request(2 * n + 1, call(method), end=False) + frame(DATA, 0, 2 * n + 1, body))
        while client.wire.is_paused:
            await client.settle(1)
    kept = site.slots.unfinished.used
    await client.settle()

    assert kept <= 4 * MIB
    if method != "Watch" and not (method == "Talk" and is_whole):  # nobody reads it there, or everything at once
        refused = [
            found
            for found in client.frames()
            if (found.type == HEADERS and b"grpc-status\x018" in found.data)
            or (found.type == RST and found.error_code == ErrorCode.REFUSED_STREAM)
        ]
        assert len(refused) > 350
    client.wire.abort()
    await client.settle()
    assert not site.slots.unfinished.used
    assert not site.conversations


async def test_a_body_for_a_page_is_counted() -> None:
    site = Site()
    site.slots.connection_bytes_max = MIB
    client = RawClient(site, HELLO)

    for n in range(20):
        client.send(request(2 * n + 1, POST, end=False) + frame(DATA, 0, 2 * n + 1, bytes(100_000)))
        while client.wire.is_paused:
            await client.settle(1)

    assert site.slots.unfinished.used <= MIB
    for n in range(20):
        client.send(frame(DATA, END_STREAM, 2 * n + 1))
    await client.settle()
    found = client.frames()
    refused = [frame for frame in found if frame.type == HEADERS and b"503" in frame.data]
    assert len(refused) + sum(frame.type == RST for frame in found) == 10
    client.wire.abort()
    await client.settle()
    assert not site.slots.unfinished.used


async def test_half_a_frame_is_counted() -> None:
    site = Site()
    site.slots.unfinished.limit = MIB
    clients = [RawClient(site, HELLO, machine=f"client{number}") for number in range(20)]

    for client in clients:
        client.send(frame(DATA, 0, 1, bytes(200_000))[:-1])
    await clients[0].settle()

    assert site.slots.unfinished.used <= MIB
    assert sum(client.wire.is_over for client in clients) == 15
    assert ended_with(clients[-1]) is ErrorCode.ENHANCE_YOUR_CALM


async def test_a_client_that_does_not_read_is_not_read_from() -> None:
    site = Site()
    client = RawClient(site, WIDE)
    client.wire.is_read = False

    sent = 0
    while not client.wire.is_paused and sent < 100_000:
        client.send(
            request(2 * sent + 1, call("Echo"), end=False) + frame(DATA, 1, 2 * sent + 1, message(bytes(1_000)))
        )
        sent += 1
    assert client.wire.unread_bytes < MIB

    client.wire.read()
    assert not client.wire.is_paused
    assert sum(frame.type == DATA for frame in client.frames()) == sent


async def test_answers_that_no_client_takes_have_a_limit() -> None:
    site = Site()
    site.slots.connection_bytes_max = MIB
    client = RawClient(site, PREFACE + settings((INITIAL_WINDOW, 0)) + frame(SETTINGS, ACK))

    for n in range(20):
        client.send(request(2 * n + 1, call("Echo"), end=False) + frame(DATA, 1, 2 * n + 1, message(bytes(100_000))))
        while client.wire.is_paused:
            await client.settle(1)

    assert site.slots.unfinished.used <= MIB
    resets = [frame for frame in client.frames() if frame.type == RST]
    assert {frame.error_code for frame in resets} == {ErrorCode.ENHANCE_YOUR_CALM}
    assert len(resets) == 10
    client.send(settings((INITIAL_WINDOW, 2**31 - 1)) + frame(WINDOW, 0, 0, u32(2**30)))
    await client.settle()
    assert not site.slots.unfinished.used
    assert sum(len(frame.data) for frame in client.frames() if frame.type == DATA) == 10 * 100_005


async def test_a_method_is_cancelled_with_its_call() -> None:
    client = RawClient(Site(), HELLO)
    client.send(request(1, call("Watch"), end=False))
    await client.settle()

    client.send(frame(RST, 0, 1, u32(8)))
    await client.settle()

    assert not client.site.conversations


@pytest.mark.parametrize("method", ["Keep", "Talk"])
async def test_a_compressed_bomb_is_not_unpacked(method: str) -> None:
    client = RawClient(Site(), HELLO)
    bomb = message(gzip.compress(bytes(20 * MIB)), is_compressed=True)

    tracemalloc.start()
    client.send(request(1, call(method), ("grpc-encoding", "gzip"), end=False) + frame(DATA, END_STREAM, 1, bomb * 1))
    await client.settle()
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert any(b"grpc-status\x018" in frame.data for frame in client.frames() if frame.type == HEADERS)
    assert peak < 10 * MIB


@pytest.mark.slow
async def test_a_large_answer_in_small_frames_is_sent_in_rounds_without_copies() -> None:
    site = Site()
    site.answer_bytes = 8 * MIB
    client = RawClient(site, PREFACE + settings((INITIAL_WINDOW, 2**31 - 1), (FRAME_SIZE, 16_384)))
    client.send(frame(WINDOW, 0, 0, u32(2**30)) + request() + request(3))

    await client.settle(3)
    most, ends = 0, 0
    tracemalloc.start()
    while ends < 2:
        tracemalloc.reset_peak()
        before, _ = tracemalloc.get_traced_memory()
        await asyncio.sleep(0)
        most = max(most, tracemalloc.get_traced_memory()[1] - before)
        ends += sum("END_STREAM" in frame.flags for frame in client.frames())
    tracemalloc.stop()

    assert most < 6 * MIB, "a loop iteration copies one round a few times, and never a whole response"


async def test_small_answers_pass_a_large_one() -> None:
    site = Site()
    client = RawClient(site, WIDE)
    site.answer_bytes = 20 * MIB
    client.send(request())
    await client.settle(3)
    site.answer_bytes = 100
    client.send(request(3))
    ended: list[int] = []

    while len(ended) < 2:
        await asyncio.sleep(0)
        ended += [frame.stream_id for frame in client.frames() if "END_STREAM" in frame.flags]

    assert ended == [3, 1]


@pytest.mark.slow
async def test_new_windows_for_thousands_of_requests_cost_little() -> None:
    client = RawClient(Site(), HELLO)
    for n in range(4_000):
        client.send(request(2 * n + 1, SLOW))

    with CallCounter() as calls:
        client.send(settings(*[(INITIAL_WINDOW, n) for n in range(100)]))

    assert 4_000 <= calls.counts().total() < 10 * 4_000  # one pass over the streams, not one per value
    client.send(settings(*[(INITIAL_WINDOW, n) for n in range(101)]))
    assert ended_with(client) is ErrorCode.ENHANCE_YOUR_CALM


async def test_closed_connections_are_forgotten() -> None:
    site = Site()
    site.slots.held.limit = 10_000
    kept: WeakSet[Wire] = WeakSet()
    for _ in range(1_000):
        client = RawClient(site, HELLO)
        kept.add(client.wire)
        client.wire.abort()
        await client.settle(1)

    gc.collect()
    assert len(kept) < 200


async def test_draining_answers_what_is_open_and_refuses_the_rest() -> None:
    client = RawClient(Site(), HELLO)
    client.send(request(1, SLOW))

    client.site.slots.drain()
    client.send(request(3))
    await client.settle()
    assert not client.wire.is_over
    client.site.go.set()
    await client.settle()

    found = client.frames()
    assert [(frame.last_stream_id, frame.error_code) for frame in found if frame.type == GOAWAY] == [(1, 0)]
    assert [(frame.stream_id, frame.error_code) for frame in found if frame.type == RST] == [(3, 7)]
    assert any(frame.type == DATA and frame.stream_id == 1 for frame in found)
    assert client.wire.has_said_eof


@pytest.mark.parametrize(
    "begin",
    [
        request(1, call("Keep"), end=False) + frame(DATA, END_STREAM, 1, message(b"x") + b"half"),
        request(1, call("Keep"), end=False) + frame(DATA, END_STREAM, 1, message(b"x") + message(b"y")),
        request(1, call("Watch"), ("grpc-timeout", "1n"), end=False) + frame(DATA, END_STREAM, 1, message(b"x")),
    ],
)
async def test_what_is_unread_is_forgotten_with_the_answer(begin: bytes) -> None:
    client = RawClient(Site(), HELLO)

    client.send(begin)
    while not (found := [frame for frame in client.frames() if frame.type == HEADERS]):
        await asyncio.sleep(0.001)

    assert b"grpc-status" in found[0].data
    assert not client.site.slots.unfinished.used


async def test_a_stream_of_parts_goes_as_fast_as_its_client_reads() -> None:
    site = Site()
    client = RawClient(site, HELLO)
    stream = tuple((name, "/stream" if name == ":path" else value) for name, value in GET)

    client.send(request(1, stream) + request(3))
    await client.settle(50)
    assert site.parts == 7, "what the window takes, and one"
    assert any(found.stream_id == 3 for found in client.frames()), "others are not held up"
    client.send(frame(WINDOW, 0, 0, u32(20_000)) + frame(WINDOW, 0, 1, u32(20_000)))
    await client.settle(50)
    assert site.parts == 9

    site.go.set()
    client.send(frame(WINDOW, 0, 0, u32(50_000)) + frame(WINDOW, 0, 1, u32(50_000)))
    await client.settle(50)
    assert client.frames()[-1].flags == {"END_STREAM"}
    site.go.clear()
    client.send(request(5, stream) + frame(RST, 0, 5, u32(8)))
    await client.settle()
    assert not site.streams
    assert not site.slots.unfinished.used


def test_what_stands_around_answers_is_kept_for_only_so_many_sizes() -> None:
    first, *_ = map(_response_parts, range(4_097))

    assert _response_parts.cache_info().currsize == 4_096
    assert _response_parts(0) == first
