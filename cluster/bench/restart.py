"""The time until a cluster serves again after all its nodes were killed, beside etcd.

Each system is filled once, and is down while another one is measured.
"""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from statistics import mean, median
from typing import Final

from cluster.bench.disk_engine import QUOTA_BYTES, Store, Workload, create_cluster, send_transactions, until_serving
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.processes import cpu_seconds
from cluster.bench.tables import Lines, alternating, header, progress, row
from replog.server.local import LocalCluster

_TOTAL: Final = "Until all nodes serve, s"
_PHASES: Final = ("import", "loading", "replay")
"""As `cluster.bench.timed_node` prints them."""
_REWRITTEN_ONE_IN: Final = 50
"""The share of the keys that is overwritten between two restarts, so that a kill follows writes."""


async def restart(directory: Path, *, keys: int, rounds: int, etcd: str) -> Lines:
    work = Workload(keys, 100, 0, rounds=rounds, restarts=rounds, skipped=())
    stores: list[Store] = []

    def fill(name: str, nodes: LocalCluster | EtcdCluster) -> None:
        progress(f"{name}: filling")
        stores.append(store := Store(name, nodes, directory))
        send_transactions(store.system.leader(), work.shuffled())
        nodes.kill("n1", "n2", "n3")

    with ExitStack() as running:
        for storage in ("memory", "disk"):
            local = running.enter_context(create_cluster(directory / storage, storage))
            local.command, local.stdout = (sys.executable, "-m", "cluster.bench.timed_node", "serve"), subprocess.PIPE
            fill(f"replog, {storage}", local)
        peer = running.enter_context(EtcdCluster(etcd, directory / "etcd", quota_bytes=QUOTA_BYTES))
        fill(f"etcd {etcd_version(etcd)}", peer)
        for store in alternating(stores, rounds):
            _measure(store, work)
            send_transactions(store.system.leader(), work.shuffled(_REWRITTEN_ONE_IN))
            store.nodes.kill("n1", "n2", "n3")
    totals = [median(store.figures[_TOTAL]) for store in stores]
    yield header(f"{keys:,} keys", *(store.system.name for store in stores))
    for name in stores[0].cells:
        yield row(name, *(store.cells.get(name, "") for store in stores))
    yield row("Time relative to etcd", *(f"{total / totals[-1]:.2f}" for total in totals))


def _measure(store: Store, work: Workload) -> None:
    began = time.monotonic()
    store.start()
    for address in store.system.addresses:
        until_serving(address, work)
    ended, cpu = time.monotonic(), mean(map(cpu_seconds, store.system.pids))
    store.record(_TOTAL, ended - began, ".1f")
    if isinstance(nodes := store.nodes, LocalCluster):
        slowest = max((_ends_of_phases(nodes.process(name)) for name in nodes.nodes), key=max)
        for phase, start, end in zip((*_PHASES, "waiting"), (began, *slowest), (*slowest, ended), strict=True):
            store.record(f"Of that, {phase}", max(0, end - start), ".1f")
    store.record("CPU per node, s", cpu, ".1f")


def _ends_of_phases(process: subprocess.Popen[bytes]) -> list[float]:
    assert process.stdout is not None
    ends = dict(line.decode().split() for line in islice(process.stdout, len(_PHASES)))
    return [float(ends[phase]) for phase in _PHASES]
