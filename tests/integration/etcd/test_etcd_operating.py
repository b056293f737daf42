"""Quotas, members, users and roles, and rubbish, through etcd's API."""

from __future__ import annotations

import asyncio
import json
import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import grpc
import grpc.aio
import pytest

from replog.config import CertificateFiles
from replog.kv.commands import Alarm
from replog.node.node import Node
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import ClientRole
from tests.integration.cluster_of_nodes import until
from tests.integration.etcd.etcd_caller import EtcdCaller, Refusal, etcd_nodes
from tests.support.certificates import Authority

pytestmark = pytest.mark.slow


async def test_nothing_is_put_above_the_quota_until_the_alarm_is_off() -> None:
    async with etcd_nodes(quota_bytes=50_000) as (_, caller):
        etcd = caller(0)
        await etcd.put(b"a", bytes(30_000))
        with pytest.raises(Refusal, match="RESOURCE_EXHAUSTED: etcdserver: mvcc: database space exceeded"):
            await etcd.put(b"b", bytes(30_000))
        await etcd.delete(b"a")
        with pytest.raises(Refusal, match="database space exceeded"):
            await etcd.put(b"b", b"small")

        status = await etcd.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
        off = pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.NOSPACE)
        await etcd.call("Maintenance/Alarm", off, pb.AlarmResponse)

        assert "NOSPACE" in status.errors[0]
        assert (await etcd.put(b"b", b"small")).header.revision == 4


@pytest.mark.long
async def test_what_was_compacted_does_not_count_for_the_quota() -> None:
    async with etcd_nodes(quota_bytes=1_000_000) as (_, caller):
        etcd = caller(0)
        for number in range(100):
            put = await etcd.put(b"a", bytes(50_000))
            if number % 10 == 9:
                compact = pb.CompactionRequest(revision=put.header.revision)
                await etcd.call("KV/Compact", compact, pb.CompactionResponse)

        assert not etcd.api.store.alarms


@pytest.mark.long
async def test_leases_count_for_the_quota_too() -> None:
    async with etcd_nodes(quota_bytes=50_000) as (_, caller):
        etcd = caller(0)
        leases = [await etcd.grant(1_000) for _ in range(100)]

        with pytest.raises(Refusal, match="database space exceeded"):
            await etcd.grant(1_000)
        with pytest.raises(Refusal, match="database space exceeded"):
            await etcd.put(b"a", b"")
        await etcd.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=leases[0]), pb.LeaseRevokeResponse)


@pytest.mark.long
async def test_a_hash_of_all_keys_is_the_same_on_all_nodes_and_does_not_block_writes() -> None:
    async with etcd_nodes(3) as (cluster, caller):
        leader = caller(next(at for at, name in enumerate(cluster.names) if cluster.nodes[name].is_leader))
        for number in range(30):
            puts = [
                pb.RequestOp(request_put=pb.PutRequest(key=b"%d/%d" % (number, each), value=b"v"))
                for each in range(100)
            ]
            await leader.call("KV/Txn", pb.TxnRequest(success=puts), pb.TxnResponse)
        await leader.compact(20)
        await leader.delete(b"3/", b"4/")
        revision = (await leader.put(b"last", b"")).header.revision

        async def hashes() -> set[tuple[int, int]]:
            request = pb.HashKVRequest(revision=revision)
            found: set[tuple[int, int]] = set()
            for position in range(3):
                await caller(position).range(b"last")  # now it knows the revision
                answer = await caller(position).call("Maintenance/HashKV", request, pb.HashKVResponse)
                found.add((answer.hash, answer.compact_revision))
            return found

        hashing = asyncio.create_task(hashes())
        await asyncio.gather(*(leader.put(b"1/%d" % each, b"new") for each in range(50)))
        before = await hashing

        assert len(before) == 1
        assert await hashes() == before
        await leader.put(b"1/1", b"other")
        revision += 51
        assert await hashes() != before


