"""A load that resembles production, beside etcd: TLS, random keys, and clients on every node.

Half of the requests are puts, and half are linearizable reads. Each system runs alone, first with
a fixed number of requests in flight and then at a fixed rate.
"""

from __future__ import annotations

import asyncio
import selectors
import ssl
import time
import urllib.request
from array import array
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from cluster.bench.disk_engine import Workload
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.outages import GrpcClient
from cluster.bench.plain_etcd import SILENT_SECONDS_MAX, PlainConnection, field, put_request
from cluster.bench.processes import cpu_seconds
from cluster.bench.tables import Lines, header, progress, row
from replog.config import CertificateFiles
from replog.errors import OperatorError
from replog.rpc.etcd import api_pb2 as pb
from replog.server.local import LocalCluster

IN_FLIGHT: Final = 64
RATE: Final = 2_000
"""About half of what etcd sustains on two cores. Near that limit, latency only shows a queue."""
_CONNECTIONS_PER_NODE: Final = 2
_SNAPSHOTS_METRIC: Final = b"replog_snapshots_taken_total"
_SNAPSHOT_ENTRIES: Final = 100_000
"""etcd's default. With replog's own, which is ten times higher, a run might include no snapshot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _System:
    name: str
    addresses: Mapping[str, str]
    pids: Sequence[int]
    tls: CertificateFiles
    snapshots: Callable[[], int]
    """Returns the number of snapshots that all nodes have taken."""


class _Client:
    """One connection, which measures each request from the time at which it was due."""

    def __init__(self, connection: PlainConnection, work: Workload, latencies: array[float], seed: int) -> None:
        self.connection, self._work, self._latencies = connection, work, latencies
        self._put, self._range = connection.head("KV/Put"), connection.head("KV/Range")
        self._random = Random(seed)
        self.due: dict[int, float] = {}
        """The requests in flight, by stream."""
        connection.call(self._range, field(1, b"k"))  # consumes the rest of the handshake

    def send(self, times: Sequence[float]) -> None:
        frames = []
        for due in times:
            key, value = self._work.pair(self._random.randrange(self._work.keys))
            is_put = self._random.getrandbits(1)
            head, request = (self._put, put_request(key, value)) if is_put else (self._range, field(1, key))
            self.due[self.connection.next_stream] = due
            frames.append(self.connection.begin(head, [request], ends=True))
        if frames:
            self.connection.socket.sendall(b"".join(frames))

    def receive(self) -> int:
        """Returns the number of requests that have finished."""
        streams, now = self.connection.finished(), time.monotonic()
        self._latencies.extend(now - self.due.pop(stream) for stream in streams)
        return len(streams)


def _context(tls: CertificateFiles, protocol: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.authority)
    context.load_cert_chain(tls.certificate, tls.key)
    context.set_alpn_protocols([protocol])
    return context


def _drive(system: _System, work: Workload, rate: int) -> list[float]:
    """Returns the sorted latencies. With `rate` 0, each response releases the next request."""
    context, latencies = _context(system.tls, "h2"), array("d")
    # Unlike epoll, select has timeouts below a millisecond, which the schedule needs.
    with ExitStack() as stack, selectors.SelectSelector() as selector:
        clients = [
            _Client(stack.enter_context(PlainConnection(address, context)), work, latencies, seed)
            for seed, address in enumerate([*system.addresses.values()] * _CONNECTIONS_PER_NODE)
        ]
        for client in clients:
            selector.register(client.connection.socket, selectors.EVENT_READ, client)

        def ready(seconds: float) -> Iterator[_Client]:
            found = selector.select(seconds)
            if not found and seconds == SILENT_SECONDS_MAX:
                raise OperatorError(f"{system.name} has not responded for {seconds:.0f} s")
            return (key.data for key, _ in found)

        began = time.monotonic()
        if rate:
            for number in range(int(rate * work.seconds)):
                due = began + number / rate
                while True:
                    for client in ready(max(0.0, due - time.monotonic())):
                        client.receive()
                    if time.monotonic() >= due:
                        break
                clients[number % len(clients)].send([due])
        else:
            for number in range(IN_FLIGHT):
                clients[number % len(clients)].send([began])
            while time.monotonic() < began + work.seconds:
                for client in ready(SILENT_SECONDS_MAX):
                    count = client.receive()
                    client.send([time.monotonic()] * count)
        while any(client.due for client in clients):
            for client in ready(SILENT_SECONDS_MAX):
                client.receive()
    return sorted(latencies)


async def _fill(system: _System, work: Workload) -> None:
    async with GrpcClient(system.addresses, system.tls) as client:
        leader = await asyncio.wait_for(client.leader(), SILENT_SECONDS_MAX)
        for batch in work.shuffled():
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, value in batch]
            await client.call(leader, "KV/Txn", pb.TxnRequest(success=puts), pb.TxnResponse)


async def _measure(system: _System, work: Workload, rate: int) -> str:
    snapshots, cpu, began = system.snapshots(), sum(map(cpu_seconds, system.pids)), time.monotonic()
    latencies = await asyncio.to_thread(_drive, system, work, rate)
    seconds, cpu = time.monotonic() - began, sum(map(cpu_seconds, system.pids)) - cpu
    line = row(
        f"{rate:,} requests/s" if rate else f"{IN_FLIGHT} in flight",
        system.name,
        f"{len(latencies) / seconds:,.0f}",
        *(f"{latencies[int(share * (len(latencies) - 1))] * 1e3:,.1f}" for share in (0.5, 0.99, 0.999, 1)),
        f"{cpu / len(latencies) * 1e6:,.0f}",
        str(system.snapshots() - snapshots),
    )
    progress(line)
    return line


@asynccontextmanager
async def _replog(local: LocalCluster) -> AsyncIterator[_System]:
    assert local.certificate_files is not None
    context = _context(local.certificate_files, "http/1.1")

    def snapshots_at(address: str) -> int:
        with urllib.request.urlopen(f"https://{address}/metrics", context=context, timeout=10) as response:
            return sum(int(float(line.split()[-1])) for line in response if line.startswith(_SNAPSHOTS_METRIC))

    with local:
        local.start_all()
        await local.wait_serving()
        yield _System(
            name="replog",
            addresses={name: node.address for name, node in local.nodes.items()},
            pids=[local.process(name).pid for name in local.nodes],
            tls=local.certificate_files,
            snapshots=lambda: sum(map(snapshots_at, local.addresses)),
        )
        await local.disconnect()


@asynccontextmanager
async def _etcd(binary: str, where: Path, local: LocalCluster) -> AsyncIterator[_System]:
    """The members use the certificates of `local`."""

    def snapshots() -> int:
        """A file is named TERM-INDEX.snap. etcd deletes old ones, so the newest index is used."""
        files = [[*where.glob(f"etcd-{name}/member/snap/*.snap")] for name in etcd.addresses]
        return sum(max((int(file.stem[-16:], 16) for file in each), default=0) // _SNAPSHOT_ENTRIES for each in files)

    assert local.certificate_files is not None
    with EtcdCluster(
        binary, where, CertificateFiles.in_directory(local.node("n1").certificates), grpc_only=True
    ) as etcd:
        etcd.start_all()
        yield _System(
            name=f"etcd {etcd_version(binary)}",
            addresses=etcd.addresses,
            pids=[each.pid for each in etcd.processes.values()],
            tls=local.certificate_files,
            snapshots=snapshots,
        )


async def sustained(where: str, *, keys: int, seconds: float, etcd: str, rate: int = RATE) -> Lines:
    """Each of the four runs lasts `seconds`."""
    local = LocalCluster.create(
        f"{where}/replog",
        3,
        cluster_id="sustained",
        node={"snapshot_entries": _SNAPSHOT_ENTRIES},
        process={"app": "kv", "log_level": "warning"},
        secure=True,
    )
    work = Workload(keys, 100, seconds, rounds=1, restarts=0, skipped=())
    rows: dict[int, list[str]] = {0: [], rate: []}
    for running in (_replog(local), _etcd(etcd, Path(where), local)):
        async with running as system:
            await _fill(system, work)
            for each, lines in rows.items():
                lines.append(await _measure(system, work, each))
    latencies = (f"{name}, ms" for name in ("p50", "p99", "p99.9", "Longest"))
    yield header("Load", "System", "Requests/s", *latencies, "CPU µs/request", "Snapshots", labels=2)
    for lines in rows.values():
        yield "\n".join(lines)
