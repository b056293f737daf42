"""TLS on the one address: with clients that are not ours, and with ends that misbehave."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import ssl
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, cast

import grpc
import grpc.aio
import pytest

from replog.net import scheduling, tls
from replog.net.certificates import Certificates
from replog.net.dial import connect, diagnose_certificates
from tests.support.certificates import EXPIRED, Authority
from tests.unit.net.served_site import serving
from tests.unit.net.wire import MIB


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def certificates(authority: Authority) -> Certificates:
    return Certificates(authority.node("node"))


async def run(*command: str, sent: bytes = b"") -> tuple[int, bytes, bytes]:
    process = await asyncio.create_subprocess_exec(*command, stdin=-1, stdout=-1, stderr=-1)
    out, errors = await process.communicate(sent)
    assert process.returncode is not None
    return process.returncode, out, errors


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
async def test_curl_agrees_on_the_newest_protocol(authority: Authority, certificates: Certificates) -> None:
    async with serving(certificates) as site:
        site.answer_bytes = 3 * MIB
        url = f"https://localhost:{site.port}/"
        for option, version in (("--http1.1", b"1.1"), ("--http2", b"2")):
            command = ("curl", "-sS", "--cacert", authority.path, option, "-w", "%{http_version}", url, url)
            status, out, errors = await run(*command)
            assert (status, errors) == (0, b"")
            assert len(out) == 2 * (3 * MIB + len(version))
            assert out.endswith(b"x" + version)
        status, _, errors = await run("curl", "-sS", url)
        assert (status, b"certificate" in errors) == (60, True), "nobody has heard of this authority"


@pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")
async def test_openssl(authority: Authority, certificates: Certificates) -> None:
    async with serving(certificates) as site:
        command = ("openssl", "s_client", "-connect", site.address, "-CAfile", authority.path, "-quiet", "-ign_eof")
        request = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
        status, out, errors = await run(*command, sent=request)
        assert status == 0, errors
        assert out.endswith(b"x" * 100)
        status, _, errors = await run(*command, "-tls1_2")
        assert status, "TLS 1.3 alone is spoken"
        assert b"alert protocol version" in errors, "and the client is told so"


async def test_grpc(authority: Authority, certificates: Certificates) -> None:
    credentials = grpc.ssl_channel_credentials(Path(authority.path).read_bytes())
    options = [("grpc.max_receive_message_length", -1)]
    async with (
        serving(certificates) as site,
        grpc.aio.secure_channel(f"localhost:{site.port}", credentials, options=options) as channel,
    ):
        echo: Any = cast("Any", channel).unary_unary("/t.T/Echo")
        assert await echo(b"x" * 5 * MIB) == b"x" * 5 * MIB
        answers = await asyncio.gather(*(echo(b"%d" % n) for n in range(500)))

    assert answers == [b"%d" % n for n in range(500)]


def client_context(authority: Authority) -> ssl.SSLContext:
    """As strict as Python 3.13 makes it."""
    context = ssl.create_default_context(cafile=authority.path)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context


async def test_each_connection_shows_its_certificate_anew(authority: Authority, certificates: Certificates) -> None:
    """A session that is resumed would let a certificate in that has ended since."""

    def ask(session: ssl.SSLSession | None) -> ssl.SSLSession | None:
        with (
            socket.create_connection(("127.0.0.1", site.port)) as below,
            context.wrap_socket(below, server_hostname="localhost", session=session) as connection,
        ):
            connection.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            assert connection.recv(100)
            assert not connection.session_reused
            return connection.session

    context = client_context(authority)
    async with serving(certificates) as site:
        await asyncio.to_thread(ask, await asyncio.to_thread(ask, None))


async def test_a_certificate_is_replaced_while_clients_are_served(authority: Authority) -> None:
    now = [0.0]
    files = authority.node("replaced")
    certificates = Certificates(files, clock=lambda: now[0])

    async def seen(port: int) -> bytes:
        _, writer = await asyncio.open_connection("localhost", port, ssl=client_context(authority))
        certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.close()
        return bytes(certificate)

    async with serving(certificates) as site:
        first = await seen(site.port)
        Path(files.key).write_text("half of a new")
        now[0] += 10
        assert await seen(site.port) == first, "what does not fit is not used"
        authority.node("replaced")
        now[0] += 10
        assert await seen(site.port) != first


async def test_a_client_that_is_not_trusted_is_told_whose_certificate_is_wrong_and_what_to_do(
    authority: Authority, tmp_path: Path
) -> None:
    anna, stranger = authority.client("anna"), Authority(tmp_path, "other").client("eve")
    believer = replace(stranger, authority=authority.path)
    for server, client, answer in (
        (authority.node("n1"), stranger, "is not signed by a trusted CA"),
        (authority.node("n1"), believer, "server does not trust the CA"),
        (authority.node("n1"), authority.client("bob", days=EXPIRED), "rejected our certificate as expired"),
        (authority.node("old", days=EXPIRED), anna, "peer certificate has expired: renew it where its CA is"),
        (authority.client("eve"), anna, "presented a client certificate"),
        (None, anna, "server uses plain text"),
    ):
        async with serving(Certificates(server) if server is not None else None) as site:
            assert answer in await diagnose_certificates(site.address, Certificates(client))


def test_a_certificate_that_ends_soon_is_warned_of_once_a_day_until_it_is_replaced(
    authority: Authority, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replog.security.authority._CLOCK_DIFFERENCE", timedelta(days=100))
    now = [0.0]
    certificates = Certificates(authority.node("n1", days=13.5), clock=lambda: now[0])
    for _ in range(50):  # hours
        now[0] += 3600
        certificates.poll()
    assert [record.levelname for record in caplog.records] == ["WARNING"] * 3
    assert "tls.crt expires in 13 days (" in caplog.text
    assert "`replog cert renew`" in caplog.text

    caplog.clear()
    authority.node("n1", days=EXPIRED)
    now[0] += 3600
    certificates.poll()
    assert [record.levelname for record in caplog.records] == ["ERROR"]
    assert "tls.crt expired 14 minutes ago (" in caplog.text

    authority.node("n1")
    now[0] += 3600
    certificates.poll()
    assert len(caplog.records) == 1
    assert 29 * 86_400 < certificates.seconds_left < 30 * 86_400


@pytest.mark.parametrize(
    "data",
    [
        b"\x16\x03\x01\x00\x05hello",
        b"\x16" + Random(0).randbytes(3_000),
        b"\x16\x03\x01\xff\xff" + bytes(70_000),
        b"\x16",
    ],
)
async def test_garbage_in_the_handshake_ends_it(
    certificates: Certificates, data: bytes, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tls, "HANDSHAKE_SECONDS_MAX", 0.2)
    async with serving(certificates) as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(data)
        async with asyncio.timeout(10):
            with contextlib.suppress(ConnectionError):
                await reader.read()
        writer.close()

    assert not caplog.records


async def test_a_handshake_that_takes_too_long_is_counted(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "HANDSHAKE_SECONDS_MAX", 0.01)
    async with serving(certificates) as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"\x16")
        with contextlib.suppress(ConnectionError):
            await reader.read()
        writer.close()

        assert site.slots.deadlines_missed == 1


async def test_no_client_keeps_a_handshake_open_by_sending_it_byte_by_byte(
    certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls, "HANDSHAKE_SECONDS_MAX", 2.0)
    async with serving(certificates) as site:
        reader, writer = await asyncio.open_connection("127.0.0.1", site.port)
        writer.write(b"\x16\x03\x01\x40\x00\x01\x00\x3f\xfc")
        sent = 0
        while not reader.at_eof() and reader.exception() is None and sent < 10_000:
            writer.write(b"\x03")
            sent += 1
            await asyncio.sleep(0)
        writer.close()

    assert sent < 3_000


async def greeted(
    authority: Authority, port: int
) -> tuple[ssl.SSLObject, ssl.MemoryBIO, ssl.MemoryBIO, asyncio.StreamReader, asyncio.StreamWriter]:
    """A connection behind its handshake, whose bytes the test carries to and fro."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context(authority).wrap_bio(incoming, outgoing, server_hostname="localhost")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    while True:
        try:
            client.do_handshake()
            break
        except ssl.SSLWantReadError:
            writer.write(outgoing.read())
            incoming.write(await reader.read(65_536))
    return client, incoming, outgoing, reader, writer


