"""A hard state that is lost together with other parts of the directory."""

from __future__ import annotations

import asyncio
import errno
import struct

import pytest

from replog.errors import HardStateCorrupt
from replog.testing.disks.memory_files import MemoryFile
from replog.testing.shell import run
from tests.machinery.mutants.planting import Edit, edited
from tests.simulation.disks.support import lose_hard_state, repairs, virtual, whole
from tests.simulation.repair.scene import CORRUPTIONS, scene_with


@pytest.mark.parametrize(
    ("corruption", "number"),
    [("flipped bit", 10), ("missing segment", 60), ("zeroed block", 115), ("truncated segment", 115)],
)
@virtual
async def test_a_node_with_a_corrupt_log_and_no_hard_state_rejoins(corruption, number):
    async with scene_with() as scene:
        _, victim, _ = await scene.roles()
        before = scene.cluster.nodes[victim].status().incarnation
        lose_hard_state(scene.cluster, victim)
        CORRUPTIONS[corruption](scene, victim, *scene.find(victim, number))

        await scene.cluster.start(victim)

        await whole(scene.cluster)
        await scene.check_everything_is_served()
        assert scene.cluster.nodes[victim].status().incarnation != before


@pytest.mark.parametrize("lost", ["first segment", "snapshot"])
@virtual
async def test_a_node_without_its_hard_state_and_the_start_of_its_history_rejoins(lost):
    async with scene_with() as scene:
        _, victim, _ = await scene.roles()
        if lost == "snapshot":
            await scene.cluster.nodes[victim].take_snapshot()
        lose_hard_state(scene.cluster, victim)
        scene.remove(victim, scene.paths(victim, ".snap" if lost == "snapshot" else ".wal")[0])

        await scene.cluster.start(victim)

        await whole(scene.cluster)
        await scene.check_everything_is_served()


@pytest.mark.parametrize("zeroed_bytes", [300, 4096])
@virtual
async def test_the_same_holds_if_the_start_of_its_only_segment_is_zeroed(zeroed_bytes):
    async with scene_with(commands=20) as scene:
        _, victim, _ = await scene.roles()
        scene.cluster.kill(victim)
        scene.overwrite(victim, "data/hard_state", 0, bytes(1024))
        scene.overwrite(victim, scene.paths(victim, ".wal")[0], 0, bytes(zeroed_bytes))

        await scene.cluster.start(victim)

        await whole(scene.cluster)
        await scene.check_everything_is_served()


@virtual
async def test_nodes_that_have_all_lost_that_much_do_not_found_an_empty_cluster():
    async with scene_with() as scene:
        for name in scene.cluster.names:
            lose_hard_state(scene.cluster, name)
            scene.remove(name, scene.paths(name, ".wal")[0])

        await scene.cluster.start()

        await asyncio.sleep(10)
        assert not scene.cluster.leaders()
        assert all(len(scene.paths(name, "salvage")) > 1 for name in scene.cluster.names)


@virtual
async def test_a_hard_state_that_is_lost_during_a_log_repair_is_replaced():
    async with scene_with() as scene:
        cluster = scene.cluster
        leader, victim, _ = await scene.roles()
        await cluster.nodes[leader].transfer_leadership(victim)
        await scene.write(5)  # the salvage has a later term than the remaining log
        await cluster.stop()
        scene.flip(victim, 10)
        await cluster.start(victim)
        lose_hard_state(cluster, victim)

        await cluster.start()

        await whole(cluster)
        await scene.check_everything_is_served()


@virtual
async def test_an_unreadable_hard_state_is_replaced(monkeypatch):
    async with scene_with(commands=5) as scene:
        await scene.cluster.stop("n1")
        unreadable, pread = scene.cluster.disks["n1"].inodes["data/hard_state"], MemoryFile.pread

        def failing_pread(file, length, offset):
            if file.inode is unreadable:
                raise OSError(errno.EIO, "Input/output error")
            return pread(file, length, offset)

        monkeypatch.setattr(MemoryFile, "pread", failing_pread)

        await scene.cluster.start("n1")

        await whole(scene.cluster)
        assert "Input/output error" in scene.said("n1", "hard_state_replaced")


@virtual
async def test_hard_states_that_are_truncated_in_their_second_record_keep_their_votes():
    async with scene_with(commands=5) as scene:
        await scene.cluster.stop()
        for name, size in zip(scene.cluster.names, (512, 700, 1027), strict=True):
            scene.truncate(name, "data/hard_state", size)

        await scene.cluster.start()

        await scene.check_everything_is_served()
        assert [repairs(node) for node in scene.cluster.nodes.values()] == [{"hard_state_repaired": 1}] * 3


@pytest.mark.parametrize("corruption", ["missing segment", "truncated segment", "zeroed block"])
@virtual
async def test_a_sole_voter_without_its_hard_state_does_not_give_up_the_end_of_its_log(corruption):
    async with scene_with(count=1) as scene:
        await scene.cluster.stop()
        lose_hard_state(scene.cluster, "n1")
        CORRUPTIONS[corruption](scene, "n1", *scene.find("n1", 115))
        before = scene.cluster.disks["n1"].files()

        with pytest.raises(HardStateCorrupt, match="nothing was changed"):
            await scene.cluster.start()

        assert scene.cluster.disks["n1"].files() == before


async def a_majority_without_its_votes_elects_no_leader():
    """Their usable logs record no incarnations, so they accept each other."""
    async with scene_with(commands=5) as scene:
        cluster = scene.cluster
        await cluster.stop()
        for name, index in (("n1", 1), ("n2", 2)):
            lose_hard_state(cluster, name)
            path = scene.paths(name, ".wal")[0]
            head = struct.pack("<QQ", 1, index)  # its term and index
            cluster.disks[name].flip_bits(path, scene.read(name, path).index(head, 45 * (index - 1)), 1)
            await cluster.start(name)
        await asyncio.sleep(10)
        assert not cluster.leaders(), "a node that forgot its promises has voted"


def test_a_majority_without_its_votes_elects_no_leader():
    run(a_majority_without_its_votes_elects_no_leader(), seed=1)


@pytest.mark.long
def test_the_scenario_finds_a_salvage_that_is_not_sealed():
    edit = Edit(
        "replog.storage.corruption.lost_hard_state",
        "replace_hard_state",
        "log, SalvagePlan(",
        "log, survey.plan or SalvagePlan(",
    )
    # Otherwise the nodes disconnect as soon as their repaired logs record the old incarnations.
    without_recheck = Edit("replog.replica.peers.members", "Members.announce", "seen.get(node, number)", "number")
    with edited(edit, without_recheck), pytest.raises(AssertionError, match="voted"):
        run(a_majority_without_its_votes_elects_no_leader(), seed=1)
