"""A node that finds corruption at its start repairs it from the other members."""

import asyncio
import copy
import errno
import itertools
import re
from contextlib import suppress

import pytest

from replog.config import NodeConfig
from replog.errors import ReplogError, Unavailable, WalCorrupt
from replog.replica.replica import ReplicaConfig
from replog.storage.quorum_recovery import execute_lost_quorum_recovery, plan_lost_quorum_recovery
from replog.testing.disks.memory_files import MemoryFile
from replog.testing.disks.virtual import PowerCut, open_virtual_storage
from replog.testing.shell import VirtualCluster, run
from replog.testing.shell.hosts import HOST
from replog.testing.simulator.corruption import intact_entries
from replog.transport.transport import PeerTransport
from tests.simulation.disks.support import until
from tests.simulation.repair.scene import CORRUPTIONS, OPTIONS, Commands, Scene, command, scene_with
from tests.support.sweeps import sweep

pytestmark = pytest.mark.usefixtures("old_versions")


@pytest.mark.parametrize("how", sweep(CORRUPTIONS, always=["flipped bit", "missing segment"]))
def test_different_holes_on_all_nodes_are_repaired_without_a_leader(how):
    async def main():
        async with scene_with(commands=160) as scene:
            await scene.cluster.stop()
            for name, number in zip(scene.cluster.names, (10, 50, 90), strict=True):
                CORRUPTIONS[how](scene, name, *scene.find(name, number))

            await scene.cluster.start()

            await scene.check_everything_is_served()
            for name in scene.cluster.names:
                assert scene.cluster.nodes[name].status().repair_counts == {"log_corrupt": 1, "log_repaired": 1}

    run(main())


def test_only_the_missing_entry_is_transferred_and_its_bytes_are_kept():
    async def main():
        async with scene_with() as scene:
            _, follower, _ = await scene.roles()
            await scene.cluster.stop(follower)
            scene.flip(follower, 10)

            await scene.cluster.start(follower)

            await scene.check_everything_is_served()
            said = scene.said(follower, "log_repaired")
            assert re.search(r"\b1 entry from n\d", said), said
            assert "109 entries from this disk" in said
            (kept,) = scene.paths(follower, "corrupt/")
            assert b"<command 0010>" in scene.read(follower, kept)

    run(main())


@pytest.mark.parametrize("lost", [slice(-1, None), slice(None)], ids=["last segment", "whole log"])
@pytest.mark.parametrize("count", sweep([3, 2]))
def test_a_log_whose_end_is_unknown_is_refilled(lost, count):
    async def main():
        async with scene_with(count=count) as scene:
            follower = (await scene.roles())[1]
            scene.cluster.kill(follower)
            scene.remove(follower, *scene.paths(follower, ".wal")[lost])

            await scene.cluster.start(follower)

            await until(lambda: scene.said(follower, "log_repaired"))
            await scene.check_everything_is_served()

    run(main())


def test_zeroed_sectors_that_pass_for_torn_writes_on_all_nodes_lose_nothing():
    async def main():
        async with scene_with(commands=1, segment_bytes_max=1 << 20) as scene:
            await scene.write(60)  # the hard states have recorded an earlier end
            for name, number in zip(scene.cluster.names, (10, 25, 40), strict=True):
                scene.cluster.kill(name)
                scene.remove(name, "data/applied")
                CORRUPTIONS["zeroed block"](scene, name, *scene.find(name, number))

            await scene.cluster.start()

            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("number", sweep([50, 119]))
