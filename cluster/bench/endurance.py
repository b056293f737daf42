"""Memory growth and startup time."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
import time
from dataclasses import dataclass, field
from typing import Final

from cluster.bench.processes import bytes_on_disk, cpu_seconds, rss_bytes
from cluster.bench.run import BenchOptions, embedded, use_bench_nodes
from cluster.bench.tables import Lines, header
from replog.config import MIB
from replog.kv import commands
from replog.server.config_file import load
from replog.server.local import LocalCluster
from replog.storage.changes import LogWrite
from replog.storage.data_directory import DiskStorage
from replog.storage.entry_frames import EntryFrameCodec
from replog.types import EntryKind, HardState, NodeId

_SAMPLE_SECONDS: Final = 0.1
_TENTHS: Final = 10
_BATCH_ENTRIES: Final = 10_000
_LENGTHS: Final = (10_000, 100_000, 1_000_000, 10_000_000)
_KEYS: Final = 10_000
_QUICK_ELECTION: Final = {
    "tick_ms": 10,
    "heartbeat_ticks": 5,
    "election_timeout_ticks_min": 10,
    "election_timeout_ticks_max": 20,
}
"""Short, so that a single node's election does not distort the measurement."""


# --- Memory


@dataclass(slots=True)
class Sampler:
    """The peak memory of each process since the last `take`."""

    pids: dict[NodeId, int]
    peaks: dict[NodeId, int] = field(default_factory=dict)

    async def run(self) -> None:
        while True:
            self.sample()
            await asyncio.sleep(_SAMPLE_SECONDS)

    def sample(self) -> None:
        for node, pid in self.pids.items():
            self.peaks[node] = max(self.peaks.get(node, 0), rss_bytes(pid))

    def take(self) -> dict[NodeId, int]:
        self.sample()
        taken, self.peaks = self.peaks, {}
        return taken


async def memory(where: str, *, entries: int) -> Lines:
    """Memory at rest, and after each tenth of `entries` puts.

    They put 100 bytes to 10,000 keys. Snapshots and compaction are as by default.
    """
    local = LocalCluster.create(where, 3, cluster_id="memory", process={"app": "kv", "log_level": "warning"})
    use_bench_nodes(local)
    with local:
        local.start_all()
        await local.wait_serving()
        leader = await local.wait_leader()
        sampler = Sampler({node: local.process(node).pid for node in local.nodes})
        await asyncio.sleep(2.0)
        yield header(
            "entries",
            "leader, peak MiB",
            "followers, peak MiB",
            "log and snapshots of the leader, MiB",
            "snapshots",
            "entries/s",
            labels=0,
        )
        yield await _memory_row(local, sampler, leader, 0, 0.0)
        sampling = asyncio.create_task(sampler.run())
        done = 0
        try:
            for tenth in range(1, _TENTHS + 1):
                began, before = time.perf_counter(), done
                while done < entries * tenth // _TENTHS:
                    leader = await local.wait_leader()
                    run = BenchOptions(in_flight=64, batch=100, seconds=_seconds_for(entries // _TENTHS), app="kv")
                    done += (await embedded(local, leader, run))["operations_all"]
                yield await _memory_row(local, sampler, leader, done, (done - before) / (time.perf_counter() - began))
        finally:
            sampling.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await sampling
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()


def _seconds_for(entries: int) -> float:
    """Short enough that a run barely overshoots a tenth."""
    return min(2.0, max(0.1, entries / 500_000))


async def _memory_row(local: LocalCluster, sampler: Sampler, leader: NodeId, done: int, rate: float) -> str:
    peaks = sampler.take()
    followers = max(size for node, size in peaks.items() if node != leader)
    status = (await local.statuses([leader]))[leader]
    snapshot = f"up to {status['snapshot_index']:,}" if status and status["snapshot_index"] else "none"
    return (
        f"| {f'{done:,}' if done else 'at rest'} | {peaks[leader] / MIB:.0f} | {followers / MIB:.0f} "
        f"| {bytes_on_disk(local.node(leader).data_dir) / MIB:,.0f} | {snapshot} | {rate:,.0f} |"
    )


# --- Start


async def startup(where: str, *, entries_max: int) -> Lines:
    """How long a start takes until the node serves, and until it has applied all of its log.

    There is no snapshot, so every entry is verified, read and applied.
    """
    yield header(
        "entries in the log",
        "log, MiB",
        "until it serves, s",
        "until all is applied, s",
        "CPU µs per entry",
        "MiB of memory",
        labels=0,
    )
    for length in sorted({min(length, entries_max) for length in _LENGTHS}):
        with tempfile.TemporaryDirectory(dir=where) as directory:
            yield await _startup_row(directory, length)


async def _startup_row(directory: str, length: int) -> str:
    never = {"snapshot_entries": 0, "snapshot_bytes": 0}
    local = LocalCluster.create(
        directory, 1, cluster_id="startup", cluster=dict(_QUICK_ELECTION), node=never, process={"app": "kv"}
    )
    (node,) = local.nodes
    await asyncio.to_thread(write_log, local, node, length)
    size = bytes_on_disk(local.node(node).data_dir)
    with local:
        began = time.perf_counter()
        local.start_all()
        await local.wait_serving()
        serves = time.perf_counter() - began
        while True:
            status = (await local.statuses())[node]
            if status and status["applied_index"] >= length:
                break
            await asyncio.sleep(0.01)
        applied = time.perf_counter() - began
        pid = local.process(node).pid
        used, worked = rss_bytes(pid), cpu_seconds(pid)
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()
    return (
        f"| {length:,} | {size / MIB:,.0f} | {serves:.2f} | {applied:.2f} | {worked / length * 1e6:.2f} |"
        f" {used / MIB:.0f} |"
    )


def write_log(local: LocalCluster, node: NodeId, length: int) -> None:
    """Make a data directory as a node would: `length` puts of 100 bytes, in term 1."""
    configuration = load(local.node(node).config_path, {})
    codec = EntryFrameCodec.of(configuration.cluster)
    value = b"v" * 100
    made = [commands.encode_put(b"key%05d" % number, value) for number in range(_KEYS)]
    storage = DiskStorage.open_for(configuration.cluster, configuration.node)
    try:
        storage.persist(LogWrite(hard_state=HardState(term=1, vote=node)))
        for first in range(1, length + 1, _BATCH_ENTRIES):
            count = min(_BATCH_ENTRIES, length + 1 - first)
            payloads = [made[(first + step) % _KEYS] for step in range(count)]
            storage.persist(LogWrite(frames=[codec.encode(first, 1, EntryKind.COMMAND, payloads)]))
    finally:
        storage.close()
