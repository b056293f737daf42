"""A voter that comes back with an older copy of its own data directory elects nobody, is named, and
is taken back as a learner.

First an acknowledged write is on two nodes only. Then one of the two is set back. If it were
believed, it would elect the third node, and the write would be gone.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

import pytest

from cluster.chaos.writers import Writers
from replog.errors import OperatorError
from replog.server.local import LocalCluster
from replog.types import NodeId
from tests.fault.conftest import FAST, MakeCluster
from tests.fault.operations.operating import endpoints, log_of, replog, until_status, voters_are
from tests.fault.test_kills import assert_nothing_is_lost, running, wait_applied_everywhere

ELECTION_SECONDS_MAX = FAST["election_timeout_ticks_max"] * FAST["tick_ms"] / 1000

pytestmark = [pytest.mark.long, pytest.mark.fault, pytest.mark.slow]


def back_up(cluster: LocalCluster, node_id: NodeId) -> Path:
    """A copy of the data directory, as ``cp -a`` makes it."""
    copy = Path(cluster.node(node_id).directory) / "backup"
    shutil.copytree(cluster.node(node_id).data_dir, copy)
    return copy


async def set_back(cluster: LocalCluster, node_id: NodeId, copy: Path, *, whole_disk: bool) -> None:
    """Put the copy in the directory's place. With `whole_disk` its files are told from the former
    ones by nothing, as after the return to a disk's snapshot."""
    directory = cluster.node(node_id).data_dir
    shutil.rmtree(directory)
    shutil.copytree(copy, directory)
    if whole_disk:
        await replog("moved", directory, "--yes")


async def nobody_leads(cluster: LocalCluster, *among: NodeId) -> None:
    with pytest.raises(OperatorError, match="no leader within"):
        await cluster.wait_leader(among=among, seconds=4 * ELECTION_SECONDS_MAX)


async def take_back(cluster: LocalCluster, node_id: NodeId) -> None:
    """What the page for operators says, typed."""
    done = await replog("member", "readmit", node_id, "-e", endpoints(cluster))
    assert f"{node_id} is a voter, with its current data directory" in done.out
    await until_status(cluster, voters_are(*cluster.nodes))


async def test_a_copy_of_a_running_nodes_files_is_known_even_where_nobody_has_seen_what_came_after_it(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(node={"auto_readmit": False})
    async with running(cluster):
        async with Writers(cluster.client) as writers:
            await writers.wait_acknowledged(100)
            await wait_applied_everywhere(cluster)
            copy = back_up(cluster, "n3")
            cluster.kill("n2")
            await writers.wait_acknowledged(200)
        cluster.kill("n1", "n3")
        await set_back(cluster, "n3", copy, whole_disk=False)

        cluster.start("n2")
        cluster.start("n3")
        await cluster.wait_serving("n2", "n3")
        await nobody_leads(cluster, "n2", "n3")
        assert "this is a copy of the data directory" in log_of(cluster, "n3")

        cluster.start("n1")
        await cluster.wait_serving("n1")
        await cluster.wait_leader()
        told = " ".join((await replog("status", "-e", endpoints(cluster))).out.split())
        assert "`replog member readmit n3`" in told
        await take_back(cluster, "n3")
        await assert_nothing_is_lost(cluster, writers.record)


async def test_a_disk_that_was_set_back_is_known_by_its_runs_also_after_all_nodes_have_restarted(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(node={"auto_readmit": False})
    async with running(cluster):
        async with Writers(cluster.client) as writers:
            await writers.wait_acknowledged(100)
            await asyncio.to_thread(cluster.stop, "n3")
            copy = back_up(cluster, "n3")
            cluster.start("n3")
            await cluster.wait_serving("n3")
            await wait_applied_everywhere(cluster)
            cluster.kill("n2")
            await writers.wait_acknowledged(200)
        cluster.kill("n1", "n3")
        await set_back(cluster, "n3", copy, whole_disk=True)
        for _ in range(3):  # it does not count its way up to the run that the others know
            cluster.start("n3")
            await cluster.wait_serving("n3")
            cluster.kill("n3")

        cluster.start("n2")
        cluster.start("n3")
        await cluster.wait_serving("n2", "n3")
        await nobody_leads(cluster, "n2", "n3")
        assert "run: found" in log_of(cluster, "n2")

        cluster.start("n1")
        await cluster.wait_serving("n1")
        await cluster.wait_leader()
        await take_back(cluster, "n3")
        await assert_nothing_is_lost(cluster, writers.record)


async def test_a_disk_that_was_set_back_within_one_run_is_known_by_what_it_has_acknowledged(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(node={"auto_readmit": False})
    async with running(cluster) as leader:
        restored = next(node_id for node_id in cluster.nodes if node_id != leader)
        async with Writers(cluster.client) as writers:
            await writers.wait_acknowledged(100)
            copy = back_up(cluster, restored)
            await writers.wait_acknowledged(200)
            await wait_applied_everywhere(cluster)  # a majority need not include it
            cluster.kill(restored)
            await set_back(cluster, restored, copy, whole_disk=True)
            cluster.start(restored)
            await cluster.wait_serving(restored)
            await until_status(
                cluster,
                lambda found: any(
                    repair["kind"] == "directory_restored" for repair in (found[restored] or {"repairs": []})["repairs"]
                ),
            )
            assert "acknowledged: found" in log_of(cluster, leader) + log_of(cluster, restored)
            await take_back(cluster, restored)
        await assert_nothing_is_lost(cluster, writers.record)


async def test_a_directory_that_was_moved_while_its_node_was_stopped_goes_on_when_its_operator_says_so(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster()
    async with running(cluster):
        async with Writers(cluster.client) as writers:
            await writers.wait_acknowledged(100)
        for node_id in cluster.nodes:
            await asyncio.to_thread(cluster.stop, node_id)
            directory = cluster.node(node_id).data_dir
            shutil.copytree(directory, directory + "+")
            shutil.rmtree(directory)
            Path(directory + "+").rename(directory)
            await replog("moved", directory, "--yes")
        cluster.start_all()
        await cluster.wait_serving()
        await assert_nothing_is_lost(cluster, writers.record)