def test_without_a_good_copy_the_cluster_names_the_entry_and_waits_for_one(number):
    async def main():
        async with scene_with() as scene:
            cluster = scene.cluster
            index = cluster.nodes["n1"].status().last_index - 119 + number
            for name in cluster.names:
                cluster.kill(name)
            for name in cluster.names:
                scene.flip(name, number)

            await cluster.start()
            await asyncio.sleep(30)

            assert not cluster.leaders()
            assert cluster.nodes["n1"].status().corruption == (
                f"cannot repair entry {index} of the log: no good copy on n2, n3; "
                "to continue without what may be lost, see `replog recover DATA_DIR`"
            )
            with pytest.raises(Unavailable, match=f"entry {index} "):
                await cluster.nodes["n1"].query(b"", "stale")

            # Nothing was truncated: one good copy is enough, even if it turns up in a salvage.
            await cluster.stop("n3")
            for path in scene.paths("n3", "salvage"):
                if (at := scene.read("n3", path).find(b"<command %04d>" % number)) >= 0:
                    cluster.disks["n3"].flip_bits(path, at + 20, 1)
            await cluster.start("n3")
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_a_node_does_not_help_a_lagging_one_to_lose_what_only_a_stopped_one_has():
    async def main():
        async with scene_with(commands=10) as scene:
            cluster = scene.cluster
            leader, corrupt, lagging = await scene.roles()
            await cluster.stop(lagging)
            await scene.write(10)
            cluster.kill(leader)
            cluster.kill(corrupt)
            scene.flip(corrupt, 10)

            await cluster.start(corrupt, lagging)
            await asyncio.sleep(30)

            assert not cluster.leaders()
            assert f"no answer from {leader}" in cluster.nodes[corrupt].not_ready_reason()
            await cluster.start(leader)
            await scene.check_everything_is_served()

    run(main())


def test_a_corrupt_entry_that_was_never_committed_is_overwritten():
    async def main():
        async with scene_with(commands=10) as scene:
            cluster = scene.cluster
            old = await cluster.leader()
            cluster.cut(old)
            doomed = cluster.nodes[old].submit(b"never committed")
            await asyncio.sleep(0.1)
            cluster.kill(old)
            doomed.exception()
            path = scene.paths(old, ".wal")[-1]
            cluster.disks[old].flip_bits(path, scene.read(old, path).index(b"never committed"), 1)
            cluster.heal()

            await cluster.start(old)

            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("is_mutant", [False, True])
def test_recovery_is_not_advised_before_the_members_had_time_to_elect_a_leader(is_mutant, caplog, monkeypatch):
    """The corrupt entry was never committed, and its node is the first to return."""

    async def main():
        async with scene_with() as scene:
            cluster, (leader, *followers) = scene.cluster, await scene.roles()
            for name in followers:
                cluster.kill(name)
            with suppress(ReplogError):
                await cluster.nodes[leader].propose_many([command(998), command(999)], timeout=0.5)
            cluster.kill(leader)
            scene.flip(leader, 998)

            await cluster.start(leader)
            await asyncio.sleep(30)
            await cluster.start(*followers)

            await scene.check_everything_is_served(may_keep=True)

    if is_mutant:
        monkeypatch.setattr("replog.replica.repair.rebuild._ELECTIONS_AWAITED", 0)
    run(main())
    assert "no good copy on" in caplog.text
    assert ("replog recover" in caplog.text) == is_mutant


@pytest.mark.long
def test_entries_that_the_peers_have_compacted_come_as_a_snapshot_even_without_a_leader():
    async def main():
        async with scene_with() as scene:
            cluster = scene.cluster
            leader, donor, gone = await scene.roles()
            await cluster.nodes[donor].take_snapshot()
            await cluster.stop(donor, gone)
            cluster.nodes[leader].submit(b"").add_done_callback(asyncio.Future.exception)
            await asyncio.sleep(0.1)  # now its log is the longest, so the donor cannot lead
            cluster.kill(leader)
            scene.flip(leader, 10)

            await cluster.start(leader, donor)

            await scene.check_everything_is_served()
            assert cluster.nodes[leader].status().snapshot_index

    run(main())


