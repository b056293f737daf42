"""`Codec`: encodes a value so that it arrives equal and of the same type, or refuses it.

msgspec does the work for values that it encodes without loss, which is the common case. Other
values are converted in Python (`replog.objects.encoding.converters`) and tagged
(`replog.objects.encoding.tags`). Decoding creates only standard types and the classes that the
annotation names, and imports nothing.
"""

from __future__ import annotations

import inspect
import typing
from collections import Counter, abc, deque
from collections.abc import Callable, Iterator
from copy import copy
from functools import cache
from itertools import combinations
from pathlib import Path, PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin

import msgspec
from msgspec import inspect as types

from replog.errors import WrongClass
from replog.objects.encoding import records, scalars, tags
from replog.objects.encoding.converters import (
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
    Mismatch,
    Native,
    Options,
    Record,
    Registered,
    Role,
    Text,
)

_ITEMS: Final[dict[Any, tuple[type, tuple[type, ...], Any]]] = {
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
_QUALIFIERS: Final = ("Final", "Required", "NotRequired", "ReadOnly")
_encode_known: Final = msgspec.msgpack.Encoder(enc_hook=lambda _: None).encode
"""Encodes what msgspec knows. The output is valid only for a value that `Converter.fits`."""
Convert = Callable[[Any, Mismatch], bytes | None]
"""Encodes a value that was refused for the given reason, or returns None to let that stand."""


class Codec:
    """Encodes and decodes the values of one annotation."""

    def __init__(self, where: str, hint: Any, role: Role = "argument") -> None:
        """Raises `WrongClass`, which begins with `where`, if the type is not supported."""
        compiler = _Compiler(Options(role, sorts_sets=role == "result"))  # nodes compare their results
        # Whether a state or a command's result can be encoded decides the outcome of commands.
        compiler.options.takes_extensions = role in ("argument", "response")
        try:
            self._root = compiler.compile(hint, is_root=True)
        except _Unsupported as error:
            (part,) = error.args
            because = "" if part is hint else f", because of {name_of(part)}"
            raise WrongClass(
                f"{where}: the type {name_of(hint)} cannot be encoded{because}; use a supported type, or call"
                " replog.register_type for it"
            ) from None
        except Exception as error:
            raise WrongClass(f"{where}: the type {name_of(hint)} cannot be encoded: {error}") from error
        self.is_native = not compiler.has_extensions and _is_native(hint)
        """Whether msgspec alone supports the type. Releases before cluster version 4 require it."""
        self.info = types.type_info(hint) if self.is_native else self._root.info
        """Describes the untagged encoding.

        msgspec orders some fields differently from the converters. Command tags depend on that
        order, so neither description can replace the other.
        """
        self._native = msgspec.msgpack.Decoder(hint, ext_hook=decode_extension).decode if self.is_native else None
        self._unchecked = self._root.unchecked
        self.always_valid = self._unchecked & PLAIN if not compiler.has_constraints else frozenset[type]()
        """Values of these types need neither `encode` nor validation."""
        self._verifies = compiler.has_post_init and role != "state"  # the state is verified as a whole
        compiler.options.sorts_sets |= self._verifies
        self.options = compiler.options
        self._convert: Convert | None = None
        self._on_misfit: Callable[[str], None] | None = None

    def converting(self, convert: Convert, on_misfit: Callable[[str], None] | None = None) -> Codec:
        """A copy that falls back on `convert` for the values that it would refuse.

        With `on_misfit`, each `tags.Misfit` arrives as its declared type, and is reported by name.
        Only a type that msgspec supports has conversions.
        """
        made = copy(self)
        if self.is_native:
            made._convert, made._on_misfit = convert, on_misfit
        return made

    def encode(self, value: Any) -> bytes:
        """Raises `TypeError`, `ValueError` or `OverflowError` unless `value` can arrive unchanged.

        The `ValueError` is usually a `Mismatch`, which has the path to the offending part.
        """
        if type(value) in self._unchecked:
            return _encode_known(value)
        try:
            data = self._encode(value)
            if self._verifies and self._encode(self.decode(data)) != data:
                raise Mismatch(  # noqa: TRY301 - converted below like the others
                    "a __post_init__ would change this value; it runs again when the value is decoded"
                )
        except RecursionError:
            raise Mismatch("the value contains itself, or is nested too deeply") from None
        except Mismatch as error:
            if self._convert is None or (converted := self._convert(value, error)) is None:
                raise
            return converted
        return data

    def _encode(self, value: Any) -> bytes:
        try:
            data = _encode_known(value)  # first, because `fits` would not end on a cycle
        except (AttributeError, TypeError, ValueError, OverflowError):  # a converter may do better
            data = None
        if data is not None and self._root.fits_one(value):
            return data
        tree = self._root.encode(value)
        return tags.write(tree) if self._on_misfit is None else tags.write_declared(tree, self._on_misfit)

    def decode(self, data: bytes | msgspec.Raw) -> Any:
        """Decode tagged or untagged data. Raises `msgspec.DecodeError`."""
        if self._native is None:
            return self._root.decode(tags.parse(data))
        try:
            return self._native(data)
        except msgspec.ValidationError:
            tree = tags.parse(data)
            if not any(tags.tag_names(tree)):
                raise
        return self._root.decode(tree)


def decode_extension(code: int, data: memoryview) -> Any:
    """The `ext_hook` with which msgspec decodes the tags of values that are declared as `Any`."""
    return _ANYTHING.decode(tags.parse_extension(code, data))


_ANYTHING: Final = Anything(Options("argument", sorts_sets=False))


def describe(error: BaseException, where: str = "$") -> str:
    """The message of an error from `Codec`, with the path to the offending part of the value."""
    path = getattr(error, "path", "")
    return f"{error} - in `{where}{path}`" if path or where != "$" else str(error)


def name_of(hint: Any) -> str:
    return hint.__qualname__ if isinstance(hint, type) and not get_args(hint) else str(hint).replace("typing.", "")


def parts(info: types.Type, seen: set[type] | None = None) -> Iterator[types.Type]:
    """`info` and all types inside it."""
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
        yield from parts(each, seen)


def _is_native(hint: Any) -> bool:
    try:
        msgspec.msgpack.Decoder(hint)
        return not any(isinstance(part, types.CustomType) for part in parts(types.type_info(hint)))
    except Exception:  # noqa: BLE001 - msgspec raises several types, and evaluates annotations
        return False


class _Unsupported(Exception):
    """Its argument is the part of an annotation that has no encoding."""


class _Compiler:
    """Builds the converters for an annotation."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.has_extensions = False
        """A converter's encoding is not msgspec's."""
        self.has_post_init = self.has_constraints = False
        self._records: dict[Any, Record] = {}

    def compile(self, hint: Any, *, is_root: bool = False) -> Converter:
        bare, constraints = _unwrap(hint)
        self.has_constraints |= bool(constraints)
        cls, arguments = get_origin(bare) or bare, get_args(bare)
        self.has_extensions |= cls in (object, deque, *MAPPINGS[1:]) or (
            isinstance(cls, type) and records.is_model(cls)
        )
        if cls is Any or cls is object:
            return Anything(self.options)
        if cls is Literal:
            return Choice(arguments)
        if cls is Union or cls is UnionType:
            return self._union(bare)
        if not isinstance(cls, type):
            raise _Unsupported(hint)
        extension = self._extension(cls, arguments)
        if extension is not None:
            self.has_extensions = True
            return extension
        if records.is_record(cls) or records.is_named_tuple(cls) or records.is_typed_dict(cls):
            return self._record(bare, cls)
        if cls is tuple and bare not in (tuple, typing.Tuple) and arguments[1:] != (...,):  # noqa: UP006 - a value
            return FixedTuple([self.compile(each) for each in arguments])
        if cls in _ITEMS or cls in (*MAPPINGS, abc.Mapping, abc.MutableMapping):
            return self._container(cls, arguments, constraints, is_root=is_root)
        if isinstance(types.type_info(cls), types.CustomType):
            raise _Unsupported(hint)
        constrained = Annotated[(cls, *constraints)] if constraints else cls
        return Native(cls, constrained, _SUBSTITUTES.get(cls, ()), self.options)

    def _extension(self, cls: Any, arguments: tuple[Any, ...]) -> Converter | None:
        """The converter for a registered class, or for a single value that msgspec lacks."""
        custom = scalars.REGISTERED.get(cls) or _pydantic_type(cls, arguments)
        if custom is not None:
            return Registered(cls, custom, self.compile(custom.stored_as))
        if cls.__module__.startswith("pydantic.") and not records.is_model(cls):
            return Anything(self.options)  # `EmailStr`, `AwareDatetime` and others only validate standard types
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
        first = self.compile(arguments[0] if arguments else Any)
        if cls in _ITEMS:
            default, accepted, info = _ITEMS[cls]
            return Items(cls, default, accepted, first, info(first.info, **limits), self.options)
        value = self.compile(arguments[1] if arguments[1:] else float | int if cls is Counter else Any)
        info = types.DictType(first.info, value.info, **limits)
        return Map(cls if cls in MAPPINGS else dict, first, value, info, None if is_root else self.options)

    def _record(self, hint: Any, cls: type) -> Record:
        if hint not in self._records:
            record = self._records[hint] = Record(hint, self.options)
            self.has_post_init |= records.post_init(cls) is not None
            record.set_fields([(field, self.compile(field.hint)) for field in records.fields_of(hint)])
        return self._records[hint]

    def _union(self, hint: Any) -> Converter:
        members = [self.compile(each) for each in _members(hint) if each is not msgspec.UnsetType]
        only = next((each for each in members if isinstance(each, Anything) or len(members) == 1), None)
        is_native = _is_native(hint) and not any(isinstance(each, Registered) for each in members)
        return only or Alternatives(members, is_labelled=_overlap(members) and not is_native)


def _members(hint: Any) -> list[Any]:
    """The members of a union, including those of unions behind aliases."""
    bare, _ = _unwrap(hint)
    if get_origin(bare) not in (Union, UnionType):
        return [hint]
    return [member for each in get_args(bare) for member in _members(each)]


def _overlap(members: list[Converter]) -> bool:
    """Whether an encoded value may belong to several members."""
    for one, other in combinations(members, 2):
        tag, other_tag = (each.tag if isinstance(each, Record) else None for each in (one, other))
        differ_in_tag = tag is not None and other_tag is not None and tag[0] == other_tag[0] and tag != other_tag
        if one.encodings & other.encodings and not differ_in_tag:
            return True
    return False


def _unwrap(hint: Any) -> tuple[Any, list[msgspec.Meta]]:
    """Strip `Annotated`, `NewType`, aliases and qualifiers. Also returns msgspec's constraints."""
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
            hint = origin.__value__[get_args(hint)]
        else:
            return NoneType if hint is None else Any if hint is Final else hint, constraints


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
