"""Shapes: portable schemas of types, which describe their valid encodings.

Nodes exchange the shapes of their commands' parameters (`replog.objects.evolution.versions`). A
node can then validate a call of another application version exactly as that version would, without
having its classes.

A shape is a list of a type name, its constraints and the nested shapes::

    ["List", {"max_length": 3}, ["Map", {}, ["what", true, ["Str", {}]]]]
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, Final, Literal, Union
from uuid import UUID

import msgspec
from msgspec import inspect as types

from replog.objects.declarations import declared
from replog.objects.encoding import tags
from replog.objects.encoding.defaults import default_text, field_defaults

Shape = list[Any]
RECORDS: Final = ("Map", "Fields")
"""The shapes with named fields, which are encoded as a map and as an array."""


class Command(msgspec.Struct, array_like=True):
    """A command's signature, as announced to other nodes."""

    since: int
    """The application version that introduced the command."""
    positional: list[Shape] = []
    """The shapes of the positional parameters."""
    named: dict[str, Shape] = {}
    """The shapes of the keyword-only parameters."""
    optional: list[int] = []
    """The positions of the parameters with defaults."""

    def extends(self, old: Command) -> bool:
        """Whether this version of the command can read each call of the `old` one."""
        added = range(len(old.positional), len(self.positional))
        added_names = [at for at, name in enumerate(self.named, len(self.positional)) if name not in old.named]
        return (
            len(old.positional) <= len(self.positional)
            and old.named.keys() <= self.named.keys()
            and {*added, *added_names} <= set(self.optional)
            and all(map(extends, self.positional, old.positional))
            and all(extends(self.named[name], shape) for name, shape in old.named.items())
        )

    def with_names(self, positional: Sequence[str]) -> Shape:
        """The parameters as a record. Those beyond the names `positional` are numbered."""
        names = [positional[at] if at < len(positional) else f"#{at + 1}" for at in range(len(self.positional))]
        fields = zip((*names, *self.named), (*self.positional, *self.named.values()), strict=True)
        return ["Map", {}, *([name, at not in self.optional, shape] for at, (name, shape) in enumerate(fields))]

    def read(self, arguments: Sequence[Any]) -> list[Any] | None:
        """Validate a call's arguments and drop what this signature ignores; None if invalid."""
        fields = [[f"{at}", True, each] for at, each in enumerate((*self.positional, *self.named.values()))]
        shape = ["Fields", {"forbids": True}, *fields]
        try:
            if any(tags.tag_names(arguments)):
                msgspec.msgpack.decode(tags.untagged(tags.write(arguments)), type=type_of(shape))
                return list(arguments)
            call = msgspec.msgpack.decode(tags.write(arguments), type=type_of(shape))
            read: list[Any] = msgspec.msgpack.decode(msgspec.msgpack.encode(call))
        except (TypeError, ValueError, RecursionError):  # msgspec's errors are among them
            return None
        return read


_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")
_SIMPLE: Final[dict[str, Any]] = {
    "None": None,
    "Bool": bool,
    "Int": int,
    "Float": float,
    "Str": str,
    "Bytes": bytes,
    "ByteArray": bytearray,
    "MemoryView": memoryview,
    "DateTime": datetime,
    "Time": time,
    "Date": date,
    "TimeDelta": timedelta,
    "UUID": UUID,
    "Decimal": Decimal,
}
"""Any other type name is not validated."""
_OF_MANY: Final = ("VarTuple", "Set", "FrozenSet")
"""These share one encoding. All are read as tuples, which can also hold unhashable items."""


def field_shapes(record: Shape) -> dict[str, Shape]:
    """The shape of each field of a record, by name."""
    _type_name, _constraints, *fields = record
    return {name: shape for name, _is_required, shape in fields}


