"""When the cluster version rises, and how state machines, peers and operators learn of it.

A node with `cluster_version_max=2` stands for an earlier release here. Real ones run in
`tests/fault/operations/test_rolling_upgrade.py`.
"""

import json
from dataclasses import replace

import pytest

from replog import AddLearner, BytesSnapshot, RemoveNode, StateMachine
from replog.client.cluster_report import report_of
from replog.cluster_version import NEWEST_VERSION
from replog.testing import virtual_time
from replog.testing.shell.cluster import VirtualCluster

pytestmark = pytest.mark.usefixtures("old_versions")


class Recorder(StateMachine):
    """Notes under which version each command was applied."""

    def __init__(self):
        self.version = 2
        self.applied = []

    def set_cluster_version(self, version):
        self.version = version

    def apply(self, entry):
        self.applied.append([entry.index, self.version])
        return b"%d" % self.version

    def snapshot(self):
        return BytesSnapshot(json.dumps(self.applied).encode())

    def restore(self, source):
        self.applied = json.loads(source.read())


async def start(cluster, name, version):
    """Start the node, or restart it, with a release that supports `version`."""
    if name in cluster.nodes:
        await cluster.stop(name)
    cluster._node_options["cluster_version_max"] = version
    await cluster.start(name)
    await cluster.advance(5)


async def old_cluster(make=Recorder, **options):
    cluster = VirtualCluster(make, node_options={"cluster_version_max": 2, "trailing_entries": 0}, **options)
    await cluster.start()
    await cluster.advance(5)
    return cluster


def versions(cluster):
    return {node.status().cluster_version for node in cluster.nodes.values()}


def format_versions(disk):
    """Of the hard state and the snapshots."""
    paths = [path for path in disk.paths() if path.endswith(("hard_state", ".snap"))]
    return {disk.open(path).pread(6, 0) for path in paths}


@pytest.mark.parametrize("count", [1, 3])
@virtual_time
async def test_a_new_cluster_applies_its_first_command_under_the_newest_version(count):
    async with VirtualCluster(Recorder, count=count) as cluster, cluster.client() as client:
        assert await client.propose(b"first") == b"%d" % NEWEST_VERSION


@virtual_time
async def test_the_version_rises_after_the_last_upgrade_and_at_one_index_everywhere():
    cluster = await old_cluster()
    for name in cluster.names:
        assert await cluster.nodes["n1"].propose(b"x") == b"2"
        await start(cluster, name, 3)
    assert await cluster.nodes["n1"].propose(b"x") == b"3"
    await cluster.nodes["n2"].take_snapshot()
    await start(cluster, "n2", 3)  # from its snapshot
    await start(cluster, "n3", 3)  # from its log
    await cluster.nodes["n1"].propose(b"x")
    await cluster.advance(1)

    first, *others = [node.state_machine.applied for node in cluster.nodes.values()]
    assert [version for _, version in first] == [2, 2, 2, 3, 3]
    assert others == [first, first]
    await cluster.stop()


@pytest.mark.long
@virtual_time
async def test_only_old_formats_are_written_until_the_version_rises():
    cluster = await old_cluster()
    for name in ("n1", "n2"):
        await start(cluster, name, 3)
    await cluster.nodes["n1"].take_snapshot()
    assert format_versions(cluster.disks["n1"]) == {b"RPHS\3\0", b"RSNP\1\0"}

    await start(cluster, "n3", 3)
    await cluster.nodes["n1"].take_snapshot()

    assert format_versions(cluster.disks["n1"]) == {b"RPHS\4\0", b"RSNP\1\0", b"RSNP\2\0"}
    await cluster.stop()


@pytest.mark.long
@virtual_time
async def test_a_member_that_is_down_holds_the_version_back_and_may_return_rolled_back():
    cluster = await old_cluster()
    for name in ("n1", "n2"):
        await start(cluster, name, 3)
    await cluster.stop("n2")
    await start(cluster, "n3", 3)
    assert versions(cluster) == {2}

    await start(cluster, "n2", 2)

    assert await cluster.nodes["n2"].propose(b"x") == b"2"
    await cluster.stop()


@pytest.mark.long
@virtual_time
async def test_a_learner_holds_the_version_back_until_it_is_removed():
    cluster = await old_cluster()
    await cluster.nodes[await cluster.leader()].change_membership([AddLearner(node="n3", stays=True)])
    for name in ("n1", "n2"):
        await start(cluster, name, 3)
    assert cluster.nodes["n1"].status().membership.learners == ("n3",)
    assert versions(cluster) == {2}
    report = report_of({name: json.loads(node.status().to_json()) for name, node in cluster.nodes.items()})
    assert report.cluster_version == 2
    assert any("cluster version 3 is not supported by n3" in note for note in report.notes)

    await cluster.nodes[await cluster.leader()].change_membership([RemoveNode(node="n3")])
    await cluster.advance(5)
    await cluster.stop("n3")
    await cluster.advance(5)

    assert versions(cluster) == {3}
    await cluster.stop()


@pytest.mark.long
@virtual_time
async def test_an_old_node_that_joins_later_is_refused_with_the_remedy_and_gets_a_snapshot_once_upgraded():
    options = {"trailing_entries": 0, "segment_bytes_max": 4096, "snapshots_retained": 1}
    members = {"initial_members": {"n1": "n1:7000"}}
    cluster = VirtualCluster(Recorder, count=2, cluster_options=members, node_options=options)
    await start(cluster, "n1", 3)
    leader = cluster.nodes["n1"]
    for _ in range(3):
        await leader.propose(bytes(4096))
    await leader.take_snapshot()
    cluster.config = replace(cluster.config, initial_members={})
    await start(cluster, "n2", 2)
    await leader.change_membership([AddLearner(node="n2", address="n2:7000")])
    await cluster.advance(5)

    assert cluster.nodes["n2"].status().last_index == 0
    assert "cluster_version: found '2', expected '3 or newer: upgrade replog" in leader.status().peer_errors["n2"]

    await start(cluster, "n2", 3)
    assert cluster.nodes["n2"].status().snapshot_index > 0
    assert cluster.nodes["n2"].state_machine.version == 3
    await cluster.stop()


@pytest.mark.parametrize("snapshot", ["none", "before the rise", "after the rise"])
@virtual_time
async def test_a_durable_state_machine_learns_the_version_of_its_own_index(snapshot):
    held = []

    class Durable(Recorder):
        def __init__(self):
            super().__init__()
            self.applied = held

        def durable_index(self):
            return held[-1][0] if held else 0

    cluster = await old_cluster(Durable, count=1)
    for version, moment in ((2, "before the rise"), (3, "after the rise")):
        await start(cluster, "n1", version)
        if snapshot == moment:
            await cluster.nodes["n1"].take_snapshot()
        await cluster.nodes["n1"].propose(b"x")
    await start(cluster, "n1", 3)
    await cluster.nodes["n1"].propose(b"x")

    assert [version for _, version in held] == [2, 3, 3]
    await cluster.stop()


@pytest.mark.long
@virtual_time
async def test_the_setting_lowers_nothing_and_the_metrics_show_the_version():
    async with VirtualCluster(Recorder) as cluster:
        await cluster.advance(5)
        await start(cluster, "n2", 2)
        node = cluster.nodes["n2"]

        assert await node.propose(b"x") == b"%d" % NEWEST_VERSION
        samples = {sample.name: sample.value for each in node.registry.collect() for sample in each.samples}
        assert samples["replog_cluster_version"] == samples["replog_cluster_version_max"] == NEWEST_VERSION
