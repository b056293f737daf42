"""Restoring the file from `etcdctl snapshot save`."""

from __future__ import annotations

import hashlib
import io
import struct
from contextlib import aclosing
from random import Random

import pytest

from replog.client import ReplogClient
from replog.errors import BackupCorrupt, BackupError, FormatUnknown
from replog.kv.client import KeyValueClient
from replog.kv.etcd.database.bolt import BoltWriter
from replog.kv.mirror.etcd_client import EtcdRefused
from replog.restore import plan_restore
from replog.rpc.etcd import api_pb2 as pb
from replog.rpc.etcd import database_pb2 as stored
from tests.integration.etcd.stores import etcd_store, replog_store
from tests.integration.etcd.test_snapshots import ETCDCTL, add_user, leases_of, needs_etcd, rights_of, run
from tests.integration.restore.clusters import configure, replog, restore_all, running

pytestmark = pytest.mark.slow


async def state_of(store, revisions=()):
    history = []
    for revision in revisions:
        request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
        history.append([*(await store.call("KV/Range", request, pb.RangeResponse)).kvs])
    return await store.content(), history, await leases_of(store), await rights_of(store)


@needs_etcd
@pytest.mark.long
@pytest.mark.parametrize("writer", ["etcd", "replog"])
async def test_keys_revisions_history_leases_and_users_are_those_of_the_source(writer, tmp_path):
    async with etcd_store(tmp_path / "etcd", "--bcrypt-cost=4") if writer == "etcd" else replog_store() as source:
        await source.write_at_random(1, 150)
        compacted = (await source.content())[0]
        await source.call("KV/Compact", pb.CompactionRequest(revision=compacted), pb.CompactionResponse)
        await source.write_at_random(2, 150)
        await source.put(b"\xff\0" * 500, bytes(100_000))
        await source.grant(-5, 600)
        await source.call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"t", range_end=b"u"), pb.DeleteRangeResponse)
        await add_user(source)
        revision = (await source.content())[0]
        revisions = range(compacted, revision, 7)
        expected = await state_of(source, revisions)
        await run(ETCDCTL, "--endpoints", source.address, "snapshot", "save", str(tmp_path / "saved.db"))
    configs = configure(tmp_path / "new", "x", "y", "z")

    restore_all(tmp_path / "saved.db", configs, "--keep-revisions")
    async with running(configs) as (nodes, store):
        assert await state_of(store, revisions) == expected
        with pytest.raises(EtcdRefused, match="compacted"):
            await state_of(store, [compacted - 1])
        await nodes[0].take_snapshot()
        assert await store.put(b"k", b"") == revision + 1

    restore_all(tmp_path / "saved.db", configs, "--force")
    async with running(configs) as (_, store):
        (jumped, items), *rest = await state_of(store)
        assert (items, rest[1:]) == (expected[0][1], list(expected[2:]))
        assert jumped > 10**15


@needs_etcd
@pytest.mark.long
async def test_users_of_etcd_log_in_with_their_passwords(tmp_path):
    async with etcd_store(tmp_path / "etcd", "--bcrypt-cost=4") as source:
        await source.put(b"b", b"value")
        await add_user(source)
        for command in ("user add root:pw", "role add root", "user grant-role root root", "auth enable"):
            await run(ETCDCTL, "--endpoints", source.address, *command.split())
        await run(ETCDCTL, "--endpoints", source.address, "--user=root:pw", "snapshot", "save", str(tmp_path / "db"))
    configs = configure(tmp_path / "new", "x")

    restore_all(tmp_path / "db", configs)

    async with running(configs) as (_, store):
        assert await run(ETCDCTL, "--endpoints", store.address, "--user=ann:secret", "get", "b") == "b\nvalue\n"
        for user, key, message in (
            ("ann:wrong", "b", "authentication failed"),
            ("ann:secret", "z", "permission denied"),
        ):
            with pytest.raises(AssertionError, match=message):
                await run(ETCDCTL, "--endpoints", store.address, f"--user={user}", "get", key)


def position(revision, suffix=b""):
    return struct.pack(">QcQ", revision, b"_", 0) + suffix


def version(key, revision, created, number, lease=0):
    item = pb.KeyValue(key=key, value=b"v", mod_revision=revision, create_revision=created, version=number, lease=lease)
    return position(revision), item.SerializeToString()


