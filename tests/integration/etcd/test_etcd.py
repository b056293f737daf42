"""etcd's API on real nodes, as its clients see it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from replog.rpc.etcd import api_pb2 as pb
from tests.integration.etcd.etcd_caller import EtcdCaller, Refusal, etcd_nodes
from tests.unit.kv.steps import tiny_steps

pytestmark = pytest.mark.slow
EVERYTHING = (b"\0", b"\0")


# -- keys ----------------------------------------------------------------------------------------


async def test_a_follower_writes_and_reads_as_the_leader_does() -> None:
    async with etcd_nodes(3) as (cluster, caller):
        follower = next(at for at, name in enumerate(cluster.names) if not cluster.nodes[name].is_leader)

        written = await caller(follower).put(b"k", b"v")
        at_once = await caller(follower).range(b"k", serializable=True)
        found = await caller((follower + 1) % 3).range(b"k")

        assert at_once.count == 1, "whoever writes at a node finds it there"
        assert written.header.revision == found.header.revision == 2
        assert found.kvs == [pb.KeyValue(key=b"k", value=b"v", create_revision=2, mod_revision=2, version=1)]
        assert written.header.cluster_id == found.header.cluster_id
        assert written.header.member_id != found.header.member_id


async def test_a_transaction_answers_each_of_its_operations(etcd: EtcdCaller) -> None:
    await etcd.put(b"a", b"1")
    is_one = pb.Compare(key=b"a", target=pb.Compare.VALUE, result=pb.Compare.EQUAL, value=b"1")
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"2", prev_kv=True))
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    inner = pb.RequestOp(request_txn=pb.TxnRequest(compare=[is_one], success=[read]))

    answer = await etcd.call("KV/Txn", pb.TxnRequest(compare=[is_one], success=[put, inner]), pb.TxnResponse)

    assert answer.succeeded
    assert answer.header.revision == 3
    assert answer.responses[0].response_put.prev_kv.value == b"1"
    assert answer.responses[1].response_txn.succeeded, "it compares what was there before the transaction"
    assert answer.responses[1].response_txn.responses[0].response_range.kvs[0].value == b"2"


async def test_a_range_of_many_pages_is_of_one_revision(etcd: EtcdCaller) -> None:
    await asyncio.gather(*(etcd.put(b"k%02d" % number, b"v" * 200_000) for number in range(12)))

    found, _ = await asyncio.gather(etcd.range(*EVERYTHING), etcd.delete(*EVERYTHING))
    some = await etcd.range(*EVERYTHING, revision=13, limit=7)

    assert len(found.kvs) in (0, 12)
    assert len(some.kvs) == 7
    assert some.more
    assert some.count == 12


ERRORS: list[tuple[str, Any, str]] = [
    ("KV/Put", pb.PutRequest(), "INVALID_ARGUMENT: etcdserver: key is not provided"),
    ("KV/Put", pb.PutRequest(key=b"k", lease=7), "NOT_FOUND: etcdserver: requested lease not found"),
    ("KV/Put", pb.PutRequest(key=b"k", ignore_value=True), "INVALID_ARGUMENT: etcdserver: key not found"),
    ("KV/Put", pb.PutRequest(key=b"k", value=bytes(2**21)), "INVALID_ARGUMENT: etcdserver: request is too large"),
    (
        "KV/Range",
        pb.RangeRequest(key=b"k", revision=99),
        "OUT_OF_RANGE: etcdserver: mvcc: required revision is a future revision",
    ),
    (
        "KV/Txn",
        pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k"))] * 2),
        "INVALID_ARGUMENT: etcdserver: duplicate key given in txn request",
    ),
    (
        "KV/Txn",
        pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))] * 129),
        "INVALID_ARGUMENT: etcdserver: too many operations in txn request",
    ),
    ("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=5), "NOT_FOUND: etcdserver: requested lease not found"),
]


async def test_errors_have_the_codes_and_texts_that_clients_know(etcd: EtcdCaller) -> None:
    for method, request, says in ERRORS:
        with pytest.raises(Refusal) as refusal:
            await etcd.call(method, request, pb.PutResponse)
        assert str(refusal.value) == says


@pytest.mark.long
async def test_without_a_leader_calls_end_so_that_clients_try_again() -> None:
    async with etcd_nodes(3) as (cluster, caller):
        survivor = cluster.names.index((await cluster.leader()).config.node_id)
        with_leader = caller(survivor)
        with_leader.metadata = (("hasleader", "true"),)
        stream = with_leader.watch()
        assert (await stream.create(b"k")).created

        await asyncio.gather(*(cluster.nodes[name].stop() for name in cluster.names if name != cluster.names[survivor]))

        with pytest.raises(Refusal, match="UNAVAILABLE: etcdserver: no leader"):
            await stream.next()
        with pytest.raises(Refusal, match="UNAVAILABLE: etcdserver: no leader"):
            await with_leader.range(b"k")


# -- watches -------------------------------------------------------------------------------------


async def test_a_node_that_stops_tells_its_watchers(etcd: EtcdCaller) -> None:
    stream = etcd.watch()
    await stream.create(b"k")

    stopping = asyncio.create_task(etcd.api.node.stop())

    with pytest.raises(Refusal, match="UNAVAILABLE: etcdserver: server stopped"):
        await stream.next()
    await stopping


async def test_a_stream_carries_many_watches_with_history_and_progress(etcd: EtcdCaller) -> None:
    await etcd.put(b"a", b"1")
    await etcd.put(b"a", b"2")
    stream = etcd.watch()

    created = await stream.create(b"a", start_revision=2, prev_kv=True)
    assert (created.watch_id, created.created, created.header.revision) == (0, True, 3)
    history = await stream.next()
    assert [event.prev_kv.value for event in history.events] == [b"", b"1"]
    assert (await stream.create(*EVERYTHING, filters=[pb.WatchCreateRequest.NOPUT])).watch_id == 1
    await etcd.put(b"b", b"3")
    await etcd.delete(b"a")
    ends = [await stream.next(), await stream.next()]

    assert {response.watch_id: response.events[0].type for response in ends} == {0: pb.Event.DELETE, 1: pb.Event.DELETE}
    await stream.ask(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
    progress = await stream.next()
    assert (progress.watch_id, progress.header.revision, len(progress.events)) == (-1, 5, 0)
    await stream.ask(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=1)))
    assert (await stream.next()).canceled


async def test_a_watch_that_begins_before_the_compaction_is_cancelled_with_its_revision(etcd: EtcdCaller) -> None:
    for number in range(5):
        await etcd.put(b"k", b"%d" % number)
    await etcd.compact(4)
    stream = etcd.watch()

    assert (await stream.create(b"k", start_revision=3)).created
    ended = await stream.next()

    assert ended.canceled
    assert ended.compact_revision == 4
    assert (await stream.create(b"k", start_revision=4)).created
    assert await stream.events(3) == [(4, "PUT", b"k=2"), (5, "PUT", b"k=3"), (6, "PUT", b"k=4")]


async def test_quiet_watches_are_told_how_far_they_are_and_large_answers_come_in_fragments() -> None:
    async with etcd_nodes(progress_seconds=0.05, request_bytes_max=2000) as (_, caller):
        etcd = caller(0)
        stream = etcd.watch()
        await stream.create(*EVERYTHING, progress_notify=True, fragment=True)
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"%d" % n, value=bytes(400))) for n in range(4)]
        await etcd.call("KV/Txn", pb.TxnRequest(success=puts), pb.TxnResponse)

        while not (first := await stream.next()).events:  # a slow commit comes after a progress report
            pass
        parts = [first, await stream.next()]
        quiet = await stream.next()

        assert [part.fragment for part in parts] == [True, False]
        assert sum(len(part.events) for part in parts) == 4
        assert (quiet.watch_id, quiet.header.revision, len(quiet.events)) == (0, 2, 0)


@pytest.mark.parametrize("in_fragments", [False, True])
async def test_a_revision_with_very_many_keys_is_made_in_parts_and_seen_as_one(
    etcd: EtcdCaller, in_fragments: bool
) -> None:
    with tiny_steps():
        for number in range(9):
            await etcd.put(b"k%d" % number, b"v")
        stream = etcd.watch()
        await stream.create(b"k", b"l", fragment=in_fragments, prev_kv=True)
        await stream.create(b"k", b"l", fragment=in_fragments, prev_kv=True)
        await etcd.delete(b"k", b"l")

        parts = [await stream.next() for _ in range(10 if in_fragments else 2)]

    for number in (0, 1):
        of_one = [part for part in parts if part.watch_id == number]
        assert [part.fragment for part in of_one] == [True] * (len(of_one) - 1) + [False]
        events = [event for part in of_one for event in part.events]
        assert [event.kv.key for event in events] == [b"k%d" % number for number in range(9)]
        assert {event.prev_kv.value for event in events} == {b"v"}
    assert [part.watch_id for part in parts] == sorted(part.watch_id for part in parts), "none comes between fragments"


# -- leases, locks, elections --------------------------------------------------------------------


@pytest.mark.long
async def test_a_key_ends_with_its_lease_which_keepalives_hold(etcd: EtcdCaller) -> None:
    lease = await etcd.grant(1)
    await etcd.put(b"held", b"", lease=lease)
    stream = etcd.watch()
    await stream.create(b"held")
    keepalive = etcd.channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")()
    began = asyncio.get_running_loop().time()

    for _ in range(3):
        await asyncio.sleep(0.4)
        await keepalive.write(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
        assert pb.LeaseKeepAliveResponse.FromString(await keepalive.read()).TTL == 1
    assert (await stream.next()).events[0].type == pb.Event.DELETE

    assert asyncio.get_running_loop().time() - began >= 2.2
    await keepalive.write(pb.LeaseKeepAliveRequest(ID=lease).SerializeToString())
    assert pb.LeaseKeepAliveResponse.FromString(await keepalive.read()).TTL == 0, "no error"


async def test_a_lock_goes_to_the_next_in_the_queue(etcd: EtcdCaller) -> None:
    async def lock() -> bytes:
        request = pb.LockRequest(name=b"l", lease=await etcd.grant(60))
        return (await etcd.call("v3lockpb.Lock/Lock", request, pb.LockResponse)).key

    first = await lock()
    second = asyncio.create_task(lock())
    given_up = asyncio.create_task(lock())
    await asyncio.sleep(0.1)
    given_up.cancel()
    assert not second.done()

    await etcd.call("v3lockpb.Lock/Unlock", pb.UnlockRequest(key=first), pb.UnlockResponse)

    assert (await second).startswith(b"l/")
    left = await etcd.range(b"l/", b"l0")
    assert [item.key for item in left.kvs] == [second.result()]


async def test_an_election_has_one_leader_whom_all_can_observe(etcd: EtcdCaller) -> None:
    async def campaign(value: bytes) -> pb.LeaderKey:
        request = pb.CampaignRequest(name=b"e", value=value, lease=await etcd.grant(60))
        return (await etcd.call("v3electionpb.Election/Campaign", request, pb.CampaignResponse)).leader

    observed = etcd.channel.unary_stream("/v3electionpb.Election/Observe")(
        pb.LeaderRequest(name=b"e").SerializeToString()
    )
    leader = await campaign(b"one")
    other = asyncio.create_task(campaign(b"two"))
    assert pb.LeaderResponse.FromString(await observed.read()).kv.value == b"one"

    await etcd.call("v3electionpb.Election/Resign", pb.ResignRequest(leader=leader), pb.ResignResponse)

    assert (await other).rev > leader.rev
    assert pb.LeaderResponse.FromString(await observed.read()).kv.value == b"two"
    with pytest.raises(Refusal, match="election: not leader"):
        await etcd.call(
            "v3electionpb.Election/Proclaim", pb.ProclaimRequest(leader=leader, value=b"x"), pb.ProclaimResponse
        )


async def test_an_observer_sees_all_that_the_leader_proclaims(etcd: EtcdCaller) -> None:
    campaign = pb.CampaignRequest(name=b"e", value=b"first", lease=await etcd.grant(60))
    leader = (await etcd.call("v3electionpb.Election/Campaign", campaign, pb.CampaignResponse)).leader
    observed = etcd.channel.unary_stream("/v3electionpb.Election/Observe")(
        pb.LeaderRequest(name=b"e").SerializeToString()
    )
    await observed.read()

    await etcd.put(b"e/waits", b"")
    news = [pb.ProclaimRequest(leader=leader, value=b"%d" % number) for number in range(30)]
    await asyncio.gather(*(etcd.call("v3electionpb.Election/Proclaim", each, pb.ProclaimResponse) for each in news))
    writes = (
        pb.RequestOp(request_put=pb.PutRequest(key=leader.key, value=b"last")),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=leader.key)),
    )
    in_one_revision = [pb.RequestOp(request_txn=pb.TxnRequest(success=[each])) for each in writes]
    await etcd.call("KV/Txn", pb.TxnRequest(success=in_one_revision), pb.TxnResponse)

    seen = []
    while (found := pb.LeaderResponse.FromString(await asyncio.wait_for(observed.read(), 10)).kv).key == leader.key:
        seen.append(found.version)
    assert (seen, found.key) == (list(range(2, 33)), b"e/waits")
