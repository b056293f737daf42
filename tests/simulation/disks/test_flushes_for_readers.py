"""A write that meets a read snapshot causes a flush, which the snapshot files do not record."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AsyncExitStack
from functools import partial
from itertools import count
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from replog.client.futures import set_result
from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.replica.snapshots.coordinator import Snapshots
from replog.sqlite import SQLService, protocol
from replog.sqlite.protocol import SQLStep, Statement, StepKind
from replog.sqlite.service import deferred, dispatcher, handover, jobs, lock, read_jobs, snapshots, speculator
from replog.sqlite.service import machine as service
from replog.sqlite.transaction import OpenTransaction
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, repairs, run_with_seeds, until, virtual, whole
from tests.simulation.disks.test_disk_state import SMALL, Journal, counts, fill
from tests.simulation.disks.test_sql_rehearsals import Writer

FAULTS = [(kills_all, power) for kills_all in (False, True) for power in (False, True)]
NOW = SimpleNamespace()
"""Has the running loop, which the service's threads cannot ask for."""


def pause(_seconds):
    """A node that waits for a flush polls, so virtual time must pass."""
    asyncio.get_running_loop()._now += 0.002


@pytest.fixture
def virtual_service(monkeypatch):
    """Makes the service's threads and clocks follow virtual time."""
    submit = ThreadPoolExecutor.submit

    def submit_and_wait(*arguments):
        wait([future := submit(*arguments)])
        return future

    monkeypatch.setattr(ThreadPoolExecutor, "submit", submit_and_wait)
    monkeypatch.setattr(read_jobs, "QUICK_SECONDS", 600.0)
    clock = SimpleNamespace(monotonic=lambda: NOW.loop.time(), sleep=pause)
    monkeypatch.setattr(service, "clock", clock)
    for module in (lock, handover, snapshots, deferred, dispatcher, jobs, read_jobs, speculator):
        monkeypatch.setattr(module, "time", clock)


async def next_flush():
    """Return the name of the next node that has committed a flush."""
    flushed, flush = asyncio.get_running_loop().create_future(), SnapshotThreads._flush

    def report(threads, effect):
        set_result(flushed, threads._name)
        return flush(threads, effect)

    with patch.object(SnapshotThreads, "_flush", report):
        return await flushed


async def crash_after_a_flush(cluster, kills_all, power):
    """Return whether the flushing node has resumed beyond its newest snapshot file."""
    victim = await next_flush()
    names = cluster.names if kills_all else [victim]
    for name in names:
        cluster.kill(name, power=power)
    await asyncio.sleep(0.5)
    await asyncio.gather(*map(cluster.start, names))
    replica = cluster.nodes[victim]._group.owner.replica
    newest = replica.storage.recovered.snapshot
    await asyncio.sleep(1)
    return replica.application.durable_index() > (newest.index if newest else 0)


async def check_rows(cluster, acknowledged):
    """Every node has each write that is acknowledged by now, and no write twice."""
    expected, nodes = {*acknowledged}, cluster.nodes.values()
    index = max(node.status().applied_index for node in nodes)
    await until(lambda: all(node.status().applied_index >= index for node in nodes), "all nodes catch up", seconds=5)
    for node in nodes:
        machine = node.state_machine
        stored = machine._submit(partial(machine._file.run, "SELECT token FROM journal")).result()
        assert len(stored) == len({*stored}), "a write was repeated"
        assert expected <= {token for (token,) in stored}, "a write was lost"
        assert not node.status().divergences, "a node has diverged"
        assert not repairs(node).get("state_rebuilt")


