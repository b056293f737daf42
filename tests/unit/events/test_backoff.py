"""Records in backoff are counted and listed with their next attempt, and can be run at once."""

import asyncio
from datetime import timedelta

import pytest
from prometheus_client import generate_latest

from replog.errors import ConfigError
from replog.events import ConsumerInfo, pools
from tests.unit.events.test_client import event_log, now, virtual
from tests.unit.events.test_job_queue import add_jobs, commit_all, worker


@pytest.mark.long
@pytest.mark.parametrize("count", [1, 3])
@virtual
async def test_the_listed_time_is_that_of_the_next_attempt(count, monkeypatch):
    monkeypatch.setattr(pools, "BACKOFFS_PER_PAGE", 2)
    async with event_log(count) as (cluster, log), worker(log, ttl=60, idle_timeout=60) as consumer:
        await add_jobs(log, 6)
        records, began = [await anext(consumer) for _ in range(6)], now()
        for record, delay in zip(records, (50, 20, 30, 40, 60), strict=False):
            await consumer.retry(record, delay=delay)

        listed, (info,) = [each async for each in log.in_backoff("c")], await log.consumers()

        assert [(record, attempts) for record, attempts, _ in listed] == [(each, 1) for each in records[:5]]
        assert [(time - record.time) // timedelta(seconds=1) for record, _, time in listed] == [50, 20, 30, 40, 60]
        assert (info.in_backoff, info.lag, info.next_attempt_ms) == (5, 6, round(listed[1][2].timestamp() * 1000))
        assert info == ConsumerInfo("c", None, 0, 6, True, "job", True)
        assert b'backoff_records{consumer="c"} 5.0' in generate_latest(cluster.nodes["n1"].registry)
        assert (await anext(consumer), round(now() - began)) == (records[1], 20)


@virtual
async def test_retry_now_wakes_a_waiting_worker_and_leaves_records_in_work_alone():
    async with event_log() as (_, log), worker(log, ttl=600, idle_timeout=600) as consumer:
        await add_jobs(log, 2)
        failed, _ = await anext(consumer), await anext(consumer)
        await consumer.retry(failed, delay=3600)
        waiting = asyncio.create_task(anext(consumer))
        await asyncio.sleep(1)

        assert [await log.retry_now("c") for _ in range(2)] == [1, 0]

        assert (await asyncio.wait_for(waiting, 1), consumer.attempt(failed)) == (failed, 2)
        assert await commit_all(log) == [each async for each in log.in_backoff("c")] == []


@virtual
async def test_a_consumer_of_one_stream_lists_its_record_by_version():
    async with event_log() as (_, log), log.consumer("c", "job1", shared=True) as consumer:
        await add_jobs(log, 2)
        await consumer.retry(record := await anext(consumer))

        assert [each[0] async for each in log.in_backoff("c")] == [record]


@virtual
async def test_a_consumer_that_is_not_shared_has_no_backoff_and_an_unknown_one_is_named():
    async with event_log() as (_, log), log.consumer("single", "job0"):
        assert (await log.retry_now("single"), [each async for each in log.in_backoff("single")]) == (0, [])
        for call in (log.retry_now("unknown"), anext(log.in_backoff("unknown"))):
            with pytest.raises(ConfigError, match="existing consumer"):
                await call
