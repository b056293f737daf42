"""A disk that fails or fills up: nothing that was acknowledged is lost."""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import suppress

import pytest

from cluster.chaos.faulty_files import CALL_KINDS, Fault, FaultyFileSystem
from replog.errors import (
    DiskFull,
    ReplogError,
    StorageError,
    StorageFailed,
)
from replog.filesystem import FileSystem
from replog.storage import hard_state
from replog.storage.changes import LogWrite, Notes
from replog.storage.process_runs import PeerRun, Run
from replog.storage.snapshots.store import SnapshotStore, verify_file
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.types import HardState, SnapshotMeta
from tests.machinery.disks.enumerator import Mark
from tests.machinery.disks.storage_samples import (
    VOTERS,
    BodyWriter,
    append,
    expected,
    frames_of,
    payload_of,
    read_all,
)
from tests.machinery.disks.storage_script import observe, open_storage, states
from tests.support.sweeps import sweep
from tests.unit.storage.support import SCRIPTS, nothing, used


def run_into(
    run: Callable[[FileSystem, Mark], None], files: MemoryFileSystem, faulty: FaultyFileSystem
) -> tuple[list[object], ReplogError | None]:
    """Run the script; (marks before the failure, the named error)."""
    marks: list[object] = []
    try:
        run(faulty, marks.append)
    except ReplogError as error:
        return marks, error
    return marks, None


def faults(kind: str, number: int) -> list[Fault]:
    found = [Fault(kind=kind, number=number, error=error) for error in (errno.EIO, errno.ENOSPC)]
    if kind in {"sync", "rename", "remove", "sync_dir"}:
        found.append(Fault(kind=kind, number=number, happens=True))
    if kind == "pwrite":
        found += [Fault(kind=kind, number=number, error=errno.ENOSPC, short_bytes=short) for short in (0, 1, 30, 600)]
    return found


@pytest.mark.long
@pytest.mark.parametrize("run", sweep(SCRIPTS, always=SCRIPTS[:2]), ids=[run.__name__ for run in SCRIPTS])
def test_every_call_that_fails_is_named_and_loses_nothing_acknowledged(run: Callable[[FileSystem, Mark], None]) -> None:
    counted = FaultyFileSystem(MemoryFileSystem(directories=["data"]))
    run(counted, nothing)
    failed = 0

    for kind in CALL_KINDS:
        for number in range(counted.calls[kind]):
            for fault in faults(kind, number):
                files = MemoryFileSystem(directories=["data"])
                faulty = FaultyFileSystem(files, fault)
                marks, raised = run_into(run, files, faulty)
                if raised is None:
                    continue  # a call that may fail: removing what is no longer needed, giving back blocks
                failed += 1
                assert isinstance(raised, StorageError), raised
                if fault.error == errno.ENOSPC and kind in {"create", "pwrite", "allocate", "rename", "sync"}:
                    assert isinstance(raised, DiskFull), (kind, number, raised)
                observe(open_storage(MemoryFileSystem(files.files(), files.directories)), *states(marks))
    assert failed > 60


@pytest.mark.long
@pytest.mark.parametrize("run", SCRIPTS, ids=[run.__name__ for run in SCRIPTS])
def test_a_disk_that_fills_up_anywhere_loses_nothing_and_goes_on_with_room(
    run: Callable[[FileSystem, Mark], None],
) -> None:
    room, full = 0, 0
    while True:
        files = MemoryFileSystem(directories=["data"])
        faulty = FaultyFileSystem(files, room_bytes=room)
        marks, raised = run_into(run, files, faulty)
        if raised is None:
            break
        assert isinstance(raised, DiskFull), raised
        full += 1
        storage = open_storage(MemoryFileSystem(files.files(), files.directories))
        observe(storage, *states(marks))
        term = storage.recovered.hard_state.term + 1
        storage.persist(LogWrite(hard_state=HardState(term=term), frames=(frames_of(storage.last_index + 1, 2, term),)))
        room += 211
    assert full > 20


