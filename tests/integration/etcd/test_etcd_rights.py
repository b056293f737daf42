"""No method of etcd's API leads around the rights of users, or around the limits."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import grpc.aio
import pytest

from replog.kv.auth import Auth
from replog.kv.commands import Alarm, Put, Transaction
from replog.kv.commands.auth import (
    AddRole,
    AddUser,
    ChangePassword,
    GrantPermission,
    GrantRole,
    Permission,
    RevokePermission,
    SetAuth,
)
from replog.kv.etcd.api import methods_of
from replog.rpc.etcd import api_pb2 as pb
from tests.integration.etcd.etcd_caller import EtcdCaller, Refusal, etcd_nodes

OPEN = {
    "Auth/AuthStatus",
    "Auth/Authenticate",
    "Cluster/MemberList",
    "KV/Compact",
    "Lease/LeaseGrant",
    "Lease/LeaseKeepAlive",
    "Lease/LeaseLeases",
    "Maintenance/Alarm",
    "Maintenance/Downgrade",
    "Maintenance/Status",
}
"""These need no user in etcd 3.5.16 either."""
QUEUES = ["Lock/Lock", "Election/Campaign", "Election/Proclaim"]
QUEUES_WITHOUT_PUTS = ["Election/Leader", "Election/Observe", "Election/Resign", "Lock/Unlock"]


async def turn_on(etcd: EtcdCaller) -> None:
    """Ann may read and write below ``ann/``."""
    for command in (
        AddUser("root", b""),
        GrantRole("root", "root"),
        AddUser("ann", b""),
        AddRole("own"),
        GrantPermission("own", Permission(b"ann/", b"ann0", True, True)),
        GrantRole("ann", "own"),
        SetAuth(True, b"secret"),
    ):
        await etcd.api.execute(command)


def become(etcd: EtcdCaller, user: str) -> None:
    etcd.metadata = (("token", etcd.api.guard.token_for(user)),)


async def outcome(etcd: EtcdCaller, path: str, name: bytes = b"secret") -> str:
    """Call a method for a key below `name`, or for lease 1. Returns the refusal, or "done"."""
    (method,) = [each for each in methods_of(etcd.api) if each.path == path]
    key = {"key": name + b"/key"}
    known: dict[str, Any] = {**key, "leader": key, "create_request": key, "ID": 1, "keys": True, "lease": 1}
    known["name"] = "ann" if path.startswith("Auth") else name
    request = method.request(**{each: known[each] for each in known.keys() & method.request.DESCRIPTOR.fields_by_name})
    # No `write` of its own: if a refusal overtakes that, grpcio loses its text.
    call = etcd.channel.unary_stream(f"/{method.package}.{path}")(request.SerializeToString(), metadata=etcd.metadata)
    try:
        answer = await call.read()
    except grpc.aio.AioRpcError:
        return str(await call.details())
    call.cancel()
    return pb.WatchResponse.FromString(answer).cancel_reason if path == "Watch/Watch" else "done"


async def test_every_method_needs_a_user_unless_it_is_known_to_be_open(etcd: EtcdCaller) -> None:
    await etcd.put(b"secret/1", b"", lease=await etcd.grant(60, 1))
    await turn_on(etcd)

    said = {method.path: await outcome(etcd, method.path) for method in methods_of(etcd.api)}

    assert {path for path, text in said.items() if "user name is empty" not in text} == OPEN
    assert etcd.api.store.revision == 2


async def test_locks_and_elections_need_the_rights_to_their_keys(etcd: EtcdCaller) -> None:
    await etcd.grant(60, 1)
    await turn_on(etcd)
    become(etcd, "ann")

    for path in (*QUEUES, *QUEUES_WITHOUT_PUTS):
        assert await outcome(etcd, path) == "etcdserver: permission denied"
        assert await outcome(etcd, path, b"ann") == "done"


async def test_without_space_locks_and_elections_can_be_left_but_not_entered(etcd: EtcdCaller) -> None:
    await etcd.put(b"secret/1", b"", lease=await etcd.grant(60, 1))
    await etcd.api.execute(Alarm(1, pb.NOSPACE, True))

    for path in QUEUES:
        assert "space exceeded" in await outcome(etcd, path)
    for path in QUEUES_WITHOUT_PUTS:
        assert await outcome(etcd, path) == "done"


async def test_a_hashed_password_is_refused_as_a_new_one(etcd: EtcdCaller) -> None:
    await etcd.api.execute(AddUser("ann", b""))
    request = pb.AuthUserChangePasswordRequest(name="ann", hashedPassword="YWJj")

    with pytest.raises(Refusal, match="a hashed password cannot be taken"):
        await etcd.call("Auth/UserChangePassword", request, pb.AuthResponse)


async def test_a_login_fails_if_the_password_is_changed_meanwhile(etcd: EtcdCaller) -> None:
    await turn_on(etcd)
    await etcd.api.execute(ChangePassword("ann", bytes(16) + b"old"))
    loop = asyncio.get_running_loop()

    def overtaken(password: bytes, **_: object) -> bytes:
        asyncio.run_coroutine_threadsafe(etcd.api.execute(ChangePassword("ann", b"new")), loop).result()
        return password

    request = pb.AuthenticateRequest(name="ann", password="old")
    with patch("hashlib.scrypt", overtaken), pytest.raises(Refusal, match="authentication failed"):
        await etcd.call("Auth/Authenticate", request, pb.AuthenticateResponse)


async def test_tokens_hold_when_auth_is_enabled_again(etcd: EtcdCaller) -> None:
    await turn_on(etcd)
    become(etcd, "root")

    await etcd.call("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthResponse)

    assert await outcome(etcd, "KV/Range") == "done"


async def fill_lease(etcd: EtcdCaller, user: str) -> None:
    await etcd.grant(60, 1)
    await etcd.api.execute(Transaction([], [Put(b"ann/%d" % number, b"", 1) for number in range(100)]))
    await turn_on(etcd)
    become(etcd, user)
    await etcd.put(b"ann/key", b"", lease=1)


@pytest.mark.parametrize("user", ["root", "ann"])
async def test_the_keys_of_a_lease_are_not_checked_again_for_each_put(etcd: EtcdCaller, user: str) -> None:
    await fill_lease(etcd, user)

    with patch.object(Auth, "allows", autospec=True, side_effect=Auth.allows) as allows:
        await etcd.put(b"ann/next", b"", lease=1)

    assert allows.call_count <= 2


async def test_a_lease_is_checked_again_for_new_keys_and_new_rights(etcd: EtcdCaller) -> None:
    await fill_lease(etcd, "ann")

    for command, expected in (
        (Put(b"foreign", b"", 1), "etcdserver: permission denied"),
        (GrantPermission("own", Permission(b"foreign", b"", True, True)), "done"),
        (RevokePermission("own", b"foreign", b""), "etcdserver: permission denied"),
        (Put(b"foreign", b""), "done"),
    ):
        await etcd.api.execute(command)
        assert [await outcome(etcd, "KV/Put", b"ann") for _ in range(2)] == [expected] * 2


async def test_size_and_rights_are_checked_before_the_keys_of_a_transaction() -> None:
    async with etcd_nodes(request_bytes_max=1000) as (_, caller):
        await turn_on(caller(0))
        for value, refusal in ((bytes(600), "too large"), (b"", "user name is empty")):
            twice = [pb.RequestOp(request_put=pb.PutRequest(key=b"k", value=value))] * 2
            with pytest.raises(Refusal, match=refusal):
                await caller(0).call("KV/Txn", pb.TxnRequest(success=twice), pb.TxnResponse)


@pytest.mark.parametrize("kind", ["request_put", "request_range"])
async def test_a_transaction_may_have_as_many_operations_as_configured(kind: str) -> None:
    parts: list[Any] = [{kind: {"key": b"%d" % number}} for number in range(201)]
    async with etcd_nodes(operations_max=200) as (_, caller):
        await caller(0).call("KV/Txn", pb.TxnRequest(success=parts[:200]), pb.TxnResponse)
        with pytest.raises(Refusal, match="too many operations"):
            await caller(0).call("KV/Txn", pb.TxnRequest(success=parts), pb.TxnResponse)


async def test_a_put_that_keeps_the_value_needs_capacity_for_it() -> None:
    async with etcd_nodes(quota_bytes=150_000) as (_, caller):
        await caller(0).put(b"k", bytes(100_000))
        with pytest.raises(Refusal, match="space exceeded"):
            await caller(0).put(b"k", b"", ignore_value=True)


async def test_anybody_may_hear_that_a_lease_has_ended_even_when_he_asks_for_its_keys(etcd: EtcdCaller) -> None:
    await turn_on(etcd)
    assert (await etcd.time_to_live(77, keys=True)).TTL == -1
