"""Corners of etcd's API in which replog once differed. These need no real etcd."""

from __future__ import annotations

import asyncio
import json
import logging
from unittest.mock import patch

import pytest

from replog.kv.commands import Put, Transaction, encode_put
from replog.kv.etcd.api import methods_of
from replog.kv.etcd.methods import CallContext
from replog.net.http1 import HttpRequest
from replog.net.streams import Refused
from replog.rpc.etcd import api_pb2 as pb
from replog.security.callers import TRUSTED, Principal
from replog.security.identity import ClientRole, Subject
from tests.integration.cluster_of_nodes import until
from tests.integration.etcd.etcd_caller import Refusal, etcd_nodes
from tests.integration.etcd.test_etcd_rights import become, turn_on
from tests.integration.etcd.test_watch_streams import SlowClient, watching

PROGRESS = pb.WatchRequest(progress_request={})
MIB = 2**20


async def test_an_unknown_sort_option_is_an_invalid_argument(etcd):
    with pytest.raises(Refusal, match="INVALID_ARGUMENT: etcdserver: invalid sort option"):
        await etcd.range(b"k", sort_order=9)


# -- watches -------------------------------------------------------------------------------------


async def test_a_progress_request_is_answered_only_from_the_start_revision_on(etcd):
    stream = etcd.watch()
    await stream.create(b"a", start_revision=3)
    await etcd.put(b"other", b"")
    await stream.ask(PROGRESS)
    assert (await stream.create(b"b")).created
    await stream.ask(pb.WatchRequest(cancel_request={"watch_id": 1}))
    assert (await stream.next()).canceled

    await etcd.put(b"other", b"")
    await stream.ask(PROGRESS)
    answer = await stream.next()

    assert (answer.watch_id, answer.header.revision) == (-1, 3)


async def test_periodic_progress_skips_a_watch_that_starts_in_the_future():
    async with etcd_nodes(progress_seconds=0.01) as (_, caller):
        future = pb.WatchCreateRequest(key=b"a", start_revision=100, progress_notify=True)
        async with watching(caller(0), future, pb.WatchCreateRequest(key=b"b", progress_notify=True)) as client:
            assert [(await client.next()).watch_id for _ in range(3)] == [1, 1, 1]


async def test_each_progress_request_is_answered_and_never_below_the_revision_of_creation(etcd):
    client = SlowClient([pb.WatchCreateRequest(key=b"a")])
    client._requests += [PROGRESS.SerializeToString()] * 2
    async with watching(etcd, pb.WatchCreateRequest(key=b"other")):
        with patch.object(etcd.api.hub, "poll"), patch.object(etcd.api.store, "on_written"):
            await etcd.put(b"a", b"")  # the hub has not seen this yet
            served = asyncio.ensure_future(etcd.api.streaming["/etcdserverpb.Watch/Watch"](client))
            created = await client.next()
            first = asyncio.ensure_future(client.next())
            for _ in range(10):
                await asyncio.sleep(0)
        answers = [await first, await client.next()]
        served.cancel()
        await asyncio.wait([served])

    assert [each.header.revision for each in (created, *answers)] == [2, 2, 2]


async def test_a_negative_start_revision_is_refused_as_compacted(etcd):
    answer = await etcd.watch().create(b"a", start_revision=-5)

    assert (answer.watch_id, answer.created, answer.canceled) == (-1, True, True)
    assert answer.cancel_reason == "etcdserver: mvcc: required revision has been compacted"


async def responses(stream, events):
    found = []
    while sum(len(each.events) for each in found) < events:
        found.append(await stream.next())
    return found


@pytest.mark.long
@pytest.mark.parametrize("prev_kv", [False, True])
async def test_catch_up_fits_a_default_client_and_keeps_revisions_whole(etcd, prev_kv):
    for _ in range(8):
        await etcd.api.execute(Transaction([], [Put(key, bytes(300_000)) for key in (b"a", b"b")]))
    stream = etcd.watch()
    await stream.create(b"a", b"c", start_revision=2, prev_kv=prev_kv)

    found = await responses(stream, 16)

    assert [event.kv.mod_revision for each in found for event in each.events] == sorted([*range(2, 10)] * 2)
    assert all(len(each.events) % 2 == 0 and each.header.revision == each.events[-1].kv.mod_revision for each in found)


