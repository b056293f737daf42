"""Retention overtakes stopped and slow consumers, through faults, and no loss goes unreported."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

from replog.errors import LeaseLost, RecordsRemoved
from replog.events import EventLog, EventLogService
from replog.events.backlogs import Backlogs
from replog.events.pools import Pools
from replog.events.removals import Removals
from replog.testing.shell import VirtualCluster, run
from tests.unit.events.support import shrink

pytestmark = pytest.mark.long
POOLS = {"jobs": "job", "everything": ""}
"""The prefix of each shared consumer."""


class Scene:
    def __init__(self, seed):
        self.random = Random(seed)
        self.cluster = VirtualCluster(EventLogService, node_options={"snapshot_entries": 40, "trailing_entries": 5})
        self.streams = {}
        """The stream of every record, by position."""
        self.committed = {name: [] for name in POOLS}
        self.is_stopping = False

    async def append(self, *streams):
        positions = await asyncio.gather(*(self.log.append(stream, bytes(500)) for stream in streams))
        self.streams |= zip(positions, streams, strict=True)

    async def produce(self, batches):
        for _ in range(batches):
            kinds = self.random.choices(["job", "other"], k=self.random.randint(1, 12))
            await self.append(*(f"{kind}{self.random.randrange(6)}" for kind in kinds))
            await asyncio.sleep(0.05)

    async def work(self, name):
        """The workers are slower than the producer, and leave some records in backoff."""
        options = {"prefix": POOLS[name], "shared": True, "ttl": 2, "idle_timeout": 5, "max_attempts": 99}
        async with self.log.consumer(name, None, **options) as consumer:
            async for record in consumer:
                await asyncio.sleep(0.1)
                if self.random.random() < 0.1:
                    await consumer.retry(record, delay=1)
                else:
                    with suppress(LeaseLost):
                        await consumer.commit(record)
                        self.committed[name].append(record.position)
                if self.is_stopping:
                    break

    def start_workers(self):
        self.is_stopping = False
        return asyncio.gather(*(self.work(name) for name in POOLS for _ in range(2)))

    async def read_alone(self, prefix):
        """Return the streams that a consumer with one holder receives, or None after its error."""
        with suppress(RecordsRemoved):
            async with self.log.consumer(prefix, prefix=prefix, idle_timeout=0.1) as consumer:
                return [await consumer.commit(each) or each.stream async for each in consumer]
        return None

    async def restart_node(self):
        await asyncio.sleep(self.random.uniform(0, 1))
        self.cluster.kill(name := self.random.choice([await self.cluster.leader(), "n1"]), power=True)
        await asyncio.sleep(self.random.uniform(0, 2))
        await self.cluster.start(name)

    async def play(self):
        async with self.cluster as cluster, cluster.client(timeout=60) as client:
            self.log = EventLog(client)
            await self.append("job0", "quiet", "missed")
            for prefix in ("quiet", "missed"):
                assert await self.read_alone(prefix) == [prefix]
            await self.start_workers()
            await self.log.set_retention(max_bytes=20_000)
            await self.append("missed")
            for _ in range(2):
                workers = self.start_workers()
                await asyncio.gather(self.produce(30), self.restart_node())
                self.is_stopping = True
                await workers
                await asyncio.gather(self.produce(20), self.restart_node())
                await self.check_losses()
            await self.start_workers()
            await self.check_losses()
            await self.check_end()

    async def check_losses(self):
        """No worker runs, so each removed record is either committed or counted."""
        first = (await self.log.info()).first_position
        counted = {each.name: each.expired for each in await self.log.consumers()}
        for name, committed in self.committed.items():
            assert len(set(committed)) == len(committed), "a committed record is repeated"
            lost = [position for position in self.unfinished(name) if position < first]
            assert lost, "retention has not overtaken the consumer"
            assert counted[name] >= len(lost), "a loss is not reported"
            assert counted[name] == len(lost), "a reported loss has not happened"

    def unfinished(self, name):
        own = {position for position, stream in self.streams.items() if stream.startswith(POOLS[name])}
        return own - set(self.committed[name])

    async def check_end(self):
        first = (await self.log.info()).first_position
        assert all(max(self.unfinished(name)) < first for name in POOLS), "a retained record is skipped"
        await self.append("quiet", "missed")
        assert await self.read_alone("missed") is None, "a consumer continues after a gap"
        assert await self.read_alone("quiet") == ["quiet"], "a consumer that has missed nothing is stopped"
        await asyncio.sleep(3)
        assert len({node._group.state_machine.state_digest() for node in self.cluster.nodes.values()}) == 1


def play(seed, monkeypatch):
    async def main():
        await Scene(seed).play()

    shrink(monkeypatch)
    run(main(), seed=seed)


@pytest.mark.parametrize("seed", range(1, 4))
def test_each_record_is_committed_once_or_reported_as_lost(seed, monkeypatch):
    play(seed, monkeypatch)


def a_stopped_consumer_stays_behind_other_streams(monkeypatch):
    monkeypatch.setattr(Backlogs, "first", lambda _self, _name, start, _end: start)


def a_stopped_consumer_passes_its_own_records(monkeypatch):
    monkeypatch.setattr(Backlogs, "first", lambda _self, _name, _start, end: end)


def a_pool_passes_its_own_records_without_counting_them(monkeypatch):
    monkeypatch.setattr(Removals, "_count_own", lambda *_: 0)


def a_pool_counts_other_streams(monkeypatch):
    monkeypatch.setattr(Removals, "_count_own", lambda _self, _name, start, end: end - start)


def a_queued_record_counts_only_when_a_worker_is_back(monkeypatch):
    monkeypatch.setattr(Pools, "_lost_in", lambda *_: [])


def a_pool_passes_a_retained_record(monkeypatch):
    pass_unseen = Removals.pass_unseen

    def passing_one_more(self, name, end):
        if (state := self._pool(name)).next_number < end:
            pass_unseen(self, name, end)
            state.next_number += 1

    monkeypatch.setattr(Removals, "pass_unseen", passing_one_more)


@pytest.mark.parametrize(
    ("mutant", "finding"),
    [
        (a_stopped_consumer_stays_behind_other_streams, "a consumer that has missed nothing is stopped"),
        (a_stopped_consumer_passes_its_own_records, "a consumer continues after a gap"),
        (a_pool_passes_its_own_records_without_counting_them, "a loss is not reported"),
        (a_pool_counts_other_streams, "a reported loss has not happened"),
        (a_queued_record_counts_only_when_a_worker_is_back, "a loss is not reported"),
        (a_pool_passes_a_retained_record, "a loss is not reported"),
    ],
)
def test_the_simulation_notices(mutant, finding, monkeypatch):
    mutant(monkeypatch)

    with pytest.raises(AssertionError, match=finding):
        play(1, monkeypatch)