def database(storage_version=b"3.6.0"):
    """With what etcd 3.5 and 3.6 add, an unfinished compaction, and a key whose lease is gone."""
    meta = {
        b"confState": b'{"voters":[1]}',
        b"consistent_index": struct.pack(">Q", 40),
        b"finishedCompactRev": position(3),
        b"scheduledCompactRev": position(5),
        b"storageVersion": storage_version,
        b"term": struct.pack(">Q", 6),
    }
    buckets = {
        b"cluster": [(b"clusterVersion", b"3.6.0")],
        b"key": [
            (position(3, b"t"), pb.KeyValue(key=b"gone").SerializeToString()),
            version(b"a", 4, 2, 2),
            version(b"a", 5, 2, 3, lease=7),
            (position(5)[:-1] + b"\1t", pb.KeyValue(key=b"deleted").SerializeToString()),
            version(b"orphan", 6, 6, 1, lease=8),
            (position(1000), b""),  # from --bump-revision
        ],
        b"lease": [(struct.pack(">Q", 7), stored.Lease(ID=7, TTL=600).SerializeToString() + b"\x18\x05")],
        b"meta": sorted(meta.items()),
    }
    file = io.BytesIO()
    writer = BoltWriter(file)
    for name, items in buckets.items():
        writer.add_bucket(name, items)
    writer.finish()
    return file.getvalue()


def hashed(data):
    return data + hashlib.sha256(data).digest()


async def test_the_layout_of_etcd_3_6_is_restored(tmp_path):
    (tmp_path / "db").write_bytes(hashed(database()))
    configs = configure(tmp_path / "new", "x")

    restore_all(tmp_path / "db", configs, "--keep-revisions")

    async with running(configs) as (_, store):
        revision, items = await store.content()
        assert revision == 1000
        assert sorted((item.key, item.version, item.lease) for item in items) == [(b"a", 3, 7), (b"orphan", 1, 0)]
        assert await leases_of(store) == [(7, 600, [b"a"])]


@pytest.mark.parametrize("engine", ["memory", "disk"])
async def test_a_watch_from_the_compacted_revision_sees_its_deletion(engine, tmp_path):
    (tmp_path / "db").write_bytes(hashed(database()))
    (config,) = configure(tmp_path / "new", "x")
    config.write_text(config.read_text().replace("[process]", f'[process]\nstorage = "{engine}"'))

    restore_all(tmp_path / "db", [config], "--keep-revisions")

    async with (
        running([config]) as ((node,), store),
        KeyValueClient(ReplogClient([node.bound_address], cluster_id="new")) as client,
    ):
        async with aclosing(client.watch(b"a", b"z", since=5)) as watch:
            events = [await anext(watch) for _ in range(2)]
        assert [(each.key, each.revision, each.version) for each in events] == [(b"a", 5, 3), (b"deleted", 5, 0)]
        await store.call("KV/Compact", pb.CompactionRequest(revision=1000, physical=True), pb.CompactionResponse)
        assert [item.key for item in (await store.content())[1]] == [b"a", b"orphan"]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (hashed(database())[:9000], "is truncated: it has 9000 of"),
        (hashed(database())[:-5], "--skip-hash-check"),
        (database(), "--skip-hash-check"),
        (hashed(database()).replace(b"orphan", b"orphen"), "does not match its SHA-256"),
        (hashed(database(b"3.10.0")), "storage version 3.10.0 is newer than 3.6"),
    ],
    ids=["truncated", "hash truncated", "no hash", "corrupt", "newer"],
)
def test_a_bad_file_is_refused_and_changes_nothing(data, message, tmp_path):
    (tmp_path / "db").write_bytes(data)
    (config,) = configure(tmp_path / "new", "x")

    done = replog("backup", "restore", tmp_path / "db", "--config", config)

    assert done.code == 1
    assert message in done.err
    assert not (tmp_path / "new" / "x").exists()


@pytest.mark.long
def test_without_its_hash_a_corrupt_file_is_read_or_refused_by_name(tmp_path):
    whole, random, refused = database(), Random(1), 0
    used = [at for at in range(len(whole)) if any(whole[max(0, at - 4) : at + 4])]
    for _ in range(300):
        data = bytearray(whole)
        data[random.choice(used)] ^= 1 << random.randrange(8)
        (tmp_path / "db").write_bytes(data)
        try:
            plan_restore(tmp_path / "db", skip_hash_check=True)
        except (BackupCorrupt, BackupError, FormatUnknown):
            refused += 1
    assert 30 < refused < 300
