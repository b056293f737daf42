"""Interleaved comparison of replog and etcd over the etcd API.

Three nodes of each run on this machine and sync every write. `h2load` sends identical requests to
each leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import shutil
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any, Final

from cluster.bench.etcd_cluster import EtcdCluster, etcd_version
from cluster.bench.machine import machine
from cluster.bench.plain_etcd import field as encoded
from cluster.bench.plain_etcd import put_request, with_prefix
from cluster.bench.processes import Stolen, cpu_seconds
from cluster.bench.tables import header, progress, row, with_range
from replog.errors import OperatorError
from replog.server.local import LocalCluster

WIDTHS: Final = (1, 64, 1024, 4096)
_CONNECTIONS_MAX: Final = 16
_START_SECONDS_MAX: Final = 90.0
_KEY: Final = b"k" * 8

Say = Callable[[str], None]


@dataclass(slots=True)
class System:
    """Three nodes that serve etcd's API."""

    name: str
    addresses: list[str]
    pids: list[int]
    rates: dict[tuple[str, int], list[float]] = field(default_factory=dict)
    """By method and calls in flight, one for each round."""
    cpu_us: dict[tuple[str, int], list[float]] = field(default_factory=dict)
    """CPU time of all nodes per call."""

    def leader(self) -> str:
        """The leader's address. Raises `OperatorError`."""
        deadline = time.monotonic() + _START_SECONDS_MAX
        while time.monotonic() < deadline:
            for address in self.addresses:
                with contextlib.suppress(OSError, ValueError):
                    status = _post(address, "maintenance/status", {})
                    if status.get("leader") == status["header"]["member_id"]:
                        return address
            time.sleep(0.1)
        raise OperatorError(f"{self.name}: no leader after {_START_SECONDS_MAX:.0f} s")


def _post(address: str, route: str, request: dict[str, str]) -> dict[str, Any]:
    posted = urllib.request.Request(f"http://{address}/v3/{route}", json.dumps(request).encode())
    with urllib.request.urlopen(posted, timeout=5) as response:  # noqa: S310 - a loopback address
        found: dict[str, Any] = json.load(response)
    return found


@contextlib.contextmanager
def run_etcd(binary: str, directory: Path) -> Iterator[System]:
    """Three members, which are killed at the end. Raises `OperatorError`."""
    with EtcdCluster(binary, directory) as etcd:
        etcd.start_all()
        yield System(
            f"etcd {etcd_version(binary)}",
            list(etcd.addresses.values()),
            [process.pid for process in etcd.processes.values()],
        )


@contextlib.contextmanager
def run_replog(directory: Path, *, lease_reads: bool) -> Iterator[System]:
    """Three plaintext nodes with default settings, except for `lease_reads`."""
    local = LocalCluster.create(
        str(directory / "replog"), 3, cluster_id="bench", process={"app": "kv", "log_level": "warning"}
    )
    if lease_reads:
        for name in local.nodes:
            with open(local.node(name).config_path, "a", encoding="utf-8") as file:
                file.write("\n[etcd]\nlease_reads = true\n")
    with local:
        local.start_all()
        yield System("replog", local.addresses, [local.process(name).pid for name in local.nodes])


# -- One run -------------------------------------------------------------------------------------


def _bodies(directory: Path, payload_bytes: int) -> dict[str, Path]:
    """The request of each method, as it goes over the wire."""
    found = {}
    for method, message in {
        "put": put_request(_KEY, b"v" * payload_bytes),
        "range": encoded(1, _KEY),
    }.items():
        found[method] = directory / f"{method}.grpc"
        found[method].write_bytes(with_prefix(message))
    return found


