"""Snapshots keep a replay short, however slow commands are."""

import asyncio

import pytest

from tests.simulation.disks.support import Pairs, cluster_of, virtual

APPLY_SECONDS = 0.05


class Costly(Pairs):
    """Its commands and snapshots take virtual time. It counts both since its start."""

    snapshot_seconds = 0.0

    def __init__(self):
        super().__init__()
        self.applied = self.snapshots = 0

    def apply(self, entry):
        asyncio.get_running_loop().block(APPLY_SECONDS)
        self.applied += 1
        return super().apply(entry)

    def snapshot(self):
        asyncio.get_running_loop().block(self.snapshot_seconds)
        self.snapshots += 1
        return super().snapshot()


async def write(cluster, count, name="n1"):
    for number in range(count):
        await cluster.nodes[name].propose(b"%d=" % number)


async def replayed_seconds(cluster):
    await asyncio.sleep(1)
    cluster.kill("n1")
    await cluster.start("n1")
    await cluster.nodes["n1"].read_barrier(timeout=60)
    return cluster.nodes["n1"].state_machine.applied * APPLY_SECONDS


@pytest.mark.parametrize(
    ("options", "low", "high"),
    [
        ({}, 0, 4),
        ({"snapshot_replay_seconds": 6}, 4, 6),
        ({"snapshot_replay_seconds": 0}, 10, 11),
        ({"snapshot_entries": 0, "snapshot_bytes": 0}, 10, 11),
    ],
)
@virtual
async def test_few_but_slow_commands_are_replayed_only_within_the_limit(options, low, high):
    async with cluster_of(Costly, count=1, **options) as cluster:
        await write(cluster, 210)

        assert low <= await replayed_seconds(cluster) <= high
        assert len(cluster.nodes["n1"].state_machine.pairs) == 210


@pytest.mark.long
@pytest.mark.parametrize(("entries", "retained", "kept"), [(1_000_000, 2, 400), (150, 2, 150), (100, 4, 300)])
@virtual
async def test_such_a_snapshot_keeps_as_much_log_as_the_other_thresholds_would(entries, retained, kept):
    options = {
        "snapshot_replay_seconds": 2,
        "snapshot_entries": entries,
        "snapshots_retained": retained,
        "trailing_entries": 0,
        "segment_bytes_max": 4096,
    }
    async with cluster_of(Costly, count=1, **options) as cluster:
        for _ in range(400):
            await cluster.nodes["n1"].propose(b"k=" + b"v" * 200)

        status = cluster.nodes["n1"].status()
        assert status.snapshot_index > 350
        assert kept <= status.last_index - status.first_index <= kept + 70


@pytest.mark.long
@virtual
async def test_slow_snapshots_take_a_small_share_of_the_time_and_follow_on_an_idle_node(monkeypatch):
    monkeypatch.setattr(Costly, "snapshot_seconds", 0.05)
    monkeypatch.setattr("tests.simulation.test_short_replay.APPLY_SECONDS", 0.005)
    async with cluster_of(Costly, count=1, snapshot_replay_seconds=0.01) as cluster:
        began = asyncio.get_running_loop().time()
        await write(cluster, 600)
        seconds = asyncio.get_running_loop().time() - began

        assert 0.05 < cluster.nodes["n1"].state_machine.snapshots * 0.05 / seconds < 0.2
        assert await replayed_seconds(cluster) <= 0.1


@virtual
async def test_a_snapshot_that_blocks_the_node_is_not_repeated_early(monkeypatch):
    monkeypatch.setattr(Costly, "snapshot_seconds", 0.2)
    async with cluster_of(Costly, count=1) as cluster:
        await write(cluster, 200)

        assert cluster.nodes["n1"].state_machine.snapshots == 1


@virtual
async def test_a_state_machine_with_its_own_storage_gets_no_early_snapshot():
    class Durable(Costly):
        def durable_index(self):
            return 0

    async with cluster_of(Durable, count=1) as cluster:
        await write(cluster, 100)

        assert cluster.nodes["n1"].state_machine.snapshots == 0
