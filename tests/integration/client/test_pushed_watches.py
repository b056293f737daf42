"""Native watches are pushed, and locks work over slow links. Time is virtual."""

import asyncio
from itertools import pairwise

import pytest

from replog.client import follow
from replog.config import TEST_MIN
from replog.errors import LeaseLost
from replog.kv.client import KeyValueClient
from replog.kv.commands import Delete, encode_put, end_of
from replog.kv.etcd.api import EtcdApi
from replog.kv.lock import KeyValueLock
from replog.kv.service import StoreService
from replog.kv.store import KeyValueStore
from replog.testing import virtual_time
from replog.testing.shell import VirtualCluster
from replog.testing.shell.running import virtual_loop
from tests.integration.objects.test_hand_over import SECONDS_MAX, seconds_until
from tests.unit.objects.samples import Flags


class CountingStore(KeyValueStore):
    queries = 0

    def query_batch(self, requests):
        self.queries += len(requests)
        return super().query_batch(requests)


def queries_in(cluster):
    return sum(node.state_machine.queries for node in cluster.nodes.values())


@pytest.mark.long
@pytest.mark.parametrize("services", [None, EtcdApi])
@virtual_time
async def test_an_event_takes_about_as_long_as_its_put_on_every_node(services):
    async with VirtualCluster(KeyValueStore, services=services) as cluster, KeyValueClient(cluster.client()) as writer:
        for address in cluster.addresses.values():
            async with KeyValueClient(cluster.client([address], follow_leader=False)) as reader:
                events = reader.watch(b"w/", end_of(b"w/"), since=await writer.put(b"begun", b"") + 1)

                async def receive(events=events):
                    await anext(events)

                assert await seconds_until(receive, lambda: writer.put(b"w/k", b"")) < SECONDS_MAX
                assert await seconds_until(receive, lambda: writer.delete(b"w/k")) < SECONDS_MAX


@pytest.mark.long
@virtual_time
async def test_writes_to_other_keys_cost_a_watch_no_requests():
    async with VirtualCluster(CountingStore) as cluster, KeyValueClient(cluster.client()) as client:
        watching = asyncio.ensure_future(anext(client.watch(b"k", since=await client.put(b"begun", b"") + 1)))
        await cluster.advance(0.1)
        before = queries_in(cluster)

        for _ in range(20):
            await client.put_many([(b"other", b"")] * 400)
            await cluster.advance(0.15)
        revision = await client.put(b"k", b"")

        assert (await watching).revision == revision
        assert queries_in(cluster) - before <= 3


@pytest.mark.long
@virtual_time
async def test_a_large_deletion_reaches_a_waiting_watch_whole():
    keys = [b"k/%05d" % number for number in range(6_000)]
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        events = client.watch(b"k/", end_of(b"k/"), since=(await client.put_many([(key, b"") for key in keys]))[-1] + 1)
        first = asyncio.ensure_future(anext(events))
        await cluster.advance(0.5)

        await client.execute(Delete(b"k/", end_of(b"k/")))

        async with asyncio.timeout(0.1):
            assert [(await first).key] + [(await anext(events)).key for _ in keys[1:]] == keys


@pytest.mark.long
@virtual_time
async def test_a_write_that_arrives_in_a_snapshot_wakes_a_waiting_watch():
    small_log = {**TEST_MIN, "snapshot_entries": 10_000, "trailing_entries": 0, "segment_bytes_max": 4096}
    async with VirtualCluster(KeyValueStore, node_options=small_log) as cluster:
        leader = await cluster.leader()
        behind, third = (name for name in cluster.names if name != leader)
        async with KeyValueClient(cluster.client([cluster.addresses[behind]], follow_leader=False)) as reader:
            watching = asyncio.ensure_future(anext(reader.watch(b"k")))
            await cluster.advance(0.5)
            cluster.network.part([behind], [leader, third])
            for last_key in (b"other", b"k"):  # the log is kept for the older one of two snapshots
                for _ in range(50):
                    await cluster.nodes[leader].propose(encode_put(b"other", bytes(200)))
                await cluster.nodes[leader].propose(encode_put(last_key, b"v"))
                await cluster.nodes[leader].take_snapshot()
            cluster.heal()

            await cluster.nodes[behind].read_barrier()

            assert cluster.nodes[behind].status().snapshot_index
            assert (await asyncio.wait_for(watching, 0.5)).value == b"v"


