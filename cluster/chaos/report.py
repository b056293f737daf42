"""The result of a chaos run: one frozen value, as JSON and as a table."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field

from rich.table import Table

from cluster.chaos.schedule import MEANING
from replog.cli.rendering import TextConsole, styled
from replog.types import NodeId

_PIPE_WIDTH = 140


@dataclass(frozen=True, slots=True, kw_only=True)
class ChaosReport:
    """`ok` only if there was no failure, and every check was made."""

    ok: bool
    failures: tuple[str, ...]
    seed: int
    nodes: int
    clients: int
    seconds: float
    """Length of the part with faults, without start, healing and checks."""
    kinds: tuple[str, ...]
    injected: Mapping[str, int]
    """Faults that were injected, by kind."""
    skipped: Mapping[str, int]
    left_out: Mapping[str, str]
    """Kinds that could not be injected here, and why."""
    notes: Mapping[str, int]
    """Refusals that are allowed, and how often they came."""
    kills: int
    """Running processes that were killed."""
    starts: int
    """Processes that were started."""
    crashes: int
    """Unexpected exits that no disk fault explains."""
    disk_ends: Mapping[str, int]
    """Expected exits after a disk fault."""
    members_joined: int
    operations: Mapping[str, int]
    """By outcome: ok, refused (not applied), unknown."""
    operations_by_kind: Mapping[str, int]
    elections: int
    """Terms that had a leader."""
    term_max: int
    longest_pause_seconds: float
    """Time without a response to any client during faults."""
    pauses: tuple[tuple[float, float], ...]
    """The longest such time: (seconds, when it ended)."""
    recoveries: int
    """How often all faults were healed and clients were served before the next fault."""
    recovery_seconds_max: float
    """From the last healing to 30 responses."""
    recovery_seconds_median: float
    histories: int
    history_keys: int
    history_operations: int
    """Operations that were checked for linearizability."""
    acknowledged_writes: int
    """Writes to private keys, which were checked on every node."""
    items: Mapping[NodeId, int]
    """How many keys each node held in the end."""
    digest: str
    """Digest of the final state, if it was the same everywhere."""
    progress_seconds: float | None
    """From the last healing until 50 responses and every node has caught up; None if never."""
    quiet_elections: int
    """Elections while all was healed and connected.

    None is expected, but a busy machine may cause one.
    """
    directory: str = ""
    """Where logs, data directories and failed histories are. Empty: they were removed."""
    schedule: tuple[str, ...] = field(default=())
    store_operations: Mapping[str, int] = field(default_factory=dict)
    """Of transactions, leases and watches, by kind and outcome."""

    def to_json(self) -> str:
        return json.dumps(asdict(self))


def print_report(report: ChaosReport) -> None:
    """Print the injected faults, the observations and the verdict."""
    console = TextConsole()
    console = console if console.is_terminal else TextConsole(width=_PIPE_WIDTH)
    faults = Table(
        title=f"What was injected (seed {report.seed}, {report.nodes} nodes, {report.clients} clients,"
        f" {report.seconds:.0f} s)",
        title_justify="left",
    )
    faults.add_column("fault")
    faults.add_column("times", justify="right")
    faults.add_column("what it is")
    for kind, meaning in MEANING.items():
        if kind in report.kinds and kind not in report.left_out:
            skipped = report.skipped.get(kind, 0)
            faults.add_row(
                kind,
                str(report.injected.get(kind, 0)),
                meaning + (f" ({skipped} more had no target)" if skipped else ""),
            )
    console.print(faults)
    for reason in sorted(set(report.left_out.values())):
        kinds = ", ".join(kind for kind, why in report.left_out.items() if why == reason)
        console.print(f"Left out ({reason}): {kinds}")
    seen = Table(title="What was seen", title_justify="left", show_header=False)
    seen.add_column("what")
    seen.add_column("found", justify="right")
    for what, found in _rows(report).items():
        seen.add_row(what, found)
    console.print(seen)
    for note, times in report.notes.items():
        console.print(f"Seen {times} times, not a failure: {note}")
    if report.ok:
        console.print(styled("It held:", "bold green"))
        for line in _held(report):
            console.print(f"  {line}")
    else:
        console.print(styled("Violations:", "bold red"))
        for failure in report.failures:
            console.print(f"  {failure}", soft_wrap=True)
        if report.directory:
            console.print(f"Logs, data directories and histories: {report.directory}", soft_wrap=True)


def _held(report: ChaosReport) -> list[str]:
    """The verified guarantees, as sentences."""

    def answered(*kinds: str) -> int:
        return sum(report.store_operations.get(f"{kind} ok", 0) for kind in kinds)

    return [
        (
            f"{report.history_operations:,} operations on {report.history_keys} keys, in {report.histories} histories,"
            " are linearizable, and their revisions agree."
        ),
        (
            f"They include {answered('txn'):,} transactions, {answered('grant', 'renew', 'revoke'):,} lease responses"
            f" and {answered('watch'):,} watch responses. No watch missed, repeated or reordered an event, and no"
            " lease expired early."
        ),
        (
            f"Each of {report.acknowledged_writes:,} acknowledged writes is on every node, with its revision, and no"
            " node has data that was never written."
        ),
        f"All {len(report.items)} nodes have the same state at the same revision (SHA-256 {report.digest[:16]}...).",
        "No process exited unexpectedly or logged an error that no fault explains, and no term had two leaders.",
        (
            f"{report.progress_seconds or 0.0:.2f} s after the last fault was healed, every node had caught up and"
            " clients were served; then ten writes and ten reads succeeded."
        ),
    ]


def _rows(report: ChaosReport) -> dict[str, str]:
    operations = report.operations
    rows = {
        "operations answered": f"{operations.get('ok', 0):,}",
        "... refused (not applied)": f"{operations.get('refused', 0):,}",
        "... of unknown outcome": f"{operations.get('unknown', 0):,}",
        "faults injected": f"{sum(report.injected.values()):,}",
        "processes killed / started": f"{report.kills} / {report.starts}",
        "processes stopped by a disk fault": str(sum(report.disk_ends.values())),
        "unexpected process exits": str(report.crashes),
        "nodes that joined": str(report.members_joined),
        "terms with a leader / last term": f"{report.elections} / {report.term_max}",
        "elections after healing": str(report.quiet_elections),
        "longest pause under faults": f"{report.longest_pause_seconds:.2f} s",
        "served again between faults: times, median, longest": (
            f"{report.recoveries}, {report.recovery_seconds_median:.2f} s, {report.recovery_seconds_max:.2f} s"
        ),
        "caught up and serving after healing": "never"
        if report.progress_seconds is None
        else f"{report.progress_seconds:.2f} s",
        "histories / keys / operations checked": (
            f"{report.histories} / {report.history_keys:,} / {report.history_operations:,}"
        ),
        "acknowledged writes checked on every node": f"{report.acknowledged_writes:,}",
    }
    rows |= {f"items on {node_id}": f"{items:,}" for node_id, items in report.items.items()}
    return rows
