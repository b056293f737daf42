"""A fuzzer on HTTP/1.1 and on replog's own frames: good requests, damaged, to a whole node."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from random import Random
from typing import Final

import pytest

from replog.kv.commands import encode_put
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.net.frames import CONTROL_MIN, LENGTH
from replog.rpc.methods import CLIENT_PROTOCOL, PEER_PROTOCOL
from replog.testing.shell import VirtualCluster, VirtualLoop, run
from replog.testing.shell.cluster import PORT
from tests.integration.limits.test_limits_are_counted import answer_to, upgrade
from tests.support.sweeps import fresh_seeds

METHODS: Final = (b"GET", b"GET", b"POST", b"POST", b"HEAD", b"CONNECT", b"OPTIONS", b"PRI")
TARGETS: Final = (
    *(b"/", b"/livez", b"/readyz?verbose", b"/events", b"/status", b"/health?serializable=%ff", b"/version"),
    *(b"/v3/kv/put", b"/v3/kv/range", b"/v3/watch", b"*", b"http://n1/livez", b"http://[/", b"n1:1"),
)
HEADERS: Final = (
    *(b"Connection: close", b"Connection: keep-alive", b"Expect: 100-continue", b"Upgrade: h2c", b"Origin: http://["),
    *(b"Authorization: \xff", b"Accept-Encoding: gzip", b"Content-Length: " + b"9" * 5_000, b"X: " + b"x" * 17_000),
    *(f"Connection: Upgrade\r\nUpgrade: {protocol}".encode() for protocol in (CLIENT_PROTOCOL, PEER_PROTOCOL)),
)
BODIES: Final = (b"", b"{}", b'{"key": "aw=="}', b'{"create_request": {"key": "aw=="}}', b"[" * 3_000, b"1e999")


def a_request(draw: Random) -> bytes:
    body, version = draw.choice(BODIES), draw.choice((b"1.1", b"1.1", b"1.0", b"2.0"))
    lines = [b"%s %s HTTP/%s" % (draw.choice(METHODS), draw.choice(TARGETS), version), b"Host: n1"]
    lines += draw.sample(HEADERS, draw.choice((0, 0, 1, 2)))
    if draw.random() < 0.3:
        return b"\r\n".join([*lines, b"Transfer-Encoding: chunked", b"", b"%x" % len(body), body, b"0", b"", b""])
    return b"\r\n".join([*lines, b"Content-Length: %d" % len(body), b"", body])


def a_frame(draw: Random) -> bytes:
    payload = draw.choice((b"", b"\x0a\x00", b"\x12\x00", draw.randbytes(draw.randrange(40))))
    return LENGTH.pack(draw.choice((len(payload), len(payload), draw.randrange(CONTROL_MIN, 2**32)))) + payload


async def talk(draw: Random) -> None:
    first = upgrade(draw.choice((CLIENT_PROTOCOL, PEER_PROTOCOL))) if draw.random() < 0.25 else b""
    data = bytearray().join((a_frame if first else a_request)(draw) for _ in range(draw.randint(1, 3)))
    for _ in range(draw.choice((0, 0, 1, 4))):
        at = draw.randint(0, len(data))
        data[at : at + draw.randrange(3)] = draw.choice((b"", b"\r\n", b"\0", b" ", draw.randbytes(1)))
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, "n1", PORT)
    cut = draw.randint(0, len(data))
    for piece in (first + data[:cut], bytes(data[cut:]))[: draw.choice((1, 2, 2, 2))]:
        if not transport.is_closing():
            transport.write(piece)
        await asyncio.sleep(draw.choice((0, 0.01)))
    if draw.random() < 0.3 and not transport.is_closing():
        transport.write_eof()
    await asyncio.sleep(draw.choice((0, 0.1, 6)))
    transport.abort()


def fuzz(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with VirtualCluster(KeyValueStore, count=1, services=partial(EtcdApi, options=EtcdOptions())) as cluster:
            await cluster.leader()
            await asyncio.gather(*(talk(Random(f"{seed} {number}")) for number in range(300)))
            await cluster.advance(6)

            await cluster.nodes["n1"].propose(encode_put(b"key", b"value"))
            metrics = await answer_to(b"GET /metrics HTTP/1.0\r\n\r\n")
            for line in (b"replog_unfinished_bytes 0.0", b"replog_connections 1.0", b"replog_status_pages 0.0"):
                assert line in metrics.splitlines()

    caplog.clear()
    try:
        run(main(), loop=VirtualLoop(seed))
        assert not [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]
    except Exception as error:
        error.add_note(f"seed {seed}")
        raise


@pytest.mark.long
def test_the_node_commits_keeps_nothing_and_makes_no_mistake(caplog: pytest.LogCaptureFixture) -> None:
    fuzz(0, caplog)


@pytest.mark.long
@pytest.mark.timeout(0)
def test_sweep_for_bytes_that_harm_a_node(caplog: pytest.LogCaptureFixture) -> None:
    for seed in fresh_seeds():
        fuzz(seed, caplog)


@pytest.mark.parametrize("size", [2, 100_000])
def test_a_quiet_stream_ends_with_its_client_though_bytes_came_behind_the_request(size: int) -> None:
    async def main() -> None:
        async with VirtualCluster(KeyValueStore, count=1, services=partial(EtcdApi, options=EtcdOptions())) as cluster:
            await cluster.leader()
            body = b'{"create_request": {"key": "aw=="}}'
            reader, writer = await asyncio.open_connection("n1", PORT)
            writer.write(b"POST /v3/watch HTTP/1.1\r\nHost: n1\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
            await reader.readuntil(b"created")
            writer.write(b"\n" * size)
            await cluster.advance(0.1)
            writer.close()
            await cluster.advance(0.1)

            assert b"replog_connections 1.0" in await answer_to(b"GET /metrics HTTP/1.0\r\n\r\n")

    run(main())
