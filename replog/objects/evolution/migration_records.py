"""What each migration has written, from cluster version 15 on, and what follows for a rollback.

A migration that has only filled in what its release added is undone by discarding that. The state's
version then goes back too, so that the corrected migration runs. Any other migration has changed or
moved earlier data, which only another migration can take back.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Final

import msgspec

from replog.objects.encoding.schema import differences
from replog.objects.encoding.shapes import Shape

_FIELD: Final = re.compile(r"[^.\[\]]+")


class MigrationRecord(msgspec.Struct, array_like=True):
    version: int
    filled: list[str]
    """The added attributes and fields that it may have written, as in `.orders[].tax`."""
    is_additive: bool
    """Whether it has written some of those, and has left all earlier data as it was."""


def paths_of(stored: Shape | None, own: Shape, *kinds: str) -> set[str]:
    """Return the paths at which `own` differs from `stored` in one of these ways."""
    return {each.path for each in differences(stored or own, own, "") if each.kind in kinds}


def added_within(stored: Shape, own: Shape, attributes: Collection[str]) -> list[str]:
    """Return the paths that `own` adds in these of its attributes, under its own names."""
    renamed = {each.path: each.detail for each in differences(stored, own, "") if each.kind == "renamed"}

    def current_name(field: re.Match[str]) -> str:
        return renamed.get(field.string[: field.end()], field[0])

    added = [_FIELD.sub(current_name, path) for path in paths_of(stored, own, "added", "required")]
    return sorted(path for path in added if _FIELD.findall(path)[0] in attributes)


def can_undo(records: Sequence[MigrationRecord], versions: range, stored: Shape | None, own: Shape) -> bool:
    """Whether code with the state `own` has no place for anything that these migrations wrote."""
    lacking = paths_of(stored, own, "missing", "removed") - irreplaceable(records, stored, own)
    undone = {each.version for each in records if each.is_additive and lacking.issuperset(each.filled)}
    return undone.issuperset(versions)


def irreplaceable(records: Sequence[MigrationRecord], stored: Shape | None, own: Shape) -> set[str]:
    """Return the stored paths that may hold the only copy of data from before a migration."""
    is_source_gone = bool(paths_of(stored, own, "added", "required"))
    return {path for each in records if is_source_gone or not each.is_additive for path in each.filled}


def skipped(records: Sequence[MigrationRecord], stored: Shape | None, own: Shape) -> Iterator[tuple[int, str]]:
    """Yield each past migration with a path that it had filled, and that `own` would add anew."""
    added = paths_of(stored, own, "added")
    return ((each.version, path) for each in records for path in each.filled if path in added)
