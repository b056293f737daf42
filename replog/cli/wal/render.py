"""Human-readable tables for the `replog wal` commands. They fit 80 columns where possible."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Final

from rich.box import SIMPLE_HEAD
from rich.table import Table
from rich.text import Text

from replog.cli.output import console, format_number, format_size
from replog.cli.rendering import new_table, print_table, styled
from replog.cli.wal.entries import Batch
from replog.cli.wal.report import CLEAN, CORRUPT, NOT_READ, LogReport, SegmentReport
from replog.cli.wal.rewrite import Rewritten
from replog.storage.corruption.offline_repair import CUT, RepairPlan
from replog.text.escaping import quote

_STYLES = {CLEAN: "green", CORRUPT: "bold red", NOT_READ: "dim", "torn": "yellow"}
_SEVERITY_STYLES = {"damage": "bold red", "torn": "yellow", "unfinished": "yellow", "note": "dim"}
_PREVIEW_BYTES: Final = 24


def print_report(report: LogReport) -> None:
    """`describe` and `verify`: settings, segments, findings, and the result in one line."""
    out = console()
    settings = sorted({f"{s.length_encoding} / {s.checksum}" for s in report.segments if s.length_encoding})
    out.print(styled(report.directory, style="bold"), soft_wrap=True)
    last = None if report.next_sequence is None else report.next_sequence - 1
    span = "none" if report.entries == 0 else f"{report.first_sequence} to {'?' if last is None else last}"
    used = format_size(report.used_bytes) if report.used_bytes is not None else "?"
    out.print(f"  encoding / checksum  {', '.join(settings) or '?'}")
    following = "-" if report.next_sequence is None else report.next_sequence
    out.print(f"  entries              {format_number(report.entries)} ({span}), the next one is {following}")
    count = len(report.segments)
    out.print(f"  size                 {used} used of {format_size(report.size_bytes)} in {count} segment{_s(count)}")
    print_table(out, _segment_table(report.segments))
    for finding in report.findings:
        at = (
            ""
            if finding.severity == "note"
            else f" offset {finding.offset}, sequence {'?' if finding.sequence is None else finding.sequence}"
        )
        error = f" [{finding.error}]" if finding.error else ""
        line = Text.assemble(
            (finding.severity, _SEVERITY_STYLES[finding.severity]),
            styled(f" {finding.segment}{at}: {finding.detail}{error}"),
        )
        out.print(line, soft_wrap=True)
    out.print(_verdict(report), soft_wrap=True)


def _segment_table(segments: Iterable[SegmentReport]) -> Table:
    numbers = ("first", "last", "entries", "used", "file")
    table = new_table("segment", *numbers, "state", right=numbers, gap=1, box=SIMPLE_HEAD)
    for segment in segments:
        last = None if segment.next_sequence is None else segment.next_sequence - 1
        empty = segment.entries == 0
        table.add_row(
            segment.segment,
            str(segment.first_sequence),
            "-" if last is None or empty else str(last),
            format_number(segment.entries),
            "-" if segment.used_bytes is None else format_size(segment.used_bytes),
            format_size(segment.size_bytes),
            styled(segment.state, style=_STYLES.get(segment.state, "")),
        )
    return table


def _verdict(report: LogReport) -> Text:
    if report.is_intact and report.verified:
        return styled(f"ok: {format_number(report.entries)} entries read and verified", style="green")
    if report.is_intact:
        verify = f"`replog wal verify {quote(report.directory)}`"
        return styled(f"only headers and the last segment were read; {verify} reads everything", style="dim")
    worst = [finding.severity for finding in report.findings]
    if "damage" in worst:
        return styled(
            f"corrupt: this log cannot be opened; `replog wal repair {quote(report.directory)}` shows what is intact",
            style="bold red",
        )
    return styled("interrupted by a crash: the next open cleans up; no synced entry is missing", style="yellow")


def print_batches(batches: Iterable[Batch], *, with_data: bool) -> None:
    """`dump`: stream one line per entry."""
    write = sys.stdout.write
    write(f"{'sequence':>12}  {'segment':<24}  {'offset':>12}  {'length':>9}{'  data' if with_data else ''}\n")
    for batch in batches:
        lines = []
        for sequence, segment, offset, data in batch:
            preview = f"  {_preview(data)}" if with_data else ""
            lines.append(f"{sequence:>12}  {segment}  {offset:>12}  {len(data):>9}{preview}\n")
        write("".join(lines))
    sys.stdout.flush()


def _preview(data: bytes) -> str:
    """The beginning of the data, printable characters as they are and the others as dots."""
    shown = "".join(chr(byte) if 0x20 <= byte < 0x7F else "." for byte in data[:_PREVIEW_BYTES])
    return shown + ("..." if len(data) > _PREVIEW_BYTES else "")


def print_plan(plan: RepairPlan) -> None:
    out = console()
    if not plan.steps:
        out.print(styled(f"{plan.directory}: nothing to repair", style="green"), soft_wrap=True)
        return
    lost = sum(step.entries for step in plan.steps)
    out.print(styled(f"{plan.directory}: {'repaired' if plan.done else 'to repair'}", style="bold"), soft_wrap=True)
    for step in plan.steps:
        what = f"cut at offset {step.offset}" if step.action == CUT else step.action
        kept = f", kept as {step.kept_as}" if step.kept_as else ""
        readable = f", {format_number(step.entries)} readable entries" if step.entries else ""
        out.print(styled(f"  {step.segment}: {what} ({format_size(step.bytes)}{readable}){kept}"), soft_wrap=True)
        out.print(styled(f"    because: {step.reason}", style="dim"), soft_wrap=True)
    if plan.next_sequence == plan.first_sequence:
        end = "is empty" if plan.done else "would then be empty"
    else:
        end = f"{'ends' if plan.done else 'would then end'} with sequence {plan.next_sequence - 1}"
    entries = f"{format_number(lost)} readable entr{'y' if lost == 1 else 'ies'}"
    gone = f"; {entries} after the corruption {'removed' if plan.done else 'would be removed'}" if lost else ""
    out.print(f"the log {end}{gone}", soft_wrap=True)
    if not plan.done:
        out.print(styled("nothing was changed; pass --yes to repair", style="yellow"))


def print_rewritten(result: Rewritten) -> None:
    out = console()
    out.print(styled(result.target, style="bold"), soft_wrap=True)
    span = "none" if not result.entries else f"{result.first_sequence} to {result.next_sequence - 1}"
    out.print(f"  entries   {format_number(result.entries)} ({span}), the same in both, compared one by one")
    out.print(f"  segments  {result.segments_before} before, {result.segments_after} now")
    out.print(f"  size      {format_size(result.size_bytes_before)} before, {format_size(result.size_bytes_after)} now")


def _s(count: int) -> str:
    return "" if count == 1 else "s"
