"""The benchmarks of `replog wal bench`, and their raw system call baselines.

Absolute figures from a shared machine are noisy, but ratios to a raw write or sync measured at the
same time are stable. Each round therefore measures everything once, and results are medians over
the rounds.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from shutil import rmtree
from statistics import median
from tempfile import mkdtemp
from threading import Thread
from time import perf_counter
from typing import Final

from replog import wal
from replog.net.scheduling import loop_factory
from replog.system import platform
from replog.wal import Log, SyncPolicy, WalOptions

MIB: Final = 1 << 20
_APPENDS: Final = 20_000
_BATCH: Final = 1000
_READ_BYTES: Final = 16 * MIB
_SYNCS: Final = 150
_THROUGHPUT_BYTES: Final = 64 * MIB
_BLOCK_BYTES: Final = MIB
_IN_FLIGHT_APPENDS: Final = 40_000
_IN_FLIGHT_ROUNDS_MIN: Final = 30

_MEMORY_PROGRAM: Final = """
import resource, sys
from replog import wal
def peak():
    try:
        return next(int(line.split()[1]) for line in open("/proc/self/status") if line.startswith("VmHWM"))
    except OSError:  # macOS, which counts in bytes
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
reader = wal.Reader(sys.argv[1])
before = peak()
for sequence, data in reader:
    pass
