"""Every crash of the log, with all encodings and checksums, and crashes during recovery."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from itertools import cycle, product
from random import Random
from time import monotonic
from typing import cast

import pytest

from replog import wal
from replog.filesystem import FileSystem
from replog.testing.disks.memory_files import MemoryFileSystem
from replog.wal import ChecksumType, LengthEncoding
from tests.machinery.disks.enumerator import (
    CrashCoverage,
    Image,
    Mark,
    Marked,
    crash_images,
    enumerate_crashes,
    record_run,
)
from tests.support.log_workloads import (
    DIRECTORY,
    WORKS,
    LogWorkload,
    Promised,
    append_over_two_rollovers,
    small_options,
)
from tests.support.sweeps import sweep

pytestmark = pytest.mark.long

SETTINGS = list(product(LengthEncoding, ChecksumType))
PAIRS = list(zip(LengthEncoding, cycle(ChecksumType), strict=False))
"""Every encoding and every checksum, but not each with each: neither knows of the other."""
CASES = [(name, *pair) for name, pair in zip(WORKS, cycle(PAIRS), strict=False)]
CASES += [("everything", *pair) for pair in PAIRS if ("everything", *pair) not in CASES]
"""All that is done to a log, and all of it together in each encoding."""


def workload(
    name: str,
    encoding: LengthEncoding = LengthEncoding.UINT32,
    checksum: ChecksumType = ChecksumType.CRC32,
    *,
    sync: type[wal.NoSync | wal.ImmediateSync | wal.GroupedSync] = wal.NoSync,
    preallocate: bool = True,
    reopen: bool = False,
) -> LogWorkload:
    options = small_options(encoding, checksum, preallocate=preallocate)
    return LogWorkload(name, WORKS[name], options, sync, reopen)


def assert_met(coverage: CrashCoverage, *kinds: str) -> None:
    assert coverage.opened > 50, coverage
    assert coverage.refused > 0, coverage
    assert all(coverage.kinds.get(kind) for kind in kinds), coverage


@pytest.mark.slow
@pytest.mark.parametrize(("name", "encoding", "checksum"), sweep(CASES))
def test_no_crash_takes_what_was_synced_or_brings_what_was_not_written(
    name: str, encoding: LengthEncoding, checksum: ChecksumType
) -> None:
    case = workload(name, encoding, checksum)

    coverage = enumerate_crashes(case.run, case.check)

    assert_met(coverage, "Created", "FileWritten", "Renamed", "DirectorySynced", "Synced", "Truncated")


@pytest.mark.slow
@pytest.mark.parametrize("sync", [wal.ImmediateSync, wal.GroupedSync])
@pytest.mark.parametrize("name", WORKS)
def test_no_crash_takes_what_an_append_that_waits_for_its_sync_acknowledged(
    name: str, sync: type[wal.ImmediateSync | wal.GroupedSync]
) -> None:
    case = workload(name, sync=sync)

    coverage = enumerate_crashes(case.run, case.check)

    assert_met(coverage, "FileWritten", "Synced")


@pytest.mark.slow
@pytest.mark.parametrize("name", sweep(WORKS))
def test_a_log_without_preallocation_survives_every_crash(name: str) -> None:
    case = workload(name, preallocate=False)

    coverage = enumerate_crashes(case.run, case.check)

    assert_met(coverage, "FileWritten", "Synced")


@pytest.mark.slow
def test_a_log_that_is_closed_and_opened_again_survives_every_crash() -> None:
    case = workload("everything", reopen=True, sync=wal.ImmediateSync)

    coverage = enumerate_crashes(case.run, case.check, images_max=1500)

    assert_met(coverage, "FileWritten", "Synced")


@pytest.mark.slow
def test_a_log_whose_next_segment_is_prepared_by_a_thread_survives_every_crash() -> None:
    options = small_options(LengthEncoding.UINT32, ChecksumType.CRC32, prepare=True)
    case = LogWorkload("append over two rollovers", append_over_two_rollovers, options, wal.NoSync)

    coverage = enumerate_crashes(case.run, case.check, images_max=1500)

    assert_met(coverage, "FileWritten", "Renamed")


class Reopening:
    """A program that opens what a crash has left, and appends to it.

    The promises of the run before hold for it.
    """

    def __init__(self, case: LogWorkload, image: Image, marks: Sequence[object]) -> None:
        self.case, self.image, self.before = case, image, list(marks)

    def run(self, files: FileSystem, mark: Mark) -> None:
        if not wal.exists(DIRECTORY, fs=files):
            return
        with self.case.opened(files, mark) as log:
            log.append(b"one more")
            log.append(bytes(600), b"and two more")
            log.sync()

    def check(self, image: Image, marks: Sequence[object]) -> bool:
        return self.case.check(image, [*self.before, *marks])


def crash_twice(case: LogWorkload, chance: Random, count: int, images_max: int | None) -> CrashCoverage:
    """Crash, and crash again while the log recovers. `count` first crashes are drawn from all."""
    recording = record_run(case.run)
    images = [image for image in crash_images(recording, random_per_prefix=2, chance=chance) if image.possible]
    total = CrashCoverage()
    for image in chance.sample(images, min(count, len(images))):
        marks = [operation.value for operation in recording.record[: image.at] if isinstance(operation, Marked)]
        again = Reopening(case, image, marks)
        total.add(
            enumerate_crashes(
                again.run, again.check, base=MemoryFileSystem(image.files, image.directories), images_max=images_max
            )
        )
    return total


@pytest.mark.slow
@pytest.mark.parametrize("name", sweep(WORKS))
def test_a_crash_during_the_recovery_from_a_crash_loses_nothing(name: str) -> None:
    coverage = crash_twice(workload(name), Random(name), 25, 60)

    assert coverage.opened > 300, coverage
    assert coverage.kinds["Truncated"] > 3, coverage


def test_the_oracle_finds_an_acknowledged_entry_that_is_missing() -> None:
    case = LogWorkload(
        "too early",
        lambda log: log.append(b"first"),
        small_options(LengthEncoding.UINT32, ChecksumType.CRC32),
        wal.NoSync,
    )

    def acknowledge_too_early(files: FileSystem, mark: Mark) -> None:
        def boast(said: object) -> None:
            mark(replace(said, durable_sequence=said.next_sequence) if isinstance(said, Promised) else said)

        case.run(files, boast)

    with pytest.raises(
        AssertionError, match=r"found the entries from 0 to before 0; allowed: from 0\.\.0 to before 1\.\.1"
    ):
        enumerate_crashes(acknowledge_too_early, case.check)


@pytest.mark.slow
@pytest.mark.timeout(0)
def test_sweep_for_a_crash_that_breaks_a_promise() -> None:
    deadline = monotonic() + float(os.environ.get("REPLOG_SWEEP_SECONDS", "5"))
    seed, total = int(os.environ.get("REPLOG_SWEEP_SEED", "1")), CrashCoverage()
    while monotonic() < deadline:
        chance = Random(seed)
        encoding, checksum = chance.choice(SETTINGS)
        sync = cast("type[wal.NoSync]", chance.choice([wal.NoSync, wal.ImmediateSync, wal.GroupedSync]))
        case = workload(
            chance.choice(sorted(WORKS)),
            encoding,
            checksum,
            sync=sync,
            preallocate=chance.random() < 0.7,
            reopen=chance.random() < 0.3,
        )
        try:
            total.add(enumerate_crashes(case.run, case.check, random_per_prefix=4, seed=seed, images_max=600))
            total.add(crash_twice(case, chance, 5, 40))
        except AssertionError as error:
            raise AssertionError(f"REPLOG_SWEEP_SEED={seed}, {case}: {error}") from error
        seed += 1
    assert_met(total, "Created", "FileWritten", "Renamed", "DirectorySynced", "Synced")
