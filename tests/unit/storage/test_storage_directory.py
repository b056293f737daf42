"""Whose a data directory is, what it remembers of runs, and what a persist costs."""

from __future__ import annotations

import os
import stat
import zlib
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO

import pytest

from cluster.chaos.faulty_files import FaultyFileSystem
from replog.errors import (
    DirectoryExposed,
    DirectoryLocked,
    StorageFailed,
)
from replog.storage import hard_state
from replog.storage.changes import LogWrite, Notes
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import EntryFrameCodec
from replog.storage.process_runs import PeerRun, Run
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import HardState, Membership, SnapshotMeta
from tests.machinery.disks.storage_samples import (
    CLUSTER,
    NODE,
    VOTERS,
    append,
    frames_of,
    payload_of,
)
from tests.machinery.disks.storage_script import open_storage
from tests.unit.storage.support import used


def test_a_path_that_is_no_directory_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")

    for path in (tmp_path / "file", tmp_path / "file" / "below"):
        with pytest.raises(StorageFailed, match="file"):
            DiskStorage.open(str(path), CLUSTER, NODE)


def test_a_directory_that_is_open_is_refused_with_its_pid(tmp_path: Path) -> None:
    storage = DiskStorage.open(str(tmp_path), CLUSTER, NODE)

    with pytest.raises(DirectoryLocked, match="locked by process"):
        DiskStorage.open(str(tmp_path), CLUSTER, NODE)
    storage.close()


def test_a_directory_that_every_user_may_write_in_is_refused_untouched(tmp_path: Path) -> None:
    tmp_path.chmod(0o777)

    with pytest.raises(DirectoryExposed, match=r"it is world-writable \(mode 0777\).*chmod"):
        DiskStorage.open(str(tmp_path), CLUSTER, NODE)
    assert list(tmp_path.iterdir()) == []


def test_another_users_directory_is_refused_untouched() -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can become another user")
    with TemporaryDirectory() as directory:  # pytest's own are closed to others
        Path(directory).chmod(0o755)
        os.seteuid(65534)
        try:
            with pytest.raises(DirectoryExposed, match="belongs to user 0, and this process runs as user 65534"):
                DiskStorage.open(directory, CLUSTER, NODE)
        finally:
            os.seteuid(0)
        assert list(Path(directory).iterdir()) == []


def test_what_is_made_is_for_its_user_alone(tmp_path: Path) -> None:
    mask = os.umask(0)
    try:
        storage = DiskStorage.open(str(tmp_path / "above" / "data"), CLUSTER, NODE)
        storage.persist(LogWrite(frames=(frames_of(1, 3),)))
        storage.write_snapshot(SnapshotMeta(index=2, term=1, membership=Membership()), Nothing())
        storage.close()
    finally:
        os.umask(mask)

    made = [tmp_path / "above", *(tmp_path / "above").rglob("*")]
    assert {path.name for path in made} >= {"data", "lock", "hard_state", "wal", "snapshots"}
    assert {stat.S_IMODE(path.stat().st_mode) for path in made if path.is_dir()} == {0o700}
    assert {stat.S_IMODE(path.stat().st_mode) for path in made if path.is_file()} == {0o600}


class Nothing:
    def write(self, sink: BinaryIO) -> None:
        """An empty state."""


