"""`TypeModel`: the interpretation of an annotation, from which all else about a type derives.

A codec runs its converters. Tags, schemas, digests and the conversions between application versions
use its shape (`replog.objects.encoding.shapes`).
"""

from __future__ import annotations

import inspect
import typing
from collections import Counter, abc, deque
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache, cached_property
from itertools import combinations
from pathlib import Path, PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin

import msgspec
from msgspec import inspect as types

from replog.errors import WrongClass
from replog.objects.encoding import records, scalars
from replog.objects.encoding.converters import (
    FROZEN_MAPPINGS,
    MAPPINGS,
    ORDERED,
    PLAIN,
    UNORDERED,
    Alternatives,
    Anything,
    Choice,
    Converter,
    FixedTuple,
    Items,
    Map,
    Native,
    Options,
    Record,
    Recursion,
    Registered,
    StoredEnum,
    StoredRecord,
    Text,
    UnionMember,
)
from replog.objects.encoding.shapes import Shape, shape_of

ITEMS: Final[dict[Any, tuple[type, tuple[type, ...], Any]]] = {
    list: (list, ORDERED, types.ListType),
    abc.Sequence: (list, ORDERED, types.ListType),
    abc.MutableSequence: (list, ORDERED, types.ListType),
    abc.Collection: (list, ORDERED + UNORDERED, types.ListType),
    deque: (deque, ORDERED, types.ListType),
    tuple: (tuple, ORDERED, types.VarTupleType),
    set: (set, UNORDERED, types.SetType),
    abc.Set: (set, UNORDERED, types.SetType),
    abc.MutableSet: (set, UNORDERED, types.SetType),
    frozenset: (frozenset, UNORDERED, types.FrozenSetType),
}
"""By annotation: the class of an untagged value, the accepted classes, and the description."""
_SUBSTITUTES: Final[dict[type, tuple[type, ...]]] = {float: (int,), bytes: (bytearray,), bytearray: (bytes,)}
_SCALARS: Final = frozenset({*PLAIN, *scalars.BY_CLASS, memoryview, msgspec.Raw, msgspec.msgpack.Ext})
"""The classes, besides enums, whose values have no parts. A later msgspec may know more classes."""
_EQUIVALENTS: Final[dict[Any, type]] = {typing.LiteralString: str, typing.Never: NoneType, typing.NoReturn: NoneType}
_RECORD_TYPES: Final = (types.StructType, types.DataclassType, types.TypedDictType, types.NamedTupleType)
_QUALIFIERS: Final = ("Final", "Required", "NotRequired", "ReadOnly")


class _Unsupported(Exception):
    """Its argument is the part of an annotation that has no encoding."""