@pytest.mark.long
async def test_members_are_changed_through_any_node_and_a_dead_one_is_not_promoted(monkeypatch) -> None:
    # The leader gives up after 1.5 s, long before the follower's own deadline.
    monkeypatch.setattr("replog.kv.etcd.services.members._CHANGE_SECONDS_MAX", 30.0)
    monkeypatch.setattr("replog.node.handlers.admin._ANSWER_SHARE", 0.05)
    async with etcd_nodes(3) as (cluster, caller):
        follower = next(at for at, name in enumerate(cluster.names) if not cluster.nodes[name].is_leader)
        etcd, url = caller(follower), "http://127.0.0.1:1"
        add = pb.MemberAddRequest(peerURLs=[url], isLearner=True)

        added = await etcd.call("Cluster/MemberAdd", add, pb.MemberAddResponse)
        with pytest.raises(Refusal, match="can only promote a learner member which is in sync with leader"):
            await etcd.call("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=added.member.ID), pb.MemberAddResponse)
        with pytest.raises(Refusal, match="etcdserver: Peer URLs already exists"):
            await etcd.call("Cluster/MemberAdd", add, pb.MemberAddResponse)
        left = await etcd.call(
            "Cluster/MemberRemove", pb.MemberRemoveRequest(ID=added.member.ID), pb.MemberRemoveResponse
        )

        assert [member.isLearner for member in added.members] == [True, False, False, False]
        assert [member.name for member in left.members] == cluster.names


@pytest.mark.long
async def test_a_member_can_move_where_nothing_listens_yet_and_every_node_answers_truly() -> None:
    async with etcd_nodes(3) as (cluster, caller):
        for asked_leads, moved_leads in [(True, True), (False, True), (True, False), (False, False)]:
            leader = await cluster.leader()
            await until(partial(_hears_all, leader))
            names = [leader.config.node_id, *(node.config.node_id for node in cluster.followers())]
            asked, moved = names[0 if asked_leads else 1], names[0 if moved_leads else 1]
            etcd = caller(cluster.names.index(asked))
            members = (await etcd.call("Cluster/MemberList", pb.MemberListRequest(), pb.MemberListResponse)).members
            (member,) = [each for each in members if each.name == moved]
            (taken,) = [each for each in members if each.name == names[2]]

            with pytest.raises(Refusal, match="etcdserver: Peer URLs already exists"):
                await _move(etcd, member.ID, taken.peerURLs[0])
            answer = await _move(etcd, member.ID, "http://127.0.0.1:1")

            assert [each.name for each in answer.members if "http://127.0.0.1:1" in each.peerURLs] == [moved]
            other = caller(cluster.names.index(names[2]))
            await other.put(b"goes", b"on")
            await _move(other, member.ID, member.peerURLs[0])


def _hears_all(leader: Node) -> bool:
    return all(peer.recently_active for peer in leader.status().peers)


async def _move(etcd: EtcdCaller, member: int, url: str) -> pb.MemberUpdateResponse:
    request = pb.MemberUpdateRequest(ID=member, peerURLs=[url])
    return await etcd.call("Cluster/MemberUpdate", request, pb.MemberUpdateResponse)


@pytest.mark.long
async def test_what_a_follower_has_answered_holds_there_at_once() -> None:
    """Some answers have no revision by which a follower could know that it is behind."""
    async with etcd_nodes(3) as (cluster, caller):
        etcd = caller(next(at for at, name in enumerate(cluster.names) if not cluster.nodes[name].is_leader))
        on = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.CORRUPT)

        for revision in range(2, 6):
            await etcd.put(b"k", b"")
            await etcd.compact(revision)
            watch = etcd.watch()
            await watch.create(b"k", start_revision=revision - 1)
            assert (await watch.next()).compact_revision == revision
        await etcd.call("Maintenance/Alarm", on, pb.AlarmResponse)
        alarms = (await etcd.call("Maintenance/Alarm", pb.AlarmRequest(), pb.AlarmResponse)).alarms
        await etcd.call("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="secret"), pb.AuthResponse)
        await etcd.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthResponse)
        await etcd.call("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthResponse)

        with pytest.raises(Refusal, match="user name is empty"):
            await etcd.put(b"k", b"")
        assert [alarm.alarm for alarm in alarms] == [pb.CORRUPT]


async def test_an_alarm_that_no_client_could_read_is_harmless_and_can_be_ended() -> None:
    """Older versions let one in, and nodes of all versions must have the same state."""
    async with etcd_nodes(1) as (_, caller):
        etcd = caller(0)
        for member, kind in [(-1, pb.NOSPACE), (1, 99), (1, 2**40), (1, pb.CORRUPT)]:
            await etcd.api.execute(Alarm(member, kind, is_on=True))
        unknown: Any = 99

        with pytest.raises(Refusal, match="INVALID_ARGUMENT: alarm: found 99"):
            await _alarm(etcd, action=pb.AlarmRequest.ACTIVATE, alarm=unknown)
        status = await etcd.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
        shown = await _alarm(etcd)
        await _alarm(etcd, action=pb.AlarmRequest.DEACTIVATE)

        assert list(status.errors) == ["memberID:1 alarm:CORRUPT "]
        assert [(alarm.memberID, alarm.alarm) for alarm in shown] == [(1, pb.CORRUPT)]
        assert not etcd.api.store.alarms


async def _alarm(etcd: EtcdCaller, **fields: Any) -> Sequence[pb.AlarmMember]:
    return (await etcd.call("Maintenance/Alarm", pb.AlarmRequest(**fields), pb.AlarmResponse)).alarms


@pytest.mark.long
async def test_a_node_that_is_left_alone_answers_stale_reads() -> None:
    async with etcd_nodes(3) as (cluster, caller):
        last = caller(2)
        await last.put(b"k", b"v")
        await asyncio.gather(*(cluster.nodes[name].stop() for name in cluster.names[:2]))
        old = pb.RequestOp(request_range=pb.RangeRequest(key=b"k", serializable=True))
        new = pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))
        has_value = pb.Compare(key=b"k", target=pb.Compare.VALUE, result=pb.Compare.EQUAL, value=b"v")

        found = await last.range(b"k", serializable=True)
        answer = await last.call("KV/Txn", pb.TxnRequest(compare=[has_value], success=[old]), pb.TxnResponse)

        assert [response.response_range.kvs for response in answer.responses] == [found.kvs]
        for request in (pb.TxnRequest(compare=[has_value]), pb.TxnRequest(success=[old], failure=[new])):
            with pytest.raises(Refusal, match="no leader"):
                await last.call("KV/Txn", request, pb.TxnResponse)


