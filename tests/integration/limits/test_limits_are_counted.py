"""Whoever reaches a limit of a whole node is told which, and the node's metrics show it."""

from __future__ import annotations

import asyncio
import re
import struct
from functools import partial
from typing import Final

import pytest

from replog.config import MIB
from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.methods import ADMIN_SERVICE, CLIENT_PROTOCOL, PEER_PROTOCOL
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.cluster import PORT
from tests.unit.net.http2.frames_of_http2 import DATA, END_STREAM, POST, RST, call, frame, message, request, u32
from tests.unit.net.http2.test_http2_limits import HELLO

NO_ROOM: Final = "replog_requests_refused_for_room_total"
REFUSED: Final = "replog_refusals_total"


def grpc(path: str, data: bytes, stream: int = 1, flags: int = END_STREAM) -> bytes:
    fields = tuple((name, path if name == ":path" else value) for name, value in call(""))
    return request(stream, fields, end=False) + frame(DATA, flags, stream, data)


def upgrade(protocol: str) -> bytes:
    return f"GET / HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n\r\n".encode()


LIMITS: Final[dict[str, tuple[dict[str, int], bytes, bytes, str]]] = {
    "admin calls": (
        {"node.services.admin.CALLS_MAX": 0},
        HELLO + grpc(f"/{ADMIN_SERVICE}/Status", message(b"")),
        b"admin calls are under way",
        NO_ROOM,
    ),
    "calls of etcd's": (
        {"kv.etcd.api.CALLS_MAX": 0},
        HELLO + grpc("/etcdserverpb.KV/Txn", message(b"")),
        b"too many requests",
        NO_ROOM,
    ),
    "bytes of calls of etcd's": (
        {"kv.etcd.api.REQUESTS_BYTES_MAX": 1},
        HELLO + grpc("/etcdserverpb.KV/DeleteRange", message(pb.DeleteRangeRequest(key=b"k").SerializeToString())),
        b"too many requests",
        NO_ROOM,
    ),
    "sessions": ({"node.services.log.SESSIONS_MAX": 0}, upgrade(CLIENT_PROTOCOL), b"sessions are at work", NO_ROOM),
    "status pages": (
        {"node.status_page.feed.WATCHERS_MAX": 0},
        b"GET /events HTTP/1.0\r\n\r\n",
        b"open status pages",
        NO_ROOM,
    ),
    "streams": (
        {"net.http2.allowance.STREAMS_MAX": 16},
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
    "a frame": ({}, upgrade(CLIENT_PROTOCOL) + struct.pack("<I", 0x10000010), b"allowed are 1 to", REFUSED),
    "rubbish in a session": ({}, upgrade(CLIENT_PROTOCOL) + struct.pack("<IB", 1, 255), b"MalformedMessage", REFUSED),
    "a body of HTTP/1.1": ({}, b"POST / HTTP/1.0\r\nContent-Length: 99999999\r\n\r\n", b"at most", REFUSED),
    "a body of HTTP/2": (
        {"net.http2.pages.BODY_BYTES_MAX": 1},
        HELLO + request(1, POST, end=False) + frame(DATA, END_STREAM, 1, b"body"),
        b"at most",
        REFUSED,
    ),
    "headers of HTTP/2": ({}, HELLO + request(1, POST, ("x", "x" * 17_000)), frame(RST, 0, 1, u32(11)), REFUSED),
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
