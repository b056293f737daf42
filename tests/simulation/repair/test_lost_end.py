"""A node that can prove that its log has lost its end does not start as if it had not."""

import asyncio
import re

import pytest

from replog import wal
from replog.config import MIB
from replog.errors import CommittedEntriesLost, HardStateCorrupt, WalCorrupt
from replog.raft.rules.membership import AddLearner
from replog.storage.corruption.offline_repair import plan_repair, repair
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.shell import VirtualCluster, run
from tests.machinery.mutants import Edit, edited
from tests.simulation.disks.support import until
from tests.simulation.repair.scene import OPTIONS, Commands, Scene, command, scene_with
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")

LARGE = {"segment_bytes_max": 65_536, "preallocate": True}
_HEAD_BYTES = 45
_BOUND = "replog.storage.truncation_bound"
CUTS = {
    "within an entry": lambda at: at,
    "between entries": lambda at: at - _HEAD_BYTES,
    "after the header": lambda _: 16,
    "within the header": lambda _: 7,
    "to nothing": lambda _: 0,
}


async def shrunken_follower(cut="within an entry"):
    """Two nodes have committed entries. One is down, and the other's segment has shrunk."""
    async with scene_with(commands=10, **LARGE) as scene:
        cluster = scene.cluster
        leader, victim, lagging = await scene.roles()
        await cluster.stop(lagging)
        await scene.write(10)
        cluster.kill(leader)
        cluster.kill(victim)
        scene.remove(victim, "data/applied")  # under load it is thousands of entries behind
        path, at = scene.find(victim, 15)
        scene.truncate(victim, path, CUTS[cut](at))

        await cluster.start(victim, lagging)
        await asyncio.sleep(20)

        assert not cluster.leaders(), "unsafe: a leader lacks committed entries"
        assert "has shrunk from 65536" in scene.said(victim, "log_corrupt")
        await cluster.start(leader)
        await until(lambda: scene.said(victim, "log_repaired"))
        await scene.check_everything_is_served()


@pytest.mark.long
@pytest.mark.parametrize("cut", sweep(CUTS, always=["within an entry"]))
def test_a_node_whose_segment_has_shrunk_waits_for_the_good_copy(cut):
    run(shrunken_follower(cut))


