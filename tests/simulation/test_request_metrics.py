"""Request and store metrics, and traces, of a virtual cluster with real clients of both APIs."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode, get_current_span

from cluster.chaos.stores import ChannelFailed
from replog import tracing
from replog.blocking.calls import SubmittedCall
from replog.errors import CommandFailed, ConfigError, ReplogError
from replog.kv import EtcdApi, KeyValueStore
from replog.kv.commands import encode_get, encode_put
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.cluster import PORT
from tests.simulation.end_to_end.grpc_client import GrpcClient


def play(scene):
    """Run `scene(cluster, leader's name, etcd call on a node)`."""

    async def main():
        async with VirtualCluster(KeyValueStore, services=EtcdApi) as cluster:
            leader = await cluster.leader()
            await cluster.advance(0.5)
            clients = {name: GrpcClient([name], PORT) for name in cluster.names}

            async def etcd(path, request, node=leader):
                return await clients[node].call(f"/etcdserverpb.{path}", request.SerializeToString(), 30.0)

            try:
                return await scene(cluster, leader, etcd)
            finally:
                for client in clients.values():
                    await client.close()

    return run(main(), seed=1)


def samples(node, name, api=None):
    found = [sample for family in node.registry.collect() for sample in family.samples if sample.name == name]
    return {
        " ".join(sample.labels.values()): sample.value
        for sample in found
        if sample.value and api in (None, sample.labels.get("api"))
    }


def test_each_native_command_and_query_counts_once_with_its_error():
    async def scene(cluster, leader, _):
        async with cluster.client([cluster.addresses[leader]]) as client:
            await asyncio.gather(*(client.propose(encode_put(b"%d" % each, b"v")) for each in range(50)))
            await asyncio.gather(*(client.query(encode_get(b"1")) for _ in range(7)))
            with pytest.raises(CommandFailed):
                await client.propose(b"\xff nonsense")
        node = cluster.nodes[leader]
        assert samples(node, "replog_requests_total") == {"native propose": 51, "native query": 7}
        assert samples(node, "replog_request_duration_seconds_count") == samples(node, "replog_requests_total")
        assert samples(node, "replog_request_errors_total") == {"native propose COMMAND_FAILED": 1}

    play(scene)


@pytest.mark.long
@pytest.mark.parametrize("on_leader", [True, False])
def test_each_etcd_call_counts_once_on_the_fast_and_the_general_path(on_leader):
    async def scene(cluster, leader, etcd):
        name = leader if on_leader else next(each for each in cluster.names if each != leader)
        await etcd("KV/Put", pb.PutRequest(key=b"k", prev_kv=True), name)
        await asyncio.gather(*(etcd("KV/Put", pb.PutRequest(key=b"k"), name) for _ in range(20)))
        await asyncio.gather(*(etcd("KV/Range", pb.RangeRequest(key=b"k"), name) for _ in range(5)))
        await etcd("KV/Range", pb.RangeRequest(key=b"k", range_end=b"l"), name)
        for path, request in (("KV/Put", pb.PutRequest(key=b"k", lease=7)), ("KV/NoSuchMethod", pb.PutRequest())):
            with pytest.raises(ChannelFailed):
                await etcd(path, request, name)
        await cluster.stop(*(each for each in cluster.names if each != name))
        for path, request in (("KV/Put", pb.PutRequest(key=b"k")), ("KV/Range", pb.RangeRequest(key=b"k"))):
            with pytest.raises(ChannelFailed):
                await etcd(path, request, name)
        node = cluster.nodes[name]
        assert samples(node, "replog_requests_total", "etcd") == {"etcd KV/Put": 23, "etcd KV/Range": 7}
        assert samples(node, "replog_request_errors_total", "etcd") == {
            "etcd KV/Put NOT_FOUND": 1,
            "etcd KV/Put UNAVAILABLE": 1,
            "etcd KV/Range UNAVAILABLE": 1,
        }

    play(scene)


def test_the_store_reports_its_contents():
    async def scene(cluster, leader, etcd):
        for key in (b"a", b"b", b"c"):
            await etcd("KV/Put", pb.PutRequest(key=key, value=bytes(1000)))
        await etcd("KV/DeleteRange", pb.DeleteRangeRequest(key=b"a"))
        await etcd("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600))
        await etcd("KV/Compact", pb.CompactionRequest(revision=2))
        await etcd("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE))
        watcher = GrpcClient([leader], PORT)
        watch = await watcher.open_stream("/etcdserverpb.Watch/Watch")
        await watch.write(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")).SerializeToString())
        await watch.read()
        status = pb.StatusResponse.FromString(await etcd("Maintenance/Status", pb.StatusRequest()))
        node = cluster.nodes[leader]
        expected = {"keys": 2, "revision": 5, "compacted_revision": 2, "leases": 1, "watches": 1}
        expected |= {"size_bytes": status.dbSize, "quota_bytes": status.dbSizeQuota}
        assert {name: node.registry.get_sample_value(f"replog_kv_{name}") for name in expected} == expected
        assert samples(node, "replog_kv_alarm") == {"NOSPACE": 1}
        await watcher.close()

    play(scene)


# -- traces ---------------------------------------------------------------------------------------


@pytest.fixture
def spans():
    provider, exporter = TracerProvider(shutdown_on_exit=False), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    exporter.provider, exporter.tracer = provider, provider.get_tracer("application")
    tracing.enable(provider)
    yield exporter
    tracing.disable()


def paths(exporter):
    """Each span as the names from its root down to it."""
    by_id = {span.context.span_id: span for span in exporter.get_finished_spans()}

    def path(span):
        name = span.name + (" (server)" if span.kind is SpanKind.SERVER else "")
        return f"{path(by_id[span.parent.span_id])} > {name}" if span.parent else name

    return sorted(map(path, by_id.values()))


def test_concurrent_callers_each_get_a_trace_from_the_client_to_apply(spans):
    async def scene(cluster, leader, _):
        async def write(name):
            with spans.tracer.start_as_current_span(name):
                await client.propose(encode_put(b"secret", b"secret"))

        async with cluster.client([cluster.addresses[leader]]) as client:
            await asyncio.gather(write("a"), write("b"))

    play(scene)

    client = " > replog.propose"
    server = client + " > replog.propose (server)"
    ends = ("", client, server, server + " > apply", server + " > commit")
    assert paths(spans) == [name + end for name in "ab" for end in ends]
    commit, apply, *_ = spans.get_finished_spans()
    assert commit.start_time <= commit.end_time == apply.start_time <= apply.end_time
    assert not any("secret" in span.to_json() for span in spans.get_finished_spans())


def test_a_blocking_call_keeps_the_span_of_its_own_thread(spans):
    """One wake-up of the loop starts the calls of all threads."""

    async def current():
        return get_current_span().name

    async def main():
        calls = []
        for name in "ab":
            with spans.tracer.start_as_current_span(name):
                calls.append(SubmittedCall(current))
        with spans.tracer.start_as_current_span("the thread that woke the loop"):
            for call in calls:
                call.start(asyncio.get_running_loop())
        return [await call.task for call in calls]

    assert asyncio.run(main()) == ["a", "b"]


def test_a_trace_follows_an_etcd_put_from_a_follower_to_the_leader(spans):
    async def scene(cluster, leader, etcd):
        await etcd("KV/Put", pb.PutRequest(key=b"k"))
        await etcd("KV/Put", pb.PutRequest(key=b"k"), next(each for each in cluster.names if each != leader))

    play(scene)

    put = "etcdserverpb.KV/Put (server)"
    assert {f"{put} > commit", f"{put} > replog.propose > replog.propose (server) > apply"} <= set(paths(spans))


def test_a_failed_request_has_its_error_type(spans):
    async def scene(cluster, leader, _):
        await cluster.stop(*(each for each in cluster.names if each != leader))
        async with cluster.client([cluster.addresses[leader]], timeout=3) as client:
            with pytest.raises(ReplogError) as caught:
                await client.query(encode_get(b"k"))
        return type(caught.value).__name__

    name = play(scene)

    (span,) = [each for each in spans.get_finished_spans() if each.kind is SpanKind.CLIENT]
    assert (span.status.status_code, span.attributes["error.type"]) == (StatusCode.ERROR, name)


def test_requests_that_are_not_sampled_have_no_span(spans):
    tracing.enable(spans.provider, sample_percent=0)

    async def scene(cluster, _, etcd):
        await etcd("KV/Put", pb.PutRequest(key=b"k"))
        async with cluster.client() as client:
            await client.propose(encode_put(b"k", b"v"))

    play(scene)

    assert paths(spans) == []


def test_without_opentelemetry_the_error_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "opentelemetry", None)

    with pytest.raises(ConfigError, match=r"replog\[otel\]"):
        tracing.enable()


@pytest.mark.long
def test_a_server_imports_neither_opentelemetry_nor_grpcio():
    program = (
        "import sys, replog.server.process; print([name for name in ('opentelemetry', 'grpc') if name in sys.modules])"
    )

    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=120) == "[]\n"