class TypeModel:
    """The converters, the shape and the properties of one annotation."""

    def __init__(self, where: str, hint: Any, options: Options, *, keeps_stored: bool = False) -> None:
        """Raises `WrongClass`, which begins with `where`, if the type is not supported.

        With `keeps_stored`, no hook of a class can change a value that is decoded.
        """
        self._where, self._options, self.keeps_stored = where, options, keeps_stored
        self._records: dict[Any, Record] = {}
        self._enclosing: set[Any] = set()
        """The annotations of the records whose fields are being compiled."""
        self._open_items: dict[Any, list[Recursion]] = {}
        """The annotations of the items that are being compiled, with their recursive uses."""
        self.classes: set[type] = set()
        """The classes that the annotation names, also in the fields of records."""
        self._has_extensions = False
        """A converter's encoding is not msgspec's."""
        self.has_post_init = self.has_constraints = False
        try:
            self.root = self._compile(hint, is_root=True)
        except _Unsupported as error:
            (part,) = error.args
            because = "" if part is hint else f", because of {_name_of(part)}"
            raise WrongClass(
                f"{where}: the type {_name_of(hint)} cannot be encoded{because}; use a supported type, or call"
                " replog.register_type for it"
            ) from None
        except Exception as error:
            raise WrongClass(f"{where}: the type {_name_of(hint)} cannot be encoded: {error}") from error
        self.is_native = not self._has_extensions and _is_native(hint)
        """Whether msgspec alone supports the type. Data before cluster version 4 has no other."""
        # msgspec decodes a native type, so its description applies. It orders some fields
        # differently and honours the bounds of type variables, and command tags depend on both.
        self._info = types.type_info(hint) if self.is_native else self.root.info
        kinds = set(map(type, _parts(self._info)))
        self.has_sets = not kinds.isdisjoint((types.SetType, types.FrozenSetType, types.AnyType))
        """A value may contain a set, whose order differs between processes."""
        self.has_floats = types.FloatType in kinds
        """A value may contain a float, which may be an int on some nodes."""
        self.has_structs = types.StructType in kinds
        """A value may contain a struct, or a union member that is stored with its name."""

    def shape(self, *, with_declarations: bool = False) -> Shape:
        """Describes the untagged encoding; see `shape_of`."""
        return shape_of(self._info, with_declarations=with_declarations)

    def check_no_cache(self) -> None:
        """Raise `WrongClass` if a mutable record class has a `cached_property`.

        Snapshots do not include the cached value, so it would differ between nodes.
        """
        for part in _parts(self._info):
            cls: Any = (get_origin(part.cls) or part.cls) if isinstance(part, types.DataclassType) else None
            if cls is None or records.is_frozen(cls):
                continue
            for name in dir(cls):
                if isinstance(inspect.getattr_static(cls, name, None), cached_property):
                    raise WrongClass(
                        f"{self._where}: {_name_of(cls)}.{name} is a cached_property; make it a method, or"
                        f" {_name_of(cls)} frozen"
                    )

    def check_keys(self) -> None:
        """Raise `WrongClass` if a dict's keys are objects that msgpack encodes as maps.

        Only their own class can decode such keys. Another application version lacks that class,
        and would reject a call that the other nodes apply.
        """
        keys = (part.key_type for part in _parts(self._info) if isinstance(part, types.DictType))
        for part in (part for key in keys for part in _parts(key)):
            is_list = isinstance(part, types.StructType) and part.array_like
            if isinstance(part, types.StructType | types.DataclassType) and not is_list:
                raise WrongClass(
                    f"{self._where}: {_name_of(part.cls)} is the key of a dict, which another application version"
                    f" could not decode; make {_name_of(part.cls)} a NamedTuple, or take a list of pairs"
                )

    def _compile(self, hint: Any, *, is_root: bool = False) -> Converter:
        aliases: list[Any] = []
        bare, constraints = unwrap(hint, aliases)
        # msgspec binds the variables of an alias in the order of their first use.
        self._has_extensions |= any(it.__type_params__ != getattr(it.__value__, "__parameters__", ()) for it in aliases)
        self.has_constraints |= bool(constraints)
        cls, arguments = get_origin(bare) or bare, get_args(bare)
        self._has_extensions |= cls in (object, deque, *MAPPINGS[1:], *FROZEN_MAPPINGS) or (
            isinstance(cls, type) and records.is_model(cls)
        )
        if cls is Any or cls is object:
            return Anything(self._options)
        if cls is Literal:
            return Choice(arguments)
        if cls is Union or cls is UnionType:
            return self._union(bare)
        if not isinstance(cls, type):
            raise _Unsupported(hint)
        self.classes.add(cls)
        extension = self._extension(cls, arguments)
        if extension is not None:
            self._has_extensions = True
            return extension
        if records.is_record(cls) and issubclass(cls, (*ORDERED, *UNORDERED, dict)):
            raise TypeError(f"{_name_of(cls)} has both fields and items; keep the items in a field")
        if records.is_record(cls) or records.is_named_tuple(cls) or records.is_typed_dict(cls):
            return self._record(bare, cls)
        if cls is tuple and bare not in (tuple, typing.Tuple) and arguments[1:] != (...,):  # noqa: UP006 - a value
            if any(getattr(each, "__unpacked__", False) or get_origin(each) is typing.Unpack for each in arguments):
                raise _Unsupported(hint)
            return FixedTuple([self._item(each) for each in arguments], self._options)
        if cls in ITEMS or cls in (*MAPPINGS, *FROZEN_MAPPINGS, abc.Mapping, abc.MutableMapping):
            return self._container(cls, arguments, constraints, is_root=is_root)
        if cls not in _SCALARS and not issubclass(cls, Enum):
            raise _Unsupported(hint)
        constrained = Annotated[(cls, *constraints)] if constraints else cls
        # A caller may well use `_missing_` for a member that only the nodes have.
        is_stored_enum = self.keeps_stored and self._options.role == "state" and issubclass(cls, Enum)
        return (StoredEnum if is_stored_enum else Native)(cls, constrained, _SUBSTITUTES.get(cls, ()), self._options)

    def _extension(self, cls: Any, arguments: tuple[Any, ...]) -> Converter | None:
        """The converter for a registered class, or for a single value that msgspec lacks."""
        custom = scalars.REGISTERED.get(cls) or _pydantic_type(cls, arguments)
        if custom is not None:
            return Registered(cls, custom, self._compile(custom.stored_as))
        if cls.__module__.startswith("pydantic.") and not records.is_model(cls):
            return Anything(self._options)  # `EmailStr`, `AwareDatetime` and others only validate standard types
        default = type(Path()) if cls is Path else type(PurePath()) if cls is PurePath else cls
        scalar = scalars.BY_CLASS.get(default)
        if scalar is None or not scalar.is_text:
            return None
        return Text(cls, default, _named_type("Path" if issubclass(cls, PurePath) else scalar.name))

    def _container(
        self, cls: type, arguments: tuple[Any, ...], constraints: list[msgspec.Meta], *, is_root: bool
    ) -> Converter:
        limits = {
            name: limit
            for each in constraints
            for name in ("min_length", "max_length")
            if (limit := getattr(each, name)) is not None
        }
        first = self._item(arguments[0] if arguments else Any)
        if cls in ITEMS:
            default, accepted, info = ITEMS[cls]
            return Items(cls, default, accepted, first, info(first.info, **limits), self._options)
        value = self._item(arguments[1] if arguments[1:] else float | int if cls is Counter else Any)
        info = types.DictType(first.info, value.info, **limits)
        own = cls if cls in (*MAPPINGS, *FROZEN_MAPPINGS) else dict
        return Map(own, first, value, info, None if is_root else self._options)

    def _item(self, hint: Any) -> Converter:
        """Compile the items of a container, through which an alias may lead back to itself."""
        key = repr(hint)  # metadata may be unhashable
        if key in self._open_items:
            self._open_items[key].append(recursion := Recursion())
            return recursion
        self._open_items[key] = []
        converter = self._compile(hint)
        for recursion in self._open_items.pop(key):
            recursion.target, self._has_extensions, self._options.is_recursive = converter, True, True
            classes = (each.cls for each in _parts(converter.info) if isinstance(each, _RECORD_TYPES))
            if inside := next(
                (each for each in classes if not issubclass(get_origin(each) or each, UnionMember)), None
            ):
                raise TypeError(  # a renamed field would be followed only at the first level
                    f"the recursive alias {_name_of(hint)} cannot contain the class {_name_of(inside)}; let the"
                    " recursion pass through a field of a class instead"
                )
        return converter

    def _record(self, hint: Any, cls: type) -> Record:
        if hint not in self._records:
            record = self._records[hint] = (StoredRecord if self.keeps_stored else Record)(hint, self._options)
            self.has_post_init |= records.post_init(cls) is not None
            self._enclosing.add(hint)
            outer_items, self._open_items = self._open_items, {}  # a record ends a recursion by itself
            record.set_fields([(field, self._compile(field.hint)) for field in records.fields_of(hint)])
            self._open_items = outer_items
            self._enclosing.remove(hint)
        self._options.is_recursive |= hint in self._enclosing
        return self._records[hint]

    def _union(self, hint: Any) -> Converter:
        members = [self._compile(each) for each in members_of(hint) if each is not msgspec.UnsetType]
        only = next((each for each in members if isinstance(each, Anything) or len(members) == 1), None)
        is_native = _is_native(hint) and not any(isinstance(each, Registered) for each in members)
        classes = [cls for each in members for cls in each.classes]
        self._options.fits_in_batches &= len(classes) == len(set(classes))
        return only or Alternatives(members, self._options, is_labelled=_overlap(members) and not is_native)


