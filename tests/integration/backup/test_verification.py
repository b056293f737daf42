"""The leader reads its newest backup back, and supersedes what is corrupt."""

import math
import time

import pytest

from replog.backup import folder, renewal, retention
from replog.errors import BackupCorrupt, BackupStoreFailed
from replog.node.backup.verifier import Verifier
from replog.restore import plan_restore
from tests.integration.backup.support import NEVER, PRIVATE, PUBLIC, Writer, commands_at, notes_of, pass_time, shipped
from tests.integration.cluster_of_nodes import metric, nodes, until

OFTEN = {"backup_interval_seconds": 0.02, "backup_verify_seconds": 0.02}
FAULTS = {
    "changed": lambda data: data[:-50] + bytes([data[-50] ^ 1]) + data[-49:],
    "truncated": lambda data: data[:-1],
    "emptied": lambda _: b"",
}


def corrupt(path, fault):
    (changed := path.with_name(".changed")).write_bytes(FAULTS[fault](path.read_bytes()))
    changed.replace(path)


async def verified(node):
    """Wait for a verification that ends after this call."""
    clock = node._group.clock
    began = clock()
    await until(lambda: clock() - began > (node.status().backup.verified_age_seconds or math.inf))


@pytest.mark.parametrize(
    ("key", "files", "fault"),
    [
        *(
            (key, files, fault)
            for key in ((), PRIVATE)
            for files in ("snapshots/*.rbk", "log/*.rbk")
            for fault in FAULTS
            if (fault == "changed") == (files == "log/*.rbk")
        ),
        (PRIVATE, "log/*.json", "truncated"),
    ],
    ids=lambda value: {(): "plain", PRIVATE: "encrypted"}.get(value),
)
async def test_a_corrupt_file_is_reported_and_superseded(key, files, fault, tmp_path):
    async with nodes(1, backup_to=tmp_path, backup_recipients=[PUBLIC] if key else [], **OFTEN) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        await writer.write(node, 3)
        await shipped(node)
        await verified(node)
        assert notes_of(cluster) == ()

        corrupt(path := min(tmp_path.glob(f"*/{files}")), fault)
        await until(lambda: node.status().backup.gaps)
        await verified(node)

        assert commands_at(tmp_path, identities=key) == writer.commands
        assert (metric(node, "replog_backup_gaps_total"), metric(node, "replog_backup_unverified")) == (1, 0)
        assert metric(node, "replog_backup_verified_age_seconds") > 0
        assert path.name.partition(".")[0] in notes_of(cluster)[0]
        assert path.exists()


@pytest.mark.parametrize("key", [(), PRIVATE], ids=["plain", "encrypted"])
async def test_the_newest_snapshot_of_an_idle_cluster_is_superseded(key, tmp_path, monkeypatch):
    monkeypatch.setattr(renewal, "LOG_FILES_PER_SNAPSHOT_MAX", 1)
    async with nodes(1, backup_to=tmp_path, backup_recipients=[PUBLIC] if key else [], **OFTEN) as cluster:
        node = await cluster.leader()
        commands = await Writer().write(node)
        await until(lambda: any(tmp_path.glob(f"*/snapshots/{node.applied_index:020d}-*.rbk")))
        monkeypatch.setattr(renewal, "LOG_FILES_PER_SNAPSHOT_MAX", 4096)
        corrupt(max(tmp_path.glob("*/snapshots/*.rbk")), "changed")
        await until(lambda: node.status().backup.gaps)
        await verified(node)

        assert commands_at(tmp_path, identities=key) == commands


@pytest.mark.parametrize("files", ["snapshots", "log"])
async def test_a_restarted_leader_reports_an_unreadable_file_and_keeps_its_folder(files, tmp_path):
    async with nodes(1, backup_to=tmp_path, backup_interval_seconds=0.02) as cluster:
        await shipped(node := await cluster.leader())
        commands = await Writer().write(node)
        await shipped(node)
        await node.stop()
        corrupt(max(tmp_path.glob(f"*/{files}/*.rbk")), "emptied")
        await cluster.start("n1")
        await verified(node := await cluster.leader())

        assert node.status().backup.gaps == 1
        assert len([*tmp_path.iterdir()]) == 1
        assert commands_at(tmp_path) == commands


@pytest.mark.parametrize("fault", ["access denied", "corrupt"])
async def test_a_store_that_cannot_be_read_back_is_shown_and_not_pruned(fault, tmp_path, monkeypatch):
    def read(_store, _name, _offset, length):
        if fault == "corrupt":
            return bytes(length)
        raise BackupStoreFailed(fault)

    async with nodes(1, backup_to=tmp_path, **OFTEN) as cluster:
        await verified(node := await cluster.leader())
        pruned = []
        with monkeypatch.context() as patch:
            patch.setattr(folder.FolderStore, "read", read)
            await until(lambda: metric(node, "replog_backup_unverified"))
            patch.setattr(retention, "retention_base", lambda *_: pruned.append(True))
            failures = node.status().backup.failures
            await until(lambda: node.status().backup.failures > failures + 2)
            assert "verification failed" in notes_of(cluster)[0]
            assert fault in notes_of(cluster)[0]
            assert not pruned
        await verified(node)
        assert not metric(node, "replog_backup_unverified")


