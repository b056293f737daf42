"""An append that returns has said the truth about its own entry, even if the log was cut."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from threading import Event, Thread
from types import FrameType

import pytest

from cluster.chaos.faulty_files import Fault, FaultyFileSystem
from replog import wal
from replog.errors import WalAppendDiscarded, WalFailed
from replog.filesystem import Bytes, File
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.wal import WalOptions
from tests.unit.wal import support
from tests.unit.wal.support import WatchedFile, WatchedFileSystem, in_thread, reopened

OPTIONS = WalOptions(preallocate_bytes=0, prepare_next=False)


class HeldPolicy(wal.GroupedSync):
    """A grouped sync that holds its waiters, so that the log can be changed beside them."""

    def __init__(self) -> None:
        super().__init__()
        self.held = Event()
        self.let_go = Event()

    def appended(self, next_sequence: int) -> None:
        if not self.let_go.is_set():
            self.held.set()
            assert self.let_go.wait(10)
        super().appended(next_sequence)


def new_log() -> tuple[wal.Log, HeldPolicy]:
    policy, files = HeldPolicy(), MemoryFileSystem()
    wal.create("log", OPTIONS, fs=files)
    log = wal.open("log", OPTIONS, sync=policy, fs=files)
    log.write_many([b"kept 0", b"kept 1"])
    return log, policy


APPENDS: dict[str, Callable[[wal.Log], int]] = {
    "append": lambda log: log.append(b"mine"),
    "append of a new length": lambda log: log.append(bytes(5000)),
    "append_many": lambda log: log.append_many([b"mine", b"mine too"]),
    "append_frames": lambda log: log.append_frames(*log.codec.encode_frames([b"mine"])),
}


@pytest.mark.parametrize("append", APPENDS.values(), ids=APPENDS)
@pytest.mark.parametrize(
    "cut", [lambda log: log.truncate_behind(1), lambda log: log.reset(2), lambda log: log.reset(1000)]
)
def test_an_append_whose_number_was_given_to_another_entry_is_not_called_durable(
    append: Callable[[wal.Log], int], cut: Callable[[wal.Log], None]
) -> None:
    log, policy = new_log()
    thread, results = in_thread(lambda: append(log))
    assert policy.held.wait(10)

    cut(log)
    log.write_many([b"another"] * 3)
    log.sync()
    policy.let_go.set()
    thread.join(10)

    assert isinstance(results[0], WalAppendDiscarded), results
    log.close()


async def test_of_awaited_appends_only_those_that_were_cut_off_hear_of_it() -> None:
    log, policy = new_log()
    kept = log.append_async(b"kept 2")
    lost = log.append_async(b"cut off")
    lost_many = log.append_many_async([b"cut off", b"cut off"])
    await asyncio.to_thread(policy.held.wait, 10)

    log.truncate_behind(2)
    later = log.append_many_async([b"another"] * 4)
    await asyncio.sleep(0)
    policy.let_go.set()

    assert await asyncio.wait_for(kept, 10) == 2
    for future in (lost, lost_many):
        with pytest.raises(WalAppendDiscarded):
            await asyncio.wait_for(future, 10)
    assert await asyncio.wait_for(later, 10) == 3
    assert log.durable_sequence == 7
    log.close()


class Target:
    """A log for a policy. The test sets what is written, and what happens during a sync."""

    def __init__(self) -> None:
        self.next_sequence = 10
        self.durable_sequence = 0
        self.during_sync: list[Callable[[], None]] = []

    def sync_written(self) -> int:
        if self.during_sync:
            self.during_sync.pop(0)()
        self.durable_sequence = self.next_sequence
        return self.durable_sequence


def test_an_entry_written_after_a_cut_is_not_called_discarded_by_the_sync_that_ran_before_it() -> None:
    """The group covers what is before 10. Then the log is cut to 5, and 5 is written again."""
    policy, target = wal.GroupedSync(), Target()
    policy.start(target)
    writers: list[tuple[Thread, list[object]]] = []

    def write_again() -> int:
        policy.appended(6)
        return 5

    def cut_and_write_beside_the_sync() -> None:
        target.next_sequence = 5
        writers.append(in_thread(write_again))
        while not _is_in(writers[0][0], "wait"):
            writers[0][0].join(0.001)

    target.during_sync = [cut_and_write_beside_the_sync, lambda: setattr(target, "next_sequence", 6)]
    with pytest.raises(WalAppendDiscarded):
        policy.appended(10)
    writers[0][0].join(10)

    assert writers[0][1] == [5]


def _is_in(thread: Thread, function: str) -> bool:
    """Whether the thread runs this function now, or has ended."""
    frame = sys._current_frames().get(thread.ident or 0)
    return frame is None or frame.f_code.co_name == function


def test_a_truncation_that_fails_half_way_leaves_nothing_promised_behind_it() -> None:
    memory = MemoryFileSystem()
    wal.create("log", OPTIONS, fs=memory)
    files = FaultyFileSystem(memory)
    log = wal.open("log", OPTIONS, sync=wal.GroupedSync(), fs=files)
    log.append_many([b"entry"] * 10)
    files.fault = Fault(kind="sync", number=files.calls["sync"])

    with pytest.raises(WalFailed):
        log.truncate_behind(3)

    assert log.durable_sequence == 4
    log.close()


class InterruptedFileSystem(WatchedFileSystem):
    """Ctrl-C arrives during a write or a cut: Python raises it when the call has returned."""

    def __init__(self) -> None:
        super().__init__()
        self.interrupts = False

    def open(self, path: str, *, writable: bool = False) -> File:
        fs = self

        class Interrupted(WatchedFile):
            def pwrite(self, data: Bytes, offset: int, /) -> int:
                written = super().pwrite(data, offset)
                if fs.interrupts:
                    raise KeyboardInterrupt
                return written

            def truncate(self, size: int) -> None:
                super().truncate(size)
                if fs.interrupts:
                    raise KeyboardInterrupt

        return Interrupted(self, self.inner.open(path, writable=writable))


@pytest.mark.parametrize("preallocated", [0, 8192])
def test_ctrl_c_during_a_write_leaves_a_log_that_goes_on_and_opens(preallocated: int) -> None:
    files = InterruptedFileSystem()
    options = WalOptions(preallocate_bytes=preallocated, prepare_next=False)
    log = support.new_log(files, options)
    log.append_many([b"before", b"x" * 100])

    appends: list[Callable[[], int]] = [lambda: log.append(b"x" * 100), lambda: log.append_many([b"x" * 100] * 3)]
    for append in appends:
        files.interrupts = True
        with pytest.raises(KeyboardInterrupt):
            append()
        files.interrupts = False
        log.append(b"shorter")
    log.close()

    assert reopened(files, options) == [b"before", b"x" * 100, b"shorter", b"shorter"]


def test_ctrl_c_when_an_append_has_just_got_its_turn_does_not_keep_the_others_from_theirs() -> None:
    log = support.new_log(MemoryFileSystem(), OPTIONS)

    def interrupt(_frame: FrameType, event: str, called: object) -> None:
        if event == "c_return" and getattr(called, "__name__", "") == "pop":
            sys.setprofile(None)
            raise KeyboardInterrupt

    appends: list[Callable[[], int]] = [lambda: log.append(b"x"), lambda: log.append_many([b"x"])]
    for append in appends:
        sys.setprofile(interrupt)
        with pytest.raises(KeyboardInterrupt):
            append()
        thread, results = in_thread(lambda: log.append(b"another thread's"))
        thread.join(10)
        assert not thread.is_alive()
        assert isinstance(results[0], int)
    log.close()


def test_ctrl_c_in_the_middle_of_a_truncation_ends_the_log_and_not_its_entries() -> None:
    """Half of it may be done. To write on at the old end would leave a hole."""
    files = InterruptedFileSystem()
    log = support.new_log(files, OPTIONS)
    log.append_many([b"entry"] * 10)

    files.interrupts = True
    with pytest.raises(KeyboardInterrupt):
        log.truncate_behind(3)
    files.interrupts = False
    with pytest.raises(WalFailed):
        log.append(b"behind a hole")
    log.close()

    assert reopened(files, OPTIONS) == [b"entry"] * 4
