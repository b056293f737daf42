"""The schema of an application, and the differences between two versions of a shape.

The attributes of an object and the parameters of a method are each described as a record
(`replog.objects.encoding.shapes`), so one comparison and one conversion serve them and their nested
fields.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

import msgspec

from replog.objects.encoding.shapes import RECORDS, Shape

OPAQUE_DICT: Final = "FrozenDict"
"""In schemas that release 0.18.0 has recorded, a `frozendict` has this shape, without parts."""
_ALIASES: Final = {
    "VarTuple": "List",
    "FrozenSet": "Set",
    "ByteArray": "Bytes",
    "MemoryView": "Bytes",
    OPAQUE_DICT: "Dict",
}
_LEAVES: Final = ("Literal", "Same")
"""Shapes whose parts are values, not shapes."""
_HISTORY: Final = ("renamed", "removed", "defaults")
FALLBACK: Final = "fallback"
"""The declaration on a `Literal` that names the value for all stored ones that it lacks."""
_UNTAGGED: Final = ("None", "Bool", "Int", "Float", "Str", "Bytes", "Literal", "List", "Dict", "Union", "Any")
"""The shapes whose values `Any` decodes as they were."""
_PYTHON: Final = {"Map": "record", "Fields": "named tuple", "VarTuple": "tuple", "Any": "Any", "None": "None"}


class MethodSchema(msgspec.Struct, omit_defaults=True):
    """A command or a query."""

    tag: str
    parameters: Shape
    result: Shape
    former: list[str] = []

    @property
    def key(self) -> str:
        """Identifies the signature of a call: a command's tag, or a query's name and arity."""
        return self.tag if ":" in self.tag else query_key(self.tag, len(self.parameters) - 2)


class ObjectSchema(msgspec.Struct, omit_defaults=True):
    """An object, as one version of the application defines it."""

    version: int
    """The version of the state after all migrations."""
    state: Shape
    initial: dict[str, bytes]
    """Each attribute's initial value; see `replog.objects.evolution.initial_values`."""
    methods: dict[str, MethodSchema]
    former: list[str] = []
    removed: list[str] = []
    """Commands and queries that were removed on purpose."""

    def method_name(self, name: str) -> str | None:
        """The current name of the method that is or was called `name`."""
        return _current(self.methods, name)


class Schema(msgspec.Struct, omit_defaults=True):
    """One version of an application."""

    objects: dict[str, ObjectSchema]
    removed: list[str] = []
    """Objects that were removed on purpose."""

    def object_name(self, name: str) -> str | None:
        """The current name of the object that is or was called `name`."""
        return _current(self.objects, name)

    def method(self, tag: str) -> MethodSchema | None:
        """The method of the same kind that takes over the calls with `tag`."""
        owner, name = split(tag)
        found = self.objects.get(self.object_name(owner) or "")
        method = found.methods.get(found.method_name(name) or "") if found is not None else None
        return method if method is not None and (":" in method.tag) == (":" in tag) else None

    def methods(self) -> Iterator[MethodSchema]:
        """The commands and queries of all objects."""
        return (each for owner in self.objects.values() for each in owner.methods.values())

    def removes(self, tag: str) -> bool:
        """Whether the method of `tag`, or its object, is declared as removed."""
        owner, name = split(tag)
        found = self.objects.get(self.object_name(owner) or "")
        return owner in self.removed if found is None else name in found.removed


def _current(named: Mapping[str, MethodSchema | ObjectSchema], name: str) -> str | None:
    return name if name in named else next((new for new, each in named.items() if name in each.former), None)


def split(tag: str) -> tuple[str, str]:
    """`("Flags", "put")` for the tag `Flags.put:1f0c3a`."""
    owner, _, name = tag.partition(":")[0].rpartition(".")
    return owner, name


def query_key(name: str, arity: int) -> str:
    """See `MethodSchema.key`."""
    return f"{name}/{arity}"


def names_in(record: Shape) -> list[str]:
    """The names of a record's fields, in order."""
    return [field[0] for field in record[2:]]


def current_name(record: Shape, name: str) -> str:
    """The name that `record` has for a field that was stored as `name`."""
    return str(record[1].get("renamed", {}).get(name, name))


