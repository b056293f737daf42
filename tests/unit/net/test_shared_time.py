"""Many connections together hold neither the loop nor memory. The tests own the clock."""

from __future__ import annotations

import asyncio
import gzip

import pytest

from replog.net.frames import FrameStream
from replog.net.grpc import UnaryCall
from replog.net.http1 import HttpRequest, Response
from replog.net.http2.wire import ErrorCode
from replog.net.scheduling import DecodeBudget, TaskBudget
from replog.net.streams import Stream
from replog.security.callers import ANONYMOUS
from tests.unit.net.http2 import frames_of_http2 as h2
from tests.unit.net.http2.frames_of_http2 import DATA, END_STREAM, HEADERS, call, frame, message, request
from tests.unit.net.http2.test_http2_limits import HELLO, ended_with
from tests.unit.net.test_http1 import CHUNKED, Client
from tests.unit.net.wire import MIB, RawClient, Site, Wire

READY = HELLO + frame(h2.SETTINGS, h2.ACK)


class SlowSite(Site):
    """Each page, call and message takes `work_seconds`; a look at the clock `look_seconds`."""

    def __init__(self) -> None:
        super().__init__()
        self.now = self.look_seconds = 0.0
        self.work_seconds = 0.002
        self.done: list[str] = []

    def time(self) -> float:
        self.now += self.look_seconds
        return self.now

    def work(self, what: str) -> None:
        self.now += self.work_seconds
        self.done.append(what)

    async def page(self, request: HttpRequest) -> Response:
        self.work(request.path)
        return Response(200, b"")

    def echo(self, call: UnaryCall, message: bytes) -> None:
        self.work("call")
        call.reply(b"")

    async def talk(self, stream: Stream) -> None:
        while (data := await stream.read()) is not None:
            self.work(data.decode())

    async def most_at_once(self, count: int) -> int:
        """In one iteration, until `count` things are done."""
        most = len(self.done)
        while (before := len(self.done)) < count:
            await asyncio.sleep(0)
            most = max(most, len(self.done) - before)
        return most


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> SlowSite:
    site = SlowSite()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", site.time)
    return site


def calls(count: int, size: int = 1, first: int = 1) -> bytes:
    numbers = range(first, first + 2 * count, 2)
    return b"".join(
        request(n, call("Echo"), end=False) + frame(DATA, END_STREAM, n, message(bytes(size))) for n in numbers
    )


