"""Nodes write, resume and prune encrypted backups with only public keys."""

import base64
import random
import threading
import time
import tracemalloc

import pytest
from pyrage import x25519

from replog.backup import Catalog, renewal
from replog.backup.archive import stored_bytes
from replog.backup.encryption import MAGIC, EncryptedUpload, decrypt
from replog.backup.folder import FolderStore
from replog.backup.keys import load_identities, parse_recipients
from replog.client.admin import AdminClient
from replog.config import MIB
from replog.errors import BackupKeyMismatch, ConfigError
from tests.integration.backup.support import NEVER, PRIVATE, PUBLIC, Writer, commands_at, notes_of, pass_time, shipped
from tests.integration.cluster_of_nodes import nodes, until

OTHER_PRIVATE = "AGE-SECRET-KEY-1YFR9Z7A0EPW7JNKKP3HPGCEUDDP67EH03G4Q2HVLUQ285RLCFAUSKLTFTG"
OTHER_PUBLIC = str(x25519.Identity.from_str(OTHER_PRIVATE).to_public())


def age_threads():
    return {each for each in threading.enumerate() if each.name == "replog-backup-age"}


async def test_each_recipient_reads_a_created_file_and_no_thread_is_left(tmp_path):
    def interrupt(*_):
        raise InterruptedError

    threads = age_threads()
    async with nodes(1, backup_recipients=[PUBLIC]) as cluster:
        node = await cluster.leader()
        commands = await Writer().write(node, 1, base64.b64encode(random.Random(1).randbytes(300_000)))
        async with AdminClient(node.bound_address) as admin:
            made = await admin.create_backup(tmp_path / "both", recipients=[PUBLIC, OTHER_PUBLIC])
        await node.create_backup(tmp_path / "default")
        with pytest.raises(InterruptedError):
            await node.create_backup(tmp_path / "interrupted", progress=interrupt)
        with pytest.raises(ConfigError, match="empty"):
            await node.create_backup(tmp_path / "unset", recipients="")

    await until(lambda: {each.name for each in tmp_path.iterdir()} == {"both", "default"})
    assert made.size_bytes == (tmp_path / "both").stat().st_size
    for name, key in (("both", PRIVATE), ("both", OTHER_PRIVATE), ("default", PRIVATE)):
        assert commands_at(tmp_path / name, identities=key) == commands
    await until(lambda: age_threads() <= threads)


@pytest.mark.long
def test_memory_does_not_grow_with_the_file(tmp_path):
    store, block = FolderStore(str(tmp_path)), bytes(MIB)
    tracemalloc.start()
    try:
        upload = EncryptedUpload(store.upload("large"), parse_recipients("keys", PUBLIC))
        for _ in range(48):
            upload.write(block)
        upload.commit()
        pieces = stored_bytes(store, "large", store.size("large"))
        assert sum(map(len, decrypt("large", next(pieces), pieces, load_identities(PRIVATE)))) == 48 * MIB
        assert tracemalloc.get_traced_memory()[1] < 32 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.long
async def test_new_leaders_resume_and_nothing_public_has_data_or_keys(tmp_path, caplog):
    caplog.set_level("INFO")
    async with nodes(3, backup_to=tmp_path, backup_recipients=[PUBLIC], **NEVER) as cluster:
        leader, writer = await cluster.leader(), Writer()
        await shipped(leader)
        for _ in range(2):
            await writer.write(leader, 3, b"secret")
            await leader.transfer_leadership()
            leader = await cluster.leader(other_than=leader.config.node_id)
            await shipped(leader)
        status = leader.status().to_json()
        assert notes_of(cluster) == ()
        follower = cluster.followers()[0]
        await follower.stop()
        cluster.settings["backup_recipients"] = []
        await cluster.start(follower.config.node_id)
        assert any("backup_recipients differs" in note for note in notes_of(cluster))
        files, receipts = [*tmp_path.rglob("*.rbk")], [each.read_text() for each in tmp_path.rglob("*.json")]
        assert commands_at(tmp_path, identities=PRIVATE) == writer.commands

    assert sum(each.parent.name == "snapshots" for each in files) == 1
    assert all(each.read_bytes().startswith(MAGIC) for each in files)
    assert PUBLIC not in "".join([status, caplog.text, *receipts])
    assert len(receipts) >= len(files)
    for text in receipts:
        assert text.count('"digest":""') == 2
        assert '"snapshot_checksum":0' in text
        assert "127.0.0.1" not in text


@pytest.mark.long
async def test_encryption_is_turned_on_rotated_and_turned_off_in_one_history(tmp_path):
    writer, points = Writer(), []
    async with nodes(1, backup_to=tmp_path, backup_interval_seconds=0.02) as cluster:
        await shipped(await cluster.leader())
        points.append((await writer.write(node := await cluster.leader()), node.applied_index, ()))
        for recipients, key in (([PUBLIC], PRIVATE), ([OTHER_PUBLIC], OTHER_PRIVATE), ([], ())):
            await shipped(node)
            await node.stop()
            cluster.settings["backup_recipients"] = recipients
            await cluster.start("n1")
            node = await cluster.leader()
            await until(lambda: len([*tmp_path.glob("*/snapshots/*.rbk")]) > len(points))
            points.append((await writer.write(node), node.applied_index, key))
            await shipped(node)
            assert commands_at(tmp_path, identities=key) == writer.commands
            assert notes_of(cluster) == ()

    for commands, index, key in points:
        assert commands_at(tmp_path, index=index, identities=key) == commands
    with pytest.raises(BackupKeyMismatch, match="another key"):
        commands_at(tmp_path, index=points[1][1], identities=OTHER_PRIVATE)
    catalog = Catalog(tmp_path, identities=[PRIVATE, OTHER_PRIVATE], allow_unencrypted=True)
    assert [len(backup.ranges) for backup in catalog.backups] == [1]
    assert not catalog.verify().defects


async def test_retention_deletes_encrypted_files_with_their_receipts(tmp_path, monkeypatch):
    monkeypatch.setattr(renewal, "LOG_FILES_PER_SNAPSHOT_MAX", 1)
    async with nodes(1, backup_to=tmp_path, backup_recipients=[PUBLIC], **NEVER) as cluster:
        node, writer, real_time = await cluster.leader(), Writer(), time.time
        await shipped(node)
        for _ in range(4):
            await writer.write(node)
            await shipped(node)
            await node._shipper._tenure._renew_snapshot()
        monkeypatch.setattr(time, "time", lambda: real_time() + 30 * 86_400)
        await node._shipper._tenure._prune()
        assert len([*tmp_path.glob("*/snapshots/*.rbk")]) == 5, "cluster time does not agree"
        pass_time(node, 30 * 86_400)
        await node._shipper._tenure._prune()

    assert len([*tmp_path.glob("*/snapshots/*.rbk")]) == 2
    assert {each.name.rsplit(".", 2)[0] for each in tmp_path.rglob("*.json")} == {
        each.name for each in tmp_path.rglob("*.rbk")
    }
    assert commands_at(tmp_path, identities=PRIVATE) == writer.commands


@pytest.mark.parametrize("recipients", [[], [PUBLIC]], ids=["plain", "encrypted"])
async def test_the_progress_ends_at_the_size_of_the_file(recipients, tmp_path):
    async with nodes(1) as cluster:
        node, shown = await cluster.leader(), []
        await node.create_backup(tmp_path / "b", recipients=recipients, progress=lambda *now: shown.append(now))

    assert shown[-1] == (1, (tmp_path / "b").stat().st_size)