async def flushes_under_crashes():
    loop = NOW.loop = asyncio.get_running_loop()
    chance, acknowledged, tokens, kept_versions = Random(loop.seed), [], count(), []

    async def keep_writing(writer):
        while not faults.done():
            token = next(tokens)
            await writer.write([f"INSERT INTO journal VALUES ({token})"])
            acknowledged.append(token)
            await asyncio.sleep(chance.random() / 4)

    async def keep_reading(reader):
        steps = [SQLStep(StepKind.READ, Statement("SELECT count(*) FROM journal", [[]], 0, b""))]
        while not faults.done():
            name, rows_min = chance.randbytes(16), len(acknowledged)
            first = await reader.query(protocol.Read(next(reader.serials), steps, name))
            assert first.rows[0][0] >= rows_min
            await asyncio.sleep(chance.random() / 2)
            second = await reader.query(protocol.Read(next(reader.serials), steps, name))
            if second.version == first.version:  # otherwise a crash has ended the snapshot
                assert second.rows == first.rows
                kept_versions.append(len(acknowledged) > first.rows[0][0])

    async def inject_faults():
        were_ahead = []
        for fault in chance.sample(FAULTS, len(FAULTS)):
            were_ahead.append(await crash_after_a_flush(cluster, *fault))
            await check_rows(cluster, acknowledged)
        return were_ahead

    async with cluster_of(SQLService, **SMALL) as cluster, asyncio.timeout(40):
        await whole(cluster)
        async with AsyncExitStack() as stack:
            users = [Writer(await stack.enter_async_context(cluster.client()), chance) for _ in range(5)]
            await users[0].write(["CREATE TABLE journal (token)"])
            faults = asyncio.create_task(inject_faults())
            await asyncio.gather(faults, *map(keep_writing, users[:2]), *map(keep_reading, users[2:]))
        await check_rows(cluster, acknowledged)
        assert all(node.status().snapshot_index for node in cluster.nodes.values())
    return faults.result(), kept_versions


@pytest.mark.usefixtures("virtual_service")
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
def test_a_crash_after_a_flush_neither_loses_nor_repeats_a_write(seed):
    were_ahead, kept_versions = run(flushes_under_crashes(), seed=seed)
    assert all(were_ahead)
    assert any(kept_versions)


@pytest.mark.long
@pytest.mark.usefixtures("virtual_service")
@pytest.mark.parametrize(
    "mutant",
    [
        edit(Snapshots._flush_meanwhile, "self._applier.applied_index", "self._core.committed_index"),
        edit(OpenTransaction.commit, "commit(record,", "commit(kept_wal_bytes and self._file._record or record,"),
    ],
    ids=["the record covers the waiting write", "the record of the last checkpoint stays"],
)
def test_the_scenario_finds_its_mutant(mutant):
    with edited(mutant), pytest.raises(AssertionError, match=r"a write was|a node has diverged"):
        run_with_seeds(flushes_under_crashes)


class BusyReaders(Journal):
    """Needs the next flush as soon as one has ended."""

    is_busy = False

    def needs_checkpoint(self):
        return self.is_busy

    def _replog_needs_only_flush(self):
        return self.is_busy


@virtual
async def test_a_follower_gets_a_snapshot_from_a_leader_that_keeps_flushing(monkeypatch):
    flush = SnapshotThreads._flush

    async def flush_slowly(threads, effect):
        await asyncio.sleep(1)
        await flush(threads, effect)
        for each in threads._replica.state.snapshots.take_due():  # a write is waiting already
            threads.take(each)

    monkeypatch.setattr(SnapshotThreads, "_flush", flush_slowly)
    async with cluster_of(BusyReaders, **SMALL) as cluster:
        leader, behind, _ = await whole(cluster)
        cluster.kill(behind)
        await asyncio.sleep(2)
        await fill(cluster)
        machine = cluster.nodes[leader].state_machine
        machine.is_busy = True
        await cluster.nodes[leader].propose(b"x")
        await cluster.start(behind)
        try:
            await until(lambda: cluster.nodes[behind].state_machine.restores, "the snapshot arrives", seconds=10)
        finally:
            machine.is_busy = False
        assert await counts(cluster) == {161}
