"""What has ended is freed at once. To collect thousands of streams would hold up heartbeats."""

from __future__ import annotations

import asyncio
import gc
import logging
import struct
from collections import Counter
from functools import partial
from typing import Final

import pytest

from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.options import EtcdOptions
from replog.kv.store import KeyValueStore
from replog.rpc import client_pb2
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.methods import CLIENT_PROTOCOL, PROTOCOL_VERSION, SESSION
from replog.testing.shell import VirtualCluster, VirtualLoop, run
from replog.testing.shell.cluster import PORT
from tests.integration.limits.test_limits_are_counted import answer_to, grpc, upgrade
from tests.unit.net.http2.frames_of_http2 import DATA, END_STREAM, RST, frame, message, u32
from tests.unit.net.http2.test_http2_limits import HELLO

FOLLOWING: Final = client_pb2.Requests(
    requests=[
        client_pb2.Request(id=1, hello=client_pb2.Hello(version=PROTOCOL_VERSION)),
        client_pb2.Request(id=2, follow=client_pb2.Follow(since=2, wait_ms=1500)),
    ]
).SerializeToString()
CALLS: Final = {
    SESSION: FOLLOWING,
    "/etcdserverpb.Watch/Watch": pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString(),
    "/etcdserverpb.Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=1).SerializeToString(),
    "/v3electionpb.Election/Observe": pb.LeaderRequest(name=b"k").SerializeToString(),
    "/grpc.health.v1.Health/Watch": b"",
}
ENDS: Final = {
    "closed": b"",
    "reset": frame(RST, 0, 1, u32(8)),
    "ended": frame(DATA, END_STREAM, 1, b""),
    "rubbish": frame(DATA, 0, 1, message(b"\xff")),
}
CONNECTIONS: Final = {
    "HTTP/1.1": b"GET /livez HTTP/1.1\r\nHost: n1\r\n\r\n",
    "HTTP/2": HELLO,
    "frames": upgrade(CLIENT_PROTOCOL) + struct.pack("<I", len(FOLLOWING)) + FOLLOWING,
}


def garbage_of(*parts: bytes) -> Counter[str]:
    """What a client that sends `parts` and leaves has left to the collector, which is disabled."""

    async def main() -> Counter[str]:
        async with VirtualCluster(KeyValueStore, count=1, services=partial(EtcdApi, options=EtcdOptions())) as cluster:
            await cluster.leader()
            gc.collect(0)
            reader, writer = await asyncio.open_connection("n1", PORT)
            loop = asyncio.get_running_loop()
            assert isinstance(loop, VirtualLoop)
            (connection,) = loop.network.connections()  # kept: virtual transports are a cycle
            for part in parts:
                writer.write(part)
                await asyncio.sleep(0.1)  # of virtual time
            assert await reader.read(1)
            writer.close()
            await asyncio.sleep(2)
            connection.server.set_protocol(asyncio.Protocol())  # a real transport lets go of it
            await answer_to(b"GET /metrics HTTP/1.0\r\n\r\n")  # the node forgets closed connections
            gc.set_debug(gc.DEBUG_SAVEALL)
            gc.collect(0)
            return Counter(f"{type(each).__module__}.{type(each).__name__}" for each in gc.garbage)

    logging.disable()  # pytest keeps the records, and with them their errors
    try:
        return run(main())
    finally:
        logging.disable(logging.NOTSET)
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("path", CALLS)
def test_a_stream_leaves_no_cycle(path: str, end: str) -> None:
    assert not garbage_of(HELLO + grpc(path, message(CALLS[path]), flags=0), ENDS[end])


@pytest.mark.parametrize("protocol", CONNECTIONS)
def test_a_connection_leaves_no_cycle(protocol: str) -> None:
    assert not garbage_of(CONNECTIONS[protocol])
