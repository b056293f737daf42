"""Very many idle streams, whose clients leave at the same time."""

from __future__ import annotations

import asyncio

import pytest

from tests.unit.net.http2.frames_of_http2 import call, request
from tests.unit.net.http2.test_http2_limits import HELLO
from tests.unit.net.wire import RawClient, Site


@pytest.mark.long
async def test_ten_thousand_idle_streams_are_counted_and_end_in_portions() -> None:
    site = Site()
    opening = HELLO + b"".join(request(2 * n + 1, call("Watch"), end=False) for n in range(200))
    clients = [RawClient(site, opening) for _ in range(50)]
    while site.conversations < 10_000:
        await asyncio.sleep(0)
    assert site.slots.unfinished.used > 10_000 * 4096

    for client in clients:
        client.wire.abort()

    while before := site.conversations:
        await asyncio.sleep(0)
        assert before - site.conversations < 1_000
    assert not site.slots.unfinished.used