def shape_of(hint: types.Type, inside: tuple[type, ...] = (), *, with_declarations: bool = False) -> Shape:
    """The shape of `hint`. Types with equal encodings have equal shapes, in any Python process.

    `with_declarations` adds to the constraints what matters only between versions: the renamed and
    removed fields of a record, its defaults, and the names of an enum's members.
    """
    nested = partial(shape_of, with_declarations=with_declarations)
    limits = {name: value for name in _LIMITS if (value := getattr(hint, name, None)) is not None}
    word = type(hint).__name__.removesuffix("Type")
    match hint:
        case types.Metadata():
            return nested(hint.type, inside)
        case types.StructType() | types.DataclassType() | types.TypedDictType() | types.NamedTupleType():
            if hint.cls in inside:
                return ["Same", {}, len(inside) - inside.index(hint.cls)]
            fields: list[Any] = [
                [each.encode_name, each.required, nested(each.type, (*inside, hint.cls))] for each in hint.fields
            ]
            if isinstance(hint, types.StructType):
                limits = {"tag_field": hint.tag_field, "tag": hint.tag, "forbids": hint.forbid_unknown_fields}
                limits = {name: value for name, value in limits.items() if value}
            elif isinstance(hint, types.NamedTupleType):
                limits = {"forbids": True}
            if with_declarations:
                names = {each.name: each.encode_name for each in hint.fields}
                limits |= declared(hint.cls).limits(getattr(hint.cls, "__name__", "a class"), names)
                containers = [name for name, field in zip(names, fields, strict=True) if _is_container(field[2])]
                defaults = field_defaults(hint.cls, containers)
                limits |= default_limits({names[name]: defaults[name] for name in names if name in defaults})
            is_list = getattr(hint, "array_like", isinstance(hint, types.NamedTupleType))
            return ["Fields" if is_list else "Map", limits, *fields]
        case types.UnionType():
            return ["Union", {}, *sorted((nested(each, inside) for each in hint.types), key=repr)]
        case types.TupleType():
            return ["Tuple", {}, *(nested(each, inside) for each in hint.item_types)]
        case types.DictType():
            return ["Dict", limits, nested(hint.key_type, inside), nested(hint.value_type, inside)]
        case types.CollectionType():
            return [word, limits, nested(hint.item_type, inside)]
        case types.EnumType():
            values = {each.name: each.value for each in hint.cls}
            return ["Literal", {"names": values} if with_declarations else {}, *sorted(values.values(), key=repr)]
        case types.LiteralType():
            return ["Literal", {}, *sorted(hint.values, key=repr)]
    return [word, limits]


def _is_container(shape: Shape) -> bool:
    word, _, *parts = shape
    return any(map(_is_container, parts)) if word == "Union" else word in (*RECORDS, *_OF_MANY, "List", "Tuple", "Dict")


def default_limits(defaults: Mapping[str, Any]) -> dict[str, Any]:
    """The entry for a record's defaults, as text."""
    found = {name: text for name, default in defaults.items() if (text := default_text(default))}
    return {"defaults": found} if found else {}


def extends(new: Shape, old: Shape) -> bool:
    """Whether every value of the `old` shape is also valid for the `new` one."""
    (word, limits, *parts), (old_word, old_limits, *old_parts) = new, old
    if new == old or word == "Any":
        return True
    if word == "Union":
        return all(any(extends(part, each) for part in parts) for each in (old_parts if old_word == word else [old]))
    if word != old_word or limits != old_limits or word == "Same":
        return False
    if word == "Literal":
        return all(value in parts for value in old_parts)
    if word in RECORDS:  # array-like fields match by position
        fields = {name if word == "Map" else at: field for at, (name, *field) in enumerate(parts)}
        before = {name if word == "Map" else at: field for at, (name, *field) in enumerate(old_parts)}
        return before.keys() <= fields.keys() and all(
            extends(shape, before[name][1]) and (before[name][0] or not is_required)
            if name in before
            else not is_required
            for name, (is_required, shape) in fields.items()
        )
    return len(parts) == len(old_parts) and all(map(extends, parts, old_parts))


def type_of(shape: Shape) -> Any:
    """Build a type that accepts the encodings of `shape`. Recursive references accept anything."""
    word, limits, *parts = shape
    if word in RECORDS:
        return _structure(word == "Fields", limits, parts)
    found: Any
    if word in _SIMPLE:
        found = _SIMPLE[word]
    elif word == "Union":
        found = Union[tuple(map(type_of, parts))]  # noqa: UP007 - they are known at run time only
    elif (
        word == "Literal" and parts and all(type(each) is int and each > 0 and each.bit_count() == 1 for each in parts)
    ):
        found = Annotated[int, msgspec.Meta(ge=0)]  # it may be a `Flag`, whose combinations are not listed
    elif word == "Literal":
        found = Literal[tuple(parts)]
    elif word == "Tuple":
        found = tuple[tuple(map(type_of, parts))]  # type: ignore[misc]  # they are known at run time only
    elif word == "Dict":
        found = dict[tuple(map(type_of, parts))]  # type: ignore[misc]  # as above
    elif word in _OF_MANY:
        found = tuple[type_of(parts[0]), ...]  # type: ignore[misc]  # as above
    elif word == "List":
        found = list[type_of(parts[0])]  # type: ignore[misc]  # as above
    else:
        return Any
    return Annotated[found, msgspec.Meta(**limits)] if limits and word != "Literal" else found


def _structure(is_list: bool, limits: dict[str, Any], fields: list[Any]) -> type[msgspec.Struct]:
    """Build a `Struct` for a record's fields. Omitted optional fields stay `UNSET`."""
    found: list[Any] = []
    for number, (name, is_required, shape) in enumerate(fields):
        hint = type_of(shape)
        optional = (hint | msgspec.UnsetType, msgspec.field(name=name, default=msgspec.UNSET))
        found.append((f"_{number}", *((hint, msgspec.field(name=name)) if is_required else optional)))
    return msgspec.defstruct(
        "Foreign",
        found,
        frozen=True,  # it may be the key of a dict
        array_like=is_list,
        kw_only=True,
        tag_field=limits.get("tag_field"),
        tag=limits.get("tag"),
        forbid_unknown_fields=limits.get("forbids", False),
    )
