"""Answers of etcd's API that clients have come to rely on, as etcd 3.5 gives them."""

from __future__ import annotations

import asyncio
import http.client
import json
from typing import Any, cast

import pytest
from grpc_health.v1.health_pb2 import HealthCheckResponse

from replog.kv.etcd.services.leases import LeaseService
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.etcd.etcd_caller import EtcdCaller, Refusal

pytestmark = pytest.mark.slow


def put(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key))


async def test_a_read_in_front_of_the_first_write_has_the_revision_before_it(etcd: EtcdCaller) -> None:
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    inner = pb.RequestOp(request_txn=pb.TxnRequest(success=[read, put(b"b")]))

    answer = await etcd.call("KV/Txn", pb.TxnRequest(success=[read, inner, read]), pb.TxnResponse)

    first, second, third = answer.responses
    assert answer.header.revision == 2
    assert (first.response_range.header.revision, third.response_range.header.revision) == (1, 2)
    assert not second.response_txn.header.revision
    inside = second.response_txn.responses
    assert [inside[0].response_range.header.revision, inside[1].response_put.header.revision] == [1, 2]


async def test_the_count_of_a_key_knows_no_filter(etcd: EtcdCaller) -> None:
    await etcd.put(b"a", b"")
    await etcd.put(b"a", b"")

    found = await etcd.range(b"a", max_mod_revision=2)

    assert (found.count, len(found.kvs)) == (1, 0)


async def test_a_sort_that_no_client_has_asked_for_is_within_the_page(etcd: EtcdCaller) -> None:
    for key, value in ((b"a", b"3"), (b"b", b"2"), (b"c", b"1"), (b"d", b"0")):
        await etcd.put(key, value)

    by_value = pb.RangeRequest.SortTarget.Value("VALUE")
    found = await etcd.range(b"a", b"z", sort_target=by_value, limit=2)

    assert [item.key for item in found.kvs] == [b"c", b"b"]
    assert found.more


async def test_a_watch_of_the_past_gets_some_large_values_in_one_answer(etcd: EtcdCaller) -> None:
    """Few clients count on it, and etcd's own tests do."""
    for key in (b"a", b"b", b"c"):
        await etcd.put(key, bytes(200_000))
    stream = etcd.watch()
    await stream.create(b"a", b"z", start_revision=1)

    assert len((await stream.next()).events) == 3


async def test_a_watch_that_needs_another_token_says_so_in_the_words_that_clients_look_for(etcd: EtcdCaller) -> None:
    for method, request in (
        ("UserAdd", pb.AuthUserAddRequest(name="root", password="p")),
        ("RoleAdd", pb.AuthRoleAddRequest(name="root")),
        ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
        ("RoleAdd", pb.AuthRoleAddRequest(name="none")),
        ("AuthEnable", pb.AuthEnableRequest()),
    ):
        await etcd.call(f"Auth/{method}", request, pb.AuthResponse)
    etcd.metadata = (("token", "old"),)

    refused = await etcd.watch().create(b"a")

    assert refused.cancel_reason == "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    with pytest.raises(Refusal, match="invalid auth token"):
        await etcd.grant(10)


@pytest.mark.parametrize(
    ("permission", "text"),
    [
        ({}, "permission not given"),
        ({"perm": pb.Permission(key=b"b", range_end=b"a")}, "invalid auth management"),
    ],
)
async def test_a_permission_for_nothing_is_refused(etcd: EtcdCaller, permission: Any, text: str) -> None:
    await etcd.call("Auth/RoleAdd", pb.AuthRoleAddRequest(name="r"), pb.AuthResponse)

    request = pb.AuthRoleGrantPermissionRequest(name="r", **permission)

    with pytest.raises(Refusal, match=text):
        await etcd.call("Auth/RoleGrantPermission", request, pb.AuthResponse)


async def test_what_is_no_json_of_a_request_writes_nothing(etcd: EtcdCaller) -> None:
    address = etcd.api.node.bound_address

    def ask(body: str) -> tuple[int, dict[str, Any]]:
        connection = http.client.HTTPConnection(address, timeout=10)
        connection.request("POST", "/v3/kv/put", body)
        answer = connection.getresponse()
        found = answer.status, json.loads(answer.read())
        connection.close()
        return found

    for body in ('{"key": "YQ==", "value": "a%b"}', '{"key": "YQ==", "value": 5}', "[]", "null", "{"):
        status, content = await asyncio.to_thread(ask, body)
        assert (status, content["code"]) == (400, 3), body
    assert (await etcd.range(b"\0", b"\0")).header.revision == 1


async def test_a_node_that_has_answered_says_that_it_serves(etcd: EtcdCaller) -> None:
    """Etcd's clients and load balancers ask for the health of gRPC."""
    await etcd.put(b"k", b"")

    health = await etcd.channel.unary_unary("/grpc.health.v1.Health/Check")(b"")

    assert HealthCheckResponse.FromString(health).status == HealthCheckResponse.SERVING


@pytest.mark.long
async def test_renewals_of_a_stream_are_committed_together_and_answered_in_order(etcd: EtcdCaller) -> None:
    await etcd.grant(60, 7)
    requests = [*(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString() for lease in range(2000)), b"\xff"]
    unread = iter(requests)
    answers: list[pb.LeaseKeepAliveResponse] = []
    commits: set[int] = set()

    class Renewals:
        async def read(self) -> bytes:
            return next(unread)

        async def write(self, data: bytes) -> None:
            answers.append(pb.LeaseKeepAliveResponse.FromString(data))
            commits.add(etcd.api.node.status().committed_index)

    with pytest.raises(Refused, match="does not parse"):
        await LeaseService(etcd.api).keep_alive(cast("Any", Renewals()), cast("Any", None))

    assert [(each.ID, each.TTL) for each in answers] == [(lease, 60 * (lease == 7)) for lease in range(2000)]
    assert 1 < len(commits) < 20


@pytest.mark.parametrize("host", ["[::1]", "store-3.store-peers.a-namespace-with-a-long-name.svc.cluster.local"])
async def test_a_member_is_added_whose_address_is_no_valid_node_id(
    etcd: EtcdCaller, host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_address(*_: object, **__: object) -> list[object]:
        return []

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", no_address)  # so that nothing is dialled

    for url in (f"http://{host}:7001", f"http://{host}:7002"):
        request = pb.MemberAddRequest(peerURLs=[url], isLearner=True)
        added = await etcd.call("Cluster/MemberAdd", request, pb.MemberAddResponse)
        assert added.member.peerURLs == [url]
