"""Checks that a snapshot restores exactly the same state.

A restarted node decodes its state from a snapshot, while the others keep the state that the
commands built. Both must agree in everything that a command can observe, including types and object
identity. If `jobs["a"]` and `running[0]` are the same job, they become two after a restart, and on
that node alone a change to one no longer affects the other.

A survey records the types found at each path of a state, such as `Board.jobs[...].owner`.
"""

from __future__ import annotations

import datetime
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice, repeat
from operator import attrgetter
from sys import getrefcount
from typing import Any, Final

from replog.objects.encoding.converters import FROZEN_MAPPINGS, PLAIN
from replog.objects.encoding.records import cached_per_class, field_names, is_frozen, is_record
from replog.objects.encoding.scalars import REGISTERED

Survey = dict[str, set[object]]
"""For each path, the types of its values and the time zones of its times."""

_UNORDERED: Final = (set, frozenset)
"""Their order changes on restore, so they are inspected in full rather than sampled."""
_SEQUENCES: Final = (list, tuple, deque, *_UNORDERED)
_ZONED: Final = (datetime.datetime, datetime.time)
DEPTH_MAX: Final = 250
"""Python can decode about three times this depth."""
_BATCH: Final = 1_000
"""Values inspected per batch, which fits into the CPU cache."""
_PLAIN_ENOUGH: Final = 10_000
"""A path is no longer inspected after this many values, if all were plain.

For a million values, this cuts the time from a second to a tenth.
"""


def survey(name: str, attributes: Mapping[str, object], values_max: int | None = None) -> Survey | None:
    """Survey the attributes of class `name`; None if there are more than `values_max` values.

    Raises `TypeError` if a mutable value is aliased.
    """
    found: Survey = {}
    seen: Counter[str] = Counter()
    shared: dict[int, str] = {}
    """The `id` of each possibly aliased value, and the first path where it was seen."""
    todo: list[tuple[str, int, type, Iterator[Any]]] = [
        (f"{name}.{attribute}", 0, dict, iter([value])) for attribute, value in attributes.items()
    ]
    """Path, depth, container type and the remaining values."""
    count = 0
    while todo:
        path, depth, holder, rest = todo[-1]
        values: list[Any] = list(islice(rest, _BATCH))
        kinds: set[Any] = set(map(type, values))
        types = found.setdefault(path, set())
        types |= kinds
        seen[path] += len(values)
        count += len(values)
        if values_max is not None and count > values_max:
            return None
        is_enough = seen[path] >= _PLAIN_ENOUGH and types <= PLAIN and holder not in _UNORDERED
        if len(values) < _BATCH or is_enough:
            todo.pop()
        for kind in kinds - PLAIN:
            same = values if len(kinds) == 1 else [value for value in values if type(value) is kind]
            if can_change(kind):
                # An immutable container may itself be aliased, so its items' counts prove nothing.
                _check_shared(path, same, UNSHARED + (same is not values) if can_change(holder) else 0, shared)
                if seen[path] <= _PLAIN_ENOUGH:
                    _check_fields(path, kind, same)
            if issubclass(kind, _ZONED):
                zones = list(map(attrgetter("tzinfo"), same))
                types.update(map(getattr, zones, repeat("key"), zones))
            if depth == DEPTH_MAX:
                raise TypeError(f"{path[:80]}...: values are nested more than {DEPTH_MAX} deep")
            for part, inside in parts(kind, same):
                if seen[path + part] < _PLAIN_ENOUGH or not found[path + part] <= PLAIN or kind in _UNORDERED:
                    todo.append((path + part, depth + 1, kind, inside))
    return found


def has_more_values(attributes: Mapping[str, object], values_max: int) -> bool:
    """Whether a survey would end at `values_max`, if it raised no error before that."""
    values = list(attributes.values())
    while values and (values_max := values_max - len(values)) >= 0:
        by_kind = ((kind, [each for each in values if type(each) is kind]) for kind in set(map(type, values)) - PLAIN)
        contents = (inside for kind, same in by_kind for _, inside in parts(kind, same))
        values = list(islice(chain.from_iterable(contents), values_max + 1))
    return values_max < 0


