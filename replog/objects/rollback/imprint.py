"""`Imprint`: finds and undoes what a query has changed, which would exist on one node only.

Python's containers do not report changes, so an imprint holds a shallow copy of each. A budget
bounds the time that this takes: of a container that exceeds it, only the length is recorded.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from inspect import ismemberdescriptor
from itertools import chain, islice, repeat
from operator import is_
from typing import Any, Final

import msgspec

from replog.objects.encoding import records
from replog.objects.rollback.copying import IMMUTABLE

_CONTAINER_COST: Final = 10
"""Recording a container or a record takes about as long as recording this many items."""
_SEARCHED_MAX: Final = 5_000
"""The search for `defaultdict`s ends at a level with more values, or every query would be slow."""
_MODEL_PARTS: Final = ("__pydantic_extra__", "__pydantic_private__", "__pydantic_fields_set__")
_COLLECTIONS: Final = (dict, list, deque, set, frozenset, tuple, bytearray)
_ABSENT: Final = object()


class Imprint:
    """The state of an object before a query."""

    def __init__(self, state: dict[str, Any], budget: int, nesting: Iterable[str]) -> None:
        """`nesting` names the attributes that are searched for `defaultdict`s beyond the budget."""
        self._copies: list[tuple[Any, Callable[[Any], list[Any]], list[Any]]] = []
        """A container or record, the function that lists its parts, and those parts."""
        self._measured: list[tuple[Any, int]] = []
        """A container that exceeds the budget, and its length."""
        self._is_complete = True
        self._dropped: list[tuple[dict[Any, Any], Any, Any]] = []
        self._defaultdicts = [each for name in nesting for each in _defaultdicts_in([state.get(name)])]
        todo: list[Any] = [state]
        for value in todo:
            cls, is_root = type(value), not self._copies
            if cls is defaultdict:
                self._defaultdicts.append(value)
            parts_of = _parts_function(cls)
            if parts_of is None:
                continue
            if not is_root and isinstance(value, _COLLECTIONS) and len(value) > budget:
                self._measured.append((value, len(value)))
                continue
            parts = parts_of(value)
            self._copies.append((value, parts_of, parts))
            budget -= len(parts)
            if not IMMUTABLE.issuperset(map(type, parts)):
                inside = [each for each in parts if type(each) not in IMMUTABLE]
                if is_root or _CONTAINER_COST * len(inside) <= budget:
                    budget -= _CONTAINER_COST * len(inside)
                    todo += inside
                else:
                    self._is_complete = False
        self._lengths = list(map(len, self._defaultdicts))

    def drop_defaults(self) -> None:
        """Remove the keys that a `defaultdict` has added when they were read."""
        if self._defaultdicts and self._lengths != list(map(len, self._defaultdicts)):
            for mapping, length in zip(self._defaultdicts, self._lengths, strict=True):
                while len(mapping) > length:
                    self._dropped.append((mapping, *mapping.popitem()))

    def matches(self) -> bool:
        for value, parts_of, parts in self._copies:
            if not _are_identical(parts_of(value), parts):
                return False
        return not self._measured or all(len(value) == length for value, length in self._measured)

    def has_equal_values(self, budget: int) -> bool:
        """Like `matches`, but a value may have been replaced by an equal one.

        It calls no `__eq__` of the application, which could change the state on this node alone.
        Of replaced values that were not recorded, it compares `budget` parts and then only lengths.
        """
        recorded = {id(value): parts for value, _, parts in self._copies}
        lengths = {id(value): length for value, length in self._measured}
        state = self._copies[0][0]
        todo = [(state, state)]
        for old, new in todo:
            cls, parts = type(old), recorded.pop(id(old), None)
            if parts is None and old is new and id(old) not in lengths:
                continue
            if cls is not type(new) or (parts_of := _parts_function(cls)) is None:
                if _are_different_scalars(old, new):
                    return False
                continue
            if parts is None:
                if issubclass(cls, _COLLECTIONS):
                    if len(new) != lengths.get(id(old), len(old)):
                        return False
                    if id(old) in lengths or len(old) > budget:
                        continue
                if budget <= 0:
                    continue
                parts = parts_of(old)
                budget -= len(parts)
            if len(now := parts_of(new)) != len(parts):
                return False
            if not issubclass(cls, set | frozenset):
                todo += zip(parts, now, strict=True)
            elif IMMUTABLE.issuperset(map(type, parts + now)) and set(parts) != set(now):
                return False
        return True

    def restore(self) -> bool:
        """Undo the changes in place. Returns False, and does nothing, if it may have missed one."""
        if self._measured or not self._is_complete:
            return False
        for value, parts_of, parts in self._copies:
            if not _are_identical(parts_of(value), parts):
                _refill(value, parts)
        return True

    def keep_change(self) -> None:
        """Leave the query's whole change in place, except that the set of attributes is fixed."""
        for mapping, key, value in reversed(self._dropped):
            mapping[key] = value
        state, _, parts = self._copies[0]
        before = dict(zip(parts, parts[len(parts) // 2 :], strict=False))
        _refill(state, [*before, *(state.get(name, value) for name, value in before.items())])


def _are_identical(one: list[Any], other: list[Any]) -> bool:
    return len(one) == len(other) and all(map(is_, one, other))


def _are_different_scalars(one: object, other: object) -> bool:
    """Two distinct objects count as equal if only the application's code could compare them."""
    if type(one) in IMMUTABLE and type(other) in IMMUTABLE:
        return one != other
    return type(one) is not type(other) or issubclass(type(one), Enum)


def _attribute_names(cls: type) -> tuple[str, ...]:
    """The `__dict__` of a frozen record is left out, because a `cached_property` may add to it."""
    names = records.field_names(cls)
    if names and cls.__dictoffset__ and not records.is_frozen(cls):
        names = ("__dict__", *(name for name in names if ismemberdescriptor(getattr(cls, name, None))))
    return (*names, *_MODEL_PARTS) if records.is_model(cls) else names


@records.cached_per_class
def _parts_function(cls: type) -> Callable[[Any], list[Any]] | None:
    """The function that lists the parts of a container or record; None for other types."""
    if issubclass(cls, dict):
        return lambda value: [*value, *value.values()]
    if issubclass(cls, _COLLECTIONS):
        return list
    names = _attribute_names(cls)
    return (lambda value: list(map(getattr, repeat(value), names, repeat(_ABSENT)))) if names else None


def _refill(value: Any, parts: list[Any]) -> None:
    """The inverse of `_parts_function`."""
    if isinstance(value, dict):
        value.clear()
        for key, each in zip(parts, parts[len(parts) // 2 :], strict=False):
            value[key] = each
    elif isinstance(value, set | list | deque | bytearray):
        value.clear()
        (value.update if isinstance(value, set) else value.extend)(parts)
    else:
        put: Any = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
        for name, each in zip(_attribute_names(type(value)), parts, strict=True):
            if each is not _ABSENT:
                put(value, name, each)


def _values_function(cls: type) -> Callable[[Any], Iterable[Any]] | None:
    """Like `_parts_function`, but it omits keys and copies no container."""
    if issubclass(cls, dict):
        return dict.values
    return iter if issubclass(cls, _COLLECTIONS) else _parts_function(cls)


def _defaultdicts_in(values: list[Any]) -> Iterator[defaultdict[Any, Any]]:
    """Search level by level, which keeps the loops in C. A state with a cycle is searched once."""
    seen: set[int] = set()
    while classes := set(map(type, values)) - IMMUTABLE:
        count = len(seen)
        seen.update(map(id, values))
        if len(seen) == count:
            return
        below: list[Any] = []
        for cls in classes:
            same: list[Any] = [each for each in values if type(each) is cls]
            if cls is defaultdict:
                yield from same
            parts_of = _values_function(cls)
            if parts_of is not None:
                below += islice(chain.from_iterable(map(parts_of, same)), _SEARCHED_MAX + 1)
        values = below if len(below) <= _SEARCHED_MAX else []
