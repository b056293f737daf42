"""A cluster whose disks return to an image keeps its ids, and reuses terms and indexes."""

import time
from copy import deepcopy

import pytest

from replog.backup import Catalog
from replog.errors import BackupNotFound
from tests.integration.backup.support import NEVER, PRIVATE, PUBLIC, commands_at, shipped
from tests.integration.cluster_of_nodes import NodeCluster, running


async def run(cluster, commands, **settings):
    cluster.settings = NEVER | settings
    async with running(cluster):
        await (node := await cluster.leader()).propose_many(commands)
        if settings:
            await shipped(node)


async def rolled_back(lost_commands, **settings):
    await run(cluster := NodeCluster(1), [b"first"], **settings)
    image = deepcopy(cluster.disks)
    await run(cluster, [b"abandoned"] * lost_commands, **settings)
    cluster.disks = image
    return cluster


@pytest.mark.parametrize("key", [(), PRIVATE], ids=["plain", "encrypted"])
async def test_the_backup_of_the_abandoned_log_is_not_continued(key, tmp_path):
    settings = {"backup_to": tmp_path, "backup_recipients": [PUBLIC] if key else []}
    cluster = await rolled_back(1, **settings)
    await run(cluster, [b"second"])  # as during an outage of the store
    await run(cluster, [b"third"], **settings)

    assert not Catalog(tmp_path, identities=key).verify().defects
    assert commands_at(tmp_path, identities=key) == [b"first", b"second", b"third"]


async def test_a_longer_abandoned_log_is_not_restored_as_the_latest(tmp_path, monkeypatch):
    cluster, real_time = await rolled_back(10, backup_to=tmp_path), time.time
    monkeypatch.setattr(time, "time", lambda: real_time() + 60)
    await run(cluster, [b"second"], backup_to=tmp_path)

    with pytest.raises(BackupNotFound, match="rolled back"):
        commands_at(tmp_path)
    assert commands_at(tmp_path, backup=Catalog(tmp_path).newest().name) == [b"first", b"second"]
