"""Copies and compares the values of a state, whether they are stored or part of a working copy."""

from __future__ import annotations

from collections import OrderedDict, defaultdict, deque
from collections.abc import Collection
from contextlib import suppress
from copy import deepcopy
from datetime import date, timedelta
from enum import Enum, auto
from itertools import chain, repeat
from operator import attrgetter, is_
from typing import Any, Final

from replog.objects.copying import IMMUTABLE
from replog.objects.encoding import records, scalars
from replog.objects.encoding.canonical import comparable
from replog.objects.encoding.converters import FROZEN_MAPPINGS, MAPPINGS, Mismatch
from replog.objects.encoding.loading import setters
from replog.objects.encoding.survey import DEPTH_MAX, can_change
from replog.objects.replicated import Replicated
from replog.objects.transactions.layouts import FrozenMapLayout, Layout, RecordLayout

EQUAL_IS_SAME: Final = frozenset({str, int, bool, bytes, type(None), date, timedelta})
"""Unlike 0.0 and -0.0, or one instant in two time zones, equal values of these are the same."""
_CLASSES_MAX: Final = 10_000


class Kind(Enum):
    """How the values of a class without a `Layout` are handled."""

    ATOM = auto()
    """They are shared, because they are immutable, or because no state can hold them anyway."""
    MAPPING = auto()
    SEQUENCE = auto()
    SET = auto()
    FROZEN_SET = auto()
    OPAQUE = auto()
    """They may change in unknown ways, so each call copies and compares them as a whole."""


ATOM, MAPPING, SEQUENCE, SET, FROZEN_SET, OPAQUE = Kind


class _Kinds(dict[type, Kind | Layout]):
    def __missing__(self, cls: Any) -> Kind | Layout:
        if len(self) >= _CLASSES_MAX:
            self.clear()
        found = self[cls] = _kind_of(vars(cls).get("_replog_plain", cls))
        return found


KINDS: Final = _Kinds()
"""By class. A container of a working copy has the kind of its plain class."""


def _kind_of(cls: Any) -> Kind | Layout:
    if cls in scalars.REGISTERED:
        return OPAQUE if can_change(cls) or records.is_record(cls) else ATOM
    if issubclass(cls, Replicated):  # it may be a dataclass too
        return ATOM
    if cls is tuple or records.is_named_tuple(cls):
        return Layout(cls)
    if cls in FROZEN_MAPPINGS:
        return FrozenMapLayout(cls)
    if records.is_record(cls) and not issubclass(cls, Enum):
        return OPAQUE if setters(cls) else RecordLayout(cls)
    containers = {list: SEQUENCE, deque: SEQUENCE, set: SET, frozenset: FROZEN_SET, bytearray: OPAQUE}
    return MAPPING if cls in MAPPINGS else containers.get(cls, ATOM)


def parts_of(container: Any) -> Collection[Any]:
    """The values of a mapping, or the items of a sequence. Reading them touches none."""
    if isinstance(container, dict):
        return (OrderedDict if isinstance(container, OrderedDict) else dict).values(container)
    return list.copy(container) if isinstance(container, list) else list(deque.__iter__(container))


def empty_like(container: Any) -> Any:
    """Return an empty container of the plain class of `container`, with its options."""
    cls = container.__class__
    return (
        cls(container.default_factory) if cls is defaultdict else cls((), container.maxlen) if cls is deque else cls()
    )


def are_immutable(values: Collection[Any], *, as_keys: bool = False) -> bool:
    """Whether a call may get the stored `values` themselves.

    A `frozenset` counts only in a key, since elsewhere a call must get one that has an order.
    """
    if IMMUTABLE.issuperset(map(type, values)):
        return True
    classes = set(map(type, values))
    for cls in classes - IMMUTABLE:
        if (kind := KINDS[cls]) is ATOM:
            continue
        same: Collection[Any] = values if len(classes) == 1 else [each for each in values if type(each) is cls]
        if kind is FROZEN_SET and as_keys:
            inside = list(chain.from_iterable(same))
        elif isinstance(kind, Layout) and kind.is_frozen:
            inside = list(chain.from_iterable(same if issubclass(cls, tuple) else map(kind.read, same)))
        else:
            return False
        if not are_immutable(inside, as_keys=as_keys):
            return False
    return True


