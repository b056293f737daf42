"""The tables of `replog status` and `replog member list`. They fit in 80 columns."""

from __future__ import annotations

import re
import textwrap

from rich.console import Console
from rich.text import Text

from replog.cli.output import format_number, format_size
from replog.cli.rendering import ROLE_STYLES, new_table, print_table, styled
from replog.client.cluster_report import ClusterReport, NodeRow, duration
from replog.text.escaping import escape

_GROUPED_MAX = 10_000_000
"""From here on, five columns of numbers with separators are wider than 80 characters."""


def print_status(console: Console, report: ClusterReport) -> None:
    """The nodes, the membership in one line, the notes."""
    console.print(_headline(report), soft_wrap=True)
    largest = max((row.last_index or 0 for row in report.nodes), default=0)
    number = format_number if largest < _GROUPED_MAX else _plain_number
    columns = ("term", "commit", "applied", "last", "snapshot", "lag")
    table = new_table("node", "role", *columns, right=columns, wraps="node", gap=2 if largest < _GROUPED_MAX else 1)
    for row in report.nodes:
        if not row.answers:
            table.add_row(
                row.node if row.node != "?" else row.address, styled("no answer", "red"), *[""] * 5, number(row.lag)
            )
            continue
        role = row.role
        if row.fenced_by_epoch or row.fenced:
            role = "fenced"
        elif row.member == "none":
            role = "removed" if row.removed else "no member"
        elif row.member == "learner":
            role = _kind(row)
        style = ROLE_STYLES.get(row.role or "", "")
        numbers = (row.committed_index, row.applied_index, row.last_index, row.snapshot_index, row.lag)
        table.add_row(row.node, styled(role or "", style), number(row.term), *map(number, numbers))
    print_table(console, table)
    _print_release(console, report)
    _print_versions(console, report)
    _print_code_versions(console, report)
    if (spare := report.failures_tolerated) is not None:
        console.print(styled(f"failures tolerated now: {spare}", "" if spare else "yellow"))
    if rooms := [(row.disk_headroom_bytes, row.node) for row in report.nodes if row.disk_headroom_bytes is not None]:
        least_bytes, node = min(rooms)
        console.print(styled(f"disk headroom: {format_size(least_bytes)} on {node}", "" if least_bytes else "yellow"))
    if report.backup is not None and report.backup["index"]:
        backup = report.backup
        age = duration(backup["age_seconds"] or 0.0)
        more = ", encrypted" if backup.get("recipients") else ""
        if (verified := backup.get("verified_age_seconds")) is not None:
            more += f", verified {duration(verified)} ago"
        console.print(f"backup: index {backup['index']:,} in {backup['destination']}, {age} ago{more}", soft_wrap=True)
    _print_notes(console, report)


def print_members(console: Console, report: ClusterReport) -> None:
    """Print each member's kind, address, incarnation and lag."""
    console.print(_headline(report), soft_wrap=True)
    table = new_table(
        "node", "member", "address", "incarnation", "lag", "now", right=("incarnation", "lag"), wraps="node"
    )
    for row in report.nodes:
        now = row.role or "no answer"
        style = "red" if not row.answers else ROLE_STYLES.get(now, "")
        table.add_row(
            row.node, _kind(row), row.address, str(row.incarnation or "-"), format_number(row.lag), styled(now, style)
        )
    print_table(console, table)
    _print_notes(console, report)


def _kind(row: NodeRow) -> str:
    """The kind of member. A plain learner has yet to become a voter or a standby."""
    if row.stays_learner:
        return "read replica"
    return "standby" if row.standby and row.member == "learner" else row.member


def _headline(report: ClusterReport) -> Text:
    if report.has_outdated_nodes and not report.leader:
        return styled("the cluster's state is unknown, since nodes run an earlier release of replog", "red")
    if report.cluster_id is None:
        return styled("no node responds", "red")
    leads = styled(f"{report.leader} leads") if report.leader else styled("no leader", "red")
    voters = f"{len(report.voters)} voter{'s' if len(report.voters) != 1 else ''}"
    if report.intended_voters not in (0, len(report.voters)):
        voters += f" ({report.intended_voters} intended)"
    if report.joint:
        voters = f"joint: voters {' '.join(report.voters)} and {' '.join(report.voters_outgoing)}"
    learners = f", {len(report.learners)} learner{'s' if len(report.learners) != 1 else ''}" if report.learners else ""
    epoch = f", epoch {report.epoch}" if report.epoch else ""
    version = "" if report.joint else f"version {report.cluster_version}, "  # both do not fit the line
    return Text.assemble(
        styled(f"cluster {report.cluster_id}: "),
        leads,
        styled(f", term {report.term}, {version}"),
        styled(voters, "yellow" if report.joint else ""),
        styled(f"{learners}{epoch}"),
    )


def _print_release(console: Console, report: ClusterReport) -> None:
    nodes: dict[str, list[str]] = {}
    for row in report.nodes:
        if row.answers:
            nodes.setdefault(row.git_commit, []).append(row.node)
    parts = [f"project {report.project}"] if report.project else []
    if len(nodes) > 1:
        parts += [f"commit {commit or 'unknown'} on {' '.join(names)}" for commit, names in nodes.items()]
    elif any(nodes):
        parts.append(f"commit {next(iter(nodes))}")
    if parts:
        console.print(styled(", ".join(parts)), soft_wrap=True)


def _print_versions(console: Console, report: ClusterReport) -> None:
    versions = {row.node: row.replog_version for row in report.nodes if row.replog_version}
    if len(distinct := set(versions.values())) == 1:
        console.print(styled(f"replog {distinct.pop()}"))
    elif versions:
        console.print(styled("replog " + ", ".join(f"{version} on {node}" for node, version in versions.items())))


def _print_code_versions(console: Console, report: ClusterReport) -> None:
    nodes: dict[str, list[str]] = {}
    for row in report.nodes:
        if row.answers:
            nodes.setdefault(row.code_version, []).append(row.node)
    if any(nodes) and report.code_version_in_force:
        nodes.setdefault(report.code_version_in_force, ["no reachable node"])
    for version, names in nodes.items() if any(nodes) else ():
        in_force = " (in force)" if version and version == report.code_version_in_force else ""
        console.print(styled(f"code {version or 'unknown'} on {', '.join(names)}{in_force}"))
    if report.per_host_files:
        console.print(styled(f"each host has its own {', '.join(report.per_host_files)}"))


def _print_notes(console: Console, report: ClusterReport) -> None:
    for note in report.notes:
        for line in _wrapped(escape(f"! {note}"), console.width):
            console.print(Text(line, style="yellow"), soft_wrap="`" in line)


def _wrapped(text: str, width: int) -> list[str]:
    """Break escaped text at spaces, but not within a command in backticks."""
    joined = re.sub(r"`[^`]*`", lambda command: command[0].replace(" ", "\0"), text)
    lines = textwrap.wrap(joined, width, break_long_words=False, break_on_hyphens=False)
    return [line.replace("\0", " ") for line in lines]


def _plain_number(value: int | None) -> str:
    return "-" if value is None else str(value)
