"""The read-write lock, on a model and on clusters."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog import blocking
from replog.objects.recipes.locks import Locks
from replog.testing.shell import VirtualCluster, run
from tests.integration.cluster_of_nodes import NodeCluster
from tests.integration.objects.test_blocking import node_of
from tests.unit.objects.samples import Flags


@pytest.mark.long
@settings(max_examples=100)
@given(st.lists(st.tuples(st.sampled_from(["read", "write", "leave"]), st.sampled_from("abcde")), max_size=25))
def test_the_holders_are_the_first_writer_or_all_leading_readers(steps):
    locks, queue, tokens = Locks(), {}, {}
    for action, owner in steps:
        if action == "leave":
            locks.leave("x", owner)
            queue.pop(owner, None)
            tokens.pop(owner, None)
        else:
            (locks.enter_as_reader if action == "read" else locks.enter)("x", owner, 1000)
            queue.setdefault(owner, action)
        leading_readers = [*queue.values(), "write"].index("write")
        holders = {each: token for each in queue if (token := locks.token("x", each))}
        assert list(holders) == list(queue)[: max(leading_readers, 1)]
        assert sorted({*holders.values()}) == [*holders.values()]
        assert tokens.items() <= holders.items()
        tokens = holders


@pytest.mark.long
def test_readers_share_the_lock_and_a_waiting_writer_holds_back_later_ones():
    async def main():
        async with VirtualCluster(Flags) as cluster:
            one, two, three = (node.read_write_lock("index", ttl=3) for node in cluster.nodes.values())
            first, second = await one.read.acquire(), await two.read.acquire()
            writing = asyncio.create_task(three.write.acquire())
            await asyncio.sleep(10)  # the readers renew their leases

            assert first
            assert second
            assert not writing.done()
            assert await three.read.acquire(blocking=False) is None
            with pytest.raises(RuntimeError, match="would deadlock"):
                await one.write.acquire()

            await one.read.release()
            await two.read.release()
            assert (await writing).token > second.token
            assert await cluster.nodes["n1"].lock("index").acquire(blocking=False) is None
            await three.write.release()

    run(main(), seed=1)


@pytest.mark.long
def test_a_dead_reader_expires():
    async def main():
        async with VirtualCluster(Flags) as cluster:
            with cluster.machine("n1"):
                await asyncio.create_task(cluster.nodes["n1"].read_write_lock("index", ttl=3).read.acquire())
            cluster.kill("n1")

            async with cluster.nodes["n2"].read_write_lock("index", timeout=10).write as lease:
                assert lease.token == 2

    run(main(), seed=1)


def test_threads_share_the_read_side():
    with node_of(NodeCluster(1), "n1", blocking.Node) as node, ThreadPoolExecutor(1) as other:
        lock = node.read_write_lock("index")
        with lock.read:
            assert other.submit(lock.write.acquire, False).result() is None
            assert other.submit(lock.read.acquire, False).result()
            other.submit(lock.read.release).result()
        with lock.write as lease:
            assert lease.token == 3
