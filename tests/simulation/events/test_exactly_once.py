"""Producers, processors and subscribers of the event log lose and repeat nothing under faults."""

import asyncio
import os
import shutil
from collections import Counter
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random

import pytest

from replog.errors import LeaseLost, OutcomeUnknown, TryLater
from replog.events import EventLog, EventLogService, VersionConflict, segments
from replog.events.holds import Holds
from replog.events.pool import Pool
from replog.events.reader import Reader
from replog.filesystem import OsFile
from replog.testing.shell import VirtualCluster, run
from tests.unit.events.support import shrink

FAULTS = (
    "kill the leader",
    "stop the leader",
    "power failure",
    "blackout",
    "wipe",
    "cut a processor",
    "kill a processor",
)
RETAINED_BYTES = 60_000
POISON = b"b 3 "


class Scene:
    def __init__(self, seed, monkeypatch):
        self.random = Random(seed)
        options = {"snapshot_entries": 60, "trailing_entries": 10}
        self.cluster = VirtualCluster(EventLogService, node_options=options)
        self.acknowledged = {}
        self.seen = []
        self.is_producing = True
        self.synced_bytes = {}
        sync = OsFile.sync

        def note_sync(file):
            sync(file)
            self.synced_bytes[os.stat(file.path).st_ino] = file.size()

        monkeypatch.setattr(OsFile, "sync", note_sync)

    async def produce(self, log, name):
        """The expected version only settles an append that has outlasted the client's retries."""
        stream, count = f"in-{name}", 0
        while self.is_producing:
            batch = [
                (stream, b"%s %d %200s" % (name.encode(), count + each, b""))
                for each in range(self.random.randint(1, 3))
            ]
            expected = None
            while True:
                try:
                    positions = await log.append_batch(batch, expected_versions=expected, timeout=120)
                    self.acknowledged.update(zip(positions, batch, strict=True))
                except VersionConflict:
                    pass
                except (OutcomeUnknown, TryLater):
                    expected = {stream: count}
                    continue
                break
            count += len(batch)
            await asyncio.sleep(self.random.uniform(0.1, 0.5))

    async def process(self, log):
        while True:
            with suppress(LeaseLost):
                async with log.consumer("copier", "in-a", ttl=1) as consumer:
                    async for record in consumer:
                        await asyncio.sleep(0.02)
                        await consumer.commit(record, append=[("out", record.data)])

    async def work(self, log):
        """One of a pool. Some attempts outlast their hold, and one record always fails."""
        async with log.consumer("pool", prefix="in-", shared=True, ttl=0.5, max_attempts=8) as consumer:
            async for record in consumer:
                await asyncio.sleep(0.8 if self.random.random() < 0.03 else 0.02)
                if not record.data.startswith(POISON):
                    with suppress(LeaseLost):
                        await consumer.commit(record, append=[(f"done-{record.stream}", record.data[:8])])

    async def watch(self, log):
        async for record in log.subscribe(start=1):
            self.seen.append(record)

    def cut_power(self, name):
        """The state's files are real, so this takes from them what was not synced."""
        listed = self.cluster.nodes[name]._group.state_machine.state_files()
        self.cluster.kill(name, power=True)
        for path in Path(self.cluster.state_directory(name)).glob("*/records/*.wal"):
            os.truncate(path, self.synced_bytes.get(path.stat().st_ino, 0))
        assert all(os.path.getsize(each.path) >= each.size_bytes for each in listed), "a node has lost its files"

    async def inject(self, fault):
        cluster, leader = self.cluster, await self.cluster.leader()
        victim = self.random.choice(cluster.names)
        if fault == "kill the leader":
            cluster.kill(leader)
        elif fault == "stop the leader":
            await cluster.stop(leader)
        elif fault == "power failure":
            self.cut_power(victim)
        elif fault == "blackout":
            for name in cluster.names:
                self.cut_power(name)
        elif fault == "wipe":
            cluster.kill(victim)
            cluster.disks[victim].wipe()
            shutil.rmtree(cluster.state_directory(victim))
        elif fault == "cut a processor":
            for host in ("p1", "p2"):
                cluster.cut(host, host.replace("p", "w"))
                await asyncio.sleep(2)
                cluster.heal()
        else:
            for host in ("p1", "p2"):
                self.tasks[host].cancel()
                self.start(host, self.process(self.logs[host]))
                await asyncio.sleep(0.5)
        await asyncio.sleep(self.random.uniform(0, 1.5))
        for name in cluster.names:
            if name not in cluster.nodes:
                await cluster.start(name)
        async with asyncio.timeout(60):
            while any(node.not_ready_reason() for node in cluster.nodes.values()):
                await asyncio.sleep(0.2)
        await asyncio.sleep(self.random.uniform(0.5, 2))

    def start(self, host, work):
        with self.cluster.machine(host):
            self.tasks[host] = asyncio.create_task(work)

    async def play(self):
        async with self.cluster as cluster, AsyncExitStack() as stack:
            hosts = ("a", "b", "p1", "p2", "w1", "w2", "w3", "watcher", "test")
            self.logs = logs = {host: EventLog(await stack.enter_async_context(cluster.client())) for host in hosts}
            self.tasks, log = {}, logs["test"]
            await log.set_retention(max_bytes=RETAINED_BYTES)
            for host in ("a", "b"):
                self.start(host, self.produce(logs[host], host))
            for host in ("p1", "p2"):
                self.start(host, self.process(logs[host]))
            for host in ("w1", "w2", "w3"):
                self.start(host, self.work(logs[host]))
            self.start("watcher", self.watch(logs["watcher"]))
            try:
                await asyncio.sleep(4)
                for fault in self.random.sample(FAULTS, len(FAULTS)):
                    await self.inject(fault)
                self.is_producing = False
                await asyncio.gather(self.tasks["a"], self.tasks["b"])
                await asyncio.sleep(8)
                for task in self.tasks.values():
                    if task.done():
                        task.result()
                await self.check(log)
            finally:
                for task in self.tasks.values():
                    task.cancel()
                await asyncio.wait(self.tasks.values())

    async def check(self, log):
        info, seen = await log.info(), self.seen
        assert [each.position for each in seen] == list(range(1, info.last_position + 1)), "the subscriber's sequence"
        assert all((seen[at - 1].stream, seen[at - 1].data) == each for at, each in self.acknowledged.items()), "lost"
        assert set(Counter((each.stream, each.data) for each in seen).values()) == {1}, "a record was stored twice"
        inputs, outputs = ([each.data for each in seen if each.stream == name] for name in ("in-a", "out"))
        assert outputs == inputs, "the processor's output"
        for name in ("in-a", "in-b"):
            inputs, outputs = ([each.data[:8] for each in seen if each.stream == at] for at in (name, f"done-{name}"))
            assert outputs == [each for each in inputs if not each.startswith(POISON)], "the pool's output"
        assert [each.data[:4] for each in seen if each.stream.startswith("dead/")] == [POISON]
        assert info.first_position > 50, "retention has removed too little to be tested"
        for node in self.cluster.nodes.values():
            assert [each async for each in EventLog(node).read()] == seen[info.first_position - 1 :]
            assert node.status().repair_counts.get("state_rebuilt", 0) == 0, "a node has lost its files"


