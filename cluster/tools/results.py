"""Terminal output of the demo and the benchmarks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rich.table import Table

from cluster.tools.demo import DemoReport
from replog.cli import output
from replog.cli.rendering import styled


def print_demo(report: DemoReport) -> None:
    """The demo's result as a table, then the verdict in one line."""
    table = Table(title="What happened", title_justify="left", show_header=False)
    table.add_column("what")
    table.add_column("found", justify="right")
    rows = {
        "writes acknowledged": f"{report.acknowledged:,}",
        "acknowledged writes lost": "not read back" if report.lost is None else f"{report.lost:,}",
        "writes with unknown outcome": f"{report.unknown:,}",
        "writes per second, from 4 clients": f"{report.ops_per_second:,.0f}/s",
        f"failover {report.old_leader} -> {report.new_leader}": f"{1000 * report.failover_seconds:,.0f} ms",
        "killed node caught up after": f"{report.catch_up_seconds:.2f} s",
        "all killed: writes resumed after": f"{report.restart_all_seconds:.2f} s",
        **{f"items read back from {node_id}": f"{items:,}" for node_id, items in report.read_back.items()},
        "whole tour": f"{report.seconds:.1f} s",
    }
    rows = {what.replace("4 clients", f"{report.clients} clients"): found for what, found in rows.items()}
    for what, found in rows.items():
        table.add_row(what, found)
    console = output.console()
    console.print(table)
    if report.ok:
        console.print(styled("It held:", "bold green"), "every acknowledged write is on every node.")
    else:
        console.print(styled("Violations:", "bold red"), "; ".join(report.failures), soft_wrap=True)


def print_bench_row(found: Mapping[str, Any]) -> None:
    batch = f" x {found['batch']}" if found["batch"] > 1 else ""
    print(
        f"{found['system']:<28} {found['in_flight']:>6}{batch:<6} in flight {found['payload_bytes']:>8} B"
        f" {found['ops_per_second']:>12,.0f} /s   p50 {found['p50_ms']:>8.2f} ms   p99 {found['p99_ms']:>8.2f} ms  "
        f" {found['cpu_us_per_op']:>6.1f} us CPU/op",
        flush=True,
    )
