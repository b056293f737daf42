"""Random clients of HTTP/2: honest ones, kept honest by the package `h2`, and liars.

An honest client gets every answer whole. A liar gets no exception out of the server, leaves no
memory behind, and does not keep it from answering a ping or saying goodbye.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import h2.config
import h2.connection
import h2.events
import h2.exceptions
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import sweeps
from tests.support.own_clock import own_the_clock
from tests.unit.net.http2 import frames_of_http2 as f
from tests.unit.net.wire import RawClient, Site

SEEDS = 60
ANSWERED = ("Echo", "Talk")


class HonestClient:
    """`h2` refuses to send what is wrong, and raises when the server sends what is wrong."""

    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.site = Site()
        self.raw = RawClient(self.site)
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True))
        self.h2.initiate_connection()
        self.to_send: dict[int, bytes] = {}
        self.expected: dict[int, bytes] = {}
        self.received: dict[int, bytes] = {}
        self.ended: set[int] = set()
        self.settings_under_way = 1
        self._read = 0

    async def exchange(self) -> None:
        data = self.h2.data_to_send()
        while data:
            if self.raw.wire.is_paused:
                await self.read()
                continue
            size = self.draw.choice((1, 9, 100, 1_000, 100_000))
            self.raw.send(data[:size])
            data = data[size:]
        if self.draw.random() < 0.1:
            self.raw.wire.is_read = False
        await self.raw.settle(self.draw.randrange(5))
        written = bytes(memoryview(self.raw.wire.written)[self._read :])
        self._read += len(written)
        while written:
            # `h2` notices only between two calls that its own settings are in force.
            length = 9 + int.from_bytes(written[:3], "big")
            self.take(written[:length])
            written = written[length:]

    async def read(self) -> None:
        """Take what lies on the wire, so that the server reads again."""
        self.raw.wire.read()
        await self.raw.settle(1)

    def take(self, frame: bytes) -> None:
        for event in self.h2.receive_data(frame):
            if isinstance(event, h2.events.DataReceived):
                self.received[event.stream_id] = self.received.get(event.stream_id, b"") + event.data
                if event.flow_controlled_length and event.stream_id not in self.ended:
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.SettingsAcknowledged):
                self.settings_under_way -= 1
            elif isinstance(event, (h2.events.StreamEnded, h2.events.StreamReset)):
                self.ended.add(event.stream_id)

    def open(self) -> None:
        stream = self.h2.get_next_available_stream_id()
        kind = self.draw.choice(("Echo", "Echo", "Talk", "Talk", "Keep", "Watch", "Nothing", ""))
        headers = [*(f.call(kind) if kind else f.POST)]
        if self.draw.random() < 0.3:
            headers.append(("grpc-timeout", f"{self.draw.randrange(10_000, 99_999)}S"))
        headers += [(f"x-{n}", "y" * self.draw.randrange(300)) for n in range(self.draw.randrange(4))]
        self.h2.send_headers(stream, headers)
        body = self.draw.randbytes(self.draw.choice((0, 1, 500, 20_000, 200_000)))
        if kind in ANSWERED:
            self.expected[stream] = f.message(body)
        self.to_send[stream] = f.message(body)

    def send_some(self) -> None:
        if not self.to_send:
            return
        stream = self.draw.choice([*self.to_send])
        if stream in self.ended:
            del self.to_send[stream]
            return
        room = min(self.h2.local_flow_control_window(stream), self.h2.max_outbound_frame_size)
        data = self.to_send[stream][: self.draw.randrange(room + 1)]
        rest = self.to_send[stream] = self.to_send[stream][len(data) :]
        padding = self.draw.randrange(50) if self.draw.random() < 0.1 and room - len(data) > 60 else None
        self.h2.send_data(stream, data, end_stream=not rest, pad_length=padding)
        if not rest:
            del self.to_send[stream]

    def give_up(self) -> None:
        if self.to_send:
            stream = self.draw.choice([*self.to_send])
            del self.to_send[stream]
            if stream not in self.ended:
                self.h2.reset_stream(stream)
                self.ended.add(stream)
                self.expected.pop(stream, None)

    def set(self) -> None:
        self.set_window(self.draw.choice((0, 1, 1_000, 65_535, 1_000_000)))

    def set_window(self, size: int) -> None:
        """One at a time: `h2` takes the next acknowledgement for that of all settings."""
        if not self.settings_under_way:
            self.settings_under_way += 1
            self.h2.update_settings({4: size, 5: self.draw.choice((16_384, 50_000))})

    async def run(self) -> None:
        steps: list[Callable[[], None]] = [self.open, self.send_some, self.send_some, self.send_some, self.give_up]
        steps += [self.set, lambda: self.h2.ping(b"12345678")]
        for _ in range(self.draw.randrange(100)):
            self.draw.choice(steps)()
            if self.draw.random() < 0.5:
                await self.exchange()
        while self.settings_under_way:
            await self.exchange()
        self.set_window(1_000_000)
        for _ in range(2_000):
            await self.read()
            if not self.to_send and all(stream in self.ended for stream in self.expected):
                break
            self.send_some()
            await self.exchange()
        for stream, body in self.expected.items():
            assert self.received.get(stream, b"") == body, f"stream {stream}"


async def ends_clean(raw: RawClient) -> None:
    raw.wire.abort()
    await raw.settle()
    site = raw.site
    assert site.cancelled == len(site.calls)
    assert (site.slots.unfinished.used, site.conversations, len(site.slots)) == (0, 0, 0)


async def honest(seed: int) -> None:
    client = HonestClient(seed)
    await client.run()
    assert not client.raw.wire.is_over
    await ends_clean(client.raw)


def lies(draw: random.Random) -> bytes:
    """A frame that may be right, and often is not."""
    stream = draw.choice((0, 1, 1, 3, 3, 5, 7, 9, 2, 1_001, 2**31 - 1))
    flags = draw.choice((0, 1, 4, 5, 5, 8, 0x20, 0x2D, 0xFF))
    headers = draw.choice((f.GET, f.POST, f.SLOW, f.call("Echo"), f.call("Keep"), f.call("Talk"), f.call("Watch")))
    choice = draw.randrange(12)
    if choice < 4:
        return f.request(stream or 1, headers, end=draw.random() < 0.3)
    if choice < 6:
        body = f.message(draw.randbytes(draw.randrange(50)), is_compressed=draw.random() < 0.2)
        return f.frame(f.DATA, draw.choice((0, 0, 1, 8, 9)), stream, body[: draw.randrange(60)])
    if choice == 6:
        return f.frame(f.WINDOW, 0, stream, f.u32(draw.choice((0, 1, 100, 2**31 - 1))))
    if choice == 7:
        return f.settings((draw.randrange(8), draw.choice((0, 1, 100, 16_384, 2**31 - 1, 2**31))))
    if choice == 8:
        block = f.block(headers)
        cut = draw.randrange(len(block))
        return f.frame(f.HEADERS, 1, 1, block[:cut]) + f.frame(f.CONTINUATION, draw.choice((0, 4)), 1, block[cut:])
    kind = draw.randrange(11)
    size = draw.choice((0, 4, 5, 6, 8, 8, draw.randrange(100)))
    return f.frame(kind, flags, stream, draw.randbytes(size))


async def lying(seed: int) -> None:
    draw = random.Random(seed)
    raw = RawClient(Site(), f.PREFACE + f.settings())
    data = b"".join(lies(draw) for _ in range(draw.randrange(1, 30)))
    if draw.random() < 0.5:
        at = draw.randrange(len(data))
        data = data[:at] + draw.randbytes(draw.randrange(3)) + data[at + 1 :]
    while data:
        size = draw.choice((1, 9, 50, 1_000))
        raw.send(data[:size])
        data = data[size:]
        if draw.random() < 0.3:
            await raw.settle(2)
    await raw.settle()
    raw.frames()  # whole ones
    await ends_clean(raw)


async def hold(kind: Callable[[int], Awaitable[None]], seed: int, caplog: pytest.LogCaptureFixture) -> None:
    try:
        await kind(seed)
        assert not caplog.records
    except BaseException as error:
        error.add_note(f"seed {seed}")
        raise


@pytest.mark.long
@pytest.mark.parametrize("kind", [honest, lying])
@pytest.mark.usefixtures("own_clock")
async def test_random_clients(kind: Callable[[int], Awaitable[None]], caplog: pytest.LogCaptureFixture) -> None:
    for seed in range(SEEDS if kind is honest else 20 * SEEDS):
        await hold(kind, seed, caplog)


@pytest.mark.long
@pytest.mark.timeout(sweeps.SECONDS + 60)
@pytest.mark.parametrize("kind", [honest, lying])
@pytest.mark.usefixtures("own_clock")
async def test_many_random_clients(kind: Callable[[int], Awaitable[None]], caplog: pytest.LogCaptureFixture) -> None:
    for seed in sweeps.fresh_seeds():
        await hold(kind, seed, caplog)


@pytest.mark.long
@settings(max_examples=300, deadline=None)
@given(data=st.binary(max_size=400), is_greeted=st.booleans())
def test_any_bytes(data: bytes, is_greeted: bool) -> None:
    async def main() -> None:
        own_the_clock()
        raw = RawClient(Site(), f.PREFACE + f.settings() if is_greeted else b"")
        raw.send(data)
        await raw.settle()
        raw.frames()
        await ends_clean(raw)

    asyncio.run(main())
