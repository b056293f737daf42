"""Fast failover of whole nodes with default settings, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from replog.errors import ReplogError
from replog.kv.client import KeyValueClient
from replog.kv.commands import encode_put
from replog.kv.etcd.api import EtcdApi
from replog.kv.store import KeyValueStore
from replog.rpc.etcd import api_pb2 as pb
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.cluster import PORT
from tests.simulation.end_to_end.grpc_client import GrpcClient
from tests.support.sweeps import exhaustive, sweep

pytestmark = pytest.mark.usefixtures("old_versions")

PUT = encode_put(b"k", b"v")


def now():
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def settled(count=3, **options):
    """A cluster, its leader and its followers. Broken connections are redialled immediately."""
    async with VirtualCluster(KeyValueStore, count=count, services=EtcdApi, **options) as cluster:
        leader = await cluster.leader()
        await cluster.advance(1.2)
        yield cluster, leader, [name for name in cluster.names if name != leader]


def break_links(cluster, links):
    """Reset the connections that these (source, target) have opened, and refuse new ones."""
    for source, target in links:
        cluster.network.link(source, target).change(refuse=True)
        for connection in cluster.network.connections(source, target):
            connection.reset()


def heal_links(cluster, links):
    for link in links:
        cluster.network.link(*link).change(refuse=False)


def both_ways(one, others):
    return [link for other in others for link in ((one, other), (other, one))]


@asynccontextmanager
async def writer(kind, cluster, follower):
    if kind == "embedded":
        yield lambda: cluster.nodes[follower].propose(PUT)
        return
    with cluster.machine("client"):
        if kind == "native":
            client = cluster.client()
            yield lambda: client.propose(PUT)
        else:
            client = GrpcClient([follower], PORT)
            yield lambda: client.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k").SerializeToString(), 5.0)
        await client.close()


async def pause_after_kill(kind, count, seed):
    async with settled(count) as (cluster, leader, followers):
        follower = followers[seed % len(followers)]
        async with writer(kind, cluster, follower) as write:
            for _ in range(5 + seed * 3 % 20):  # thrifty replication leaves the logs unequal
                await write()
            term = cluster.nodes[leader].term
            cluster.kill(leader)
            killed = now()
            await write()
            pause = now() - killed
            assert cluster.nodes[await cluster.leader()].term == term + 1, "the vote was split"
    return pause


@pytest.mark.long
@pytest.mark.parametrize("kind", ["native", "embedded", "etcd"])
@pytest.mark.parametrize("count", sweep([3, 5]))
@pytest.mark.parametrize("seeds", [range(2), exhaustive(range(2, 14))], ids=["few", "many"])
def test_writes_resume_without_an_election_timeout(kind, count, seeds):
    pauses = [run(pause_after_kill(kind, count, seed), seed=seed) for seed in seeds]

    assert max(pauses) < (0.06 if count == 3 else 0.15), pauses


@pytest.mark.long
@pytest.mark.parametrize("kind", sweep(["native", "embedded"]))
def test_a_waiting_writer_is_told_of_the_new_leader(kind):
    """The lease delays the election for so long that the backoff has reached its cap."""

    async def main():
        async with settled() as (cluster, leader, followers), writer(kind, cluster, followers[1]) as write:
            await write()
            await cluster.nodes[leader].lease_read()
            cluster.kill(leader)
            killed, writing = now(), asyncio.ensure_future(write())
            while not cluster.leaders():
                await asyncio.sleep(0.001)
            elected = now()
            await writing
            assert 0.9 < elected - killed < 1.15, "the lease is waited out, but not the rest of the timeout"
            assert now() - elected < 0.015

    for seed in range(3):
        run(main(), seed=seed)


FAULTS = {
    "one link": lambda leader, followers: both_ways(leader, followers[:1]),
    "the other link": lambda leader, followers: both_ways(leader, followers[1:]),
    "a proxy in front of the leader": lambda leader, followers: [(each, leader) for each in followers],
    "proxies in front of the followers": lambda leader, followers: [
        (source, target) for target in followers for source in (leader, *followers) if source != target
    ],
    "one proxy for all links": lambda leader, followers: (
        both_ways(leader, followers) + both_ways(followers[0], followers[1:])
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("fault", sweep(FAULTS))
def test_a_broken_link_or_a_restarting_proxy_causes_no_election(fault):
    async def main():
        async with settled() as (cluster, leader, followers):
            term, links = cluster.nodes[leader].term, FAULTS[fault](leader, followers)
            break_links(cluster, links)
            await cluster.advance(3.0 if fault.endswith("link") else 0.3)
            heal_links(cluster, [link for link in links if leader not in link])
            await cluster.advance(0.1)
            heal_links(cluster, links)
            await cluster.advance(2.5)
            assert {node.term for node in cluster.nodes.values()} == {term}
            assert cluster.leaders() == [leader]

    run(main(), seed=1)


def test_a_reset_of_all_connections_and_a_restarting_follower_cause_no_election():
    async def main():
        async with settled() as (cluster, leader, followers):
            term, links = cluster.nodes[leader].term, both_ways(leader, followers)
            break_links(cluster, links)
            heal_links(cluster, links)
            await cluster.advance(0.5)
            for follower in followers:
                await cluster.restart(follower)
                await cluster.advance(0.5)
            assert {node.term for node in cluster.nodes.values()} == {term}

    run(main(), seed=1)


def test_a_leader_whose_address_drops_packets_after_its_death_is_replaced_early():
    async def main():
        async with settled() as (cluster, leader, followers):
            cluster.kill(leader)
            for follower in followers:
                cluster.network.link(follower, leader).change(cut=True)
            killed = now()
            await cluster.leader()
            assert now() - killed < 0.4

    run(main(), seed=1)


def test_a_node_that_has_just_restarted_joins_an_early_election():
    async def main():
        async with settled() as (cluster, leader, followers):
            await cluster.restart(followers[0])
            await cluster.advance(0.35)
            cluster.kill(leader)
            killed = now()
            await cluster.leader()
            assert now() - killed < 0.15

    run(main(), seed=1)


def test_a_silent_failure_is_detected_within_the_election_timeout():
    async def main():
        async with settled() as (cluster, leader, followers):
            break_links(cluster, both_ways(leader, followers[:1]))  # its early pre-votes must not delay anything
            await cluster.advance(0.5)
            cluster.kill(leader, power=True)
            killed = now()
            await cluster.leader()
            assert now() - killed < 2.05

    run(main(), seed=1)


@pytest.mark.parametrize("version", [3, 4])
def test_lease_reads_stay_linearizable_when_the_connections_of_a_live_leader_are_reset(version):
    async def main():
        async with settled(node_options={"cluster_version_max": version}) as (cluster, leader, followers):
            with cluster.machine(leader):
                reader = KeyValueClient(cluster.client([cluster.addresses[leader]]))
                await reader.put(b"k", b"old")
                await reader.get_value(b"k", consistency="lease")
            break_links(cluster, both_ways(leader, followers))
            writing = asyncio.ensure_future(cluster.nodes[followers[0]].propose(encode_put(b"k", b"new")))
            reads = 0
            with suppress(ReplogError):
                while True:
                    assert await reader.get_value(b"k", consistency="lease", timeout=0.05) == b"old"
                    assert cluster.leaders() == [leader]
                    reads += 1
                    await cluster.advance(0.02)
            await writing
            assert reads > 20
            await reader.close()

    run(main(), seed=1)
