"""`work` runs every job, so many at once, and returns what it cannot finish."""

import asyncio

import pytest

from replog.objects import Queue, named
from replog.testing import virtual_time
from tests.simulation.loops.support import JOBS, now, running


async def sleep(job):
    await asyncio.sleep(job.item)


@pytest.mark.parametrize("is_embedded", [False, True])
@virtual_time
async def test_as_many_jobs_run_at_once_as_were_asked_for(is_embedded):
    async with running() as (cluster, client):
        active, counts, done = set(), [], []

        async def handle(job):
            active.add(job.item)
            counts.append(len(active))
            await asyncio.sleep(0.5)
            active.remove(job.item)
            done.append(job.item)

        (cluster.nodes["n1"] if is_embedded else client).work(JOBS, handle, concurrency=4)
        await asyncio.sleep(0.1)
        await client.call(JOBS.put_all, list(range(12)))
        await asyncio.sleep(2)

        assert (sorted(done), max(counts)) == (list(range(12)), 4)
        assert await client.read(JOBS.qsize) == 0


@pytest.mark.parametrize("error", [ValueError, asyncio.CancelledError])
@virtual_time
async def test_a_failing_job_is_logged_and_retried_later_while_the_others_go_on(error, caplog):
    async with running() as (_, client):
        attempts = []

        async def handle(job):
            attempts.append((job.item, now()))
            if job.item == 0 and job.attempt < 3:
                raise error

        await client.call(JOBS.put_all, [0, 1])
        client.work(JOBS, handle)
        await asyncio.sleep(5)

        assert [item for item, _ in attempts] == [0, 1, 0, 0]
        assert attempts[3][1] - attempts[2][1] >= 1.9
        assert "attempt 2 at job 1 of Queue has failed; it will be delivered again" in caplog.text


@pytest.mark.parametrize("closes", [False, True])
@virtual_time
async def test_at_the_end_a_short_job_finishes_and_a_long_one_returns_to_the_queue(closes):
    async with running() as (cluster, observer), cluster.client() as client:
        await client.call(JOBS.put_all, [1, 60, 2])
        task = client.work(JOBS, sleep, concurrency=2)
        await asyncio.sleep(0.5)
        began = now()

        if closes:
            await client.close()
        else:
            task.cancel()
            await asyncio.wait([task])

        assert now() - began < 1.5
        assert task.cancelled() != closes
        left = [await observer.call(JOBS.get) for _ in range(3)]
        assert [each and (each.item, each.failures) for each in left] == [(60, 0), (2, 0), None]


@pytest.mark.parametrize("steps", range(0, 40, 4))
@virtual_time
async def test_closing_at_any_moment_leaves_no_job_claimed(steps):
    async with running() as (cluster, observer), cluster.client() as client:
        done = []

        async def handle(job):
            done.append(job.item)

        await client.call(JOBS.put_all, list(range(200)))
        client.work(JOBS, handle, concurrency=3)
        await asyncio.sleep(steps / 10_000)
        await client.close()

        ready = [job.item for job in await asyncio.gather(*(observer.call(JOBS.get) for _ in range(200))) if job]
        assert sorted(done + ready) == list(range(200))


@virtual_time
async def test_a_queue_that_the_nodes_lack_is_logged_and_not_hammered(caplog):
    async with running() as (_, client):
        task = client.work(named("other", Queue[int]()), sleep)
        await asyncio.sleep(5)

        assert not task.done()
        assert 4 <= caplog.text.count("work(other) has failed") <= 8
        assert "UnknownCall" in caplog.text


@virtual_time
async def test_a_wrong_call_takes_no_job():
    async with running() as (_, client):
        await client.call(JOBS.put, 1)

        with pytest.raises(TypeError, match="concurrency"):
            client.work(JOBS, sleep, concurrency=0)
        with pytest.raises(TypeError, match="async def"):
            client.work(JOBS, print)

        await asyncio.sleep(1)
        assert (await client.call(JOBS.get)).attempt == 1
