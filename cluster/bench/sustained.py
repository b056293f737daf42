"""A load that resembles production, beside etcd: TLS, random keys, and clients on every node.

Half of the requests are puts, and half are linearizable reads. Each system runs alone, first with
a fixed number of requests in flight and then at a fixed rate. `slower_disks` repeats that with
time added to every sync, and draws latency against load.
"""

from __future__ import annotations

import asyncio
import selectors
import ssl
import tempfile
import time
import urllib.request
from array import array
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from statistics import median
from typing import Final, NamedTuple

from cluster.bench import slow_syncs
from cluster.bench.disk_engine import Workload
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.outages import GrpcClient
from cluster.bench.pages import LATENCY_CHART
from cluster.bench.picture import latency_picture
from cluster.bench.plain_etcd import SILENT_SECONDS_MAX, PlainConnection, field, put_request
from cluster.bench.processes import cpu_seconds
from cluster.bench.tables import Lines, alternating, header, progress, row, with_range
from replog.config import CertificateFiles
from replog.errors import OperatorError
from replog.rpc.etcd import api_pb2 as pb
from replog.server.local import LocalCluster

IN_FLIGHT: Final = 64
RATE: Final = 2_000
"""About half of what etcd sustains on two cores. Near that limit, latency only shows a queue."""
SLOW_DISK_RATE: Final = 500
ADDED_SYNC_MS: Final = (0, 2, 8)
_CHART_SYNC_MS: Final = (0, 2)
_CHART_IN_FLIGHT: Final = (6, 24, IN_FLIGHT, 256)
"""The chart's loads. Unlike fixed rates, these cannot overload a system on a slow machine."""
_CHART_TITLE: Final = "Latency against load: three nodes with TLS, half puts and half linearizable reads"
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


class _Latencies(NamedTuple):
    """The seconds that each request took."""

    puts: array[float]
    reads: array[float]


class _Load(NamedTuple):
    """A fixed rate or, if that is 0, a fixed number of requests in flight."""

    rate: int = 0
    in_flight: int = IN_FLIGHT


class _Client:
    """One connection, which measures each request from the time at which it was due."""

    def __init__(self, connection: PlainConnection, work: Workload, latencies: _Latencies, seed: int) -> None:
        self.connection, self._work, self._latencies = connection, work, latencies
        self._put, self._range = connection.head("KV/Put"), connection.head("KV/Range")
        self._random = Random(seed)
        self.due: dict[int, tuple[float, array[float]]] = {}
        """The requests in flight, by stream: when each was due, and where its latency belongs."""
        connection.call(self._range, field(1, b"k"))  # consumes the rest of the handshake

    def send(self, times: Sequence[float]) -> None:
        frames = []
        for due in times:
            key, value = self._work.pair(self._random.randrange(self._work.keys))
            is_put = self._random.getrandbits(1)
            head, request = (self._put, put_request(key, value)) if is_put else (self._range, field(1, key))
            self.due[self.connection.next_stream] = due, self._latencies.puts if is_put else self._latencies.reads
            frames.append(self.connection.begin(head, [request], ends=True))
        if frames:
            self.connection.socket.sendall(b"".join(frames))

    def receive(self) -> int:
        """Returns the number of requests that have finished."""
        streams, now = self.connection.finished(), time.monotonic()
        for due, latencies in map(self.due.pop, streams):
            latencies.append(now - due)
        return len(streams)


def _context(tls: CertificateFiles, protocol: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.authority)
    context.load_cert_chain(tls.certificate, tls.key)
    context.set_alpn_protocols([protocol])
    return context


def _drive(system: _System, work: Workload, rate: int, in_flight: int = IN_FLIGHT) -> _Latencies:
    """Run the load. With `rate` 0, each response releases the next request."""
    context, latencies = _context(system.tls, "h2"), _Latencies(array("d"), array("d"))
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
            for number in range(in_flight):
                clients[number % len(clients)].send([began])
            while time.monotonic() < began + work.seconds:
                for client in ready(SILENT_SECONDS_MAX):
                    count = client.receive()
                    client.send([time.monotonic()] * count)
        while any(client.due for client in clients):
            for client in ready(SILENT_SECONDS_MAX):
                client.receive()
    return latencies


def _percentiles_ms(latencies: Sequence[float], *shares: float) -> list[float]:
    ordered = sorted(latencies)
    return [ordered[int(share * (len(ordered) - 1))] * 1e3 for share in shares]


def _load_name(rate: int) -> str:
    return f"{rate:,} requests/s" if rate else f"{IN_FLIGHT} in flight"


async def _fill(system: _System, work: Workload) -> None:
    async with GrpcClient(system.addresses, system.tls) as client:
        leader = await asyncio.wait_for(client.leader(), SILENT_SECONDS_MAX)
        for batch in work.shuffled():
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, value in batch]
            await client.call(leader, "KV/Txn", pb.TxnRequest(success=puts), pb.TxnResponse)


