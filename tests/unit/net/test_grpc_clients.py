"""grpcio's clients, which replog did not write, get what they ask for."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest

from tests.unit.net.served_site import ServedSite, serving
from tests.unit.net.wire import MIB

OPTIONS = [("grpc.max_receive_message_length", 64 * MIB), ("grpc.max_send_message_length", 64 * MIB)]


def unary(channel: Any, method: str = "Echo") -> Any:
    return channel.unary_unary(f"/t.T/{method}")


def conversation(channel: Any, method: str = "Talk") -> Any:
    return channel.stream_stream(f"/t.T/{method}")


@pytest.fixture
async def site() -> AsyncIterator[ServedSite]:
    async with serving() as served:
        yield served


@pytest.fixture
async def channel(site: ServedSite) -> AsyncIterator[grpc.aio.Channel]:
    async with grpc.aio.insecure_channel(site.address, options=OPTIONS) as opened:
        yield opened


@pytest.mark.parametrize("size", [0, 1, 16_379, 16_380, 100_000, 5 * MIB])
async def test_a_message_of_any_size_comes_back(channel: grpc.aio.Channel, size: int) -> None:
    sent = bytes(range(256)) * (size // 256 + 1)

    assert await unary(channel)(sent[:size], timeout=30) == sent[:size]


async def test_a_stream_goes_both_ways(channel: grpc.aio.Channel) -> None:
    talk = conversation(channel)()
    sent = [bytes([n % 256]) * (n * n % 70_000) for n in range(300)]

    async def write() -> None:
        for message in sent:
            await talk.write(message)
        await talk.done_writing()

    writing = asyncio.create_task(write())
    received = [message async for message in talk]
    await writing

    assert received == sent
    assert await talk.code() is grpc.StatusCode.OK


@pytest.mark.long
async def test_thousands_of_calls_are_in_flight_at_once(site: ServedSite, channel: grpc.aio.Channel) -> None:
    keep = unary(channel, "Keep")
    calls = [asyncio.ensure_future(keep(b"%d" % n)) for n in range(2_000)]
    while len(site.calls) < 2_000:
        await asyncio.sleep(0.01)

    for call in reversed(site.calls):
        call.reply(b"answer")

    assert await asyncio.gather(*calls) == [b"answer"] * 2_000


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
async def test_compressed_requests_are_read(site: ServedSite, compression: grpc.Compression) -> None:
    async with grpc.aio.insecure_channel(site.address, compression=compression) as channel:
        assert await unary(channel)(b"x" * 100_000) == b"x" * 100_000
        talk = conversation(channel)()
        await talk.write(b"y" * 10_000)
        assert await talk.read() == b"y" * 10_000
        await talk.done_writing()
        assert not await talk.read(), "the end"


async def test_failures_have_a_status(site: ServedSite, channel: grpc.aio.Channel) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match=r"unknown method /t\.T/Nothing") as unknown:
        await unary(channel, "Nothing")(b"")
    assert unknown.value.code() is grpc.StatusCode.UNIMPLEMENTED

    call = unary(channel, "Keep")(b"")
    waiting = asyncio.ensure_future(call)
    while not site.calls:
        await asyncio.sleep(0.001)
    site.calls[0].fail(8, "100 % full: ü\n")
    with pytest.raises(grpc.aio.AioRpcError) as full:
        await waiting
    assert (full.value.code(), full.value.details()) == (grpc.StatusCode.RESOURCE_EXHAUSTED, "100 % full: ü\n")


async def test_a_client_that_gives_up_is_heard(site: ServedSite, channel: grpc.aio.Channel) -> None:
    while not site.calls:  # on a busy machine the time may be up before the call is sent
        with pytest.raises(grpc.aio.AioRpcError) as late:
            await unary(channel, "Keep")(b"", timeout=0.05)
        assert late.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    cancelled = unary(channel, "Keep")(b"")
    watching = conversation(channel, "Watch")()
    while all(call.timeout for call in site.calls) or not site.conversations:
        await asyncio.sleep(0.001)
    cancelled.cancel()
    watching.cancel()

    while site.cancelled < len(site.calls) or site.conversations:
        await asyncio.sleep(0.001)


async def test_a_stream_ends_at_its_deadline(channel: grpc.aio.Channel) -> None:
    watching = conversation(channel, "Watch")(timeout=0.05)

    with pytest.raises(grpc.aio.AioRpcError) as late:
        await watching.read()

    assert late.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED


async def test_metadata_reaches_the_method(site: ServedSite, channel: grpc.aio.Channel) -> None:
    metadata = (("x-text", "a b, c"), ("x-bytes-bin", bytes(range(256))), ("x-twice", "1"), ("x-twice", "2"))
    waiting = asyncio.ensure_future(unary(channel, "Keep")(b"", metadata=metadata, timeout=1_000))
    while not site.calls:
        await asyncio.sleep(0.001)
    [call] = site.calls
    call.reply(b"")
    await waiting

    assert call.head.fields["x-text"] == "a b, c"
    assert call.head.fields["x-bytes-bin"].startswith("AAECAwQF")
    assert call.head.fields["x-twice"] == "1, 2"
    assert call.timeout


async def test_much_metadata_fails_its_own_call_only(site: ServedSite, channel: grpc.aio.Channel) -> None:
    other = asyncio.ensure_future(unary(channel, "Keep")(b""))
    while not site.calls:
        await asyncio.sleep(0.001)

    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await unary(channel)(b"", metadata=[("x-large", "x" * 20_000)])
    site.calls[0].reply(b"still here")

    assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert await other == b"still here"


async def test_a_server_that_stops_answers_what_it_has_and_is_found_again() -> None:
    options = [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 100)]
    async with serving() as site:
        address = site.address
        channel = grpc.aio.insecure_channel(address, options=options)
        waiting = asyncio.ensure_future(unary(channel, "Keep")(b""))
        while not site.calls:
            await asyncio.sleep(0.001)
        asyncio.get_running_loop().call_later(0.1, site.calls[0].reply, b"the last answer")

    assert await waiting == b"the last answer"
    async with serving(address=address):
        assert await unary(channel)(b"again", wait_for_ready=True, timeout=20) == b"again"
        await channel.close(None)


async def test_keepalive_pings_are_welcome(site: ServedSite) -> None:
    options = [
        ("grpc.keepalive_time_ms", 10),
        ("grpc.keepalive_timeout_ms", 5_000),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
    ]
    async with grpc.aio.insecure_channel(site.address, options=options) as channel:
        waiting = asyncio.ensure_future(unary(channel, "Keep")(b""))
        while not site.calls:
            await asyncio.sleep(0.001)
        await asyncio.sleep(0.3)
        site.calls[0].reply(b"")
        assert await waiting == b""


async def test_the_synchronous_client(site: ServedSite) -> None:
    def use() -> list[bytes]:
        with grpc.insecure_channel(site.address) as channel:
            answers = [unary(channel)(b"%d" % n) for n in range(20)]
            futures = [unary(channel).future(b"%d" % n) for n in range(100)]
            answers += [future.result() for future in futures]
            talk = conversation(channel)(iter([b"a", b"b"]))
            return [*answers, *talk]

    answers = await asyncio.to_thread(use)

    assert answers == [b"%d" % n for n in range(20)] + [b"%d" % n for n in range(100)] + [b"a", b"b"]