print(peak() - before)
"""
"""Prints by how many KiB reading a log raises the peak memory."""

Values = dict[str, float]
"""Name of a measurement -> seconds per operation, or bytes or entries per second."""


@dataclass(slots=True)
class Bench:
    root: str
    open_bytes: int
    """Size of the log that is opened and verified."""
    _count: int = 0

    def directory(self) -> str:
        """A name for another log."""
        self._count += 1
        return os.path.join(self.root, f"log-{self._count}")

    @contextmanager
    def log(self, sync: SyncPolicy, segment_bytes: int = 64 * MIB) -> Iterator[Log]:
        """A new log, which is removed afterwards."""
        directory = self.directory()
        options = WalOptions(segment_bytes_max=segment_bytes)
        wal.create(directory, options)
        with wal.open(directory, options, sync=sync) as log:
            yield log
        rmtree(directory)

    @contextmanager
    def file(self, bytes_total: int) -> Iterator[int]:
        """A descriptor of a new file with real blocks, as a segment has them."""
        path = self.directory() + ".bare"
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        try:
            platform.allocate(descriptor, bytes_total)
            os.fsync(descriptor)
            yield descriptor
        finally:
            os.close(descriptor)
            os.unlink(path)


@contextmanager
def bench_directory(parent: str, open_bytes: int) -> Iterator[Bench]:
    """A temporary directory inside `parent`, which is removed afterwards."""
    platform.require_posix("replog wal bench")
    root = mkdtemp(prefix="replog-bench-", dir=parent)
    try:
        yield Bench(root, open_bytes)
    finally:
        rmtree(root, ignore_errors=True)


def measure_writes(bench: Bench) -> Values:
    """Appends without a sync, and the bare `os.write` of as many bytes."""
    with ExitStack() as opened:
        works: dict[str, Callable[[], object]] = {}
        for size, name in ((100, "write 100 B"), (1024, "write 1 KiB")):
            works[name] = partial(_write_often, opened.enter_context(bench.file(_APPENDS * size)), bytes(size))
        for size, name in ((0, "append 0 B"), (100, "append 100 B"), (1024, "append 1 KiB")):
            works[name] = partial(_append_often, opened.enter_context(bench.log(wal.NoSync())).append, bytes(size))
        for size, name in ((100, "append_many 100 B"), (1024, "append_many 1 KiB")):
            datas = [os.urandom(size) for _ in range(_BATCH)]
            works[name] = partial(opened.enter_context(bench.log(wal.NoSync())).append_many, datas)
        return {name: seconds / _BATCH for name, seconds in _alternate(works, _APPENDS // _BATCH).items()}


def _alternate(works: Mapping[str, Callable[[], object]], rounds: int, *, reverses: bool = False) -> Values:
    """The median seconds of each work. They alternate, so that noise affects them equally."""
    taken: dict[str, list[float]] = {name: [] for name in works}
    for number in range(rounds):
        for name, work in list(works.items())[:: -1 if reverses and number % 2 else 1]:
            began = perf_counter()
            work()
            taken[name].append(perf_counter() - began)
    return {name: median(seconds) for name, seconds in taken.items()}


def _write_and_sync(descriptor: int, data: bytes) -> None:
    os.write(descriptor, data)
    platform.data_sync(descriptor)


def _write_often(descriptor: int, data: bytes) -> None:
    write = os.write
    for _ in range(_BATCH):
        write(descriptor, data)


def _append_often(append: Callable[[bytes], int], data: bytes) -> None:
    for _ in range(_BATCH):
        append(data)


def measure_reads(bench: Bench) -> Values:
    """Reading every entry of a log, one by one as a user does, and in batches."""
    values: Values = {}
    for size, name in ((0, "0 B"), (100, "100 B"), (1024, "1 KiB"), (16384, "16 KiB")):
        count = min(100_000, _READ_BYTES // max(size, 100))
        datas = [os.urandom(size) for _ in range(_BATCH)]
        with bench.log(wal.NoSync()) as log:
            for _ in range(0, count, _BATCH):
                log.append_many(datas)
            total = log.next_sequence
            directory = log.directory
            with wal.Reader(directory) as reader:
                began = perf_counter()
                for _sequence, _data in reader:
                    pass
                values[f"read {name}"] = (perf_counter() - began) / total
            if size == 100:
                with wal.Reader(directory) as reader:
                    began = perf_counter()
                    while (frames := reader.read_batch()) is not None:
                        frames.datas()
                    values["read batches 100 B"] = (perf_counter() - began) / total
    return values


def measure_syncs(bench: Bench) -> Values:
    """Appends that a data sync makes durable, one at a time, and the bare write and data sync."""
    data = bytes(100)
    with (
        bench.file(4 * MIB) as descriptor,
        bench.log(wal.ImmediateSync(), 4 * MIB) as immediate,
        bench.log(wal.GroupedSync(), 4 * MIB) as grouped,
    ):
        works: dict[str, Callable[[], object]] = {
            "write + data sync": partial(_write_and_sync, descriptor, data),
            "append immediate": partial(immediate.append, data),
            "append grouped, lone": partial(grouped.append, data),
        }
        return _alternate(works, _SYNCS)


def measure_in_flight(bench: Bench) -> Values:
    """Entries per second with concurrent grouped appends, from an event loop and from threads."""
    values: Values = {}
    for count in (16, 128, 1024):
        rounds = max(_IN_FLIGHT_ROUNDS_MIN, min(200, _IN_FLIGHT_APPENDS // count))
        with bench.log(wal.GroupedSync()) as log, asyncio.Runner(loop_factory=loop_factory()) as runner:
            values[f"grouped, {count} awaited"] = count * rounds / runner.run(_await_appends(log, count, rounds))
    for count in (16, 128):
        rounds = 60
        with bench.log(wal.GroupedSync()) as log:
            values[f"grouped, {count} threads"] = count * rounds / _append_in_threads(log, count, rounds)
    return values


def loop_name() -> str:
    return "asyncio" if find_spec("uvloop") is None else f"uvloop {version('uvloop')}"


async def _await_appends(log: Log, count: int, rounds: int) -> float:
    data = bytes(100)
    append = log.append_async

    async def writer() -> None:
        for _ in range(rounds):
            await append(data)

    await append(data)  # start the sync thread
    began = perf_counter()
    await asyncio.gather(*(writer() for _ in range(count)))
    return perf_counter() - began


def _append_in_threads(log: Log, count: int, rounds: int) -> float:
    data = bytes(100)

    def writer() -> None:
        for _ in range(rounds):
            log.append(data)

    threads = [Thread(target=writer) for _ in range(count)]
    began = perf_counter()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return perf_counter() - began


def measure_throughput(bench: Bench) -> Values:
    """Throughput of durable 1 KiB entries, and of the same bytes in blocks of 1 MiB.

    They alternate, and each is first as often as the other, because a disk that was busy a moment
    ago responds sooner. The results are medians, because single syncs of a shared disk may take a
    hundred times as long.
    """
    block = os.urandom(_BLOCK_BYTES)
    datas = [block[start : start + 1024] for start in range(0, _BLOCK_BYTES, 1024)]
    with bench.file(2 * _THROUGHPUT_BYTES) as descriptor, bench.log(wal.GroupedSync(), 2 * _THROUGHPUT_BYTES) as log:
        works: dict[str, Callable[[], object]] = {
            "write + sync, 1 MiB blocks": partial(_write_and_sync, descriptor, block),
            "append_many 1 KiB, durable": partial(log.append_many, datas),
        }
        taken = _alternate(works, _THROUGHPUT_BYTES // _BLOCK_BYTES, reverses=True)
    return {name: _BLOCK_BYTES / seconds for name, seconds in taken.items()}


def measure_open(bench: Bench) -> Values:
    """Throughput of opening, which verifies everything, and the memory that reading takes."""
    datas = [os.urandom(1024) for _ in range(_BLOCK_BYTES // 1024)]
    with bench.log(wal.NoSync()) as log:
        for _ in range(bench.open_bytes // _BLOCK_BYTES):
            log.append_many(datas)
        log.close()
        seconds = _alternate({"open": lambda: wal.open(log.directory, sync=wal.NoSync()).close()}, 3)["open"]
        # In a new process, because this one has memory to spare from what was measured before.
        output = subprocess.check_output([sys.executable, "-c", _MEMORY_PROGRAM, log.directory])  # noqa: S603  # our own program
    return {"open and verify": log.size_bytes / seconds, "memory while reading": float(int(output) * 1024)}
