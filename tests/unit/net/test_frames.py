"""replog's own frames: whatever way their bytes come, and whatever the other end does."""

from __future__ import annotations

import asyncio
import random
import sys

import pytest

from replog.errors import Busy, MalformedMessage
from replog.net.frames import LENGTH, FramedConnection
from replog.net.slots import ConnectionSlots
from replog.net.streams import Refused
from tests.unit.net.wire import MIB, Wire

pytestmark = pytest.mark.usefixtures("own_clock")

PING, PONG, LAST = (LENGTH.pack(number) for number in (0xFFFFFFFF, 0xFFFFFFFE, 0xFFFFFFFD))


class End:
    """One end, whose other end is the test."""

    def __init__(
        self,
        *,
        silence_seconds_max: float = 100.0,
        is_waiting: bool = False,
        slots: ConnectionSlots | None = None,
        machine: str = "other",
    ):
        self.wire = Wire()
        self.received: list[bytes] = []
        self.ends: list[Exception | None] = []
        slot = (ConnectionSlots(10) if slots is None else slots).take(self.wire, f"{machine}:1")
        self.frames = FramedConnection(
            payload_bytes_max=4 * MIB,
            silence_seconds_max=silence_seconds_max,
            deliver=self.received.extend,
            ended=self.ends.append,
            is_waiting=lambda: is_waiting,
            slot=slot,
        )
        self.wire.set_protocol(self.frames)
        self.frames.connection_made(self.wire)

    def send(self, data: bytes) -> None:
        protocol = self.wire.get_protocol()
        assert isinstance(protocol, asyncio.Protocol)
        protocol.data_received(data)


def framed(*payloads: bytes) -> bytes:
    return b"".join(LENGTH.pack(len(payload)) + payload for payload in payloads)


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


@pytest.mark.parametrize("seed", range(20))
async def test_any_split_of_the_bytes_gives_the_same_payloads(seed: int) -> None:
    draw = random.Random(seed)
    payloads = [draw.randbytes(draw.choice((1, 3, 100, 70_000))) for _ in range(30)]
    data = b"".join(framed(payload) + draw.choice((b"", PING, PONG)) for payload in payloads)
    end = End()

    at = 0
    while at < len(data):
        size = draw.choice((1, 2, 5, 100, 50_000))
        end.send(data[at : at + size])
        at += size

    assert end.received == payloads
    assert not end.ends


async def test_single_bytes() -> None:
    end = End()

    for byte in framed(b"a", b"hello") + LAST + b"\x08\0\x04\0full":
        end.send(bytes((byte,)))
    await settle()

    assert end.received == [b"a", b"hello"]
    [goodbye] = end.ends
    assert isinstance(goodbye, Refused)
    assert (goodbye.status, goodbye.text) == (8, "full")


@pytest.mark.parametrize(
    "data",
    [LENGTH.pack(0), LENGTH.pack(4 * MIB + 1), LENGTH.pack(0xFFFFFFFC), LAST + b"\0\0\xff\xff", PING * 5_000],
    ids=["no payload", "over the limit", "almost a control", "a long last word", "a flood of pings"],
)
async def test_a_client_that_breaks_the_rules_is_told_and_disconnected(data: bytes) -> None:
    end = End()

    end.send(framed(b"before") + data + framed(b"behind"))
    await settle()

    assert end.received == [b"before"]
    assert isinstance(end.ends[0], MalformedMessage)
    assert b"MalformedMessage: " in end.wire.written
    assert end.wire.has_said_eof


async def test_thousands_of_small_frames_are_taken_in_parts() -> None:
    end = End()
    payloads = [b"%d" % n for n in range(20_000)]

    end.send(framed(*payloads))
    assert len(end.received) < 2_000
    assert end.wire.is_paused
    while len(end.received) < 20_000:
        await asyncio.sleep(0)

    assert end.received == payloads
    assert not end.wire.is_paused


async def test_one_sign_of_life_answers_many_pings() -> None:
    end = End()

    end.send(PING * 500)

    assert end.wire.written == PONG


async def test_pings_of_a_client_that_does_not_read_are_not_answered() -> None:
    end = End()
    end.wire.is_read = False
    for _ in range(10_000):
        end.send(PING)

    assert len(end.wire.written) == len(PONG)


async def test_unfinished_frames_are_counted() -> None:
    slots = ConnectionSlots(10)
    slots.unfinished.limit = 5 * MIB
    ends = [End(slots=slots, machine=f"client{number}") for number in range(3)]

    for end in ends:
        end.send(framed(bytes(2 * MIB))[:-1])
    await settle()

    assert [len(end.ends) for end in ends] == [0, 0, 1]
    assert isinstance(ends[2].ends[0], Busy)
    assert b"bytes of unfinished messages" in ends[2].wire.written
    ends[0].send(b"\0")
    ends[1].wire.abort()
    await settle()
    assert ends[0].received == [bytes(2 * MIB)]
    assert not slots.unfinished.used


@pytest.mark.parametrize("length", [3 * MIB, 5 * MIB], ids=["over the quota", "malformed"])
async def test_a_refused_connection_keeps_none_of_its_input(length) -> None:
    slots = ConnectionSlots(10)
    slots.unfinished.limit = MIB
    end, data = End(slots=slots), LENGTH.pack(length) + bytes(2 * MIB)
    references = sys.getrefcount(data)

    end.send(data)
    await settle()

    assert isinstance(end.ends[0], Busy | MalformedMessage)
    assert sys.getrefcount(data) == references


async def until_over(end: End, each: bytes = b"", seconds: float = 5.0) -> None:
    """Send `each` again and again until the connection ends."""
    async with asyncio.timeout(seconds):
        while not end.ends:
            if each:
                end.send(each)
            await asyncio.sleep(0.005)


@pytest.mark.parametrize("writes", [True, False])
async def test_silence_of_a_client_that_owes_a_keepalive_is_noticed(writes: bool) -> None:
    end = End(silence_seconds_max=0.1, is_waiting=not writes)
    if writes:
        end.frames.write((b"request",))

    await until_over(end)

    assert isinstance(end.ends[0], TimeoutError)
    assert PING in end.wire.written


async def test_a_client_that_reads_nothing_for_now_is_kept_while_it_shows_life() -> None:
    end = End(silence_seconds_max=0.1)
    end.wire.is_read = False
    assert not end.frames.write((bytes(100_000),))

    with pytest.raises(TimeoutError):
        await until_over(end, PONG, 0.5)  # it lives, and may read one day
    end.wire.read()
    assert end.frames.write((b"more",))


async def test_a_large_frame_on_a_slow_line_is_no_silence() -> None:
    end = End(silence_seconds_max=0.1, is_waiting=True)
    frame = framed(bytes(100))

    for byte in frame:
        end.send(bytes((byte,)))
        await asyncio.sleep(0.004)

    assert end.received
    assert not end.ends
    assert PONG in end.wire.written, "the sender, whose line is full, hears that we live"


async def test_a_client_that_is_not_read_from_is_not_blamed_for_silence() -> None:
    end = End(silence_seconds_max=0.05, is_waiting=True)
    end.frames.pause_reading()

    await asyncio.sleep(0.3)
    assert not end.ends

    end.frames.resume_reading()
    await until_over(end)