async def test_garbage_behind_the_handshake_ends_the_connection(
    authority: Authority, certificates: Certificates
) -> None:
    """Bytes that no key has sealed are written behind a whole handshake."""
    async with serving(certificates) as site:
        client, incoming, outgoing, reader, writer = await greeted(authority, site.port)
        writer.write(outgoing.read())
        client.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        writer.write(outgoing.read())
        while b"x" * 100 not in (answer := _read(client, incoming, await reader.read(65_536))):
            assert isinstance(answer, bytes)

        writer.write(b"\x17\x03\x03\x00\x20" + bytes(32))
        async with asyncio.timeout(10):
            try:
                while await reader.read(65_536):
                    pass
            except ConnectionError:
                pass
        writer.close()


def _read(client: ssl.SSLObject, incoming: ssl.MemoryBIO, data: bytes) -> bytes:
    assert data, "the server has ended the connection"
    incoming.write(data)
    try:
        return client.read(65_536)
    except ssl.SSLWantReadError:
        return b""


async def test_a_client_that_ends_its_half_still_gets_the_answer(
    authority: Authority, certificates: Certificates
) -> None:
    async with serving(certificates) as site:
        client, incoming, outgoing, reader, writer = await greeted(authority, site.port)
        client.write(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n")
        writer.write(outgoing.read())
        writer.write_eof()
        asyncio.get_running_loop().call_later(0.05, site.go.set)

        incoming.write(await reader.read())
        answer = b""
        while not answer.endswith(b"x" * 100):
            answer += client.read(65_536)
        writer.close()


async def test_a_probe_passes_a_crowd_whether_it_comes_before_or_behind_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduling, "HANDSHAKES_SECONDS_MAX", 0.0)  # one step in each iteration
    handshakes, done = scheduling.HandshakeQueue(), list[str]()
    for name in ("before", *["crowd"] * 1_000, "behind"):
        handshakes.add(partial(done.append, name))
    while len(done) < 4:
        await asyncio.sleep(0.001)

    assert {"before", "behind"} <= {*done}


