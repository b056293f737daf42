"""A client among nodes that are silent, gone, wrong or back again: every caller is told, and the
client works as soon as the cluster does.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random

import pytest

from replog.client import ReplogClient, connection, connections
from replog.client.connection import NodeConnection, TooLate
from replog.errors import PeerRefused, ReplogError, Unavailable
from replog.net import scheduling
from replog.net.frames import FramedConnection
from replog.net.http1 import HttpRequest
from replog.rpc.methods import CLIENT_PROTOCOL
from tests.integration.door import Door
from tests.integration.served_node import ServedNode, listening, served, silent, until

NOWHERE = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def short_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "SILENCE_SECONDS_MAX", 0.4)
    monkeypatch.setattr(connections, "CONNECT_PATIENCE_SECONDS", 0.2)


# --- Leaders that are silent
# ----------------------------------------------------------------------------------------------


@pytest.mark.long
async def test_a_leader_that_never_responds_is_left_and_the_next_one_gets_what_it_had() -> None:
    first, second = ServedNode("a"), ServedNode("b", leader=False)
    async with served(first, second) as client:
        await client.propose(b"1")
        first.sleep()
        held = asyncio.create_task(client.propose(b"2"))
        second.hint = ("a", first.address)  # until the others have elected
        await until(lambda: client.retries > 1)
        second.leads = True

        assert await client.propose(b"3") == b"did 3"
        assert await held == b"did 2"
        first.wake()

    assert sorted(second.appended) == [b"2", b"3"]


async def test_reads_and_commands_move_from_a_silent_leader_to_the_new_one() -> None:
    first, second = ServedNode("a"), ServedNode("b")
    async with served(first, second) as client:
        await client.propose(b"1")
        first.sleep()

        written, read = await asyncio.gather(client.propose(b"2"), client.query(b"x"))
        assert (written, read) == (b"did 2", b"state of x")
        first.wake()


@pytest.mark.long
async def test_a_leader_that_is_slow_but_alive_is_not_left() -> None:
    first, second = ServedNode("a"), ServedNode("b")
    first.hold = asyncio.Event()
    async with served(first, second) as client:
        slow = asyncio.create_task(client.propose(b"x"))
        await asyncio.wait([slow], timeout=5 * connection.SILENCE_SECONDS_MAX)
        first.hold.set()

        assert await slow == b"did x"
        assert client.retries == 0

    assert (first.appended, second.appended) == ([b"x"], [])


@pytest.mark.long
async def test_a_leader_that_reads_nothing_under_backpressure_is_not_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "SILENCE_SECONDS_MAX", 1.0)
    monkeypatch.setattr("replog.node.handlers.session.SESSION_REQUESTS_MAX", 1)
    first, second = ServedNode("a"), ServedNode("b")
    first.hold = asyncio.Event()
    async with served(first, second) as client:
        writes = asyncio.gather(*(client.propose(bytes(1_000_000)) for _ in range(8)))
        await asyncio.wait([writes], timeout=2.5)
        first.hold.set()
        await writes

    assert (len(first.appended), len(second.appended)) == (8, 0)


@pytest.mark.long
async def test_a_large_value_on_a_slow_line_is_no_reason_to_leave() -> None:
    first, second = ServedNode("a"), ServedNode("b")

    async def slow_line(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await _pass_on(reader, writer, first, pause_seconds=0.02)

    async with (
        listening(slow_line) as address,
        served(first, second),
        ReplogClient([address, second.address]) as client,
    ):
        value = bytes(1_000_000)

        assert await client.propose(value) == b"did " + value
        assert client.retries == 0

    assert (first.appended, second.appended) == ([value], [])


async def _pass_on(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, node: ServedNode, *, pause_seconds: float
) -> None:
    """Carry a connection to `node` and its answers back. `pause_seconds`: on the way there."""
    host, port = node.address.split(":")
    node_reader, node_writer = await asyncio.open_connection(host, int(port))
    try:
        await asyncio.gather(
            _pump(reader, node_writer, pause_seconds=pause_seconds), _pump(node_reader, writer, pause_seconds=0.0)
        )
    finally:
        node_writer.close()


async def _pump(source: asyncio.StreamReader, sink: asyncio.StreamWriter, *, pause_seconds: float) -> None:
    """Carry bytes from one connection to another: at most 16 KiB between two pauses."""
    with suppress(ConnectionError):
        while data := await source.read(16 * 1024):
            await asyncio.sleep(pause_seconds)
            sink.write(data)
            await sink.drain()
    sink.close()


@pytest.mark.slow
async def test_a_program_that_stood_still_itself_does_not_blame_the_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "SILENCE_SECONDS_MAX", 1.0)
    first, second = ServedNode("a"), ServedNode("b")
    first.hold = asyncio.Event()
    async with served(first, second) as client:
        slow = asyncio.create_task(client.propose(b"x"))
        await until(lambda: first.appended)
        for _ in range(2):
            time.sleep(0.6 * connection.SILENCE_SECONDS_MAX)
            await asyncio.sleep(0.001)  # enough to find that time is up, not enough for an answer
        first.hold.set()

        assert await slow == b"did x"

    assert second.appended == []


@pytest.mark.slow
async def test_a_silent_node_is_kept_where_there_is_no_other_one() -> None:
    node = ServedNode("a")
    async with served(node) as client:
        await client.propose(b"1")
        node.sleep()
        held = asyncio.create_task(client.propose(b"2"))
        await asyncio.wait([held], timeout=3 * connection.SILENCE_SECONDS_MAX)
        node.wake()

        assert await held == b"did 2"


async def test_a_client_that_was_given_one_address_leaves_it_for_a_member_it_was_told_of() -> None:
    first, second = ServedNode("a"), ServedNode("b")
    async with served(first, second):
        first.others = [second.address]
        async with ReplogClient([first.address]) as client:
            await client.propose(b"1")
            await first.kill()
            await until(lambda: client.leader_address == second.address)

            assert await client.propose(b"2") == b"did 2"


async def test_a_node_that_cannot_confirm_reads_is_left_for_one_that_can(monkeypatch: pytest.MonkeyPatch) -> None:
    from replog.client import requests

    monkeypatch.setattr(requests, "READ_ATTEMPT_SECONDS_MAX", 0.1)
    cut_off, leader = ServedNode("a"), ServedNode("b")
    cut_off.confirms_reads = False
    async with served(cut_off, leader) as client:
        assert await client.query(b"x") == b"state of x"


# --- Nodes that are gone and come back
# --------------------------------------------------------------------------------------


async def test_a_node_that_once_refused_a_connection_is_found_when_it_leads() -> None:
    first, *others = ServedNode("a"), ServedNode("b", leader=False), ServedNode("c", leader=False)
    async with served(first, *others) as client:
        await client.propose(b"1")
        address = first.address
        await first.kill()
        await until(lambda: client.leader_address != address)
        for other in others:
            other.hint = ("a", address)  # they know it as the leader, and it is just being restarted
        with pytest.raises(Unavailable):
            await client.propose(b"2", timeout=0.3)
        await first.start(address)

        assert await client.propose(b"3") == b"did 3"


async def test_a_cluster_that_was_down_is_found_when_it_is_back() -> None:
    nodes = [ServedNode("a"), ServedNode("b")]
    async with served(*nodes) as client:
        addresses = [node.address for node in nodes]
        await client.propose(b"1")
        for node in nodes:
            await node.kill()
        await until(lambda: client.leader_address != addresses[0])
        told = await asyncio.gather(*(client.propose(b"2", timeout=0.3) for _ in range(20)), return_exceptions=True)
        assert {type(error) for error in told} == {Unavailable}
        for node, address in zip(nodes, addresses, strict=True):
            await node.start(address)

        assert await client.propose(b"3") == b"did 3"


async def test_two_nodes_that_each_name_the_other_are_not_asked_without_a_pause() -> None:
    first, second = ServedNode("a", leader=False), ServedNode("b", leader=False)
    async with served(first, second) as client:
        first.hint, second.hint = ("b", second.address), ("a", first.address)
        with pytest.raises(ReplogError):
            await client.propose(b"x", timeout=0.5)

        assert client.retries < 100


# --- Addresses where something else listens
# -----------------------------------------------------------------------------------


async def rubbish(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(Random(0).randbytes(1_000))
    writer.close()


@pytest.mark.parametrize("serve", [silent, rubbish])
async def test_an_address_where_no_node_answers_keeps_no_client_from_the_others(
    serve: Callable[..., Awaitable[None]],
) -> None:
    node = ServedNode("a")
    async with listening(serve) as address, served(node), ReplogClient([address, node.address]) as client:
        assert await client.propose(b"x", timeout=2) == b"did x"


@pytest.mark.parametrize("serve", [silent, rubbish])
async def test_where_no_node_answers_at_all_callers_are_told_by_their_deadline(
    serve: Callable[..., Awaitable[None]],
) -> None:
    async with listening(serve) as address, ReplogClient([address], timeout=3600) as client:
        outcomes = await asyncio.gather(
            client.propose(b"x", timeout=0.3), client.query(b"x", timeout=0.3), return_exceptions=True
        )

        assert all(isinstance(outcome, ReplogError) for outcome in outcomes), outcomes


@pytest.mark.parametrize("words", [b"\x00", b"\xff" * 40])
async def test_a_server_of_something_else_keeps_no_client_from_the_nodes(words: bytes) -> None:
    """It has the same protocol's name, and answers a hello with `words`."""

    def babble(_request: HttpRequest) -> asyncio.Protocol:
        def answer(_payloads: list[bytes]) -> None:
            frames.write((words,))

        frames = FramedConnection(
            payload_bytes_max=1_000, silence_seconds_max=10.0, deliver=answer, ended=lambda _: None
        )
        return frames

    other = Door(upgrades={CLIENT_PROTOCOL: babble})
    address = await other.bind("127.0.0.1:0")
    await other.start()
    node = ServedNode("a")
    try:
        async with served(node), ReplogClient([address, node.address]) as client:
            assert await client.propose(b"x") == b"did x"
        async with ReplogClient([address]) as client:
            with pytest.raises(PeerRefused):
                await client.propose(b"x")
    finally:
        await other.stop()


