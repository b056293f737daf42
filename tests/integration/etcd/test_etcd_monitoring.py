"""etcd's metric names and health checks."""

import re

import pytest

from replog.net.http1 import HttpRequest
from replog.rpc.etcd import api_pb2 as pb
from tests import ROOT
from tests.deployment.support import eventually
from tests.integration.etcd.etcd_caller import Refusal, etcd_nodes


def etcd_names(registry):
    names = {each.name + "_total" * (each.type == "counter") for each in registry.collect()}
    return {name for name in names if not name.startswith("replog_")}


async def test_the_metrics_are_off_by_default(etcd):
    assert etcd_names(etcd.api.node.registry) == set()


async def test_the_documented_metrics_count_calls_errors_and_open_streams():
    async with etcd_nodes(etcd_metrics=True) as (_, caller):
        etcd = caller(0)
        registry = etcd.api.node.registry
        await etcd.put(b"key", b"value")
        with pytest.raises(Refusal):
            await etcd.range(b"key", revision=99)
        watch = etcd.watch()
        await watch.create(b"key")

        def value(name, kind, service, method, **more):
            labels = {"grpc_type": kind, "grpc_service": f"etcdserverpb.{service}", "grpc_method": method, **more}
            return registry.get_sample_value(f"grpc_server_{name}", labels)

        assert value("handled_total", "unary", "KV", "Put", grpc_code="OK") == 1
        assert value("handling_seconds_count", "unary", "KV", "Put") == 1
        assert value("handled_total", "unary", "KV", "Range", grpc_code="OutOfRange") == 1
        assert value("handled_total", "unary", "KV", "Range", grpc_code="OK") == 0
        assert value("started_total", "bidi_stream", "Watch", "Watch") == 1
        assert value("handled_total", "bidi_stream", "Watch", "Watch", grpc_code="OK") == 0
        watch._call.cancel()
        await eventually(lambda: value("handled_total", "bidi_stream", "Watch", "Watch", grpc_code="OK"))
        assert value("started_total", "bidi_stream", "Watch", "Watch") == 1

        table = (ROOT / "docs/reference/monitoring.md").read_text().split("Difference from etcd")[1].split("\n\n")[0]
        assert etcd_names(registry) == set(re.findall(r"`((?:etcd|grpc)_\w+)`", table))


async def test_the_checks_respond_as_those_of_etcd(etcd):
    async def get(target):
        path, _, query = target.partition("?")
        request = HttpRequest(method="GET", path=path, query=query)
        assert not etcd.api.node._endpoints._roles.page_refusal(request)  # without a certificate
        response = await etcd.api.page(request)
        return response and (response.status, response.body.decode())

    await etcd.range(b"key")
    assert await get("/readyz") is None
    assert await get("/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
    assert await get("/readyz/data_corruption") == (200, "ok\n")

    await etcd.call("Maintenance/Alarm", pb.AlarmRequest(action="ACTIVATE", alarm=pb.CORRUPT), pb.AlarmResponse)

    assert await get("/readyz/data_corruption") == (503, "[-]data_corruption failed: corruption was detected\n")
    passed = "[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
    assert await get("/readyz?verbose") == (200, passed)
    excluding = "/readyz?verbose&exclude=data_corruption&exclude=linearizable_read&exclude=unknown"
    assert await get(excluding) == (200, "[+]serializable_read ok\n[+]non_learner ok\nok\n")
