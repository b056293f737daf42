"""`Copier`: a deep copy for the state of replicated objects.

It is several times faster than `copy.deepcopy`, because it shares immutable values and copies flat
containers in C. It never runs a class's `__init__` or `__post_init__`.
"""

from __future__ import annotations

import copy
import gc
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from enum import Enum
from operator import is_
from typing import Any, Final

import msgspec

from replog.objects.encoding import records
from replog.objects.encoding.converters import MAPPINGS, PLAIN
from replog.objects.encoding.scalars import BY_CLASS

IMMUTABLE: Final = PLAIN | {*BY_CLASS} - {bytearray}


@contextmanager
def without_collections() -> Iterator[None]:
    """Decoding and copying create no cycles, and collections would take most of their time."""
    was_enabled = gc.isenabled()
    if was_enabled:  # otherwise another thread may be about to enable it
        gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class Copier:
    """Copies values. One that is referenced twice is copied once."""

    def __init__(self) -> None:
        self.copies: dict[int, Any] = {}
        """By the `id` of the original, which must outlive the copier."""

    def attributes(self, instance: object) -> dict[str, Any]:
        """Copy `vars(instance)`."""
        state = vars(instance)
        return dict(zip(state, self.each(list(state.values())), strict=True))

    def each(self, values: list[Any]) -> list[Any]:
        """Copy the items of a container. `values` is a temporary list of them."""
        return [value if type(value) in IMMUTABLE else self.one(value) for value in values]

    def one(self, value: Any) -> Any:
        found = self.copies.get(id(value))
        return _method_for(type(value))(self, value) if found is None else found

    def _shared(self, value: Any) -> Any:
        return value

    def _flat(self, value: Any) -> Any:
        made = self.copies[id(value)] = value.copy()
        return made

    def _set(self, value: Any) -> Any:
        if _are_immutable(value):
            return self._flat(value)
        members = self.each(list(value))
        if all(map(is_, members, value)):
            return self._flat(value)  # which keeps the order of a frozenset
        made = self.copies[id(value)] = type(value)(members)
        return made

    def _mapping(self, value: Any) -> Any:
        keeps_keys = _are_immutable(value)
        if keeps_keys and _are_immutable(value.values()):
            return self._flat(value)
        made = self.copies[id(value)] = value.copy()
        made.clear()  # only the class and the default factory remain
        keys = value if keeps_keys else self.each(list(value))
        for key, each in zip(keys, self.each(list(value.values())), strict=True):
            made[key] = each
        return made

    def _sequence(self, value: Any) -> Any:
        if _are_immutable(value):
            return self._flat(value)
        made = self.copies[id(value)] = [] if type(value) is list else deque(maxlen=value.maxlen)
        made.extend(self.each(list(value)))
        return made

    def _tuple(self, value: Any) -> Any:
        if _are_immutable(value):
            return value
        items = self.each(list(value))
        return value if all(map(is_, items, value)) else tuple.__new__(type(value), items)

    def _record(self, value: Any) -> Any:
        cls = type(value)
        names = records.field_names(cls)
        is_struct = isinstance(value, msgspec.Struct)
        put: Any = msgspec.structs.force_setattr if is_struct else object.__setattr__
        made = copy.copy(value) if is_struct else object.__new__(cls)
        if not records.is_frozen(cls):
            self.copies[id(value)] = made
        if cls.__dictoffset__:
            names = (*dict.fromkeys((*vars(value), *names)),)
        names = tuple(name for name in names if hasattr(value, name))
        fields = self.each([getattr(value, name) for name in names])
        if records.is_frozen(cls) and all(map(is_, fields, (getattr(value, name) for name in names))):
            return value
        for name, field in zip(names, fields, strict=True):
            put(made, name, field)
        return made

    def _struct(self, value: Any) -> Any:
        """The fast path of `_record` for a mutable struct without a `__dict__`."""
        if not _are_immutable(_as_tuple(value)):
            return self._record(value)
        made = self.copies[id(value)] = value.__copy__()
        return made

    def _instance(self, value: Any) -> Any:
        """The fast path of `_record` for a mutable class without slots."""
        made = self.copies[id(value)] = object.__new__(type(value))
        state = value.__dict__
        made.__dict__.update(state)  # a set inside may contain this very value, and needs its hash
        if not _are_immutable(state.values()):
            made.__dict__.update(self.attributes(value))
        return made

    def _model(self, value: Any) -> Any:
        made = self.copies[id(value)] = value.__copy__()  # has its own dicts, and its own set of field names
        for name in ("__dict__", "__pydantic_extra__", "__pydantic_private__"):
            part = getattr(made, name)
            if part and not _are_immutable(part.values()):
                keys = list(part)
                part.clear()
                part.update(zip(keys, self.each([getattr(value, name)[key] for key in keys]), strict=True))
        return made

    def _other(self, value: Any) -> Any:
        try:
            made = self.copies[id(value)] = copy.deepcopy(value)
        except Exception:  # noqa: BLE001 - a generator, for example. The next snapshot reports it.
            return value
        return made


class DeepCopier(Copier):
    """For nesting beyond the recursion limit: it continues on the stack of another thread."""

    _LEVELS_PER_THREAD: Final = 100
    _depth = 0

    def one(self, value: Any) -> Any:
        self._depth += 1
        try:
            if self._depth % self._LEVELS_PER_THREAD:
                return super().one(value)
            with ThreadPoolExecutor(1, "replog-copy") as thread:
                return thread.submit(super().one, value).result()
        finally:
            self._depth -= 1


_as_tuple: Final = msgspec.structs.astuple


def _are_immutable(values: Iterable[Any]) -> bool:
    return IMMUTABLE.issuperset(map(type, values))


@records.cached_per_class
def _method_for(cls: Any) -> Callable[[Copier, Any], Any]:
    if cls in IMMUTABLE or issubclass(cls, Enum):
        return Copier._shared
    if cls is bytearray:
        return Copier._flat
    if cls in (set, frozenset):
        return Copier._set
    if cls in MAPPINGS:
        return Copier._mapping
    if cls in (list, deque):
        return Copier._sequence
    if cls is tuple or records.is_named_tuple(cls):
        return Copier._tuple
    if records.is_model(cls):
        return Copier._model
    if not records.is_record(cls):
        return Copier._other
    if not records.is_frozen(cls):
        if issubclass(cls, msgspec.Struct):
            return Copier._record if cls.__dictoffset__ else Copier._struct
        if not any(base.__dict__.get("__slots__") for base in cls.__mro__):
            return Copier._instance
    return Copier._record
