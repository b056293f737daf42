"""etcd's API as JSON."""

from __future__ import annotations

import asyncio
import base64
import json
import tracemalloc
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from replog.kv.etcd import pages
from replog.server.config_file import load
from replog.server.process import make_node
from tests.integration.cluster_of_nodes import free_ports, until
from tests.integration.etcd.etcd_caller import EtcdCaller, etcd_nodes

pytestmark = pytest.mark.slow


def text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def post(address: str, page: str, body: dict[str, Any]) -> tuple[int, Any]:
    request = urllib.request.Request(f"http://{address}{page}", json.dumps(body).encode())
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.status, json.loads(answer.read())
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.loads(error.read())


def first_lines(address: str, page: str, body: dict[str, Any] | bytes, count: int) -> list[Any]:
    request = urllib.request.Request(
        f"http://{address}{page}", body if isinstance(body, bytes) else json.dumps(body).encode()
    )
    with urllib.request.urlopen(request, timeout=60) as answer:
        return [json.loads(answer.readline()) for _ in range(count)]


async def test_what_protobuf_cannot_hold_is_the_callers_fault(etcd: EtcdCaller) -> None:
    bodies: list[dict[str, Any]] = [{"sort_order": float("inf")}, {"\ud800": 1}, {"sort_order": "\ud800"}]
    for body in bodies:
        assert (await page(etcd, "/v3/kv/range", {"key": "aw==", **body}))[0] == 400


async def test_a_stream_takes_several_requests_in_its_body() -> None:
    watches = b'{"create_request": {"key": "YQ=="}}{"create_request": {"key": "Yg=="}}'
    async with etcd_nodes() as (cluster, _):
        address = f"127.0.0.1:{cluster.ports[0]}"
        kept = await asyncio.to_thread(first_lines, address, "/v3/lease/keepalive", b' {"ID": 7}\n{"ID": 8}\n', 2)
        watched = await asyncio.to_thread(first_lines, address, "/v3/watch", watches, 2)
        for page, body in (("watch", b"{}" * 1_001), ("watch", b"{} {"), ("kv/range", b'{"key": "YQ=="}' * 2)):
            with pytest.raises(urllib.error.HTTPError, match="400") as refused:
                await asyncio.to_thread(first_lines, address, f"/v3/{page}", body, 1)
            refused.value.close()

    assert [line["result"]["ID"] for line in kept] == ["7", "8"]
    assert [line["result"].get("watch_id", "0") for line in watched] == ["0", "1"]


async def test_json_says_the_same_on_the_same_address() -> None:
    async with etcd_nodes() as (cluster, caller):
        address = f"127.0.0.1:{cluster.ports[0]}"
        status, written = await asyncio.to_thread(post, address, "/v3/kv/put", {"key": text(b"k"), "value": text(b"v")})
        _, found = await asyncio.to_thread(post, address, "/v3/kv/range", {"key": text(b"k")})
        refused = await asyncio.to_thread(post, address, "/v3/kv/lease/revoke", {"ID": "5"})
        kept = await asyncio.to_thread(first_lines, address, "/v3/lease/keepalive", {"ID": "5"}, 1)
        locked = await asyncio.to_thread(post, address, "/v3/lock/lock", {"name": text(b"l")})
        create = {"create_request": {"key": text(b"k"), "start_revision": "2"}}
        watched = await asyncio.to_thread(first_lines, address, "/v3/watch", create, 2)
        await until(lambda: not caller(0).api.hub.watches)

        assert status == 200
        assert written["header"]["revision"] == "2"
        item = {"key": "aw==", "value": "dg==", "create_revision": "2", "mod_revision": "2", "version": "1"}
        assert found["kvs"] == [item]
        assert refused == (
            404,
            {
                "error": "etcdserver: requested lease not found",
                "message": "etcdserver: requested lease not found",
                "code": 5,
            },
        )
        assert kept[0]["result"]["ID"] == "5"
        assert "TTL" not in kept[0]["result"]
        assert base64.b64decode(locked[1]["key"]).startswith(b"l/")
        assert watched[0]["result"]["created"] is True
        assert watched[1]["result"]["events"] == [{"kv": item}]


async def test_json_that_is_no_base64_is_refused_and_stores_nothing() -> None:
    async with etcd_nodes() as (cluster, caller):
        address = f"127.0.0.1:{cluster.ports[0]}"
        success = [{"request_put": {"key": "aw", "value": "not base64!"}}]

        status, refused = await asyncio.to_thread(post, address, "/v3/kv/txn", {"success": success})

        assert (status, refused["code"]) == (400, 3)
        assert "value" in refused["message"]
        assert len(caller(0).api.store) == 0