def difference(now: Survey, restored: Survey) -> str | None:
    """Describe the first path at which the restored state differs, or return None."""
    for path in sorted(now):
        here, there = now[path], restored.get(path, set())
        if float in there:  # `self.total: float = 0` is common, and the same number
            here, there = ({float if kind is int else kind for kind in kinds} for kinds in (here, there))
        if here != there:
            return f"{path}: found {_names(here - there)}, but a snapshot would restore {_names(there - here)}"
    return None


def reference_counts(values: list[Any]) -> list[int]:
    """The reference count of each value, including the reference from `values`."""
    return list(map(getrefcount, values))


UNSHARED: Final = reference_counts([[]])[0] + 1
"""The count for a value that is referenced once by the state and once by `values`."""


def _check_shared(path: str, values: list[Any], once: int, shared: dict[int, str]) -> None:
    """Raise `TypeError` if one of `values` was seen before.

    Only values with more than `once` references can be aliased, so only those are recorded.
    """
    counts = reference_counts(values)
    if max(counts) <= once:
        return
    for value, count in zip(values, counts, strict=True):
        if count <= once:
            continue
        other = shared.get(id(value))
        if other is not None:
            raise _aliased(value, other, path)
        shared[id(value)] = path


def _aliased(value: object, first: str, second: str) -> TypeError:
    where = f"twice in {first}" if first == second else f"in {first} and in {second}"
    return TypeError(
        f"the same {type(value).__name__} is stored {where}, but a snapshot would restore two separate objects."
        " Store a copy or a key, or make the value immutable"
    )


def check_disjoint(states: Mapping[str, Mapping[str, object]]) -> None:
    """Raise `TypeError` if two of the named objects share a mutable value."""
    earlier: dict[int, str] = {}
    for name, attributes in states.items():
        own: dict[int, str] = {}
        todo: list[tuple[str, list[Any]]] = [(f"{name}.{key}", [value]) for key, value in attributes.items()]
        while todo:
            path, values = todo.pop()
            for kind in set(map(type, values)) - PLAIN:
                same = [each for each in values if type(each) is kind and id(each) not in own]
                for each in same if can_change(kind) else ():
                    if id(each) in earlier:
                        raise _aliased(each, earlier[id(each)], path)
                own.update(dict.fromkeys(map(id, same), path))
                with suppress(AttributeError):  # a field is unset, which a snapshot reports
                    todo += [(path + part, list(inside)) for part, inside in parts(kind, same)]
        earlier |= own


def _check_fields(path: str, kind: Any, values: list[Any]) -> None:
    """Raise `TypeError` if one of `values` has an attribute that is no field."""
    fields_of = field_names(kind)
    if fields_of and hasattr(values[0], "__dict__"):
        others = set().union(*map(vars, values)).difference(fields_of, ("__orig_class__",))
        if others:
            raise TypeError(
                f"{path}.{min(others)} is not a field of {kind.__name__}, so a snapshot would lose it; declare it"
            )


def parts(kind: Any, values: Sequence[Any]) -> Iterator[tuple[str, Iterator[Any]]]:
    """What is inside of `values`, which all are of type `kind`."""
    if issubclass(kind, dict) or kind in FROZEN_MAPPINGS:
        yield " (a key)", chain.from_iterable(values)
        yield "[...]", chain.from_iterable(map((kind if kind in FROZEN_MAPPINGS else dict).values, values))
    elif issubclass(kind, _SEQUENCES):
        yield "[...]", chain.from_iterable(values)
    else:
        for name in field_names(kind):
            yield f".{name}", map(attrgetter(name), values)


@cached_per_class
def can_change(kind: Any) -> bool:
    if issubclass(kind, list | dict | set | bytearray | deque):
        return True
    if is_record(kind):
        return not is_frozen(kind)
    return kind in REGISTERED and (kind.__hash__ is None or kind.__eq__ is object.__eq__)


def _names(kinds: set[object]) -> str:
    return " or ".join(sorted(kind.__name__ if isinstance(kind, type) else str(kind) for kind in kinds)) or "nothing"
