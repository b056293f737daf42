"""Decides which small log files become one, and computes the manifest of that file.

A merged file is an ordinary log file with a wider range. `replog.node.backup.merger` writes it.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from replog.backup.layout import BackupPart
from replog.backup.manifest import DISORDER_MS_MAX, Anchor, Manifest, offset_ms_of
from replog.config import MIB
from replog.storage.outcomes import thinned
from replog.types import Index, Term, Time

FILES_MIN: Final = 64
"""Fewer files are merged only if no later file can join them."""
MERGED_BYTES_MAX: Final = 4 * MIB
GROWTH_MIN: Final = 4
"""A file is rewritten only with others that make up this many times its size in total.

Each entry is therefore uploaded a few times at most, however long the backup runs.
"""
ANCHORS_MAX: Final = 8192
"""This limit keeps a receipt well below the size that is read of it."""
_ENTRIES_PER_MARK: Final = 64
_MARKS_MIN: Final = 16
_MARKS_MAX: Final = 128


def widest(log: Sequence[BackupPart]) -> dict[BackupPart, list[BackupPart]]:
    """The files that no other covers, in order, each with the files that it covers."""
    found: dict[BackupPart, list[BackupPart]] = {}
    last = None
    for part in sorted(log, key=lambda each: (each.base_index, -each.last_index)):
        if last is not None and last.covers(part):
            found[last].append(part)
        else:
            found[last := part] = []
    return found


def runs(
    log: Sequence[BackupPart], excluded: Container[BackupPart], breaks: Container[Index]
) -> list[list[BackupPart]]:
    """The groups of files that are worth merging now. No file of `log` may cover another.

    No group has a file of `excluded`, or continues after a file that ends at one of `breaks`. The
    newest file is left alone, because a new leader and most restores begin by reading it.
    """
    found: list[list[BackupPart]] = []
    run: list[BackupPart] = []
    size_bytes = 0
    for at, part in enumerate(log[:-1]):
        is_mergeable = part not in excluded and _is_mergeable(log, at)
        continues = bool(run) and part.base_index <= run[-1].last_index and run[-1].last_index not in breaks
        if not (is_mergeable and continues and size_bytes + part.size_bytes <= MERGED_BYTES_MAX):
            found += _balanced(run, can_grow=False)
            run, size_bytes = [], 0
        if is_mergeable:
            run.append(part)
            size_bytes += part.size_bytes
    return [*found, *_balanced(run, can_grow=True)]


def _balanced(run: list[BackupPart], *, can_grow: bool) -> list[list[BackupPart]]:
    """Split `run` around the files that are too large for their neighbours."""
    if len(run) < (FILES_MIN if can_grow else GROWTH_MIN):
        return []
    sizes = [part.size_bytes for part in run]
    if sum(sizes) >= GROWTH_MIN * max(sizes):
        return [run]
    at = sizes.index(max(sizes))
    return [*_balanced(run[:at], can_grow=False), *_balanced(run[at + 1 :], can_grow=can_grow)]


def _is_mergeable(log: Sequence[BackupPart], at: int) -> bool:
    """Return whether the file `log[at]` may be merged with others.

    The first file after the clock stepped back may not, since its name shows the step to a restore.
    """
    is_in_order = not at or log[at].unix_ms >= log[at - 1].unix_ms - DISORDER_MS_MAX
    return is_in_order and 0 < log[at].size_bytes <= MERGED_BYTES_MAX // GROWTH_MIN


def anchors_by_file(manifests: Sequence[Manifest], ends: Sequence[tuple[Term, Time]]) -> Iterator[list[Anchor]]:
    """The anchors that date each file's own entries. `ends` identifies each file's last entry."""
    for manifest, (start, end) in zip(manifests, pairwise([(-1, -1), *ends]), strict=True):
        within = [anchor for anchor in manifest.anchors if start < anchor[:2] < end]
        yield [*within, Anchor(*end, offset_ms_of(manifest.anchors, *end))]


def merged_manifest(manifests: Sequence[Manifest], anchors: Sequence[Anchor]) -> Manifest:
    """Return a manifest that dates every entry as `manifests` did, and samples their outcomes."""
    first, last = manifests[0], manifests[-1]
    kept = [anchor for anchor, following in pairwise(anchors) if anchor.offset_ms != following.offset_ms]
    marks_max = min(_MARKS_MAX, max(_MARKS_MIN, (last.last_index - first.base_index) // _ENTRIES_PER_MARK))
    return replace(
        last,
        base_index=first.base_index,
        base_mark=first.base_mark,
        anchors=(*kept, anchors[-1]),
        outcomes=tuple(thinned((mark for each in manifests for mark in each.outcomes), marks_max)),
    )
