"""A leader whose disk reads slowly, like a volume that is loaded lazily, keeps leading."""

import asyncio
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from replog.node.driver.snapshot_threads import SnapshotThreads
from replog.replica.flow_control import SendWindows
from replog.testing.disks.memory_files import MemoryFile
from replog.testing.shell import run
from replog.testing.shell.hosts import HOST
from replog.testing.shell.tasks import VirtualExecutors
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, until, virtual, whole

COMPACTING = {"trailing_entries": 0, "trailing_bytes": 0, "snapshots_retained": 1}
SETTINGS = {"cache_bytes": 1 << 20, "segment_bytes_max": 8 << 20, **COMPACTING}


async def write(node, megabytes):
    for number in range(megabytes // 4):
        await node.propose_many([b"%d=%s" % (number % 2 * 64 + key, b"x" * 65_000) for key in range(64)])


@contextmanager
def slow_reads(name, bytes_per_second):
    """A read blocks the loop of that node, or delays the result of its thread."""
    loop, pread, submit = asyncio.get_running_loop(), MemoryFile.pread, VirtualExecutors.submit
    spent = []

    def read(file, *where):
        data = pread(file, *where)
        if HOST.get().name == name:
            (loop.block if asyncio._get_running_loop() else spent.append)(len(data) / bytes_per_second)
        return data

    async def run_job(executors, executor, function, arguments):
        def timed():
            spent.clear()
            return function(*arguments), sum(spent)

        result, seconds = await submit(executors, executor, timed, ())
        return await asyncio.sleep(seconds, result)

    with (
        patch.object(MemoryFile, "pread", read),
        patch.object(VirtualExecutors, "submit", lambda *job: loop.create_task(run_job(*job))),
    ):
        yield


async def catch_up(source, bytes_per_second=5e6):
    loop = asyncio.get_running_loop()
    async with cluster_of(**SETTINGS) as cluster:
        name, late, _ = await whole(cluster)
        leader, latencies = cluster.nodes[name], []
        await write(leader, 16)  # the send window grows
        cluster.kill(late)
        await write(leader, 12)
        if source == "snapshot":
            await leader.take_snapshot()
        before = leader.status()
        # Whether a large window delays writes depends on timing, since one slow reply shrinks it.
        assert leader._group.owner.windows.by_node[late].bytes <= 1 << 20, "disturbed: the old window was kept"
        with slow_reads(name, bytes_per_second):
            await cluster.start(late)
            while cluster.nodes[late].status().applied_index < before.last_index:
                began = loop.time()
                await asyncio.sleep(0.02)
                await leader.propose(b"a=b")
                latencies.append(loop.time() - began)
        assert leader.status().term == before.term, "disturbed: an election"
        assert max(latencies) < LATENCY_MAX[source], "disturbed: writes waited"


LATENCY_MAX = {"snapshot": 0.1, "log": 0.7}
MUTANTS = {
    "chunks on the loop": ("snapshot", edit(SnapshotThreads.read_and_send, "is None", "is not None")),
    "old window": ("log", edit(SendWindows.lost, "min(", "max(")),
}


@pytest.mark.parametrize("source", LATENCY_MAX)
@virtual
async def test_writes_continue_during_a_catch_up(source):
    await catch_up(source)


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("bytes_per_second", [5e6, 1e6])
def test_slow_reads_of_the_log_cause_no_election(seed, bytes_per_second, monkeypatch):
    monkeypatch.setitem(LATENCY_MAX, "log", 10)
    run(catch_up("log", bytes_per_second), seed=seed)


@pytest.mark.parametrize(("source", "mutant"), MUTANTS.values(), ids=MUTANTS)
def test_the_check_finds_a_mutant(source, mutant):
    with edited(mutant), pytest.raises(AssertionError, match="disturbed"):
        virtual(catch_up)(source)


@virtual
async def test_a_leader_whose_snapshot_read_hangs_hands_over(caplog):
    async with cluster_of(segment_bytes_max=1 << 16, **COMPACTING) as cluster:
        name, late, other = await whole(cluster)
        cluster.kill(late)
        for _ in range(4):
            await cluster.nodes[name].propose(b"a=" + b"x" * 60_000)
        await cluster.nodes[name].take_snapshot()
        with slow_reads(name, 850):
            await cluster.start(late)
            await until(lambda: cluster.leaders() == [other], seconds=65)
        await whole(cluster)
    assert "check the disk" in caplog.text
