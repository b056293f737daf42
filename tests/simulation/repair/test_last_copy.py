"""What a repair sets aside is deleted only once the log provably has it."""

import asyncio
import copy
import itertools
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from unittest.mock import patch

import pytest

from replog.config import NodeConfig
from replog.replica.admission.leaders import LeaderVerifier
from replog.replica.admission.own_claims import OwnClaims
from replog.replica.replica import ReplicaConfig
from replog.storage import hard_state
from replog.storage.corruption.evidence import Evidence
from replog.storage.corruption.salvage import SalvagePlan
from replog.storage.snapshots.format import snapshot_name
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.testing.disks.virtual import PowerCut, open_virtual_storage
from replog.testing.shell import run
from replog.types import EntryId, EntryKind
from tests.machinery.disks.storage_samples import CODEC
from tests.machinery.mutants import Edit, edited
from tests.simulation.disks.support import run_with_seeds, until
from tests.simulation.repair.scene import CORRUPTIONS, OPTIONS, command, scene_with
from tests.support.founding import found_without_the_rest
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")


def copies(scene, name, data):
    return [path for path in scene.cluster.disks[name].paths() if data in scene.read(name, path)]


async def split_directory(commands=120):
    """The disk of a node that has split its log at command 5, and the settings to open it."""
    async with scene_with(commands) as scene:
        await scene.cluster.stop()
        scene.flip("n1", 5)
        node = NodeConfig(node_id="n1", data_dir="data", preallocate=False, **OPTIONS)
        disk, config = scene.cluster.disks["n1"], ReplicaConfig(cluster=scene.cluster.config, node=node)
        open_virtual_storage(disk, config).close()
        return disk, config


async def salvage_of_another_log(scene, name):
    """Give the node a closed salvage with other entries, at indexes and terms that its log has."""
    term = scene.cluster.nodes[name].term
    await scene.cluster.stop(name)
    disk, none, end = scene.cluster.disks[name], EntryId(0, 0), EntryId(term, 14)
    header = scene.read(name, scene.paths(name, ".wal")[0])[:8] + (10).to_bytes(8, "little")
    frames = CODEC.encode(10, term, EntryKind.COMMAND, [b"the last copy"] * 5)
    disk.create(f"data/wal/salvage-1-{10:020d}").pwrite(header + frames.buffer, 0)
    plan = SalvagePlan(EntryId(term, 9), end, end, none, segment=10, offset=0, restart=0)
    disk.create(f"data/wal/salvage-1{plan.encoded()}.open")


async def same_terms_in_another_history():
    async with scene_with(commands=30) as scene:
        _, name, _ = await scene.roles()
        await salvage_of_another_log(scene, name)

        await scene.cluster.start(name)
        await asyncio.sleep(5)

        assert copies(scene, name, b"the last copy") == [f"data/wal/broken-salvage-1-{10:020d}"], "unsafe"
        assert "entries 10 to 14, which may have been acknowledged" in scene.said(name, "log_set_aside")
        assert not scene.said(name, "log_repaired")


@asynccontextmanager
async def without_samples():
    """A sample that reaches the differing entries fences the node before its repair begins."""
    with (
        patch.object(OwnClaims, "_sampled", lambda *_: None),
        patch.object(LeaderVerifier, "_has_sample", lambda *_: True),
    ):
        yield


async def own_entries_in_a_foreign_log():
    """The node has appended its salvage to a log whose leader has other entries of that term."""
    async with without_samples(), scene_with(commands=30) as scene:
        _, name, _ = await scene.roles()
        await salvage_of_another_log(scene, name)
        path = scene.paths(name, ".wal")[0]
        scene.truncate(name, path, 16 + CODEC.codec.skip(scene.read(name, path)[16:], 0, 9)[1])
        scene.remove(name, "data/applied", "data/outcomes", *scene.paths(name, ".wal")[1:])
        disk = scene.cluster.disks[name]
        hard_state.store(disk, "data", replace(hard_state.load(disk, "data"), durable_index=9))
        scene.cluster.cut(name)

        await scene.cluster.start(name)
        await until(lambda: scene.cluster.nodes[name].status().last_index == 14)
        scene.cluster.heal()
        await asyncio.sleep(10)

        # An append that overlaps those entries may fence the node first, which changes no file.
        kept = "salvage" if scene.cluster.nodes[name].status().fenced else "broken-salvage"
        assert any(kept in path for path in copies(scene, name, b"the last copy")), "unsafe"
        assert not scene.said(name, "log_repaired")


