"""Jobs that outlast their claims are stored once, while late commits race with redeliveries."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from random import Random

import pytest

from replog.errors import LeaseLost
from replog.events import EventLog, EventLogService
from replog.events.former_holders import FormerHolders
from replog.events.requests import through_outages
from replog.events.setbacks import Setbacks
from replog.testing.shell import VirtualCluster, run
from tests.unit.events.support import shrink

pytestmark = pytest.mark.long
JOBS, STREAMS, WORKERS, TTL = 60, 6, 12, 0.3


class Scene:
    def __init__(self, seed):
        self.random = Random(seed)
        self.cluster = VirtualCluster(EventLogService, node_options={"snapshot_entries": 30, "trailing_entries": 5})
        self.running = 0

    async def work(self, log):
        async with log.consumer("pool", prefix="job", shared=True, ttl=TTL, max_attempts=2) as consumer:
            async for record in consumer:
                self.running += 1
                await asyncio.sleep(self.random.uniform(1, 6) * TTL)
                with suppress(LeaseLost):
                    await consumer.commit(record, append=[("done", record.data)])
                self.running -= 1

    async def restart_a_node(self):
        self.cluster.kill(name := self.random.choice(self.cluster.names), power=True)
        await asyncio.sleep(self.random.uniform(0, 1.5))
        await self.cluster.start(name)

    async def until_idle(self, log):
        while (await log.consumers())[0].lag or self.running:
            await asyncio.sleep(0.5)

    async def play(self):
        async with self.cluster as cluster, AsyncExitStack() as stack:
            log = EventLog(await stack.enter_async_context(cluster.client(timeout=60)))
            await log.append_batch((f"job{each % STREAMS}", b"%d" % each) for each in range(JOBS))
            async with asyncio.TaskGroup() as tasks:
                workers = [tasks.create_task(self.work(log)) for _ in range(WORKERS)]
                for _ in range(6):
                    await asyncio.sleep(self.random.uniform(0.5, 1.5))
                    await through_outages(lambda: log.redeliver_dead_letters("pool"))
                    await self.restart_a_node()
                await self.until_idle(log)
                unsettled = await log.redeliver_dead_letters("pool")
                for each in workers:
                    each.cancel()
            await self.check(log, unsettled)

    async def check(self, log, unsettled):
        done = Counter([each.data async for each in log.read("done")])
        assert max(done.values()) == 1, "a job is repeated"
        assert (len(done), unsettled) == (JOBS, 0), "a finished job is still a dead letter"
        assert [each async for each in log.read(prefix="dead/")], "no job has become a dead letter to be tested"
        await asyncio.sleep(3)
        assert len({node._group.state_machine.state_digest() for node in self.cluster.nodes.values()}) == 1


def play(seed, monkeypatch):
    async def main():
        await Scene(seed).play()

    shrink(monkeypatch)
    run(main(), seed=seed)


@pytest.mark.parametrize("seed", range(1, 5))
def test_each_slow_job_is_stored_once(seed, monkeypatch):
    play(seed, monkeypatch)


def a_late_commit_leaves_its_letter_open(monkeypatch):
    monkeypatch.setattr(Setbacks, "drop_letter", lambda *_: None)


def a_letter_forgets_its_former_holders(monkeypatch):
    monkeypatch.setattr(FormerHolders, "note_letter", lambda *_: None)


def a_redelivered_letter_can_be_settled(monkeypatch):
    monkeypatch.setattr(Setbacks, "has_letter", lambda *_: True)


@pytest.mark.parametrize(
    ("mutant", "finding"),
    [
        (a_late_commit_leaves_its_letter_open, "a job is repeated"),
        (a_letter_forgets_its_former_holders, "still a dead letter"),
        (a_redelivered_letter_can_be_settled, "a job is repeated"),
    ],
)
def test_the_simulation_notices(mutant, finding, monkeypatch):
    mutant(monkeypatch)

    with pytest.raises(AssertionError, match=finding):
        play(1, monkeypatch)
