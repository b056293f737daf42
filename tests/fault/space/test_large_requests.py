"""No short request takes a store with more data than memory beyond its limit."""

import asyncio
import json
import re
import sys
from contextlib import closing, suppress
from itertools import cycle
from pathlib import Path
from random import Random
from urllib.request import urlopen

import grpc
import pytest

from replog import DiskFull
from replog.config import KIB, MIB
from replog.kv import Delete, KeyValueClient, Put
from replog.rpc.etcd import api_pb2 as pb
from tests.fault.space.test_limits import accepted
from tests.integration.etcd.etcd_caller import EtcdCaller, Refusal

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

LIMIT_BYTES = 192 * MIB
BURST_LIMIT_BYTES = 384 * MIB
KEYS = [b"k%03d" % number for number in range(200)]


def peak_bytes(process):
    kib = dict(re.findall(r"(\w+):\s+(\d+) kB", (process / "status").read_text()))
    return (int(kib["VmHWM"]) - int(kib["RssFile"])) * KIB


async def watch(channel, **options):
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k", range_end=b"l", **options))
    call = channel.stream_stream("/etcdserverpb.Watch/Watch")([request.SerializeToString()], timeout=100)
    await call.read()
    return call


async def read_events(call):
    count = 0
    while count < len(KEYS):
        count += len(pb.WatchResponse.FromString(await call.read()).events)
    call.cancel()


def read_json(address, limit):
    request = json.dumps({"key": "aw==", "range_end": "bA==", "limit": limit}).encode()
    with urlopen(f"http://{address}/v3/kv/range", request, 60) as response:
        return json.load(response)["kvs"]


async def read_json_slowly(address):
    reader, writer = await asyncio.open_connection(*address.split(":"))
    head = b"POST /v3/kv/range HTTP/1.1\r\nHost: %b\r\nConnection: close\r\nContent-Length: 18" % address.encode()
    with closing(writer):
        writer.write(head + b'\r\n\r\n{"key":"azAwMA=="}')
        await asyncio.sleep(1)
        assert (await reader.read()).split(maxsplit=2)[1] in (b"200", b"429", b"503")


async def test_a_request_is_served_within_the_limit_or_refused(make_cluster):
    cluster = make_cluster(count=1, node={"memory_limit_bytes": LIMIT_BYTES}, process={"storage": "disk"})
    cluster.start_all()
    await cluster.wait_serving()
    address, process = cluster.node("n1").address, Path(f"/proc/{cluster.process('n1').pid}")

    async def within_limit(request):
        (process / "clear_refs").write_text("5")  # resets the peak
        try:
            return await request
        finally:
            assert peak_bytes(process) < LIMIT_BYTES

    channel = grpc.aio.insecure_channel(address, [("grpc.max_receive_message_length", -1)])
    async with cluster.client() as client, channel:
        store, etcd = KeyValueClient(client), EtcdCaller(channel, None)
        for key in KEYS:
            await accepted(store.put, key, Random(key).randbytes(MIB))
        await within_limit(etcd.range(b"k", b"l", limit=1, sort_target="VALUE", sort_order="ASCEND"))
        with pytest.raises(DiskFull, match="memory"):
            await within_limit(store.transaction([], [Put(key, None) for key in KEYS]))
        with pytest.raises(Refusal, match=r"RESOURCE_EXHAUSTED.*memory"):
            await within_limit(etcd.range(b"k", b"l"))
        assert len((await within_limit(etcd.range(b"k", b"l", limit=70))).kvs) == 70
        assert len(await within_limit(asyncio.to_thread(read_json, address, 70))) == 70
        await within_limit(read_events(await watch(channel, start_revision=1)))
        live = await watch(channel, prev_kv=True, fragment=True)
        deleted, _ = await within_limit(asyncio.gather(store.execute(Delete(b"k", b"l")), read_events(live)))
        with pytest.raises(grpc.aio.AioRpcError, match="does not fit"):
            await within_limit(read_events(await watch(channel, prev_kv=True, start_revision=deleted.revision)))
    await cluster.disconnect()


@pytest.mark.parametrize(("connections", "calls"), [(200, 1), (4, 50)])
@pytest.mark.parametrize("method", ["get", "range", "put", "json"])
async def test_a_burst_of_large_requests_stays_within_the_limit(make_cluster, method, connections, calls):
    cluster = make_cluster(count=1, node={"memory_limit_bytes": BURST_LIMIT_BYTES})
    cluster.start_all()
    await cluster.wait_serving()
    value, keys, connected = bytes(MIB), cycle(KEYS), asyncio.Barrier(connections)

    async def call(channel):
        if method == "json":
            return await read_json_slowly(cluster.addresses[0])
        path, request = "Put", pb.PutRequest(key=b"new", value=value)
        if method != "put":
            path, request = "Range", pb.RangeRequest(key=next(keys), revision=len(KEYS) * (method == "range"))
        with suppress(grpc.aio.AioRpcError):
            return await channel.unary_unary(f"/etcdserverpb.KV/{path}")(request.SerializeToString(), timeout=100)

    async def connect():
        async with grpc.aio.insecure_channel(cluster.addresses[0], [("grpc.use_local_subchannel_pool", 1)]) as channel:
            await channel.channel_ready()
            await connected.wait()
            await asyncio.gather(*(call(channel) for _ in range(calls)))

    async with KeyValueClient(cluster.client()) as store:
        for key in KEYS:
            await accepted(store.put, key, value)
        for _ in range(15 if method == "json" else 1):  # its peak depends on the order of the responses
            await asyncio.gather(*(connect() for _ in range(connections)))
        assert peak_bytes(Path(f"/proc/{cluster.process('n1').pid}")) < BURST_LIMIT_BYTES
        assert await store.get_value(KEYS[0]) == value
