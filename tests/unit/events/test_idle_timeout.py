"""A worker with `idle_timeout` ends when it has no more work, and not while its jobs run."""

import asyncio
from contextlib import asynccontextmanager, nullcontext

import pytest

from replog.events import EventLog, EventLogService
from replog.testing.shell import VirtualCluster, run


@asynccontextmanager
async def worker(steps, **options):
    async with VirtualCluster(EventLogService, count=1) as cluster, cluster.client() as client:
        log = EventLog(client)
        await log.append_batch([(f"order-{number}", b"step") for _ in range(steps) for number in range(2)])
        async with log.consumer("invoicing", prefix="order-", shared=True, max_in_flight=8, **options) as consumer:
            yield log, consumer


@pytest.mark.long
@pytest.mark.parametrize(
    ("seconds", "has_block", "idle_timeout"), [(8, True, 3), (25, True, 3), (8, False, 3), (1, True, 0)]
)
def test_a_pool_does_all_its_jobs_and_then_ends(seconds, has_block, idle_timeout):
    async def handle(consumer, record):
        async with consumer.working_on(record) if has_block else nullcontext():
            await asyncio.sleep(seconds)
            await consumer.commit(record, append=[("invoices", record.data)])

    async def main():
        async with worker(3, idle_timeout=idle_timeout) as (log, consumer):
            async with asyncio.timeout(3 * seconds + idle_timeout + 2), asyncio.TaskGroup() as tasks:
                async for record in consumer:
                    tasks.create_task(handle(consumer, record))
            return await log.version("invoices")

    assert run(main(), seed=1) == 6


@pytest.mark.parametrize(("steps", "seconds"), [(1, 2), (2, 10)])
def test_a_loop_that_commits_after_its_end_ends_and_keeps_its_claims(steps, seconds):
    async def main():
        async with worker(steps, idle_timeout=1) as (log, consumer):
            async with asyncio.timeout(seconds):
                batch = [record async for record in consumer]
            await asyncio.sleep(5)
            for record in batch:
                assert consumer.attempt(record) == 1
                await consumer.commit(record, append=[("invoices", record.data)])
            return await log.version("invoices")

    assert run(main(), seed=1) == 2


def test_the_claim_of_a_hung_job_expires_although_the_loop_begins_again_and_again():
    async def main():
        async with worker(1, idle_timeout=1, ttl=5) as (_, consumer), asyncio.timeout(30):
            attempts = []
            while 2 not in attempts:
                attempts += [consumer.attempt(record) async for record in consumer]
            return attempts

    assert run(main(), seed=1)[:3] == [1, 1, 2]
