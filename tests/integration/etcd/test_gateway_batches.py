"""Plain requests of the JSON gateway share proposals and read barriers, and keep their checks."""

import asyncio
import json

import pytest

from replog.kv.etcd.batcher import RequestBatcher
from replog.net.http1 import HttpRequest
from replog.security.callers import TRUSTED
from tests.integration.etcd.etcd_caller import etcd_nodes


async def post(api, path, **fields):
    response = await api.page(HttpRequest(method="POST", path=path, body=json.dumps(fields).encode(), caller=TRUSTED))
    return response.status, json.loads(response.body)


async def test_a_body_is_utf_8_with_or_without_a_mark():
    async with etcd_nodes(1) as (_, caller):
        bodies = ('{"key": "aw=="}'.encode(each) for each in ("utf-8", "utf-8-sig", "utf-16"))
        requests = (HttpRequest(method="POST", path="/v3/kv/put", body=each, caller=TRUSTED) for each in bodies)

        assert [(await caller(0).api.page(each)).status for each in requests] == [200, 200, 400]


@pytest.mark.parametrize("at", ["leader", "follower"])
async def test_concurrent_requests_form_one_batch(at, monkeypatch):
    batches = []
    for name in ("_send_puts", "_send_reads"):
        send = getattr(RequestBatcher, name)
        monkeypatch.setattr(RequestBatcher, name, lambda self, send=send: batches.append(1) or send(self))
    async with etcd_nodes(3) as (cluster, caller):
        leader = await cluster.leader()
        api = next(each for each in (caller(n).api for n in range(3)) if (each.node is leader) == (at == "leader"))
        await api.node.read_barrier()
        keys = [f"{number:04}" for number in range(50)]

        written = await asyncio.gather(*(post(api, "/v3/kv/put", key=key, value=key) for key in [*keys, ""]))
        found = await asyncio.gather(*(post(api, "/v3/kv/range", key=key) for key in keys))

        assert [status for status, _ in written] == [200] * 50 + [400]
        assert [body["kvs"][0]["value"] for _, body in found] == keys
        assert len(batches) == 2
        assert not api.call_quotas[False].size.used
