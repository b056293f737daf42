"""Cleanup after a crash.

A truncation zeroes and syncs the tail before anything else is written. Otherwise a discarded entry
could reappear:

1. A torn batch is truncated. Its second entry is intact, and remains on disk after the end.
2. A new entry of the same size as the lost first one ends exactly where the second begins.
3. The second entry is valid again.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, field

from replog.filesystem import File, FileSystem, is_disk_full, join
from replog.wal.format.header import HEADER_BYTES
from replog.wal.options import WalOptions
from replog.wal.recovery.decisions import Action
from replog.wal.recovery.inspect import Finding, Inspection
from replog.wal.segment import copy_aside, free_broken_name, parse_reset_name, parse_segment_name, segment_name


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """What recovery did when a log was opened."""

    cut_at: int | None = None
    """The sequence number of the first truncated entry, or `None` if nothing was truncated."""
    cut_segment: str | None = None
    cut_offset: int | None = None
    bytes_cut: int = 0
    kept_as: str | None = None
    """The file that preserves the truncated bytes. `None` for a torn write, which is discarded."""
    removed: tuple[str, ...] = ()
    """Paths of the incomplete files that were removed."""
    reset_finished: bool = False
    reason: str = ""
    """A human-readable reason for the truncation."""
    findings: tuple[Finding, ...] = field(default=(), repr=False)

    @property
    def is_clean(self) -> bool:
        """Whether the log needed no recovery."""
        return self.cut_at is None and not self.removed and not self.reset_finished


def apply(fs: FileSystem, inspection: Inspection, options: WalOptions) -> Recovery:
    """Carry out the actions in `inspection`. Durable on return.

    The directory must be locked, and `inspect.check` must have passed. An interrupted step is
    redone at the next open.
    """
    assert not inspection.corruption
    directory = inspection.directory
    removed = [finding.path for finding in inspection.findings if finding.row.action is Action.REMOVE]
    for path in removed:
        fs.remove(path)
    if removed:
        fs.sync_dir(directory)
    resets = [finding for finding in inspection.findings if finding.row.action is Action.FINISH]
    if resets:
        finish_reset(fs, directory)
    cut = inspection.cut
    if cut is None:
        return Recovery(removed=tuple(removed), reset_finished=bool(resets), findings=inspection.findings)
    kept_as = None
    if cut.row.action is Action.KEEP_AND_CUT:
        assert cut.sequence is not None
        kept_as = free_broken_name(fs, directory, cut.sequence)
        copy_aside(fs, directory, cut.path.rpartition("/")[2], kept_as, cut.offset, cut.offset + cut.bytes_behind)
    with closing(fs.open(cut.path, writable=True)) as file:
        cut_and_zero(file, cut.offset, options.preallocation)
    return Recovery(
        cut_at=cut.sequence,
        cut_segment=cut.path,
        cut_offset=cut.offset,
        bytes_cut=cut.bytes_behind,
        kept_as=join(directory, kept_as) if kept_as is not None else None,
        removed=tuple(removed),
        reason=cut.detail,
        findings=inspection.findings,
    )


def cut_and_zero(file: File, offset: int, preallocation: int) -> None:
    """Truncate a segment at `offset` and zero its tail. Durable on return.

    The file is regrown to its former size, up to `preallocation`. On a full disk it stays short,
    which is equivalent.
    """
    assert offset >= HEADER_BYTES
    size = file.size()
    file.truncate(offset)
    file.sync()
    keep = min(size, max(offset, preallocation))
    if keep > offset:
        regrow(file, keep)


def regrow(file: File, size_bytes: int) -> None:
    """Preallocate a segment again, unless the disk is full. Durable on return."""
    try:
        file.allocate(size_bytes)
    except OSError as error:
        if not is_disk_full(error):
            raise
    file.sync()


def finish_reset(fs: FileSystem, directory: str) -> None:
    """Complete a possibly interrupted reset: replace all segments with the reset file."""
    names = fs.list(directory)
    reset = max(name for name in names if parse_reset_name(name) is not None)
    first = parse_reset_name(reset)
    assert first is not None
    for name in names:
        if parse_segment_name(name) is not None or (parse_reset_name(name) is not None and name != reset):
            fs.remove(join(directory, name))
    fs.sync_dir(directory)
    fs.rename(join(directory, reset), join(directory, segment_name(first)))
    fs.sync_dir(directory)