async def test_a_node_of_another_cluster_among_the_addresses_is_passed_over() -> None:
    other, node = ServedNode("a", cluster_id="other"), ServedNode("b")
    async with served(other, node) as client:
        assert await client.propose(b"x") == b"did x"

    assert other.appended == []


async def test_where_every_node_is_of_another_cluster_the_caller_is_told_so() -> None:
    async with (
        served(*(nodes := [ServedNode("a"), ServedNode("b")])),
        ReplogClient([node.address for node in nodes], cluster_id="x") as client,
    ):
        with pytest.raises(PeerRefused, match=r"'x'.*'test'"):
            await client.propose(b"x")


async def test_a_leader_that_is_reached_elsewhere_than_it_says_is_found() -> None:
    """As with containers: their own addresses swallow what comes from outside."""
    follower, leader = ServedNode("a", leader=False), ServedNode("b")
    async with listening(silent) as inside, served(follower, leader) as client:
        follower.hint = ("b", inside)

        assert await client.propose(b"x", timeout=2) == b"did x"


@pytest.mark.long
async def test_a_name_of_several_machines_leads_past_a_silent_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "GREETING_SECONDS_MIN", 0.2)
    monkeypatch.setattr("replog.net.dial.random", Random(0))  # the silent one is tried first
    asleep, node = ServedNode("a"), ServedNode("b")
    async with served(asleep, node):
        asleep.sleep()
        ports = [one.address.rpartition(":")[2] for one in (asleep, node)]
        found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", int(port))) for port in ports]
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", AsyncAnswer(found))
        async with ReplogClient(["several.example:7000"]) as client:
            assert await client.propose(b"x", timeout=30) == b"did x"
        asleep.wake()


