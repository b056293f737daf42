"""Gives each object its own copy of a mutable value that a step has left in several of them.

A snapshot restores such a value as separate ones, so every node must separate it when the step
ends. The step itself keeps Python's semantics: a callee may change its argument, and a caller may
change a result in place.

`separate_all` passes over whole states. To avoid that, `Crossings` collects the values that have
passed between objects. Their reference counts show that most of them are stored only once, and a
short search usually finds all references to the rest. Counts differ between nodes, so they decide
only how the shared values are found, and never which ones are separated.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date
from itertools import chain, islice, repeat
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from replog.objects.copying import Copier, DeepCopier
from replog.objects.encoding import records
from replog.objects.encoding.survey import can_change, parts, reference_counts
from replog.objects.replicated import Replicated

State = dict[str, Any]
Path = tuple[Any, ...]
"""The keys, indexes and field names that lead from an object's attributes to a value."""

_VALUES_PER_CROSSING: Final = 250
"""A value with more parts than this, plus one for each byte of the command, is not followed."""
_VALUES_PER_STEP: Final = 10_000
"""After this many, a step is no longer slowed down by following values while it runs."""
_LATEST_ITEMS: Final = 4
_VISITS_MAX: Final = 2_000
_CLASSES_MAX: Final = 10_000
_CONTAINERS: Final = (list, tuple, dict, deque, set, frozenset)
_KEYS: Final = frozenset({str, int, bytes, UUID, date})
_FIXED: Final = object()
"""In place of a key, for a part that cannot be assigned, such as the item of a tuple."""
_ONLY_LISTED: Final = reference_counts([[]])[0] + 1
"""The count of a value that only `Crossings` and the counted list refer to."""


class Place(NamedTuple):
    """Where a value must be replaced by a copy."""

    state: int
    """The position of the object in the list of states."""
    path: Path


class Crossings:
    """The values that have passed between objects in the running step."""

    def __init__(self) -> None:
        self.is_used = False
        """A value that may be mutable has passed."""
        self.is_partial = False
        """A value was too large to follow. Every node agrees on this."""
        self._values: dict[int, Any] = {}
        """By `id`, the values and their parts, without scalars."""
        self._postponed: dict[int, Any] = {}
        """By `id`, the values that are followed only when the step has ended."""
        self._followed = 0
        self._keys: list[Any] = []
        """The arguments under which a value may have been stored."""

    def note(self, values: Iterable[Any]) -> None:
        """Follow `values` now, because the step may empty a container that it has handed over."""
        for value in values:
            if type(value) in _KEYS:
                self._keys.append(value)
            elif _READERS[type(value)] is not None:
                self.is_used = True
                if self._followed < _VALUES_PER_STEP and (count := self._follow(value, _VALUES_PER_CROSSING)):
                    self._followed += count
                else:
                    self._postponed[id(value)] = value

    def _follow(self, value: Any, values_max: int) -> int:
        """Add `value` and its parts, and return their number; or 0 if there are too many.

        A part counts at each of its places, since equal tuples are identical on some nodes.
        """
        found, count, readers = [value], 1, _READERS
        for each in found:
            if isinstance(each, _CONTAINERS) and len(each) > values_max:
                return 0
            inside = readers[type(each)](each)
            if (count := count + len(inside)) > values_max:
                return 0
            for part in inside:
                if readers[type(part)] is not None:
                    found.append(part)  # noqa: PERF401 - a comprehension is slower for so few
        for each in found:
            self._values[id(each)] = each
        return count

    def separate(self, states: Sequence[State], call: msgspec.Struct | None, call_bytes: int) -> list[Place]:
        """Separate the values that were followed. `call` has the step's decoded arguments."""
        self._follow_again(call, call_bytes)
        outside = self._outside_references(call)
        if sum(outside.values()) < 2:
            return []
        reach = {key: self._reachable(key) for key in outside}
        held, shared = set[int](), set[int]()
        for key, reached in reach.items():
            shared |= reached if outside[key] > 1 else reached & held
            held |= reached
        contested = {key: outside[key] for key, reached in reach.items() if not shared.isdisjoint(reached)}
        if not contested:
            return []
        followed = self._values.values()
        keys = set(filter(_is_key, chain(self._keys, followed, *map(_children, followed))))
        found = _search(states, contested, self._values.keys(), keys)
        if found is None:
            return separate_all(states, shared)
        places, earlier = [], set[int]()
        for position in range(len(states)):
            own = [(place, reach[key]) for place, key in found if place.state == position]
            places += [place for place, reached in own if not earlier.isdisjoint(reached)]
            earlier.update(*(reached for _, reached in own))
        copy_at(states, places)
        return places

    def _follow_again(self, call: msgspec.Struct | None, call_bytes: int) -> None:
        """The step may have added parts to the values since it handed them over."""
        allowance = _VALUES_PER_CROSSING + call_bytes
        earlier, self._values, self._postponed = self._values | self._postponed, {}, {}
        for key, value in earlier.items():
            if key not in self._values and not self._follow(value, allowance):
                self.is_partial = True
        if call is not None and self._values:
            self._follow(call, allowance)

    def _outside_references(self, call: object) -> dict[int, int]:
        """By `id`, how many references a value has besides those from the other followed values."""
        counts = dict(zip(self._values, reference_counts(list(self._values.values())), strict=True))
        counts.pop(id(call), None)
        for value in self._values.values():
            for key in map(id, _children(value)):
                if key in counts:
                    counts[key] -= 1
        return {key: count - _ONLY_LISTED for key, count in counts.items() if count > _ONLY_LISTED}

    def _reachable(self, key: int) -> set[int]:
        """The `id` of each mutable value in the value that has the `id` `key`."""
        found, todo = {key}, [key]
        while todo:
            new = (self._values.keys() & map(id, _children(self._values[todo.pop()]))) - found
            found |= new
            todo += new
        return {each for each in found if can_change(type(self._values[each]))}


