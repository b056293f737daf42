"""etcd's clients do not retry a write, and give up a watch at "no leader"."""

import asyncio
from contextlib import closing, suppress

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub

from replog.kv.etcd.api import EtcdApi
from replog.kv.etcd.pages import JsonPages
from tests.integration.etcd.etcd_caller import Refusal, etcd_nodes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_leader", [True, False])
async def test_a_stopping_node_answers_the_writes_that_it_has_accepted(is_leader, monkeypatch):
    monkeypatch.setattr("replog.node.node._SERVICE_CALLS_SECONDS_MAX", 30)
    async with etcd_nodes(3) as (cluster, caller):
        await cluster.leader()
        at = next(at for at, name in enumerate(cluster.names) if cluster.nodes[name].is_leader == is_leader)
        is_busy = asyncio.Event()

        async def write(key):
            try:
                while True:
                    await caller(at).put(key, b"")
                    is_busy.set()
                    await caller(at).delete(key)
            except Refusal as refusal:
                return str(refusal)

        writers = asyncio.gather(*(write(b"%d" % each) for each in range(8)))
        await is_busy.wait()
        await cluster.nodes[cluster.names[at]].stop()

        # The last calls find no connection. With further endpoints, gRPC would send them there.
        assert [each for each in await writers if "etcdserver" in each] == []


@pytest.mark.parametrize("is_leader", [True, False])
async def test_it_answers_those_over_http_too_and_refuses_new_connections(is_leader, monkeypatch):
    monkeypatch.setattr("replog.node.node._SERVICE_CALLS_SECONDS_MAX", 30)
    is_accepted, may_run, run = asyncio.Event(), asyncio.Event(), JsonPages._answer_in_batch

    async def run_later(*arguments):
        is_accepted.set()
        await may_run.wait()
        return await run(*arguments)

    async with etcd_nodes(3) as (cluster, caller):
        await cluster.leader()
        at = next(at for at, name in enumerate(cluster.names) if cluster.nodes[name].is_leader == is_leader)
        while not caller(at).api.guard.knows_rights:  # until then, a write needs a read first
            await caller(at).delete(b"k")
        monkeypatch.setattr(JsonPages, "_answer_in_batch", run_later)
        idle, idle_writer = await asyncio.open_connection("127.0.0.1", cluster.ports[at])
        reader, writer = await asyncio.open_connection("127.0.0.1", cluster.ports[at])
        with closing(writer), closing(idle_writer):
            idle_writer.write(b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n")
            await idle.readuntil(b"}")
            writer.write(b'POST /v3/kv/put HTTP/1.1\r\nhost: a\r\ncontent-length: 14\r\n\r\n{"key":"aw=="}')
            await is_accepted.wait()

            stopped = asyncio.create_task(cluster.nodes[cluster.names[at]].stop())
            assert await idle.read() == b""
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", cluster.ports[at])
            may_run.set()
            response = await reader.read()
        await stopped

    assert response.startswith(b"HTTP/1.1 200 ")
    assert b"connection: close" in response


async def test_a_stop_does_not_wait_for_a_status_page_or_a_health_watch(monkeypatch):
    monkeypatch.setattr("replog.node.node._SERVICE_CALLS_SECONDS_MAX", 3600)
    async with etcd_nodes() as (cluster, _), grpc.aio.insecure_channel(f"127.0.0.1:{cluster.ports[0]}") as channel:
        watch = HealthStub(channel).Watch(HealthCheckRequest())
        statuses = [(await watch.read()).status]
        reader, writer = await asyncio.open_connection("127.0.0.1", cluster.ports[0])
        with closing(writer):
            writer.write(b"GET /events HTTP/1.1\r\nhost: a\r\n\r\n")
            await reader.readuntil(b"data:")

            await asyncio.wait_for(cluster.nodes["n1"].stop(), 20)

            assert (await reader.read()).endswith(b"\r\n0\r\n\r\n")
        with suppress(grpc.RpcError):
            while True:
                statuses.append((await watch.read()).status)
        assert (statuses[-1], await watch.code()) == (HealthCheckResponse.NOT_SERVING, grpc.StatusCode.UNAVAILABLE)


async def test_a_new_watch_outlasts_a_short_election_and_learns_of_a_stop(etcd, monkeypatch):
    etcd.metadata = (("hasleader", "true"),)
    monkeypatch.setattr("replog.kv.etcd.backend._LEADERLESS_POLLS", 1000)
    monkeypatch.setattr(EtcdApi, "has_leader", False)

    stream = etcd.watch()
    assert (await stream.create(b"k")).created
    with pytest.raises(Refusal, match="no leader"):  # a write that waited could lose this safe error
        await etcd.delete(b"k")

    await etcd.api.node.stop()
    with pytest.raises(Refusal, match="server stopped"):
        await stream.next()