def plain_copy(value: Any, depth: int = 0, is_strict: bool = False) -> Any:
    """Return a deep copy of `value` that has only plain containers, and no alias.

    Raises `Mismatch` for a cycle or a deleted field, and with `is_strict` for an attribute of a
    record that is no field.
    """
    if (kind := KINDS[type(value)]) is ATOM:
        return value
    if depth >= DEPTH_MAX:
        raise Mismatch(f"the value contains itself, or is nested more than {DEPTH_MAX} deep")
    if isinstance(kind, Layout):
        parts = read_parts(kind, value)
        if is_strict and (others := kind.others(value)):
            raise Mismatch(f"`{min(others)}` is not a field of {kind.cls.__name__} and would be lost; declare it")
        if IMMUTABLE.issuperset(map(type, parts)):
            return value if kind.is_frozen else kind.build(value, parts)
        return kind.build(value, list(map(plain_copy, parts, repeat(depth + 1), repeat(is_strict))))
    if kind is OPAQUE:
        with suppress(Exception):  # a class that forbids copies is usually immutable
            return deepcopy(value)
        return value
    items = list(value) if kind is SET or kind is FROZEN_SET else parts_of(value)
    if not IMMUTABLE.issuperset(map(type, items)):
        items = list(map(plain_copy, items, repeat(depth + 1), repeat(is_strict)))
    if kind is MAPPING:
        keys = value if IMMUTABLE.issuperset(map(type, value)) else list(map(plain_copy, value, repeat(depth + 1)))
        made = empty_like(value)
        (OrderedDict if type(made) is OrderedDict else dict).update(made, zip(keys, items, strict=True))
        return made
    return deque(items, value.maxlen) if isinstance(value, deque) else value.__class__(items)


def read_parts(layout: Layout, value: Any) -> list[Any]:
    """`Layout.read`, which raises `Mismatch` for a deleted field."""
    try:
        return layout.read(value)
    except (AttributeError, KeyError) as error:
        raise Mismatch(f"a field of {layout.cls.__name__} was deleted ({error}); set it to None instead") from None


def is_same(one: Any, stored: Any) -> bool:
    """Whether no command could tell `one` from the stored value, apart from identity.

    The answer is the same on all nodes. It calls no `__eq__` of the application.
    """
    if one is stored:
        return True
    cls = type(stored)
    if cls in EQUAL_IS_SAME:
        return type(one) is cls and bool(one == stored)
    kind = KINDS[cls]
    if KINDS[type(one)] is not kind or one.__class__ is not cls:
        return False
    if isinstance(kind, Layout):
        is_alike = kind.have_same_names(one, stored) and kind.others(one).keys() == kind.others(stored).keys()
        return is_alike and are_same(read_parts(kind, one), read_parts(kind, stored))
    if kind is ATOM or kind is OPAQUE:
        return is_same(*map(_description, (one, stored)))
    if len(one) != len(stored) or not have_same_options(one, stored):
        return False
    if kind is SET or kind is FROZEN_SET:
        return are_same(sorted(one, key=sorting_key), sorted(stored, key=sorting_key))
    return (kind is SEQUENCE or are_same(list(one), list(stored))) and are_same(parts_of(one), parts_of(stored))


def are_same(values: Collection[Any], stored: Collection[Any]) -> bool:
    """`is_same` for each pair of two collections of one length."""
    if all(map(is_, values, stored)):
        return True
    if len(classes := {*map(type, values), *map(type, stored)}) == 1 and len(stored) > 1:
        (cls,) = classes
        if cls in EQUAL_IS_SAME:
            return list(values) == list(stored)
        if isinstance(kind := KINDS[cls], RecordLayout) and not records.is_model(cls):
            with suppress(AttributeError):  # `is_same` names the deleted field
                getters = map(attrgetter, kind.names(None))
                columns = (are_same(list(map(each, values)), list(map(each, stored))) for each in getters)
                sizes = {*map(len, map(vars, chain(values, stored)))} if cls.__dictoffset__ else set()
                if len(sizes) <= 1 and not kind.others(next(iter(values))):
                    return all(columns)
    return all(map(is_same, values, stored))


def have_same_options(one: Any, other: Any) -> bool:
    """Whether two containers of one class agree in `maxlen` and `default_factory`."""
    if isinstance(other, deque):
        return bool(one.maxlen == other.maxlen)
    return not isinstance(other, defaultdict) or one.default_factory is other.default_factory


def _description(value: Any) -> Any:
    """A standard value that differs whenever two values of one class without parts do."""
    if (custom := scalars.REGISTERED.get(type(value))) is not None:
        with suppress(Exception):  # the check of the annotation reports it
            return custom.encode(value)
    elif records.is_record(type(value)) and not isinstance(value, Enum):
        return dict(records.values_of(value))
    elif type(value) in scalars.CLOCK_TYPES:
        with suppress(ValueError):  # as above
            return (tag := scalars.tagged(value)).content, tag.details
    elif type(value).__module__.startswith("pydantic"):  # a secret or a URL
        return getattr(value, "get_secret_value", value.__str__)()
    elif type(value) in IMMUTABLE or type(value) is bytearray:
        return repr(value)
    return id(value)


def sorting_key(member: Any) -> tuple[Any, ...]:
    """Orders the members of a set alike in every process: numbers, strings, and then the rest."""
    cls = type(member)
    if cls is str:
        return 1, member
    if cls is int or cls is bool or (cls is float and member == member):
        return 0, member
    if isinstance(member, tuple):
        return 2, *map(sorting_key, member)
    try:
        return 3, cls.__name__, comparable(member)
    except (TypeError, ValueError, OverflowError):  # the command that stores it will fail
        return 4, repr(member)