async def _measure(system: _System, work: Workload, rate: int) -> str:
    snapshots, cpu, began = system.snapshots(), sum(map(cpu_seconds, system.pids)), time.monotonic()
    puts, reads = await asyncio.to_thread(_drive, system, work, rate)
    latencies = puts + reads
    seconds, cpu = time.monotonic() - began, sum(map(cpu_seconds, system.pids)) - cpu
    line = row(
        _load_name(rate),
        system.name,
        f"{len(latencies) / seconds:,.0f}",
        *(f"{each:,.1f}" for each in _percentiles_ms(latencies, 0.5, 0.99, 0.999, 1)),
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
    """The members use the certificates and the command prefix of `local`."""

    def snapshots() -> int:
        """A file is named TERM-INDEX.snap. etcd deletes old ones, so the newest index is used."""
        files = [[*where.glob(f"etcd-{name}/member/snap/*.snap")] for name in etcd.addresses]
        return sum(max((int(file.stem[-16:], 16) for file in each), default=0) // _SNAPSHOT_ENTRIES for each in files)

    assert local.certificate_files is not None
    with EtcdCluster(
        binary,
        where,
        CertificateFiles.in_directory(local.node("n1").certificates),
        grpc_only=True,
        command_prefix=local.command_prefixes.get("n1", ()),
    ) as etcd:
        etcd.start_all()
        yield _System(
            name=f"etcd {etcd_version(binary)}",
            addresses=etcd.addresses,
            pids=[each.pid for each in etcd.processes.values()],
            tls=local.certificate_files,
            snapshots=snapshots,
        )


def _local_cluster(where: str) -> LocalCluster:
    return LocalCluster.create(
        f"{where}/replog",
        3,
        cluster_id="sustained",
        node={"snapshot_entries": _SNAPSHOT_ENTRIES},
        process={"app": "kv", "log_level": "warning"},
        secure=True,
    )


async def sustained(where: str, *, keys: int, seconds: float, etcd: str, rate: int = RATE) -> Lines:
    """Each of the four runs lasts `seconds`."""
    local = _local_cluster(where)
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


async def _measure_apart(system: _System, work: Workload, load: _Load, sync_ms: float) -> list[float]:
    """Returns the requests per second, and then the p50 and p99 of puts and of reads."""
    began = time.monotonic()
    puts, reads = await asyncio.to_thread(_drive, system, work, load.rate, load.in_flight)
    throughput = (len(puts) + len(reads)) / (time.monotonic() - began)
    slow_syncs.check_applied(system.name, system.pids, sync_ms, min(puts))
    return [throughput, *_percentiles_ms(puts, 0.5, 0.99), *_percentiles_ms(reads, 0.5, 0.99)]


async def slower_disks(where: str, *, keys: int, seconds: float, rounds: int, etcd: str) -> Lines:
    """For each added time, the systems alternate on new clusters. Each run lasts `seconds`.

    The chart is written into `where`.
    """
    work = Workload(keys, 100, seconds, rounds=1, restarts=0, skipped=())
    latencies = (f"{kind} {name}, ms" for kind in ("Put", "Read") for name in ("p50", "p99"))
    yield header("Added to each sync", "Load", "System", "Requests/s", *latencies, labels=3)
    table_loads = [_Load(), _Load(rate=SLOW_DISK_RATE)]
    curves: dict[str, dict[str, list[tuple[float, float, float]]]] = defaultdict(lambda: defaultdict(list))
    for sync_ms in ADDED_SYNC_MS:
        chart_loads = [_Load(in_flight=each) for each in _CHART_IN_FLIGHT if sync_ms in _CHART_SYNC_MS]
        runs: dict[_Load, dict[str, list[list[float]]]] = {
            load: defaultdict(list) for load in table_loads + chart_loads
        }
        for name in alternating(("replog", "etcd"), rounds):
            with tempfile.TemporaryDirectory(dir=where) as directory:
                local = _local_cluster(directory)
                local.command_prefixes = dict.fromkeys(local.nodes, slow_syncs.command_prefix(Path(where), sync_ms))
                async with _replog(local) if name == "replog" else _etcd(etcd, Path(directory), local) as system:
                    await _fill(system, work)
                    for load, by_system in runs.items():
                        by_system[system.name].append(await _measure_apart(system, work, load, sync_ms))
        for load in table_loads:
            for name, figures in runs[load].items():
                throughputs, *percentiles = zip(*figures, strict=True)
                cells = (f"{median(each):,.1f}" for each in percentiles)
                yield row(f"{sync_ms} ms", _load_name(load.rate), name, with_range(throughputs), *cells)
        for load in chart_loads:
            for name, figures in runs[load].items():
                throughput, put_p50, put_p99, read_p50, read_p99 = map(median, zip(*figures, strict=True))
                curves[f"Put latency, ms, with {sync_ms} ms added to each sync"][name].append(
                    (throughput, put_p50, put_p99)
                )
                curves[f"Read latency, ms, with {sync_ms} ms added to each sync"][name].append(
                    (throughput, read_p50, read_p99)
                )
    chart = latency_picture(curves, _CHART_TITLE)
    await asyncio.to_thread(Path(where, LATENCY_CHART.name).write_text, chart, encoding="utf-8")
    *fewer, most = map(str, _CHART_IN_FLIGHT)
    yield f"\nIn the chart, the points of each line have {', '.join(fewer)} and {most} requests in flight."
    yield f"\n![{_CHART_TITLE}](../images/{LATENCY_CHART.name})"
