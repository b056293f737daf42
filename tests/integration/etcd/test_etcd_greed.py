"""Clients of a store with etcd's API that want more than their share."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import grpc.aio
import pytest

from replog import ReplogClient
from replog.errors import PermissionDenied
from replog.kv.commands import OPERATIONS_MAX, encode_put
from replog.kv.commands.auth import AddUser, GrantRole, SetAuth
from replog.kv.etcd import convert
from replog.kv.etcd.services import auth
from replog.kv.watch import WatchQueue
from replog.net.quotas import PARTS, Quota, RequestQuota
from replog.node.handlers.health import CHECK
from replog.rpc import methods
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import ClientRole
from tests.integration.etcd.etcd_caller import EtcdCaller, Refusal, etcd_nodes
from tests.support.certificates import Authority


async def test_answers_that_are_put_together_at_a_time_have_a_limit(etcd: EtcdCaller) -> None:
    """One alone may be as large as it likes."""
    etcd.api.answers = Quota("answers", 2_000)
    for key in (b"a", b"b", b"c"):
        await etcd.put(key, bytes(900))
    assert len((await etcd.range(b"a", b"z")).kvs) == 3

    etcd.api.answers.add("another client", 500)
    with pytest.raises(Refusal, match="RESOURCE_EXHAUSTED"):
        await etcd.range(b"a", b"z")
    assert len((await etcd.range(b"a")).kvs) == 1
    assert etcd.api.answers.used == 500


async def test_large_answers_to_watches_at_a_time_have_a_limit(etcd: EtcdCaller) -> None:
    """One alone may be as large as it likes."""
    etcd.api.answers = Quota("answers", 100_000)
    await etcd.put(b"a", bytes(200_000))
    alone, greedy = etcd.watch(), etcd.watch()

    await alone.create(b"a", start_revision=1)
    assert len((await alone.next()).events) == 1
    etcd.api.answers.add("another client", 500)
    await greedy.create(b"a", start_revision=1)
    with pytest.raises(Refusal, match="UNAVAILABLE: etcdserver: too many requests"):
        await greedy.next()
    assert etcd.api.answers.used == 500


class SlowWork:
    """Makes a function take 2 ms, and counts how often it is called in an iteration of the loop."""

    def __init__(self) -> None:
        self.most_at_once = self._count = 0

    def slowed(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def slow(*arguments: Any) -> Any:
            self._count += 1
            self.most_at_once = max(self.most_at_once, self._count)
            time.sleep(0.002)
            return function(*arguments)

        return slow

    async def look(self) -> None:
        while True:
            self._count = 0
            await asyncio.sleep(0)


@pytest.fixture
async def work(etcd: EtcdCaller) -> AsyncIterator[SlowWork]:
    """The loop gives such calls 5 ms an iteration."""
    etcd.api.request_seconds_max = 60  # on a busy machine, each of the sleeps lasts much longer
    made = SlowWork()
    looking = asyncio.create_task(made.look())
    yield made
    looking.cancel()
    assert 0 < made.most_at_once < 10


async def test_ranges_that_come_together_are_answered_few_at_a_time(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch, work: SlowWork
) -> None:
    monkeypatch.setattr(etcd.api.store, "read", work.slowed(etcd.api.store.read))

    await asyncio.gather(*(etcd.range(b"a", b"z") for _ in range(100)))


@pytest.mark.long
async def test_watches_of_history_that_come_together_are_served_few_at_a_time(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch, work: SlowWork
) -> None:
    await etcd.put(b"a", b"")
    monkeypatch.setattr(WatchQueue, "catch_up_in_steps", work.slowed(WatchQueue.catch_up_in_steps))

    watches = [etcd.watch() for _ in range(100)]
    await asyncio.gather(*(watch.create(b"a", start_revision=1) for watch in watches))
    await asyncio.gather(*(watch.events(1) for watch in watches))


@pytest.mark.long
async def test_calls_that_come_together_are_answered_few_at_a_time(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch, work: SlowWork
) -> None:
    monkeypatch.setattr(etcd.api, "header", work.slowed(etcd.api.header))

    status = "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse
    await asyncio.gather(*(etcd.call(*status) for _ in range(200)))


@pytest.mark.long
async def test_a_client_that_tries_many_passwords_takes_two_threads(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    busy = most = 0
    hashed = auth._hashed

    async def counted(password: str, salt: bytes) -> bytes:
        nonlocal busy, most
        busy += 1
        most = max(most, busy)
        try:
            return await hashed(password, salt)
        finally:
            busy -= 1

    for command in (AddUser("root", bytes(48)), GrantRole("root", "root"), SetAuth(True, b"secret")):
        await etcd.api.execute(command)
    monkeypatch.setattr(auth, "_hashed", counted)
    guess = pb.AuthenticateRequest(name="root", password="?")
    guesses = [etcd.call("Auth/Authenticate", guess, pb.AuthenticateResponse) for _ in range(4)]
    answers = await asyncio.gather(*guesses, return_exceptions=True)

    assert {str(answer).partition(":")[0] for answer in answers} == {"INVALID_ARGUMENT"}
    assert most == 2


async def test_the_log_with_its_passwords_is_for_admins_alone(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    async with etcd_nodes(authority=authority) as (cluster, _):
        address = cluster.nodes["n1"].bound_address
        await cluster.nodes["n1"].propose(encode_put(b"a", b"1"))
        for role in (ClientRole.READER, ClientRole.WRITER):
            async with ReplogClient([address], tls=authority.client("eve", role)) as client:
                with pytest.raises(PermissionDenied, match="needs the role admin"):
                    await client.follow(0)
        async with ReplogClient([address], tls=authority.client("anna")) as client:
            assert (await client.follow(0)).commands


async def test_a_message_far_above_the_limit_is_refused_unparsed(etcd: EtcdCaller) -> None:
    key, stream = bytes(2 * 1024 * 1024), etcd.watch()

    with pytest.raises(Refusal, match="request is too large"):
        await etcd.range(key, b"z")
    with pytest.raises(Refusal, match="request is too large"):
        await stream.create(key)


async def test_too_many_operations_are_refused_before_they_are_converted(
    etcd: EtcdCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(convert, "transaction_of")
    half = pb.RequestOp(request_txn=pb.TxnRequest(compare=[pb.Compare()] * (OPERATIONS_MAX // 2)))

    with pytest.raises(Refusal, match="too many operations"):
        await etcd.call("KV/Txn", pb.TxnRequest(success=[half], failure=[half]), pb.TxnResponse)


async def test_locks_that_wait_have_capacity_of_their_own_and_one_client_has_half(etcd: EtcdCaller) -> None:
    async def lock() -> bytes:
        return (await etcd.call("v3lockpb.Lock/Lock", pb.LockRequest(name=b"name"), pb.LockResponse)).key

    api, waits = etcd.api, asyncio.Event()
    api.call_quotas = {each: RequestQuota("calls", 2, "requests", 1_000) for each in api.call_quotas}
    api.hub.quota.take("readers", PARTS["watched keys"])
    api.hub.joined, api.hub.left = waits.set, waits.clear
    held, second = await lock(), asyncio.ensure_future(lock())
    await asyncio.wait_for(waits.wait(), 10)

    with pytest.raises(Refusal, match="too many requests"):
        await lock()
    assert api.refused_for_room == 1
    api.call_quotas[True].take("another client", 1)
    await etcd.call("v3lockpb.Lock/Unlock", pb.UnlockRequest(key=held), pb.UnlockResponse)
    await etcd.delete(await second)
    await lock()


@pytest.mark.parametrize("method", ["v3electionpb.Election/Observe", "Lease/LeaseKeepAlive", "Maintenance/Snapshot"])
async def test_no_stream_parses_a_message_far_above_the_limit(etcd: EtcdCaller, method: str) -> None:
    with pytest.raises(Refusal, match="request is too large"):
        await etcd.call(method, pb.PutRequest(value=bytes(2 * 1024 * 1024)), pb.PutResponse)


@pytest.mark.parametrize("path", [methods.admin_method(methods.STATUS), CHECK])
async def test_a_large_request_for_status_or_health_is_refused_unparsed(etcd: EtcdCaller, path: str) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match=r"\d bytes"):
        await etcd.channel.unary_unary(path)(b"\x78\0" * 40_000)