def places(shape: Shape, path: str, *, with_former: bool = False) -> Iterator[tuple[str, Shape]]:
    """Yield all shapes in `shape` except unions, with the paths that `differences` gives them."""
    for each in members(shape):
        word, limits, *parts = each
        yield path, each
        if word in RECORDS:
            fields = {name: field for name, _, field in parts}
            fields |= {old: fields[new] for old, new in limits.get("renamed", {}).items() if with_former}
            for name, field in fields.items():
                yield from places(field, f"{path}.{name}", with_former=with_former)
        elif word not in _LEAVES:
            for part in parts:
                yield from places(part, f"{path}[]", with_former=with_former)


def bare(shape: Shape) -> Shape:
    """`shape` without declarations, which describe its history and not its values."""
    word, limits, *parts = shape
    if word in RECORDS:
        limits = {name: value for name, value in limits.items() if name not in _HISTORY}
        return [word, limits, *([name, is_required, bare(each)] for name, is_required, each in parts)]
    if word in _LEAVES:
        return [word, {name: value for name, value in limits.items() if name != FALLBACK}, *parts]
    return [word, limits, *(sorted(map(bare, parts), key=repr) if word == "Union" else map(bare, parts))]


class Difference(NamedTuple):
    """How a new shape differs from an old one at `path`, which uses the old names."""

    kind: Literal[
        "added",
        "renamed",
        "removed",
        "default",
        "widened",
        "narrowed",
        "missing",
        "required",
        "changed",
        "misread",
        "reassigned",
    ]
    """`removed` is declared and `missing` is not. `narrowed` accepts only some old values, and
    `misread` decodes them to other values. So does `reassigned`, where an enum member takes the
    value of a deleted one; it comes with `narrowed`, and is refused from cluster version 5 on.
    `widened` reads an `int` as a `float`.
    """
    path: str
    detail: str = ""
    """For `added`, the default if it is known."""

    @property
    def is_fatal(self) -> bool:
        """Whether old values cannot be read, whatever they are."""
        return self.kind in ("missing", "required", "changed", "misread")


def accepts(new: Shape, old: Shape) -> bool:
    """Whether `new` can read every value of `old`."""
    return not any(each.is_fatal or each.kind == "narrowed" for each in differences(old, new, ""))


def widens(new: Shape, old: Shape) -> bool:
    """Whether `new` has a `float` anywhere in place of an `int` of `old`."""
    return any(each.kind == "widened" for each in differences(old, new, ""))


def is_widened(new: Shape, old: Shape) -> bool:
    """Like `widens`, for the value itself and not its parts."""
    return any(_kind(each) == "Int" and (counterpart(each, new) or each)[0] == "Float" for each in members(old))


def added_defaults(old: Shape, new: Shape, path: str) -> dict[str, str]:
    """By path, the known defaults with which `new` completes the values of `old`."""
    return {each.path: each.detail for each in differences(old, new, path) if each.kind == "added" and each.detail}


def differences(old: Shape, new: Shape, path: str) -> Iterator[Difference]:
    """What happens to values of the shape `old` when they are read as `new`."""
    if old == new or (new[0] == "Any" and _is_untagged(old)):
        return
    change = f"from {describe(old)} to {describe(new)}"
    pairs = [(each, counterpart(each, new)) for each in members(old)]
    if old[0] == "Any":
        yield Difference("narrowed", path, change)
    elif new[0] == "Any":
        yield Difference("misread", path, change)
    elif not any(other for each, other in pairs if each[0] != "None" or len(pairs) == 1):
        yield Difference("changed", path, change)
    else:
        if not all(other and _keeps_values(each, other) for each, other in pairs):
            has_fallback = any(other and FALLBACK in other[1] for _, other in pairs)
            yield Difference("removed" if has_fallback else "narrowed", path, change)
        if is_widened(new, old):
            yield Difference("widened", path, change)
        for each, other in pairs:
            if other is not None and each[0] in RECORDS:
                yield from _field_differences(each, other, path)
            elif other is not None and each[0] == other[0] == "Literal":
                yield from _renumbered(each[1].get("names", {}), other[1].get("names", {}), path)
            elif other is not None and {each[0], other[0]}.isdisjoint((*_LEAVES, OPAQUE_DICT)):
                for part, new_part in zip(each[2:], other[2:], strict=True):
                    yield from differences(part, new_part, f"{path}[]")


