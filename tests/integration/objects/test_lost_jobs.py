"""A worker learns that it has lost its job before another worker gets it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace

import pytest

import replog
from replog.objects import Queue
from replog.testing import cluster, virtual_time
from tests.integration.objects.single_node import alone_in

pytestmark = pytest.mark.slow
QUEUE = Queue[int]()


@pytest.mark.long
@virtual_time
async def test_the_block_is_cancelled_before_the_job_is_redelivered():
    events = []

    async def work(node, seconds):
        async with (working := node.job(QUEUE, ttl=3)) as job:
            events.append(("begins", job.attempt, bool(working.lease)))
            try:
                await asyncio.sleep(seconds)
            finally:
                events.append(("ends", job.attempt, bool(working.lease)))

    async with cluster(Queue[int]) as nodes:
        await nodes.nodes["n1"].call(QUEUE.put, 1)
        first = asyncio.create_task(work(nodes.nodes["n1"], 60))
        await asyncio.sleep(5)
        nodes.cut("n1")
        await work(nodes.nodes["n2"], 10)
        nodes.heal()

        with pytest.raises(replog.LeaseLost, match="job 1"):
            await first
        assert events == [("begins", 1, True), ("ends", 1, False), ("begins", 2, True), ("ends", 2, True)]
        assert not first.cancelling()
        assert await nodes.nodes["n1"].read(QUEUE.qsize) == 0


@pytest.mark.long
@virtual_time
async def test_a_job_that_was_requested_during_an_outage_is_not_lost_at_once():
    async with cluster(Queue[int]) as nodes:
        node = nodes.nodes["n1"]
        await node.call(QUEUE.put, 1)
        nodes.cut("n1")
        asyncio.get_running_loop().call_later(4, nodes.heal)

        async with node.job(QUEUE, ttl=3) as job:
            await asyncio.sleep(5)

        assert job.attempt == 1


def test_a_thread_sees_the_loss_in_its_lease(tmp_path):
    with replog.blocking.Node(*alone_in(tmp_path), queue := Queue[int]()) as node:
        node.call(queue.put, 1)
        working = node.job(queue, ttl=1.5)

        def work():
            with working as job:
                node.call(queue.release, job.number, job.attempt)
                assert working.lease.lost.wait(30)
                working.lease.check()

        with pytest.raises(replog.LeaseLost, match="job 1"):
            work()
        with pytest.raises(RuntimeError, match="only inside"):
            working.lease.check()


@pytest.mark.long
@pytest.mark.parametrize(("outage", "is_lost"), [(2, False), (300, True)])
@virtual_time
async def test_the_end_of_a_block_waits_for_the_cluster_only_while_the_claim_holds(outage, is_lost):
    async with cluster(Queue[int]) as nodes:
        node, loop = nodes.nodes["n1"], asyncio.get_running_loop()
        await node.call(QUEUE.put, 1)
        began = loop.time()

        with pytest.raises(replog.LeaseLost, match="job 1") if is_lost else nullcontext():
            async with node.job(QUEUE, ttl=10):
                nodes.cut("n1")
                loop.call_later(outage, nodes.heal)

        assert loop.time() - began < 11
        await asyncio.sleep(outage + 5)
        assert await node.read(QUEUE.qsize) == int(is_lost)


def test_a_thread_that_has_lost_its_job_leaves_the_block_without_a_quorum(tmp_path):
    (_, one), (_, other) = alone_in(tmp_path / "n1"), alone_in(tmp_path / "n2")
    members = replog.ClusterConfig(initial_members={"n1": one.bind_address, "n2": other.bind_address})
    node = replog.blocking.Node(members, one, Queue[int]())
    peer = replog.blocking.Node(members, replace(other, node_id="n2"), Queue[int]())

    def work():
        with (working := node.job(QUEUE, ttl=2)):
            peer.stop()
            assert working.lease.lost.wait(30)

    with ThreadPoolExecutor(1) as thread, node, peer:
        node.call(QUEUE.put, 1)
        assert isinstance(thread.submit(work).exception(30), replog.LeaseLost)
