"""Backups in a real S3 server, under load and leader kills, compared with what was acknowledged."""

import asyncio
import subprocess
import sys
import time
from datetime import UTC, datetime
from random import Random
from types import SimpleNamespace

import pytest

from cluster.chaos.writers import Record, Writers, judge, read_everything
from replog import ClusterConfig, Node, NodeConfig, ReplogClient
from replog.backup import Catalog, claims, layout, retention, shared_files
from replog.backup.interface import put
from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.client import AdminClient
from replog.config import KIB, MIB
from replog.errors import BackupNotFound, BackupStoreFailed
from replog.events import EventLog, segments
from replog.kv.client import KeyValueClient
from replog.kv.commands import encode_put
from replog.kv.store import KeyValueStore
from replog.node.backup import shipper
from replog.restore import plan_restore, restore_node
from replog.server.local_files import free_ports
from tests.integration.backup.support import NEVER, PRIVATE, PUBLIC, Writer, commands_at, pass_time, real_node, shipped
from tests.integration.backup.test_merging import renew
from tests.integration.backup.test_verification import verified
from tests.integration.cluster_of_nodes import until
from tests.integration.test_event_log_copies import restored_records
from tests.support.s3_server import ACCESS_KEY, READER_KEY, SECRET_KEY, WRITER_KEY, S3Server, use_credentials
from tests.unit.events.support import embedded_node

pytestmark = [pytest.mark.fault, pytest.mark.slow, pytest.mark.long, pytest.mark.xdist_group("s3")]
TIME_ERROR_SECONDS = 2.0
"""How late the recorded time of a write may be on a loaded machine. It is never early."""


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with pytest.MonkeyPatch.context() as monkeypatch:
        use_credentials(monkeypatch)
        with S3Server(tmp_path_factory.mktemp("s3")) as server:
            yield server


async def replog(*arguments):
    command = [sys.executable, "-m", "replog_program", *map(str, arguments)]
    return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=120, check=False)


