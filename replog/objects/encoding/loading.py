"""Builds records from their stored fields, which no hook of their class may recompute.

A `__post_init__` has run when a command created the value. Running it again would apply today's tax
rate to last year's invoice. It is still needed for what is not stored: an attribute that is no
field, or a field that a release has added. Then it runs, and the stored fields are put back.

All records at one path are built together, field by field, which keeps the loops in C.
"""

from __future__ import annotations

import dis
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from inspect import getattr_static, isfunction, ismemberdescriptor
from itertools import pairwise, repeat
from typing import Any, Final

import msgspec

from replog.objects.encoding import records, scalars
from replog.objects.encoding.tags import Tagged

Columns = dict[str, list[Any]]
"""The values of each stored field, with one item for each record."""
_IMMUTABLE: Final = frozenset({str, int, float, bool, bytes, type(None)})
_set_class: Final = vars(object)["__class__"].__set__


def runs_code(cls: Any) -> bool:
    """Whether msgspec could run the application's code when it decodes a value of `cls`."""
    if issubclass(cls, Enum):
        return getattr_static(cls, "_missing_") is not vars(Enum)["_missing_"]
    has_validator = any(each.validator or each.converter for each in getattr(cls, "__attrs_attrs__", ()))
    return records.is_record(cls) and bool(records.post_init(cls) or has_validator or setters(cls))


def load_records(
    cls: Any, columns: Columns, count: int, decode_again: Callable[[str, int], tuple[Any, Any]], *, is_state: bool
) -> list[Any]:
    """Return `count` records. `decode_again` returns a new copy of a field, and its tree."""
    if _is_plain_model(cls) and columns.keys() - {records.UNSET_KEY} == {*records.field_names(cls)}:
        return _models(cls, columns, count)
    if not records.is_record(cls) or records.is_model(cls):
        return [records.build(cls, each) for each in _rows(columns, count)]
    made = _assembled(cls, columns, count)
    hook, is_complete = records.post_init(cls), len(columns) == len(records.field_names(cls))
    if hook is None or (is_complete and is_state and not _may_have_unstored(cls)):
        return made
    before = {name: _contents(each) for name, each in columns.items() if not _IMMUTABLE.issuperset(map(type, each))}
    for record in made:
        try:
            hook(record)
        except Exception:
            # A stricter validation concerns new values only. But an incomplete value is unusable.
            unstored = _assigned_names(cls) - columns.keys()
            if any(name in records.field_names(cls) or not hasattr(record, name) for name in unstored):
                raise
    for name, column in columns.items():
        if name in before and (after := _contents(column)) != before[name]:  # the hook has changed values in place
            column[:] = [
                it if after[at] == before[name][at] else _completed(it, *decode_again(name, at))
                for at, it in enumerate(column)
            ]
        _assign(cls, made, name, column)
    return made


def _completed(changed: Any, stored: Any, tree: Any) -> Any:
    """Give the records in `stored` what a hook has put in `changed`, where `tree` has nothing."""
    cls, tree = type(stored), tree.content if type(tree) is Tagged else tree
    if cls is not type(changed):
        return stored
    if records.is_record(cls) and type(tree) is dict:
        encoded = dict(zip(records.field_names(cls), getattr(cls, "__struct_encode_fields__", ()), strict=False))
        for name in dict.fromkeys((*records.field_names(cls), *getattr(changed, "__dict__", ()))):
            if (key := encoded.get(name, name)) in tree:
                _completed(getattr(changed, name), getattr(stored, name), tree[key])
            else:
                _assign(cls, [stored], name, [getattr(changed, name)])
    elif isinstance(stored, dict) and type(tree) is dict:
        deque(map(_completed, map(changed.get, stored), stored.values(), tree.values()), 0)
    elif isinstance(stored, list | tuple | deque) and type(tree) is list:
        deque(map(_completed, changed, stored, tree), 0)
    return stored


def _rows(columns: Columns, count: int) -> Iterator[dict[str, Any]]:
    rows = zip(*columns.values(), strict=True) if columns else repeat((), count)
    return map(dict, map(zip, repeat(columns), rows))


@records.cached_per_class
def _is_plain_model(cls: Any) -> bool:
    """Whether `cls` is a pydantic model without private attributes or its own way to be created."""
    if not records.is_model(cls) or cls.__private_attributes__ or cls.__new__ is not object.__new__:
        return False
    return bool(cls.__setstate__.__module__ == "pydantic.main")