async def compact_beyond(scene):
    await scene.write(100)
    for node in scene.cluster.nodes.values():
        await node.take_snapshot()


async def snapshot_of_another_leader_of_that_term():
    async with scene_with(commands=30) as scene:
        _, name, _ = await scene.roles()
        await salvage_of_another_log(scene, name)
        await compact_beyond(scene)
        disk = scene.cluster.disks[name]
        scene.remove(name, "data/applied", *scene.paths(name, ".wal"))  # so it does not know its nonce

        await scene.cluster.start(name)
        await asyncio.sleep(30)

        assert any(b"the last copy" in data for data in disk.files().values()), "unsafe"
        assert scene.said(name, "log_set_aside")


async def uncommitted_when_restored():
    """A repaired log may yet be overwritten, so the salvage stays until it is committed."""
    async with scene_with(commands=10) as scene:
        cluster, old = scene.cluster, await scene.cluster.leader()
        await overwritten_tail(scene, old, b"never committed", corrupt=lambda: scene.flip(old, 5))

        assert copies(scene, old, b"never committed") == scene.paths(old, "broken-tail") != [], "unsafe"
        assert "not known to have been committed" in scene.said(old, "log_set_aside")
        assert scene.said(old, "log_repaired")
        assert not cluster.nodes[old].not_ready_reason()


async def overwritten_tail(scene, old, payload, corrupt):
    cluster = scene.cluster
    cluster.cut(old)
    doomed = [cluster.nodes[old].submit(payload + b"%d" % number) for number in range(3)]
    await asyncio.sleep(0.1)
    cluster.kill(old)
    for each in doomed:
        each.exception()
    corrupt()
    await asyncio.sleep(3)
    await scene.write(5)
    cluster.heal()
    await cluster.start(old)
    await asyncio.sleep(10)


def _disposal(method, old, new):
    return Edit("replog.replica.repair.disposal", f"Disposal.{method}", old, new)


MUTANTS = {
    same_terms_in_another_history: _disposal("step", "copy == sample.buffer", "True"),
    own_entries_in_a_foreign_log: _disposal("step", "reply.frames or copy", "copy"),
    snapshot_of_another_leader_of_that_term: _disposal("_verified_by_snapshot", " and is_same", ""),
    uncommitted_when_restored: _disposal("step", "end.index <= salvage.plan.last_kept", "True"),
}


@pytest.mark.long
@pytest.mark.parametrize("scenario", sweep(MUTANTS))
def test_entries_that_the_log_lacks_are_kept(scenario):
    run_with_seeds(scenario)


@pytest.mark.long
@pytest.mark.parametrize("scenario", sweep(MUTANTS))
def test_the_scenario_finds_its_mutant(scenario):
    with edited(MUTANTS[scenario]), pytest.raises(AssertionError, match="unsafe"):
        run_with_seeds(scenario)


@pytest.mark.long
@pytest.mark.parametrize("writes", sweep([3, 60]))
@pytest.mark.parametrize("has_hard_state", sweep([False, True]))
def test_the_copy_survives_a_cluster_that_wiped_nodes_have_founded(has_hard_state, writes):
    async def main():
        async with scene_with(commands=20, corrupt_bytes_max=0) as scene:
            cluster = scene.cluster
            await cluster.stop()
            cluster.disks["n3"].flip_bits(scene.paths("n3", ".wal")[0], 40, 1)
            if not has_hard_state:
                scene.remove("n3", "data/hard_state")
            for name in ("n1", "n2"):
                cluster.disks[name].wipe()
            await found_without_the_rest(cluster, "n1", "n2")  # they cannot know of the third
            scene.written = 1000
            await scene.write(writes)

            await cluster.start("n3")
            for _ in range(3):
                await asyncio.sleep(10)
                for name in cluster.leaders():
                    cluster.kill(name)
                    await cluster.start(name)
            await asyncio.sleep(10)

            assert all(copies(scene, "n3", command(number)) for number in range(20))

    run(main())


