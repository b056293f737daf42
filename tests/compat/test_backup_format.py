"""Backups of format 1 keep restoring, and every defect in one gets a clear error."""

import json
import shutil
import struct
import zlib
from datetime import datetime, timedelta
from pathlib import Path

import msgspec
import pytest

from replog import ClusterConfig, Node, NodeConfig
from replog.backup import Catalog
from replog.backup.archive import ArchiveReader, ArchiveWriter
from replog.backup.folder import FolderStore
from replog.backup.layout import list_snapshots
from replog.backup.manifest import EntryMark
from replog.backup.verify import verify_without_key
from replog.errors import BackupCorrupt, BackupNotFound, FormatUnknown
from replog.events import EventLog
from replog.kv.commands import Put, encode_command
from replog.kv.store import KeyValueStore
from replog.restore import plan_restore, restore_node
from tests.data.compat.generate_event_log import RECORDS
from tests.unit.events.support import embedded_node

FIXTURE = Path(__file__).parents[1] / "data" / "compat" / "backup-1"
POINTS = json.loads((FIXTURE / "expected.json").read_text())
SINGLE = (FIXTURE / "single.rbk").read_bytes()


@pytest.fixture
def continuous(tmp_path):
    return Path(shutil.copytree(FIXTURE / "continuous", tmp_path / "continuous"))


def read_all(location, **point):
    found = Catalog(location).select(**point)
    with found.open_snapshot() as body:
        return body.read(), [frames.buffer for frames in found.entries()]


def rewrite(path, change):
    """Replace the manifest of a file, with valid checksums."""
    store = FolderStore(str(path))
    reader = ArchiveReader(store, "", path.stat().st_size)
    writer = ArchiveWriter(store.upload(""), change(reader.manifest))
    writer.begin()
    for block in [*reader.snapshot(), *(frames.buffer for frames in reader.entries())]:
        writer.add(block)
    writer.commit()


@pytest.mark.parametrize("name", ["single.rbk", "continuous"])
async def test_format_1_restores(name, tmp_path):
    catalog = Catalog(FIXTURE / name)
    assert not catalog.verify().defects
    for point in POINTS:
        assert catalog.select(time=datetime.fromisoformat(point["time"])).index == point["index"]
    assert catalog.select().snapshot.membership.voters == ("n1",)

    cluster = ClusterConfig(initial_members={"new": "127.0.0.1:0"})
    config, store = NodeConfig(node_id="new", data_dir=tmp_path, preallocate=False), KeyValueStore()
    restore_node(plan_restore(str(FIXTURE / name), to_index=POINTS[2]["index"]), cluster, config)
    async with Node(cluster, config, store) as node:
        await node.read_barrier()
        assert sorted(key.decode() for key in store.versions.newest) == sorted(POINTS[2]["keys"])


def test_merged_and_encrypted_files_of_cluster_version_14_restore():
    fixture = FIXTURE.with_name("backup-14")
    catalog = Catalog(fixture / "continuous", identities=FIXTURE.with_name("backup-1-age") / "key.txt")
    assert len([*fixture.glob("continuous/*/log/*.v14.rbk")]) == 2
    assert not catalog.verify().defects
    for number, point in enumerate(json.loads((fixture / "expected.json").read_text())):
        found = catalog.select(time=datetime.fromisoformat(point["time"]))
        assert found.index == point["index"]
        assert [*found.entries()][-1].payloads[-1] == encode_command(Put(b"key%d" % number, b"value %d" % number))


async def test_shared_files_of_cluster_version_14_restore(tmp_path):
    fixture = FIXTURE.with_name("backup-14-files")
    keys = {"identities": FIXTURE.with_name("backup-1-age") / "key.txt", "allow_unencrypted": True}
    assert {path.read_bytes()[:2] for path in fixture.glob("*/files/*.gz")} == {b"\x1f\x8b", b"ag"}
    assert not Catalog(fixture, **keys).verify().defects
    store = FolderStore(str(next(fixture.iterdir())))
    assert len(set(verify_without_key(store, list_snapshots(store, "")))) == 2

    node = embedded_node(tmp_path, node=Node, disk_reserve_bytes=0)
    restore_node(plan_restore(fixture, **keys), node.cluster, node.config)
    async with node:
        assert [(await EventLog(node).record_at(at)).data for at in range(1, 21)] == [data for _, data in RECORDS]


