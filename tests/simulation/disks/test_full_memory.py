"""Nodes near their memory limits, in processes that never return memory."""

from __future__ import annotations

import asyncio

import pytest

from replog import DiskFull
from replog.cli.cluster.calls import ClusterCalls
from replog.client.cluster_report import report_of
from replog.config import KIB, MIB
from replog.testing.shell.hosts import HOST
from tests.simulation.disks.support import cluster_of, repairs, until, virtual, whole
from tests.simulation.disks.test_full_disks import accepted, fill

VALUE = b"x" * (2 * KIB)
PAIR_BYTES = 8 * KIB


class Heap:
    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.limit_bytes, self.size_bytes = MIB, 0

    def release(self, **_):
        node = self.cluster.nodes.get(self.name)
        return 1 + (len(node.state_machine.pairs) if node else 0)

    def measure(self):
        self.size_bytes = max(self.size_bytes, self.release() * PAIR_BYTES)
        return self.size_bytes, self.limit_bytes


def limited(monkeypatch, count=3, **options):
    cluster = cluster_of(count=count, **options)
    for disk in cluster.disks.values():
        disk.free_bytes = 1024 * MIB
    heaps = {name: Heap(cluster, name) for name in cluster.names}
    monkeypatch.setattr("replog.node.local_state.MemoryMeter", lambda *_, **__: heaps[HOST.get().name])
    return cluster, heaps


@pytest.mark.parametrize(("count", "options"), [(3, {}), (1, {"snapshot_entries": 0, "snapshot_bytes": 0})])
@virtual
async def test_writes_are_refused_in_time_and_resume_after_each_deletion(monkeypatch, count, options):
    cluster, heaps = limited(monkeypatch, count, **options)
    async with cluster, cluster.client() as client:

        async def write(number):
            await asyncio.sleep(0.005)  # unpaced, a third of this small heap would fill between two measurements
            await client.propose(b"k%d=%s" % (number, VALUE))

        for _ in range(3):
            written = await fill(write)
            snapshot_bytes = 0 if options else 2 * written * len(VALUE)
            assert 0.7 * MIB < written * PAIR_BYTES + snapshot_bytes < MIB
            node = cluster.nodes[await cluster.leader()]
            assert "memory is nearly full" in node.status().memory_low
            assert not node.status().disk_low
            with pytest.raises(DiskFull, match="not enough memory on n"):
                await client.propose(b"a=1")
            await client.propose(b"-k")
            await accepted(lambda: client.propose(b"a=1"))
        assert all(heap.size_bytes < MIB for heap in heaps.values())


@pytest.mark.parametrize(("role", "pause"), [("leader", 0.02), ("follower", 0.02), ("follower", 2)])
@virtual
async def test_a_node_with_less_memory_than_the_others_falls_behind(monkeypatch, role, pause):
    cluster, heaps = limited(monkeypatch)
    async with cluster, cluster.client() as client:
        victim = (await whole(cluster))[role == "follower"]
        for name in heaps.keys() - {victim}:
            heaps[name].limit_bytes = 100 * MIB
        for number in range(160):
            await client.propose(b"k%d=%s" % (number, VALUE))
            await asyncio.sleep(pause if 115 < number < 135 else 0.02)
        assert heaps[victim].size_bytes < MIB
        assert repairs(cluster.nodes[victim])["memory_low"]
        heaps[victim].limit_bytes = 100 * MIB
        await whole(cluster)
        assert len(cluster.nodes[victim].state_machine.pairs) == 160


@virtual
async def test_nodes_above_their_limits_still_elect_a_leader_read_and_delete(monkeypatch):
    cluster, heaps = limited(monkeypatch)
    async with cluster, cluster.client() as client:
        await client.propose(b"k=1")
        leader, *_ = await whole(cluster)
        for heap in heaps.values():
            heap.size_bytes = 2 * MIB
        await until(lambda: all(node.status().memory_low for node in cluster.nodes.values()), "all are low")
        cluster.kill(leader)
        assert await client.query(b"k") == b"1"
        assert await client.propose(b"-k") == b"ok"


@virtual
async def test_a_small_state_with_a_long_log_is_never_refused(monkeypatch):
    cluster, _ = limited(monkeypatch, 1)
    async with cluster, cluster.client() as client:
        for _ in range(200):
            await client.propose(b"k=" + 4 * VALUE)
            await asyncio.sleep(0.01)
        assert not repairs(cluster.nodes["n1"])


@virtual
async def test_a_write_in_flight_when_memory_runs_out_does_not_block_deletions(monkeypatch):
    cluster, heaps = limited(monkeypatch)
    async with cluster, cluster.client() as client:
        leader, *followers = await whole(cluster)
        for name in followers:
            cluster.silence(name, leader)
            heaps[name].size_bytes = MIB
        await until(lambda: all(cluster.nodes[name].status().memory_low for name in followers), "they are low")
        write = cluster.nodes[leader].submit(b"k=1")
        await asyncio.sleep(0.01)
        cluster.heal()
        assert await client.propose(b"-k") == b"ok"
        assert await write == b"ok"


async def tolerated(cluster):
    """The failures tolerated by `replog status` and by the metric, and the notes of the status."""
    async with ClusterCalls(list(cluster.addresses.values()), 30, tls="") as calls:
        report = report_of(await calls.statuses())
    metric = cluster.nodes[report.leader].registry.get_sample_value("replog_failures_tolerated")
    return report.failures_tolerated, metric, " ".join(report.notes)


@virtual
async def test_a_voter_that_is_low_on_memory_adds_no_fault_tolerance_and_the_refusal_is_true(monkeypatch):
    cluster, heaps = limited(monkeypatch)
    async with cluster, cluster.client() as client:
        leader, small, other = await whole(cluster)
        heaps[leader].limit_bytes = heaps[other].limit_bytes = 100 * MIB
        assert (await tolerated(cluster))[:2] == (1, 1)
        for number in range(160):
            await client.propose(b"k%d=%s" % (number, VALUE))
            await asyncio.sleep(0.02)

        *figures, notes = await tolerated(cluster)

        assert (figures, f"{small}: lags or is short of space" in notes) == ([0, 0], True)
        await cluster.stop(other)
        await asyncio.sleep(1.2)
        with pytest.raises(DiskFull, match=f"{small} is behind") as refusal:
            await client.propose(b"a=1")
        assert "still work" not in str(refusal.value)
        heaps[small].limit_bytes = 100 * MIB
        await cluster.start(other)
        await whole(cluster)
        await asyncio.sleep(3)
        assert (await tolerated(cluster))[:2] == (1, 1)


@virtual
async def test_a_voter_that_answers_but_stays_behind_adds_no_fault_tolerance(monkeypatch):
    cluster, _ = limited(monkeypatch)
    async with cluster, cluster.client() as client:
        _, stuck, _ = await whole(cluster)
        rollout = cluster.nodes[stuck]._group.owner.replica.rollout
        rollout.is_draining = True  # it drops appends, and answers heartbeats
        await client.propose(b"k=1")
        assert (await tolerated(cluster))[:2] == (1, 1)

        await asyncio.sleep(10)

        assert (await tolerated(cluster))[:2] == (0, 0)
        rollout.is_draining = False
        await asyncio.sleep(2)
        assert (await tolerated(cluster))[:2] == (1, 1)