@pytest.mark.parametrize("number", [10, 50], ids=["nonce in the salvage", "nonce in the log"])
@pytest.mark.parametrize("version", [4, 5])
def test_a_snapshot_proves_that_it_has_the_entries_by_their_nonce(version, number):
    async def main():
        async with scene_with(cluster_version_max=version) as scene:
            _, behind, _ = await scene.roles()
            await scene.cluster.stop(behind)
            scene.flip(behind, number)
            await compact_beyond(scene)

            await scene.cluster.start(behind)

            await until(lambda: scene.said(behind, "log_repaired" if version == 5 else "log_set_aside"))
            assert bool(scene.paths(behind, "broken-salvage")) == (version == 4)
            await scene.check_everything_is_served(may_keep=True)

    run(main())


@pytest.mark.long
def test_overwritten_tails_do_not_accumulate():
    async def main():
        async with scene_with(corrupt_bytes_max=0) as scene:
            for number in range(3):
                if await scene.cluster.leader() != "n1":
                    await scene.cluster.nodes[await scene.cluster.leader()].transfer_leadership("n1")
                await scene.write(1)

                await overwritten_tail(scene, "n1", b"tail %d " % number, corrupt=lambda: scene.flip("n1", 5))

                kept = scene.paths("n1", "broken-")
                assert {path.rpartition("-")[0] for path in kept} == {f"data/wal/broken-tail-{number + 1}"}
                assert len(kept) <= 2
            await scene.check_everything_is_served()

    run(main())


def test_a_single_node_keeps_the_entries_after_a_zeroed_sector():
    async def main():
        async with scene_with(commands=1, count=1, segment_bytes_max=1 << 20) as scene:
            await scene.write(60)
            scene.cluster.kill("n1")
            scene.remove("n1", "data/applied")  # so it may be a torn write
            CORRUPTIONS["zeroed block"](scene, "n1", *scene.find("n1", 30))

            await scene.cluster.start()

            (kept,) = copies(scene, "n1", command(60))
            assert kept in scene.said("n1", "log_set_aside")

    run(main())


def holds_the_last_command(disk):
    return any(command(119) in data for data in disk.files().values())


def test_files_whose_marker_is_lost_are_kept():
    disk, config = run(split_directory())
    disk.remove(next(path for path in disk.paths() if path.endswith(".open")))

    open_virtual_storage(disk, config)

    assert holds_the_last_command(disk)


def test_a_later_salvage_does_not_overwrite_a_kept_one():
    disk, config = run(split_directory())
    storage = open_virtual_storage(disk, config)
    storage.repairer.salvages[0].keep()
    storage.close()
    kept = {path: data for path, data in disk.files().items() if "broken-" in path}
    disk.flip_bits(next(path for path in disk.paths() if path.endswith(".wal")), 300, 1)

    open_virtual_storage(disk, config).repairer.salvages[0].keep()

    assert kept.items() < {path: data for path, data in disk.files().items() if "broken-" in path}.items()


@pytest.mark.parametrize("tail_from", [0, 100])
def test_a_power_cut_while_a_salvage_is_set_aside_loses_nothing(tail_from):
    original, config = run(split_directory())
    for fuse in itertools.count():
        disk = copy.deepcopy(original)
        disk.random.seed(fuse)
        storage = open_virtual_storage(disk, config)
        disk.fuse = fuse
        with suppress(PowerCut):
            (salvage,) = storage.repairer.salvages
            storage.repairer.close_salvage(salvage)
            storage.repairer.keep_salvage(salvage, tail_from)
            break
        disk.power_cut(0.5)

        open_virtual_storage(disk, config)

        assert holds_the_last_command(disk)
    assert fuse > 8


@pytest.mark.parametrize(
    ("snapshot_index", "others", "is_kept"),
    [(49, [], True), (50, [], False), (50, [f"broken-salvage-1-{51:020d}"], True)],
)
def test_a_corrupt_snapshot_is_pruned_only_once_a_valid_one_covers_it(snapshot_index, others, is_kept):
    damaged = f"data/snapshots/{snapshot_name(50, 1)}.damaged"
    contents = {damaged: b"state", **{f"data/wal/{name}": b"" for name in others}}
    files = MemoryFileSystem(contents, ["data", "data/wal", "data/snapshots"])

    Evidence(files, "data", bytes_max=0).prune(snapshot_index)

    assert files.exists(damaged) == is_kept
