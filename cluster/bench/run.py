"""Three durable nodes under a closed loop, from the leader's process or from a client's.

Each line of `--json` has the keys that the comparison with other systems uses: system, durable,
in_flight, payload_bytes, ops_per_second, p50_ms, p99_ms.

The nodes are like those of `replog up`, but each takes a load as a line on its standard input, and
runs it in its own process (`bench-node`). The line goes to the leader.
"""

from __future__ import annotations

import asyncio
import json
import resource
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import asdict, dataclass
from itertools import cycle
from typing import Any

from cluster.bench.load import LoadResult, Operation, closed_loop
from cluster.bench.pairs import Pairs
from cluster.bench.processes import cpu_seconds
from replog.client.client import ReplogClient
from replog.config import check_choice, check_range
from replog.errors import OperatorError
from replog.kv import commands
from replog.node.node import Node
from replog.objects.binding import method_of
from replog.server.local import LocalCluster
from replog.server.process import quieten_garbage_collection
from replog.types import NodeId

VIAS = ("embedded", "client")
OPERATIONS = ("write", "read")
APPS = {"kv": "kv", "counter": "cluster.bench.counter:CommandCounter", "objects": "cluster.bench.pairs:Pairs"}
"""The state machine for each value of `--app`."""
KEYS = 10_000
"""Distinct keys of the key-value load: too many for a cache, but the state stays small."""
_SETTLE_SECONDS = 1.0
_RSS_UNITS_PER_MIB = 1 << 20 if sys.platform == "darwin" else 1 << 10


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchOptions:
    """One run. With a `batch` above 1, each operation is a `propose_many` of that many commands.

    `in_flight` then counts batches.
    """

    in_flight: int = 1024
    payload_bytes: int = 100
    seconds: float = 5.0
    via: str = "embedded"
    app: str = "kv"
    batch: int = 1
    operation: str = "write"

    def __post_init__(self) -> None:
        check_range("in_flight", self.in_flight, 1, 1_000_000)
        check_range("payload", self.payload_bytes, 0, 64 * 1024 * 1024)
        check_range("seconds", self.seconds, 0.02, 86_400)
        check_range("batch", self.batch, 1, 100_000)
        check_choice("via", self.via, VIAS)
        check_choice("app", self.app, tuple(APPS))
        check_choice("op", self.operation, OPERATIONS)


# --- In the node's process, and in the client's


def load_commands(options: BenchOptions) -> list[bytes]:
    """The commands of the load, encoded before the run so that encoding is not measured."""
    value = b"v" * options.payload_bytes
    if options.app == "counter":
        return [value]
    put = method_of(Pairs().put).encode if options.app == "objects" else commands.encode_put
    return [put(b"key%05d" % number, value) for number in range(KEYS)]


def load_of(options: BenchOptions, target: Node | ReplogClient) -> tuple[Operation, Iterator[Any]]:
    """What the workers call on `target`, and with which arguments.

    These are writes, batches of writes, or linearizable reads of keys that were written.
    """
    if options.operation == "read":
        if options.app == "counter":
            return target.query, cycle([b""])
        get = method_of(Pairs().get).encode if options.app == "objects" else commands.encode_get
        return target.query, cycle([get(b"key%05d" % number) for number in range(KEYS)])
    made = load_commands(options)
    if options.batch > 1:
        rows = [
            [made[(start + step) % len(made)] for step in range(options.batch)]
            for start in range(0, len(made), options.batch)
        ]
        return target.propose_many, cycle(rows)
    return target.submit, cycle(made)


async def run_in_node(node: Node, line: str) -> None:
    """Run the load that a line on standard input describes. Print a JSON line with the result."""
    options = BenchOptions(**json.loads(line))
    if not node.is_leader:
        response: dict[str, Any] = {"error": f"{node.config.node_id} is not the leader"}
    else:
        if options.operation == "read":
            await node.propose_many(load_commands(options))  # something to read
        operation, arguments = load_of(options, node)
        persists = _persists(node)
        result = await closed_loop(operation, arguments, in_flight=options.in_flight, seconds=options.seconds)
        response = row(options, result)
        response["entries_per_write"] = round(response["operations_all"] / max(1, _persists(node) - persists), 1)
    sys.stdout.write(json.dumps(response) + "\n")
    sys.stdout.flush()


def _persists(node: Node) -> float:
    """How many batches it has made durable."""
    return node.registry.get_sample_value("replog_persists_total") or 0.0