def test_failures_back_off_and_a_verification_that_hangs_counts_as_failing():
    now = 0
    verifier, disabled = Verifier(None, 200, lambda: now), Verifier(None, math.inf, lambda: now)
    for is_intact, delay in ((False, 60), (False, 120), (False, 200), (True, 200), (False, 60), (True, 200)):
        assert verifier.is_due
        verifier.record(is_intact=is_intact)
        now += delay - 1
        assert (verifier.is_due, verifier.is_failing) == (False, not is_intact)
        now += 1
    now += 3601
    assert verifier.is_failing
    assert (disabled.is_due, disabled.is_failing) == (False, False)


async def with_snapshots(cluster, count):
    """The leader's tenure, and the commands written, after `count` further snapshots."""
    await shipped(node := await cluster.leader())
    tenure, writer = node._shipper._tenure, Writer()
    for _ in range(count):
        await writer.write(node)
        await shipped(node)
        tenure._needs_snapshot = True
        await tenure._renew_snapshot()
    return tenure, writer.commands


@pytest.mark.parametrize("recipients", [[], [PUBLIC]], ids=["plain", "encrypted"])
async def test_a_faulty_link_to_the_store_destroys_no_intact_file(recipients, tmp_path, monkeypatch):
    async with nodes(1, backup_to=tmp_path, backup_recipients=recipients, **NEVER) as cluster:
        tenure, _ = await with_snapshots(cluster, 1)
        before, write = {path: path.read_bytes() for path in tmp_path.rglob("*.rbk")}, folder._FileUpload.write
        with monkeypatch.context() as patch:
            patch.setattr(folder.FolderStore, "read", lambda _store, _name, _offset, length: bytes(length))
            patch.setattr(folder._FileUpload, "write", lambda upload, data: write(upload, bytes(len(data))))
            with pytest.raises(BackupCorrupt):
                await tenure._verify()
        assert [path for path, data in before.items() if path.read_bytes() != data] == []
        await tenure._verify()
        assert commands_at(tmp_path, identities=PRIVATE if recipients else ()) == [b"c0"]


async def test_the_log_after_two_snapshots_of_one_index_is_checked(tmp_path):
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        tenure, _ = await with_snapshots(cluster, 1)
        corrupt(max(tmp_path.glob("*/snapshots/*.rbk")), "changed")
        await tenure._verify()
        await with_snapshots(cluster, 1)
        max(tmp_path.glob("*/log/*.rbk")).unlink()
        for _ in range(3):
            await tenure._check_history()
        assert "have disappeared" in cluster.nodes["n1"].status().backup.gap


@pytest.mark.parametrize("key", [(), PRIVATE], ids=["plain", "encrypted"])
async def test_retention_keeps_the_last_intact_snapshot(key, tmp_path, monkeypatch):
    async with nodes(1, backup_to=tmp_path, backup_recipients=[PUBLIC] if key else [], **NEVER) as cluster:
        node, real_time = await cluster.leader(), time.time
        tenure, commands = await with_snapshots(cluster, 3)
        for path in (newest := sorted(tmp_path.glob("*/snapshots/*.rbk"))[1:]):
            corrupt(path, "truncated")
        monkeypatch.setattr(time, "time", lambda: real_time() + 30 * 86_400)
        pass_time(node, 30 * 86_400)
        for _ in range(2):
            await tenure._prune()

        for path in newest:
            path.unlink()
        assert commands_at(tmp_path, identities=key) == commands
        assert node.status().backup.gaps == 1
        assert newest[-2].name in node.status().backup.gap


@pytest.mark.parametrize("fault", ["changed", "emptied"])
async def test_a_restore_says_how_to_bypass_a_corrupt_snapshot_unless_it_is_the_only_one(fault, tmp_path, monkeypatch):
    monkeypatch.setattr(renewal, "LOG_FILES_PER_SNAPSHOT_MAX", 1)
    async with nodes(1, backup_to=tmp_path, **NEVER) as cluster:
        node, writer = await cluster.leader(), Writer()
        await shipped(node)
        await writer.write(node, 3)
        await shipped(node)
        await node._shipper._tenure._renew_snapshot()
    oldest, *newer = sorted(tmp_path.glob("*/snapshots/*.rbk"))

    assert newer
    for path in reversed(newer):
        corrupt(path, fault)
        with pytest.raises(BackupCorrupt, match=f"{path.name}.*earlier snapshot"):
            plan_restore(tmp_path)
        path.unlink()
    assert commands_at(tmp_path) == writer.commands
    corrupt(oldest, fault)
    with pytest.raises(BackupCorrupt) as raised:
        plan_restore(tmp_path)
    assert "earlier snapshot" not in str(raised.value)
