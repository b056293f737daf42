"""A running node repairs what a read or a scrub finds, and keeps its role."""

import asyncio
import re

import pytest

from replog.config import KIB
from replog.testing.shell import run
from tests.simulation.disks.support import until
from tests.simulation.repair.scene import CORRUPTIONS, UNCACHED, scene_with
from tests.support.sweeps import sweep


@pytest.mark.parametrize("how", sweep(CORRUPTIONS, always=["flipped bit", "missing segment"]))
def test_a_scrub_repairs_every_node_in_place_without_an_election(how):
    async def main():
        async with scene_with(**UNCACHED) as scene:
            nodes = scene.cluster.nodes
            term = nodes["n1"].term
            before = {name: [scene.read(name, path) for path in scene.paths(name, ".wal")] for name in nodes}
            for name, number in zip(nodes, (10, 50, 115), strict=True):
                CORRUPTIONS[how](scene, name, *scene.find(name, number))

            reports = await asyncio.gather(*(node.scrub() for node in nodes.values()))

            assert all(report.is_healthy and report.repairs[-1].kind == "log_repaired" for report in reports)
            for name, segments in before.items():
                for path, data in zip(scene.paths(name, ".wal"), segments, strict=False):
                    assert scene.read(name, path).startswith(data)
            assert nodes["n1"].term == term
            await scene.check_everything_is_served()
            await scene.cluster.stop()
            await scene.cluster.start()
            assert not any(node.status().repairs for node in nodes.values())

    run(main())


@pytest.mark.long
def test_a_leader_repairs_an_entry_that_a_lagging_follower_needs():
    async def main():
        async with scene_with(commands=1, **UNCACHED) as scene:
            leader, donor, lagging = await scene.roles()
            await scene.cluster.stop(lagging)
            await scene.write(100)
            scene.flip(leader, 50)

            await scene.cluster.start(lagging)

            await scene.check_everything_is_served()
            assert f"with the copy of {donor}" in scene.said(leader, "log_repaired")
            assert scene.cluster.leaders() == [leader]

    run(main())


@pytest.mark.parametrize("corrupt", sweep(["flipped length", "missing segment"]))
@pytest.mark.parametrize("number", [10, 115], ids=["sealed", "active"])
def test_an_applied_entry_without_a_copy_is_replaced_by_a_snapshot(corrupt, number):
    async def main():
        async with scene_with(count=1, trailing_entries=1000, **UNCACHED) as scene:
            CORRUPTIONS[corrupt](scene, "n1", *scene.find("n1", number))

            report = await scene.cluster.nodes["n1"].scrub()

            assert "compacted the log" in report.describe()
            await scene.cluster.restart("n1")
            assert not scene.cluster.nodes["n1"].status().repairs
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_an_unapplied_entry_that_the_peers_have_compacted_comes_in_a_snapshot():
    async def main():
        async with scene_with(**UNCACHED) as scene:
            cluster = scene.cluster
            leader, other, victim = await scene.roles()
            for name in (leader, other):
                await cluster.nodes[name].take_snapshot()
            cluster.kill(victim)
            scene.remove(victim, "data/applied", "data/outcomes")
            cluster.cut(victim)
            await cluster.start(victim)  # it has verified its log, and applied none of it
            scene.flip(victim, 10)

            report = await cluster.nodes[victim].scrub()
            assert not report.is_healthy
            assert re.search(r"cannot repair entry \d+ of the log: no answer from", report.describe())
            cluster.heal()

            await until(lambda: scene.said(victim, "log_repaired"))
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("how", sweep(["flipped", "truncated", "missing"]))
def test_a_leader_replaces_a_corrupt_snapshot_that_a_follower_needs(how):
    async def main():
        async with scene_with(commands=1) as scene:
            leader, _, lagging = await scene.roles()
            await scene.cluster.stop(lagging)
            await scene.write(100)
            await scene.cluster.nodes[leader].take_snapshot()
            (path,) = scene.paths(leader, ".snap")
            {
                "flipped": lambda: scene.flip_snapshot(leader),
                "truncated": lambda: scene.truncate(leader, path, 1000),
                "missing": lambda: scene.remove(leader, path),
            }[how]()

            await scene.cluster.start(lagging)

            await until(lambda: scene.said(leader, "snapshot_replaced"))
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_a_snapshot_that_is_corrupted_as_it_is_received_is_never_restored():
    async def main():
        async with scene_with(commands=1) as scene:
            leader, _, lagging = await scene.roles()
            await scene.cluster.stop(lagging)
            await scene.write(100)
            await scene.cluster.nodes[leader].take_snapshot()
            disk = scene.cluster.disks[lagging]
            rename = disk.rename

            def rename_and_flip(source, target):
                rename(source, target)
                if source.endswith(".part"):
                    del disk.rename
                    scene.flip_snapshot(lagging)

            disk.rename = rename_and_flip
            await scene.cluster.start(lagging)

            await until(lambda: scene.said(lagging, "snapshot_replaced"))
            await scene.check_everything_is_served()

    run(main())


