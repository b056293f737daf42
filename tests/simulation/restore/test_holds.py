"""A client that runs through a restore or a recovery loses what it held."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest

from replog.errors import LeaseLost
from replog.events import EventLog, EventLogService
from replog.objects import Queue
from replog.objects.machine import ObjectMachine
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import VirtualCluster, run
from tests.simulation.restore.history import History

JOBS = Queue[str]()


async def back_up(cluster):
    """Returns the function that takes the cluster back to this moment."""
    history = History.of(cluster.nodes["n1"])

    async def restore():
        await cluster.stop()
        history.restore(cluster, "n1")
        await cluster.start("n1")

    return restore


async def isolate_survivor(cluster):
    """Like `back_up`, but it recovers a follower that has missed the later writes."""
    survivor = min({*cluster.names} - {await cluster.leader()})
    await asyncio.sleep(0.2)
    await cluster.stop(survivor)

    async def recover():
        await cluster.stop()
        disk = cluster.disks[survivor]
        execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)
        await cluster.start(survivor)

    return recover


@asynccontextmanager
async def running(machine, mark):
    async with VirtualCluster(machine, count=1 if mark is back_up else 3) as cluster, cluster.client() as client:
        await cluster.leader()
        await asyncio.sleep(1)  # until the newest cluster version is in force
        await cluster.nodes["n1"].take_snapshot()
        yield client, partial(mark, cluster)


def objects():
    return ObjectMachine(Queue[str]())


pytestmark = pytest.mark.parametrize("mark", [back_up, pytest.param(isolate_survivor, marks=pytest.mark.long)])


def test_a_running_consumer_produces_each_output_once(mark):
    async def main():
        async with running(EventLogService, mark) as (client, mark_now):
            log, orders = EventLog(client), [b"1", b"2", b"3"]
            await log.append_batch([("orders", each) for each in orders])

            async def bill(record):
                await consumer.commit(record, append=[("invoices", record.data)])

            async with log.consumer("billing", "orders") as consumer:
                await bill(await anext(consumer))
                roll_back = await mark_now()
                await bill(await anext(consumer))
                await roll_back()
                with pytest.raises(LeaseLost):
                    await bill(await anext(consumer))
            async with log.consumer("billing", "orders", idle_timeout=0.1) as consumer:
                async for record in consumer:
                    await bill(record)

            assert [each.data async for each in log.read("invoices")] == orders

    run(main())


def test_the_holder_of_a_lock_loses_it_before_the_waiter_gets_it(mark):
    async def main():
        async with running(objects, mark) as (client, mark_now):
            lease, rival = await client.lock("report", ttl=15).acquire(), client.lock("report", ttl=3600)
            waiting = asyncio.ensure_future(rival.acquire())
            await asyncio.sleep(0.1)
            roll_back = await mark_now()

            await roll_back()

            await asyncio.wait_for(lease.lost.wait(), 10)
            assert not waiting.done()
            await lease.release()
            successor = await asyncio.wait_for(waiting, 3)
            assert successor.token > lease.token
            await successor.release()

    run(main())


def test_a_worker_cannot_finish_a_job_that_it_claimed_before(mark):
    async def main():
        async with running(objects, mark) as (client, mark_now):
            await client.call(JOBS.put_all, ["claimed before the backup", "claimed after it"])
            claims = [await client.call(JOBS.get, 5000)]
            roll_back = await mark_now()
            claims.append(await client.call(JOBS.get, 5000))

            await roll_back()

            async with client.job(JOBS) as job:
                assert job.item == "claimed after it"
                assert [await client.call(JOBS.consume, each.number, each.attempt) for each in claims] == [False] * 2
            async with client.job(JOBS, timeout=10) as job:
                assert (job.item, job.failures) == ("claimed before the backup", 0)

    run(main())
