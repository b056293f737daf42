"""A session with protocol version 1 may be the key-value client of format 1. It is never misread.

The real one runs in `tests/fault/operations/test_rolling_upgrade.py`.
"""

import struct

import grpc
import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.kv import commands
from replog.kv.store import KeyValueStore
from replog.rpc import client_pb2 as pb
from replog.rpc.methods import SESSION
from tests.compat.format_1 import Journal
from tests.integration.cluster_of_nodes import until


def old(kind, key, rest=b""):
    return pb.Request(id=1, propose=pb.Propose(commands=[struct.pack("<BH", kind, len(key)) + key + rest]))


def new(command):
    return pb.Request(id=1, propose=pb.Propose(commands=[command]))


def query(request):
    return pb.Request(id=1, query=pb.Query(requests=[request], consistency=pb.LINEARIZABLE))


OLD = [
    *(old(1, key, b"hello") for key in (b"greeting", b"k" * 256, b"k" * 4096)),
    old(2, b"greeting"),
    old(3, b"greeting", struct.pack("<BQI", 2, 0, 3) + b"oldnew"),
    query(struct.pack("<BIIH", 2, 1000, 1 << 20, 1) + b"g"),
]
NEW = [
    new(commands.encode_put(b"greeting", bytes(70_000))),
    new(commands.encode_put(b"k" * 300, b"a value that is long enough")),
    new(commands.encode_command(commands.Put(b"a", bytes(2000)))),
    query(commands.encode_get(b"greeting")),
    query(commands.encode_query(commands.Range(key=b"a"))),
]


@pytest.fixture
def replies(tmp_path):
    async def exchange(machine, version, requests):
        cluster = ClusterConfig(initial_members={"n1": "127.0.0.1:7000"}, tick_ms=2)
        async with Node(
            cluster, NodeConfig(node_id="n1", data_dir=tmp_path, preallocate=False, insecure=True), machine
        ) as node:
            await until(lambda: node.status().leader is not None)  # its first sync may be slow
            await node.read_barrier()
            async with grpc.aio.insecure_channel(node.bound_address, [("grpc.enable_http_proxy", 0)]) as channel:
                call = channel.stream_stream(SESSION, pb.Requests.SerializeToString, pb.Replies.FromString)()
                found = []
                for request in (pb.Request(hello=pb.Hello(version=version)), *requests):
                    await call.write(pb.Requests(requests=[request]))
                    found += (await call.read()).replies
                call.cancel()
                return found[1:]

    return exchange


async def test_requests_in_the_old_encoding_are_refused_with_the_remedy(replies):
    store = KeyValueStore()

    for reply in await replies(store, 1, OLD):
        assert "upgrade replog on the client" in reply.failure.message

    assert not len(store)


@pytest.mark.parametrize(
    ("make", "version", "requests"),
    [(KeyValueStore, 1, NEW), (KeyValueStore, 3, OLD[:1]), (Journal, 1, OLD[:-1])],
    ids=["today's encoding", "today's protocol", "another state machine"],
)
async def test_other_requests_are_served(make, version, requests, replies):
    assert [reply.WhichOneof("content") for reply in await replies(make(), version, requests)] == ["results"] * len(
        requests
    )
