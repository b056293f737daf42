"""A node reports a fence only once it is durable, also if the first write found the disk full."""

import asyncio

import pytest

from replog.storage.data_directory import DiskStorage
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import run
from tests.machinery.mutants.planting import edit, edited
from tests.simulation.disks.support import cluster_of, repairs, until, whole


async def fenced_while_the_disk_is_full():
    async with cluster_of() as cluster:
        leader, survivor, victim = await whole(cluster)
        await cluster.stop(survivor)
        cluster.kill(leader)
        disk = cluster.disks[survivor]
        execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)
        await asyncio.sleep(2)

        cluster.disks[victim].free_bytes = 0
        await cluster.start(survivor)
        await until(lambda: repairs(cluster.nodes[victim]).get("disk_full"))
        cluster.disks[victim].free_bytes = None
        await until(lambda: cluster.nodes[victim].status().fenced_by_epoch)
        await asyncio.sleep(1)
        cluster.kill(survivor)
        cluster.kill(victim)
        await cluster.start(leader, victim)
        await asyncio.sleep(5)

        assert not cluster.leaders(), "unsafe: the old cluster continues"


def test_a_fence_survives_a_crash():
    run(fenced_while_the_disk_is_full(), seed=1)
    mutant = edit(DiskStorage._persist_note, "self._kept.state.epoch", "self._kept.epoch")
    with edited(mutant), pytest.raises(AssertionError, match="unsafe"):
        run(fenced_while_the_disk_is_full(), seed=1)