async def test_live_events_with_previous_values_fit_a_default_client(etcd):
    stream = etcd.watch()
    await stream.create(b"a", prev_kv=True)

    await etcd.api.node.propose_many([encode_put(b"a", bytes(MIB // 2))] * 7)

    assert max(each.ByteSize() for each in await responses(stream, 7)) <= 4 * MIB


async def test_a_response_has_at_most_a_thousand_revisions(etcd):
    await etcd.api.node.propose_many([encode_put(b"a", b"")] * 1500)
    etcd.metadata = (("client-api-version", "3.6.0"),)
    stream = etcd.watch()
    await stream.create(b"a", start_revision=1)

    assert [len(each.events) for each in await responses(stream, 1500)] == [1000, 500]


# -- roles and permissions -----------------------------------------------------------------------

READ, PUT, DELETE = ({kind: {"key": b"k"}} for kind in ("request_range", "request_put", "request_delete_range"))
READS = {
    *("KV/Range", "KV/Txn", "Watch/Watch", "Lease/LeaseTimeToLive", "Lease/LeaseLeases", "Cluster/MemberList"),
    *("Maintenance/Alarm", "Maintenance/Status", "Maintenance/Hash", "Maintenance/HashKV"),
    *("Auth/Authenticate", "Auth/AuthStatus", "Auth/UserGet", "Auth/UserList", "Auth/RoleGet", "Auth/RoleList"),
    *("Election/Leader", "Election/Observe", "KV/RangeStream"),
}


async def test_a_reader_reaches_exactly_the_methods_that_can_read(etcd):
    assert {method.path for method in methods_of(etcd.api) if method.role is ClientRole.READER} == READS


@pytest.mark.parametrize(
    ("path", "fields", "needed"),
    [
        (
            "KV/Txn",
            {"compare": [{"key": b"k"}], "success": [READ], "failure": [{"request_txn": {}}]},
            ClientRole.READER,
        ),
        ("KV/Txn", {"success": [READ], "failure": [PUT]}, ClientRole.WRITER),
        ("KV/Txn", {"success": [{"request_txn": {"failure": [READ, DELETE]}}]}, ClientRole.WRITER),
        ("Maintenance/Alarm", {"action": "GET"}, ClientRole.READER),
        ("Maintenance/Alarm", {"action": "ACTIVATE"}, ClientRole.ADMIN),
        ("Maintenance/Alarm", {"action": "DEACTIVATE"}, ClientRole.ADMIN),
    ],
)
async def test_the_role_follows_what_the_request_does(etcd, caplog, path, fields, needed):
    caplog.set_level(logging.INFO, "replog.audit")
    (method,) = [each for each in methods_of(etcd.api) if each.path == path]
    for role in ClientRole:
        caplog.clear()
        work = etcd.api.run(
            method, method.request(**fields), CallContext({}, Principal(Subject("client", "ann", role, "01")))
        )
        if role.allows(needed):
            await work
            assert (path in caplog.text) == (needed is ClientRole.ADMIN)
        else:
            with pytest.raises(Refused, match=f"needs the role {needed.value}"):
                await work
            assert path in caplog.text


@pytest.mark.parametrize("end", [b"a", b"secret"])
async def test_an_empty_range_needs_the_permission_for_its_start_key(etcd, end):
    await turn_on(etcd)
    become(etcd, "ann")

    for call in (etcd.range, etcd.delete):
        await call(b"ann/k", b"a")
        with pytest.raises(Refusal, match="permission denied"):
            await call(b"secret", end)
    assert "permission denied" in (await etcd.watch().create(b"secret", end)).cancel_reason


async def test_the_root_role_must_exist_to_be_read(etcd):
    with pytest.raises(Refusal, match="role name not found"):
        await etcd.call("Auth/RoleGet", pb.AuthRoleGetRequest(role="root"), pb.AuthRoleGetResponse)


async def test_a_change_to_the_empty_password_disables_login(etcd):
    await turn_on(etcd)
    become(etcd, "root")
    await etcd.call("Auth/UserChangePassword", pb.AuthUserChangePasswordRequest(name="ann"), pb.AuthResponse)

    with pytest.raises(Refusal, match="authentication failed"):
        await etcd.call("Auth/Authenticate", pb.AuthenticateRequest(name="ann"), pb.AuthenticateResponse)


# -- locks and elections -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "kind", "lost"),
    [
        ("v3lockpb.Lock/Lock", pb.LockRequest, "mutex: session is expired"),
        ("v3electionpb.Election/Campaign", pb.CampaignRequest, "election: not leader"),
    ],
)
async def test_a_lease_that_is_unknown_or_ends_while_waiting_is_an_unknown_error(etcd, path, kind, lost):
    with pytest.raises(Refusal, match="UNKNOWN: etcdserver: requested lease not found"):
        await etcd.call(path, kind(name=b"n", lease=5), pb.AuthResponse)
    await etcd.call(path, kind(name=b"n", lease=await etcd.grant(60, 1)), pb.AuthResponse)
    waiting = asyncio.ensure_future(etcd.call(path, kind(name=b"n", lease=await etcd.grant(60, 2)), pb.AuthResponse))
    await until(lambda: len(etcd.api.store) == 2)

    for lease in (2, 1):
        await etcd.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse)

    with pytest.raises(Refusal, match=f"UNKNOWN: {lost}"):
        await waiting


async def test_a_lock_leaves_the_value_of_its_key_and_a_refused_campaign_withdraws_it(etcd):
    await etcd.put(b"n/5", b"value")

    await etcd.call("v3lockpb.Lock/Lock", pb.LockRequest(name=b"n", lease=5), pb.LockResponse)
    assert (await etcd.range(b"n/5")).kvs[0].value == b"value"

    with pytest.raises(Refusal, match="lease not found"):
        await etcd.call("v3electionpb.Election/Campaign", pb.CampaignRequest(name=b"n", lease=5), pb.CampaignResponse)
    assert not (await etcd.range(b"n/5")).kvs


async def test_a_proclamation_without_a_lease_leaves_a_key_that_expires(etcd):
    campaign = pb.CampaignRequest(name=b"n", lease=await etcd.grant(60, 1))
    leader = (await etcd.call("v3electionpb.Election/Campaign", campaign, pb.CampaignResponse)).leader
    leader.lease = 0

    await etcd.call("v3electionpb.Election/Proclaim", pb.ProclaimRequest(leader=leader), pb.ProclaimResponse)

    assert (await etcd.range(leader.key)).kvs[0].lease == 1


# -- maintenance ---------------------------------------------------------------------------------


async def status_of(etcd):
    return await etcd.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)


async def test_the_status_has_the_quota_and_the_storage_version():
    async with etcd_nodes(quota_bytes=123_456) as (_, caller):
        status = await status_of(caller(0))

    assert (status.dbSizeQuota, status.storageVersion) == (123_456, "3.5.0")
    assert status.HasField("downgradeInfo")


@pytest.mark.long
@pytest.mark.parametrize("physical", [True, False])
async def test_a_physical_compaction_or_a_defragmentation_frees_a_follower_before_it_returns(physical):
    async with etcd_nodes(3) as (_, caller):
        await caller(0).api.node.propose_many([encode_put(b"a", bytes(1000))] * 3000)
        etcd = next(each for each in map(caller, range(3)) if not each.api.node.is_leader)

        await etcd.call("KV/Compact", pb.CompactionRequest(revision=3001, physical=physical), pb.CompactionResponse)
        if not physical:
            await etcd.call("Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)

        assert (await status_of(etcd)).dbSizeInUse < 100_000


async def test_a_store_that_was_never_compacted_says_so(etcd):
    await etcd.compact(0)
    assert (await etcd.call("Maintenance/HashKV", pb.HashKVRequest(), pb.HashKVResponse)).compact_revision == -1

    await etcd.compact(1)

    with pytest.raises(Refusal, match="has been compacted"):
        await etcd.compact(0)


async def test_a_corrupt_alarm_stops_writes_and_an_unknown_action_does_not_end_it(etcd):
    await etcd.call("Maintenance/Alarm", pb.AlarmRequest(action="ACTIVATE", alarm="CORRUPT"), pb.AlarmResponse)
    with pytest.raises(Refusal, match="action: found 7"):
        await etcd.call("Maintenance/Alarm", pb.AlarmRequest(action=7), pb.AlarmResponse)

    for write in (lambda: etcd.put(b"k", b""), lambda: etcd.delete(b"k"), lambda: etcd.grant(5)):
        with pytest.raises(Refusal, match="DATA_LOSS: etcdserver: corrupt cluster"):
            await write()

    await etcd.call("Maintenance/Alarm", pb.AlarmRequest(action="DEACTIVATE"), pb.AlarmResponse)
    await etcd.put(b"k", b"")


# -- JSON ----------------------------------------------------------------------------------------


async def post(etcd, path, body):
    response = await etcd.api.page(
        HttpRequest(
            method="POST",
            path=f"/v3/{path}",
            query="",
            headers={},
            peer="127.0.0.1:1",
            body=body.encode(),
            caller=TRUSTED,
        )
    )
    return response.status, json.loads(response.body)


async def test_json_integers_follow_the_grammar_of_json_and_are_exact(etcd):
    large = 2**53 + 1
    for text, number in (("10", 10), ('"-10"', -10), ("1e2", 100), ('"1.5E1"', 15), (f"{large}.0", large)):
        assert (await post(etcd, "lease/timetolive", f'{{"ID": {text}}}'))[1]["ID"] == str(number)
    refused = [
        '"1_0"',
        '"+10"',
        '"010"',
        '" 10"',
        '"10\\n"',
        '"\\u0661"',
        '""',
        "true",
        "1.5",
        "NaN",
        "[1]",
        "1e999999",
    ]
    for text in (*refused, '"0x10"', str(2**63), "1e9999999999999999999"):
        assert (await post(etcd, "lease/timetolive", f'{{"ID": {text}}}'))[0] == 400, text


async def test_a_wrong_http_method_is_told_the_allowed_one(etcd):
    response = await etcd.api.page(HttpRequest(method="GET", path="/v3/kv/put", caller=TRUSTED))

    assert (response.status, response.headers) == (405, (("allow", "POST"),))


async def test_json_enums_are_known_names_or_numbers(etcd):
    for text in ('"GET"', "0", "0.0", "null"):
        assert (await post(etcd, "maintenance/alarm", f'{{"action": {text}}}'))[0] == 200
    for text in ('"deactivate"', '"0_0"', "false", "0.5", str(2**32)):
        status, answer = await post(etcd, "maintenance/alarm", f'{{"action": {text}}}')
        assert (status, "allowed: GET, ACTIVATE, DEACTIVATE" in answer["message"]) == (400, True)
