"""A holder keeps its lease while the cluster is stalled, and never holds it beside another."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import product
from random import Random

import pytest

import replog
from replog.events import EventLog, EventLogService
from replog.kv import KeyValueClient, KeyValueLock, KeyValueStore
from replog.objects import Queue
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import until, virtual, whole
from tests.unit.objects.releases import Fleet, Store

pytestmark = pytest.mark.long


class Work(Queue[int]):
    @replog.command
    def crunch(self, seconds: float) -> None:
        asyncio.get_running_loop().block(seconds)

    @replog.query
    def report(self, seconds: float) -> None:
        asyncio.get_running_loop().block(seconds)


@asynccontextmanager
async def running(make=Work, count=3):
    """A cluster, its nodes with the leader first, and clients on the hosts c1 and c2."""
    async with VirtualCluster(make, count=count) as cluster, AsyncExitStack() as stack:
        await whole(cluster)
        await asyncio.sleep(1)
        clients = [await stack.enter_async_context(cluster.client(timeout=90)) for _ in range(2)]
        yield cluster, await whole(cluster), clients


def on(cluster, host, work):
    with cluster.machine(host):
        return asyncio.ensure_future(work)


def stall(cluster, name, seconds):
    loop = asyncio.get_running_loop()
    with cluster.machine(name):
        loop.call_soon(loop.block, seconds)


async def hold(block, seconds):
    async with block:
        await asyncio.sleep(seconds)


async def lead(access, name, seconds):
    terms = []

    async def rule(lease):
        terms.append(lease.token)
        await asyncio.sleep(seconds)

    await access.lead(name, rule)
    assert len(terms) == 1


STALLS = {
    "a command": lambda client: client.call(Work().crunch, 8),
    "a long command": lambda client: client.call(Work().crunch, 30),
    "a query": lambda client: client.read(Work().report, 15),
    "a backlog": lambda client: asyncio.gather(*(client.call(Work().crunch, 0.1) for _ in range(150))),
    "several commands": lambda client: asyncio.gather(*(client.call(Work().crunch, 4) for _ in range(5))),
}


async def holders_meet_a_stall(cause, count=3):
    async with running(count=count) as (cluster, names, (client, other)):
        holders = []
        for host, access in {"c1": client, **{name: cluster.nodes[name] for name in names[:2]}}.items():
            for seconds in (6, 36):  # the first job ends during the stall
                await other.call(Work().put, 1)
                holders.append(on(cluster, host, hold(access.job(Work(), ttl=10), seconds)))
            holders.append(on(cluster, host, hold(access.lock(host), 36)))
            holders.append(on(cluster, host, lead(access, f"{host} leads", 36)))
        await asyncio.sleep(3)
        await other.call(Work().crunch, 0.1)  # so that the next commands are applied singly
        await STALLS[cause](other)
        assert not any(await asyncio.gather(*holders, return_exceptions=True))


@pytest.mark.parametrize(("cause", "count"), [*((each, 3) for each in STALLS), ("a command", 1), ("a query", 5)])
def test_no_lock_job_or_election_is_lost_in_a_stall(cause, count):
    run(holders_meet_a_stall(cause, count), seed=1)


@virtual
async def test_a_new_holder_may_stall_the_cluster_at_once_while_a_node_is_down():
    async with running() as (cluster, names, _):
        cluster.kill(names[2], power=True)
        async with cluster.client([cluster.addresses[names[0]]], timeout=30) as client, client.lock("a", ttl=3):
            await client.call(Work().crunch, 12)


@virtual
async def test_a_lock_of_the_store_outlasts_a_stall():
    async with running(KeyValueStore) as (cluster, names, (client, _)), KeyValueLock(KeyValueClient(client), b"a"):
        stall(cluster, names[0], 15)
        await asyncio.sleep(20)


@pytest.mark.parametrize(("ttl", "waited", "stalled"), [(4, 1, 1), (4, 1, 3), (10, 1, 3), (4, 80, 1)])
@virtual
async def test_a_waiter_for_a_lock_of_the_store_outlasts_a_stall(ttl, waited, stalled):
    async with running(KeyValueStore) as (cluster, names, clients):
        first, second = (KeyValueLock(KeyValueClient(each), b"a", ttl=ttl) for each in clients)
        async with first:
            waiter = on(cluster, "c2", hold(second, 5))
            await asyncio.sleep(waited)
            for name in names[:stalled]:
                stall(cluster, name, 16)
            await asyncio.sleep(16)
        await waiter
        assert second.token > first.token


@virtual
async def test_a_waiter_for_a_lock_of_the_store_gives_up_in_a_partition():
    async with running(KeyValueStore) as (cluster, _, clients):
        first, second = (KeyValueLock(KeyValueClient(each), b"a", ttl=4) for each in clients)
        async with first:
            waiter = on(cluster, "c2", hold(second, 5))
            await asyncio.sleep(1)
            cluster.cut("c2")
            with pytest.raises(replog.LeaseLost):
                await asyncio.wait_for(waiter, 12)
            cluster.heal()


class MigratedStore(Store):
    @replog.migration(2)
    def convert(self) -> None:
        asyncio.get_running_loop().block(12)
        self.visits = 1


class VersionedFleet(Fleet):
    def _make(self, name):
        self._node_options["code_version"] = "new" if name in self.releases else "old"
        return super()._make(name)


async def a_holder_meets_a_deployment(order):
    async with VersionedFleet(Store) as fleet, fleet.client(timeout=90) as client:
        names = await whole(fleet)
        async with client.lock("a"):
            for name in (names[each] for each in order):
                await fleet.deploy(lambda: replog.named("Store", MigratedStore()), name)
                await client.call(Store().put, name, 1.0)
                await until(lambda name=name: not fleet.nodes[name].not_ready_reason(), "it is ready", 60)
            await asyncio.sleep(30)
        assert (await fleet.state())["Store"]["visits"] == 1


@pytest.mark.parametrize("order", [(1, 0, 2), (1, 2, 0)])
def test_a_lock_outlasts_a_deployment_with_a_slow_migration(order):
    run(a_holder_meets_a_deployment(order), seed=1)


@virtual
async def test_a_consumer_outlasts_a_stall():
    async with running(EventLogService) as (cluster, names, (client, other)):
        log = EventLog(client)
        async with log.consumer("mailer", "orders") as consumer:
            rival = asyncio.ensure_future(hold(EventLog(other).consumer("mailer", "orders"), 0))
            stall(cluster, names[0], 15)
            await asyncio.sleep(16)
            await log.append("orders", b"1")
            await consumer.commit(await anext(consumer))
            assert not rival.done()
        await rival


@virtual
async def test_the_lock_of_a_dead_holder_expires_under_a_lasting_backlog():
    async def load(client):
        while not waiter.done():
            await client.call(Work().crunch, 0.1)

    async with running() as (cluster, _, (client, other)):
        await on(cluster, "c1", client.lock("a").acquire())
        cluster.cut("c1")
        waiter = asyncio.ensure_future(hold(other.lock("a", timeout=40), 0))
        await asyncio.gather(waiter, *(load(other) for _ in range(15)))


async def a_rival_follows(fault, *, can_renew=True):
    async with running() as (cluster, names, (client, other)):
        lease = await on(cluster, "c1", client.lock("a", ttl=4).acquire())
        if not can_renew:
            lease._replog_tenure.release.__self__._renew_once = lambda _: asyncio.Future()
        await asyncio.sleep(0.5)
        await fault(cluster, names)
        async with other.lock("a"):
            assert not lease


async def the_holder_stays_with_a_replaced_leader(cluster, names):
    stall(cluster, names[0], 18)
    for each in names[1:]:
        for source, target in ((each, "c1"), ("c1", each), (each, names[0]), (names[0], each)):
            cluster.silence(source, target)


async def the_holder_hears_both_leaders(cluster, names):
    stall(cluster, names[0], 18)
    for each in names[1:]:
        cluster.silence(names[0], each)


async def the_holder_is_cut_off_after_a_stall(cluster, names):
    stall(cluster, names[0], 6)
    await asyncio.sleep(9)
    cluster.cut("c1")


async def all_nodes_stall(cluster, names):
    for each in names:
        stall(cluster, each, 6)


_PROOFS = "replog.client.stall_proofs"
MUTANTS = {
    "the leader's word is enough": (
        partial(a_rival_follows, the_holder_stays_with_a_replaced_leader),
        Edit(_PROOFS, "StallProofs.add", "min(stall.ends, confirmed_at)", "stall.ends"),
    ),
    "a later term confirms a stall": (
        partial(a_rival_follows, the_holder_hears_both_leaders, can_renew=False),
        Edit(_PROOFS, "StallProofs._confirmed_at", "its == term", "its >= term"),
    ),
    "a stall before the renewal counts": (
        partial(a_rival_follows, the_holder_is_cut_off_after_a_stall),
        Edit(_PROOFS, "StallProofs.seconds_since", "max(each.begins, time)", "each.begins"),
    ),
    "the clock runs during a reported stall": (
        partial(a_rival_follows, all_nodes_stall, can_renew=False),
        Edit("replog.replica.clock", "Clock.observe_time", "+= counted", "+= elapsed"),
    ),
    "a blocked node reports nothing": (
        partial(holders_meet_a_stall, "a command"),
        Edit("replog.node.handlers.clock_reports", "ClockReports._report_stall", "watcher.send_report()", "pass"),
    ),
    "the clock runs during a backlog": (
        partial(holders_meet_a_stall, "a backlog", 1),
        Edit("replog.replica.replica", "Replica._tick", "state.applier.applied_index >= self._apply_goal[0]", "True"),
    ),
}


@pytest.mark.parametrize("name", MUTANTS)
def test_the_scenario_finds_its_mutant(name):
    scenario, edit = MUTANTS[name]
    run(scenario(), seed=1)
    with edited(edit), pytest.raises(AssertionError):
        run(scenario(), seed=1)


async def contenders_meet_random_faults(seed):
    """Whenever a contender gets the lock, no earlier lease may be true."""
    random, leases, overlaps = Random(seed), [], []

    async def contend(access):
        while True:
            with suppress(replog.ReplogError):
                async with access.lock("a", ttl=3) as lease:
                    overlaps.extend(filter(None, leases))
                    leases.append(lease)
                    holder[:] = [HOST.get().name]
                    await asyncio.sleep(60)

    async with running(count=random.choice((3, 5))) as (cluster, names, clients):
        hosts, holder = {"c1": clients[0], "c2": clients[1], **cluster.nodes}, []
        contenders = [on(cluster, host, contend(access)) for host, access in hosts.items()]
        for _ in range(4):
            await asyncio.sleep(random.uniform(4, 7))
            leaders = cluster.leaders()
            for name in random.choice((leaders, leaders, names, random.sample(names, 2))):
                stall(cluster, name, random.choice((0.5, 4, 16, 18)))
            await asyncio.sleep(random.uniform(0, 1))
            side = random.choice((holder, *[holder + leaders] * 3, random.sample([*hosts], 3)))
            for inside, outside in product(side, [each for each in hosts if each not in side]):
                cluster.silence(inside, outside)
                if random.random() < 0.7:
                    cluster.silence(outside, inside)
            await asyncio.sleep(random.uniform(10, 16))
            cluster.heal()
        for each in contenders:
            each.cancel()
        await asyncio.wait(contenders)
    assert len(leases) > 1
    assert not overlaps


@pytest.mark.parametrize("seed", range(3))
def test_two_leases_are_never_true_together(seed):
    run(contenders_meet_random_faults(seed), seed=seed)


@virtual
async def test_the_first_lock_on_a_slow_link_takes_no_longer_than_the_next():
    async with running() as (cluster, names, (client, _)):
        for name in names:
            for source, target in (("c1", name), (name, "c1")):
                cluster.network.link(source, target).change(latency_seconds=0.1)
        await on(cluster, "c1", client.call(Work().crunch, 0))
        clock, waits = asyncio.get_running_loop().time, []
        for _ in range(2):
            began = clock()
            async with client.lock("report"):
                waits.append(clock() - began)

        assert waits[0] == pytest.approx(waits[1], abs=0.02)
