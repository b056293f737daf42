"""Delayed jobs of a `Queue`."""

from __future__ import annotations

import asyncio

import pytest

from replog.cluster_version import VERSION_3, VERSION_4
from replog.objects import Queue
from replog.testing.shell import VirtualCluster, run
from tests.unit.objects.samples import alone, apply


@pytest.mark.long
def test_a_delayed_job_reaches_a_waiting_worker_on_time_after_a_failover():
    async def main():
        queue, clock = Queue[str](), asyncio.get_running_loop().time
        async with VirtualCluster(Queue[str]) as cluster:
            await cluster.nodes["n1"].call(queue.put_later, "reminder", 20_000)
            started = clock()
            await cluster.nodes["n1"].call(queue.put, "now")
            cluster.kill("n1")
            for item in ("now", "reminder"):
                async with cluster.nodes["n2"].job(queue) as job:
                    assert (job.item, job.attempt, job.failures) == (item, 1, 0)
            assert 19.9 < clock() - started < 25

    run(main(), seed=1)


def test_a_delayed_job_keeps_its_priority_and_can_be_cancelled_until_it_is_due():
    queue = Queue[str]()
    queue.put("ordinary")
    urgent, cancelled = queue.put_later("urgent", 100, priority=1), queue.put_later("cancelled", 50)

    assert [queue.cancel_delayed(cancelled), queue.cancel_delayed(cancelled)] == [True, False]
    assert (queue.wakes_at(), queue.qsize()) == (100, 2)
    queue.advance(100)

    assert not queue.cancel_delayed(urgent)
    assert [queue.get().item, queue.get().item, queue.get()] == ["urgent", "ordinary", None]
    with pytest.raises(ValueError, match="delay_ms: found -1"):
        queue.put_later("never", -1)


def test_delayed_jobs_wait_for_cluster_version_4():
    queue = Queue[str]()
    machine = alone(queue)
    machine.announce(machine.announcement(["n1"], {"n1": machine.known_commands()}))
    machine.set_cluster_version(VERSION_3)

    assert apply(machine, queue.put_later, "a", 5).message == "Queue.put_later needs cluster version 4"
    machine.set_cluster_version(VERSION_4)
    assert apply(machine, queue.put_later, "a", 5) == 1
