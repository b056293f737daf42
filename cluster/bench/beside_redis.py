"""`redis-benchmark` against the example store, and against Redis with two replicas.

Neither side uses TLS. Redis syncs each write (`appendfsync always`), but replies before its
replicas have it, and reads without asking them. The store replies once a majority has synced, and
its reads are linearizable.
"""

from __future__ import annotations

import asyncio
import csv
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from statistics import median
from typing import Final

from cluster.bench.tables import alternating, header, progress, row, with_range
from replog.errors import OperatorError
from replog.server.local import SERVE, LocalCluster, free_ports

EXAMPLE: Final = Path(__file__).parents[2] / "examples" / "lmdb_store"
_COMMANDS: Final = ("SET", "GET", "INCR")
_PIPELINES: Final = (1, 16)
_CLIENTS: Final = 50
_KEYS: Final = 10_000
_START_SECONDS_MAX: Final = 60.0


@contextmanager
def _store(directory: Path) -> Iterator[str]:
    """Yield the port of the leader."""

    async def leader_of(cluster: LocalCluster) -> str:
        await cluster.wait_serving()
        try:
            return await cluster.wait_leader()
        finally:
            await cluster.disconnect()

    node, process = {"service_bind_address": "127.0.0.1:0"}, {"app": "store:Store"}
    with LocalCluster.create(str(directory), node=node, process=process) as cluster:
        cluster.command = ("env", "-C", str(EXAMPLE), *SERVE)
        cluster.start_all()
        leader = asyncio.run(leader_of(cluster))
        yield cluster.service_addresses()[leader].rpartition(":")[2]


@contextmanager
def redis(directory: Path) -> Iterator[str]:
    """Yield the port of the primary."""
    primary, *replicas = map(str, free_ports(3))
    with ExitStack() as running:
        for port in (primary, *replicas):
            (directory / port).mkdir(parents=True)
            command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", str(directory / port)]
            command += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
            command += ["--repl-diskless-sync-delay", "0"]
            command += [] if port == primary else ["--replicaof", "127.0.0.1", primary]
            running.callback(running.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL)).kill)
        deadline = time.monotonic() + _START_SECONDS_MAX
        while _run("redis-cli", primary, "INFO", "replication").stdout.count("state=online") < len(replicas):
            if time.monotonic() > deadline:
                raise OperatorError(f"Redis has no two replicas after {_START_SECONDS_MAX:g} s")
            time.sleep(0.1)
        yield primary


def _run(program: str, port: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [program, "-h", "127.0.0.1", "-p", port, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def _measure(port: str, command: str, pipeline: int, requests: int) -> dict[str, str]:
    options = {"-t": command, "-P": pipeline, "-n": requests, "-c": _CLIENTS, "-r": _KEYS, "-d": 100}
    done = _run("redis-benchmark", port, "--csv", *(str(word) for pair in options.items() for word in pair))
    if done.returncode:  # also after one error reply
        raise OperatorError(f"redis-benchmark failed at port {port}: {done.stderr}")
    return next(csv.DictReader(done.stdout.splitlines()))


def table(directory: Path, *, requests: int, rounds: int) -> str:
    titles = ("replog, per second", "Redis, per second", "Ratio", "replog, p99 in ms", "Redis, p99 in ms")
    directory = directory.resolve()  # the nodes run in the example's directory
    lines = [header("Command", "Pipeline", *titles)]
    with _store(directory / "replog") as ours, redis(directory / "redis") as theirs:
        for command, pipeline in product(_COMMANDS, _PIPELINES):
            rates, latencies = defaultdict(list), defaultdict(list)
            for port in alternating([ours, theirs], rounds):
                found = _measure(port, command, pipeline, requests)
                rates[port].append(float(found["rps"]))
                latencies[port].append(float(found["p99_latency_ms"]))
            ratio = f"{median(rates[ours]) / median(rates[theirs]):.2f}"
            tails = (f"{median(latencies[port]):.1f}" for port in (ours, theirs))
            lines.append(row(command, str(pipeline), with_range(rates[ours]), with_range(rates[theirs]), ratio, *tails))
            progress(lines[-1])
        version = _run("redis-cli", theirs, "INFO", "server").stdout.partition("redis_version:")[2].split()[0]
    return "\n".join([*lines, "", f"The server is Redis {version}. Each run has {_CLIENTS} connections."])
