"""The reports of `describe` and `verify`, as plain values."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict, dataclass
from functools import partial
from typing import Final

from replog.cli.output import Json
from replog.filesystem import File, FileSystem, join
from replog.text.escaping import quote
from replog.wal.format.header import HEADER_BYTES, Header, decode_header
from replog.wal.options import WalOptions
from replog.wal.recovery import inspect
from replog.wal.recovery.decisions import Action, Symptom
from replog.wal.recovery.inspect import Finding
from replog.wal.segment import SegmentScan, is_zero, scan_segment, segment_firsts, segment_name

CLEAN: Final = "clean"
TORN: Final = "torn"
CORRUPT: Final = "damaged"
NOT_READ: Final = "not read"

_SEVERITIES: Final = {
    Action.REFUSE: "damage",
    Action.CUT: "torn",
    Action.KEEP_AND_CUT: "torn",
    Action.FINISH: "unfinished",
    Action.REMOVE: "unfinished",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentReport:
    segment: str
    first_sequence: int
    next_sequence: int | None
    """The sequence number after its last valid entry; None if unknown."""
    entries: int | None
    size_bytes: int
    used_bytes: int | None
    """To the end of its last good entry, header included."""
    length_encoding: str | None
    checksum: str | None
    state: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FindingReport:
    severity: str
    """``damage`` (open refuses), ``torn`` (open cuts it), ``unfinished`` (open clears it away),
    ``note`` (not part of the log).
    """
    error: str | None
    """The class of the error that open raises, by its original name, which scripts may match."""
    segment: str
    offset: int
    sequence: int | None
    detail: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LogReport:
    directory: str
    first_sequence: int
    next_sequence: int | None
    """The sequence number after the log's valid, contiguous prefix."""
    entries: int | None
    size_bytes: int
    used_bytes: int | None
    verified: bool
    """Whether every entry was read, or only the headers and the last segment."""
    segments: tuple[SegmentReport, ...]
    findings: tuple[FindingReport, ...]

    @property
    def is_intact(self) -> bool:
        """Whether nothing but notes was found."""
        return all(finding.severity == "note" for finding in self.findings)

    def as_json(self) -> Json:
        return {"ok": self.is_intact, **asdict(self)}


def describe(fs: FileSystem, directory: str, options: WalOptions) -> LogReport:
    """The report from the headers and the last segment. Raises WalMissing, OSError.

    It is quick for a log of any size, but misses corruption in sealed segments.
    """
    firsts = segment_firsts(fs, directory)
    segments, findings = [], []
    for first, following in zip(firsts, [*firsts[1:], None], strict=True):
        name = segment_name(first)
        finding = partial(FindingReport, error=None, segment=name)
        with closing(fs.open(path := join(directory, name))) as file:
            scan = scan_segment(file, path, first, options.entry_bytes_max) if following is None else _scan_header(file)
            state = NOT_READ
            if scan.header is None or scan.header.first_sequence != first:
                state, detail = CORRUPT, scan.fault_text
                if scan.header is not None:
                    detail = f"the header says first sequence {scan.header.first_sequence}, the name {first}"
                findings.append(finding(severity="damage", offset=0, sequence=first, detail=detail))
            elif scan.segment is not None:
                following, end = scan.segment.next_sequence, scan.segment.end_offset
                state = CLEAN if is_zero(file, end, scan.size_bytes) else TORN
                if state == TORN:
                    detail = f"invalid bytes follow the last valid entry; see `replog wal verify {quote(directory)}`"
                    findings.append(finding(severity=TORN, offset=end, sequence=following, detail=detail))
        used = scan.segment.end_offset if scan.segment is not None else scan.size_bytes if state == NOT_READ else None
        segments.append(_segment_report(name, first, following, scan, used, state))
    return _log_report(directory, segments, findings, verified=False)


def verify(
    fs: FileSystem, directory: str, options: WalOptions, on_bytes: Callable[[int], None] | None = None
) -> LogReport:
    """Read the whole log, and report what opening it would find. Raises WalMissing, OSError."""
    inspection = inspect.inspect(fs, directory, options, on_bytes)
    firsts = segment_firsts(fs, inspection.directory) if inspection.scans else []
    findings = [_finding_report(finding) for finding in inspection.findings if finding.row.action is not Action.OPEN]
    worst: dict[str, str] = {}
    for finding in findings:
        state = CORRUPT if finding.severity == "damage" else TORN
        if worst.get(finding.segment) != CORRUPT:
            worst[finding.segment] = state
    segments = []
    for first, scan in zip(firsts, inspection.scans, strict=True):
        name = segment_name(first)
        following = scan.segment.next_sequence if scan.segment is not None else None
        used = scan.segment.end_offset if scan.segment is not None else None
        segments.append(_segment_report(name, first, following, scan, used, worst.get(name, CLEAN)))
    return _log_report(inspection.directory, segments, findings, verified=True)


def _scan_header(file: File) -> SegmentScan:
    scan, decoded = SegmentScan(file.size()), decode_header(file.pread(HEADER_BYTES, 0))
    if isinstance(decoded, Header):
        scan.header = decoded
    else:
        scan.fault, scan.fault_text = decoded
    return scan


def _segment_report(
    name: str, first: int, following: int | None, scan: SegmentScan, used: int | None, state: str
) -> SegmentReport:
    header = scan.header
    return SegmentReport(
        segment=name,
        first_sequence=first,
        next_sequence=following,
        entries=None if following is None else following - first,
        size_bytes=scan.size_bytes,
        used_bytes=used,
        length_encoding=header.length_encoding.label if header else None,
        checksum=header.checksum_type.label if header else None,
        state=state,
    )


def _finding_report(finding: Finding) -> FindingReport:
    row = finding.row
    is_note = row.found is Symptom.TEMPORARY
    detail = finding.detail if finding.detail.startswith(row.meaning) else f"{row.meaning}: {finding.detail}"
    return FindingReport(
        severity="note" if is_note else _SEVERITIES[row.action],
        error=row.error.__name__ if row.error else None,
        segment=finding.path.rpartition("/")[2],
        offset=finding.offset,
        sequence=finding.sequence,
        detail=detail,
    )


def _log_report(
    directory: str, segments: list[SegmentReport], findings: list[FindingReport], *, verified: bool
) -> LogReport:
    first = segments[0].first_sequence if segments else 0
    reached: int | None = first
    for segment in segments:
        if segment.first_sequence != reached:
            break
        reached = segment.next_sequence
        if segment.state == CORRUPT:
            break
    known = [segment for segment in segments if segment.used_bytes is not None]
    return LogReport(
        directory=directory,
        first_sequence=first,
        next_sequence=reached,
        entries=None if reached is None else reached - first,
        size_bytes=sum(segment.size_bytes for segment in segments),
        used_bytes=sum(segment.used_bytes or 0 for segment in known) if len(known) == len(segments) else None,
        verified=verified,
        segments=tuple(segments),
        findings=tuple(findings),
    )
