"""The known ways to get a log of this kind wrong when its disk fails."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog import wal
from replog.errors import DiskFull, WalFailed
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.wal import WalOptions
from tests.unit.wal.support import (
    SMALL,
    WatchedFileSystem,
    all_of,
    in_thread,
    new_log,
    reopened,
    wait_for,
)
from tests.unit.wal.test_ways_to_get_it_wrong import WAITING


@pytest.mark.parametrize("policy", WAITING)
def test_6_a_failed_sync_is_final_for_every_waiter_and_every_later_call(policy: Callable[[], wal.SyncPolicy]) -> None:
    wal.create("log", SMALL, fs=(memory := MemoryFileSystem()))
    watched = WatchedFileSystem(memory)
    system = FaultyFileSystem(watched)
    log = wal.open("log", SMALL, sync=policy(), fs=system)
    log.append(b"durable")
    system.fault = Fault(kind="sync", number=system.calls["sync"], happens=True)
    watched.may_sync.clear()

    workers = [in_thread(lambda: log.append(b"waits")) for _ in range(8)]
    wait_for(lambda: log.next_sequence == 9)  # all are written before the sync fails
    watched.may_sync.set()
    for thread, results in workers:
        thread.join(10)
        assert not thread.is_alive()
        assert isinstance(results[0], WalFailed)

    syncs = system.calls["sync"]
    for _ in range(3):
        with pytest.raises(WalFailed):
            log.append(b"later")
        with pytest.raises(WalFailed):
            log.sync()
    assert system.calls["sync"] == syncs
    assert log.durable_sequence == 1
    assert log.read(0) == b"durable"
    log.close()
    assert reopened(memory)[0] == b"durable"


@pytest.mark.parametrize("taken", [0, 1, 4, 50])
def test_7_a_short_write_makes_no_later_append_unreadable(taken: int) -> None:
    memory = MemoryFileSystem()
    wal.create("log", SMALL, fs=memory)
    system = FaultyFileSystem(memory)
    log = wal.open("log", SMALL, sync=wal.NoSync(), fs=system)
    log.append(b"before" * 10)
    system.fault = Fault(kind="pwrite", number=system.calls["pwrite"], short_bytes=taken)

    with pytest.raises(WalFailed):
        log.append(b"short" * 20)
    with pytest.raises(WalFailed):
        log.append_many([b"later"])
    assert log.read(0) == b"before" * 10
    log.close()

    with wal.open("log", SMALL, sync=wal.NoSync(), fs=memory) as again:
        again.append(b"after" * 20)
    assert reopened(memory) == [b"before" * 10, b"after" * 20]


def test_7_a_device_that_takes_less_each_time_fails_the_log() -> None:
    system = WatchedFileSystem()
    log = new_log(system)
    log.append(b"one")
    system.take_at_most = 3

    with pytest.raises(WalFailed, match="short write"):
        log.append(b"two")

    system.take_at_most = None
    log.close()
    assert reopened(system)[:1] == [b"one"]


@pytest.mark.parametrize("kind", ["truncate", "sync", "create", "allocate", "rename", "sync_dir"])
def test_10_a_failed_rollover_fails_the_log_and_no_later_append_crashes(kind: str) -> None:
    memory = MemoryFileSystem()
    options = WalOptions(segment_bytes_max=1024, preallocate_bytes=4096, prepare_next=False)
    wal.create("log", options, fs=memory)
    system = FaultyFileSystem(memory)
    log = wal.open("log", options, sync=wal.NoSync(), fs=system)
    for _ in range(5):
        log.append(b"entry" * 40)
    before = all_of(log)
    system.fault = Fault(kind=kind, number=system.calls[kind])

    for _ in range(3):
        with pytest.raises(WalFailed):
            log.append(b"at the rollover")
    assert all_of(log) == before
    log.close()

    assert reopened(memory, options) == before


def test_10_a_full_disk_at_a_rollover_has_its_name_and_the_log_goes_on_when_there_is_room() -> None:
    memory = MemoryFileSystem()
    options = WalOptions(segment_bytes_max=1024, preallocate_bytes=4096, prepare_next=False)
    wal.create("log", options, fs=memory)
    log = wal.open("log", options, sync=wal.NoSync(), fs=FaultyFileSystem(memory, room_bytes=100))

    with pytest.raises(DiskFull):
        log.append_many([b"entry" * 40] * 9)
    with pytest.raises(DiskFull):
        log.append(b"later")
    kept = all_of(log)
    assert len(kept) == 5
    log.close()

    with wal.open("log", options, sync=wal.NoSync(), fs=memory) as again:
        again.append(b"goes on")
    assert reopened(memory, options) == [*kept, b"goes on"]
