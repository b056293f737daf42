"""A load that resembles production, and the clusters of replog and etcd that take it.

Clients use TLS and connect to every node. Half of the requests are puts and half are linearizable
reads, for random keys.
"""

from __future__ import annotations

import asyncio
import selectors
import ssl
import time
import urllib.request
from array import array
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from cluster.bench.disk_engine import Workload
from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.outages import GrpcClient
from cluster.bench.plain_etcd import SILENT_SECONDS_MAX, PlainConnection, field, put_request
from replog.config import CertificateFiles
from replog.errors import OperatorError
from replog.rpc.etcd import api_pb2 as pb
from replog.server.local import LocalCluster

_CONNECTIONS_PER_NODE: Final = 2
_SELECT_DESCRIPTORS_MAX: Final = 1024
_SNAPSHOTS_METRIC: Final = b"replog_snapshots_taken_total"
_SNAPSHOT_ENTRIES: Final = 100_000
"""etcd's default. With replog's own, which is ten times higher, a run might include no snapshot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class System:
    name: str
    addresses: Mapping[str, str]
    pids: Sequence[int]
    tls: CertificateFiles
    snapshots: Callable[[], int]
    """Returns the number of snapshots that all nodes have taken."""


class Latencies(NamedTuple):
    """The seconds that each request took."""

    puts: array[float]
    reads: array[float]


class Client:
    """One connection, which measures each request from the time at which it was due."""

    def __init__(self, connection: PlainConnection, work: Workload, seed: int) -> None:
        self.connection, self._work = connection, work
        self._put, self._range = connection.head("KV/Put"), connection.head("KV/Range")
        self._random = Random(seed)
        self.due: dict[int, tuple[float, array[float]]] = {}
        """The requests in flight, by stream: when each was due, and where its latency belongs."""
        connection.call(self._range, field(1, b"k"))  # consumes the rest of the handshake

    def send(self, times: Sequence[float], latencies: Latencies) -> None:
        frames = []
        for due in times:
            key, value = self._work.pair(self._random.randrange(self._work.keys))
            is_put = self._random.getrandbits(1)
            head, request = (self._put, put_request(key, value)) if is_put else (self._range, field(1, key))
            self.due[self.connection.next_stream] = due, latencies.puts if is_put else latencies.reads
            frames.append(self.connection.begin(head, [request], ends=True))
        if frames:
            self.connection.socket.sendall(b"".join(frames))

    def receive(self) -> int:
        """Returns the number of requests that have finished."""
        streams, now = self.connection.finished(), time.monotonic()
        for due, latencies in map(self.due.pop, streams):
            latencies.append(now - due)
        return len(streams)


def tls_context(tls: CertificateFiles, protocol: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.authority)
    context.load_cert_chain(tls.certificate, tls.key)
    context.set_alpn_protocols([protocol])
    return context


@contextmanager
def connected(system: System, work: Workload, per_node: int = _CONNECTIONS_PER_NODE) -> Iterator[list[Client]]:
    context = tls_context(system.tls, "h2")
    with ExitStack() as stack:
        yield [
            Client(stack.enter_context(PlainConnection(address, context)), work, seed)
            for seed, address in enumerate([*system.addresses.values()] * per_node)
        ]


def drive(system: System, work: Workload, rate: int, in_flight: int) -> Latencies:
    """Run the load on new connections."""
    with connected(system, work) as clients:
        return drive_clients(system, clients, work, rate, in_flight)


def drive_clients(system: System, clients: Sequence[Client], work: Workload, rate: int, in_flight: int) -> Latencies:
    """Run the load. With `rate` 0, each response releases the next request."""
    latencies = Latencies(array("d"), array("d"))
    # Unlike epoll, select has timeouts below a millisecond, which keep the schedule more precisely.
    fits_select = max(client.connection.socket.fileno() for client in clients) < _SELECT_DESCRIPTORS_MAX
    with selectors.SelectSelector() if fits_select else selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client.connection.socket, selectors.EVENT_READ, client)

        def ready(seconds: float) -> Iterator[Client]:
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
                clients[number % len(clients)].send([due], latencies)
        else:
            for number in range(in_flight):
                clients[number % len(clients)].send([began], latencies)
            while time.monotonic() < began + work.seconds:
                for client in ready(SILENT_SECONDS_MAX):
                    count = client.receive()
                    client.send([time.monotonic()] * count, latencies)
        remaining = sum(len(client.due) for client in clients)
        while remaining:
            remaining -= sum(client.receive() for client in ready(SILENT_SECONDS_MAX))
    return latencies


def percentiles_ms(latencies: Sequence[float], *shares: float) -> list[float]:
    ordered = sorted(latencies)
    return [ordered[int(share * (len(ordered) - 1))] * 1e3 for share in shares]


async def fill(system: System, work: Workload) -> None:
    async with GrpcClient(system.addresses, system.tls) as client:
        leader = await asyncio.wait_for(client.leader(), SILENT_SECONDS_MAX)
        for batch in work.shuffled():
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, value in batch]
            await client.call(leader, "KV/Txn", pb.TxnRequest(success=puts), pb.TxnResponse)


@asynccontextmanager
async def running_replog(local: LocalCluster) -> AsyncIterator[System]:
    assert local.certificate_files is not None
    context = tls_context(local.certificate_files, "http/1.1")

    def snapshots_at(address: str) -> int:
        with urllib.request.urlopen(f"https://{address}/metrics", context=context, timeout=10) as response:
            return sum(int(float(line.split()[-1])) for line in response if line.startswith(_SNAPSHOTS_METRIC))

    with local:
        local.start_all()
        await local.wait_serving()
        yield System(
            name="replog",
            addresses={name: node.address for name, node in local.nodes.items()},
            pids=[local.process(name).pid for name in local.nodes],
            tls=local.certificate_files,
            snapshots=lambda: sum(map(snapshots_at, local.addresses)),
        )
        await local.disconnect()


@asynccontextmanager
async def running_etcd(binary: str, where: Path, local: LocalCluster) -> AsyncIterator[System]:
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
        yield System(
            name=f"etcd {etcd_version(binary)}",
            addresses=etcd.addresses,
            pids=[each.pid for each in etcd.processes.values()],
            tls=local.certificate_files,
            snapshots=snapshots,
        )


def local_cluster(where: str) -> LocalCluster:
    return LocalCluster.create(
        f"{where}/replog",
        3,
        cluster_id="sustained",
        node={"snapshot_entries": _SNAPSHOT_ENTRIES},
        process={"app": "kv", "log_level": "warning"},
        secure=True,
    )