async def test_a_probe_overtakes_bodies_of_tiny_chunks(site: SlowSite) -> None:
    site.look_seconds = 0.002
    clients = [Client(site) for _ in range(10)]
    for client in clients:
        client.http1.data_received(CHUNKED + b"1\r\na\r\n" * 20_000 + b"0\r\n\r\n")
    Client(site).http1.data_received(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
    await site.most_at_once(11)

    assert site.done[0] == "/livez"
    assert all(client.requests[0].body == b"a" * 20_000 for client in clients)


async def test_refused_upgrades_of_all_connections_share_one_slice(site: SlowSite) -> None:
    def refuse(request: HttpRequest) -> Response:
        site.work("upgrade")
        return Response(403, b"")

    for _ in range(10):
        asked = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: u\r\n\r\n"
        Client(site, {"u": refuse}).http1.data_received(asked * 5)

    assert await site.most_at_once(50) < 10


async def test_a_long_head_is_refused_unparsed_though_it_comes_whole(site: SlowSite) -> None:
    answer = await Client(site).send(b"GET / HTTP/1.1\r\n" + b"a:\r\n" * 8_000 + b"no header\r\n\r\n")

    assert answer.startswith(b"HTTP/1.1 431")


async def test_small_calls_of_anonymous_clients_share_one_slice(site: SlowSite) -> None:
    for _ in range(40):
        RawClient(site, READY + calls(1), caller=ANONYMOUS)

    assert await site.most_at_once(40) < 10


@pytest.mark.parametrize(("connections", "at_once"), [(16, 16), (60, 32)])
async def test_small_calls_wait_for_no_budget_unless_very_many_connections_have_a_burst(
    site: SlowSite, connections: int, at_once: int
) -> None:
    site.work_seconds = 0
    clients = [RawClient(site, READY + calls(1)) for _ in range(connections)]
    site.work_seconds = 0.02
    RawClient(site, READY + calls(1), caller=ANONYMOUS)
    site.work_seconds, site.done = 0, []

    for client in clients:
        client.send(frame(h2.PING, 0, 0, bytes(8)) + calls(2, 3_000, first=3))

    assert len(site.done) == 2 * at_once
    assert sum(not client.wire.is_paused for client in clients) == at_once
    await site.most_at_once(2 * connections)


async def test_small_calls_of_hundreds_of_connections_are_not_all_taken_at_once(site: SlowSite) -> None:
    site.work_seconds, site.slots.held.limit = 0, 1_000
    clients = [RawClient(site, READY + calls(1)) for _ in range(400)]
    await clients[0].settle()
    site.work_seconds, site.done = 0.002, []

    for client in clients:
        client.send(calls(1, first=3))

    assert 320 <= await site.most_at_once(400) < 330


async def test_single_calls_of_a_counted_connection_never_wait() -> None:
    decode_budget = DecodeBudget()
    for _ in range(1_000):
        assert decode_budget.allows("lone", 100)
        await asyncio.sleep(0)


async def test_small_calls_of_one_connection_continue_when_its_slice_is_over(site: SlowSite) -> None:
    client = RawClient(site, READY + calls(1_000))
    was_paused = client.wire.is_paused

    assert await site.most_at_once(1_000) < 500
    assert (was_paused, client.wire.is_paused) == (True, False)
    assert not site.slots.unfinished.used


async def test_a_block_with_many_table_sizes_ends_the_connection(site: SlowSite) -> None:
    client = RawClient(site, HELLO + frame(HEADERS, h2.END_HEADERS, 1, b"\x20" * 9 + h2.block(h2.GET)))
    await client.settle()

    assert ended_with(client) is ErrorCode.COMPRESSION_ERROR


async def test_pages_are_made_few_at_a_time_and_probes_first(site: SlowSite) -> None:
    probe = ((":method", "GET"), (":scheme", "http"), (":path", "/livez"))
    RawClient(site, READY + b"".join(request(n) for n in range(1, 101, 2)) + request(101, probe))

    assert await site.most_at_once(51) < 10
    assert "/livez" in site.done[:10]


async def test_compressed_messages_are_read_few_at_a_time_and_in_turns(site: SlowSite) -> None:
    for name in (b"a", b"b"):
        head = request(1, call("Talk"), ("grpc-encoding", "gzip"), end=False)
        RawClient(
            site, READY + head + frame(DATA, END_STREAM, 1, message(gzip.compress(name), is_compressed=True) * 30)
        )

    assert await site.most_at_once(60) < 10
    assert "b" in site.done[:15]


@pytest.mark.parametrize("last", [b"", b"\x00\xff\xff\xff\xff"])
async def test_empty_messages_are_counted(site: SlowSite, last: bytes) -> None:
    RawClient(site, READY + request(1, call("Watch"), end=False) + frame(DATA, 0, 1, message(b"") * 1_000 + last))

    assert site.slots.unfinished.used > 64_000


async def test_frames_that_wait_for_their_reader_are_counted(site: SlowSite) -> None:
    wire = Wire()
    stream = FrameStream("a:1", payload_bytes_max=8 * MIB, silence_seconds_max=9, slot=site.slots.take(wire, "a:1"))
    stream.frames.connection_made(wire)

    stream.frames.data_received((8 * MIB).to_bytes(4, "little") + bytes(8 * MIB))

    assert site.slots.unfinished.used == 8 * MIB
    await stream.read()
    assert not site.slots.unfinished.used


async def test_a_refused_call_gets_its_status_though_its_request_does_not_end(site: SlowSite) -> None:
    client = RawClient(site, READY + request(1, call("Unknown"), end=False))
    site.now += 0.5
    await client.settle()

    assert any(found.type == HEADERS for found in client.frames())


@pytest.mark.parametrize("is_two_ended", [False, True])
async def test_a_queue_of_quick_tasks_drains_in_few_iterations(site: SlowSite, is_two_ended: bool) -> None:
    time, site.work_seconds, iterations = TaskBudget(is_two_ended=is_two_ended), 0.00001, 0

    async def work(name: str) -> None:
        await time.wait()
        site.work(name)

    tasks = [asyncio.create_task(work(str(number))) for number in range(5_000)]
    await asyncio.sleep(0)
    tasks[2_000].cancel()
    while len(site.done) < 4_999:
        iterations += 1
        await asyncio.sleep(0)

    assert iterations < 20
    assert site.done.index("4999") < 510 if is_two_ended else site.done == sorted(site.done, key=int)


async def test_a_task_that_comes_later_does_not_pass_one_that_waits_for_time(site: SlowSite) -> None:
    time, order = TaskBudget(), []

    async def work(name: str) -> None:
        await time.wait()
        order.append(name)
        while time.is_left:
            site.work(name)

    async def come_later() -> None:
        await work("first")
        await asyncio.sleep(0)
        await work("later")

    await asyncio.gather(come_later(), work("waiting"))
    assert order == ["first", "waiting", "later"]
