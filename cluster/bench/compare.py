"""Compares replog with other Raft libraries on the same machine and disk.

A single run can be off by half, so every round runs each system once, and the report shows the
median and the range. Only like is compared with like: writes to a counter, proposed in the
leader's process.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from cluster.bench.machine import machine
from cluster.bench.peers import PEERS, Peer
from cluster.bench.picture import picture
from cluster.bench.rows import Comparison, Row
from cluster.bench.run import BenchOptions, run_bench
from cluster.bench.tables import header, progress, row, with_range
from replog.errors import OperatorError, ReplogError

WIDTHS = (1, 64, 1024, 4096)
_SCRIPT_PEERS = ("hashicorp", "etcd", "pysyncobj")
_SCRIPT_SECONDS_MAX = 600
COMPARABLE = "replog (embedded, counter)"
BATCH = 64
"""The commands in one `propose_many` of the series that is compared with other libraries."""
BATCHED = "replog (propose_many)"
BATCHED_NOTE = (
    f"`propose_many` sends {BATCH} commands per call. Its rates and its numbers in flight count commands,\n"
    "and its latency is that of a whole call. All other rows have one call per command."
)
CHART_TITLE = "Three nodes on one machine, 100-byte commands"

Say = Callable[[str], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Series:
    """One workload of replog."""

    name: str
    via: str = "embedded"
    app: str = "counter"
    batch: int = 1
    operation: str = "write"
    widths: tuple[int, ...] = WIDTHS
    """The numbers of calls in flight."""
    compared_as: str = ""
    """If set, the rows have this name and count commands in flight, as those of the peers do."""


def comparable_series(widths: Sequence[int]) -> list[Series]:
    """Single and batched writes, each with as many commands in flight as the peers have."""
    single = Series(name="embedded, counter", widths=tuple(widths))
    calls = tuple(width // BATCH for width in widths if width % BATCH == 0)
    batched = Series(name="embedded, counter, propose_many", batch=BATCH, widths=calls, compared_as=BATCHED)
    return [single, batched] if calls else [single]


SERIES = (
    Series(name="embedded, counter"),
    Series(name="embedded, counter, batches of 100", batch=100, widths=(64,)),
    Series(name="embedded, kv", app="kv"),
    Series(name="embedded, kv, batches of 100", app="kv", batch=100, widths=(64,)),
    Series(name="client, kv", via="client", app="kv"),
    Series(name="embedded, kv, reads", app="kv", operation="read", widths=(1024,)),
    Series(name="client, kv, reads", via="client", app="kv", operation="read", widths=(1024,)),
)


async def compare(
    *,
    rounds: int,
    seconds: float,
    peers: Path | None,
    say: Say,
    series: Sequence[Series] = SERIES,
    libraries: Sequence[Peer] = PEERS,
    widths: Sequence[int] = WIDTHS,
    directory: str | None = None,
) -> Comparison:
    """Run `series` and `libraries` in turn, `rounds` times. Failed runs are named in the result.

    `peers` is a script that replaces `libraries`. It prints a JSON line for each run, with the
    keys of `cluster.bench.run`.
    """
    found = Comparison()
    script = peers if peers is not None and await asyncio.to_thread(peers.exists) else None
    if peers is not None and script is None:
        found.notes.append(f"no script for the peers at {peers}: replog is measured alone")
    commands = {} if peers else await asyncio.to_thread(_build, found, libraries, say)
    for number in range(rounds):
        for kind in series:
            say(f"round {number + 1} of {rounds}: replog, {kind.name}")
            await _ours(found, kind, seconds, directory)
        for library, command in commands.items():
            say(f"round {number + 1} of {rounds}: {library.name}")
            await asyncio.to_thread(_library, found, library, command, widths, seconds, directory)
        if script is not None:
            for name in _SCRIPT_PEERS:
                say(f"round {number + 1} of {rounds}: {name}")
                await asyncio.to_thread(_script, found, script, name, seconds)
    return found


def _build(found: Comparison, libraries: Sequence[Peer], say: Say) -> dict[Peer, list[str]]:
    commands = {}
    for library in libraries:
        say(f"building {library.name}")
        try:
            commands[library] = library.command()
        except OperatorError as error:
            found.failures.append(str(error))
    return commands


def _library(
    found: Comparison, library: Peer, command: list[str], widths: Sequence[int], seconds: float, directory: str | None
) -> None:
    for width in widths:
        try:
            found.add(library.measure(command, width, seconds, directory))
        except OperatorError as error:
            found.failures.append(f"{library.name}, {width:,} in flight: {error}")


async def _ours(found: Comparison, kind: Series, seconds: float, directory: str | None) -> None:
    runs = [
        BenchOptions(
            in_flight=width, seconds=seconds, via=kind.via, app=kind.app, batch=kind.batch, operation=kind.operation
        )
        for width in kind.widths
    ]
    with tempfile.TemporaryDirectory(prefix="replog-compare-", dir=directory) as where:
        try:
            async for result in run_bench(where, runs):
                renamed = {"system": kind.compared_as, "in_flight": result["in_flight"] * kind.batch}
                found.add(result | renamed if kind.compared_as else result)
        except (ReplogError, OSError) as error:
            found.failures.append(f"replog, {kind.name}: {error}")


def _script(found: Comparison, script: Path, name: str, seconds: float) -> None:
    seconds = max(1.0, seconds)  # one of their load generators counts in whole seconds
    command = [
        sys.executable,
        str(script),
        "--only",
        name,
        "--seconds",
        f"{seconds:g}",
        "--in-flight",
        *map(str, WIDTHS),
    ]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_SCRIPT_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired:
        found.failures.append(f"{name}: timed out after {_SCRIPT_SECONDS_MAX} s")
        return
    for line in done.stdout.splitlines():
        try:
            found.add(json.loads(line))
        except (ValueError, KeyError):
            found.failures.append(f"{name}: not a result: {line[:200]}")
    if done.returncode or done.stderr.strip():
        errors = done.stderr.strip().splitlines() or [f"exit code {done.returncode}"]
        found.failures.append(f"{name}: {errors[-1][:300]}")


async def run_comparison(*, rounds: int, seconds: float, peers: str | None, svg: str | None, as_json: bool) -> None:
    """`bench --compare`. Progress goes to stderr, the page to stdout, and the picture into `svg`.

    With `as_json`, stdout gets every row instead of the page.
    """
    environment = machine(tempfile.gettempdir())
    found = await compare(
        rounds=rounds,
        seconds=seconds,
        peers=Path(peers) if peers else None,
        say=progress,
    )
    environment["load after"] = " ".join(f"{load:.1f}" for load in os.getloadavg())
    environment["runs"] = f"{rounds} rounds, {seconds:g} s each, payload 100 bytes"
    if as_json:
        print(
            json.dumps(
                {
                    "machine": environment,
                    "rows": [row for rows in found.rows.values() for row in rows],
                    "failures": found.failures,
                }
            )
        )
    else:
        print(report(found, environment))
    if svg:
        drawn = picture(found, CHART_TITLE)
        await asyncio.to_thread(Path(svg).write_text, drawn, encoding="utf-8")


# --- As text


def report(found: Comparison, environment: dict[str, str]) -> str:
    """The comparison as a page of Markdown."""
    lines = [f"- {name}: {value}" for name, value in environment.items()]
    lines += ["", table(found)]
    lines += ["", *(f"- note: {note}" for note in found.notes), *(f"- failed: {failure}" for failure in found.failures)]
    if not found.failures:
        lines.append("- failures: none")
    return "\n".join(lines)


def table(found: Comparison) -> str:
    lines = [header("System", "In flight", "Operations/s", "p50, ms", "p99, ms", "Ratio to the best durable peer")]
    for (system, width), rows in found.rows.items():
        rates = [row["ops_per_second"] for row in rows]
        best = found.best_peer(width)
        ratio = f"{median(rates) / best:.2f}" if best and rows[0]["system"] in (COMPARABLE, BATCHED) else ""
        durable = "" if rows[0]["durable"] else " (not durable)"
        latencies = _median_of(rows, "p50_ms", "mean_ms"), _median_of(rows, "p99_ms")
        lines.append(row(system + durable, f"{width:,}", with_range(rates), *latencies, ratio))
    return "\n".join(lines)


def _median_of(rows: Sequence[Row], key: str, otherwise: str = "") -> str:
    for name, mark in ((key, ""), (otherwise, " (mean)")):
        if name and all(name in row for row in rows):
            return f"{median(row[name] for row in rows):.2f}{mark}"
    return ""
