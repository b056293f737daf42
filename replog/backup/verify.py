"""Reads a backup completely, and reports everything that would make a restore fail."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from replog.backup.interface import Store
from replog.backup.layout import Part
from replog.backup.manifest import EntryMark, Manifest
from replog.backup.point import check_continues
from replog.errors import BackupCorrupt, FormatUnknown
from replog.types import Index


@dataclass(frozen=True, slots=True, kw_only=True)
class Verification:
    """The result of `Catalog.verify`."""

    defects: tuple[str, ...]
    """One message for each corrupt, truncated, missing or unsupported file."""
    gaps: tuple[str, ...]
    """Entries that were never uploaded, because an outage outlasted the log. They are no defect."""


def verify_files(store: Store, parts: list[Part], advance: Callable[[int], None]) -> tuple[list[str], set[Index]]:
    """The defects of one backup, and the indexes of its snapshots that follow a gap."""
    defects: list[str] = []
    after_gaps: set[Index] = set()
    marks: dict[Index, EntryMark] = {}
    for part in sorted({part.name: part for part in parts}.values()):
        try:
            manifest = _read(store, part, marks)
        except (BackupCorrupt, FormatUnknown) as error:
            defects.append(str(error))
        else:
            marks = {index: mark for index, mark in marks.items() if index >= part.base_index}
            marks[manifest.last_index] = manifest.last_mark
            if manifest.follows_gap:
                after_gaps.add(manifest.base_index)
        advance(part.size_bytes)
    return defects, after_gaps


def _read(store: Store, part: Part, marks: dict[Index, EntryMark]) -> Manifest:
    """Read a file, and compare it with the last entries of the files that it touches."""
    reader = part.open(store)
    if part.base_index in marks:
        check_continues(reader.path, part.base_index, marks[part.base_index], reader.manifest.base_mark)
    for frames in reader.entries():
        for index, mark in marks.items():
            if frames.first_index <= index <= frames.last_index:
                check_continues(reader.path, index, mark, EntryMark.of(frames, index))
    return reader.manifest