class AsyncAnswer:
    """A function that always gives the same."""

    def __init__(self, answer: object) -> None:
        self._answer = answer

    async def __call__(self, *_: object, **__: object) -> object:
        return self._answer


async def test_of_many_clients_that_come_at_once_a_few_connect_and_the_others_soon_follow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """All at once would be late, give up and come back, for ever."""
    monkeypatch.setattr(connections, "CONNECT_PATIENCE_SECONDS", 60.0)  # who is late makes room for others
    now, most, count = 0, 0, 2 * scheduling.CONNECTING_MAX
    node = ServedNode("a")

    async def slow_door(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal now, most
        now += 1
        most = max(most, now)
        await asyncio.sleep(0.02)
        now -= 1
        await _pass_on(reader, writer, node, pause_seconds=0.0)

    async with listening(slow_door) as address, served(node):

        async def write(number: int) -> None:
            async with ReplogClient([address]) as client:
                await client.propose(b"%d" % number)

        await asyncio.gather(*(write(number) for number in range(count)))

    assert most == scheduling.CONNECTING_MAX
    assert len(node.appended) == count


async def test_the_handshake_timeout_doubles_after_each_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """With the same patience each time, clients that come in a crowd would never get through."""
    monkeypatch.setattr(connections, "GREETING_SECONDS_MIN", 0.02)
    timeouts: list[float] = []

    async def time_out(_self: object, seconds: float) -> None:
        timeouts.append(seconds)
        raise TooLate("no answer") if len(timeouts) < 4 else PeerRefused("enough")

    monkeypatch.setattr(NodeConnection, "open", time_out)
    async with listening(silent) as address, ReplogClient([address], timeout=3600) as client:
        with pytest.raises(PeerRefused):
            await client.propose(b"x")

    assert timeouts == [0.02, 0.04, 0.08, 0.16]