@pytest.mark.long
async def test_no_put_and_no_read_fails_while_leadership_moves() -> None:
    async with etcd_nodes(3) as (cluster, caller):
        handovers = 0

        async def put_on(position: int) -> None:
            while handovers < 6:
                await caller(position).put(b"%d" % position, b"", prev_kv=position == 1)

        async def read_on(position: int, *end: bytes) -> None:
            while handovers < 6:
                assert (await caller(position).range(b"0", *end)).header.revision

        def is_past(revision: int) -> bool:
            return writing.done() or caller(0).api.store.revision > revision

        writing = asyncio.gather(
            *(put_on(position) for position in (0, 1, 2) * 3),
            *(read_on(position, *end) for position in (0, 1, 2) for end in ((), (b"9",))),
        )
        while handovers < 6:
            leader = await cluster.leader()
            await until(partial(is_past, caller(0).api.store.revision + 20))
            await leader.transfer_leadership()
            handovers += 1

        await writing


@pytest.mark.long
async def test_users_do_what_their_roles_allow(etcd: EtcdCaller) -> None:
    async def change(method: str, request: Any) -> None:
        await etcd.call(f"Auth/{method}", request, pb.AuthResponse)

    permission = pb.Permission(key=b"a", range_end=b"c", permType=pb.Permission.READWRITE)
    await change("UserAdd", pb.AuthUserAddRequest(name="root", password="secret"))
    await change("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
    await change("UserAdd", pb.AuthUserAddRequest(name="ann", password="secret"))
    await change("RoleAdd", pb.AuthRoleAddRequest(name="some"))
    await change("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="some", perm=permission))
    await change("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="some"))
    lease = await etcd.grant(1_000)
    await change("AuthEnable", pb.AuthEnableRequest())

    assert (await etcd.time_to_live(lease)).grantedTTL == 1_000, "anybody may hear how long a lease lives"
    for asked in (etcd.put(b"b", b""), etcd.time_to_live(lease, keys=True)):
        with pytest.raises(Refusal, match="INVALID_ARGUMENT: etcdserver: user name is empty"):
            await asked
    wrong = pb.AuthenticateRequest(name="ann", password="wrong")
    with pytest.raises(Refusal, match="authentication failed, invalid user ID or password"):
        await etcd.call("Auth/Authenticate", wrong, pb.AuthenticateResponse)
    right = pb.AuthenticateRequest(name="ann", password="secret")
    token = (await etcd.call("Auth/Authenticate", right, pb.AuthenticateResponse)).token
    etcd.metadata = (("token", token),)
    await etcd.put(b"b", b"")
    with pytest.raises(Refusal, match="PERMISSION_DENIED: etcdserver: permission denied"):
        await etcd.range(b"a", b"d")
    with pytest.raises(Refusal, match="PERMISSION_DENIED"):
        await change("AuthDisable", pb.AuthDisableRequest())
    assert (await etcd.call("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)).enabled
    etcd.metadata = (("token", token[:-1] + "x"),)
    with pytest.raises(Refusal, match="UNAUTHENTICATED: etcdserver: invalid auth token"):
        await etcd.put(b"b", b"")


@pytest.mark.parametrize("end", ["idle", "new password"])
async def test_a_token_in_use_does_not_expire(end: str) -> None:
    async with etcd_nodes(token_seconds=60) as (_, caller):
        etcd, now = caller(0), 0
        etcd.api.guard._now = lambda: now
        await etcd.call("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="secret"), pb.AuthResponse)
        await etcd.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthResponse)
        await etcd.call("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthResponse)
        etcd.metadata = (("token", etcd.api.guard.token_for("root")),)

        for use in (partial(etcd.range, b"k"), partial(etcd.put, b"k", b"")) * 3:
            now += 59_000
            await use()
        if end == "idle":
            now += 61_000
        else:
            change = pb.AuthUserChangePasswordRequest(name="root", password="other")
            await etcd.call("Auth/UserChangePassword", change, pb.AuthResponse)

        for _attempt in range(2):  # a refusal renews nothing
            with pytest.raises(Refusal, match="invalid auth token"):
                await etcd.range(b"k")


@pytest.mark.long
async def test_a_token_holds_as_long_as_configured() -> None:
    async with etcd_nodes(token_seconds=0.1) as (_, caller):
        etcd = caller(0)
        await etcd.call("Auth/UserAdd", pb.AuthUserAddRequest(name="root", password="secret"), pb.AuthResponse)
        await etcd.call("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"), pb.AuthResponse)
        await etcd.call("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthResponse)
        right = pb.AuthenticateRequest(name="root", password="secret")
        token = (await etcd.call("Auth/Authenticate", right, pb.AuthenticateResponse)).token
        etcd.metadata = (("token", token),)
        ends = etcd.api.now() + 100

        await until(lambda: etcd.api.now() > ends)

        with pytest.raises(Refusal, match="UNAUTHENTICATED: etcdserver: invalid auth token"):
            await etcd.range(b"k")


def secure_channel(address: str, files: CertificateFiles) -> grpc.aio.Channel:
    authority, key, certificate = (Path(path).read_bytes() for path in (files.authority, files.key, files.certificate))
    return grpc.aio.secure_channel(address, grpc.ssl_channel_credentials(authority, key, certificate))


async def test_the_role_of_a_certificate_counts_for_every_method(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "replog.audit")
    authority = Authority(tmp_path)
    async with etcd_nodes(authority=authority) as (cluster, caller):
        address, api = f"127.0.0.1:{cluster.ports[0]}", caller(0).api
        for role, allowed in ((ClientRole.READER, 1), (ClientRole.WRITER, 2), (ClientRole.ADMIN, 3)):
            files = authority.client(f"a {role.value}".replace(" ", "-"), role)
            async with secure_channel(address, files) as channel:
                etcd = EtcdCaller(channel, api)
                answers = await asyncio.gather(
                    etcd.range(b"k"), etcd.put(b"k", b""), etcd.compact(99), return_exceptions=True
                )
            refused = ["PERMISSION_DENIED" in str(answer) for answer in answers]
            assert refused == [False] * allowed + [True] * (3 - allowed), role
        with pytest.raises(Refusal, match="UNAVAILABLE"):
            await caller(0).put(b"k", b"without a certificate")
        traces = [json.loads(record.getMessage()) for record in caplog.records if record.name == "replog.audit"]
        assert [trace["user"] for trace in traces if trace["action"] == "KV/Compact"] == ["a-admin"]


@pytest.mark.parametrize("page", ["/version", "/health", "/v3/kv/range"])
async def test_its_pages_tell_an_anonymous_client_nothing(page: str, tmp_path: Path) -> None:
    """`/health` has all nodes confirm a read, and says what ails them."""
    async with etcd_nodes(authority=Authority(tmp_path)) as (cluster, _):
        host, _, port = (await cluster.leader()).bound_address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(f"GET {page} HTTP/1.1\r\nHost: elsewhere\r\nConnection: close\r\n\r\n".encode())

        answer = await reader.read()

        writer.close()
    assert answer.startswith(b"HTTP/1.1 403 ")
    assert b"certificate is required" in answer


@pytest.mark.long
async def test_garbage_on_any_method_is_refused_and_the_node_continues(etcd: EtcdCaller) -> None:
    """Whatever parses is answered or refused; a bug would be INTERNAL."""
    chance = Random(1)
    rubbish = [bytes(chance.randbytes(chance.randrange(40))) for _ in range(6)]
    rubbish += [b"\x0a\x01k", b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\x7f", b"\x08\x01\x10\x01\x18\x01", b""]
    seen: Counter[str] = Counter()

    async def call(path: str, data: bytes) -> None:
        try:
            if path in etcd.api.unary:
                await etcd.channel.unary_unary(path)(data, timeout=1)
            else:
                stream = etcd.channel.stream_stream(path)(timeout=0.1)
                await stream.write(data)
                await stream.read()
        except grpc.aio.AioRpcError as error:
            text = f"{path} {data!r}: {error.details()}"
            assert "internal error; see" not in text, text
            seen[error.code().name] += 1

    disable = "/etcdserverpb.Auth/AuthDisable"
    for path in sorted({*etcd.api.unary, *etcd.api.streaming} - {disable}):
        await asyncio.gather(*(call(path, data) for data in rubbish))

    assert seen["INTERNAL"] + seen["INVALID_ARGUMENT"] > 50
    assert (await etcd.range(b"k")).count == 0, "it goes on"


@pytest.mark.long
@pytest.mark.parametrize("leads", [True, False])
async def test_a_member_that_is_removed_through_itself_answers(leads: bool) -> None:
    async with etcd_nodes(3) as (cluster, caller):
        etcd = next(caller(at) for at, name in enumerate(cluster.names) if cluster.nodes[name].is_leader == leads)
        await etcd.put(b"k", b"")
        request = pb.MemberRemoveRequest(ID=etcd.api.member_number)

        left = await etcd.call("Cluster/MemberRemove", request, pb.MemberRemoveResponse)

        assert len(left.members) == 2
