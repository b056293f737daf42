"""Clients of HTTP/2 that fall silent, or do not read."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from replog.net.http2 import connection
from tests.unit.net.http2.frames_of_http2 import (
    ACK,
    DATA,
    INITIAL_WINDOW,
    PING,
    POST,
    PREFACE,
    RST,
    call,
    frame,
    request,
    settings,
)
from tests.unit.net.http2.test_http2_limits import HELLO, WIDE
from tests.unit.net.wire import MIB, RawClient, Site

pytestmark = pytest.mark.usefixtures("own_clock")


@pytest.fixture
def short_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "KEEPALIVE_SECONDS", 0.005)


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.002)


@pytest.mark.usefixtures("short_looks")
@pytest.mark.parametrize(
    ("begin", "told"),
    [
        (request(1, call("Keep"), end=False), b"request timeout"),
        (request(1, call("Keep"), end=False) + frame(DATA, 0, 1, b"\0\0\0"), b"request timeout"),
        (request(1, call("Nothing"), end=False), b"unknown method"),
        (request(1, POST, end=False), b"408"),
    ],
)
async def test_a_request_has_its_time(begin: bytes, told: bytes) -> None:
    client = RawClient(Site(), HELLO)
    client.send(begin)
    assert client.slot not in client.site.slots.idle
    found: list[Any] = []

    while not any(told in getattr(frame, "data", b"") for frame in found):
        client.send(frame(PING, ACK, 0, bytes(8)))  # the client lives
        await asyncio.sleep(0.002)
        found += client.frames()

    assert client.slot in client.site.slots.idle, "it may be closed to make room"


@pytest.mark.usefixtures("short_looks")
async def test_an_answer_without_a_window_is_given_up() -> None:
    client = RawClient(Site(), PREFACE + settings((INITIAL_WINDOW, 0)))
    client.send(request())
    found: list[Any] = []

    while not any(frame.type == RST for frame in found):
        client.send(frame(PING, ACK, 0, bytes(8)))
        await asyncio.sleep(0.002)
        found += client.frames()

    assert client.slot in client.site.slots.idle


@pytest.mark.usefixtures("short_looks")
async def test_a_client_that_is_gone_without_a_word_is_disconnected() -> None:
    client = RawClient(Site(), HELLO)
    client.send(request(1, call("Watch"), end=False))
    await client.settle()
    assert client.site.conversations == 1

    await until(lambda: not client.wire.is_open)
    await client.settle()

    assert any(found.type == PING for found in client.frames()), "it was asked"
    assert not client.site.conversations


@pytest.mark.usefixtures("short_looks")
async def test_a_client_that_answers_pings_may_be_silent() -> None:
    client = RawClient(Site(), HELLO)
    client.send(request(1, call("Watch"), end=False))

    for _ in range(50):
        await asyncio.sleep(0.002)
        for found in client.frames():
            if found.type == PING:
                client.send(frame(PING, ACK, 0, found.opaque_data))

    assert client.wire.is_open
    assert client.site.conversations == 1


@pytest.mark.usefixtures("short_looks")
async def test_a_client_that_never_reads_is_disconnected() -> None:
    site = Site()
    site.answer_bytes = 10 * MIB
    client = RawClient(site, WIDE)
    client.wire.is_read = False
    client.send(request())

    await until(lambda: not client.wire.is_open)
    await client.settle()

    assert client.wire.unread_bytes < 2 * MIB
    assert not site.slots.unfinished.used