def row(options: BenchOptions, result: LoadResult) -> dict[str, Any]:
    """One line of the report.

    `cpu_us_per_op` is the CPU time of the process that drives the load, with the warm-up.
    """
    operations = result.operations * options.batch
    operations_all = operations + result.operations_before * options.batch
    return {
        "system": f"replog ({options.via}, {options.app}{', reads' if options.operation == 'read' else ''})",
        "durable": True,
        "in_flight": options.in_flight,
        "payload_bytes": options.payload_bytes,
        "ops_per_second": round(operations / result.seconds, 1),
        "p50_ms": round(result.p50_ms, 3),
        "p99_ms": round(result.p99_ms, 3),
        "max_ms": round(result.max_ms, 3),
        "batch": options.batch,
        "operations": operations,
        "seconds": round(result.seconds, 3),
        "operations_all": operations_all,
        "cpu_us_per_op": round(result.cpu_seconds / operations_all * 1e6, 2),
        "rss_mib": round(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / _RSS_UNITS_PER_MIB, 1),
    }


# --- The coordinator


def use_bench_nodes(local: LocalCluster) -> None:
    """Start the nodes as `bench-node`, which `embedded` can talk to."""
    local.command = (sys.executable, "-m", "cluster", "bench-node")
    local.stdout = subprocess.PIPE


def bench_cluster(
    directory: str,
    app: str,
    *,
    nodes: int = 3,
    cluster: dict[str, object] | None = None,
    node: dict[str, object] | None = None,
    process: dict[str, object] | None = None,
    tls: bool = False,
) -> LocalCluster:
    """Nodes that `embedded` can talk to. They are not started yet."""
    process = {"app": APPS[app], "log_level": "warning", **(process or {})}
    local = LocalCluster.create(
        directory, nodes, cluster_id="bench", cluster=cluster, node=node, process=process, secure=tls
    )
    use_bench_nodes(local)
    return local


async def run_bench(
    directory: str,
    runs: Sequence[BenchOptions],
    *,
    nodes: int = 3,
    cluster: dict[str, object] | None = None,
    node: dict[str, object] | None = None,
    tls: bool = False,
) -> AsyncIterator[dict[str, Any]]:
    """Start `nodes` nodes under `directory`, and yield one row for each of `runs`.

    All runs use the same cluster, so they must have the same `app`. The nodes stop at the end.
    """
    app = runs[0].app
    assert all(run.app == app for run in runs), "one cluster runs one state machine"
    with bench_cluster(directory, app, nodes=nodes, cluster=cluster, node=node, tls=tls) as local:
        local.start_all()
        await local.wait_serving()
        for run in runs:
            leader = await local.wait_leader()
            await asyncio.sleep(_SETTLE_SECONDS)
            before = {name: cpu_seconds(local.process(name).pid) for name in local.nodes}
            found = await (embedded(local, leader, run) if run.via == "embedded" else via_client(local, run))
            used = {name: cpu_seconds(local.process(name).pid) - before[name] for name in local.nodes}
            followers = [seconds for name, seconds in used.items() if name != leader]
            if tls:
                found["system"] = found["system"].removesuffix(")") + ", TLS)"
            leader_us = round(used[leader] / found["operations_all"] * 1e6, 2)
            yield found | {
                "leader_cpu_us_per_op": found["cpu_us_per_op"] if run.via == "embedded" else leader_us,
                "follower_cpu_us_per_op": round(
                    sum(followers) / max(1, len(followers)) / found["operations_all"] * 1e6, 2
                ),
            }
        await asyncio.to_thread(local.stop_all)
        await local.disconnect()


async def embedded(local: LocalCluster, leader: NodeId, options: BenchOptions) -> dict[str, Any]:
    """Let `leader`, a `bench-node`, run the load. Returns its row."""
    process = local.process(leader)
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(json.dumps(asdict(options)).encode() + b"\n")
    process.stdin.flush()
    try:
        line = await asyncio.wait_for(asyncio.to_thread(process.stdout.readline), options.seconds + 60)
    except TimeoutError:
        local.kill(leader)
        raise OperatorError(f"{leader} gave no result: {local.last_log_line(leader)}") from None
    response: dict[str, Any] = json.loads(line) if line else {"error": f"{leader} ended: {local.last_log_line(leader)}"}
    if "error" in response:
        raise OperatorError(response["error"])
    return response


async def via_client(local: LocalCluster, options: BenchOptions) -> dict[str, Any]:
    async with local.client() as client:
        await client.propose_many(load_commands(options))  # finds the leader, and gives reads something to read
        operation, arguments = load_of(options, client)
        quieten_garbage_collection()
        result = await closed_loop(operation, arguments, in_flight=options.in_flight, seconds=options.seconds)
        return row(options, result)
