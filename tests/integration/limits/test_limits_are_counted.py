"""Whoever reaches a limit of a whole node is told which, and the node's metrics show it."""

from __future__ import annotations

import asyncio
import re
import struct
from functools import partial
from typing import Final

import pytest

from replog.config import MIB
from replog.errors import Busy
from replog.kv.commands import encode_put
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.net.quotas import PARTS
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.methods import ADMIN_SERVICE, CLIENT_PROTOCOL, PEER_PROTOCOL
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.cluster import PORT
from tests.unit.net.http2.frames_of_http2 import DATA, END_STREAM, POST, RST, call, frame, message, request, u32
from tests.unit.net.http2.test_http2_limits import HELLO

NO_ROOM: Final = "replog_requests_refused_for_quota_total"
REFUSED: Final = "replog_refusals_total"


def grpc(path: str, data: bytes, stream: int = 1, flags: int = END_STREAM) -> bytes:
    fields = tuple((name, path if name == ":path" else value) for name, value in call(""))
    return request(stream, fields, end=False) + frame(DATA, flags, stream, data)


def upgrade(protocol: str) -> bytes:
    return f"GET / HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n\r\n".encode()


DELETE: Final = message(pb.DeleteRangeRequest(key=b"k").SerializeToString())
TWO_CALLS: Final = HELLO + b"".join(grpc("/etcdserverpb.KV/DeleteRange", DELETE, stream) for stream in (1, 3))
"""One that is alone may go over the limits."""
LIMITS: Final[dict[str, tuple[dict[str, object], bytes, bytes, str]]] = {
    "admin calls": (
        {"node.handlers.unary_calls.CALLS_MAX": 0},
        HELLO + grpc(f"/{ADMIN_SERVICE}/Status", message(b"")),
        b"too many admin calls",
        NO_ROOM,
    ),
    "calls of etcd's": (
        {"kv.etcd.backend.CALLS_MAX": 0},
        TWO_CALLS,
        b"too many requests",
        NO_ROOM,
    ),
    "bytes of calls of etcd's": (
        {"net.quotas.PARTS": {**PARTS, "etcd calls": 1}},
        TWO_CALLS,
        b"too many requests",
        NO_ROOM,
    ),
    "sessions": ({"node.handlers.log.SESSIONS_MAX": 0}, upgrade(CLIENT_PROTOCOL), b"too many sessions", NO_ROOM),
    "status pages": (
        {"node.status_page.feed.WATCHERS_MAX": 0},
        b"GET /events HTTP/1.0\r\n\r\n",
        b"open status pages",
        NO_ROOM,
    ),
    "streams": (
        {"net.http2.limits.STREAMS_MAX": 16},
        HELLO + b"".join(grpc("/etcdserverpb.KV/Txn", b"\0", stream, 0) for stream in range(1, 35, 2)),
        frame(RST, 0, 33, u32(7)),
        NO_ROOM,
    ),
    "connections of peers": (
        {"transport.inbound.CONNECTIONS_INBOUND_MAX": 0},
        upgrade(PEER_PROTOCOL),
        b"connections from peers",
        REFUSED,
    ),
    "a message of gRPC": (
        {},
        HELLO + grpc("/etcdserverpb.KV/Put", b"\0" + u32(100 * MIB)),
        b"the limit is",
        REFUSED,
    ),
    "a frame": ({}, upgrade(CLIENT_PROTOCOL) + struct.pack("<I", 0x10000010), b"allowed: 1 to", REFUSED),
    "rubbish in a session": ({}, upgrade(CLIENT_PROTOCOL) + struct.pack("<IB", 1, 255), b"MalformedMessage", REFUSED),
    "a body of HTTP/1.1": ({}, b"POST / HTTP/1.0\r\nContent-Length: 99999999\r\n\r\n", b"at most", REFUSED),
    "a body of HTTP/2": (
        {"net.http2.pages.BODY_BYTES_MAX": 1},
        HELLO + request(1, POST, end=False) + frame(DATA, END_STREAM, 1, b"body"),
        b"at most",
        REFUSED,
    ),
    "headers of HTTP/2": ({}, HELLO + request(1, POST, ("x", "x" * 17_000)), b"request headers too large", REFUSED),
}
"""Limits that are lowered, what is sent, what comes back, and the metric that counts it."""


