"""What a job, a handover or an unrelated write costs does not grow with the number of waiters."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from replog.objects import Counter, Queue
from replog.objects.hosted import Hosted
from replog.testing import cluster, virtual_time

pytestmark = pytest.mark.long

JOBS, COUNTER = Queue[int](), Counter()


@asynccontextmanager
async def running(*coroutines) -> AsyncIterator[list[asyncio.Task]]:
    tasks = [asyncio.create_task(each) for each in coroutines]
    try:
        await asyncio.sleep(0.3)
        yield tasks
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await asyncio.sleep(0.1)


def three_nodes():
    return cluster(lambda: [Queue[int](), Counter()])


async def work(user, done, queue=JOBS):
    while True:
        async with user.job(queue) as job:
            pass
        done.put_nowait(job.item)


@pytest.mark.parametrize("place", ["nodes", "client"])
@virtual_time
async def test_a_job_costs_the_same_log_entries_with_ten_times_the_idle_workers(place):
    async with three_nodes() as nodes, nodes.client() as client:
        leader, done, entries = nodes.nodes[await nodes.leader()], asyncio.Queue(), []
        users = [client] if place == "client" else [*nodes.nodes.values()]
        for count in (6, 60):
            async with running(*(work(users[each % len(users)], done) for each in range(count))):
                await leader.call(JOBS.put, -1)  # passes over the cancelled workers of the last round
                await done.get()
                await asyncio.sleep(0.3)
                before = leader.applied_index
                for item in range(4):
                    await leader.call(JOBS.put, item)
                    assert await done.get() == item
                    await asyncio.sleep(0.05)
                entries.append((leader.applied_index - before) / 4)

        assert max(entries) <= 8, entries


@virtual_time
async def test_an_idle_worker_writes_nothing():
    async with three_nodes() as nodes:
        leader = nodes.nodes[await nodes.leader()]
        with patch("replog.objects.recipes.queue._WAIT_SECONDS", 0.1):
            async with running(work(leader, asyncio.Queue())):
                before = leader.applied_index
                await asyncio.sleep(1)
                assert leader.applied_index == before


@virtual_time
async def test_many_jobs_wake_as_many_workers_together():
    async with three_nodes() as nodes:
        leader = nodes.nodes[await nodes.leader()]
        async with running(*(leader.job(JOBS).__aenter__() for _ in range(20))) as workers:
            await leader.call(JOBS.put_all, [*range(15)])
            await asyncio.sleep(0.01)
            assert sorted(each.result().item for each in workers if each.done()) == [*range(15)]
            await leader.call(JOBS.put_all, [*range(5)])
            await asyncio.wait(workers)


@virtual_time
async def test_a_short_hold_has_no_task_and_is_freed_without_the_garbage_collector():
    async with three_nodes() as nodes, nodes.client() as client:
        gc.disable()
        try:
            async with client.lock("report") as lease:
                holder = weakref.ref(lease._replog_tenure.release.__self__)
                assert not [each for each in asyncio.all_tasks() if each.get_name().startswith("replog-lock")]
            await asyncio.sleep(0.1)
            assert holder() is None
        finally:
            gc.enable()


@virtual_time
async def test_workers_that_are_gone_delay_a_job_by_less_than_a_second():
    async with three_nodes() as nodes, nodes.client() as client:
        done = asyncio.Queue()
        async with running(*(work(client, done) for _ in range(50))):
            pass  # their requests still wait at the node
        async with running(work(client, done)), asyncio.timeout(1):
            await client.call(JOBS.put, 7)
            assert await done.get() == 7


@virtual_time
async def test_a_worker_falls_back_to_the_query_that_an_older_node_has():
    older = type("Queue", (Queue,), {"_has_job_for_worker": None})
    async with cluster(older) as nodes, nodes.client() as client:
        done = asyncio.Queue()
        async with running(work(client, done, Queue())), asyncio.timeout(0.1):
            await client.call(Queue().put, 7)
            assert await done.get() == 7


@pytest.mark.parametrize("names", [1, 50])
@virtual_time
async def test_a_change_evaluates_only_the_waiters_that_it_concerns(names):
    async def hold(user, name):
        async with user.lock(name, ttl=60):
            await asyncio.Event().wait()

    async with three_nodes() as nodes:
        leader = nodes.nodes[await nodes.leader()]
        first = leader.lock("0", ttl=60)
        await first.acquire()
        for name in range(names):
            await leader.barrier(str(name)).create()
        waiters = [hold(leader, str(each % names)) for each in range(100)]
        waiters += [leader.barrier(str(each % names)).wait() for each in range(100)]
        async with running(*waiters):
            with patch.object(Hosted, "query", autospec=True, side_effect=Hosted.query) as evaluated:
                for _ in range(5):
                    await leader.call(COUNTER.inc)
                await first.release()
                await asyncio.sleep(0.01)

            assert evaluated.call_count == 1
