"""Brings an attribute to a new schema without encoding it, if fields were only added or renamed.

New code holds the state in its own classes from its start on. A rename therefore needs no work at
the switch, and an added field only has to lose its provisional values. That takes a small fraction
of the time for the general conversion, and has the same result.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from enum import Enum
from itertools import chain
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from replog.objects.code_search import may_assign
from replog.objects.copying import IMMUTABLE
from replog.objects.encoding import records
from replog.objects.encoding.conversion import within
from replog.objects.encoding.converters import MAPPINGS
from replog.objects.encoding.loading import setters
from replog.objects.encoding.schema import counterpart, current_name, differences, members
from replog.objects.encoding.shapes import Shape

_EMPTY_CONTAINERS: Final = (list, dict, set)


class Reset(NamedTuple):
    """The records in which the added field `name` must get its default."""

    targets: list[Any]
    name: str
    default: records.Default

    def apply(self) -> None:
        for each in self.targets:
            put: Any = msgspec.structs.force_setattr if isinstance(each, msgspec.Struct) else object.__setattr__
            put(each, self.name, self.default.make(each))
            getattr(each, "__pydantic_fields_set__", set()).discard(self.name)


class _NeedsConversion(Exception):
    pass


def resets(value: Any, stored: Shape, own: Shape, classes: set[type]) -> list[Reset] | None:
    """Return what takes `value` from the shape `stored` to `own`; None if it must be converted.

    `classes` are those that its annotation names. This changes nothing.
    """
    kinds = {each.kind for each in differences(stored, own, "")}
    if not kinds <= {"added", "renamed"} or ("added" in kinds and any(each[0] == "Same" for each in within(own))):
        return None
    try:
        return list(_resets([value], stored, own, classes))
    except (_NeedsConversion, AttributeError):
        return None


def _gains_field(stored: Shape, own: Shape) -> bool:
    return any(each.kind == "added" for each in differences(stored, own, ""))


def _resets(values: list[Any], stored: Shape, own: Shape, classes: set[type]) -> Iterator[Reset]:
    if not _gains_field(stored, own) or not (values := [each for each in values if each is not None]):
        return
    (old, *others), kinds = (each for each in members(stored) if each[0] != "None"), set(map(type, values))
    if others or (new := counterpart(old, own)) is None:
        raise _NeedsConversion
    if old[0] == "Dict" and kinds <= {*MAPPINGS} and not _gains_field(old[2], new[2]):
        yield from _resets([*chain.from_iterable(map(dict.values, values))], old[3], new[3], classes)
    elif old[0] in ("List", "VarTuple") and kinds <= {list, tuple, deque}:
        yield from _resets([*chain.from_iterable(values)], old[2], new[2], classes)
    elif old[0] == "Map" and len(kinds) == 1 and kinds <= classes and records.is_record(cls := kinds.pop()):
        before = {current_name(new, name): shape for name, _, shape in old[2:]}
        for name, _, shape in new[2:]:
            if name not in before:
                yield _reset(cls, values, name, classes)
            elif _gains_field(before[name], shape):
                yield from _resets([*map(attrgetter(name), values)], before[name], shape, classes)
    else:
        raise _NeedsConversion


def _reset(cls: type, values: list[Any], name: str, classes: set[type]) -> Reset:
    default = records.defaults_of(cls).get(name)
    if default is None or setters(cls) or any(may_assign(records.post_init(it), it, name) for it in classes):
        raise _NeedsConversion
    if default.factory is None and (type(default.value) in IMMUTABLE or isinstance(default.value, Enum)):
        values = values if records.is_model(cls) else [it for it in values if getattr(it, name) is not default.value]
    elif default.factory not in _EMPTY_CONTAINERS or default.takes_self:
        raise _NeedsConversion
    if values and records.is_frozen(cls):  # it may be stored in other places too
        raise _NeedsConversion
    return Reset(values, name, default)
