"""Makes a corrupt log openable without destroying any data, for `replog wal repair`.

The corrupt segment is truncated, and later segments are set aside, because entries after a gap
would get wrong sequence numbers. Every changed file is preserved as ``broken-<number>``::

    before   00.wal [good]   40.wal [good|BAD|good]   80.wal [good]
    after    00.wal [good]   40.wal [good]            broken-40 (as it was)   broken-80

The copy is synced first, then segments are set aside from newest to oldest, and the truncation
comes last. A crash between steps loses no bytes and adds no corruption; run the repair again.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import KW_ONLY, asdict, dataclass, replace
from pathlib import PurePath
from typing import Final

from replog.errors import WalTrailingBytes
from replog.filesystem import FileSystem, join
from replog.storage import hard_state, migration
from replog.storage.snapshots.store import newest_usable
from replog.storage.staging import SNAPSHOT_DIRECTORY
from replog.wal.format.header import HEADER_BYTES, new_header
from replog.wal.options import WalOptions
from replog.wal.recovery.apply import cut_and_zero
from replog.wal.recovery.decisions import Action, Location
from replog.wal.recovery.inspect import Finding, Inspection
from replog.wal.segment import (
    copy_aside,
    free_broken_name,
    make_segment,
    parse_segment_name,
    segment_firsts,
    segment_name,
)

CUT: Final = "cut"
SET_ASIDE: Final = "set aside"
CREATE: Final = "create"


@dataclass(frozen=True, slots=True)
class OfflineStep:
    """One change of one file."""

    action: str
    """``cut`` at `offset`, ``set aside`` whole, or ``create`` an empty segment."""
    segment: str
    _: KW_ONLY
    offset: int = 0
    bytes: int = 0
    """Taken out of the log."""
    entries: int = 0
    """Readable entries that are lost with them."""
    kept_as: str | None = None
    """The file that keeps what the segment was."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairPlan:
    """All that a repair would do, or has done."""

    directory: str
    steps: tuple[OfflineStep, ...]
    first_sequence: int
    next_sequence: int
    """The log ends before it once it is repaired."""
    loses_entries: bool = True
    """False if a snapshot covers all that is taken out, or nothing is."""
    done: bool = False

    def as_json(self) -> dict[str, object]:
        values = asdict(self)
        return {"repaired": values.pop("done"), **values}


def plan_repair(fs: FileSystem, inspection: Inspection) -> RepairPlan:
    """What has to be taken out so that the log opens. No steps: it opens as it is.

    Changes nothing.
    """
    directory = inspection.directory
    if not inspection.scans:  # a reset that was not finished: open finishes it
        return RepairPlan(directory=directory, steps=(), first_sequence=0, next_sequence=0, loses_entries=False)
    firsts = segment_firsts(fs, directory)
    by_path: dict[str, list[Finding]] = {}
    for finding in inspection.findings:
        if finding.row.place is not Location.DIRECTORY and finding.row.action is not Action.OPEN:
            by_path.setdefault(finding.path, []).append(finding)
    covered, snapshot_index = _covered_segments(fs, inspection, firsts)
    reason = f"there is corruption in it or behind it, and the snapshot of index {snapshot_index} covers it"
    steps = [replace(step, entries=0, reason=reason) for step in _set_aside(fs, inspection, firsts[:covered], 0, "")]
    kept = len(firsts)
    reached = firsts[covered]
    for at, (first, scan) in list(enumerate(zip(firsts, inspection.scans, strict=True)))[covered:]:
        name = segment_name(first)
        found = by_path.get(join(directory, name), [])
        if at == covered > 0:
            found = [finding for finding in found if finding.row.place is not Location.BETWEEN]
        whole = next((finding for finding in found if finding.offset < HEADER_BYTES), None)
        if whole is not None:
            steps += _set_aside(fs, inspection, firsts, at, whole.detail)
            kept = at
            break
        assert scan.segment is not None
        reached = scan.segment.next_sequence
        end = next(iter(found), None)
        if end is None:
            continue
        kept_as = free_broken_name(fs, directory, first)
        cut_bytes = scan.size_bytes - end.offset
        steps.append(OfflineStep(CUT, name, offset=end.offset, bytes=cut_bytes, kept_as=kept_as, reason=end.detail))
        trailing_only = end.row.error is WalTrailingBytes and at + 1 < len(firsts) and reached == firsts[at + 1]
        if not trailing_only:
            steps += _set_aside(fs, inspection, firsts, at + 1, f"it is behind the corruption in {name}")
            kept = at + 1
            break
    if kept == covered:
        reached = firsts[0]
        reason = "no segment is left, and the log continues at this sequence number"
        steps.append(OfflineStep(CREATE, segment_name(reached), reason=reason))
    return RepairPlan(
        directory=directory,
        steps=tuple(steps),
        first_sequence=firsts[covered],
        next_sequence=reached,
        loses_entries=len(steps) > covered,
    )


