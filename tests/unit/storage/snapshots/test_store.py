"""Snapshots are written whole, verified, kept, exported and imported."""

from __future__ import annotations

import errno
import shutil
import subprocess
import tracemalloc
import zlib
from pathlib import Path
from typing import BinaryIO

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog.errors import MalformedMessage, SnapshotCorrupt, StorageFailed
from replog.filesystem import OS_FILE_SYSTEM
from replog.storage.snapshots.format import (
    snapshot_name,
)
from replog.storage.snapshots.store import SnapshotStore, verify_file
from replog.testing.disks.memory_files import MemoryFileSystem
from tests.unit.storage.snapshots.support import DIRECTORY, Body, meta_of, opened


def test_left_over_files_are_cleared_away_and_foreign_ones_left_alone() -> None:
    names = ["00000000000000000020-1.snap.tmp", "00000000000000000020-1.part.tmp", "README", "x.snap"]
    files, store = opened(MemoryFileSystem({f"{DIRECTORY}/{name}": b"x" for name in names}))

    assert files.list(DIRECTORY) == ["README", "x.snap"]
    assert store.newest() is None


def test_a_snapshot_under_another_name_is_damage() -> None:
    files, store = opened()
    store.write(meta_of(20), Body(b"state"))
    files.rename(f"{DIRECTORY}/{snapshot_name(20, 1)}", f"{DIRECTORY}/{snapshot_name(30, 1)}")

    _, store = opened(files)

    assert store.newest() is None
    assert "20-1" in str(store.passed_over[0])


def test_an_older_snapshot_is_verified_when_it_is_opened() -> None:
    files, store = opened()
    older = store.write(meta_of(10), Body(b"older state"))
    store.write(meta_of(20), Body(b"newer state"))
    path = f"{DIRECTORY}/{snapshot_name(10, 1)}"
    file = files.open(path, writable=True)
    file.pwrite(b"X", file.size() - 1)

    _, store = opened(files)

    assert [meta.index for meta in store.all()] == [10, 20]
    with pytest.raises(SnapshotCorrupt, match="checksum of the body"):
        store.open_body(older)
    assert "checksum of the body" in str(store.passed_over[0])


def test_a_snapshot_at_an_index_that_has_one_replaces_it() -> None:
    files, store = opened()
    store.write(meta_of(10), Body(b"first"))
    second = store.write(meta_of(10), Body(b"second"))

    for store in (store, opened(files)[1]):  # noqa: B020 - the next run, too
        assert store.all() == (second,)
        with store.open_body(second) as body:
            assert body.read() == b"second"


def test_a_snapshot_that_cannot_be_removed_is_tried_again() -> None:
    files = MemoryFileSystem()
    faulty = FaultyFileSystem(files, Fault(kind="remove", number=0))
    store = SnapshotStore.open(faulty, DIRECTORY, 1)
    store.write(meta_of(10), Body(b""))

    store.write(meta_of(20), Body(b""))
    assert [meta.index for meta in store.all()] == [10, 20]
    store.write(meta_of(30), Body(b""))
    assert files.list(DIRECTORY) == [snapshot_name(30, 1)]


def test_a_body_can_be_sought_like_any_file() -> None:
    _, store = opened()
    meta = store.write(meta_of(10), Body(bytes(range(100))))

    with store.open_body(meta) as body:
        assert body.seek(-3, 2) == 97
        assert body.read() == b"abc"
        assert body.read() == b""
        assert body.seek(10) == 10
        assert body.read(2) == b"\x0a\x0b"
        assert body.seek(1, 1) == 13
        assert body.tell() == 13
        assert body.seek(500) == 500
        assert body.read() == b""
        with pytest.raises(ValueError, match="before the body"):
            body.seek(-200, 2)


def test_an_exported_snapshot_is_imported_elsewhere(tmp_path: Path) -> None:
    body = bytes(range(256)) * 5000
    here = SnapshotStore.open(OS_FILE_SYSTEM, str(tmp_path / "here"), 2)
    meta = here.write(meta_of(70, term=3), Body(body))
    exported = str(tmp_path / "out.snap")

    here.export(meta, exported)

    assert verify_file(OS_FILE_SYSTEM, exported).meta == meta
    with pytest.raises(StorageFailed, match="exists"):
        here.export(meta, exported)
    there = SnapshotStore.open(OS_FILE_SYSTEM, str(tmp_path / "there"), 2)
    assert there.import_file(exported) == meta
    there.install(meta)
    with there.open_body(meta) as source:
        assert source.read() == body
    with pytest.raises(MalformedMessage, match="not newer"):
        there.import_file(exported)