async def hole_in_a_large_entry():
    options = OPTIONS | {"segment_bytes_max": 2 * MIB}
    async with VirtualCluster(Commands, cluster_options={"entry_bytes_max": 2 * MIB}, node_options=options) as cluster:
        scene = Scene(cluster)
        await scene.write(1)
        leader, victim, lagging = await scene.roles()
        await cluster.stop(lagging)
        await cluster.nodes[leader].propose(b"x" * (MIB + 4096), timeout=30)
        await scene.write(3)
        cluster.kill(leader)
        cluster.kill(victim)
        scene.remove(victim, "data/applied")
        path, at = scene.find(victim, 1)
        scene.overwrite(victim, path, at // 512 * 512 - 1024, bytes(512))

        await cluster.start(victim, lagging)
        await asyncio.sleep(20)

        assert not cluster.leaders(), "unsafe: a leader lacks committed entries"
        await cluster.start(leader)
        await until(lambda: scene.said(victim, "log_repaired"))
        assert (await cluster.nodes[victim].query(b"", timeout=30)).endswith(command(3))


@pytest.mark.long
def test_a_zeroed_sector_late_in_a_large_entry_is_noticed():
    run(hole_in_a_large_entry())


async def two_holes():
    """The peer that is left can repair the first corrupt entry, but lacks the second."""
    async with scene_with(commands=1, **LARGE) as scene:
        cluster = scene.cluster
        leader, victim, lagging = await scene.roles()
        await cluster.nodes[leader].propose_many([command(1) + b"x" * 2048, command(2)], timeout=30)
        await asyncio.sleep(0.1)
        await cluster.stop(lagging)
        await cluster.nodes[leader].propose(command(3) + b"x" * 2048, timeout=30)
        cluster.kill(leader)
        cluster.kill(victim)
        scene.remove(victim, "data/applied")
        for number in (1, 3):
            path, at = scene.find(victim, number)
            scene.overwrite(victim, path, at // 512 * 512 + 1024, bytes(512))

        await cluster.start(victim, lagging)
        await asyncio.sleep(20)

        assert not cluster.leaders(), "unsafe: a leader lacks committed entries"
        await cluster.start(leader)
        await until(lambda: scene.said(victim, "log_repaired"))
        assert command(3) in await cluster.nodes[victim].query(b"", timeout=30)


@pytest.mark.long
def test_a_corrupt_entry_after_the_last_intact_one_counts_in_a_repair():
    run(two_holes())


async def torn_follower():
    """Its disk cannot tell how many entries the zeros have replaced. It was only one."""
    async with scene_with(commands=1, **LARGE) as scene:
        cluster = scene.cluster
        leader, victim, _ = await scene.roles()
        await cluster.nodes[leader].propose(command(1) + b"x" * 4096, timeout=30)
        await asyncio.sleep(0.5)
        cluster.kill(leader)
        cluster.kill(victim)
        scene.remove(victim, "data/applied")
        path, at = scene.find(victim, 1)
        scene.overwrite(victim, path, at - _HEAD_BYTES, bytes(2048 - (at - _HEAD_BYTES) % 512))

        await cluster.start(victim)
        await asyncio.sleep(20)

        assert cluster.leaders(), "unavailable"


@pytest.mark.long
def test_a_torn_write_allows_a_failover_that_a_bound_by_size_would_block():
    run(torn_follower())
    by_size = Edit(_BOUND, "last_in_tail", "_UNCOUNTED_BYTES_MAX", "0")
    with edited(by_size), pytest.raises(AssertionError, match="unavailable"):
        run(torn_follower())


async def nothing(_):
    pass


async def demote_the_others(scene):
    await scene.cluster.nodes[await scene.cluster.leader()].transfer_leadership("n1")
    node = scene.cluster.nodes["n1"]
    await until(lambda: scene.cluster.leaders() == ["n1"])
    await node.change_membership([AddLearner(node=name, stays=True) for name in ("n2", "n3")])


async def recover(scene):
    await scene.cluster.stop()
    disk = scene.cluster.disks["n1"]
    execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)
    await scene.cluster.start("n1")


SITUATIONS = {
    "a single node": (1, {}, nothing),
    "cluster version 3": (3, {"cluster_version_max": 3}, nothing),
    "a sole voter with learners": (3, {}, demote_the_others),
    "after a quorum recovery": (3, {}, recover),
}


def contents(scene):
    return {path: scene.read("n1", path) for path in scene.cluster.disks["n1"].paths()}


def follow_the_remedy(disk, address=None):
    """Return what `replog recover` has said."""
    try:
        plan = plan_lost_quorum_recovery("data", address=address, fs=disk)
    except WalCorrupt as error:
        if "replog wal repair data/wal --yes" not in str(error):
            raise
        repair(disk, plan_repair(disk, wal.inspect(disk, "data/wal", wal.WalOptions())), wal.WalOptions())
        plan = plan_lost_quorum_recovery("data", address=address, fs=disk)
    execute_lost_quorum_recovery(plan, fs=disk)
    return plan.describe()


async def known_loss(situation="a single node", witness="applied"):
    count, options, prepare = SITUATIONS[situation]
    async with VirtualCluster(Commands, count=count, node_options=OPTIONS | LARGE | options) as cluster:
        scene = Scene(cluster)
        await scene.write(5)
        await prepare(scene)
        await scene.write(15)
        last = cluster.nodes["n1"].status().last_index
        for name in list(cluster.nodes):
            cluster.kill(name)
        scene.remove("n1", *{"data/applied", "data/extent"} - {f"data/{witness}"})
        path, at = scene.find("n1", 4 if prepare is recover else 10)  # before the recovery
        scene.truncate("n1", path, at)
        before, said = contents(scene), ""

        try:
            await cluster.start("n1")
        except CommittedEntriesLost as error:
            said = str(error)

        assert said, "unsafe: it has started"
        assert re.search(r"lacks entry \d+ and any later ones.*nothing was changed.*`replog recover data`", said)
        assert contents(scene) == before
        plan = follow_the_remedy(cluster.disks["n1"])
        assert (f"up to {last} may have been acknowledged" if witness == "applied" else "has shrunk") in plan
        for _ in range(2):
            await cluster.start("n1")
            kept = b"".join(map(command, range(4 if prepare is recover else 10)))
            assert await cluster.nodes["n1"].query(b"", timeout=30) == kept
            cluster.kill("n1")


@pytest.mark.parametrize("witness", sweep(["applied", "extent"]))
@pytest.mark.parametrize("situation", SITUATIONS)
def test_a_node_that_no_peer_can_repair_refuses_to_start_and_its_remedy_works(situation, witness):
    run(known_loss(situation, witness))


@pytest.mark.parametrize("size", [0, 7, 16])
def test_the_remedy_works_if_no_entry_is_left(size):
    async def main():
        async with scene_with(commands=5, count=1, **LARGE) as scene:
            scene.cluster.kill("n1")
            scene.truncate("n1", scene.paths("n1", ".wal")[-1], size)

            with pytest.raises(CommittedEntriesLost, match=r"lacks entry 1 and any later ones.*--address"):
                await scene.cluster.start()

            follow_the_remedy(scene.cluster.disks["n1"], scene.cluster.addresses["n1"])
            await scene.cluster.start()
            assert await scene.cluster.nodes["n1"].query(b"", timeout=30) == b""

    run(main())


def test_a_zeroed_sector_in_applied_entries_is_no_torn_write():
    async def main():
        async with scene_with(commands=1, count=1, **LARGE) as scene:
            await scene.write(40)
            last = scene.cluster.nodes["n1"].status().last_index
            scene.cluster.kill("n1")
            path, at = scene.find("n1", 20)
            scene.overwrite("n1", path, at // 512 * 512, bytes(512))
            before = contents(scene)

            with pytest.raises(CommittedEntriesLost, match=r"lacks entries \d+ to \d+"):
                await scene.cluster.start()

            assert contents(scene) == before
            assert f"up to {last} may have been acknowledged" in follow_the_remedy(scene.cluster.disks["n1"])
            await scene.cluster.start()
            assert command(10) in await scene.cluster.nodes["n1"].query(b"", timeout=30)

    run(main())


def test_a_single_node_does_not_forget_it_with_its_hard_state():
    async def main():
        async with scene_with(commands=1, count=1, **LARGE) as scene:
            await scene.write(20)
            scene.cluster.kill("n1")
            scene.remove("n1", "data/applied", "data/hard_state")
            scene.truncate("n1", *scene.find("n1", 10))

            with pytest.raises(HardStateCorrupt, match="corrupt or incomplete"):
                await scene.cluster.start()

    run(main())


def test_a_mark_that_an_older_release_left_at_a_recovery_is_no_evidence():
    async def main():
        async with scene_with(commands=1, count=1, **LARGE) as scene:
            await scene.write(20)
            scene.cluster.kill("n1")
            disk, mark = scene.cluster.disks["n1"], scene.read("n1", "data/applied")
            scene.truncate("n1", *scene.find("n1", 10))
            follow_the_remedy(disk)
            disk.create("data/applied").pwrite(mark, 0)

            await scene.cluster.start()

            assert command(9) in await scene.cluster.nodes["n1"].query(b"", timeout=30)

    run(main())


MUTANTS = {
    hole_in_a_large_entry: Edit(_BOUND, "possible_end", "range(start, end,", "range(start, start + 1,"),
    two_holes: Edit("replog.storage.corruption.survey", "Survey._ends", "self._at(possible)", "self._at(seen)"),
    shrunken_follower: Edit("replog.storage.corruption.survey", "Survey._ends", "if self._has_shrunk", "if False"),
    known_loss: Edit("replog.storage.corruption.startup", "StartupRepair.open", "survey.is_loss_proven", "False"),
}


@pytest.mark.parametrize("scenario", sweep(MUTANTS, always=()))
def test_the_scenario_finds_its_mutant(scenario):
    with edited(MUTANTS[scenario]), pytest.raises(AssertionError, match="unsafe"):
        run(scenario())
