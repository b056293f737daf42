"""A node's backups in a bucket with versioning, Object Lock, or objects for its folders."""

import asyncio

import pytest

from replog import Node
from replog.backup import Catalog
from replog.client import AdminClient
from replog.errors import BackupCorrupt, ConfigError
from replog.events import EventLog
from tests.support.s3_bucket import Bucket
from tests.support.s3_server import use_credentials
from tests.unit.events.support import embedded_node

BRIEF = {"backup_retention_seconds": 1, "backup_interval_seconds": 0.1}


@pytest.fixture
def bucket(monkeypatch):
    use_credentials(monkeypatch)
    with Bucket() as bucket:
        yield bucket


@pytest.mark.parametrize("marker", [b"", bytes(4096)], ids=["empty", "sized"])
async def test_a_prefix_that_answers_as_an_object_is_a_folder(bucket, tmp_path, marker):
    async with embedded_node(tmp_path, node=Node) as node, AdminClient(node.bound_address) as admin:
        await admin.create_backup(bucket.url("log/"))
        bucket.objects["log"] = marker
        await admin.create_backup(bucket.url("log"))
    catalog = Catalog(bucket.url("log"))
    assert (len(catalog.backups), catalog.unreadable, bucket.objects["log"]) == (2, {}, marker)


async def test_a_file_stays_a_file_if_its_key_is_also_a_prefix_or_it_is_empty(bucket, tmp_path):
    async with embedded_node(tmp_path, node=Node) as node, AdminClient(node.bound_address) as admin:
        await admin.create_backup(bucket.url("log"))
        await admin.create_backup(bucket.url("log/"))
        bucket.objects["empty"] = b""
        for key in ("log", "empty"):
            with pytest.raises(ConfigError, match="does not exist yet"):
                await admin.create_backup(bucket.url(key))
    assert [each.name for each in Catalog(bucket.url("log")).backups] == ["log"]
    with pytest.raises(BackupCorrupt, match="truncated"):
        Catalog(bucket.url("empty")).select()


@pytest.mark.long
async def test_retention_and_erasure_say_what_a_protected_bucket_keeps(bucket, tmp_path, caplog):
    bucket.version_id, bucket.has_object_lock = "v1", True
    bucket.deletion_status = lambda key: 403 if "/log/" in key else 204
    async with (
        asyncio.timeout(100),
        embedded_node(tmp_path, node=Node, backup_to=bucket.url("events"), **BRIEF) as node,
        AdminClient(node.bound_address, timeout=100) as admin,
    ):
        while not node.status().backup.index:
            await asyncio.sleep(0.05)
        await EventLog(node).append("a", b"secret")
        appended = await node.read_barrier()
        while node.status().backup.index < appended:
            await asyncio.sleep(0.05)
        assert node.status().backup.failures == 0

        await admin.erase_deleted("a")
        while "in its points" in (report := await admin.erase_deleted()):
            await asyncio.sleep(0.2)
        assert "may still hold them" in report
        while "cannot delete" not in node.status().backup.error:
            await asyncio.sleep(0.05)

        bucket.deletion_status = lambda key: 204
        while "may still hold them" in (report := await admin.erase_deleted()):
            await asyncio.sleep(0.2)
    assert "no longer holds" not in report
    assert "The bucket has versioning" in report
    assert caplog.text.count("retention only hides") == 1
    assert Catalog(bucket.url("events")).verify().defects == ()
