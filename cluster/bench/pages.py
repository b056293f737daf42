"""Writes the generated blocks of the benchmarks page, its charts, and the figures quoted elsewhere.

A block lies between ``<!-- bench: NAME -->`` and ``<!-- /bench -->``. The blocks of the README and
of the scaling guide are derived from the page, so they agree after any section is measured again.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

from cluster.bench.compare import COMPARABLE
from cluster.bench.connections import PER_NODE
from cluster.bench.tables import cells_of, header, row
from replog.errors import OperatorError

PAGE: Final = Path("docs/internals/benchmarks.md")
CHART: Final = Path("docs/images/comparison.svg")
LATENCY_CHART: Final = Path("docs/images/latency.svg")
README: Final = Path("README.md")
SCALING_GUIDE: Final = Path("docs/scaling.md")
NOT_MEASURED: Final = "**Not measured.**"
_BLOCK: Final = re.compile(r"<!-- bench: ([\w-]+) -->((?:(?!<!-- bench:).)*?)<!-- /bench -->", re.DOTALL)


def read_blocks(path: Path) -> dict[str, str]:
    return {name: text.strip() for name, text in _BLOCK.findall(path.read_text(encoding="utf-8"))}


def write_blocks(root: Path, blocks: Mapping[str, str]) -> None:
    """Replace these blocks of the page, and update the README and the scaling guide."""
    _replace(root / PAGE, blocks)
    measured = read_blocks(root / PAGE)
    _replace(root / README, {"headline": headline(measured)})
    _replace(root / SCALING_GUIDE, scaling_blocks(measured))


def _replace(path: Path, blocks: Mapping[str, str]) -> None:
    if missing := blocks.keys() - read_blocks(path).keys():
        raise OperatorError(f"{path} has no markers for: {', '.join(sorted(missing))}")

    def block(old: re.Match[str]) -> str:
        return f"<!-- bench: {old[1]} -->\n\n{blocks.get(old[1], old[2]).strip()}\n\n<!-- /bench -->"

    path.write_text(_BLOCK.sub(block, path.read_text(encoding="utf-8")), encoding="utf-8")


def _figure(blocks: Mapping[str, str], section: str, labels: str, column: str) -> str:
    """A figure of the first table, without its range. `labels` and `column` are patterns."""
    columns, *rows = cells_of(blocks.get(section, "")) or [[]]
    for cells in rows:
        if re.match(f"{labels};", ";".join(cells)):
            for name, figure in zip(columns, cells, strict=True):
                if re.match(column, name):
                    return figure.partition(" (")[0]
    return NOT_MEASURED


def headline(blocks: Mapping[str, str]) -> str:
    """The README's table."""
    cell = partial(_figure, blocks)
    lines = [header("Workload", "replog", "etcd", "openraft (Rust)")]
    for name, load, column in (
        (
            "Requests/s for a minute: half puts, half linearizable reads, TLS, 64 in flight",
            "64 in flight",
            "Requests/s",
        ),
        ("p99 in ms: the same mix at 2,000 requests/s", "2,000 requests/s", "p99,"),
    ):
        lines.append(row(name, *(cell("sustained", f"{load};{each}[^;]*", column) for each in ("replog", "etcd")), ""))
    rates = (cell("slower-disks", f"2 ms;64 in flight;{each}[^;]*", "Requests/s") for each in ("replog", "etcd"))
    lines.append(row("Requests/s: the same mix with 2 ms added to each sync, 64 in flight", *rates, ""))
    peaks = (cell("etcd", "put;1,024", f"{each}.*requests/s") for each in ("replog", "etcd"))
    lines.append(row("Peak puts/s: one key, no TLS, 1,024 in flight", *peaks, ""))
    ours, theirs = (cell("libraries", f"{re.escape(each)};1,024", "Operations/s") for each in (COMPARABLE, "openraft"))
    lines.append(row("Peak writes/s: a counter in the leader's process, no TLS, 1,024 in flight", ours, "", theirs))
    for name, section in (
        ("Median failover: the leader's process is killed", "failover"),
        ("Median failover: the leader goes silent, as when its machine is lost", "silent-leader"),
    ):
        pauses = (cell(section, f"{each}[^;]*;etcd client", "Median") for each in ("replog", "etcd"))
        lines.append(row(name, *pauses, ""))
    return "\n".join(lines)