async def restored(directory, source, *, backup_to="", **point):
    """The items of a new cluster that was restored from `source`."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    cluster = ClusterConfig(cluster_id="local", initial_members={"new": address})
    config = NodeConfig(
        node_id="new", data_dir=directory, bind_address=address, preallocate=False, backup_to=backup_to, insecure=True
    )
    await asyncio.to_thread(lambda: restore_node(plan_restore(source, **point), cluster, config, force=True))
    async with Node(cluster, config, KeyValueStore()) as node:
        await node.read_barrier()
        async with asyncio.timeout(60):
            while backup_to and not node.status().backup.index:
                await asyncio.sleep(0.05)
        return await read_everything(ReplogClient([address]))


def assert_is_a_prefix(record, held, at_least):
    """`held` is the history up to a revision, with the first `at_least` acknowledged writes."""
    last = max(item.revision for item in held.values())
    expected = {
        key: each for at, (key, each) in enumerate(record.acknowledged.items()) if at < at_least or each[0] <= last
    }
    verdict = judge(Record(acknowledged=expected, unknown=record.unknown), held)
    assert verdict.holds, verdict


async def wait_for_backup(cluster, condition):
    async with asyncio.timeout(120):
        while True:
            for status in (await cluster.statuses()).values():
                if status and status["role"] == "leader" and status["backup"]["index"] and condition(status["backup"]):
                    return
            await asyncio.sleep(0.05)


async def test_every_point_matches_the_acknowledged_history(s3, make_cluster, tmp_path):
    url, points = s3.url("kills/"), []
    cluster = make_cluster(node={"backup_to": url, "backup_interval_seconds": 0.5})
    cluster.start_all()
    await cluster.wait_serving()
    await wait_for_backup(cluster, bool)
    async with Writers(cluster.client, clients=2, in_flight=4) as writers, cluster.client() as client:
        record = writers.record
        for outage in (False, True, False):
            await writers.wait_acknowledged(300, 120)
            count, index = len(record.acknowledged), await client.read_barrier(timeout=60)
            points.append((count, index, datetime.now(UTC), time.monotonic()))
            if outage:
                s3.pause()
                await writers.wait_acknowledged(300, 120)
                await wait_for_backup(cluster, lambda backup: backup["age_seconds"] > 1)
            leader = await cluster.wait_leader()
            cluster.kill(leader)
            await writers.wait_acknowledged(100, 120)
            s3.resume()
            cluster.start(leader)
            await cluster.wait_serving()
        before_create = len(record.acknowledged)
        created = await replog("backup", "create", s3.url("single.rbk"), "--endpoints", ",".join(cluster.addresses))
        assert created.returncode == 0, created.stderr
        await writers.stop()
        index = await client.read_barrier(timeout=60)
    await wait_for_backup(cluster, lambda backup: backup["index"] >= index)
    await cluster.disconnect()
    cluster.close()

    verified = await replog("backup", "verify", url)
    assert (verified.returncode, verified.stderr) == (0, "")
    (backup,) = Catalog(url).backups
    assert len(backup.ranges) == 1, "no gaps"
    new = tmp_path / "new"
    assert_is_a_prefix(record, await restored(new, s3.url("single.rbk")), before_create)
    for count, index, moment, monotonic in points:
        assert_is_a_prefix(record, await restored(new, url, to_index=index), count)
        held = await restored(new, url, to_time=moment)
        assert_is_a_prefix(record, held, sum(at < monotonic - TIME_ERROR_SECONDS for at in record.acknowledged_at))
        in_flight = 8
        assert len(held) <= sum(at <= monotonic + 0.005 for at in record.acknowledged_at) + in_flight + len(
            record.unknown
        )
    assert judge(record, await restored(new, url)).holds

    early = await restored(new, url, to_index=points[0][1], backup_to=url)
    old, successor = Catalog(url).backups
    assert (old.name, old.ranges, old.size_bytes) == (backup.name, backup.ranges, backup.size_bytes)
    assert (await restored(new, url)).keys() == early.keys(), "the latest point is now the successor's"
    assert judge(record, await restored(new, url, backup=old.name)).holds
    assert successor.source.cluster_id == old.source.cluster_id
    for local in cluster.nodes.values():
        with open(local.log_path) as log:
            assert not any(ACCESS_KEY in line or SECRET_KEY in line or "Traceback" in line for line in log)


async def test_a_backup_of_several_parts_appears_whole_or_not_at_all(s3, tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = NodeConfig(node_id="n1", data_dir=tmp_path / "n1", bind_address=address, insecure=True)
    values = {b"k%d" % number: Random(number).randbytes(MIB) for number in range(20)}

    def interrupt(_done, size_bytes):
        if size_bytes > 18 * MIB:
            raise InterruptedError

    async with Node(ClusterConfig(initial_members={"n1": address}), config, KeyValueStore()) as node:
        async with KeyValueClient(ReplogClient([address], timeout=60)) as client:
            for key, value in values.items():
                await client.put(key, value)
        with pytest.raises(InterruptedError):
            await node.create_backup(s3.url("große backups/"), progress=interrupt)
        with pytest.raises(BackupNotFound):
            Catalog(s3.url("große backups"))
        first = await node.create_backup(s3.url("große backups/"))
        second = await node.create_backup(s3.url("große backups"))

    assert {each.name for each in Catalog(s3.url("große backups")).backups} == {first.name, second.name}
    held = await restored(tmp_path / "new", first.path)
    assert {key: item.value for key, item in held.items()} == values


async def test_an_encrypted_backup_is_resumed_and_verified_without_its_key(s3, tmp_path):
    url, writer = s3.url("encrypted"), Writer()
    settings = {"backup_recipients": [PUBLIC], "backup_interval_seconds": 0.1, "backup_verify_seconds": 0.1}
    for _ in range(2):
        async with real_node(tmp_path, backup_to=url, **settings) as node:
            await shipped(node)
            await writer.write(node, 2, Random(0).randbytes(MIB // 4).hex().encode())
            await shipped(node)
            await verified(node)
            assert not node.status().backup.gaps

    assert len(Catalog(url, identities=PRIVATE).backups) == 1
    assert commands_at(url, identities=PRIVATE) == writer.commands


async def test_an_event_log_shares_its_files_in_a_bucket(s3, tmp_path, monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_BYTES", 512 * KIB)
    url, records = s3.url("shared"), [Random(number).randbytes(100 * KIB) for number in range(30)]
    store = open_store(parse_location("url", url))
    async with embedded_node(tmp_path / "old", node=Node, backup_to=url, **NEVER) as node:
        for some in (records[:20], records[20:], []):
            await shipped(node)
            for record in [*some, b"last"]:
                await EventLog(node).append("a", record)
            await shipped(node)
            await renew(node)
        await node._shipper._tenure._verify()
        folder = node._shipper._tenure._folder
        assert not node.status().backup.gaps

    retention.prune(store, folder, layout.list_snapshots(store, folder)[-2])

    assert 3000 * KIB < sum(store.files(f"{folder}/files").values()) < 3600 * KIB
    assert not Catalog(url).verify().defects
    assert [each for each in await restored_records(url, tmp_path / "new") if each != b"last"] == records


async def test_the_leader_prunes_the_shared_files_of_expired_records(s3, tmp_path, monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_BYTES", 64 * KIB)
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 3600)
    url, random = s3.url("expiring"), Random(1)
    store = open_store(parse_location("url", url))

    async def back_up(count):
        records = [random.randbytes(10 * KIB) for _ in range(count)]
        await EventLog(node).append_batch([("a", each) for each in records])
        await shipped(node)
        await renew(node)
        return records

    async with embedded_node(tmp_path / "old", node=Node, backup_to=url, **NEVER) as node:
        await shipped(node)
        await back_up(40)
        tenure = node._shipper._tenure
        expiring = store.files(f"{tenure._folder}/files").keys()
        await EventLog(node).set_retention(max_bytes=200 * KIB)
        await back_up(40)
        retained = await back_up(10)
        index = node.applied_index
        newest = await back_up(1)
        await tenure._prune()
        assert expiring < store.files(f"{tenure._folder}/files").keys()

        pass_time(node, later := 8 * 86_400)
        await node.read_barrier()
        # Requests are signed with the time, so only the shipper's clock may run ahead.
        monkeypatch.setattr(shipper, "time", SimpleNamespace(time=lambda: time.time() + later))
        await tenure._prune()

    snapshots = layout.list_snapshots(store, tenure._folder)
    needed = {key for each in snapshots for key in claims.keys_of(store, each)}
    assert len(expiring) > 10
    assert expiring.isdisjoint(store.files(f"{tenure._folder}/files"))
    assert {each.key for each in shared_files.list_stored(store, tenure._folder)} == needed
    assert len(snapshots) == len(claims.list_claims(store, tenure._folder)) == 2
    assert not Catalog(url).verify().defects
    assert retained[0] in Catalog(url).select(index=index).open_snapshot().read()
    assert (await restored_records(url, tmp_path / "new"))[-11:] == retained + newest


def test_pruning_deletes_the_expired_objects_and_no_others(s3):
    store = open_store(parse_location("url", s3.url("prune")))
    names = [f"a/snapshots/{index:020d}-{index}.rbk" for index in (10, 20, 30, 40, 50)]
    names += [f"a/log/{last:020d}-{last - 4}-{last}.rbk" for last in (15, 20, 25, 30)]
    for name in [*names, names[0].replace("a/", "ab/", 1)]:
        upload = store.upload(name)
        upload.write(b"x")
        upload.commit()

    retention.prune(store, "a", retention.retention_base(store, "a", oldest_ms=29))

    assert [part.last_index for part in layout.list_snapshots(store, "a")] == [20, 30, 40, 50]
    assert [part.last_index for part in layout.list_log(store, "a")] == [25, 30]
    assert [part.last_index for part in layout.list_log(store, "a", after=25)] == [30]
    assert layout.list_snapshots(store, "ab")


async def test_the_documented_permissions_suffice_on_a_slow_link(s3, tmp_path, monkeypatch):
    values = {b"k%d" % number: Random(number).randbytes(MIB) for number in range(9)}
    url, real_time = s3.url("team/orders"), time.time
    settings = {"backup_interval_seconds": 0.1, "backup_verify_seconds": 0.5, "backup_retention_seconds": 3600}
    monkeypatch.setattr(shipper, "MAINTENANCE_SECONDS_MAX", 0.1)
    use_credentials(monkeypatch, WRITER_KEY)
    store = open_store(parse_location("url", url))
    async with real_node(tmp_path / "n1", KeyValueStore, backup_to=url, **settings) as node:
        await shipped(node)
        (name,) = store.children()[1]
        (first,) = layout.list_snapshots(store, name)
        for key, value in values.items():
            await node.propose(encode_put(key, value), timeout=60)
        # At this rate a part takes longer than the 30 s that other requests may.
        async with s3.slow_link(240 * KIB) as (port, sent):
            await node.create_backup(s3.url("team/orders/single.rbk", port=port))
        assert b"partNumber=2" in sent
        for days in range(1, retention.SNAPSHOTS_KEPT_MIN + 1):
            monkeypatch.setattr(time, "time", lambda days=days: real_time() + 86_400 * days)
            pass_time(node, 86_400)
            values[b"day"] = b"%d" % days
            await node.propose(encode_put(b"day", values[b"day"]), timeout=60)
            await until(lambda: layout.list_snapshots(store, name)[-1].last_index == node.applied_index, 120)
        await until(lambda: first not in layout.list_snapshots(store, name), 120)
        await verified(node)
        assert not node.status().backup.gaps

    use_credentials(monkeypatch, READER_KEY)
    for command in ("list", "verify"):
        done = await replog("backup", command, url)
        assert (done.returncode, done.stderr) == (0, "")
    assert {key: item.value for key, item in (await restored(tmp_path / "new", url)).items()} == values
    assert (await restored(tmp_path / "new", s3.url("team/orders/single.rbk"))).keys() == values.keys() - {b"day"}


@pytest.mark.parametrize(
    ("key", "prefix", "denied"),
    [
        (WRITER_KEY, "team/orders-2", "list get put delete"),
        (WRITER_KEY, "team", "list get put delete"),
        (READER_KEY, "team", "list get put delete"),
        (READER_KEY, "team/orders", "put delete"),
    ],
)
def test_the_server_denies_more_than_the_documented_permissions(s3, monkeypatch, key, prefix, denied):
    use_credentials(monkeypatch, key)
    store = open_store(parse_location("url", s3.url(prefix)))
    requests = {
        "list": store.children,
        "get": lambda: store.read("x", 0, 1),
        "put": store.upload("x").commit,
        "delete": lambda: store.delete(["x"]),
    }
    for request in denied.split():
        with pytest.raises(BackupStoreFailed, match=r"access denied.*403 AccessDenied"):
            requests[request]()


@pytest.mark.parametrize("keys", [(ACCESS_KEY, "wrong-secret"), ("WRONGKEY", SECRET_KEY)])
def test_wrong_credentials_get_a_clear_error_that_does_not_show_them(s3, keys, monkeypatch):
    use_credentials(monkeypatch, *keys)
    for key in ("ready", "folder/"):
        with pytest.raises(BackupStoreFailed, match="access denied; check AWS_ACCESS_KEY_ID") as caught:
            Catalog(s3.url(key))
        assert not any(each in str(caught.value) for each in keys)


def test_a_missing_bucket_is_named(s3):
    with pytest.raises((BackupStoreFailed, BackupNotFound), match=r"s3://missing/x.*(does not exist|no backup found)"):
        Catalog(s3.url("x", bucket="missing"))


VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
OBJECT_LOCK = (
    b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    b"<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


@pytest.mark.parametrize("bucket", ["plain", "versioned", "locked"])
async def test_a_protected_bucket_takes_backups_and_an_erasure_says_what_it_keeps(s3, tmp_path, bucket):
    s3.administer("PUT", bucket, headers={"x-amz-bucket-object-lock-enabled": str(bucket == "locked").lower()})
    if bucket == "versioned":
        s3.administer("PUT", bucket, "versioning", VERSIONING)
    elif bucket == "locked":
        s3.administer("PUT", bucket, "object-lock", OBJECT_LOCK)
    url, kept = s3.url("log", bucket), [Random(seed).randbytes(MIB // 2) for seed in range(20)]
    options = {"backup_to": url, "backup_retention_seconds": 2, "backup_interval_seconds": 0.1}
    async with (
        asyncio.timeout(120),
        embedded_node(tmp_path, node=Node, **options) as node,
        AdminClient(node.bound_address, timeout=100) as admin,
    ):
        for stream, data in [("erased", b"secret"), *(("kept", each) for each in kept)]:
            await EventLog(node).append(stream, data)
        await shipped(node)
        report = await admin.erase_deleted("erased")
        while "in its points" in report or "has yet to delete" in report:
            await asyncio.sleep(0.5)
            report = await admin.erase_deleted()
        assert (await admin.create_backup(url)).size_bytes > 8 * MIB  # it has several parts
        assert node.status().backup.failures == 0

    keeps_files = "<DeleteMarker>" in s3.administer("GET", bucket, "versions")
    assert keeps_files == (bucket != "plain")
    assert ("The bucket has versioning" in report, "no longer holds" in report) == (keeps_files, not keeps_files)
    catalog = Catalog(url)
    assert (len(catalog.backups), catalog.verify().defects) == (2, ())


def test_the_server_accepts_the_checksums_of_a_multipart_upload(s3):
    store, data = open_store(parse_location("url", s3.url("checksums"))), Random(0).randbytes(17 * MIB)
    store._send_checksums()  # this server does not insist on them, even with Object Lock
    put(store, "file", data)
    assert store.read("file", 0, len(data)) == data