def drive(system: System, method: str, in_flight: int, seconds: int, body: Path) -> None:
    """Run `h2load` with one repeated request. Raises `OperatorError` if that fails."""
    leader = system.leader()
    before = int(_post(leader, "kv/range", {"key": "AA=="})["header"]["revision"])
    clients = min(in_flight, _CONNECTIONS_MAX)
    path = {"put": "KV/Put", "range": "KV/Range"}[method]
    command = ["h2load", f"--duration={seconds}", "--warm-up-time=1", f"--clients={clients}", "--threads=1"]
    command += [f"--max-concurrent-streams={in_flight // clients}", f"--data={body}"]
    command += ["--header=content-type: application/grpc", "--header=te: trailers"]
    used = sum(map(cpu_seconds, system.pids))
    done = subprocess.run(
        [*command, f"http://{leader}/etcdserverpb.{path}"], capture_output=True, text=True, check=False
    )
    used = sum(map(cpu_seconds, system.pids)) - used
    rate = re.search(r"finished in [^,]+, ([\d.]+) req/s", done.stdout)
    counts = re.search(r"(\d+) done, (\d+) succeeded, (\d+) failed", done.stdout)
    if rate is None or counts is None or int(counts[3]):
        raise OperatorError(f"{system.name}: h2load: {(done.stderr or done.stdout).strip()[-300:]}")
    written = int(_post(leader, "kv/range", {"key": "AA=="})["header"]["revision"]) - before
    if method == "put" and written < int(counts[2]):
        raise OperatorError(f"{system.name} acknowledged {counts[2]} puts, but its revision grew by only {written}")
    # h2load does not count the calls of its warm-up. The revision does, for puts.
    key, calls = (method, in_flight), written if method == "put" else int(counts[2]) * (seconds + 1) / seconds
    system.rates.setdefault(key, []).append(float(rate[1]))
    system.cpu_us.setdefault(key, []).append(used / max(1, calls) * 1e6)


# -- All of them ---------------------------------------------------------------------------------


def compare_with_etcd(
    binary: str,
    *,
    rounds: int,
    seconds: int,
    say: Say,
    widths: Sequence[int] = WIDTHS,
    payload_bytes: int = 100,
    lease_reads: bool = False,
    directory: str | None = None,
) -> str:
    """Returns the table, in Markdown. Raises `OperatorError` if something is missing or fails."""
    for program in (binary, "h2load"):
        if shutil.which(program) is None:
            raise OperatorError(f"{program} is not installed; Debian has it in etcd-server and nghttp2-client")
    where = Path(tempfile.mkdtemp(prefix="replog-etcd-", dir=directory))
    try:
        bodies = _bodies(where, payload_bytes)
        with run_etcd(binary, where) as etcd, run_replog(where, lease_reads=lease_reads) as ours:
            for number in range(rounds):
                for method, body in bodies.items():
                    for width in widths:
                        for system in (etcd, ours) if number % 2 else (ours, etcd):
                            say(f"round {number + 1} of {rounds}: {system.name}, {method}, {width:,} in flight")
                            drive(system, method, width, seconds, body)
                            key = method, width
                            say(
                                f"  {system.rates[key][-1]:,.0f} calls/s, {system.cpu_us[key][-1]:.1f} us of CPU per"
                                " call"
                            )
        return table(ours, etcd)
    finally:
        shutil.rmtree(where, ignore_errors=True)


def table(ours: System, etcd: System) -> str:
    """The medians of both systems, and their ratio."""
    rates = (f"{each.name}, requests/s" for each in (ours, etcd))
    lines = [header("Request", "In flight", *rates, "Ratio", "replog, CPU µs/request", "etcd, CPU µs/request")]
    for key, mine in ours.rates.items():
        theirs = etcd.rates[key]
        ratio = f"{median(mine) / median(theirs):.2f}"
        cpu = (f"{median(each.cpu_us[key]):,.1f}" for each in (ours, etcd))
        lines.append(row(key[0], f"{key[1]:,}", with_range(mine), with_range(theirs), ratio, *cpu))
    return "\n".join(lines)


async def run_beside_etcd(
    binary: str, *, rounds: int, seconds: float, widths: Sequence[int], payload_bytes: int, lease_reads: bool
) -> None:
    """`bench --beside-etcd`. Progress goes to stderr, the page to stdout."""
    about, stolen = machine(tempfile.gettempdir()), Stolen()
    figures = await asyncio.to_thread(
        compare_with_etcd,
        binary,
        rounds=rounds,
        seconds=max(1, round(seconds)),  # h2load takes whole seconds
        say=progress,
        widths=widths,
        payload_bytes=payload_bytes,
        lease_reads=lease_reads,
    )
    about["replog's reads"] = "by the leader's lease" if lease_reads else "confirmed by a majority"
    about["CPU time stolen by the host"] = f"{stolen.share():.0%}"
    print(*(f"- {name}: {value}" for name, value in about.items()), "", figures, sep="\n")
