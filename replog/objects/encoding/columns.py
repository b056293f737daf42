"""Helpers that encode many records field by field, which keeps the loops in C."""

from __future__ import annotations

from functools import lru_cache
from operator import attrgetter
from typing import Any, Final

import msgspec

from replog.objects.encoding import records
from replog.objects.encoding.loading import Columns

_SHORT_MAP_MAX: Final = 15
"""A msgpack map with more items has a longer header."""
_fields_set: Final = attrgetter("__pydantic_fields_set__")


def as_maps(columns: Columns, count: int) -> list[Any]:
    """Return `count` values that encode like dicts of the `columns`, less each `msgspec.UNSET`."""
    if not columns:
        return [{}] * count
    # A struct is created several times faster than a dict, but its header has room for all fields.
    required = columns.keys() - {records.UNSET_KEY, *records.OPTIONAL_PARTS}
    if len(required) <= _SHORT_MAP_MAX < len(columns):
        rows = (zip(columns, row, strict=True) for row in zip(*columns.values(), strict=True))
        return [{name: value for name, value in row if value is not msgspec.UNSET} for row in rows]
    return list(map(_struct(tuple(columns)), *columns.values()))


@lru_cache(maxsize=1_000)
def _struct(keys: tuple[str, ...]) -> Any:
    names = {f"field_{at}": key for at, key in enumerate(keys)}
    return msgspec.defstruct("Row", list(names), rename=names, gc=False)


def unset_fields(cls: Any, models: list[Any]) -> list[Any] | None:
    """Return the unset fields of each model, or `msgspec.UNSET`; None if no model has any."""
    names = records.field_names(cls)
    every_name, given = frozenset(names), list(map(_fields_set, models))
    if all(map(every_name.issubset, given)):
        return None
    missing = list(map(every_name.difference, given))
    in_order = {each: [name for name in names if name in each] or msgspec.UNSET for each in set(missing)}
    return list(map(in_order.__getitem__, missing))