def _covered_segments(fs: FileSystem, inspection: Inspection, firsts: list[int]) -> tuple[int, int]:
    """How many of the oldest segments can be dropped for corruption, and the snapshot's index.

    In the log of a node, a snapshot may cover the corruption. Then only the segments up to the
    corruption are set aside, the log begins behind them, and nothing is lost::

        snapshot of index 90
        before   00.wal [good]   40.wal [good|BAD|good]   80.wal [good]
        after    broken-00       broken-40                80.wal [good]
    """
    data_directory = str(PurePath(inspection.directory).parent)
    snapshots = join(data_directory, SNAPSHOT_DIRECTORY)
    if not inspection.corruption or not hard_state.exists(fs, data_directory) or not fs.exists(snapshots):
        return 0, 0
    newest = newest_usable(fs, snapshots)
    if newest is None:
        return 0, 0
    covered = 0
    for finding in inspection.corruption:
        at = firsts.index(parse_segment_name(finding.path.rpartition("/")[2]) or 0)
        behind = at if finding.row.place is Location.BETWEEN else at + 1
        if behind == len(firsts) or firsts[behind] > newest.index + 1:
            continue
        segment = inspection.scans[at].segment
        has_only_trailing_bytes = (
            finding.row.error is WalTrailingBytes and segment is not None and segment.next_sequence == firsts[behind]
        )
        if not has_only_trailing_bytes:  # they are cut off, and no entry is lost
            covered = max(covered, behind)
    return covered, newest.index


def repair(fs: FileSystem, plan: RepairPlan, options: WalOptions) -> None:
    """Carry the plan out; the directory is locked.

    Durable on return. Raises OSError; what was begun can be done again.
    """
    directory = plan.directory
    _note_loss(fs, plan)
    cuts = [step for step in plan.steps if step.action == CUT]
    for step in cuts:
        assert step.kept_as is not None
        copy_aside(fs, directory, step.segment, step.kept_as)
    for step in reversed(plan.steps):
        if step.action == SET_ASIDE:
            assert step.kept_as is not None
            fs.rename(join(directory, step.segment), join(directory, step.kept_as))
            fs.sync_dir(directory)
    for step in cuts:
        with closing(fs.open(join(directory, step.segment), writable=True)) as file:
            cut_and_zero(file, step.offset, 0)
    if any(step.action == CREATE for step in plan.steps):
        make_segment(fs, directory, new_header(options, plan.next_sequence), 0).close()


def _note_loss(fs: FileSystem, plan: RepairPlan) -> None:
    """Record the loss in the hard state, if the log belongs to a node.

    This stops the node from voting with entries missing. It must be readmitted as a learner, or
    recovered with `replog recover`.
    """
    data_directory = str(PurePath(plan.directory).parent)
    if not plan.loses_entries or not hard_state.exists(fs, data_directory):
        return
    stored = migration.load_hard_state(fs, data_directory)
    migration.store_hard_state(
        fs, data_directory, replace(stored, durable_index=max(stored.durable_index, plan.next_sequence))
    )


def settings_of(inspection: Inspection, options: WalOptions) -> WalOptions:
    """Options with the settings of the newest readable segment where none are given."""
    headers = [scan.header for scan in inspection.scans if scan.header is not None]
    if not headers:
        return options
    return WalOptions(
        length_encoding=options.length_encoding or headers[-1].length_encoding,
        checksum_type=options.checksum_type or headers[-1].checksum_type,
        entry_bytes_max=options.entry_bytes_max,
    )


def _set_aside(fs: FileSystem, inspection: Inspection, firsts: list[int], start: int, reason: str) -> list[OfflineStep]:
    steps = []
    for at in range(start, len(firsts)):
        name = segment_name(firsts[at])
        scan = inspection.scans[at]
        entries = scan.segment.next_sequence - scan.segment.first_sequence if scan.segment is not None else 0
        why = reason if at == start else f"it is behind {segment_name(firsts[start])}"
        kept_as = free_broken_name(fs, inspection.directory, firsts[at])
        steps.append(OfflineStep(SET_ASIDE, name, bytes=scan.size_bytes, entries=entries, kept_as=kept_as, reason=why))
    return steps
