"""Task pools finish each job once, through faults, an outage and the redelivery of dead letters."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from random import Random

import pytest

from replog.errors import LeaseLost
from replog.events import EventLog, EventLogService
from replog.events.claims import Claims
from replog.events.pool import Pool
from replog.events.requests import through_outages
from replog.testing.shell import VirtualCluster, run
from tests.unit.events.support import shrink

pytestmark = pytest.mark.long
JOBS, STREAMS = 240, 60
HOSTS = ("w1", "w2")


class Scene:
    def __init__(self, seed):
        self.random = Random(seed)
        self.cluster = VirtualCluster(EventLogService, node_options={"snapshot_entries": 40, "trailing_entries": 5})
        self.is_down = False
        self.failed = set()
        """The jobs that have met the outage. No other one may become a dead letter."""
        self.logs, self.workers = {}, {}

    async def work(self, log):
        """The pool is so small that most records wait in its queue for longer than `ttl`."""
        pool = asyncio.Semaphore(2)

        async def handle(record):
            async with pool:
                with suppress(LeaseLost):
                    async with consumer.working_on(record):
                        await asyncio.sleep(1.2 if self.random.random() < 0.02 else 0.1)
                        if self.is_down:
                            self.failed.add(record.data)
                            await consumer.retry(record, delay=0)
                        else:
                            await consumer.commit(record, append=[("done", record.data)])

        options = {"prefix": "job", "shared": True, "ttl": 0.5, "max_in_flight": 20}
        async with log.consumer("pool", **options) as consumer, asyncio.TaskGroup() as tasks:
            async for record in consumer:
                tasks.create_task(handle(record))

    def start_worker(self, host):
        with self.cluster.machine(host):
            self.workers[host] = asyncio.create_task(self.work(self.logs[host]))

    async def restart_worker(self, host):
        self.workers[host].cancel()
        await asyncio.wait([self.workers[host]])
        self.start_worker(host)

    async def replace_leader(self):
        self.cluster.kill(leader := await self.cluster.leader(), power=True)
        await asyncio.sleep(self.random.uniform(0, 2))
        await self.cluster.start(leader)

    async def play(self):
        async with self.cluster as cluster, AsyncExitStack() as stack:
            for host in (*HOSTS, "test"):
                self.logs[host] = EventLog(await stack.enter_async_context(cluster.client(timeout=60)))
            log = self.logs["test"]
            await log.append_batch((f"job{each % STREAMS}", b"%d" % each) for each in range(JOBS))
            for host in HOSTS:
                self.start_worker(host)
            try:
                await self.inject_faults(log)
                await self.check(log)
            finally:
                for task in self.workers.values():
                    task.cancel()
                await asyncio.wait(self.workers.values())

    async def inject_faults(self, log):
        for _ in range(6):
            await asyncio.sleep(self.random.uniform(0.1, 0.4))
            await self.restart_worker(self.random.choice(HOSTS))
        await self.replace_leader()
        await asyncio.sleep(2)
        self.is_down = True
        await asyncio.sleep(9)
        await self.replace_leader()
        self.is_down = False
        for _ in range(2):
            redelivery = through_outages(lambda: log.redeliver_dead_letters("pool"))
            await asyncio.wait_for(asyncio.gather(redelivery, self.replace_leader()), 30)
            while (await log.consumers())[0].lag:
                assert not any(each.done() and each.result() for each in self.workers.values())
                await asyncio.sleep(0.5)

    async def check(self, log):
        letters = {each.data async for each in log.read(prefix="dead/")}
        assert letters <= self.failed, "a healthy job is a dead letter"
        assert letters, "the outage has left no dead letter to be tested"
        done = Counter([each.data async for each in log.read("done")])
        assert done == Counter(b"%d" % each for each in range(JOBS)), "a job is lost or repeated"
        await asyncio.sleep(3)
        assert len({node._group.state_machine.state_digest() for node in self.cluster.nodes.values()}) == 1


def play(seed, monkeypatch):
    async def main():
        await Scene(seed).play()

    shrink(monkeypatch)
    monkeypatch.setattr("replog.events.worker.ATTEMPTS_DEFAULT", 2)
    monkeypatch.setattr("replog.events.worker._ATTEMPTS_WITH_RETRIES", 8)
    run(main(), seed=seed)


@pytest.mark.parametrize("seed", range(1, 4))
def test_each_job_is_done_once(seed, monkeypatch):
    play(seed, monkeypatch)


def a_queued_record_ages(monkeypatch):
    def only_in_work(self, now):
        for claim in self.held.values():
            claim.renewed_at = now if claim.users else claim.renewed_at

    monkeypatch.setattr(Claims, "_renew", only_in_work)


def a_stop_counts_as_a_failure(monkeypatch):
    monkeypatch.setattr(Pool, "note_stop", lambda *_: None)


def a_redelivery_loses_a_record(monkeypatch):
    add = Pool.add_again
    monkeypatch.setattr(Pool, "add_again", lambda self, key, numbers: key in self.lanes or add(self, key, numbers))


@pytest.mark.parametrize(
    ("mutant", "finding"),
    [
        (a_queued_record_ages, "a healthy job is a dead letter"),
        (a_stop_counts_as_a_failure, "a healthy job is a dead letter"),
        (a_redelivery_loses_a_record, "a job is lost or repeated"),
    ],
)
def test_the_simulation_notices(mutant, finding, monkeypatch):
    mutant(monkeypatch)

    with pytest.raises(AssertionError, match=finding):
        play(1, monkeypatch)