async def test_a_lock_that_is_refused_at_once_has_the_status_of_an_error() -> None:
    async with etcd_nodes() as (cluster, _):
        address = f"127.0.0.1:{cluster.ports[0]}"

        status, refused = await asyncio.to_thread(post, address, "/v3/lock/lock", {"name": text(b"l"), "lease": "5"})

        assert (status, refused["code"]) == (500, 2)
        assert refused["message"] == "etcdserver: requested lease not found"


async def test_a_lock_that_is_not_free_is_answered_when_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "SOON_SECONDS", 0)
    async with etcd_nodes() as (cluster, caller):
        address = f"127.0.0.1:{cluster.ports[0]}"
        _, first = await asyncio.to_thread(post, address, "/v3/lock/lock", {"name": text(b"l")})
        second = asyncio.create_task(asyncio.to_thread(post, address, "/v3/lock/lock", {"name": text(b"l")}))
        await until(lambda: len(caller(0).api.store) == 2)

        await asyncio.to_thread(post, address, "/v3/lock/unlock", {"key": first["key"]})

        assert (await second)[1]["key"] != first["key"]


@pytest.mark.long
async def test_a_limit_is_that_of_the_configuration(tmp_path: Path) -> None:
    node_id, address = "n1", f"127.0.0.1:{free_ports(1)[0]}"
    environment = {
        "REPLOG_NODE_ID": node_id,
        "REPLOG_DATA_DIR": str(tmp_path / "data"),
        "REPLOG_INITIAL_MEMBERS": f"{node_id}={address}",
        "REPLOG_QUOTA_BYTES": "1000",
        "REPLOG_INSECURE": "true",
    }
    async with make_node(load(None, environment)) as node:
        await until(lambda: node.is_leader)
        body = {"key": text(b"k"), "value": text(bytes(1000))}
        refused = await asyncio.to_thread(post, address, "/v3/kv/put", body)

    assert "etcdserver: mvcc: database space exceeded" in str(refused)


async def page(etcd: EtcdCaller, path: str, body: dict[str, Any]) -> tuple[int, Any]:
    return await asyncio.to_thread(post, etcd.api.node.config.bind_address, path, body)


async def test_base64_may_have_lines_but_no_wrong_padding(etcd: EtcdCaller) -> None:
    for value in ("YWFhYQ", "YWFhYQ==", "YWFh\r\nYQ", "YWFh\nYQ==\n"):
        assert (await page(etcd, "/v3/kv/put", {"key": "aw", "value": value}))[0] == 200
        assert (await etcd.range(b"k")).kvs[0].value == b"aaaa"
    for value in ("Y", "YQ=", "YWE==", "YWFh=", "YQ==YQ==", "Y==="):
        assert (await page(etcd, "/v3/kv/put", {"key": "aw", "value": value}))[0] == 400


async def test_to_refuse_much_that_is_no_base64_takes_little_memory(etcd: EtcdCaller) -> None:
    tracemalloc.start()
    try:
        status, _ = await page(etcd, "/v3/kv/put", {"key": "aw", "value": "A" * 1_000_000 + "!"})
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert status == 400
    assert peak_bytes < 15_000_000


async def test_health_leaves_out_the_alarms_that_are_excluded(etcd: EtcdCaller) -> None:
    await page(etcd, "/v3/maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE"})

    assert (await page(etcd, "/health?exclude=CORRUPT", {}))[0] == 503
    assert (await page(etcd, "/health?exclude=CORRUPT&exclude=NOSPACE", {}))[0] == 200


async def test_the_alarms_of_all_members_are_listed_whoever_is_named(etcd: EtcdCaller) -> None:
    await page(etcd, "/v3/maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 5})

    _, listed = await page(etcd, "/v3/maintenance/alarm", {"memberID": 6})

    assert listed["alarms"] == [{"memberID": "5", "alarm": "NOSPACE"}]


@pytest.mark.parametrize(("count", "error"), [(39_000, None), (40_000, "etcdserver: request is too large")])
async def test_the_values_of_a_request_are_counted(etcd: EtcdCaller, count: int, error: str | None) -> None:
    body = {"key": text(b"k"), "value": text(b"," * 50_000), "unknown": [0] * count}

    _, answer = await asyncio.to_thread(post, etcd.api.node.bound_address, "/v3/kv/put", body)

    assert answer.get("error") == error


async def test_calls_as_json_count_for_their_client_and_the_metric_has_refusals(etcd: EtcdCaller) -> None:
    etcd.api.call_quotas[True].take("127.0.0.1", 2**27)

    assert (await page(etcd, "/v3/lock/lock", {"name": "aw"}))[0] == 429
    url = f"http://{etcd.api.node.config.bind_address}/metrics"
    with await asyncio.to_thread(urllib.request.urlopen, url) as metrics:
        assert b"replog_requests_refused_for_quota_total 1" in await asyncio.to_thread(metrics.read)
