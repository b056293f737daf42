"""Real nodes and disks, of which a majority has lost its hard state or the end of its log."""

from __future__ import annotations

from pathlib import Path

import pytest

from replog.filesystem import OS_FILE_SYSTEM
from replog.storage import hard_state
from tests.integration.cluster_of_nodes import until
from tests.integration.nodes.test_damaged_directories import cluster_in, lose_the_end

pytestmark = pytest.mark.slow


@pytest.mark.long
async def test_nodes_that_have_all_lost_their_hard_state_resume_once_all_are_up(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        before = (await cluster.leader()).status()
        await cluster.stop()
        cluster.settings["auto_readmit"] = True
        for name in cluster.names:
            (cluster.directory(name) / "hard_state").unlink()
        first = await cluster.start("n1")
        await until(lambda: "waiting for n2, n3" in first.status().corruption)

        await cluster.start("n2")
        await cluster.start("n3")

        await until(lambda: all(node.status().applied_index > before.last_index for node in cluster.nodes.values()))
        assert (await cluster.leader()).status().membership == before.membership
        await cluster.write(1)


@pytest.mark.long
async def test_the_last_leader_refills_a_majority_that_has_lost_the_ends_of_its_logs(tmp_path: Path) -> None:
    async with cluster_in(tmp_path) as cluster:
        leader = await cluster.leader()
        before = leader.status()
        await until(lambda: hard_state.load(OS_FILE_SYSTEM, leader.config.directory).led_term == leader.term)
        await cluster.stop()
        for name in cluster.names:
            (cluster.directory(name) / "applied").unlink()  # it shows a clean shutdown
            if name != leader.config.node_id:
                lose_the_end(cluster.directory(name))
            await cluster.start(name)

        await until(lambda: all(node.status().applied_index > before.last_index for node in cluster.nodes.values()))
