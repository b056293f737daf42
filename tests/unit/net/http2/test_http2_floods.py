"""Clients of HTTP/2 that send much of what costs them nothing."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from replog.net.http2.wire import ErrorCode
from tests.unit.net.http2.frames_of_http2 import (
    ACK,
    CONTINUATION,
    DATA,
    END_STREAM,
    HEADERS,
    INITIAL_WINDOW,
    PING,
    POST,
    PRIORITY,
    RST,
    SETTINGS,
    SLOW,
    WINDOW,
    call,
    frame,
    message,
    request,
    settings,
    u32,
)
from tests.unit.net.http2.test_http2_limits import HELLO, ended_with
from tests.unit.net.wire import RawClient, Site

pytestmark = pytest.mark.usefixtures("own_clock")

FLOODS: dict[str, Callable[[int], bytes]] = {
    "rapid reset": lambda n: request(2 * n + 1, SLOW) + frame(RST, 0, 2 * n + 1, u32(8)),
    "rapid reset of calls": lambda n: (
        request(2 * n + 1, call("Keep"), end=False)
        + frame(DATA, END_STREAM, 2 * n + 1, message(b"x"))
        + frame(RST, 0, 2 * n + 1, u32(8))
    ),
    "requests that the server has to reset": lambda n: request(2 * n + 1, SLOW) + frame(WINDOW, 0, 2 * n + 1, u32(0)),
    "pings": lambda n: frame(PING, 0, 0, bytes(8)),
    "pings that answer": lambda n: frame(PING, ACK, 0, bytes(8)),
    "settings": lambda n: settings((INITIAL_WINDOW, n)),
    "acknowledgements": lambda n: frame(SETTINGS, ACK),
    "priorities": lambda n: frame(PRIORITY, 0, 1, bytes(5)),
    "empty data": lambda n: (request(1, POST, end=False) if not n else b"") + frame(DATA, 0, 1),
    "empty continuations": lambda n: frame(CONTINUATION, 0, 1) if n else frame(HEADERS, 0, 1),
    "unknown frames": lambda n: frame(0xAA),
    "data on a stream that was reset": lambda n: (
        (request(1, POST, ("content-length", "x"), end=False) if not n else b"") + frame(DATA, 0, 1)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", FLOODS)
async def test_a_flood_of_what_costs_the_sender_nothing_ends_the_connection(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.net.http2.limits.COST_MAX", 1_000)
    site = Site()
    client = RawClient(site, HELLO)

    sent = 0
    while not client.wire.is_over and sent < 30_000:
        client.send(b"".join(FLOODS[name](n) for n in range(sent, sent + 100)))
        sent += 100
        while client.wire.is_paused:
            await client.settle(1)
    await client.settle()

    assert ended_with(client) is ErrorCode.ENHANCE_YOUR_CALM
    assert site.cancelled == len(site.calls)
    assert not site.slots.unfinished.used


async def test_an_honest_client_may_give_up_a_thousand_calls_at_once() -> None:
    client = RawClient(Site(), HELLO)
    for n in range(4_000):
        client.send(request(2 * n + 1, call("Keep"), end=False) + frame(DATA, END_STREAM, 2 * n + 1, message(b"x")))
    for n in range(4_000):
        client.send(frame(RST, 0, 2 * n + 1, u32(8)))
    client.send(request(8_001))
    await client.settle()

    assert any(found.type == HEADERS and found.stream_id == 8_001 for found in client.frames())
