"""A put that keeps its value is small in the log, and large in the state."""

import asyncio

import pytest

from replog import DiskFull
from replog.config import KIB, MIB
from replog.kv import KeyValueClient, KeyValueStore, Put
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, whole
from tests.simulation.disks.test_full_disks import small


async def copy_a_value(pause, is_stalled=False):
    async with small(cluster_of(KeyValueStore, 3)) as cluster, KeyValueClient(cluster.client()) as store:
        await store.put(b"k", bytes(64 * KIB))
        leader, *followers = await whole(cluster)
        for name in followers if is_stalled else ():
            cluster.silence(name, leader)
        writes = []
        for _ in range(24):
            writes.append(asyncio.ensure_future(store.transaction([], [Put(b"k", None)])))
            await asyncio.sleep(pause)
        results = await asyncio.gather(*writes, return_exceptions=True)
        assert any(isinstance(each, DiskFull) for each in results), "a snapshot no longer fits"
        if pause and not is_stalled:
            assert MIB // 4 < cluster.nodes[leader].state_machine.versions.size_bytes < 0.55 * MIB


@pytest.mark.parametrize(
    ("options", "edit"),
    [
        ((0,), Edit("replog.replica.proposals", "Proposals._append", "// 2", "* 0")),
        ((0.05,), Edit("replog.replica.disk_space", "SpaceGuard._snapshot_bytes_max", "2 * unlogged_bytes", "0")),
        ((0.005, True), Edit("replog.replica.proposals", "Proposals._append", "if unlogged_bytes:", "if False:")),
    ],
    ids=["at once", "applied", "in flight"],
)
def test_copies_are_refused_while_a_snapshot_still_fits(options, edit):
    run(copy_a_value(*options), seed=1)
    with edited(edit), pytest.raises(AssertionError, match="no longer fits"):
        run(copy_a_value(*options), seed=1)
