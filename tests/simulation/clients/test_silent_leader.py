"""A leader that falls silent costs its clients only the election."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import pytest

import replog
from replog.kv.client import KeyValueClient
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import virtual
from tests.simulation.test_failover import PUT, now, settled, writer

DELAY_SECONDS_MAX = 0.2


class Counter(replog.Replicated):
    def __init__(self):
        self.count = 0

    @replog.command
    def add(self) -> None:
        self.count += 1

    @replog.query
    def is_positive(self) -> bool:
        return self.count > 0


@asynccontextmanager
async def frozen(cluster, leader):
    """Yields a task for the next leader. The block must end soon after its election."""
    elected_at = None

    async def successor():
        nonlocal elected_at
        while not (others := set(cluster.leaders()) - {leader}):
            await asyncio.sleep(0.005)
        elected_at = now()
        return cluster.nodes[others.pop()]

    asyncio.get_running_loop().pause(leader)
    election = asyncio.create_task(successor())
    try:
        async with asyncio.timeout(20):
            yield election
        await election
        assert now() - elected_at < DELAY_SECONDS_MAX
    finally:
        asyncio.get_running_loop().resume(leader)


@pytest.mark.parametrize("begins", ["at once", "during the election", "after the election"])
@pytest.mark.parametrize("kind", ["native", "embedded", "etcd"])
def test_a_write_ends_with_the_election(kind, begins):
    async def scenario():
        async with settled() as (cluster, leader, followers), writer(kind, cluster, followers[0]) as write:
            await write()
            async with frozen(cluster, leader) as election:
                await (election if begins == "after the election" else asyncio.sleep(0.9 * (begins != "at once")))
                await write()

    for seed in (1, 2):
        run(scenario(), seed=seed)


@virtual
async def test_the_first_forwarded_write_does_not_wait_for_a_connection_to_the_silent_leader():
    async with settled() as (cluster, leader, followers), frozen(cluster, leader):
        await asyncio.sleep(0.9)
        await asyncio.gather(*(cluster.nodes[name].propose(PUT) for name in followers))


def test_that_holds_only_because_a_node_tells_its_forwarder_of_the_new_leader():
    mutant = Edit("replog.node.writes", "Writes.redirect_forwarder", "has_changed and", "False and")
    with edited(mutant), pytest.raises(AssertionError):
        test_the_first_forwarded_write_does_not_wait_for_a_connection_to_the_silent_leader()


@virtual
async def test_a_watch_and_a_read_resume_with_the_election():
    async with settled() as (cluster, leader, _):
        addresses = [cluster.addresses[leader]]
        async with KeyValueClient(cluster.client(addresses)) as watcher, KeyValueClient(cluster.client()) as reader:
            await reader.get(b"k")
            event = asyncio.ensure_future(anext(watcher.watch(b"k")))
            await asyncio.sleep(1)
            async with frozen(cluster, leader) as election:
                await reader.get(b"k")
                await (await election).propose(PUT)
                assert (await event).value == b"v"


@virtual
async def test_locks_waits_and_the_change_feed_resume_with_the_election():
    counter = Counter()
    async with VirtualCluster(Counter) as cluster, cluster.client() as holder, cluster.client() as client:
        leader = await cluster.leader()
        await (held := holder.lock("lock")).acquire()
        wanted = client.lock("lock")
        waits = asyncio.gather(wanted.acquire(), client.wait_for(30, counter.is_positive))
        await asyncio.sleep(1)
        page = asyncio.ensure_future(client.follow(await client.read_barrier()))
        async with frozen(cluster, leader):
            await holder.call(counter.add)
            await held.release()
            assert all(await waits)
            await page
        await wanted.release()


@virtual
async def test_a_client_whose_connection_alone_is_dead_reconnects():
    """No other node can be asked, as behind a load balancer."""
    async with settled(1) as (cluster, leader, _):
        with cluster.machine("client"):
            async with cluster.client() as client:
                await client.propose(PUT)
                [connection] = cluster.network.connections("client", leader)
                connection.change(cut=True)
                await client.propose(PUT, timeout=3)
                connection.change(cut=False)


@virtual
async def test_a_client_that_is_cut_off_from_a_working_leader_goes_through_a_follower():
    async with settled() as (cluster, leader, _):
        with cluster.machine("client"):
            async with cluster.client() as client:
                await client.propose(PUT)
                cluster.network.part(["client"], [leader])
                await client.propose(PUT, timeout=2.5)
                cluster.heal()
