"""A snapshot that arrives in chunks, over crashes and full disks."""

from __future__ import annotations

import zlib

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog.errors import DiskFull, MalformedMessage, StorageFailed
from replog.storage.snapshots.format import (
    HEADER_BYTES_MAX,
    part_name,
    snapshot_name,
)
from replog.storage.snapshots.store import SnapshotStore, verify_file
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import Member, Membership, SnapshotMeta
from tests.unit.storage.snapshots.support import DIRECTORY, Body, feed, meta_of, opened


def test_a_transfer_goes_on_in_the_next_run_from_the_last_synced_mark() -> None:
    body = bytes(range(250)) * 8
    meta = meta_of(50, len(body))
    files, store = opened()
    assert feed(store, meta, body, 0, 960) == (960, False)
    store.close()

    _, store = opened(files)

    assert feed(store, meta, body, 960, 1024) == (768, False)
    assert feed(store, meta, body, 768, len(body)) == (len(body), True)
    assert store.install(meta) == meta == store.newest()
    assert files.list(DIRECTORY) == [snapshot_name(50, 1)]
    with store.open_body(meta) as source:
        assert source.read() == body


def test_a_complete_arrival_is_complete_in_the_next_run() -> None:
    body = bytes(1000)
    meta = meta_of(50, len(body))
    files, store = opened()
    feed(store, meta, body, 0, 1000)

    _, store = opened(files)

    assert feed(store, meta, body, 0, 64) == (1000, True)
    store.install(meta)
    assert verify_file(files, f"{DIRECTORY}/{snapshot_name(50, 1)}").meta == meta


def test_what_a_power_cut_took_from_a_part_is_asked_for_again() -> None:
    body = bytes(range(1, 251)) * 8
    meta = meta_of(50, len(body))
    files, store = opened()
    feed(store, meta, body, 0, len(body))
    part = f"{DIRECTORY}/{part_name(50, 1)}"
    content = bytearray(files.files()[part])
    content[-700:-200] = bytes(500)

    _, store = opened(MemoryFileSystem({part: bytes(content)}))

    assert feed(store, meta, body, 64, 65) == (1792, False)
    with pytest.raises(MalformedMessage, match="checksum of the body"):
        feed(store, meta, body, 1792, len(body))
    assert feed(store, meta, body, 0, len(body)) == (len(body), True)


@pytest.mark.parametrize("length", [0, 10, 60])
def test_a_part_without_its_header_begins_anew(length: int) -> None:
    body = bytes(1000)
    meta = meta_of(50, len(body))
    files, store = opened()
    feed(store, meta, body, 0, 640)
    part = f"{DIRECTORY}/{part_name(50, 1)}"
    files = MemoryFileSystem({part: files.files()[part][:length]})

    _, store = opened(files)

    assert files.list(DIRECTORY) == []
    assert feed(store, meta, body, 0, 1000) == (1000, True)


def test_a_part_that_a_newer_snapshot_has_overtaken_is_removed() -> None:
    files, store = opened()
    feed(store, meta_of(50, 1000), bytes(1000), 0, 640)
    store.write(meta_of(60), Body(b"own"))

    opened(files)

    assert files.list(DIRECTORY) == [snapshot_name(60, 1)]


def test_a_full_disk_under_a_transfer_goes_on_with_room() -> None:
    body = bytes(range(250)) * 8
    meta = meta_of(50, len(body))
    faulty = FaultyFileSystem(MemoryFileSystem(), room_bytes=1500)
    store = SnapshotStore.open(faulty, DIRECTORY, 2, sync_bytes=256)

    with pytest.raises(DiskFull):
        feed(store, meta, body, 0, len(body))

    faulty.room_bytes = None
    wanted, _ = feed(store, meta, body, 64, 65)
    assert wanted > 1000
    assert feed(store, meta, body, wanted, len(body)) == (len(body), True)


def test_a_failed_sync_under_a_transfer_begins_anew() -> None:
    body = bytes(1000)
    meta = meta_of(50, len(body))
    faulty = FaultyFileSystem(MemoryFileSystem())
    store = SnapshotStore.open(faulty, DIRECTORY, 2, sync_bytes=256)
    faulty.fault = Fault(kind="sync", number=faulty.calls["sync"] + 1)

    with pytest.raises(StorageFailed):
        feed(store, meta, body, 0, len(body))

    assert feed(store, meta, body, 512, 576) == (0, False)
    assert feed(store, meta, body, 0, len(body)) == (len(body), True)


def test_a_membership_that_fits_no_header_is_refused() -> None:
    members = {f"n{number}": Member(address="h" * 60 + ":1") for number in range(20_000)}
    meta = SnapshotMeta(index=5, term=1, membership=Membership(members=members), size_bytes=1)
    _, store = opened()

    with pytest.raises(MalformedMessage, match=str(HEADER_BYTES_MAX)):
        store.receive(meta, 0, b"x", checksum=zlib.crc32(b"x"), body_checksum=zlib.crc32(b"x"), done=True)
