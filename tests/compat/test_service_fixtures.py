"""Old clusters and backups of SQL and the event log open whole. See `generate_services.py`."""

import json
import shutil
import tarfile
from pathlib import Path

import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.backup import Catalog
from replog.cluster_version import NEWEST_VERSION
from replog.restore import plan_restore, restore_node
from replog.storage.opening import claim_copy
from replog.testing import virtual_time
from tests.compat.format_1 import load
from tests.data.compat import generate_services
from tests.data.compat.generate_services import LABEL, SERVICES, cluster_of
from tests.support.sweeps import sweep

FIXTURES = [(name, each) for name in SERVICES for each in range(SERVICES[name].first_format, NEWEST_VERSION + 1)]


def unpacked(name, version, directory):
    with tarfile.open(Path(generate_services.__file__).with_name(f"services-{version}.tar.xz")) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has no filters
        archive.extractall(directory)
    return directory / name


def loaded(service, fixture):
    cluster = cluster_of(service)
    for name, disk in cluster.disks.items():
        load(disk, fixture / name)
        claim_copy(disk, "data")  # as `replog moved`: an archive keeps no inode numbers
        shutil.copytree(fixture / "files" / name, cluster.state_directory(name), dirs_exist_ok=True)
    return cluster


async def common_contents(service, cluster):
    await cluster.advance(10)
    first, *others = [await service.contents(node) for node in cluster.nodes.values()]
    assert others == [first] * len(others)
    assert {node.status().divergences for node in cluster.nodes.values()} == {0}
    return first


@pytest.mark.parametrize(("leader", "outcome"), [("n1", "with the tail"), ("n2", "committed")], ids=["kept", "lost"])
@pytest.mark.parametrize(("name", "version"), sweep(FIXTURES, always=[("sql", 8)]))
@virtual_time
async def test_every_node_holds_what_the_old_release_held(name, version, leader, outcome, tmp_path):
    """The first leader decides whether the tail of n1 survives. Node n3 gets an old snapshot."""
    service, fixture = SERVICES[name], unpacked(name, version, tmp_path)
    expected = json.loads((fixture / "expected.json").read_text())[outcome]
    cluster = loaded(service, fixture)

    await cluster.start(leader, "n3")
    assert await common_contents(service, cluster) == expected
    await cluster.start(*{*cluster.names} - {*cluster.nodes})
    assert await common_contents(service, cluster) == expected
    assert {node.status().cluster_version for node in cluster.nodes.values()} == {NEWEST_VERSION}

    await service.write(cluster.nodes[await cluster.leader()], 4)
    changed = await common_contents(service, cluster)
    assert changed != expected
    await cluster.nodes["n1"].take_snapshot()
    await cluster.stop()
    async with cluster:
        assert await common_contents(service, cluster) == changed


@pytest.mark.long
@pytest.mark.parametrize("backup", ["single.rbk", "continuous"])
@pytest.mark.parametrize(("name", "version"), FIXTURES)
async def test_a_backup_restores_what_the_old_release_held(name, version, backup, tmp_path):
    service, fixture = SERVICES[name], unpacked(name, version, tmp_path)
    assert not Catalog(fixture / backup).verify().defects
    cluster = ClusterConfig(initial_members={"new": "127.0.0.1:0"}, tick_ms=5)
    config = NodeConfig(node_id="new", data_dir=tmp_path / "new", preallocate=False, **LABEL)

    restore_node(plan_restore(str(fixture / backup)), cluster, config)

    async with Node(cluster, config, service.machine()) as node:
        restored = await service.contents(node)
        assert restored == json.loads((fixture / "backed-up.json").read_text())
        await service.write(node, 4)
        assert await service.contents(node) != restored
        assert node.status().cluster_version == NEWEST_VERSION