@pytest.mark.long
def test_a_node_that_cannot_campaign_does_not_wait_for_a_dead_leader(monkeypatch):
    monkeypatch.setattr(PeerTransport, "_report_down", lambda *_: None)  # as after a quick restart

    async def main():
        async with scene_with(snapshot_chunk_bytes=256, snapshot_bytes_per_second=1024) as scene:
            cluster = scene.cluster
            leader, victim, lagging = await scene.roles()
            for node in cluster.nodes.values():
                await node.take_snapshot()
            await cluster.stop(lagging)  # so only the victim can be the next leader
            await scene.write(5)
            await cluster.stop(victim)
            scene.flip_snapshot(victim)
            await cluster.start(victim)
            await until(lambda: cluster.nodes[victim].status().leader == leader)

            cluster.kill(leader)
            await cluster.start(lagging)

            assert not cluster.nodes[victim].status().last_index
            await until(cluster.leaders, seconds=120)

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("victims", [("n1",), ("n1", "n2")])
def test_a_corrupt_snapshot_without_a_fallback_is_replaced(victims):
    async def main():
        async with scene_with() as scene:
            for node in scene.cluster.nodes.values():
                await node.take_snapshot()
            await scene.write(5)
            await scene.cluster.stop()
            for name in victims:
                scene.flip_snapshot(name)

            await scene.cluster.start()

            await scene.check_everything_is_served()
            assert all(scene.said(name, "snapshot_replaced") for name in victims)

    run(main())


def test_a_single_node_repairs_what_its_snapshot_covers_and_refuses_the_rest_unchanged():
    async def main():
        async with scene_with(count=1, trailing_entries=1000) as scene:
            cluster, disk = scene.cluster, scene.cluster.disks["n1"]
            await cluster.nodes["n1"].take_snapshot()
            await scene.write(5)
            await cluster.stop()
            scene.flip("n1", 10)
            await cluster.start()
            await scene.check_everything_is_served()

            await cluster.stop()
            scene.flip("n1", 122)
            before = {path: scene.read("n1", path) for path in disk.paths()}
            with pytest.raises(WalCorrupt, match="nothing was changed"):
                await cluster.start()
            assert {path: scene.read("n1", path) for path in disk.paths()} == before

    run(main())


@pytest.mark.parametrize("how", ["flipped bit", "segment header"])
def test_a_node_that_is_corrupt_and_full_spends_its_reserve_on_the_repair(how):
    async def main():
        options = {"segment_bytes_max": 1 << 20, "preallocate": how == "segment header", "disk_reserve_bytes": 1 << 18}
        async with VirtualCluster(Commands, node_options=OPTIONS | options) as cluster:
            scene, disk = Scene(cluster), cluster.disks["n1"]
            disk.free_bytes = 64 << 20
            await scene.write(1)
            await scene.write(400)
            await until(lambda: scene.paths("n1", "reserve") and len(scene.read("n1", "data/reserve")) == 1 << 18)
            await cluster.stop("n1")
            CORRUPTIONS[how](scene, "n1", *scene.find("n1", 300))
            disk.free_bytes = 0

            await cluster.start("n1")

            await until(lambda: scene.said("n1", "log_repaired"))
            disk.free_bytes = None
            await scene.check_everything_is_served()

    run(main())


def test_preallocated_space_is_spent_on_the_repair_too():
    async def main():
        async with scene_with(400, segment_bytes_max=1 << 18, preallocate=True, disk_reserve_bytes=0) as scene:
            await scene.cluster.stop("n1")
            scene.flip("n1", 300)
            scene.cluster.disks["n1"].free_bytes = 16_384

            await scene.cluster.start("n1")

            await until(lambda: scene.said("n1", "log_repaired"))

    run(main())


