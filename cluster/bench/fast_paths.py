"""What each fast path gains, on loopback and with 1 ms of delay on every peer message.

The differences are smaller than the noise between clusters, so one cluster switches each path on
and off between short alternating runs.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final
from unittest.mock import patch

from cluster.bench.plain_etcd import PlainConnection, field
from cluster.bench.run import BenchOptions, bench_cluster, embedded, run_in_node
from cluster.bench.tables import Lines, header, with_interval
from replog.node.node import Node
from replog.raft.rules import thrifty
from replog.replica.messages import Message
from replog.replica.read_rounds import ReadRounds
from replog.server.busy_poll import BusyPoller
from replog.server.local import LocalCluster
from replog.transport.transport import PeerTransport

_RUN_SECONDS: Final = 0.2


@dataclass(frozen=True, slots=True)
class FastPath:
    """A path is off while the functions `names` of `owner` return None."""

    owner: object
    names: tuple[str, ...]
    loads: tuple[str, ...]


PATHS: Final = {
    "Thrifty replication": FastPath(thrifty, ("on_commit", "on_round"), ("write", "read")),
    "Fast path for reads": FastPath(ReadRounds, ("begin", "receive"), ("read",)),
    "Busy polling (`poll_us = 1000`)": FastPath(BusyPoller, ("_start",), ("etcd range",)),
}

_patches: Final = ExitStack()
_send: Final = PeerTransport.send


async def control(node: Node, line: str) -> None:
    """Handle a line on the standard input of a `bench-node`: a switch, or else a load."""
    switch = json.loads(line)
    if "without" not in switch:
        await run_in_node(node, line)
        return
    _patches.close()
    if path := PATHS.get(switch["without"]):
        for name in path.names:
            _patches.enter_context(patch.object(path.owner, name, lambda *_: None))
    if switch["delay"]:
        _patches.enter_context(patch.object(PeerTransport, "send", _delayed(switch["delay"])))
    print("{}", flush=True)


def _delayed(seconds: float) -> Callable[[PeerTransport, Sequence[Message]], object]:
    return lambda transport, messages: asyncio.get_running_loop().call_later(seconds, _send, transport, messages)


async def fast_paths(where: str, *, seconds: float) -> Lines:
    """A table. Each path is on for about `seconds` per cell, with one request in flight."""
    with bench_cluster(where, "kv", process={"poll_us": 1000}) as local:
        local.start_all()
        await local.wait_serving()
        yield header("Path", "Request", "Loopback", "1 ms delay", labels=2)
        for name, path in PATHS.items():
            for load in path.loads:
                cells = [await _gain(local, name, load, delay, seconds) for delay in (0, 0.001)]
                yield f"| {name} | {load} | {' | '.join(cells)} |"
        await local.disconnect()


async def _gain(local: LocalCluster, name: str, load: str, delay: float, seconds: float) -> str:
    ratios = []
    for _ in range(max(1, round(seconds / _RUN_SECONDS / 2))):
        on, off, off_again, on_again = [await _rate(local, without, load, delay) for without in ("", name, name, "")]
        ratios += [on / off, on_again / off_again]
    return with_interval(ratios, ".2f")


async def _rate(local: LocalCluster, without: str, load: str, delay: float) -> float:
    for node in local.nodes:
        process = local.process(node)
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(json.dumps({"without": without, "delay": delay}).encode() + b"\n")
        process.stdin.flush()
        await asyncio.to_thread(process.stdout.readline)
    leader = await local.wait_leader()
    if load == "etcd range":
        return await asyncio.to_thread(_ranges, local.addresses[list(local.nodes).index(leader)])
    row = await embedded(local, leader, BenchOptions(in_flight=1, seconds=_RUN_SECONDS, operation=load))
    return float(row["ops_per_second"])


def _ranges(address: str) -> float:
    with PlainConnection(address) as connection:
        head, count, began = connection.head("KV/Range"), 0, time.perf_counter()
        while (elapsed := time.perf_counter() - began) < _RUN_SECONDS:
            connection.call(head, field(1, b"key"))
            count += 1
    return count / elapsed
