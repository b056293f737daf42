"""One of three initial members has never started."""

from __future__ import annotations

import asyncio
import json

from replog.client.cluster_report import report_of
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from tests.simulation.disks.support import cluster_of, until, virtual, whole
from tests.support.founding import found_without_the_rest


@virtual
async def test_the_leader_and_the_status_warn_of_it(caplog):
    cluster = cluster_of()
    await found_without_the_rest(cluster, "n1", "n2")
    await asyncio.sleep(70)

    statuses = {cluster.addresses[name]: json.loads(node.status().to_json()) for name, node in cluster.nodes.items()}
    notes = "\n".join(report_of(statuses).notes)
    assert "n3 has never connected, and can join only while there is a leader" in notes
    assert sum("n3 has never connected" in text for text in caplog.messages) == 1
    assert "the cluster version stays" not in notes + caplog.text
    await cluster.stop()


@virtual
async def test_they_warn_of_an_absent_member_that_holds_the_version_back(caplog):
    async with cluster_of(cluster_version_max=VERSION_16) as cluster:
        await cluster.nodes["n1"].propose(b"k=1")
    del cluster._node_options["cluster_version_max"]
    await cluster.start("n1", "n2")
    await asyncio.sleep(100)

    statuses = {cluster.addresses[name]: json.loads(node.status().to_json()) for name, node in cluster.nodes.items()}
    assert "the cluster version stays at 16 without n3" in "\n".join(report_of(statuses).notes)
    assert sum("the cluster version stays at 16 while n3 is absent" in text for text in caplog.messages) == 1
    await cluster.stop()


@virtual
async def test_without_a_leader_it_says_what_it_needs_and_joins_once_that_is_done():
    """It cannot vote, since nothing tells it from a member that has lost acknowledged entries."""
    cluster = cluster_of()
    await found_without_the_rest(cluster, "n1", "n2")
    await cluster.nodes[await cluster.leader()].propose(b"k=1")
    cluster.kill("n2")
    await asyncio.sleep(2)
    await cluster.start("n3")
    await until(lambda: "start the other members" in cluster.nodes["n3"].not_ready_reason())

    await cluster.start("n2")

    await whole(cluster)
    assert await cluster.nodes["n3"].query(b"k") == b"1"
    await until(lambda: cluster.nodes["n3"].status().cluster_version == NEWEST_VERSION)
    await cluster.stop()