def test_before_cluster_version_4_a_corrupt_log_is_refused():
    async def main():
        async with VirtualCluster(Commands, node_options=OPTIONS | {"cluster_version_max": 3}) as cluster:
            scene = Scene(cluster)
            await scene.write(20)
            await cluster.stop("n1")
            scene.flip("n1", 10)
            with pytest.raises(WalCorrupt):
                await cluster.start("n1")

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("corrupt", sweep(["flipped bit", "segment header"]))
def test_a_power_cut_at_every_step_of_the_split_loses_no_entry(corrupt):
    async def main():
        async with scene_with() as scene:
            await scene.cluster.stop()
            CORRUPTIONS[corrupt](scene, "n1", *scene.find("n1", 5))
            return scene.cluster.disks["n1"], scene.cluster.config

    def readable(disk):
        files = [path for path in disk.paths() if re.search(r"wal/(salvage-\d+-)?\d{20}(\.wal)?$", path)]
        return {entry for path in files for entry in intact_entries(bytes(disk.inodes[path].content))}

    original, cluster = run(main())
    config = ReplicaConfig(cluster=cluster, node=NodeConfig(node_id="n1", data_dir="data", **OPTIONS))
    entries = readable(original)
    for fuse in itertools.count():
        disk = copy.deepcopy(original)
        disk.random.seed(fuse)
        disk.fuse = fuse
        with suppress(PowerCut):
            open_virtual_storage(disk, config)
            break
        disk.power_cut(0.5)

        storage = open_virtual_storage(disk, config)

        assert storage.recovered.salvaged_upto == max(entries).index
        assert len(storage.repairer.salvages) == 1
        assert readable(disk) == entries
    assert fuse > 15


@pytest.mark.long
@pytest.mark.parametrize("has_snapshot", sweep([False, True]))
def test_a_durable_state_machine_waits_for_the_log_and_applies_nothing_twice(has_snapshot):
    kept = {}

    class Durable(Commands):
        def __init__(self):
            self.name = HOST.get().name
            self.applied, self.index = kept.get(self.name, (b"", 0))

        def apply(self, entry):
            kept[self.name] = (self.applied + entry.payload, entry.index)
            self.applied, self.index = kept[self.name]
            return b""

        def durable_index(self):
            return self.index

    async def main():
        async with VirtualCluster(Durable, node_options=OPTIONS) as cluster:
            scene = Scene(cluster)
            await scene.write(5)
            for node in cluster.nodes.values() if has_snapshot else ():
                await node.take_snapshot()
            await scene.write(50)
            await cluster.stop()
            for name, number in zip(cluster.names, (10, 20, 30), strict=True):
                scene.flip(name, number)

            await cluster.start()

            await until(lambda: not any(node.not_ready_reason() for node in cluster.nodes.values()))
            await scene.check_everything_is_served()

    run(main())


def test_an_unreadable_sector_counts_as_corrupt(monkeypatch):
    async def main():
        async with scene_with(segment_bytes_max=1 << 20) as scene:
            await scene.cluster.stop("n1")
            path, at = scene.find("n1", 60)
            bad_inode, pread, truncate = scene.cluster.disks["n1"].inodes[path], MemoryFile.pread, MemoryFile.truncate

            def failing_pread(file, length, offset):
                if file.inode is bad_inode and offset <= at < offset + length:
                    raise OSError(errno.EIO, "Input/output error")
                return pread(file, length, offset)

            def freeing_truncate(file, size):
                nonlocal bad_inode
                bad_inode = None if file.inode is bad_inode and size <= at else bad_inode
                truncate(file, size)

            monkeypatch.setattr(MemoryFile, "pread", failing_pread)
            monkeypatch.setattr(MemoryFile, "truncate", freeing_truncate)

            await scene.cluster.start("n1")

            await scene.check_everything_is_served()
            assert "Input/output error" in scene.said("n1", "log_corrupt")

    run(main())


@pytest.mark.long
def test_a_deposed_leader_still_bounds_what_its_followers_may_have_lost():
    async def main():
        async with scene_with() as scene:
            _, *followers = await scene.roles()
            for name, number in zip(followers, (110, 115), strict=True):
                scene.cluster.kill(name)
                scene.truncate(name, *scene.find(name, number))
            await until(lambda: not scene.cluster.leaders())

            await scene.cluster.start(*followers)

            await scene.check_everything_is_served()

    run(main())


