"""Truncating at either end, resetting, and finding entries after that."""

from __future__ import annotations

import pytest

from replog import wal
from replog.errors import WalSequenceUnknown
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.wal import WalOptions
from replog.wal.segment import SparseIndex
from tests.support.log_workloads import payload
from tests.unit.wal.support import MIXED, WatchedFileSystem, all_of, new_log, path, reopened_after


@pytest.mark.parametrize("cut", [*range(-1, 96, 5), 94, 95])
def test_truncating_behind_keeps_exactly_what_is_in_front(cut: int) -> None:
    system = MemoryFileSystem()
    log = new_log(system, WalOptions(segment_bytes_max=2048, preallocate_bytes=4096, prepare_next=False))
    log.append_many(MIXED)

    log.truncate_behind(cut)

    kept = MIXED[: cut + 1]
    assert log.next_sequence == len(kept)
    assert log.durable_sequence == len(kept) or cut == 95  # nothing to discard, nothing done
    assert all_of(log) == kept
    log.append_many([b"new" * 50, b"newer"])
    assert all_of(log) == [*kept, b"new" * 50, b"newer"]
    assert log.size_bytes == sum(info.end_offset for info in log.segments())
    assert reopened_after(log, system) == [*kept, b"new" * 50, b"newer"]


def test_truncating_behind_what_is_not_there_is_refused() -> None:
    log = new_log(MemoryFileSystem())
    log.append_many([b"a", b"b"])

    for sequence in (-2, 2):
        with pytest.raises(WalSequenceUnknown):
            log.truncate_behind(sequence)
    log.truncate_behind(1)

    assert log.next_sequence == 2


def test_truncating_before_removes_whole_segments_and_never_the_last() -> None:
    system = MemoryFileSystem()
    log = new_log(system)
    log.append_many([b"x" * 100] * 40)
    first = [info.first_sequence for info in log.segments()]
    assert len(first) > 3

    log.truncate_before(first[1])
    assert log.first_sequence == first[1]
    log.truncate_before(first[2] - 1)
    assert log.first_sequence == first[1]
    log.truncate_before(1000)
    assert log.first_sequence == first[-1]

    with pytest.raises(WalSequenceUnknown):
        log.read(first[-1] - 1)
    assert all_of(log) == [b"x" * 100] * (40 - first[-1])
    assert log.size_bytes == log.segments()[0].end_offset
    assert reopened_after(log, system) == [b"x" * 100] * (40 - first[-1])


def test_segments_are_removed_one_by_one_and_durably_from_the_end_that_leaves_no_gap() -> None:
    system = WatchedFileSystem()
    log = new_log(system)
    log.append_many([b"x" * 100] * 40)
    first = [info.first_sequence for info in log.segments()]

    system.calls.clear()
    log.truncate_before(first[2])
    assert system.calls == [
        ("remove", path(first[0])),
        ("sync_dir", "log"),
        ("remove", path(first[1])),
        ("sync_dir", "log"),
    ]

    system.calls.clear()
    log.truncate_behind(first[2] + 1)
    removes = [call for call in system.calls if call[0] == "remove"]
    assert removes == [("remove", path(sequence)) for sequence in reversed(first[3:])]
    assert [call for call in system.calls if call[0] in {"remove", "sync_dir"}] == [
        call for remove in removes for call in (remove, ("sync_dir", "log"))
    ]
    assert system.calls[-1] == ("sync", path(first[2]))


@pytest.mark.parametrize("target", [0, 3, 40, 1000])
def test_a_reset_begins_an_empty_log_anywhere(target: int) -> None:
    system = MemoryFileSystem()
    log = new_log(system)
    log.append_many([b"x" * 100] * 40)

    log.reset(target)

    assert (log.first_sequence, log.next_sequence, log.durable_sequence, log.segment_count) == (
        target,
        target,
        target,
        1,
    )
    assert log.append(b"new") == target
    log.close()
    assert list(system.files()) == [path(target)]
    assert list(wal.Reader("log", fs=system)) == [(target, b"new")]


@pytest.mark.parametrize("keep", [0, 10, 39, 59])
@pytest.mark.parametrize("length", [7, 1000, 3000])
def test_every_entry_is_found_after_longer_or_shorter_ones_took_the_place_of_others(keep: int, length: int) -> None:
    files = MemoryFileSystem()
    options = WalOptions(preallocate_bytes=0, prepare_next=False)
    wal.create("log", options, fs=files)
    with wal.open("log", options, sync=wal.NoSync(), fs=files) as log:
        datas = [payload(sequence, 1000) for sequence in range(80)]
        log.append_many(datas)

        log.truncate_behind(keep)
        datas[keep + 1 :] = [payload(sequence, length, 1) for sequence in range(keep + 1, 160)]
        for data in datas[keep + 1 :]:
            log.append(data)

        assert [log.read(sequence) for sequence in reversed(range(160))] == datas[::-1]
        for sequence in range(0, 160, 7):
            assert log.read_range(sequence, 159, 10_000)[0] == datas[sequence]


@pytest.mark.parametrize("size", [8, 1000, 16_384, 20_000])
def test_the_index_of_frames_of_one_size_is_the_same_whether_counted_or_looked_for(size: int) -> None:
    counted, looked_for = SparseIndex(), SparseIndex()
    position, base = 0, 16

    for count in (1, 3, 200, 7, 5000, 1, 40):
        ends = range(size, size * count + 1, size)
        counted.add(position, base, ends)
        looked_for.add(position, base, list(ends))
        position, base = position + count, base + ends[-1]

        assert counted.next_point == looked_for.next_point
        assert [counted.find(wanted) for wanted in range(position)] == [
            looked_for.find(wanted) for wanted in range(position)
        ]
