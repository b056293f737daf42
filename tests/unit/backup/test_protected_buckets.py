"""Uploads, deletions and the report of an erasure in buckets with versioning or Object Lock."""

import math
import random

import pytest

from replog.backup import layout
from replog.backup.claims import Claim, publish_claim
from replog.backup.holders import describe_holders
from replog.backup.location import parse_location
from replog.backup.store import open_store
from replog.config import MIB
from replog.errors import BackupStoreFailed
from tests.support.s3_bucket import Bucket
from tests.support.s3_server import use_credentials

FOLDER = "shop-20260101T000000Z-abcdef"
ERASURE = 10


@pytest.fixture
def bucket(monkeypatch):
    use_credentials(monkeypatch)
    with Bucket() as bucket:
        yield bucket


@pytest.fixture
def store(bucket):
    return open_store(parse_location("url", bucket.url("log")))


def upload(store, name, data, piece_bytes=MIB):
    file = store.upload(name)
    for start in range(0, len(data), piece_bytes):
        file.write(data[start : start + piece_bytes])
    file.commit()


@pytest.mark.parametrize(
    ("size", "piece_bytes"),
    [(0, 1), (10, 1), (MIB, MIB), (9 * MIB, MIB), (41 * MIB, MIB), (41 * MIB, 20 * MIB), (41 * MIB, 7 * MIB)],
)
def test_the_first_upload_to_a_bucket_with_object_lock_succeeds(bucket, store, size, piece_bytes):
    bucket.has_object_lock, data = True, random.Random(size).randbytes(size)
    upload(store, "first", data, piece_bytes)
    refused = bucket.refused_uploads
    upload(store, "second", b"2")

    assert bucket.objects == {"log/first": data, "log/second": b"2"}
    assert bucket.refused_uploads <= refused + 1  # a part of the first may still have been in flight


def test_a_small_upload_succeeds_when_object_lock_is_enabled_later(bucket, store):
    upload(store, "first", b"1")
    bucket.has_object_lock = True
    upload(store, "second", b"2")
    assert bucket.objects["log/second"] == b"2"


def test_a_large_upload_succeeds_at_its_second_attempt_when_object_lock_is_enabled_later(bucket, store):
    upload(store, "first", b"1")
    bucket.has_object_lock = True
    with pytest.raises(BackupStoreFailed, match="requires a checksum"):
        upload(store, "second", bytes(9 * MIB))
    upload(store, "second", bytes(9 * MIB))
    assert bucket.objects["log/second"] == bytes(9 * MIB)


@pytest.mark.parametrize("size", [10, 9 * MIB])
def test_a_server_that_rejects_checksums_gets_none(bucket, store, size):
    bucket.knows_checksums = False
    upload(store, "file", bytes(size))
    assert bucket.objects == {"log/file": bytes(size)}


def test_a_missing_file_does_not_end_a_deletion(bucket, store):
    bucket.objects = {f"log/{number}": b"" for number in range(1, 200)}
    bucket.deletion_status = lambda key: 204 if key in bucket.objects else 404
    store.delete([str(number) for number in range(200)])
    assert not bucket.objects


def test_a_refused_deletion_names_its_likely_causes(bucket, store):
    bucket.deletion_status = lambda key: 403
    with pytest.raises(BackupStoreFailed, match=r"cannot delete: access denied.*Object Lock"):
        store.delete(["file"])


def report(store, retention_seconds=60):
    return " ".join(describe_holders(store, "shop", FOLDER, ERASURE, retention_seconds))


def add_snapshot(store, index):
    upload(store, layout.snapshot_name(FOLDER, index, 1000), b"snapshot")


def add_log(store, first, last):
    upload(store, f"{FOLDER}/log/{last:020d}-{first}-1000.rbk", b"log")


@pytest.mark.parametrize("version_id", ["3HL4kqtJlcpXroDT", "null"])
@pytest.mark.parametrize("oldest", [ERASURE, ERASURE + 1])
def test_an_erasure_is_not_confirmed_for_a_bucket_with_versioning(bucket, store, version_id, oldest):
    bucket.version_id = version_id
    add_snapshot(store, oldest)
    assert "no longer holds" not in report(store)
    assert "The bucket has versioning" in report(store)


def test_an_erasure_is_confirmed_for_a_plain_bucket_as_far_as_its_listing_goes(store):
    add_snapshot(store, ERASURE + 1)
    add_log(store, ERASURE + 1, ERASURE + 5)
    assert "no longer holds them" in report(store)
    assert "if it has ever had versioning" in report(store)


@pytest.mark.parametrize("oldest", [None, ERASURE + 1])
@pytest.mark.parametrize("leftover", ["log", "straddling log", "shared files"])
def test_an_erasure_is_not_confirmed_while_expired_files_remain(store, leftover, oldest):
    if oldest:
        add_snapshot(store, oldest)
    if leftover == "shared files":
        publish_claim(store, FOLDER, ERASURE, Claim(history_id="", keys=("key",)))
    else:
        add_log(store, ERASURE, ERASURE if leftover == "log" else ERASURE + 5)
    assert "no longer holds" not in report(store)
    assert "may still hold them" in report(store)


def test_an_erasure_says_that_an_unlimited_retention_keeps_the_records(store):
    add_snapshot(store, ERASURE)
    assert "never expire" in report(store, math.inf)
