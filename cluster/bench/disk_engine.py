"""The storage engines beside etcd: memory, throughput, restart, and a follower that catches up.

    python -m cluster.bench.disk_engine --keys 1000000

Three nodes of each run on this machine, and are measured alternately. Keys have 32 bytes and are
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
import tempfile
import time
import zlib
from array import array
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, closing, suppress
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
from cluster.bench.tables import Lines, alternating, header, progress, row, with_range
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
QUOTA_BYTES: Final = 64 * 1024 * MIB
_WAIT_SECONDS_MAX: Final = 3600.0
_IDLE_CORES: Final = 0.3
_IDLE_SECONDS_MAX: Final = 60
_POLL_SECONDS: Final = 0.25
_PUTS_PER_BATCH: Final = 128
_SENT_ONE_IN: Final = 10
PARTS: Final = ("throughput", "restart", "catch-up")


class Store:
    """A running cluster of either system, and its figures so far."""

    def __init__(self, name: str, nodes: LocalCluster | EtcdCluster, directory: Path) -> None:
        self.nodes, self.directory = nodes, directory
        addresses = nodes.addresses if isinstance(nodes, LocalCluster) else [*nodes.addresses.values()]
        self.system = System(name, addresses, [])
        self.peak_mib = 0.0
        self.figures: dict[str, list[float]] = defaultdict(list)
        self.cells: dict[str, str] = {}
        self.start()

    def start(self) -> None:
        nodes = self.nodes
        nodes.start_all()
        processes = map(nodes.process, nodes.nodes) if isinstance(nodes, LocalCluster) else nodes.processes.values()
        self.system.pids = [each.pid for each in processes]

    def record(self, name: str, figure: float, style: str = ",.0f") -> None:
        progress(f"{self.system.name}: {name}: {figure:{style}}")
        figures = self.figures[name]
        figures.append(figure)
        self.cells[name] = with_range(figures, style) if len(figures) > 1 else format(figure, style)

    def settle(self) -> None:
        """Sample the memory, and wait for background work, which would slow the next system."""
        self.peak_mib = max(self.peak_mib, _private_mib(self.system.pids))
        deadline, used = time.monotonic() + _IDLE_SECONDS_MAX, 0.0
        while (now := sum(map(cpu_seconds, self.system.pids))) - used > _IDLE_CORES * _POLL_SECONDS:
            if time.monotonic() > deadline:
                progress(f"{self.system.name}: still busy after {_IDLE_SECONDS_MAX} s")
                return
            used = now
            time.sleep(_POLL_SECONDS)


class Workload:
    """The keys, requests for them, and the parts to measure."""

    def __init__(
        self, keys: int, value_bytes: int, seconds: float, *, rounds: int, restarts: int, skipped: Collection[str]
    ) -> None:
        self.keys, self.seconds, self.rounds, self.restarts = keys, seconds, rounds, restarts
        self.parts = [part for part in PARTS if part not in skipped]
        self._value_bytes = value_bytes
        self._random = Random(1)

    def pair(self, number: int) -> tuple[bytes, bytes]:
        """Keys ascend with their numbers, and look like random ones."""
        key = b"%032x" % ((number << 128) // self.keys + zlib.crc32(b"%d" % number) * (2**96 // self.keys))
        return key, self._random.randbytes(self._value_bytes)

    def batches(self, numbers: Iterable[int]) -> Iterator[list[tuple[bytes, bytes]]]:
        pairs = map(self.pair, numbers)
        return iter(lambda: [*islice(pairs, _PUTS_PER_BATCH)], [])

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


async def engines(
    directory: Path, work: Workload, *, storages: Sequence[str], etcd: str, preloads: bool = False
) -> Lines:
    """A table with a column for each of `storages`, and one for `etcd` unless that is empty."""
    theirs = f"etcd {etcd_version(etcd)}" if etcd else ""
    async with AsyncExitStack() as running:
        stores = [await _filled_replog(running, directory / each, each, work, preloads=preloads) for each in storages]
        if etcd:
            peer = running.enter_context(EtcdCluster(etcd, directory / "etcd", quota_bytes=QUOTA_BYTES))
            stores.append(Store(theirs, peer, directory / "etcd"))
            send_transactions(stores[-1].system.leader(), work.shuffled())
        for store in stores:
            store.settle()
            store.record("Disk space per node, MiB", bytes_on_disk(str(store.directory)) / 3 / MIB)
        if "throughput" in work.parts:
            _throughput(stores, work)
        for store in stores:
            store.record("Private memory per node, MiB", store.peak_mib)
        for store in alternating(stores, work.restarts if "restart" in work.parts else 0):
            _restart(store, work)
        for store in stores:
            if "catch-up" in work.parts and isinstance(store.nodes, LocalCluster):
                await _catch_up(store.nodes, work, store.record)
    yield header(f"{work.keys:,} keys", *(store.system.name for store in stores))
    for name in stores[0].cells:
        yield row(name, *(store.cells.get(name, "") for store in stores))


def _throughput(stores: Sequence[Store], work: Workload) -> None:
    for store in stores:
        work.send(store.system.leader(), "Range", max(WIDTHS))  # warms the caches
    for method in ("Range", "Put"):
        for store in alternating(stores, work.rounds):
            for width in WIDTHS:
                leader, began = store.system.leader(), time.monotonic()
                count = work.send(leader, method, width)
                store.record(f"{method}s/s, {width:,} in flight", count / (time.monotonic() - began))
            store.settle()


def _restart(store: Store, work: Workload) -> None:
    """The time from starting the killed nodes to a linearizable read.

    Puts precede each kill, which therefore finds the nodes at any distance from a checkpoint.
    """
    system = store.system
    work.send(system.leader(), "Put", max(WIDTHS))
    store.nodes.kill("n1", "n2", "n3")
    began = time.monotonic()
    store.start()
    for address in system.addresses:
        until_serving(address, work)
    store.record("Restart until all nodes serve, s", time.monotonic() - began, ".1f")
    store.record("Restart, CPU per node, s", statistics.mean(map(cpu_seconds, system.pids)), ".1f")
    store.settle()


def until_serving(address: str, work: Workload) -> None:
    """Attempts are short, because etcd may hold a read from before the election for seconds."""
    began = time.monotonic()
    while time.monotonic() - began < _WAIT_SECONDS_MAX:
        with suppress(OSError, OperatorError), PlainConnection(address) as connection:
            connection.socket.settimeout(_POLL_SECONDS)
            connection.call(connection.head("KV/Range"), field(1, work.pair(0)[0]))
            return
        time.sleep(0.02)
    raise OperatorError(f"{address} does not serve after the restart")


def send_transactions(address: str, batches: Iterable[list[tuple[bytes, bytes]]]) -> None:
    """These requests exceed a frame and a flow-control window, so they need a real client."""
    transactions = (b"".join(field(2, field(2, put_request(*pair))) for pair in batch) for batch in batches)
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/etcdserverpb.KV/Txn", None, None)
        while futures := [call.future(each, timeout=60) for each in islice(transactions, 16)]:
            for future in futures:
                future.result()


def create_cluster(directory: Path, storage: str) -> LocalCluster:
    process: dict[str, object] = {"app": "kv", "storage": storage, "log_level": "warning"}
    local = LocalCluster.create(str(directory), 3, cluster_id="bench", process=process)
    for node in local.nodes.values():
        with open(node.config_path, "a", encoding="utf-8") as file:
            file.write(f"\n[etcd]\nquota_bytes = {QUOTA_BYTES}\n")
    return local


async def _filled_replog(
    running: AsyncExitStack, directory: Path, storage: str, work: Workload, *, preloads: bool
) -> Store:
    progress(f"replog, {storage}: filling")
    local = running.enter_context(create_cluster(directory, storage))
    running.push_async_callback(local.disconnect)
    if preloads:
        await _preload(local, work)
    filled = Store(f"replog, {storage}", local, directory)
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
    await local.disconnect()
    filled.settle()
    return filled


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


async def _catch_up(local: LocalCluster, work: Workload, record: Callable[[str, float], None]) -> None:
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
    record("An empty follower catches up, s", took)
    record("Snapshots that it restored", len(restored))
    record("Puts/s meanwhile", puts / took)
    record("Elections meanwhile", last["term"] - first["term"])
    record("Peak private memory of any node meanwhile, MiB", peak_mib)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each throughput run")
    parser.add_argument("--etcd", default="etcd", help="the etcd binary; empty: measure replog alone")
    parser.add_argument("--restarts", type=int, default=3, help="number of restarts")
    parser.add_argument("--skip", action="append", choices=PARTS, default=[], help="leave out this part; repeatable")
    parser.add_argument("--preload", action="store_true", help="load most of replog's keys offline")
    options = parser.parse_args()
    work = Workload(
        options.keys, options.value_bytes, options.seconds, rounds=3, restarts=options.restarts, skipped=options.skip
    )

    async def measure(directory: Path) -> None:
        async for line in engines(directory, work, storages=["disk"], etcd=options.etcd, preloads=options.preload):
            print(line)

    with tempfile.TemporaryDirectory(prefix="replog-disk-") as where:
        asyncio.run(measure(Path(where)))


if __name__ == "__main__":
    main()