def _name_of(hint: Any) -> str:
    return hint.__qualname__ if isinstance(hint, type) and not get_args(hint) else str(hint).replace("typing.", "")


def _parts(info: types.Type, seen: set[type] | None = None) -> Iterator[types.Type]:
    """`info` and all types inside it.

    It stops at a `Meta` with a description. Announced schemas and stored results depend on that.
    """
    seen = set() if seen is None else seen
    yield info
    match info:
        case types.StructType() | types.DataclassType() | types.TypedDictType() | types.NamedTupleType():
            if info.cls in seen:
                return
            seen.add(info.cls)
            inside = [each.type for each in info.fields]
        case types.UnionType():
            inside = list(info.types)
        case types.TupleType():
            inside = list(info.item_types)
        case types.DictType():
            inside = [info.key_type, info.value_type]
        case types.CollectionType():
            inside = [info.item_type]
        case _:
            inside = []
    for each in inside:
        yield from _parts(each, seen)


def _is_native(hint: Any) -> bool:
    try:
        msgspec.msgpack.Decoder(hint)
        return not any(isinstance(part, types.CustomType) for part in _parts(types.type_info(hint)))
    except Exception:  # noqa: BLE001 - msgspec raises several types, and evaluates annotations
        return False


def members_of(hint: Any) -> list[Any]:
    """The members of a union, including those of unions behind aliases."""
    bare, _ = unwrap(hint)
    if get_origin(bare) not in (Union, UnionType):
        return [hint]
    return [member for each in get_args(bare) for member in members_of(each)]