@pytest.mark.parametrize("name", ["hard_state", "lock", "wal", "wal/*.wal", "snapshots", "snapshots/*.snap"])
@pytest.mark.parametrize("how", ["written by others", "a link"])
def test_nothing_in_it_may_be_written_by_others_or_lead_elsewhere(name: str, how: str, tmp_path: Path) -> None:
    data = tmp_path / "data"
    storage = DiskStorage.open(str(data), CLUSTER, NODE)
    storage.persist(LogWrite(frames=(frames_of(1, 3),)))
    storage.write_snapshot(SnapshotMeta(index=2, term=1, membership=Membership()), Nothing())
    storage.close()
    [path] = data.glob(name)
    if how == "a link":
        words = f"{path.name} is a symbolic link to {tmp_path / 'elsewhere'}, which is not followed: replace it with"
        path.rename(tmp_path / "elsewhere")
        path.symlink_to(tmp_path / "elsewhere")
    else:
        words = r"it is world-writable \(mode 0666\)"
        path.chmod(0o666)
    before = {each: each.read_bytes() for each in tmp_path.rglob("*") if each.is_file()}

    with pytest.raises(DirectoryExposed, match=words) as refused:
        DiskStorage.open(str(data), CLUSTER, NODE)

    assert str(path.parent if path.is_file() or how == "a link" else path) in str(refused.value)
    assert {each: each.read_bytes() for each in tmp_path.rglob("*") if each.is_file()} == before


def test_one_persist_is_one_write_and_one_sync() -> None:
    faulty = FaultyFileSystem(MemoryFileSystem(directories=["data"]))
    storage = open_storage(faulty)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(frames_of(1, 3),)))
    before = dict(faulty.calls)

    storage.persist(LogWrite(frames=(frames_of(4, 3), frames_of(7, 3), frames_of(10, 3))))

    made = {kind: count - before.get(kind, 0) for kind, count in faulty.calls.items() if count != before.get(kind, 0)}
    assert made == {"pwrite": 1, "sync": 1}


def test_a_log_of_another_encoding_is_read_and_goes_on_in_the_new_one() -> None:
    files = used()
    cluster = replace(CLUSTER, length_encoding="uvarint", checksum_type="crc64")
    codec = EntryFrameCodec.of(cluster)

    for _ in range(2):
        storage = DiskStorage.open("data", cluster, NODE, files, prepare_segments=False)
        first = storage.last_index + 1
        storage.persist(LogWrite(frames=(frames_of(first, 5, codec=codec),)))
        for index in (1, 299, first):
            frames = storage.read_frames(index, index, 0)
            assert codec.decode(frames.buffer, index).payloads == [payload_of(index)]
        storage.close()


def test_each_start_is_counted_in_one_write_and_keeps_the_keys_of_those_before_it() -> None:
    files = used()
    keys = iter((11, 22, 33))
    found = []
    for _ in range(3):
        storage = DiskStorage.open(
            "data", CLUSTER, NODE, files, draw_run_key=lambda: next(keys), prepare_segments=False
        )
        found.append(storage.recovered.run)
        storage.close()

    assert [run.number for run in found] == [2, 3, 4]
    assert found[-1].keys[:3] == (33, 22, 11)


def test_the_runs_of_others_outlive_this_one() -> None:
    files = used()
    storage = open_storage(files)
    for number in (4, 5):
        storage.persist(Notes(met=(PeerRun("n2", 7, Run(number, (number,))),)))
    storage.close()

    assert open_storage(files).recovered.met == (PeerRun("n2", 7, Run(5, (5,))),)


def test_a_log_that_is_cut_by_a_snapshot_is_durable_only_as_far_as_it_stays() -> None:
    """A crash between the write of the hard state and the cut must not look like lost entries."""
    files = MemoryFileSystem(directories=["data"])
    storage = open_storage(files)
    storage.persist(LogWrite(hard_state=HardState(term=3)))
    append(storage, 1, 20)
    body = b"state" * 10
    meta = SnapshotMeta(index=10, term=1, membership=VOTERS, size_bytes=len(body))
    checksum = zlib.crc32(body)
    storage.receive_chunk(meta, 0, body, checksum=checksum, body_checksum=checksum, done=True)

    storage.persist(LogWrite(install=meta, discard_from=11))

    assert storage.last_index == 10
    assert hard_state.load(files, "data").durable_index == 10


def test_what_is_no_change_is_not_reported_as_durable() -> None:
    with pytest.raises(TypeError, match="takes a Change, not list"):
        open_storage(MemoryFileSystem()).persist([LogWrite()])