def _search(
    states: Sequence[State], wanted: dict[int, int], followed: Collection[int], keys: set[Any]
) -> list[tuple[Place, int]] | None:
    """Find all references to some values, or return None. `wanted` has their numbers by `id`.

    A step mostly stores a value at the end of a container, or under one of the `keys` that it uses.
    """
    found, missing, latest = [], sum(wanted.values()), _LATEST_ITEMS + len(wanted)
    todo = deque[tuple[int, Path, bool, Any]]((position, (), False, state) for position, state in enumerate(states))
    seen = set[int]()
    for _ in range(_VISITS_MAX + len(wanted)):
        if not todo:
            break
        position, path, is_fixed, holder = todo.popleft()
        for key, value in _likely_slots(holder, latest, keys) if path else _slots(holder):
            ends = is_fixed or key is _FIXED
            if id(value) in wanted:
                found.append((Place(position, path if ends else (*path, key)), id(value)))
                missing -= 1
            elif _has_parts(type(value)) and id(value) not in followed and id(value) not in seen:
                seen.add(id(value))
                todo.append((position, path if ends else (*path, key), ends, value))
        if missing == 0:
            return found
    return None


def _is_key(value: Any) -> bool:
    return type(value) in _KEYS or (type(value) is tuple and _KEYS.issuperset(map(type, value)))


def _likely_slots(holder: Any, latest: int, keys: set[Any]) -> Iterable[tuple[Any, Any]]:
    if isinstance(holder, dict):
        known = holder.keys() & keys if len(holder) < len(keys) else filter(holder.__contains__, keys)
        return [(key, holder[key]) for key in dict.fromkeys(chain(known, islice(reversed(holder), latest)))]
    if isinstance(holder, list | deque):
        indexes = range(len(holder))
        return [(index, holder[index]) for index in dict.fromkeys(chain(indexes[: -latest - 1 : -1], indexes[:1]))]
    return islice(_slots(holder), _VALUES_PER_CROSSING)


def separate_all(states: Sequence[State], only: set[int] | None = None) -> list[Place]:
    """Separate the values that `states` share, or those of them whose `id` is in `only`."""
    places, earlier = list[Place](), set[int]()
    for position, state in enumerate(states):
        own = {name: _mutable_parts(value, only) for name, value in state.items()}
        for name, found in own.items():
            if not earlier.isdisjoint(found):
                places += (Place(position, path) for path in _paths_to(earlier, name, state[name]))
        earlier.update(*own.values())
    copy_at(states, places)
    return places