def _models(cls: Any, columns: Columns, count: int) -> list[Any]:
    """`records.build` for plain models that have all their fields, and no extra ones."""
    names, made = records.field_names(cls), list(map(object.__new__, repeat(cls, count)))
    parts = {
        "__dict__": _rows({name: columns[name] for name in names}, count),
        "__pydantic_fields_set__": map({*names}.difference, columns.get(records.UNSET_KEY, repeat(()))),
        "__pydantic_extra__": _rows({}, count) if cls.model_config.get("extra") == "allow" else repeat(None),
        "__pydantic_private__": repeat(None),
    }
    for name, values in parts.items():
        deque(map(object.__setattr__, made, repeat(name), values), 0)
    return made


def _assembled(cls: Any, columns: Columns, count: int) -> list[Any]:
    if issubclass(cls, msgspec.Struct):
        plain = _without_hook(cls)
        made = [plain(**each) for each in _rows(columns, count)]
        deque(map(_set_class, made, repeat(cls)), 0)
        return made
    made = list(map(object.__new__, repeat(cls, count)))
    for name in records.field_names(cls):
        column = columns[name] if name in columns else list(map(records.decoding_defaults(cls)[name].make, made))
        _assign(cls, made, name, column)
    return made


def _assign(cls: Any, made: list[Any], name: str, column: list[Any]) -> None:
    put: Any = msgspec.structs.force_setattr if issubclass(cls, msgspec.Struct) else object.__setattr__
    deque(map(put, made, repeat(name), column), 0)
    if name in setters(cls):  # it may have converted the value
        for record, value in zip(made, column, strict=True):
            if name in getattr(record, "__dict__", ()) and getattr(record, name) is vars(record)[name]:
                vars(record)[name] = value


class _Unregistered:
    __slots__ = ()

    def __init_subclass__(cls) -> None:
        """Keep the application's own hook, which may register its subclasses, from running."""


@records.cached_per_class
def _without_hook(cls: Any) -> Any:
    """A struct can be created only by its constructor, which calls the hook."""
    if records.post_init(cls) is None:
        return cls
    return type(cls)(cls.__name__, (_Unregistered, cls), {"__post_init__": lambda _: None, "__module__": __name__})


@records.cached_per_class
def setters(cls: Any) -> frozenset[str]:
    """Return the fields that a descriptor or a property stores."""
    found = {name: getattr_static(cls, name, None) for name in records.field_names(cls)}
    return frozenset(name for name, it in found.items() if hasattr(type(it), "__set__") and not ismemberdescriptor(it))


@records.cached_per_class
def _may_have_unstored(cls: Any) -> bool:
    """A mutable record in a valid state has only fields in its `__dict__`; see `survey`."""
    slots = {name for base in cls.__mro__ for name, each in vars(base).items() if ismemberdescriptor(each)}
    others = (slots | _assigned_names(cls)).difference(records.field_names(cls))
    return bool(others or _assigns_to_parts(cls) or (cls.__dictoffset__ and records.is_frozen(cls)))


@records.cached_per_class
def _assigned_names(cls: Any) -> frozenset[str]:
    """Return the attributes that the hook, or a method that it names, visibly assigns."""
    return frozenset(name for name, _, is_own in _assignments(cls) if is_own)


def _assigns_to_parts(cls: Any) -> bool:
    """Whether the hook may complete the records inside its fields."""
    return any(not is_own and ("LOAD_FAST" in load or load == "LOAD_ATTR") for _, load, is_own in _assignments(cls))


def _assignments(cls: Any) -> Iterator[tuple[str, str, bool]]:
    """Yield each attribute, the operation that loads its owner, and whether that is the record."""
    methods = ["__post_init__", "__attrs_post_init__"]
    for name in methods:
        for code in (each.__code__ for base in cls.__mro__ if isfunction(each := vars(base).get(name))):
            methods += set(code.co_names).difference(methods)
            has_setattr = any("setattr" in each for each in code.co_names)
            for before, each in pairwise(dis.get_instructions(code)):
                # The name is a text in `object.__setattr__(self, "name", value)`.
                is_text = each.opname == "LOAD_CONST" and type(each.argval) is str and each.argval.isidentifier()
                owner = before.argval[-1] if "LOAD_FAST" in before.opname[1:] else before.argval  # it may load two
                is_own = owner in (*code.co_varnames[:1], "__dict__")
                if each.opname == "STORE_ATTR" or (is_text and (is_own or has_setattr)):
                    yield each.argval, before.opname, is_own


def _contents(values: Iterable[Any]) -> list[object]:
    """Return something for each value that changes when the value does."""
    try:
        return list(map(_encode, values))
    except (TypeError, ValueError, OverflowError, AttributeError):  # a mistyped value
        return list(map(repr, values))


def _stand_in(value: Any) -> Any:
    custom = scalars.REGISTERED.get(type(value))
    return repr(value) if custom is None else custom.encode(value)


_encode: Final = msgspec.msgpack.Encoder(enc_hook=_stand_in).encode
