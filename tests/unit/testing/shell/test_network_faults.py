"""What links and connections can be made to do, and what the programs at their ends see of it."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from replog.testing.shell import LeftBehind, VirtualLoop, network, run
from replog.testing.shell.transport import TCP_USER_TIMEOUT
from tests.performance.calls import CallCounter

Client = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[Any]]


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    finally:
        writer.close()


async def with_echo(client: Client) -> Any:
    """`client` runs on n2, connected to an echo server on n1."""
    net = network()
    with net.host("n1"):
        server = await asyncio.start_server(echo, "0.0.0.0", 7000)
    with net.host("n2"):
        reader, writer = await asyncio.open_connection("n1", 7000)
    try:
        return await client(reader, writer)
    finally:
        writer.close()
        server.close()


def seconds() -> float:
    return asyncio.get_running_loop().time()


# -- names ---------------------------------------------------------------------------------------


def test_every_host_has_its_own_address_and_ports() -> None:
    async def main() -> list[Any]:
        net, found = network(), list[Any]()
        for name in ("n1", "n2"):
            with net.host(name):
                server = await asyncio.start_server(echo, "0.0.0.0", 7000)
                _, writer = await asyncio.open_connection("localhost", 7000)
                found.append(writer.get_extra_info("peername"))
                writer.close()
                _, writer = await asyncio.open_connection("n1", 7000)
                found.append((writer.get_extra_info("sockname")[0], writer.get_extra_info("peername")))
                writer.close()
                if name == "n2":
                    server.close()
        with net.host("n2"), pytest.raises(OSError, match="is not an address of n2") as caught:
            await asyncio.start_server(echo, "n1", 7001)
        found.append(caught.value.errno)
        with pytest.raises(socket.gaierror):
            await asyncio.open_connection("n9", 7000)
        net.servers()[0].close()
        return found

    assert run(main()) == [
        ("127.0.0.1", 7000),
        ("10.0.0.1", ("10.0.0.1", 7000)),
        ("127.0.0.1", 7000),
        ("10.0.0.2", ("10.0.0.1", 7000)),
        errno.EADDRNOTAVAIL,
    ]


# -- links ---------------------------------------------------------------------------------------


def test_latency_and_bandwidth_decide_when_data_arrives() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[float, float]:
        network().link("n2", "n1").change(latency_seconds=0.1, jitter_seconds=0)
        network().link("n1", "n2").change(latency_seconds=0.2, jitter_seconds=0)
        began = seconds()
        writer.write(b"x")
        await reader.readexactly(1)
        quick = seconds() - began
        network().link("n2", "n1").change(bytes_per_second=100_000)
        began = seconds()
        writer.write(bytes(50_000))
        await reader.readexactly(50_000)
        return quick, seconds() - began

    quick, slow = run(with_echo(client))

    assert quick == pytest.approx(0.3, abs=0.001)
    assert slow == pytest.approx(0.8, abs=0.001)


def test_a_cut_is_silent_and_nothing_is_missing_after_it() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        network().part(["n1"], ["n2"])
        writer.write(b"one ")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(reader.read(100), 10)
        writer.write(b"two")
        network().heal()
        return await reader.readexactly(7)

    assert run(with_echo(client)) == b"one two"


def test_a_cut_in_one_direction_holds_up_the_answers() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        network().link("n1", "n2").change(cut=True)
        writer.write(b"heard")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(reader.read(100), 10)
        network().heal()
        return await reader.readexactly(5)

    assert run(with_echo(client)) == b"heard"


@pytest.mark.parametrize("cut", [("n2", "n1"), ("n1", "n2")])
def test_a_sender_that_hears_nothing_gives_up_after_its_user_timeout(cut: tuple[str, str]) -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> tuple[int | None, float]:
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT, 5000)
        network().link(*cut).change(cut=True)
        began = seconds()
        writer.write(b"x")
        with pytest.raises(TimeoutError) as caught:
            await reader.read(100)
        waited = seconds() - began
        for connection in network().connections():
            connection.server.abort()  # nobody told the server
        return caught.value.errno, waited

    code, waited = run(with_echo(client))

    assert code == errno.ETIMEDOUT
    assert waited == pytest.approx(5, abs=0.01)


def test_no_client_connects_over_a_cut_or_a_refusing_link() -> None:
    async def client(_: asyncio.StreamReader, __: asyncio.StreamWriter) -> list[Any]:
        link, found = network().link("n2", "n1"), list[Any]()
        for fault in ("refuse", "cut"):
            link.change(**{fault: True})
            began = seconds()
            with network().host("n2"), pytest.raises(OSError, match=r"refuses|does not answer") as caught:
                await asyncio.open_connection("n1", 7000)
            found.append((caught.value.errno, round(seconds() - began)))
            link.change(**{fault: False})
        return found

    assert run(with_echo(client)) == [(errno.ECONNREFUSED, 0), (errno.ETIMEDOUT, 127)]


def test_a_link_that_is_repaired_lets_a_waiting_caller_in() -> None:
    async def client(_: asyncio.StreamReader, __: asyncio.StreamWriter) -> float:
        network().link("n2", "n1").change(cut=True)
        began = seconds()
        asyncio.get_running_loop().call_later(5, network().heal)
        with network().host("n2"):
            _, writer = await asyncio.open_connection("n1", 7000)
        writer.close()
        return seconds() - began

    assert run(with_echo(client)) == pytest.approx(7, abs=0.01)


def test_data_can_come_by_the_byte_or_in_random_pieces() -> None:
    message = bytes(range(200))

    async def pieces(most: int) -> list[int]:
        sizes: list[int] = []

        async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            network().link("n1", "n2").change(piece_bytes_max=most)
            writer.write(message)
            received = b""
            while len(received) < len(message):
                received += (data := await reader.read(1000))
                sizes.append(len(data))
            assert received == message

        await with_echo(client)
        return sizes

    assert run(pieces(1)) == [1] * 200
    assert 1 < len(set(run(pieces(50)))) < 50


def test_a_peer_that_never_reads_stops_the_sender_until_it_goes_on() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        message = bytes(3_000_000)
        network().link("n2", "n1").change(unread=True)
        writer.write(message)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(writer.drain(), 3600)
        assert writer.transport.get_write_buffer_size() == len(message) - network().window_bytes

        network().link("n2", "n1").change(unread=False)
        assert await reader.readexactly(len(message)) == message

    run(with_echo(client))


# -- one connection ------------------------------------------------------------------------------


def test_one_connection_can_be_reset_and_the_next_one_works() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        (connection,) = network().connections("n2", "n1")
        connection.reset()
        with pytest.raises(ConnectionResetError):
            await reader.read(10)
        with network().host("n2"):
            reader, writer = await asyncio.open_connection("n1", 7000)
        writer.write(b"x")
        assert await reader.read(10) == b"x"
        writer.close()

    run(with_echo(client))


def test_a_fault_of_one_connection_leaves_the_others() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with network().host("n2"):
            other_reader, other_writer = await asyncio.open_connection("n1", 7000)
        first, _ = network().connections("n2", "n1")
        first.change(cut=True)
        for each in (writer, other_writer):
            each.write(b"x")
        assert await other_reader.read(10) == b"x"
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(reader.read(10), 10)
        other_writer.close()
        first.change(cut=False)
        assert await reader.read(10) == b"x"

    run(with_echo(client))


def test_a_half_closed_connection_answers_but_hears_nothing() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        (connection,) = network().connections("n2", "n1")
        writer.write(b"before")
        connection.half_close()
        return await reader.read()

    assert run(with_echo(client)) == b"before"


# -- processes -----------------------------------------------------------------------------------


@pytest.mark.parametrize("power", [False, True])
def test_a_crash_closes_connections_and_a_power_cut_closes_none(power: bool) -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> str:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.crash("n1", power=power)
        try:
            heard = repr(await asyncio.wait_for(reader.read(10), 60))
        except TimeoutError:
            heard = "nothing"
        with network().host("n1"):
            again = await asyncio.start_server(echo, "0.0.0.0", 7000)
        with network().host("n2"):
            _, other = await asyncio.open_connection("n1", 7000)
        other.close()
        again.close()
        return heard

    assert run(with_echo(client)) == ("nothing" if power else "b''")


def test_a_process_without_descriptors_neither_connects_nor_accepts() -> None:
    async def client(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        net = network()
        net.host("n1").connections_max = 1
        with net.host("n1"), pytest.raises(OSError, match="no descriptor left") as caught:
            await asyncio.open_connection("localhost", 7000)
        assert caught.value.errno == errno.EMFILE
        with net.host("n2"):
            waits_reader, waits_writer = await asyncio.open_connection("n1", 7000)
        waits_writer.write(b"x")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(waits_reader.read(10), 10)

        writer.close()
        assert await waits_reader.read(10) == b"x"
        waits_writer.close()

    run(with_echo(client))


def test_a_connection_that_is_never_closed_is_found() -> None:
    async def main() -> Any:
        async def client(_: asyncio.StreamReader, __: asyncio.StreamWriter) -> Any:
            with network().host("n2"):
                return await asyncio.open_connection("n1", 7000)

        return await with_echo(client)

    with pytest.raises(LeftBehind, match=r"connections: <VirtualTransport 10.0.0.2:49153 to 10.0.0.1:7000 open>"):
        run(main())


# -- speed ---------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_small_message_costs_few_calls() -> None:
    class Answers(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            assert isinstance(transport, asyncio.Transport)
            self.transport = transport

        def data_received(self, data: bytes) -> None:
            self.transport.write(data)

    class Asks(Answers):
        def __init__(self) -> None:
            self.left = 5000
            self.done = asyncio.get_running_loop().create_future()

        def data_received(self, data: bytes) -> None:
            self.left -= 1
            if self.left:
                self.transport.write(data)
            else:
                self.transport.close()
                self.done.set_result(None)

    async def main() -> float:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(Answers, "127.0.0.1", 7000)
        transport, asks = await loop.create_connection(Asks, "127.0.0.1", 7000)
        with CallCounter() as calls:
            transport.write(bytes(50))
            await asks.done
        server.close()
        return calls.counts().total() / 10_000

    assert 1 < run(main()) < 60


def test_a_blocked_process_reads_nothing() -> None:
    received: list[float] = []

    class Slow(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            received.append(seconds())
            loop.block(5)

    async def main() -> None:
        with network().host("n1"):
            server = await loop.create_server(Slow, "n1", 7000)
        transport, _ = await loop.create_connection(asyncio.Protocol, "n1", 7000)
        for pause in (1, 20):
            transport.write(b"x")
            await asyncio.sleep(pause)
        transport.close()
        server.close()

    run(main(), loop=(loop := VirtualLoop()))

    assert received[1] - received[0] >= 5
