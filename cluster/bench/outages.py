"""Failover times, beside etcd. Both systems have three nodes and default settings."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final, Self, TypeVar

import grpc
from google.protobuf.message import Message

from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.tables import Lines, header, progress
from replog.config import MIB, CertificateFiles
from replog.errors import OperatorError
from replog.kv.client import KeyValueClient
from replog.net.certificates import read_pem
from replog.rpc.channel import channel_options
from replog.rpc.etcd import api_pb2 as pb
from replog.security.identity import CERTIFIED_NAME
from replog.server.local import LocalCluster

_M = TypeVar("_M", bound=Message)
Write = Callable[[], Awaitable[object]]
Pauses = dict[str, list[float]]

RETRY_SECONDS: Final = 0.02
"""The gRPC client's retry interval. It does not wait for earlier attempts, because an etcd member
holds a request that it has forwarded to a dead leader for seven seconds.
"""
_SECONDS_MAX: Final = 180.0
_SETTLE_SECONDS: Final = 0.3
_WRITES_BEFORE_KILL: Final = 10
_PREFIX: Final = b"k"
_GRPC: Final = "etcd client"


class GrpcClient:
    """A client of the etcd API with a channel to each node. It serves for both systems."""

    def __init__(self, addresses: Mapping[str, str], tls: CertificateFiles | None) -> None:
        backoff = [(f"grpc.{bound}_reconnect_backoff_ms", 100) for bound in ("initial", "max")]
        options = [*(dict(channel_options(MIB)) | {"grpc.keepalive_time_ms": 2000}).items(), *backoff]
        connect: Callable[..., Any] = grpc.aio.insecure_channel
        if tls is not None:
            credentials = grpc.ssl_channel_credentials(*map(read_pem, (tls.authority, tls.key, tls.certificate)))
            connect = partial(grpc.aio.secure_channel, credentials=credentials)
            options.append(("grpc.ssl_target_name_override", CERTIFIED_NAME))
        self._channels = {name: connect(at, options=options) for name, at in addresses.items()}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def call(self, node: str, method: str, request: Message, response: type[_M], seconds: float = 10.0) -> _M:
        unary = self._channels[node].unary_unary(f"/etcdserverpb.{method}")
        return response.FromString(await unary(request.SerializeToString(), timeout=seconds))

    async def call_with_retries(
        self, node: str, method: str, request: Message, response: type[_M], seconds: float = 10.0
    ) -> _M:
        """Repeat the call to `node` until it succeeds."""
        while True:
            with suppress(grpc.aio.AioRpcError):
                return await self.call(node, method, request, response, seconds)
            await asyncio.sleep(RETRY_SECONDS)

    async def put_at(self, node: str) -> None:
        await self.call(node, "KV/Put", pb.PutRequest(key=b"grpc", value=b"v"), pb.PutResponse)

    async def put(self) -> None:
        """Send a put to one node after another, until any attempt is acknowledged."""
        done = asyncio.Event()

        async def attempt(node: str) -> None:
            with suppress(grpc.aio.AioRpcError):
                await self.put_at(node)
                done.set()

        async def attempts() -> None:
            async with asyncio.TaskGroup() as group:
                for node in cycle(self._channels):
                    group.create_task(attempt(node))
                    await asyncio.sleep(RETRY_SECONDS)

        trying = asyncio.create_task(attempts())
        try:
            await done.wait()
        finally:
            trying.cancel()
            await asyncio.wait([trying])

    async def until_serving(self) -> None:
        """Wait until every node has served a linearizable read."""
        read = pb.RangeRequest(key=_PREFIX)
        await asyncio.gather(
            *(self.call_with_retries(node, "KV/Range", read, pb.RangeResponse, 0.25) for node in self._channels)
        )

    async def leader(self) -> str:
        """Wait until all nodes serve, and return the leader."""
        while True:
            await self.until_serving()
            for node in self._channels:
                status = await self.call_with_retries(node, "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
                if status.leader == status.header.member_id:
                    return node


async def _limited(what: str, work: Awaitable[object]) -> None:
    try:
        await asyncio.wait_for(work, _SECONDS_MAX)
    except TimeoutError:
        raise OperatorError(f"{what} did not finish within {_SECONDS_MAX:.0f} s") from None


async def failover(where: str, *, times: int, etcd: str, freezes: bool = False) -> Lines:
    """The time from SIGKILL of the leader until each kind of client gets a write acknowledged.

    All clients are measured in each kill. The two systems run concurrently, as both mostly wait.
    With `freezes`, the signal is SIGSTOP, and replog's etcd client sends one request to a follower.
    """
    theirs = f"etcd {etcd_version(etcd)}"
    process = {"app": "kv", "log_level": "warning"}
    local = LocalCluster.create(f"{where}/replog", 3, cluster_id="failover", process=process, secure=True)
    local.command, local.stdout = (sys.executable, "-m", "cluster.bench.embedded_writer"), subprocess.PIPE
    addresses, tls = {name: node.address for name, node in local.nodes.items()}, local.certificate_files
    with local, EtcdCluster(etcd, Path(where), CertificateFiles.in_directory(local.node("n1").certificates)) as peer:
        local.start_all()
        peer.start_all()
        await local.wait_serving()
        async with (
            KeyValueClient(local.client()) as native,
            GrpcClient(addresses, tls) as to_replog,
            GrpcClient(peer.addresses, tls) as to_etcd,
        ):

            def writers(follower: str) -> dict[str, Write]:
                return {
                    "native client": partial(native.put, b"native", b"v"),
                    "embedded in a follower": partial(_embedded_write, local, follower),
                    _GRPC: partial(to_replog.put_at, follower) if freezes else to_replog.put,
                }

            found = await asyncio.gather(
                _kill_leaders(
                    local, to_replog, writers, times, lambda line: progress(f"replog: {line}"), freezes=freezes
                ),
                _kill_leaders(
                    peer,
                    to_etcd,
                    lambda _: {_GRPC: to_etcd.put},
                    times,
                    lambda line: progress(f"etcd: {line}"),
                    freezes=freezes,
                ),
            )
    yield header("System", "Client", "Stops" if freezes else "Kills", "Minimum", "Median", "Maximum", labels=2)
    for system, pauses in zip(("replog", theirs), found, strict=True):
        for client, seconds in pauses.items():
            figures = " | ".join(f"{1000 * pick(seconds):,.0f} ms" for pick in (min, median, max))
            yield f"| {system} | {client} | {len(seconds)} | {figures} |"


async def _embedded_write(local: LocalCluster, node: str) -> None:
    process = local.process(node)
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(b"\n")
    process.stdin.flush()
    if not await asyncio.to_thread(process.stdout.readline):
        raise OperatorError(f"{node} ended: {local.last_log_line(node)}")


async def _kill_leaders(
    nodes: LocalCluster | EtcdCluster,
    client: GrpcClient,
    writers: Callable[[str], Mapping[str, Write]],
    times: int,
    say: Callable[[str], None],
    *,
    freezes: bool,
) -> Pauses:
    pauses: Pauses = defaultdict(list)
    random = Random(times)

    async def measure(name: str, write: Write, killed: float) -> None:
        await write()
        pauses[name].append(time.perf_counter() - killed)

    async def kill_once() -> None:
        await client.until_serving()
        await asyncio.sleep(_SETTLE_SECONDS + random.random() / 10)  # at any phase of the heartbeats
        leader = await client.leader()
        writes = writers(random.choice([name for name in ("n1", "n2", "n3") if name != leader]))
        for _ in range(_WRITES_BEFORE_KILL):
            await asyncio.gather(*(write() for write in writes.values()))
        killed = time.perf_counter()
        (nodes.pause if freezes else nodes.kill)(leader)
        for name in writes:
            pauses[name] += []  # keeps the rows in order
        await asyncio.gather(*(measure(name, write, killed) for name, write in writes.items()))
        if freezes:
            nodes.kill(leader)
        nodes.start(leader)

    for number in range(1, times + 1):
        await _limited("a failover", kill_once())
        say(f"kill {number} of {times}: " + ", ".join(f"{seconds[-1]:.3f} s" for seconds in pauses.values()))
    return pauses
