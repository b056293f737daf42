"""A worker learns that it has lost its job before another worker gets it."""

import asyncio

import pytest

import replog
from replog.objects import Queue
from replog.testing import cluster, virtual_time
from tests.integration.objects.single_node import alone_in

pytestmark = pytest.mark.slow
QUEUE = Queue[int]()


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