async def crash_and_lose_the_ends(scene, intact):
    await asyncio.sleep(10)  # until the leader has recorded its term
    for name in scene.cluster.names:
        scene.cluster.kill(name)
        if name != intact:
            scene.remove(name, scene.paths(name, ".wal")[-1])
    await scene.cluster.start()


@pytest.mark.long
@pytest.mark.parametrize("count", sweep([3, 5]))
def test_after_a_crash_of_all_nodes_the_last_leader_bounds_what_the_others_have_lost(count):
    async def main():
        async with scene_with(count=count) as scene:
            await crash_and_lose_the_ends(scene, intact=await scene.cluster.leader())

            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_a_follower_cannot_do_that_so_the_status_names_the_command():
    async def main():
        async with scene_with() as scene:
            leader, follower, _ = await scene.roles()
            await crash_and_lose_the_ends(scene, intact=follower)
            await asyncio.sleep(60)

            assert not scene.cluster.leaders()
            said = scene.cluster.nodes[leader].not_ready_reason()
            assert re.fullmatch(r"cannot repair entry \d+ and any later ones .* see `replog recover DATA_DIR`", said)

    run(main())


def test_corruption_before_a_quorum_recovery_is_covered_by_a_snapshot():
    async def main():
        async with scene_with(snapshot_entries=10_000, trailing_entries=10_000) as scene:
            cluster = scene.cluster
            await cluster.stop()
            disk = cluster.disks["n1"]
            execute_lost_quorum_recovery(plan_lost_quorum_recovery("data", fs=disk), fs=disk)
            await cluster.start("n1")
            await scene.write(1)
            await cluster.stop("n1")
            scene.flip("n1", 50)

            await cluster.start("n1")

            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_a_leader_that_has_lost_its_end_unnoticed_does_not_bound_a_log_that_reaches_further():
    async def main():
        async with scene_with(segment_bytes_max=65_536) as scene:
            leader, corrupt, intact = await scene.roles()
            await asyncio.sleep(10)  # until the leader has recorded its term
            await scene.write(40)
            for name in scene.cluster.names:
                scene.cluster.kill(name)
            scene.truncate(leader, *scene.find(leader, 125))  # it looks like a torn write
            scene.remove(leader, "data/applied", "data/extent")
            scene.flip(corrupt, 130)

            await scene.cluster.start(leader, corrupt)
            await asyncio.sleep(20)
            assert not scene.cluster.leaders()

            await scene.cluster.start(intact)
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_a_crashed_leader_bounds_nothing_until_every_member_has_answered():
    async def main():
        async with scene_with(segment_bytes_max=65_536) as scene:
            leader, corrupt, intact = await scene.roles()
            await asyncio.sleep(10)  # until the leader has recorded its term
            await scene.write(40)
            for name in scene.cluster.names:
                scene.cluster.kill(name)
            scene.truncate(leader, *scene.find(leader, 125))  # it looks like a torn write
            scene.truncate(corrupt, *scene.find(corrupt, 100))  # before the recorded end, so it is noticed
            for name in (leader, corrupt):
                scene.remove(name, "data/applied", "data/extent")

            await scene.cluster.start(leader, corrupt)
            await asyncio.sleep(20)
            assert not scene.cluster.leaders()

            await scene.cluster.start(intact)
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_a_node_follows_a_new_leader_while_it_rebuilds_its_log():
    async def main():
        async with scene_with(commands=1) as scene:
            await scene.write(2500)
            cluster, (leader, successor, name) = scene.cluster, await scene.roles()
            cluster.kill(name)
            scene.remove(name, *scene.paths(name, ".wal")[2:-2:2])
            for peer in (leader, successor):
                cluster.network.link(peer, name).change(latency_seconds=0.06)
            await cluster.start(name)
            node = cluster.nodes[name]
            await until(lambda: node.status().leader == leader)

            await cluster.nodes[leader].transfer_leadership(successor)

            await until(lambda: node.status().leader == successor)
            assert node.status().last_index < 2000

    run(main())