@pytest.mark.long
@pytest.mark.parametrize("reason", ["an older node", "too many watches"])
@virtual_time
async def test_a_watch_that_cannot_wait_at_the_node_polls_with_backoff(reason, monkeypatch):
    if reason == "an older node":
        monkeypatch.setattr(StoreService, "_hold_watch", None)
    else:
        monkeypatch.setattr(follow, "LONG_POLLS_MAX", 0)
    async with VirtualCluster(CountingStore) as cluster, KeyValueClient(cluster.client()) as client:
        watching = asyncio.ensure_future(anext(client.watch(b"k", since=await client.put(b"begun", b"") + 1)))
        await cluster.advance(4.0)

        await client.put(b"k", b"v")

        assert (await asyncio.wait_for(watching, 0.25)).value == b"v"
        assert 10 < queries_in(cluster) < 30


@pytest.mark.long
@virtual_time
async def test_a_lock_is_handed_over_in_about_the_time_of_a_put():
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        times = []

        async def use():
            async with KeyValueLock(client, b"hot"):
                times.append(asyncio.get_running_loop().time())

        await asyncio.gather(*(use() for _ in range(30)))

        assert max(later - earlier for earlier, later in pairwise(times)) < SECONDS_MAX


@pytest.mark.long
@virtual_time
async def test_tasks_that_share_a_lock_object_take_turns_and_leave_no_key():
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        lock, tokens = KeyValueLock(client, b"l"), []

        async def use(delay):
            await asyncio.sleep(delay)
            async with lock:
                tokens.append(lock.token)
                await asyncio.sleep(1)
                assert lock.token == tokens[-1]

        async with asyncio.timeout(30):
            await asyncio.gather(use(0), use(0), use(1.5))

        assert tokens == sorted(set(tokens))
        assert [item async for item in client.scan(b"l/")] == []


@pytest.mark.long
@virtual_time
async def test_a_block_is_not_entered_with_a_lease_that_has_expired():
    class Paused(KeyValueClient):
        async def range(self, wanted):
            await asyncio.sleep(0.5)  # until a renewal is in flight
            return await super().range(wanted)

        async def renew(self, lease, *, timeout=None):
            is_renewed = await super().renew(lease, timeout=timeout)
            await asyncio.sleep(3)
            return is_renewed

    async with VirtualCluster(KeyValueStore) as cluster, Paused(cluster.client()) as client:
        await client.put(b"there is a leader", b"")
        with pytest.raises(LeaseLost):
            async with KeyValueLock(client, b"l", ttl=1):
                pytest.fail("another holder may have the lock")


@pytest.mark.long
@virtual_time
async def test_a_waiter_keeps_its_turn_for_longer_than_its_ttl_and_past_a_compaction():
    async with VirtualCluster(KeyValueStore) as cluster, KeyValueClient(cluster.client()) as client:
        second = KeyValueLock(client, b"l", ttl=1)
        async with KeyValueLock(client, b"l", ttl=1) as first:
            waiting = asyncio.create_task(second.__aenter__())
            await cluster.advance(2.0)
            await client.put(b"other", b"")
            await client.compact(await client.put(b"other", b""))
            await cluster.advance(5.0)
            assert not waiting.done()

        assert (await waiting).token > first.token
        await second.__aexit__(None, None, None)


@virtual_time
async def test_a_block_that_held_the_loop_beyond_the_ttl_raises_lease_lost():
    async def hold(cluster):
        async with KeyValueClient(cluster.client()) as client, KeyValueLock(client, b"l", ttl=2) as lock:
            assert not lock.is_lost
            virtual_loop().block(3)
            assert lock.is_lost

    async with VirtualCluster(KeyValueStore) as cluster:
        await cluster.leader()
        with cluster.machine("worker"):
            holding = asyncio.create_task(hold(cluster))
        with pytest.raises(LeaseLost):
            await holding


@pytest.mark.long
@pytest.mark.parametrize("are_peers_far", [False, True])
@pytest.mark.parametrize("kind", ["object", "key"])
@virtual_time
async def test_a_short_lock_is_taken_and_kept_with_100_ms_of_delay_each_way(kind, are_peers_far):
    async def hold(cluster):
        async with cluster.client() as client, asyncio.timeout(20):
            lock = client.lock("l", ttl=1) if kind == "object" else KeyValueLock(KeyValueClient(client), b"l", ttl=1)
            async with lock as held:
                await asyncio.sleep(5)
            return held.token

    async with VirtualCluster(Flags if kind == "object" else KeyValueStore) as cluster:
        await cluster.leader()
        far = ["far", *cluster.nodes] if are_peers_far else ["far"]
        for one in far:
            for other in set(cluster.nodes) - {one}:
                cluster.network.link(one, other).change(latency_seconds=0.1)
                cluster.network.link(other, one).change(latency_seconds=0.1)

        with cluster.machine("far"):
            holding = asyncio.create_task(hold(cluster))
        assert await holding > 0