def scaling_blocks(blocks: Mapping[str, str]) -> dict[str, str]:
    """The tables of the guide on outgrowing one cluster."""
    return {"writes": _write_rates(blocks), "states": _largest_states(blocks), "clients": _many_clients(blocks)}


def _write_rates(blocks: Mapping[str, str]) -> str:
    lines = [header("Service", "Load", "Per second", labels=2)]

    def add(service: str, load: str, anchor: str, figure: str) -> None:
        lines.append(row(service, f"[{load}](internals/benchmarks.md#{anchor})", figure))

    cell = partial(_figure, blocks)
    rate = cell("sustained", "64 in flight;replog", "Requests/s")
    add("Key-value store, etcd's API", "Half puts and half reads, 64 in flight", "a-sustained-load-beside-etcd", rate)
    rate = cell("etcd", "put;1", "replog, requests/s")
    add("Key-value store, etcd's API", "Puts, one at a time", "peak-throughput-beside-etcd", rate)
    rate = cell("engines", "Puts/s, 1,024 in flight", "replog, disk")
    add("Key-value store, etcd's API", "Puts to the disk engine, 1,024 in flight", "storage-engines-and-restart", rate)
    rate = cell("workloads", "Client puts with mTLS", "1,024 in flight")
    add("Key-value store, native client", "Puts, 1,024 in flight", "native-apis", rate)
    rate = cell("workloads", "Embedded puts to a replicated object", "1,024 in flight")
    add("Replicated objects, embedded", "Small commands, 1,024 in flight", "native-apis", rate)
    rate = cell("events", "Appends, 1,024 in flight", "replog")
    add("Event log", "Appends, 1,024 in flight", "event-log", rate)
    rate = cell("sql", "SQL inserts from threads, 64 in flight", "Per second")
    add("SQL", "Inserts, 64 in flight", "sql", rate)
    rate = cell("postgres", "0 ms;Transactions;8", "replog")
    add("SQL", "Transactions from eight processes", "sql-beside-postgresql", rate)
    return "\n".join(lines)


def _largest_states(blocks: Mapping[str, str]) -> str:
    lines = [header("State", "What takes long", "Seconds", "Memory per node, MiB", labels=2)]

    def add(state: str, anchor: str, memory: str, delay: str, seconds: str) -> None:
        link = f"[{state}](internals/benchmarks.md#{anchor})"
        lines.append(row(link, delay, seconds.removesuffix(" s"), memory.removesuffix(" MiB")))

    cell = partial(_figure, blocks, "object-pauses", "dataclass;1,000,000")
    add(
        "An object with 1,000,000 orders",
        "a-large-replicated-object",
        cell("Memory"),
        "The slowest write in a deployment",
        cell("Deployment"),
    )
    cell = partial(_figure, blocks, "large-store")
    for engine, place in (("replog, memory", "in memory"), ("replog, disk", "on disk")):
        memory = cell("Private memory per node, MiB", engine)
        seconds = cell("Restart until all nodes serve, s", engine)
        add(f"2,500,000 keys {place}", "ten-times-the-keys", memory, "A restart after a kill", seconds)
    cell = partial(_figure, blocks, "event-growth", "10,000,000")
    add(
        "An event log of 10,000,000 records",
        "event-log",
        cell("Peak memory"),
        "A restart after a kill",
        cell("Start after a kill"),
    )
    return "\n".join(lines)


def _many_clients(blocks: Mapping[str, str]) -> str:
    columns = ("p99 at 1,000 requests/s, ms", "Requests/s when all are busy", "p99 then, ms", "Memory per node, MiB")

    def figures(count: str) -> str:
        return row(count, *(_figure(blocks, "connections", f"{count};replog", name) for name in columns))

    return "\n".join([header("Connections", *columns, labels=0), *(figures(f"{3 * each:,}") for each in PER_NODE)])