async def answer_to(data: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("n1", PORT)
    writer.write(data)
    await asyncio.sleep(0.5)  # of virtual time
    answer = await reader.read(MIB)
    writer.close()
    return answer


@pytest.mark.parametrize("limit", LIMITS)
def test_a_limit_is_named_and_counted_once(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lowered, sent, told, metric = LIMITS[limit]
    for name, value in lowered.items():
        monkeypatch.setattr(f"replog.{name}", value)

    async def main() -> None:
        async with VirtualCluster(KeyValueStore, count=1, services=partial(EtcdApi, options=EtcdOptions())) as cluster:
            await cluster.leader()

            assert told in await answer_to(sent)

            metrics = (await answer_to(b"GET /metrics HTTP/1.0\r\n\r\n")).decode()
            counts = dict(re.findall(rf"^({NO_ROOM}|{REFUSED}) (\S+)", metrics, re.MULTILINE))
            assert counts == {NO_ROOM: "0.0", REFUSED: "0.0", metric: "1.0"}

    run(main())


async def counted(metric: str) -> float:
    metrics = (await answer_to(b"GET /metrics HTTP/1.0\r\n\r\n")).decode()
    return float(re.findall(rf"^{metric} (\S+)", metrics, re.MULTILINE)[0])


DEADLINES: Final[dict[str, tuple[dict[str, int], bytes, int]]] = {
    "the first bytes": ({}, b"", 1),
    "a request of HTTP/1.1": ({}, b"GET / HT", 1),
    "the settings of HTTP/2": ({}, HELLO[:24], 1),
    "a request of HTTP/2": ({"net.http2.connection._STALLED_CHECKS_MAX": 1}, HELLO + request(1, POST, end=False), 1),
    "silence in HTTP/2": ({}, HELLO + request(1, POST, end=False), 1),
    "the hello of a client": ({}, upgrade(CLIENT_PROTOCOL), 1),
    "the hello of a peer": ({"transport.inbound.HELLO_SECONDS_MAX": 1}, upgrade(PEER_PROTOCOL), 1),
    "silence in frames": ({"node.handlers.log.SILENCE_SECONDS_MAX": 1}, upgrade(CLIENT_PROTOCOL), 1),
    "idling is none": ({"net.http1.connection.IDLE_SECONDS_MAX": 1}, b"GET /livez HTTP/1.1\r\nHost: n1\r\n\r\n", 0),
}
"""Limits that are lowered, all that is sent, and how many deadlines that misses."""


@pytest.mark.long
@pytest.mark.parametrize("deadline", DEADLINES)
def test_a_missed_deadline_is_counted_once(deadline: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lowered, sent, missed = DEADLINES[deadline]
    for name, value in lowered.items():
        monkeypatch.setattr(f"replog.{name}", value)

    async def main() -> None:
        async with VirtualCluster(KeyValueStore, count=1, cluster_options={"tick_ms": 200}) as cluster:
            _, writer = await asyncio.open_connection("n1", PORT)
            writer.write(sent)
            await cluster.advance(40)

            assert await counted("replog_deadlines_missed_total") == missed
            writer.close()

    run(main())


@pytest.mark.parametrize("limit", ["inbox_proposals_max", "uncommitted_bytes_max"])
def test_busy_is_counted_for_callers_in_the_same_process(limit: str) -> None:
    async def main() -> None:
        async with VirtualCluster(KeyValueStore, count=1, node_options={limit: 1, "append_bytes_max": 1}) as cluster:
            node = cluster.nodes[await cluster.leader()]
            await cluster.advance(1)
            with cluster.machine("n1"):
                proposed = [node._group.writes.propose_local([encode_put(b"k", b"v")]) for _ in range(3)]
            results = await asyncio.gather(*proposed, return_exceptions=True)

            assert [type(result) for result in results] == [list, Busy, Busy]
            assert await counted("replog_requests_refused_for_backlog_total") == 2

    run(main())