@pytest.mark.long
def test_the_background_scrub_is_throttled_and_repairs_every_kind_of_file():
    async def main():
        options = {"scrub_interval_seconds": 5, "scrub_bytes_per_second": KIB, "trailing_entries": 1000}
        async with scene_with(**options) as scene:
            node = scene.cluster.nodes["n1"]
            await node.take_snapshot()
            scene.flip_snapshot("n1")
            scene.flip("n1", 100)
            scene.cluster.disks["n1"].flip_bits("data/hard_state", 9, 1)
            scene.remove("n2", "data/hard_state")
            size_bytes, began = node.status().log_bytes, asyncio.get_running_loop().time()

            await until(lambda: node.registry.get_sample_value("replog_scrubs_total"))

            assert asyncio.get_running_loop().time() - began > size_bytes / KIB
            await until(lambda: scene.said("n1", "log_repaired") and scene.said("n1", "snapshot_replaced"))
            assert node.registry.get_sample_value("replog_repairs_total", {"kind": "log_repaired"}) == 1
            await scene.check_everything_is_served()

    run(main())


def test_a_scrub_rewrites_a_corrupt_hard_state_from_memory():
    async def main():
        async with scene_with(commands=1) as scene:
            before = scene.read("n1", "data/hard_state")
            scene.overwrite("n1", "data/hard_state", 0, bytes(len(before)))

            report = await scene.cluster.nodes["n1"].scrub()

            assert [each.kind for each in report.repairs] == ["hard_state_repaired"]
            assert scene.read("n1", "data/hard_state") == before

    run(main())


def test_the_corrupt_bytes_that_are_kept_stay_within_their_limit():
    async def main():
        async with scene_with(corrupt_bytes_max=300, trailing_entries=1000) as scene:
            await scene.cluster.nodes["n1"].take_snapshot()
            scene.flip_snapshot("n1")
            for number in (10, 20, 30, 40):
                scene.flip("n1", number)

            await scene.cluster.nodes["n1"].scrub()

            kept = [path for path in scene.cluster.disks["n1"].paths() if path.endswith((".bin", ".damaged"))]
            assert [scene.read("n1", path)[45:59] for path in kept] == [b"<command 0030>", b"<command 0040>"]

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("link", sweep(["slow", "interrupted", "rare chunks"]))
def test_a_long_transfer_under_load_replaces_a_corrupt_entry(link):
    """Each donor's snapshot has another index, so a switch starts over."""

    async def main():
        chunk_bytes = {"slow": 512, "interrupted": 128, "rare chunks": 2560}[link]
        async with scene_with(snapshot_chunk_bytes=chunk_bytes, snapshot_bytes_per_second=400, **UNCACHED) as scene:
            cluster = scene.cluster
            *donors, victim = await scene.roles()
            for name in donors:
                await cluster.nodes[name].take_snapshot()
                await scene.write(1)
            cluster.kill(victim)
            scene.remove(victim, "data/applied", "data/outcomes")
            cluster.cut(victim)
            await cluster.start(victim)  # it has verified its log, and applied none of it
            scene.flip(victim, 10)

            while not scene.said(victim, "log_repaired"):
                assert scene.written < 182, "not repaired within 90 seconds"
                if link == "interrupted":
                    cluster.cut(victim)
                await scene.write(1)
                await asyncio.sleep(0.4)
                cluster.heal()
                await asyncio.sleep(0.6)

            await scene.check_everything_is_served()

    run(main())