def _mutable_parts(value: Any, only: set[int] | None) -> set[int]:
    """Values of one type are handled together, which keeps the loops in C."""
    found, seen, todo = set[int](), set[int](), [[value]]
    while todo:
        values = todo.pop()
        for kind in filter(_has_parts, kinds := set(map(type, values))):
            same = values if len(kinds) == 1 else [each for each in values if type(each) is kind]
            if not seen.isdisjoint(map(id, same)):  # an invalid state may contain itself
                same = [each for each in same if id(each) not in seen]
            if can_change(kind):
                seen.update(map(id, same))
                found.update(map(id, same) if only is None else only.intersection(map(id, same)))
            with suppress(AttributeError):  # a field is unset, which a snapshot reports
                todo += (list(inside) for _, inside in parts(kind, same))
    return found


def _paths_to(wanted: set[int], name: str, attribute: Any) -> Iterator[Path]:
    todo: list[tuple[Path, bool, Any]] = [((name,), False, attribute)]
    seen = set[int]()
    while todo:
        path, is_fixed, value = todo.pop()
        if id(value) in wanted:
            yield path
        elif id(value) not in seen:
            if can_change(type(value)):
                seen.add(id(value))
            for key, part in _slots(value):
                if _has_parts(type(part)):
                    ends = is_fixed or key is _FIXED
                    todo.append((path if ends else (*path, key), ends, part))


def copy_at(states: Sequence[State], places: Iterable[Place]) -> None:
    """Replace the values at `places` by copies. Raises `LookupError` or `AttributeError`."""
    copiers: dict[int, Copier] = {}
    originals = []  # a copier knows them by their `id`
    for position, (*steps, last) in dict.fromkeys(places):
        holder: Any = states[position]
        for key in steps:
            holder = _part(holder, key)
        originals.append(value := _part(holder, last))
        copy = copiers.setdefault(position, DeepCopier()).one(value)
        if isinstance(holder, dict | list | deque):
            holder[last] = copy
        else:  # the class's own `__setattr__` may validate
            put: Any = msgspec.structs.force_setattr if isinstance(holder, msgspec.Struct) else object.__setattr__
            put(holder, last, copy)


def _part(holder: Any, key: Any) -> Any:
    if isinstance(holder, dict) and key not in holder:  # a `defaultdict` would add it
        raise KeyError(key)
    return holder[key] if isinstance(holder, dict | list | deque) else getattr(holder, key)


def _slots(value: Any) -> Iterable[tuple[Any, Any]]:
    """The parts of `value`, each with the key under which it can be assigned."""
    if isinstance(value, dict):
        return chain(value.items(), ((_FIXED, key) for key in value if _has_parts(type(key))))
    if isinstance(value, list | deque):
        return enumerate(value)
    if (names := records.field_names(type(value))) and can_change(type(value)):
        return [(name, getattr(value, name, None)) for name in names]
    return ((_FIXED, each) for each in _children(value))


def _children(value: Any) -> Collection[Any]:
    found: Collection[Any] = _READERS[type(value)](value)
    return found


def _has_parts(cls: type) -> bool:
    return _READERS[cls] is not None


class _Readers(dict[type, Any]):
    """For each class, the function that returns the parts of a value.

    It is None for a class whose values neither are mutable nor can contain a mutable value.
    """

    def __missing__(self, cls: Any) -> Any:
        if len(self) >= _CLASSES_MAX:
            self.clear()
        found = self[cls] = _reader(cls)
        return found


_READERS: Final = _Readers()


def _reader(cls: Any) -> Callable[[Any], Collection[Any]] | None:
    if issubclass(cls, dict):
        return lambda value: [*value.values(), *value]
    if issubclass(cls, _CONTAINERS):
        return tuple
    if issubclass(cls, Replicated) and not cls._replog_is_value:
        return None
    if not (records.is_record(cls) or can_change(cls)):
        return None
    names = records.field_names(cls)
    return lambda value: [*map(getattr, repeat(value), names, repeat(None))]
