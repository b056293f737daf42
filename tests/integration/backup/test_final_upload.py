"""What a node uploads after it has stopped serving."""

from pathlib import Path

import pytest

from replog import Node
from replog.backup.folder import FolderStore
from replog.errors import BackupStoreFailed
from replog.node.backup import shipper
from tests.integration.backup.support import COMPACTING, NEVER, PRIVATE, PUBLIC, Writer, commands_at, shipped
from tests.integration.backup.test_encrypted import OTHER_PUBLIC
from tests.integration.cluster_of_nodes import NodeCluster, nodes, until


@pytest.fixture(autouse=True)
def _without_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave everything to the final upload, like the writes that arrive during a stop."""
    monkeypatch.setattr(shipper._Tenure, "hurry", lambda *_: False)
    monkeypatch.setattr(shipper, "_FINAL_UPLOAD_SECONDS", 20)


async def _successor_with(cluster: NodeCluster, **settings: object) -> Node:
    """Restart the followers with `settings`, and make one of them the leader."""
    former = await cluster.leader()
    cluster.settings.update(settings)
    for node in cluster.followers():
        await node.stop()
        await cluster.start(node.config.node_id)
        await cluster.nodes[node.config.node_id].read_barrier()
    await former.transfer_leadership()
    return await cluster.leader(other_than=former.config.node_id)


@pytest.mark.parametrize("old_keys", [[], [OTHER_PUBLIC]], ids=["turned on", "rotated"])
async def test_a_former_leader_does_not_make_the_newest_point_need_its_old_key(
    old_keys: list[str], tmp_path: Path
) -> None:
    async with nodes(3, backup_to=tmp_path, backup_recipients=old_keys, **NEVER) as cluster:
        await shipped(former := await cluster.leader())
        await shipped(leader := await _successor_with(cluster, backup_recipients=[PUBLIC]))
        await until(lambda: leader.status().backup.verified_age_seconds is not None)
        await (writer := Writer()).write(leader, 3)
        await former.read_barrier()
        await former.stop()

        await writer.write(leader)
        await shipped(leader)
        assert commands_at(tmp_path, identities=PRIVATE) == writer.commands


async def test_a_former_leader_uploads_its_own_writes_if_its_successor_does_not(tmp_path: Path) -> None:
    async with nodes(3, backup_to=tmp_path, **NEVER) as cluster:
        await shipped(former := await cluster.leader())
        for node in cluster.followers():
            await node._shipper.stop()
        commands = await Writer().write(former, 3)
        await former.transfer_leadership()
        await former.read_barrier()
        await former.stop()

        assert commands_at(tmp_path) == commands


@pytest.mark.parametrize("size", [1, 3], ids=["as the leader", "without a quorum"])
async def test_the_last_writes_do_not_wait_for_a_listing(
    size: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def time_out(*_: object) -> None:
        raise BackupStoreFailed("timed out")

    async with nodes(size, backup_to=tmp_path, **NEVER) as cluster:
        await shipped(leader := await cluster.leader())
        commands = await Writer().write(leader, 3)
        with monkeypatch.context() as patch:
            patch.setattr(FolderStore, "files", time_out)
            for node in cluster.followers():
                await node.stop()
            await until(lambda: size == 1 or leader.status().backup.age_seconds is None)
            await leader.stop()

    assert commands_at(tmp_path) == commands


async def test_a_stop_replaces_a_log_file_that_was_just_lost(tmp_path: Path) -> None:
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        await shipped(node := await cluster.leader())
        await (writer := Writer()).write(node)
        await shipped(node)
        max(tmp_path.glob("*/log/*.rbk")).unlink()
        await writer.write(node)

    assert commands_at(tmp_path) == writer.commands


@pytest.mark.parametrize("keys", [[], [PUBLIC]], ids=["plain", "encrypted"])
async def test_a_former_leader_uploads_the_writes_of_a_successor_without_a_backup(
    keys: list[str], tmp_path: Path
) -> None:
    async with nodes(3, backup_to=tmp_path, backup_recipients=keys, **NEVER) as cluster:
        await shipped(former := await cluster.leader())
        commands = await Writer().write(await _successor_with(cluster, backup_to="", backup_recipients=[]), 3)
        await former.read_barrier()
        await former.stop()

    assert commands_at(tmp_path, identities=PRIVATE if keys else ()) == commands


async def test_a_former_leader_with_a_compacted_log_uploads_no_snapshot_with_its_old_key(tmp_path: Path) -> None:
    async with nodes(3, backup_to=tmp_path, **NEVER, **COMPACTING) as cluster:
        await shipped(former := await cluster.leader())
        await shipped(leader := await _successor_with(cluster, backup_recipients=[PUBLIC]))
        await until(lambda: leader.status().backup.verified_age_seconds is not None)
        writer = Writer()
        for _ in range(8):
            await writer.write(leader, 2, bytes(1000))
        await former.read_barrier()
        await former.take_snapshot()
        await until(lambda: former._group.started().replica.core.term_at(leader.status().backup.index + 1) is None)
        await former.stop()

        await shipped(leader)
        assert commands_at(tmp_path, identities=PRIVATE) == writer.commands