def test_files_of_a_newer_release_fail_only_the_points_in_them(continuous):
    replace = msgspec.structs.replace
    rewrite(max(continuous.glob("*/log/*")), lambda old: replace(old, source=replace(old.source, cluster_version=99)))

    with pytest.raises(FormatUnknown):
        read_all(continuous)
    assert read_all(continuous, time=datetime.fromisoformat(POINTS[1]["time"]))
    assert read_all(continuous, index=POINTS[2]["index"])


@pytest.mark.long
def test_every_truncation_is_reported_as_one(tmp_path):
    for size in range(len(SINGLE)):
        (tmp_path / "b.rbk").write_bytes(SINGLE[:size])
        with pytest.raises(BackupCorrupt, match=f"b.rbk: the backup is truncated: it ends after {size} bytes"):
            read_all(tmp_path / "b.rbk")


@pytest.mark.long
def test_every_changed_or_added_byte_is_detected(tmp_path):
    changed = (SINGLE[:at] + bytes([SINGLE[at] ^ 1 << at % 8]) + SINGLE[at + 1 :] for at in range(len(SINGLE)))
    for data in (*changed, SINGLE + b"\n"):
        (tmp_path / "b.rbk").write_bytes(data)
        with pytest.raises(BackupCorrupt):
            read_all(tmp_path / "b.rbk")
    assert "1 bytes follow its end" in Catalog(tmp_path).verify().defects[0]


def test_a_newer_format_or_cluster_version_is_not_called_corrupt(tmp_path):
    start = struct.pack("<4sH", b"RBAK", 2)
    (tmp_path / "format.rbk").write_bytes(start + struct.pack("<I", zlib.crc32(start)) + b"anything")
    (tmp_path / "version.rbk").write_bytes(SINGLE)
    replace = msgspec.structs.replace
    rewrite(tmp_path / "version.rbk", lambda old: replace(old, source=replace(old.source, cluster_version=99)))

    for name, text in (("format.rbk", "backup format 2"), ("version.rbk", "cluster version 99")):
        with pytest.raises(FormatUnknown, match=f"{text} is newer than this release supports"):
            read_all(tmp_path / name)


def test_an_unreadable_backup_in_a_folder_is_not_silently_passed_over(tmp_path):
    (tmp_path / "monday.bak").write_bytes(SINGLE)
    (tmp_path / "tuesday.rbk").write_bytes(SINGLE[:40])
    (tmp_path / "README").write_text("not a backup")

    with pytest.raises(BackupCorrupt, match="tuesday"):
        read_all(tmp_path)
    assert read_all(tmp_path, backup="monday.bak") == read_all(FIXTURE / "single.rbk")


def test_a_missing_log_file_fails_only_the_points_behind_it(continuous):
    sorted(continuous.glob("*/log/*"))[-2].unlink()
    missing = f"incomplete: entries {POINTS[2]['index']} to {POINTS[2]['index']} are missing"

    for point in ({}, {"time": datetime.fromisoformat(POINTS[3]["time"])}):
        with pytest.raises(BackupCorrupt, match=missing):
            read_all(continuous, **point)
    with pytest.raises(BackupNotFound):
        read_all(continuous, index=POINTS[3]["index"])
    assert missing in Catalog(continuous).verify().defects[0]
    assert read_all(continuous, index=POINTS[1]["index"])


def test_a_corrupt_last_file_fails_only_the_points_in_it(continuous):
    max(continuous.glob("*/log/*")).write_bytes(b"RBA")

    with pytest.raises(BackupCorrupt, match="truncated"):
        read_all(continuous)
    assert len(Catalog(continuous).verify().defects) == 1
    assert read_all(continuous, index=POINTS[2]["index"])


def test_a_backup_without_its_snapshot_is_incomplete(continuous):
    shutil.rmtree(next(continuous.glob("*/snapshots")))

    for location in (continuous, next(continuous.glob("*/log/*"))):
        with pytest.raises(BackupCorrupt, match="incomplete"):
            read_all(location)


def test_a_log_file_of_another_cluster_is_detected(continuous):
    last = max(continuous.glob("*/log/*"))
    rewrite(last, lambda old: msgspec.structs.replace(old, base_mark=EntryMark(old.base_mark.term, "another")))

    with pytest.raises(BackupCorrupt, match="another cluster wrote"):
        read_all(continuous)
    assert "another cluster wrote" in Catalog(continuous).verify().defects[0]


def test_a_point_or_location_without_a_backup_is_not_found(continuous, tmp_path):
    with pytest.raises(BackupNotFound, match="no backup covers"):
        read_all(continuous, time=datetime.fromisoformat(POINTS[0]["time"]) - timedelta(days=1))
    with pytest.raises(BackupNotFound, match="no backup found"):
        Catalog(tmp_path / "nothing")
