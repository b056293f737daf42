"""A node keeps space free for copies of a state on disk."""

from __future__ import annotations

import asyncio

import pytest

from replog.config import KIB, MIB
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import cluster_of, until, virtual
from tests.simulation.disks.test_disk_state import Journal
from tests.simulation.disks.test_full_disks import fill, small

ROW = bytes(16 * KIB)


async def fill_a_database():
    """Its file is outside the virtual disk, which must have space for the two copies."""
    async with small(cluster_of(Journal, 1)) as cluster, cluster.client() as client:

        async def write(number):
            assert 2 * number * len(ROW) < MIB, "a snapshot no longer fits"
            await client.propose(ROW)
            await asyncio.sleep(0.05)

        assert await fill(write) * len(ROW) > MIB // 4
        cluster.disks["n1"].free_bytes -= MIB // 4
        await until(lambda: "disk_reserve_for_state" in cluster.nodes["n1"].status().disk_low, "the status says why")


def test_writes_are_refused_while_a_snapshot_still_fits():
    run(fill_a_database(), seed=1)


@pytest.mark.parametrize(
    "edit",
    [
        Edit("replog.replica.disk_space", "SpaceGuard._snapshot_bytes_max", "self._files_bytes -", "0 -"),
        Edit("replog.sqlite.space", "PageUsage.needed_bytes", "2 * self.used_bytes", "self.used_bytes"),
    ],
    ids=["no copy", "one copy"],
)
def test_the_scenario_finds_a_smaller_reserve(edit):
    with edited(edit), pytest.raises(AssertionError, match="no longer fits"):
        run(fill_a_database(), seed=1)


@virtual
async def test_without_that_reserve_the_state_may_outgrow_the_free_space():
    async with small(cluster_of(Journal, 1, disk_reserve_for_state=False)) as cluster, cluster.client() as client:
        for _ in range(MIB // len(ROW)):
            await client.propose(ROW)
            await asyncio.sleep(0.05)
        assert await client.query(b"") == b"64"
