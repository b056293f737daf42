"""Read-only inspection of a log's directory.

Only the last segment can end in a torn write, because a segment is trimmed and synced before its
successor is named.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, overload

from replog.errors import WalCorrupt, WalEntriesLost, WalMissing
from replog.filesystem import OS_FILE_SYSTEM, File, FileSystem, StrPath, join, path_text
from replog.wal.format.codec import FRAME_OVERHEAD_BYTES_MAX, Codec, Stop, frame_end
from replog.wal.format.header import HeaderFault
from replog.wal.options import WalOptions
from replog.wal.recovery.decisions import HEADER_FAULTS, ROWS, Action, Location, Row, Symptom
from replog.wal.recovery.leftovers import hides_entries, is_left_over
from replog.wal.recovery.torn_write import classify_bad_entry
from replog.wal.segment import (
    Segment,
    SegmentScan,
    continue_scan,
    firsts_among,
    is_temporary_name,
    is_zero,
    last_nonzero_end,
    parse_reset_name,
    scan_segment,
    segment_name,
)

_REST_READ_BYTES_MAX: Final = 8 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One observation, with its row in the recovery table."""

    row: Row
    path: str
    offset: int
    sequence: int | None
    """The first unreadable sequence number, or None if unknown."""
    detail: str
    bytes_behind: int = 0
    """The number of bytes from `offset` through the last nonzero byte."""

    def error(self) -> WalCorrupt:
        """The exception for a finding whose action is `REFUSE`."""
        assert self.row.error is not None
        return self.row.error(self.path, self.offset, self.sequence, f"{self.row.meaning}: {self.detail}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """The result of verifying a log's directory."""

    directory: str
    segments: tuple[Segment, ...]
    """The segments with a valid header, in order, each up to its last valid entry."""
    scans: tuple[SegmentScan, ...]
    """One scan per segment file, in order."""
    findings: tuple[Finding, ...]

    @property
    def corruption(self) -> tuple[Finding, ...]:
        """The corruption that prevents opening the log, in log order."""
        return tuple(finding for finding in self.findings if finding.row.action is Action.REFUSE)

    @property
    def cut(self) -> Finding | None:
        """The finding that requires truncating the tail, if any."""
        return next(
            (finding for finding in self.findings if finding.row.action in (Action.CUT, Action.KEEP_AND_CUT)), None
        )


_OnBytes = Callable[[int], None]


@overload
def inspect(directory: StrPath, options: WalOptions | None = None, on_bytes: _OnBytes | None = None) -> Inspection: ...
@overload
def inspect(
    fs: FileSystem, directory: StrPath, options: WalOptions | None = None, on_bytes: _OnBytes | None = None
) -> Inspection: ...
def inspect(  # type: ignore[misc]
    fs: Any = OS_FILE_SYSTEM, directory: Any = None, options: Any = None, on_bytes: Any = None
) -> Inspection:
    """Verify the whole log without changing or locking it.

    Call it as `inspect(directory)` or `inspect(directory, options)`. Another filesystem than the
    operating system's is passed before the directory.

    With a concurrent writer, the tail may look torn. `on_bytes` is called with the size of each
    block, for progress. Corruption is reported in the findings. Raises `WalMissing` or `OSError`.
    """
    if isinstance(path_text(fs), str):  # without a filesystem, each positional argument is one place early
        if callable(options):
            options, on_bytes = None, options
        fs, directory, options = OS_FILE_SYSTEM, fs, directory or options
    if directory is None:
        raise TypeError("inspect() needs the log's directory")
    return _inspect(fs, path_text(directory), options or WalOptions(), on_bytes)


def _inspect(fs: FileSystem, directory: str, options: WalOptions, on_bytes: _OnBytes | None) -> Inspection:
    try:
        names = fs.list(directory)
    except FileNotFoundError:
        raise WalMissing(directory) from None
    resets = [name for name in names if parse_reset_name(name) is not None]
    temporary = [name for name in names if is_temporary_name(name)]
    firsts = firsts_among(names)
    if not firsts and not resets:
        raise WalMissing(directory)
    findings = [_in_directory(Symptom.TEMPORARY, join(directory, name)) for name in temporary]
    findings += [_in_directory(Symptom.RESET, join(directory, name)) for name in resets]
    scans: list[SegmentScan] = []
    if not resets:  # a pending reset replaces all segments
        for first in firsts:
            path = join(directory, segment_name(first))
            with closing(fs.open(path)) as file:
                scans.append(scan_segment(file, path, first, options.entry_bytes_max, on_bytes))
        findings += _classify_segments(fs, directory, firsts, scans, options)
    segments = tuple(scan.segment for scan in scans if scan.segment is not None)
    return Inspection(directory=directory, segments=segments, scans=tuple(scans), findings=tuple(findings))


def check(inspection: Inspection, durable_sequence: int | None) -> None:
    """Raise the first corruption, or `WalEntriesLost` if the log ends before `durable_sequence`."""
    if inspection.corruption:
        raise inspection.corruption[0].error()
    if durable_sequence is None:
        return
    if not inspection.segments:
        reset = next(finding for finding in inspection.findings if finding.row.action is Action.FINISH)
        end, path, offset = parse_reset_name(reset.path.rpartition("/")[2]) or 0, reset.path, 0
    else:
        last = inspection.segments[-1]
        end, path, offset = last.next_sequence, last.path, last.end_offset
    if end < durable_sequence:
        reason = f"the log ends before sequence {end}, but everything before {durable_sequence} was durable"
        raise WalEntriesLost(path, offset, end, reason)


def classify_end(
    file: File, codec: Codec, stop: Stop, offset: int, size: int, *, sole_writer: bool = False
) -> tuple[Symptom, int]:
    """Classify the bytes after the last valid entry, and count them up to the last nonzero one.

    The entry ends at `offset` in a file of `size` bytes, and `stop` is why the scan ended there.
    """
    if offset >= size:
        return Symptom.CLEAN_END, 0
    if is_zero(file, offset, size):
        return Symptom.ZEROS, 0
    behind = last_nonzero_end(file, offset, size) - offset
    frame_bytes = 0
    if stop is Stop.CHECKSUM:
        frame_bytes = frame_end(codec, file.pread(FRAME_OVERHEAD_BYTES_MAX, offset)) or 0
    content = file.pread(max(frame_bytes, min(behind, _REST_READ_BYTES_MAX)), offset)
    found = classify_bad_entry(codec, stop, content, offset, frame_bytes)
    if len(content) >= behind:
        written = content[:behind]
        if found in (Symptom.MISSING_SECTOR, Symptom.FILE_ENDS, Symptom.PREFIX):
            # A length with several corrupt bytes can point into the zeros, like a torn entry.
            if (stop is Stop.SHORT or frame_bytes > behind) and hides_entries(codec, written):
                found = Symptom.LENGTH_CHANGED
        elif (
            found in (Symptom.BAD_ENTRY, Symptom.BAD_LENGTH)
            and not sole_writer
            and is_left_over(codec, written, offset)
        ):
            found = Symptom.LEFT_OVER
    return found, behind


def _in_directory(found: Symptom, path: str) -> Finding:
    return _finding(found, Location.DIRECTORY, path, 0, None, found.value)


def _finding(
    found: Symptom, place: Location, path: str, offset: int, sequence: int | None, detail: str, bytes_behind: int = 0
) -> Finding:
    return Finding(
        row=ROWS[found, place], path=path, offset=offset, sequence=sequence, detail=detail, bytes_behind=bytes_behind
    )


def _classify_segments(
    fs: FileSystem, directory: str, firsts: list[int], scans: list[SegmentScan], options: WalOptions
) -> list[Finding]:
    findings: list[Finding] = []
    last = len(firsts) - 1
    # A crash may have left the last segment without a header. Its sealed predecessor is then the
    # effective last segment.
    is_last_unborn = last > 0 and scans[last].fault is HeaderFault.MISSING
    previous: Segment | None = None
    for at, (first, scan) in enumerate(zip(firsts, scans, strict=True)):
        path = join(directory, segment_name(first))
        if previous is not None:
            # After corruption, entries are unreadable rather than missing.
            may_end_early = (at == last and is_last_unborn) or findings[-1].row.action is Action.REFUSE
            findings += _check_boundary(previous, first, path, may_end_early=may_end_early)
        place = Location.ONLY if last == 0 else Location.LAST if at == last else Location.SEALED
        if scan.segment is None or scan.header is None:
            assert scan.fault is not None
            findings.append(_finding(HEADER_FAULTS[scan.fault], place, path, 0, first, scan.fault_text))
            previous = None
            continue
        if scan.header.first_sequence != first:
            detail = f"the header says first sequence {scan.header.first_sequence}, the name {first}"
            findings.append(_finding(Symptom.NAME_MISMATCH, place, path, 8, first, detail))
        next_first = firsts[at + 1] if at < last else None
        may_be_last = at == last or (is_last_unborn and at == last - 1)
        with closing(fs.open(path)) as file:
            classify = partial(
                _classify_segment_end, file, scan, next_first, may_be_last=may_be_last, sole_writer=options.sole_writer
            )
            findings.append(_despite_appends(file, scan, classify) if at == last else classify())
        previous = scan.segment
    return findings


def _despite_appends(file: File, scan: SegmentScan, classify: Callable[[], Finding]) -> Finding:
    """Classify the end of the last segment, to which a writer may have appended since `scan`.

    Its new entries look like corruption behind the last one that was scanned. The scan therefore
    continues until it has passed all the bytes in question, or is stuck at the same entry twice.
    """
    segment, stuck = scan.segment, 0
    assert segment is not None
    while (finding := classify()).row.action is Action.REFUSE and stuck < 2:
        continue_scan(file, scan, file.size())
        if segment.end_offset == finding.offset:
            stuck += 1
        elif segment.end_offset >= finding.offset + finding.bytes_behind:
            end = Symptom.ZEROS if segment.end_offset < scan.size_bytes else Symptom.CLEAN_END
            return _finding(end, Location.LAST, segment.path, segment.end_offset, segment.next_sequence, end.value)
    return finding


def _check_boundary(previous: Segment, first: int, path: str, *, may_end_early: bool) -> list[Finding]:
    """Check for a gap or an overlap between `previous` and the segment that starts at `first`."""
    if previous.next_sequence > first:
        detail = f"the previous segment, {previous.path}, continues to sequence {previous.next_sequence - 1}"
        return [_finding(Symptom.OVERLAP, Location.BETWEEN, path, 0, first, detail)]
    if previous.next_sequence < first and not may_end_early:
        detail = f"the previous segment, {previous.path}, ends at sequence {previous.next_sequence - 1}"
        return [_finding(Symptom.GAP, Location.BETWEEN, path, 0, previous.next_sequence, detail)]
    return []


def _classify_segment_end(
    file: File, scan: SegmentScan, next_first: int | None, *, may_be_last: bool, sole_writer: bool
) -> Finding:
    """The finding for the bytes after a segment's last valid entry."""
    segment = scan.segment
    assert segment is not None
    offset = segment.end_offset
    found, behind = classify_end(file, segment.codec, scan.scan.stop, offset, scan.size_bytes, sole_writer=sole_writer)
    detail = found.value
    place = Location.LAST if may_be_last else Location.SEALED
    if next_first is not None:
        is_complete = segment.next_sequence == next_first
        if not may_be_last and is_complete and found not in (Symptom.CLEAN_END, Symptom.ZEROS):
            found = Symptom.TRAILING_BYTES
        # This segment was sealed before its successor was created. Zeros may follow its entries,
        # but a torn write cannot.
        if may_be_last and ROWS[found, place].action is not Action.OPEN:
            place = Location.SEALED
    return _finding(found, place, segment.path, offset, segment.next_sequence, detail, behind)
