"""Finds the attributes that a failed command has left unchanged, without knowing what it did.

All values of one path are compared together, which keeps the loops in C. That is several times
faster than copying them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from itertools import chain, compress, islice
from operator import attrgetter, is_, itemgetter
from typing import Any, Final
from uuid import UUID

import msgspec

from replog.objects.copying import IMMUTABLE
from replog.objects.encoding import records
from replog.objects.encoding.canonical import comparable
from replog.objects.encoding.converters import MAPPINGS
from replog.objects.encoding.scalars import CLOCK_TYPES
from replog.objects.encoding.survey import UNSHARED, reference_counts

_EQUAL_IS_SAME: Final = frozenset({str, int, bool, bytes, type(None), date, timedelta})
"""Unlike 0.0 and -0.0, or one instant in two time zones, equal values of these are the same."""
_ENCODED_EXACTLY: Final = frozenset({float, Decimal, UUID})
_MODEL_PARTS: Final = ("__dict__", "__pydantic_extra__", "__pydantic_private__")
_fields_set: Final = attrgetter("__pydantic_fields_set__")
_extra_fields: Final = attrgetter("__pydantic_extra__")
_fold: Final = attrgetter("fold")
_tzinfo: Final = attrgetter("tzinfo")
_encode: Final = msgspec.msgpack.Encoder().encode
_FIELDS_MAX: Final = 64
_BATCH: Final = 1_000
"""Values compared at a time, which fit into the CPU cache."""


def unchanged_attributes(live: dict[str, Any], shadow: dict[str, Any], seen: set[int] | None = None) -> set[str]:
    """Attributes that are certainly the same in both states, including types and aliases.

    Flat containers are left out, because copying them is faster. See `are_same` for `seen`.
    """
    seen = set() if seen is None else seen
    names = [name for name in shadow if name in live and not looks_flat(shadow[name])]
    return {name for name in names if are_same([live[name]], [shadow[name]], seen)}


def looks_flat(value: Any) -> bool:
    items = value.values() if type(value) in MAPPINGS else value if type(value) in (list, deque, set) else [value]
    return IMMUTABLE.issuperset(map(type, islice(items, 10)))


def differing_attributes(live: dict[str, Any], shadow: dict[str, Any]) -> list[str]:
    """Attributes that both states have, with values that are known to differ."""
    found = []
    for name in (name for name in shadow if name in live):
        with suppress(Exception):  # the failed command has left a value that cannot be encoded
            if not are_same([live[name]], [shadow[name]], None) and comparable(live[name]) != comparable(shadow[name]):
                found.append(name)
    return found


def are_same(live: list[Any], shadow: list[Any], seen: set[int] | None, other_references: int = 0) -> bool:
    """Whether the values are certainly the same. If `seen` is None, aliases do not count.

    `seen` has the `id` of each value of the live state that may be aliased. The caller holds
    `other_references` to each value in `shadow`, besides that list.
    """
    distinct = {*map(type, shadow)}
    if len(live) != len(shadow) or distinct != {*map(type, live)}:
        return False
    if len(distinct) > 1 and list(map(type, live)) != list(map(type, shadow)):
        return False
    if distinct <= _EQUAL_IS_SAME:
        return live == shadow
    if len(distinct) == 1 and (distinct <= IMMUTABLE or issubclass(type(shadow[0]), Enum)):
        return all(map(is_, live, shadow)) or _are_equal_natively(live, shadow) or repr(live) == repr(shadow)
    unshared = UNSHARED + (len(distinct) > 1)
    for cls in distinct:
        one, other = (
            values if len(distinct) == 1 else [each for each in values if type(each) is cls]
            for values in (live, shadow)
        )
        if cls in IMMUTABLE or issubclass(cls, Enum):
            is_same = are_same(one, other, seen)
        else:
            is_plain = seen is None or _have_no_aliases(cls, one, other, unshared, other_references, seen)
            is_same = is_plain and _have_same_parts(cls, one, other, seen)
        if not is_same:
            return False
    return True


def _are_equal_natively(live: list[Any], shadow: list[Any]) -> bool:
    """Whether a faster test than `repr` shows that immutable values of one class are the same."""
    cls = type(shadow[0])
    if cls in CLOCK_TYPES:
        have_same_zones = all(map(is_, map(_tzinfo, live), map(_tzinfo, shadow)))
        return have_same_zones and live == shadow and list(map(_fold, live)) == list(map(_fold, shadow))
    return cls in _ENCODED_EXACTLY and _encode(live) == _encode(shadow)


def _have_no_aliases(
    cls: type, live: list[Any], shadow: list[Any], unshared: int, other_references: int, seen: set[int]
) -> bool:
    if issubclass(cls, tuple) or (records.is_record(cls) and records.is_frozen(cls)):
        columns: list[Iterable[Any]] = (
            [chain.from_iterable(shadow)] if issubclass(cls, tuple) else [*_fields(cls, shadow)]
        )
        if records.is_model(cls):
            columns += map(dict.values, filter(None, map(_extra_fields, shadow)))
        if IMMUTABLE.issuperset(map(type, chain.from_iterable(columns))):
            return True
    if max(reference_counts(shadow)) > unshared + other_references:
        return False
    # The traceback of the failed command also refers to live values.
    suspects = list(compress(map(id, live), map(unshared.__lt__, reference_counts(live))))
    count = len(seen)
    seen.update(suspects)
    return len(seen) == count + len(suspects)


def _have_same_parts(cls: Any, live: list[Any], shadow: list[Any], seen: set[int] | None) -> bool:
    columns: list[list[Any]]
    if cls is dict and (names := _common_keys(live, shadow)):
        columns = [[map(itemgetter(name), each) for name in names] for each in (live, shadow)]
    elif cls in MAPPINGS or cls in (list, deque, set) or issubclass(cls, tuple):
        option = {"deque": "maxlen", "defaultdict": "default_factory"}.get(cls.__name__)
        keys: list[Any] = [len, attrgetter(option)] if option else [len]
        for key in keys:
            if list(map(key, live)) != list(map(key, shadow)):
                return False
        views = (iter, cls.values) if cls in MAPPINGS else (iter,)
        columns = [[chain.from_iterable(map(view, each)) for view in views] for each in (live, shadow)]
    elif records.is_model(cls):
        if list(map(_fields_set, live)) != list(map(_fields_set, shadow)):
            return False
        columns = [[map(attrgetter(name), each) for name in _MODEL_PARTS] for each in (live, shadow)]
    elif records.is_record(cls):
        if cls.__dictoffset__ and not {*records.field_names(cls)}.issuperset(chain(*map(vars, live + shadow))):
            return False
        columns = [_fields(cls, each) for each in (live, shadow)]
    else:
        return False
    for one, other in zip(*columns, strict=True):
        while batch := list(islice(other, _BATCH)):
            if not are_same(list(islice(one, _BATCH)), batch, seen):
                return False
    return True


def _common_keys(live: list[Any], shadow: list[Any]) -> list[str]:
    """The keys of dicts that all have the same strings in the same order, as those of models do."""
    if len(shadow) == 1 or len(shadow[0]) > _FIELDS_MAX or {*map(len, live), *map(len, shadow)} != {len(shadow[0])}:
        return []
    names, keys = list(shadow[0]), list(chain(*live, *shadow))
    return names if {*map(type, keys)} == {str} and keys == names * (2 * len(shadow)) else []


def _fields(cls: type, values: list[Any]) -> list[Any]:
    return [map(attrgetter(name), values) for name in records.field_names(cls)]
