"""The disk engine beside etcd: memory, throughput, restart, and a follower that catches up.

    python -m cluster.bench.disk_engine --keys 1000000

Three nodes of each run on this machine, one system after the other. Keys have 32 bytes and are
written in random order. One Python process sends the same requests to each leader.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from random import Random
from typing import Final

import grpc

from cluster.bench.beside_etcd import System
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.plain_etcd import PlainConnection, field, put_request
from cluster.bench.processes import bytes_on_disk, cpu_seconds, rss_bytes
from replog.config import MIB
from replog.errors import OperatorError
from replog.kv.client import KeyValueClient
from replog.net.http2 import wire
from replog.server.local import LocalCluster

WIDTHS: Final = (64, 1024)
_QUOTA_BYTES: Final = 64 * 1024 * MIB
_WAIT_SECONDS_MAX: Final = 3600.0
_FILLED_AT_ONCE: Final = 128
Figures = dict[str, str]


class Workload:
    """The keys, and requests for them."""

    def __init__(self, keys: int, value_bytes: int, seconds: float) -> None:
        self.keys, self.seconds = keys, seconds
        self._value_bytes = value_bytes
        self._random = Random(1)

    def pair(self, number: int) -> tuple[bytes, bytes]:
        key = hashlib.blake2b(b"%d" % number, digest_size=16).hexdigest().encode()
        return key, self._random.randbytes(self._value_bytes)

    def batches(self) -> Iterator[list[tuple[bytes, bytes]]]:
        pairs = map(self.pair, range(self.keys))
        return iter(lambda: [*islice(pairs, _FILLED_AT_ONCE)], [])

    def requests(self, method: str, until: Callable[[], bool]) -> Iterator[bytes]:
        while not until():
            key, value = self.pair(self._random.randrange(self.keys))
            yield put_request(key, value) if method == "Put" else field(1, key)


def call_all(address: str, method: str, requests: Iterator[bytes], width: int) -> int:
    """Send `requests` with `width` in flight. Returns their number."""
    with PlainConnection(address) as connection:
        head, sent, done = connection.head(f"KV/{method}"), 0, 0
        while (calls := [*islice(requests, width - sent + done)]) or done < sent:
            connection.socket.sendall(b"".join([connection.begin(head, [each], ends=True) for each in calls]))
            sent += len(calls)
            done += sum(kind == wire.HEADERS for kind, _ in connection.receive())
    return done


def _private_mib(system: System) -> str:
    return f"{max(rss_bytes(pid, 'RssAnon') for pid in system.pids) / MIB:,.0f}"


def _under_load(system: System, work: Workload, directory: Path) -> Figures:
    found = {"private memory per node after the fill, MiB": _private_mib(system)}
    found["disk space per node, MiB"] = f"{bytes_on_disk(str(directory)) / 3 / MIB:,.0f}"
    for method in ("Range", "Put"):
        for width in WIDTHS:
            leader, began, used = system.leader(), time.monotonic(), sum(map(cpu_seconds, system.pids))
            requests = work.requests(method, lambda: time.monotonic() - began > work.seconds)  # noqa: B023
            calls = call_all(leader, method, requests, width)
            cpu_us = (sum(map(cpu_seconds, system.pids)) - used) / calls * 1e6
            rate = calls / (time.monotonic() - began)
            found[f"{method.lower()}s/s at {width:,} in flight (us of CPU each)"] = f"{rate:,.0f} ({cpu_us:.0f})"
    return found | {"private memory per node after that, MiB": _private_mib(system)}


def _restart(addresses: list[str], start_all: Callable[[], None], work: Workload) -> Figures:
    """The time from starting the killed nodes to the first linearizable read."""
    began = time.monotonic()
    start_all()
    _until_one_serves(addresses, work)
    return {"time to serve after SIGKILL of all nodes, s": f"{time.monotonic() - began:.2f}"}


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
    with EtcdCluster(binary, directory, quota_bytes=_QUOTA_BYTES) as etcd:
        etcd.start_all()
        system = System("etcd", [*etcd.addresses.values()], [each.pid for each in etcd.processes.values()])
        filling = (b"".join(field(2, field(2, put_request(*pair))) for pair in batch) for batch in work.batches())
        _fill_etcd(system.leader(), filling)
        found = _under_load(system, work, directory)
        etcd.kill(*etcd.processes)
        return found | _restart(system.addresses, etcd.start_all, work)


def _fill_etcd(address: str, transactions: Iterator[bytes]) -> None:
    """These requests exceed a frame and a flow-control window, so they need a real client."""
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/etcdserverpb.KV/Txn", None, None)
        while futures := [call.future(each, timeout=60) for each in islice(transactions, 16)]:
            for future in futures:
                future.result()


async def measure_replog(directory: Path, work: Workload) -> Figures:
    process: dict[str, object] = {"app": "kv", "storage": "disk", "log_level": "warning"}
    with LocalCluster.create(str(directory), 3, cluster_id="bench", process=process) as local:
        for node in local.nodes.values():
            with open(node.config_path, "a", encoding="utf-8") as file:  # noqa: ASYNC230 - nothing else runs
                file.write(f"\n[etcd]\nquota_bytes = {_QUOTA_BYTES}\n")
        local.start_all()
        await local.wait_serving()
        await local.wait_leader()
        async with KeyValueClient(local.client()) as store:
            batches = work.batches()

            async def fill() -> None:
                for batch in batches:
                    await store.put_many(batch, timeout=120.0)

            await asyncio.gather(*(fill() for _ in range(16)))
        system = System("replog", local.addresses, [local.process(name).pid for name in local.nodes])
        found = await asyncio.to_thread(_under_load, system, work, directory)
        local.kill(*local.nodes)
        found |= _restart(local.addresses, local.start_all, work)
        await local.wait_serving()
        for address in local.addresses:  # the others may still be replaying their logs
            _until_one_serves([address], work)
        found |= await _catch_up(local, work)
        await local.disconnect()
        return found


async def _catch_up(local: LocalCluster, work: Workload) -> Figures:
    """A follower rebuilds its state while the leader takes puts.

    It needs a snapshot only if the fill was long enough to compact its log.
    """
    leader = await local.wait_leader()
    follower = next(name for name in local.nodes if name != leader)
    local.kill(follower)
    shutil.rmtree(Path(local.node(follower).data_dir, "state_machine"))
    first = (await local.statuses([leader]))[leader] or {}
    began, is_done, peak_bytes = time.monotonic(), False, 0
    requests = work.requests("Put", lambda: is_done)
    load = asyncio.create_task(asyncio.to_thread(call_all, local.node(leader).address, "Put", requests, 64))
    local.start(follower)
    try:
        while not is_done and not load.done() and time.monotonic() - began < _WAIT_SECONDS_MAX:
            ahead = (await local.statuses([leader]))[leader] or {}
            await asyncio.sleep(0.5)
            behind = (await local.statuses([follower]))[follower] or {}
            peak_bytes = max(peak_bytes, *(rss_bytes(local.process(name).pid, "RssAnon") for name in local.nodes))
            is_done = bool(ahead and behind) and behind["applied_index"] >= ahead["applied_index"]
    finally:
        took, is_done = time.monotonic() - began, True
    puts, last = await load, (await local.statuses([leader]))[leader] or {}
    return {
        "a follower without state catches up, s": f"{took:.1f}",
        "puts/s meanwhile": f"{puts / took:,.0f}",
        "elections meanwhile": str(last["term"] - first["term"]),
        "peak private memory of any node meanwhile, MiB": f"{peak_bytes / MIB:,.0f}",
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=100, help="size of each value")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each throughput run")
    parser.add_argument("--etcd", default="etcd", help="the etcd program; empty: measure replog alone")
    options = parser.parse_args()
    work = Workload(options.keys, options.value_bytes, options.seconds)
    version = etcd_version(options.etcd) if options.etcd else ""
    with tempfile.TemporaryDirectory(prefix="replog-disk-") as where:
        ours = asyncio.run(measure_replog(Path(where, "replog"), work))
        etcd = measure_etcd(options.etcd, Path(where, "etcd"), work) if options.etcd else {}
    print(f"| {work.keys:,} keys of 32 + {options.value_bytes} bytes | replog, disk | etcd {version} |")
    print("|---|---:|---:|")
    for name, figure in ours.items():
        print(f"| {name} | {figure} | {etcd.get(name, '')} |")


if __name__ == "__main__":
    main()