@pytest.mark.long
async def test_a_crowd_that_gave_up_before_its_turn_costs_no_handshakes(
    authority: Authority, certificates: Certificates
) -> None:
    """Otherwise those who come back are late again, and give up again."""
    begun: list[object] = []
    certificates.for_server().sni_callback = lambda connection, *_: begun.append(connection)  # with each greeting
    context, left = client_context(authority), 100
    async with serving(certificates) as site:
        for _ in range(left):  # all of that before the server's loop turns again
            outgoing = ssl.MemoryBIO()
            with contextlib.suppress(ssl.SSLWantReadError):
                context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
            with socket.create_connection(("127.0.0.1", site.port)) as connection:
                connection.sendall(outgoing.read())
        for _ in range(2):  # the newest one need not wait for all others, and the next one is behind them
            *_, writer = await greeted(authority, site.port)
            writer.close()

    assert len(begun) == 2


async def test_clients_that_come_all_at_once_do_not_hold_the_loop(
    authority: Authority, certificates: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scheduling, "HANDSHAKES_SECONDS_MAX", 0.0)  # one step in each iteration
    begun: list[object] = []
    certificates.for_server().sni_callback = lambda connection, *_: begun.append(connection)
    context, count, most = client_context(authority), 20, 0
    async with serving(certificates) as site:
        with contextlib.ExitStack() as clients:
            for _ in range(count):  # all before the server's next loop iteration
                outgoing = ssl.MemoryBIO()
                with contextlib.suppress(ssl.SSLWantReadError):
                    context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
                clients.enter_context(socket.create_connection(("127.0.0.1", site.port))).sendall(outgoing.read())
            while (before := len(begun)) < count:
                await asyncio.sleep(0)
                most = max(most, len(begun) - before)

    assert most <= 2, "handshakes in one iteration"


async def test_a_client_waits_for_the_handshake_of_a_busy_server(certificates: Certificates, monkeypatch) -> None:
    monkeypatch.setattr(tls, "HANDSHAKE_SECONDS_MAX", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as busy, pytest.raises(TimeoutError):
        async with asyncio.timeout(0.2):
            await connect(f"127.0.0.1:{busy.getsockname()[1]}", certificates)
