"""The disk engine beside etcd: memory, throughput, restart, and a follower that catches up.

    python -m cluster.bench.disk_engine --keys 1000000

Three nodes of each run on this machine, one system after the other. Keys have 32 bytes and are
written in random order. One Python process sends the same requests to each leader.

`--preload` shortens a large fill. It writes nine keys in ten directly into one engine, in key
order, and gives each node a copy. The cluster then takes the tenth, so its log is as usual.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import statistics
import sys
import tempfile
import time
import zlib
from array import array
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any, Final, cast

import grpc

from cluster.bench.beside_etcd import System
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.plain_etcd import PlainConnection, field, put_request
from cluster.bench.processes import bytes_on_disk, cpu_seconds, rss_bytes
from replog.cluster_version import NEWEST_VERSION
from replog.config import MIB
from replog.errors import OperatorError
from replog.kv import DiskKeyValueStore
from replog.kv.client import KeyValueClient
from replog.kv.commands import TO_THE_END, Found, Range, encode_put
from replog.net.http2 import wire
from replog.replica.application.checkpoint_record import decode_record
from replog.server.local import LocalCluster

WIDTHS: Final = (64, 1024)
_QUOTA_BYTES: Final = 64 * 1024 * MIB
_WAIT_SECONDS_MAX: Final = 3600.0
_IDLE_CORES: Final = 0.15
_RUNS: Final = 3
_FILLED_AT_ONCE: Final = 128
_SENT_ONE_IN: Final = 10
PARTS: Final = ("throughput", "restart", "catch-up")


class Figures(dict[str, str]):
    """Shows each figure as it is found, since a run is long."""

    def __init__(self) -> None:
        super().__init__()
        self._began = time.monotonic()

    def __setitem__(self, name: str, figure: str) -> None:
        print(f"{time.monotonic() - self._began:4.0f} s  {name}: {figure}", file=sys.stderr, flush=True)
        super().__setitem__(name, figure)


class Workload:
    """The keys, requests for them, and the parts to measure."""

    def __init__(self, keys: int, value_bytes: int, seconds: float, restarts: int, skipped: Collection[str]) -> None:
        self.keys, self.seconds, self.restarts = keys, seconds, restarts
        self.parts = [part for part in PARTS if part not in skipped]
        self._value_bytes = value_bytes
        self._random = Random(1)

    def pair(self, number: int) -> tuple[bytes, bytes]:
        """Keys ascend with their numbers, and look like random ones."""
        key = b"%032x" % ((number << 128) // self.keys + zlib.crc32(b"%d" % number) * (2**96 // self.keys))
        return key, self._random.randbytes(self._value_bytes)

    def batches(self, numbers: Iterable[int]) -> Iterator[list[tuple[bytes, bytes]]]:
        pairs = map(self.pair, numbers)
        return iter(lambda: [*islice(pairs, _FILLED_AT_ONCE)], [])

    def shuffled(self, step: int = 1) -> Iterator[list[tuple[bytes, bytes]]]:
        """Every `step`-th key, in batches."""
        numbers = array("Q", range(0, self.keys, step))
        Random(2).shuffle(numbers)
        return self.batches(numbers)

    def requests(self, method: str, until: Callable[[], bool]) -> Iterator[bytes]:
        while not until():
            key, value = self.pair(self._random.randrange(self.keys))
            yield put_request(key, value) if method == "Put" else field(1, key)

    def send(self, leader: str, method: str, width: int) -> int:
        """Send requests for `seconds`. Returns their number."""
        end = time.monotonic() + self.seconds
        return call_all(leader, method, self.requests(method, lambda: time.monotonic() > end), width)


def call_all(address: str, method: str, requests: Iterator[bytes], width: int) -> int:
    """Send `requests` with `width` in flight. Returns their number."""
    with PlainConnection(address) as connection:
        head, sent, done = connection.head(f"KV/{method}"), 0, 0
        while (calls := [*islice(requests, width - sent + done)]) or done < sent:
            connection.socket.sendall(b"".join([connection.begin(head, [each], ends=True) for each in calls]))
            sent += len(calls)
            done += sum(kind == wire.HEADERS for kind, _ in connection.receive())
    return done


def _private_mib(pids: Iterable[int]) -> float:
    return max(rss_bytes(pid, "RssAnon") for pid in pids) / MIB


def _under_load(system: System, work: Workload, directory: Path, found: Figures) -> None:
    found["private memory per node after the fill, MiB"] = f"{_private_mib(system.pids):,.0f}"
    _until_idle(system)
    found["disk space per node, MiB"] = f"{bytes_on_disk(str(directory)) / 3 / MIB:,.0f}"
    if "throughput" not in work.parts:
        return
    work.send(system.leader(), "Range", max(WIDTHS))  # it warms the caches
    peak_mib = 0.0
    for method in ("Range", "Put"):
        rates: dict[int, list[float]] = {width: [] for width in WIDTHS}
        for width in WIDTHS * _RUNS:
            leader, began = system.leader(), time.monotonic()
            rates[width].append(work.send(leader, method, width) / (time.monotonic() - began))
            peak_mib = max(peak_mib, _private_mib(system.pids))
        for width, each in rates.items():
            found[f"{method.lower()}s/s at {width:,} in flight: median (range)"] = _spread(each, ",.0f")
    found["most private memory of any node after those runs, MiB"] = f"{peak_mib:,.0f}"


def _until_idle(system: System) -> None:
    """Wait for the background work that follows a fill, such as compaction."""
    began, used = time.monotonic(), 0.0
    while (now := sum(map(cpu_seconds, system.pids))) - used > _IDLE_CORES:
        if time.monotonic() - began > _WAIT_SECONDS_MAX:
            raise OperatorError("the nodes are still busy long after the fill")
        used = now
        time.sleep(1)


def _spread(figures: list[float], style: str) -> str:
    return f"{statistics.median(figures):{style}} ({min(figures):{style}} to {max(figures):{style}})"


def _restart(
    system: System, kill_all: Callable[[], None], start_all: Callable[[], list[int]], work: Workload, found: Figures
) -> None:
    """The time from starting the killed nodes to the first linearizable read.

    Puts precede each kill, which therefore finds the nodes at any distance from a checkpoint.
    """
    if "restart" not in work.parts:
        return
    times, used = [], []
    for _ in range(work.restarts):
        work.send(system.leader(), "Put", max(WIDTHS))
        kill_all()
        began = time.monotonic()
        system.pids = start_all()
        _until_one_serves(system.addresses, work)
        times.append(time.monotonic() - began)
        for address in system.addresses:  # the others may still be replaying their logs
            _until_one_serves([address], work)
        used.append(statistics.mean(map(cpu_seconds, system.pids)))
    found["time to serve after SIGKILL of all nodes, s: median (range)"] = _spread(times, ".1f")
    found["CPU time per node until all serve, s"] = f"{statistics.median(used):.1f}"


def _until_one_serves(addresses: list[str], work: Workload) -> None:
    began = time.monotonic()
    while time.monotonic() - began < _WAIT_SECONDS_MAX:
        for address in addresses:
            with suppress(OSError, OperatorError):
                call_all(address, "Range", iter([field(1, work.pair(0)[0])]), 1)
                return
        time.sleep(0.02)
    raise OperatorError("no node serves after the restart")


def measure_etcd(binary: str, directory: Path, work: Workload) -> Figures:
    found = Figures()
    with EtcdCluster(binary, directory, quota_bytes=_QUOTA_BYTES) as etcd:

        def start_all() -> list[int]:
            etcd.start_all()
            return [each.pid for each in etcd.processes.values()]

        system = System("etcd", [*etcd.addresses.values()], start_all())
        filling = (b"".join(field(2, field(2, put_request(*pair))) for pair in batch) for batch in work.shuffled())
        _fill_etcd(system.leader(), filling)
        _under_load(system, work, directory, found)
        _restart(system, lambda: etcd.kill(*etcd.processes), start_all, work, found)
    return found


def _fill_etcd(address: str, transactions: Iterator[bytes]) -> None:
    """These requests exceed a frame and a flow-control window, so they need a real client."""
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/etcdserverpb.KV/Txn", None, None)
        while futures := [call.future(each, timeout=60) for each in islice(transactions, 16)]:
            for future in futures:
                future.result()


async def measure_replog(directory: Path, work: Workload, *, preloads: bool) -> Figures:
    found = Figures()
    process: dict[str, object] = {"app": "kv", "storage": "disk", "log_level": "warning"}
    with LocalCluster.create(str(directory), 3, cluster_id="bench", process=process) as local:

        def start_all() -> list[int]:
            local.start_all()
            return [local.process(name).pid for name in local.nodes]

        for node in local.nodes.values():
            with open(node.config_path, "a", encoding="utf-8") as file:  # noqa: ASYNC230 - nothing else runs
                file.write(f"\n[etcd]\nquota_bytes = {_QUOTA_BYTES}\n")
        if preloads:
            await _preload(local, work)
        system = System("replog", local.addresses, start_all())
        await local.wait_serving()
        await local.wait_leader()
        async with KeyValueClient(local.client()) as store:
            batches = work.shuffled(_SENT_ONE_IN if preloads else 1)

            async def fill() -> None:
                for batch in batches:
                    await store.put_many(batch, timeout=120.0)

            await asyncio.gather(*(fill() for _ in range(16)))
            count = cast("Found", (await store.range(Range(key=b"\0", end=TO_THE_END, limit=1))).result).count
            if count != work.keys:
                raise OperatorError(f"the store has {count} keys after the fill, but should have {work.keys}")
        await asyncio.to_thread(_under_load, system, work, directory, found)
        _restart(system, lambda: local.kill(*local.nodes), start_all, work, found)
        if "catch-up" in work.parts:
            await _catch_up(local, work, found)
        await local.disconnect()
    return found


@dataclass(frozen=True)
class _Checkpoint:
    index: int
    record: bytes

    def encode(self) -> bytes:
        return self.record


async def _preload(local: LocalCluster, work: Workload) -> None:
    """Form the cluster, stop it, and add the keys to its last checkpoint."""
    local.start_all()
    await local.wait_serving()
    while not all(each and each["cluster_version"] == NEWEST_VERSION for each in (await local.statuses()).values()):  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    local.stop_all()
    paths = [os.path.join(node.data_dir, "state_machine") for node in local.nodes.values()]
    source = min(paths, key=lambda path: _checkpoint_in(path).index)  # all logs have that entry
    checkpoint = _checkpoint_in(source)
    with closing(DiskKeyValueStore()) as store:
        store.open(source)
        for batch in work.batches(number for number in range(work.keys) if number % _SENT_ONE_IN):
            puts = [encode_put(*pair) for pair in batch]
            store.apply_batch(checkpoint.index + 1 - len(puts), 0, store.time, puts)
            if store.needs_checkpoint():
                store.checkpoint(checkpoint)()
        store.checkpoint(checkpoint)()
    for path in paths:
        if path != source:
            shutil.rmtree(path)
            shutil.copytree(source, path)
    os.sync()


def _checkpoint_in(path: str) -> _Checkpoint:
    with closing(DiskKeyValueStore()) as store:
        record = store.open(path)
    assert record is not None, "a clean stop takes a checkpoint"
    return _Checkpoint(decode_record(record, path).last_index, record)


async def _catch_up(local: LocalCluster, work: Workload, found: Figures) -> None:
    """A follower returns with an empty data directory, while the leader takes puts."""
    leader = await local.wait_leader()
    address, follower = local.node(leader).address, next(name for name in local.nodes if name != leader)

    async def status(name: str) -> dict[str, Any]:
        return (await local.statuses([name]))[name] or {}

    while (first := await status(leader)).get("first_index", 1) == 1:  # or it would need no snapshot
        await asyncio.to_thread(work.send, address, "Put", max(WIDTHS))
    local.kill(follower)
    shutil.rmtree(local.node(follower).data_dir)
    began, is_done, peak_mib, restored = time.monotonic(), False, 0.0, set()
    load = asyncio.create_task(asyncio.to_thread(call_all, address, "Put", work.requests("Put", lambda: is_done), 64))
    local.start(follower)
    try:
        while not is_done and not load.done():
            ahead = await status(leader)
            await asyncio.sleep(0.5)
            behind = await status(follower)
            peak_mib = max(peak_mib, _private_mib(local.process(name).pid for name in local.nodes))
            restored |= {each["index"] for each in behind.get("snapshot_progress", ()) if each["phase"] == "restoring"}
            is_done = bool(ahead and behind) and behind["applied_index"] >= ahead["applied_index"]
            if time.monotonic() - began > _WAIT_SECONDS_MAX or not local.is_running(follower):
                raise OperatorError(f"{follower} has not caught up: {local.last_log_line(follower)}")
    finally:
        took, is_done = time.monotonic() - began, True
    puts, last = await load, await status(leader)
    found["an empty follower catches up, s"] = f"{took:.0f}"
    found["snapshots that its status showed it restoring"] = str(len(restored))
    found["puts/s meanwhile"] = f"{puts / took:,.0f}"
    found["elections meanwhile"] = str(last["term"] - first["term"])
    found["peak private memory of any node meanwhile, MiB"] = f"{peak_mib:,.0f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each throughput run")
    parser.add_argument("--etcd", default="etcd", help="the etcd program; empty: measure replog alone")
    parser.add_argument("--restarts", type=int, default=3, help="number of restarts")
    parser.add_argument("--skip", action="append", choices=PARTS, default=[], help="leave out this part; repeatable")
    parser.add_argument("--preload", action="store_true", help="load most of replog's keys offline")
    options = parser.parse_args()
    work = Workload(options.keys, options.value_bytes, options.seconds, options.restarts, options.skip)
    version = etcd_version(options.etcd) if options.etcd else ""
    with tempfile.TemporaryDirectory(prefix="replog-disk-") as where:
        ours = asyncio.run(measure_replog(Path(where, "replog"), work, preloads=options.preload))
        etcd = measure_etcd(options.etcd, Path(where, "etcd"), work) if options.etcd else {}
    print(f"| {work.keys:,} keys of 32 + {options.value_bytes} bytes | replog, disk | etcd {version} |")
    print("|---|---:|---:|")
    for name, figure in ours.items():
        print(f"| {name} | {figure} | {etcd.get(name, '')} |")


if __name__ == "__main__":
    main()