def _is_untagged(shape: Shape) -> bool:
    word, limits, *parts = shape
    return word in _UNTAGGED and ("names" not in limits if word == "Literal" else all(map(_is_untagged, parts)))


def _renumbered(old: Mapping[str, Any], new: Mapping[str, Any], path: str) -> Iterator[Difference]:
    """The first enum member that has moved, if a stored value now stands for another member."""
    moved = {
        name: f"the value of {name} from {value!r} to {new[name]!r}"
        for name, value in old.items()
        if new.get(name, value) != value
    }
    if name := next((each for each in moved if old[each] in new.values()), None):
        yield Difference("misread", path, moved[name])
    elif name := next((each for each in moved if new[each] in old.values()), None):
        yield Difference("reassigned", path, moved[name])


def _field_differences(old: Shape, new: Shape, path: str) -> Iterator[Difference]:
    fields = {name: (is_required, shape) for name, is_required, shape in new[2:]}
    kept = [current_name(new, name) for name in names_in(old)]
    for (name, was_required, shape), now in zip(old[2:], kept, strict=True):
        where = f"{path}.{name}"
        if now not in fields:
            yield Difference("removed" if name in new[1].get("removed", ()) else "missing", where)
            continue
        if now != name:
            yield Difference("renamed", where, now)
            if kept.count(now) > 1:
                yield Difference("changed", where, f"to `{now}`, which exists too")
        if fields[now][0] and not was_required and not path.endswith("()"):  # calls contain defaults
            yield Difference("narrowed", where, "from optional to required")
        was, default = old[1].get("defaults", {}).get(name), new[1].get("defaults", {}).get(now)
        if was and default and was != default:
            yield Difference("default", where, f"from {was} to {default}")
        yield from differences(shape, fields[now][1], where)
    for name, (is_required, _) in fields.items():
        if name not in kept:
            default = new[1].get("defaults", {}).get(name, "")
            yield Difference("required" if is_required else "added", f"{path}.{name}", default)
    is_declared = all(name in fields or name in new[1].get("removed", ()) for name in kept)
    if old[0] == "Fields" and is_declared and kept != list(fields)[: len(kept)]:
        yield Difference("changed", path, "in the positions of its fields")


def members(shape: Shape) -> list[Shape]:
    """The alternatives of a union, or else the shape itself."""
    return shape[2:] if shape[0] == "Union" else [shape]


def counterpart(old: Shape, new: Shape) -> Shape | None:
    """The alternative of `new` that reads values of `old`, which is not a union."""
    kinds = [_kind(old), *(["Float"] if _kind(old) == "Int" else [])]
    return next((each for kind in kinds for each in members(new) if _kind(each) == kind), None)


def _kind(shape: Shape) -> object:
    """Equal for shapes with the same structure and encoding."""
    word, limits, *parts = shape
    if word == "Literal" and parts:
        return "Int" if type(parts[0]) is int else "Str"
    if word in RECORDS:
        return word, limits.get("tag_field"), limits.get("tag")
    if word in ("Tuple", "Same"):
        return word, len(parts) if word == "Tuple" else parts[0]
    return _ALIASES.get(word, word)


def _keeps_values(old: Shape, new: Shape) -> bool:
    if new[0] == "Literal":
        return old[0] == "Literal" and all(value in new[2:] for value in old[2:])
    return new[0] in RECORDS or bool(new[1].items() <= old[1].items())


def describe(shape: Shape) -> str:
    """The shape in roughly the notation of an annotation."""
    word, limits, *parts = shape
    name: str = _PYTHON.get(word, word.lower())
    if word == "Union":
        return " | ".join(map(describe, parts))
    if word in RECORDS:
        return name + (f" with tag {limits['tag']!r}" if "tag" in limits else "")
    inside: list[Any] = [*map(repr if word in _LEAVES else describe, parts)]
    inside += [f"{limit}={value!r}" for limit, value in limits.items() if limit != "names"]
    return f"{name}[{', '.join(inside)}]" if inside else name
