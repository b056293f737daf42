"""Whatever way the network cuts TLS records, the protocol above gets what was sent, and in time."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import struct
from pathlib import Path
from random import Random
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from replog.net.certificates import Certificates
from replog.net.scheduling import HandshakeQueue
from replog.net.tls import TlsLayer
from tests.support.certificates import Authority

HEAD_BYTES = 5


class Wire(asyncio.Transport):
    """Carries what is written to the other end, at once."""

    def __init__(self, other_end: ssl.MemoryBIO) -> None:
        super().__init__()
        self.other_end = other_end
        self.is_closed = False

    def write(self, data: Any) -> None:
        self.other_end.write(data)

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True

    abort = close

    def pause_reading(self) -> None:
        """What was read before may still come."""

    resume_reading = pause_reading


class Connection(asyncio.Protocol):
    """Our end with this as the protocol above, and OpenSSL's at the other one."""

    def __init__(self, certificates: Certificates) -> None:
        incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.other = certificates.for_client().wrap_bio(incoming, self.outgoing, server_hostname="localhost")
        self.wire = Wire(incoming)
        self.layer = TlsLayer(certificates.for_server(), HandshakeQueue(), self._ready, self._failed)
        self.transport: TlsLayer
        self.received = b""
        self.ends: list[object] = []

    async def open(self) -> None:
        self.layer.connection_made(self.wire)
        while self.layer.above is None:
            assert not self.ends
            with contextlib.suppress(ssl.SSLWantReadError):
                self.other.do_handshake()
            self.layer.data_received(self.outgoing.read())
            await asyncio.sleep(0)
        self.layer.data_received(self.record(b"hello"))
        self.received = b""

    def record(self, data: bytes) -> bytes:
        self.other.write(data)
        return self.outgoing.read()

    def _ready(self, transport: TlsLayer) -> None:
        self.transport = transport
        transport.set_protocol(self)

    def _failed(self, error: Exception) -> None:
        self.wire.close()
        self.ends.append(error)

    def data_received(self, data: bytes) -> None:
        assert self.transport.is_reading()
        self.received += data

    def eof_received(self) -> None:
        self.ends.append("goodbye")

    def connection_lost(self, error: Exception | None) -> None:
        self.ends.append(type(error))


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    return Certificates(Authority(tmp_path_factory.mktemp("certificates")).node("node"))


@pytest.fixture
async def connection(certificates: Certificates) -> Connection:
    opened = Connection(certificates)
    await opened.open()
    return opened


@pytest.mark.parametrize("seed", range(10))
async def test_a_record_is_handed_on_as_soon_as_it_is_whole(connection: Connection, seed: int) -> None:
    random = Random(seed)
    messages = [random.randbytes(random.choice((1, 100, 16_384))) for _ in range(60)]
    records = [connection.record(message) for message in messages]
    stream, at = b"".join(records), 0
    whole = whole_bytes = 0

    while at < len(stream):
        seems_a_record = HEAD_BYTES + int.from_bytes(stream[at + 3 : at + HEAD_BYTES])
        to_next_record = whole_bytes + len(records[whole]) - at
        size = random.choice((1, HEAD_BYTES, 500, seems_a_record, seems_a_record, to_next_record, to_next_record))
        connection.layer.data_received(stream[at : at + size])
        at += size
        while whole < len(records) and whole_bytes + len(records[whole]) <= at:
            whole_bytes += len(records[whole])
            whole += 1

        assert connection.received == b"".join(messages[:whole])


async def test_much_that_comes_at_once_is_handed_on_in_several_iterations(connection: Connection) -> None:
    sent = Random(0).randbytes(600_000)

    connection.layer.data_received(connection.record(sent))
    at_once = len(connection.received)
    for _ in range(5):
        await asyncio.sleep(0)

    assert at_once < len(sent)
    assert connection.received == sent


async def test_a_record_without_data_changes_nothing(tmp_path: Path) -> None:
    """Python writes none, so the test seals them (RFC 8446, sections 5.2 and 7.3)."""
    certificates = Certificates(Authority(tmp_path).node("node"))
    certificates.for_client().keylog_filename = str(tmp_path / "keys")
    connection = Connection(certificates)
    await connection.open()
    secret = bytes.fromhex((tmp_path / "keys").read_text().split("CLIENT_TRAFFIC_SECRET_0")[1].split()[1])
    key, iv = (
        HKDFExpand(SHA384(), size, struct.pack(">HB", size, len(label)) + label + b"\0").derive(secret)
        for label, size in ((b"tls13 key", 32), (b"tls13 iv", 12))
    )

    for number, data in enumerate((b"first", b"", b"second"), 1):
        head = b"\x17\3\3" + (len(data) + 17).to_bytes(2)
        nonce = (int.from_bytes(iv) ^ number).to_bytes(12)
        connection.layer.data_received(head + AESGCM(key).encrypt(nonce, data + b"\x17", head))

    assert (connection.received, connection.wire.is_closed) == (b"firstsecond", False)


async def test_records_that_come_in_a_pause_wait_for_its_end(connection: Connection) -> None:
    connection.transport.pause_reading()
    connection.layer.data_received(connection.record(b"first"))
    in_the_pause = connection.received

    connection.transport.resume_reading()
    connection.layer.data_received(connection.record(b"second"))

    assert (in_the_pause, connection.received) == (b"", b"firstsecond")


async def test_a_goodbye_that_comes_alone_ends_the_connection_in_order(connection: Connection) -> None:
    late = connection.record(b"last")
    with contextlib.suppress(ssl.SSLWantReadError):
        connection.other.unwrap()
    goodbye = connection.outgoing.read()

    for record in (late, goodbye, goodbye):
        connection.layer.data_received(record)

    assert (connection.received, connection.ends, connection.wire.is_closed) == (b"last", ["goodbye"], True)


@pytest.mark.parametrize("fault", ["changed", "repeated", "left out"])
async def test_nothing_is_handed_on_behind_a_record_that_is_not_the_next_one(
    connection: Connection, fault: str
) -> None:
    first, second, third = map(connection.record, (b"first", b"second", b"third"))
    wrong = {"changed": second[:-1] + bytes([second[-1] ^ 1]), "repeated": first, "left out": third}[fault]

    for record in (first, wrong, second, third):
        connection.layer.data_received(record)
    connection.layer.connection_lost(None)

    assert (connection.received, connection.ends, connection.wire.is_closed) == (b"first", [ssl.SSLError], True)
    with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
        connection.other.read()