def play(seed, monkeypatch):
    async def main():
        await Scene(seed, monkeypatch).play()

    shrink(monkeypatch)
    run(main(), seed=seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 7))
def test_nothing_is_lost_or_repeated(seed, monkeypatch):
    play(seed, monkeypatch)


def records_are_not_synced(monkeypatch):
    append = segments.Segments.append

    def without_sync(self, entries, **options):
        with monkeypatch.context() as patch:
            patch.setattr(OsFile, "sync", lambda file: None)
            return append(self, entries, **options)

    monkeypatch.setattr(segments.Segments, "append", without_sync)


def the_last_commit_is_lost_with_its_holder(monkeypatch):
    claim = Holds.claim

    def forgetful(self, command, time, rules):
        if (consumer := self._head.consumers.get(command.consumer)) and consumer.holder is None:
            consumer.progress = max(0, consumer.committed - 1)
        return claim(self, command, time, rules)

    monkeypatch.setattr(Holds, "claim", forgetful)


def a_worker_commits_without_its_hold(monkeypatch):
    check = Holds.check_commit
    monkeypatch.setattr(
        Holds, "check_commit", lambda self, commit, output: commit.consumer == "pool" or check(self, commit, output)
    )


def a_stream_has_several_lanes(monkeypatch):
    add = Pool.add
    monkeypatch.setattr(Pool, "add", lambda self, key, number: add(self, key + bytes([number % 2]), number))


def a_reader_resumes_one_record_early(monkeypatch):
    move = Reader._move
    monkeypatch.setattr(Reader, "_move", lambda self, page, to, *rest: move(self, page, to - (len(page) > 3), *rest))


@pytest.mark.long
@pytest.mark.parametrize(
    ("mutant", "finding"),
    [
        (records_are_not_synced, "lost its files"),
        (the_last_commit_is_lost_with_its_holder, "stored twice"),
        (a_worker_commits_without_its_hold, "stored twice"),
        (a_stream_has_several_lanes, "pool's output"),
        (a_reader_resumes_one_record_early, "subscriber's sequence|AlreadyCommitted"),
    ],
)
def test_the_simulation_notices(mutant, finding, monkeypatch):
    mutant(monkeypatch)

    with pytest.raises(Exception) as caught:  # noqa: PT011 - the finding is matched below
        play(1, monkeypatch)
    assert any(each in caught.exconly() for each in finding.split("|")), caught.exconly()
