"""Retention overtakes stopped and slow consumers, through faults, and no loss goes unreported."""

import asyncio
import itertools
from contextlib import suppress
from random import Random

import pytest

from replog.errors import LeaseLost, RecordsRemoved
from replog.events import EventLog, EventLogService, protocol
from replog.events.backlogs import Backlogs
from replog.events.holds import Holds
from replog.events.pools import Pools
from replog.events.removals import Removals
from replog.events.rules import rules_of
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
        self.settled = set()
        """The records that were deleted in time, or whose loss was accepted."""
        self.skipped = 0
        """The deleted records and the dead letters, which the whole log's consumer may count."""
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
            self.client, self.log = client, EventLog(client)
            await self.append("job0", "quiet", "missed", "late")
            for prefix in ("quiet", "missed", "late"):
                assert await self.read_alone(prefix) == [prefix]
            await self.start_workers()
            await self.log.set_retention(max_bytes=20_000)
            await self.append("missed")
            for is_accepted in (True, False):
                workers = self.start_workers()
                await asyncio.gather(self.produce(30), self.restart_node())
                self.is_stopping = True
                await workers
                await asyncio.gather(self.produce(20), self.restart_node())
                assert all(await self.check_losses()), "retention has not overtaken a consumer"
                await self.delete_and_erase()
                await self.check_losses()
                if is_accepted:
                    await self.accept_losses()
                await self.catch_up()
            await self.accept_losses()
            await self.catch_up()
            await self.append("late")  # retention has overtaken its consumer by now
            await self.truncate_before_a_dead_letter()
            await self.check_losses()
            await self.check_end()

    async def delete_and_erase(self):
        """A follower is absent meanwhile, and restores a snapshot that has erased records."""
        leader, first = await self.cluster.leader(), (await self.log.info()).first_position
        self.cluster.kill(absent := next(name for name in self.cluster.nodes if name != leader), power=True)
        for stream in (f"job{each}" for each in range(6)):
            positions = sorted(position for position, each in self.streams.items() if each == stream)
            count = len(positions) - self.random.choice([0, 1, 2, 8, len(positions) // 2])
            await self.log.delete_stream(stream, before_version=count + 1 if count < len(positions) else None)
            deleted = {position for position in positions[:count] if position >= first}
            self.settled |= deleted
            self.skipped += len(deleted)
        await self.client.propose(protocol.pack(protocol.Erase()))
        for _ in range(50):  # the leader compacts its Raft log
            await self.log.set_retention(max_bytes=20_000)
        await self.cluster.start(absent)
        await self.produce(2)

    async def accept_losses(self):
        first = (await self.log.info()).first_position
        for name in POOLS:
            await self.log.reset_consumer(name, keep_commits=True)
        self.settled |= set(range(first))

    async def catch_up(self):
        await self.start_workers()
        await self.check_losses()
        first = (await self.log.info()).first_position
        assert all(max(self.unfinished(name), default=0) < first for name in POOLS), "a retained record is skipped"

    async def truncate_before_a_dead_letter(self):
        """The second record expires before its letter, and only the first is truncated."""
        options = {"prefix": "bad", "shared": True, "ttl": 60, "idle_timeout": 2, "max_attempts": 1}
        for _ in range(2):
            await self.append("bad")
        async with self.log.consumer("failing", None, **options) as consumer:
            await consumer.commit(await anext(consumer))
            async for failed in consumer:
                await self.append(*["other0"] * 22)
                await consumer.retry(failed, delay=0)
        self.skipped += 1
        await asyncio.gather(self.append(*["other0"] * 22), self.restart_node())
        assert (await self.log.info()).first_position > failed.position
        await self.log.delete_stream("bad", before_version=2)
        await self.log.redeliver_dead_letters("failing")
        async with self.log.consumer("failing", None, **options) as consumer:
            positions = [await consumer.commit(each) or each.position async for each in consumer]
        assert positions == [failed.position], "a dead letter is not redelivered"

    async def check_losses(self):
        """No worker runs, so each removed record is committed, settled or counted."""
        first, counts = (await self.log.info()).first_position, []
        counted = {each.name: each.expired for each in await self.log.consumers()}
        for name, committed in self.committed.items():
            assert len(set(committed)) == len(committed), "a committed record is repeated"
            counts.append(lost := sum(position < first for position in self.unfinished(name)))
            assert counted[name] >= lost, "a loss is not reported"
            assert counted[name] <= lost + (0 if POOLS[name] else self.skipped), "a reported loss has not happened"
        return counts

    def unfinished(self, name):
        own = {position for position, stream in self.streams.items() if stream.startswith(POOLS[name])}
        return own - set(self.committed[name]) - self.settled

    async def check_a_second_loss(self):
        """Both consumers stay away after their reset, and only one has a retained record."""
        for prefix in ("missed", "late"):
            await self.log.reset_consumer(prefix, keep_commits=True)
        await asyncio.gather(self.produce(20), self.restart_node())
        for prefix in ("missed", "late"):
            assert await self.read_alone(prefix) == []
        counted = {each.name: each.expired for each in await self.log.consumers()}
        assert counted["missed"], "a loss is not reported"
        assert not counted["late"], "a reported loss has not happened"

    async def check_end(self):
        await self.append("quiet", "missed")
        for prefix in ("missed", "late"):
            assert await self.read_alone(prefix) is None, "a consumer continues after a gap"
        assert await self.read_alone("quiet") == ["quiet"], "a consumer that has missed nothing is stopped"
        await self.check_digests()  # nodes that differ would soon stop serving
        await self.check_a_second_loss()
        await self.check_digests()

    async def check_digests(self):
        await asyncio.sleep(3)
        digests = {node._group.state_machine.state_digest() for node in self.cluster.nodes.values()}
        assert len(digests) == 1, "the digests differ"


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
    first = Backlogs.first
    monkeypatch.setattr(
        Backlogs, "first", lambda self, name, start, end: first(self, name, start, end) if name in POOLS else end
    )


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


def a_deletion_clears_the_losses_of_its_stream(monkeypatch):
    monkeypatch.setattr(Pools, "keep_losses", lambda *_: None)


def a_truncation_deletes_all_expired_records(monkeypatch):
    stream_deleted = Pools.stream_deleted
    monkeypatch.setattr(Pools, "stream_deleted", lambda *given: stream_deleted(*given[:-1], rules_of(14)))


def deleted_records_stay_in_the_cache(monkeypatch):
    monkeypatch.setattr(Backlogs, "stream_deleted", lambda *_: None)


def an_idle_consumer_is_carried_over_its_new_records(monkeypatch):
    monkeypatch.setattr(Removals, "after_append", lambda *_: None)


def a_consumer_that_was_reset_skips_records_without_counting_them(monkeypatch):
    claim = Holds.claim

    def forgetting(self, command, time, rules):
        is_reset = command.consumer in self._consumers and self._consumers[command.consumer].follows_oldest
        return claim(self, command, time, rules_of(14) if is_reset else rules)

    monkeypatch.setattr(Holds, "claim", forgetting)


def accepting_a_loss_rewinds(monkeypatch):
    monkeypatch.setattr(Pools, "accept_loss", Pools.restart)


def accepting_a_loss_passes_the_retained_records(monkeypatch):
    monkeypatch.setattr(Pools, "accept_loss", lambda self, name, _: self.restart(name, self._head.last_position + 1))


def a_release_stores_what_only_its_node_knows(monkeypatch):
    release, numbers = Holds.release, itertools.count()

    def releasing(self, command):
        release(self, command)
        if self._head.oldest.position > 1:
            self._consumers[command.consumer].expires_at = next(numbers)

    monkeypatch.setattr(Holds, "release", releasing)


@pytest.mark.parametrize(
    ("mutant", "finding"),
    [
        (a_stopped_consumer_stays_behind_other_streams, "a consumer that has missed nothing is stopped"),
        (a_stopped_consumer_passes_its_own_records, "a consumer continues after a gap"),
        (a_pool_passes_its_own_records_without_counting_them, "a loss is not reported"),
        (a_pool_counts_other_streams, "a reported loss has not happened"),
        (a_queued_record_counts_only_when_a_worker_is_back, "a loss is not reported"),
        (a_pool_passes_a_retained_record, "a loss is not reported"),
        (a_deletion_clears_the_losses_of_its_stream, "a loss is not reported"),
        (a_truncation_deletes_all_expired_records, "a dead letter is not redelivered"),
        (deleted_records_stay_in_the_cache, "a reported loss has not happened"),
        (an_idle_consumer_is_carried_over_its_new_records, "a consumer continues after a gap"),
        (a_consumer_that_was_reset_skips_records_without_counting_them, "a loss is not reported"),
        (accepting_a_loss_rewinds, "a committed record is repeated"),
        (accepting_a_loss_passes_the_retained_records, "a retained record is skipped"),
        (a_release_stores_what_only_its_node_knows, "the digests differ"),
    ],
)
def test_the_simulation_notices(mutant, finding, monkeypatch):
    mutant(monkeypatch)

    with pytest.raises(AssertionError, match=finding):
        play(1, monkeypatch)
