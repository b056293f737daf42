"""The appends that one client starts are stored in that order, and each has its own outcome."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import permutations
from random import Random

import pytest

from replog.errors import DiskFull, OutcomeUnknown, ProposalTooLarge, Unavailable
from replog.events import EventLog, EventLogService, VersionConflict, protocol
from replog.testing.shell import VirtualCluster, run
from tests.unit.events.test_client import data_of, now, virtual

ACCESSES = ["client", "leader", "follower"]


@asynccontextmanager
async def connected(kind, count=3):
    """A cluster, and a client or node that has appended one record to the stream `first`."""
    async with (
        VirtualCluster(EventLogService, count=count) as cluster,
        AsyncExitStack() as stack,
    ):
        leader = await cluster.leader()
        if kind == "client":
            access = await stack.enter_async_context(cluster.client())
        else:
            access = next(node for name, node in cluster.nodes.items() if (name == leader) == (kind == "leader"))
        with cluster.machine("c1"):
            await asyncio.create_task(EventLog(access).append("first", b""))
        yield cluster, access


def start(access, data, **options):
    """Each append has its own `EventLog`, since the order belongs to the client."""
    return asyncio.create_task(EventLog(access).append("a", data, **options))


async def outcomes(*appends):
    return [
        each if type(each) is int else type(each) for each in await asyncio.gather(*appends, return_exceptions=True)
    ]


async def append_through_failovers(kind, seed):
    random, appends = Random(seed), []
    async with connected(kind) as (cluster, access):

        async def produce():
            while True:
                appends.append(start(access, b"%d" % len(appends), timeout=random.choice([None, 30, 60])))
                await asyncio.sleep(random.choice([0, 0.001, 0.03]))

        producer = asyncio.create_task(produce())
        for fault in ("cut", "transfer", "kill"):
            await asyncio.sleep(random.uniform(0.1, 0.3))
            leader = await cluster.leader()
            if fault == "transfer":
                await cluster.nodes[leader].transfer_leadership(min(set(cluster.names) - {leader}))
            elif fault == "kill" and cluster.nodes[leader] is not access:
                await cluster.restart(leader)
            else:
                cluster.cut(leader)
                await asyncio.sleep(2.5)
                cluster.heal()
            await asyncio.sleep(1)
        producer.cancel()

        assert await outcomes(*appends) == list(range(2, len(appends) + 2)), "reordered"
        assert await data_of(EventLog(access).read("a")) == [b"%d" % number for number in range(len(appends))]


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("kind", ACCESSES)
def test_failovers_keep_the_order(kind, seed):
    run(append_through_failovers(kind, seed), seed=seed)


@pytest.mark.parametrize("kind", ACCESSES)
@virtual
async def test_appends_in_one_batch_succeed_or_fail_by_themselves(kind):
    async with connected(kind) as (_, access):
        appends = [
            start(access, b"1"),
            start(access, b"conflict", expected_version=0),
            start(access, bytes(2 << 20)),
            start(access, b"2", expected_version=1),
            *(start(access, bytes(600_000)) for _ in range(3)),
        ]

        assert await outcomes(*appends) == [2, VersionConflict, ProposalTooLarge, 3, 4, 5, 6]


@pytest.mark.parametrize("kind", ["client", "follower"])
@virtual
async def test_an_append_that_ends_during_a_partition_is_not_sent_afterwards(kind):
    async with connected(kind) as (cluster, access):
        for name in cluster.names:
            cluster.cut(name)
        sent = [start(access, b"impatient", timeout=0.2), start(access, b"patient", timeout=60)]
        await asyncio.sleep(0.1)
        expired, cancelled, last = (start(access, b"%d" % seconds, timeout=seconds) for seconds in (1, 59, 60))
        began = now()

        assert await outcomes(sent[0], expired) == [OutcomeUnknown, OutcomeUnknown]
        assert now() - began == pytest.approx(1, abs=0.02)
        cancelled.cancel()
        cluster.heal()

        await asyncio.gather(sent[1], last)
        assert await data_of(EventLog(access).read("a")) in ([b"patient", b"60"], [b"impatient", b"patient", b"60"])


@virtual
async def test_appends_that_reach_no_node_time_out_one_by_one_with_nothing_stored():
    async with connected("client", 1) as (cluster, client):
        await cluster.stop()
        await asyncio.sleep(1)
        appends = [start(client, b"short", timeout=1), start(client, b"default"), start(client, b"long", timeout=60)]

        assert await outcomes(*appends[:2]) == [Unavailable, Unavailable]
        await cluster.start()
        assert await appends[2] == 2


@pytest.mark.long
@virtual
async def test_a_request_that_arrives_after_its_timeout_cannot_overtake_a_later_append():
    async with connected("client", 1) as (cluster, client):
        (old,) = cluster.network.connections("c1")
        old.change(cut=True)
        assert await outcomes(start(client, b"late", timeout=1)) == [OutcomeUnknown]

        await start(client, b"next", timeout=60)
        old.change(cut=False)
        await asyncio.sleep(60)

        assert await data_of(EventLog(client).read("a")) == [b"next"]


@pytest.mark.parametrize("kind", ACCESSES)
@virtual
async def test_another_command_does_not_pass_the_appends_before_it(kind):
    async with connected(kind) as (_, access):
        first = start(access, b"1")
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        second = start(access, bytes(600_000)), start(access, bytes(600_000))
        await asyncio.sleep(0)
        last = access.submit(protocol.pack(protocol.Append([("a", b"last")], {}, None)))

        await last
        assert await outcomes(first, *second) == [2, 3, 4]


@pytest.mark.parametrize("kind", ["client", "follower"])
@virtual
async def test_steady_appends_over_a_slow_link_wait_for_no_other_batch(kind):
    async with connected(kind) as (cluster, access):
        for source, target in permutations([*cluster.names, "c1"], 2):
            cluster.network.link(source, target).change(latency_seconds=0.025)

        async def timed(delay):
            await asyncio.sleep(delay)
            began = now()
            await EventLog(access).append("a", b"")
            return now() - began

        with cluster.machine("c1"):
            waits = await asyncio.gather(*(timed(number / 100) for number in range(300)))

        assert max(waits) < 2.5 * 0.05


@pytest.mark.parametrize("kind", ACCESSES)
@virtual
async def test_a_full_disk_refuses_an_append_but_not_the_commit_beside_it(kind):
    async with (
        connected(kind) as (cluster, access),
        EventLog(access).consumer("c", "first") as consumer,
    ):
        record = await anext(aiter(consumer))
        for disk in cluster.disks.values():
            disk.free_bytes = 40 << 20
        await asyncio.sleep(3)
        refusals = 0
        while refusals < 10:  # the nodes free some space at first
            refusals = refusals + 1 if await outcomes(start(access, bytes(200_000))) == [DiskFull] else 0
            await asyncio.sleep(0.5 if refusals else 0)

        assert await outcomes(start(access, bytes(200_000)), consumer.commit(record)) == [DiskFull, type(None)]