@pytest.mark.parametrize("kind", ["sync", "pwrite"])
def test_a_failed_write_or_sync_is_final_and_what_was_there_stays_readable(kind: str) -> None:
    files = MemoryFileSystem(directories=["data"])
    faulty = FaultyFileSystem(files)
    storage = open_storage(faulty)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(frames_of(1, 5),)))
    faulty.fault = Fault(kind=kind, number=faulty.calls[kind])

    with pytest.raises(StorageFailed):
        storage.persist(LogWrite(frames=(frames_of(6, 5),)))

    faulty.fault = None
    for write in (LogWrite(), LogWrite(hard_state=HardState(term=2)), LogWrite(frames=(frames_of(6, 5),))):
        with pytest.raises(StorageFailed):
            storage.persist(write)
    assert storage.read_frames(1, 5, 10**6).payloads == [payload_of(index) for index in range(1, 6)]
    storage.close()
    reopened = open_storage(files)
    assert reopened.recovered.hard_state == HardState(term=1)
    assert read_all(reopened)[:5] == expected(1, 5)


def test_a_full_disk_under_a_snapshot_does_not_stop_the_log() -> None:
    files = MemoryFileSystem(directories=["data"])
    faulty = FaultyFileSystem(files)
    storage = open_storage(faulty)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(frames_of(1, 5),)))
    faulty.room_bytes = 5000

    with pytest.raises(DiskFull):
        storage.write_snapshot(SnapshotMeta(index=5, term=1, membership=VOTERS), BodyWriter(bytes(10_000)))

    assert [path for path in files.files() if "snapshots" in path] == []
    storage.persist(LogWrite(frames=(frames_of(6, 5),)))
    assert (
        storage.write_snapshot(SnapshotMeta(index=5, term=1, membership=VOTERS), BodyWriter(b"small")).size_bytes == 5
    )


def test_a_state_machine_that_fails_to_write_its_state_leaves_no_file() -> None:
    class Failing:
        def write(self, sink: object) -> None:
            raise ZeroDivisionError

    files = MemoryFileSystem(directories=["data"])
    storage = open_storage(files)
    storage.persist(LogWrite(hard_state=HardState(term=1), frames=(frames_of(1, 5),)))

    with pytest.raises(ZeroDivisionError):
        storage.write_snapshot(SnapshotMeta(index=5, term=1, membership=VOTERS), Failing())

    assert [path for path in files.files() if "snapshots" in path] == []
    assert storage.newest_snapshot() is None


def test_on_a_full_disk_whom_a_node_has_met_is_remembered_later() -> None:
    files = MemoryFileSystem(directories=["data"])
    faulty = FaultyFileSystem(files)
    storage = open_storage(faulty)
    met = PeerRun("n2", 7, Run(3, (99,)))
    faulty.fault = Fault(kind="create", number=faulty.calls["create"], error=errno.ENOSPC)
    storage.persist(Notes(met=(met,)))
    append(storage, 1, 3)  # the log has room
    assert faulty.failed

    faulty.fault = None
    storage.persist(LogWrite(hard_state=HardState(term=4)))

    assert hard_state.load(files, "data").met == (met,)


@pytest.mark.parametrize("kind", CALL_KINDS)
def test_an_open_that_fails_leaves_nothing_locked(kind: str) -> None:
    disk = used(entries=10)
    counted = FaultyFileSystem(MemoryFileSystem(disk.files(), disk.directories))
    open_storage(counted)

    for number in range(counted.calls[kind]):
        files = MemoryFileSystem(disk.files(), disk.directories)
        with suppress(StorageError):
            open_storage(FaultyFileSystem(files, Fault(kind=kind, number=number, error=errno.EMFILE))).close()
        assert not files.locks, number


@pytest.mark.parametrize("kind", ["pwrite", "sync", "rename"])
def test_an_export_that_fails_leaves_no_file_and_can_be_repeated(kind: str) -> None:
    files = used(entries=10, snapshots=(5,))
    before = files.files()
    faulty = FaultyFileSystem(files, Fault(kind=kind, number=0, error=errno.ENOSPC))
    store = SnapshotStore.open(faulty, "data/snapshots", 1)
    (meta,) = store.all()

    with pytest.raises(DiskFull):
        store.export(meta, "data/saved.snap")

    assert files.files().keys() == before.keys()
    store.export(meta, "data/saved.snap")
    assert verify_file(files, "data/saved.snap").meta == meta
