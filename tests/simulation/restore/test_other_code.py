"""Backups during a change of code, and restores with other code than the backup's."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from replog import NodeConfig
from replog.backup.archive import ArchiveWriter
from replog.backup.folder import FolderStore
from replog.errors import ReplayDiverged, Unavailable
from replog.restore import plan_restore, restore_node
from replog.storage import outcomes, restore
from replog.testing import virtual_time
from tests.simulation.disks.support import Never
from tests.simulation.rollout.shop import PRICES, Shops, as_custom, as_object, as_opaque, as_sqlite
from tests.support.sweeps import sweep

pytestmark = pytest.mark.slow


async def back_up(node, path):
    async with node._exporter.export(fresh=False) as export:
        writer = ArchiveWriter(FolderStore(str(path)).upload(""), export.manifest)
        writer.begin()
        async for block in export.blocks:
            writer.add(block.data)
        writer.commit()
    return plan_restore(path)


async def restore_all(shops, plan, version):
    """The power fails directly after the restore."""
    await shops.stop()
    for name, disk in shops.disks.items():
        config = NodeConfig(node_id=name, data_dir="data", segment_bytes_max=4096, preallocate=False)
        restore_node(plan, shops.config, config, force=True, filesystem=disk)
        disk.power_cut(keep=0)
    with suppress(ReplayDiverged):
        await shops.deploy(version)


@asynccontextmanager
async def restored(kind, count, version, path):
    async with Shops(kind, count) as shops:
        await shops.nodes["n1"].read_barrier()
        await shops.nodes["n1"].take_snapshot()
        for _ in range(3):
            await shops.order(shops.nodes["n1"])
        await restore_all(shops, await back_up(shops.nodes["n1"], path), version)
        yield shops


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("kind", [as_object, as_sqlite])
@virtual_time
async def test_other_code_with_the_same_outcomes_serves_the_backup(kind, count, tmp_path):
    async with restored(kind, count, "refactored", tmp_path / "b") as shops:
        await shops.check("refactored", is_routine=kind is not as_sqlite)


@pytest.mark.parametrize("remedy", ["old code", "accept"])
@pytest.mark.parametrize("count", sweep([1, 3]))
@pytest.mark.parametrize("kind", [as_object, as_sqlite, as_custom, as_opaque])
@virtual_time
async def test_code_with_other_outcomes_never_serves_and_each_remedy_works(kind, count, remedy, tmp_path):
    async with restored(kind, count, "fixed", tmp_path / "b") as shops:
        for _ in range(500):
            assert all(node.not_ready_reason() for node in shops.nodes.values())
            await asyncio.sleep(0.01)
        if count > 1:
            assert "code version old" in shops.blocked()[0]
        await shops.stop()

        if remedy == "accept":
            shops.accept("n1")
            shops.seen |= dict.fromkeys([2, 3, 4], PRICES["fixed"])
        version = "fixed" if remedy == "accept" else "old"
        await shops.deploy(version)
        await shops.check(version, is_routine=False)


@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_without_a_digest_equal_results_do_not_verify_other_code(count, tmp_path):
    async with restored(as_custom, count, "refactored", tmp_path / "b") as shops:
        await asyncio.sleep(5)
        assert all(node.not_ready_reason() for node in shops.nodes.values())
        await shops.stop()

        shops.accept("n1")

        await shops.start()
        await shops.check("refactored", is_routine=False)


@pytest.mark.long
def test_a_scenario_finds_the_mutant_that_does_not_sync_the_outcomes(tmp_path, monkeypatch):
    def store_without_sync(fs, directory, marks):
        file = outcomes.OutcomesFile(fs, directory)
        for mark in marks:
            file.add(mark)

    monkeypatch.setattr(restore, "store_marks", store_without_sync)
    with pytest.raises(Never):
        test_other_code_with_the_same_outcomes_serves_the_backup(as_object, 3, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("version", ["refactored", "fixed"])
@virtual_time
async def test_neither_a_provisional_state_nor_its_snapshot_is_backed_up(version, tmp_path):
    async with Shops(as_object) as shops:
        leader, first, second = await shops.by_role()
        await shops.roll(version, first)
        await shops.order(shops.nodes[leader])
        await asyncio.sleep(1)
        provisional = await shops.nodes[first].take_snapshot()
        with pytest.raises(Unavailable, match="other code"):
            await back_up(shops.nodes[first], tmp_path / "refused")
        await shops.roll(version, second, leader)
        await shops.check(version)

        plan = await back_up(shops.nodes[first], tmp_path / "b")

        assert plan.snapshot_index > provisional.index
        assert f"code version: {version}" in plan.describe()
        await restore_all(shops, plan, version)
        await shops.check(version)


@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_a_restored_cluster_that_has_served_can_be_edited_like_any_other(count, tmp_path):
    async with restored(as_custom, count, "old", tmp_path / "b") as shops:
        await shops.ready()
        await shops.order(shops.nodes["n1"])
        await asyncio.sleep(1)
        for name in shops.names:
            shops.kill(name)
        await shops.deploy("refactored")
        await shops.check("refactored", is_routine=False)