def _overlap(members: list[Converter]) -> bool:
    """Whether an encoded value may belong to several members."""
    for one, other in combinations(members, 2):
        tag, other_tag = (each.tag if isinstance(each, Record) else None for each in (one, other))
        differ_in_tag = tag is not None and other_tag is not None and tag[0] == other_tag[0] and tag != other_tag
        if one.encodings & other.encodings and not differ_in_tag:
            return True
    return False


def unwrap(hint: Any, aliases: list[Any] | None = None) -> tuple[Any, list[msgspec.Meta]]:
    """Strip `Annotated`, `NewType`, aliases and qualifiers. Also returns msgspec's constraints.

    The generic aliases that it strips are added to `aliases`.
    """
    constraints: list[msgspec.Meta] = []
    while True:
        origin = get_origin(hint)
        if origin is Annotated:
            constraints[:0] = [each for each in hint.__metadata__ if isinstance(each, msgspec.Meta)]
            hint = hint.__origin__
        elif getattr(origin, "_name", None) in _QUALIFIERS:
            (hint,) = get_args(hint)
        elif isinstance(hint, TypeVar):
            hint = hint.__bound__ or Any
        elif isinstance(hint, typing.NewType):
            hint = hint.__supertype__
        elif type(hint).__name__ == "TypeAliasType" and hint.__module__.startswith("pydantic."):
            hint = Any  # `JsonValue`, which is recursive
        elif type(hint).__name__ == "TypeAliasType":
            hint = hint.__value__
        elif type(origin).__name__ == "TypeAliasType":
            if aliases is not None:
                aliases.append(origin)
            hint = _alias_value(origin, get_args(hint))
        elif getattr(origin, "_name", None) in ("TypeGuard", "TypeIs"):
            hint = bool
        elif origin is None and any(hint is each for each in _EQUIVALENTS):
            hint = _EQUIVALENTS[hint]
        else:
            return NoneType if hint is None else Any if hint is Final else hint, constraints


def _alias_value(alias: Any, arguments: tuple[Any, ...]) -> Any:
    """The value of a generic alias, whose variables may appear in any order, or not at all."""
    parameters = alias.__type_params__
    if not all(isinstance(each, TypeVar) for each in parameters):
        return alias.__value__[arguments]  # `typing` distributes the arguments of a `TypeVarTuple`
    variables = dict(zip(parameters, arguments, strict=False))
    for each in parameters[len(arguments) :]:
        has_default = hasattr(each, "has_default") and each.has_default()
        variables[each] = records.substitute(each.__default__, variables) if has_default else Any
    return records.substitute(alias.__value__, variables)


def _pydantic_type(cls: Any, arguments: tuple[Any, ...]) -> scalars.Custom | None:
    """The conversion of pydantic's URL and secret types."""
    if not any(base.__module__.startswith(("pydantic.", "pydantic_core.")) for base in inspect.getmro(cls)):
        return None
    if hasattr(cls, "unicode_string"):
        return scalars.Custom(str, str, cls)
    reveal: Callable[[Any], Any] | None = getattr(cls, "get_secret_value", None)
    stored_as = {"SecretStr": str, "SecretBytes": bytes}.get(cls.__name__, arguments[0] if arguments else Any)
    return None if reveal is None else scalars.Custom(stored_as, reveal, cls)


@cache
def _named_type(name: str) -> types.Type:
    """A description with a shape of its own, since not every string is a valid address."""
    metaclass: Any = type(types.Type)
    made: types.Type = metaclass(f"{name}Type", (types.Type,), {})()
    return made
