"""Stale reads go to the nearest or the given node, and everything else to the leader."""

import asyncio
from contextlib import asynccontextmanager

import pytest

import replog
from replog.errors import Unavailable
from replog.kv import KeyValueClient, KeyValueStore
from replog.testing.shell import VirtualCluster
from tests.unit.events.test_client import now, virtual


class WhoAnswers(replog.StateMachine):
    name = ""

    def apply(self, entry):
        return b""

    def query(self, request):
        return self.name.encode()

    def snapshot(self):
        return replog.BytesSnapshot(b"")

    def restore(self, source):
        pass


def name_machines(cluster):
    for name, node in cluster.nodes.items():
        node.state_machine.name = name


def set_distance(cluster, node, seconds, jitter=0.0):
    for source, target in (("c1", node), (node, "c1")):
        cluster.network.link(source, target).change(latency_seconds=seconds, jitter_seconds=jitter)


@asynccontextmanager
async def regions():
    """The client's host is 1 ms from one follower, 20 from the other, and 75 from the leader."""
    async with VirtualCluster(WhoAnswers) as cluster:
        leader = await cluster.leader()
        near, middle = (name for name in cluster.names if name != leader)
        for node, seconds in ((near, 0.001), (middle, 0.02), (leader, 0.075)):
            set_distance(cluster, node, seconds)
        name_machines(cluster)
        await asyncio.sleep(1)
        yield cluster, near, middle, leader


async def readers(cluster, client, seconds, **options):
    """The nodes that answer a read every 50 ms, in order, and the longest wait for one."""
    names, longest, ends = [], 0, now() + seconds
    while now() < ends:
        began = now()
        with cluster.machine("c1"):
            name = (await asyncio.create_task(client.query(b"", "stale", **options))).decode()
        names += [name] if names[-1:] != [name] else []
        longest = max(longest, now() - began)
        await asyncio.sleep(0.05)
    return names, longest


@virtual
async def test_reads_find_the_nearest_node_from_any_address_and_stay_there_after_a_write():
    async with (
        regions() as (cluster, near, _, leader),
        cluster.client([cluster.addresses[leader]], read_nearest=True) as client,
    ):
        assert (await readers(cluster, client, 1.5))[0][-1] == near

        await client.propose(b"")
        await client.query(b"")

        assert client.leader_address == cluster.addresses[leader]
        assert await readers(cluster, client, 5) == ([near], pytest.approx(0.002, abs=0.001))


@pytest.mark.long
@pytest.mark.parametrize(("fault", "pause_max"), [("stop", 0.2), ("kill", 0.2), ("cut", 3)])
@virtual
async def test_reads_move_when_their_node_fails_and_return_with_it(fault, pause_max):
    async with regions() as (cluster, near, middle, _), cluster.client(read_nearest=True) as client:
        await readers(cluster, client, 1)
        await cluster.stop(near) if fault == "stop" else getattr(cluster, fault)(near)

        names, longest = await readers(cluster, client, 5)
        assert names == [middle]
        assert longest < pause_max
        assert (await readers(cluster, client, 10))[1] < 0.05, "the lost node is awaited again"

        cluster.heal() if fault == "cut" else await cluster.start(near)
        name_machines(cluster)
        assert (await readers(cluster, client, 15))[0] == [middle, near]


@pytest.mark.long
@pytest.mark.parametrize("max_age", [0.5, None])
@virtual
async def test_reads_leave_a_node_that_is_cut_off_from_its_peers(max_age):
    async with regions() as (cluster, near, middle, leader), cluster.client(read_nearest=True) as client:
        await readers(cluster, client, 1)
        cluster.network.part([near], [middle, leader])

        names, longest = await readers(cluster, client, 10, max_age=max_age)

        assert names == [near, middle]
        assert longest < (0.01 if max_age is None else max_age) + 0.1


@virtual
async def test_reads_continue_without_a_quorum():
    async with regions() as (cluster, near, middle, leader), cluster.client(read_nearest=True) as client:
        await readers(cluster, client, 1)
        cluster.kill(middle)
        cluster.kill(leader)

        assert (await readers(cluster, client, 10))[0] == [near]


@pytest.mark.long
@virtual
async def test_reads_follow_a_lasting_change_of_distance_but_not_jitter():
    async with regions() as (cluster, near, middle, _), cluster.client(read_nearest=True) as client:
        await readers(cluster, client, 1)
        for node in (near, middle):
            set_distance(cluster, node, 0.02, jitter=0.002)
        assert (await readers(cluster, client, 30))[0] == [near]

        set_distance(cluster, near, 0.04)
        assert (await readers(cluster, client, 5))[0] == [near, middle]


@virtual
async def test_a_client_that_does_not_follow_the_leader_reads_only_from_its_node():
    async with (
        regions() as (cluster, near, _, _),
        cluster.client([cluster.addresses[near]], follow_leader=False) as client,
    ):
        await client.propose(b"")
        assert (await readers(cluster, client, 2))[0] == [near]

        await cluster.stop(near)
        await client.propose(b"")
        with pytest.raises(Unavailable):
            await client.query(b"", "stale", timeout=3)


@virtual
async def test_with_several_given_nodes_it_takes_the_next_when_one_fails():
    async with regions() as (cluster, near, middle, _):
        addresses = [cluster.addresses[middle], cluster.addresses[near]]
        async with cluster.client(addresses, follow_leader=False) as client:
            assert (await readers(cluster, client, 1))[0] == [middle]
            cluster.kill(middle)
            assert (await readers(cluster, client, 1))[0] == [near]


@virtual
async def test_a_watch_uses_the_given_node_too():
    async with VirtualCluster(KeyValueStore) as cluster:
        leader = await cluster.leader()
        given = min(set(cluster.names) - {leader})
        async with cluster.client([cluster.addresses[given]], follow_leader=False) as client:
            store = KeyValueClient(client)
            await store.put(b"key", b"first")
            waiting = asyncio.ensure_future(anext(aiter(store.watch(b"key"))))
            await asyncio.sleep(0.5)

            assert [name for name, node in cluster.nodes.items() if node._group.owner.commit_waiters.is_there] == [
                given
            ]
            await store.put(b"key", b"second")
            await waiting