def test_a_damaged_file_is_neither_verified_nor_imported(tmp_path: Path) -> None:
    store = SnapshotStore.open(OS_FILE_SYSTEM, str(tmp_path / "here"), 2)
    meta = store.write(meta_of(70), Body(bytes(5000)))
    path = tmp_path / "here" / snapshot_name(meta.index, meta.term)
    content = bytearray(path.read_bytes())
    content[-7] ^= 1
    other = tmp_path / "other.snap"
    other.write_bytes(content)

    with pytest.raises(SnapshotCorrupt, match=r"other\.snap: checksum of the body"):
        verify_file(OS_FILE_SYSTEM, str(other))
    with pytest.raises(SnapshotCorrupt):
        store.import_file(str(other))
    with pytest.raises(StorageFailed, match=r"absent\.snap"):
        verify_file(OS_FILE_SYSTEM, str(tmp_path / "absent.snap"))


@pytest.mark.slow
def test_memory_stays_flat_over_a_large_state(tmp_path: Path) -> None:
    piece, pieces = bytes(range(256)) * 1024, 192

    class Large:
        def write(self, sink: BinaryIO) -> None:
            sink.writelines(piece for _ in range(pieces))

    store = SnapshotStore.open(OS_FILE_SYSTEM, str(tmp_path / "a"), 2)
    other = SnapshotStore.open(OS_FILE_SYSTEM, str(tmp_path / "b"), 2)
    tracemalloc.start()
    try:
        meta = store.write(meta_of(10), Large())
        with store.open_body(meta) as body:
            offset = 0
            while data := body.read(512 * 1024):
                offset, complete = other.receive(
                    meta,
                    offset,
                    data,
                    checksum=zlib.crc32(data),
                    body_checksum=store.checksum(meta),
                    done=offset + len(data) == meta.size_bytes,
                )
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert complete
    assert meta.size_bytes == len(piece) * pieces
    assert other.install(meta) == meta
    assert peak < 8 << 20


@pytest.mark.slow
@pytest.mark.platform
@pytest.mark.skipif(shutil.which("fincore") is None, reason="needs fincore")
def test_a_snapshot_that_is_written_does_not_fill_the_systems_cache(tmp_path: Path) -> None:
    def cached_bytes(path: Path) -> int:
        return int(subprocess.check_output(["fincore", "--bytes", "--noheadings", "--output", "RES", path]))

    other = OS_FILE_SYSTEM.create(str(tmp_path / "other"))
    other.pwrite(b"x", 0)
    other.sync()
    other.drop_cache()
    other.close()
    if cached_bytes(tmp_path / "other"):
        pytest.skip("this filesystem keeps its files in memory")

    class Large:
        def write(self, sink: BinaryIO) -> None:
            sink.writelines(bytes(1 << 16) for _ in range(256))

    SnapshotStore.open(OS_FILE_SYSTEM, str(tmp_path), 2).write(meta_of(10), Large())

    assert cached_bytes(tmp_path / snapshot_name(10, 1)) < 8 << 20


def test_a_snapshot_that_the_disk_cannot_read_is_passed_over_and_left_alone() -> None:
    files, store = opened()
    store.write(meta_of(10), Body(b"older"))
    store.write(meta_of(20), Body(b"newest"))
    before = files.files()

    found = SnapshotStore.open(FaultyFileSystem(files, Fault(kind="pread", number=0, error=errno.EIO)), DIRECTORY, 2)

    newest = found.newest()
    assert newest is not None
    assert newest.index == 10
    assert isinstance(found.passed_over[0], StorageFailed)
    assert "20-1.snap: read failed" in str(found.passed_over[0])
    found.write(meta_of(30), Body(b"later"))
    found.write(meta_of(40), Body(b"latest"))
    assert before.items() - files.files().items() == {item for item in before.items() if "10-1" in item[0]}, (
        "only the retired one is gone"
    )


def test_a_snapshot_that_may_not_be_read_is_the_operators_to_correct() -> None:
    files, store = opened()
    store.write(meta_of(10), Body(b"state"))

    with pytest.raises(StorageFailed):
        SnapshotStore.open(FaultyFileSystem(files, Fault(kind="open", number=0, error=errno.EACCES)), DIRECTORY, 2)
    assert opened(files)[1].newest() is not None
