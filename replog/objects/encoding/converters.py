"""Converters between the values of one declared type and their encoding (`encoding.tags`).

`replog.objects.encoding.values` builds a tree of these from an annotation.
"""

from __future__ import annotations

import builtins
import sys
from abc import ABC, abstractmethod
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass
from enum import Enum
from functools import cached_property, partial
from itertools import chain, islice, repeat
from operator import attrgetter, contains, eq, itemgetter
from typing import Any, Final, Literal, Self, get_origin

import msgspec
from msgspec import inspect as types

from replog.objects.encoding import records, scalars
from replog.objects.encoding.columns import as_maps, unset_fields
from replog.objects.encoding.loading import Columns, load_records
from replog.objects.encoding.tags import CODE, Pairs, Tagged, write

PLAIN: Final[frozenset[type]] = frozenset({str, int, float, bool, bytes, type(None)})
ORDERED: Final = (list, tuple, deque)
UNORDERED: Final = (set, frozenset)
MAPPINGS: Final = (dict, OrderedDict, Counter, defaultdict)
FROZEN_MAPPINGS: Final[tuple[type, ...]] = (vars(builtins)["frozendict"],) if sys.version_info >= (3, 15) else ()
"""These need an annotation of their own, since no tag names them."""
_CONTAINERS: Final[dict[str, Any]] = {cls.__name__: cls for cls in (*ORDERED, *UNORDERED, *MAPPINGS)}
_FACTORIES: Final[dict[Any, Any]] = {None: None} | {
    cls.__name__: cls for cls in (bool, int, float, str, bytes, *_CONTAINERS.values())
}
"""The default factories that a `defaultdict` may have."""
_FEW: Final = 16
_BATCH: Final = 256
"""Records are processed in several passes, which are faster while they stay in the CPU cache."""
Role = Literal["argument", "result", "response", "state"]
"""A result is that of a command, and a response that of a query."""


@dataclass(slots=True)
class Options:
    """Shared by the converters of one tree."""

    role: Role
    sorts_sets: bool
    """Equal sets must have equal encodings."""
    is_lenient: bool = False
    """Logs up to cluster version 16 need two exceptions from the rules for calls.

    A `StrEnum` or `IntEnum` is encoded as its value, and an argument may have a substitute.
    """
    misreads_numbers: bool = False
    """Up to cluster version 16, a union's `Decimal` reads the numbers of the members after it."""
    nests_defaultdict: bool = False
    """A `defaultdict` inside another value is declared, or has been encoded or decoded."""
    takes_extensions: bool = False
    """`Any` accepts a `msgspec.msgpack.Ext`."""
    stores_defaults: bool = False
    """`fits` stores the defaults that a record only inherits; see `ValueCodec.store_defaults`."""
    fits_in_batches: bool = True
    """Values fit if each batch of them does. Not so in `Literal["a"] | Literal["b"]`.

    All values of a path must fit the same member there, and stored bytes depend on that answer.
    """
    is_recursive: bool = False
    """A record may contain another of its class."""

    @property
    def takes_substitutes(self) -> bool:
        """Whether a tuple may stand for a `list`, for example. It arrives as a tuple.

        An argument has none: a method relies on its annotation, and would fail on it only later.
        """
        return self.role != "argument" or self.is_lenient


class Mismatch(msgspec.ValidationError):
    """A value does not have its declared type, or cannot be encoded."""

    path = ""

    def within(self, step: str) -> Mismatch:
        self.path = step + self.path
        return self


class Converter(ABC):
    """Converts the values of one declared type."""

    name: str
    """For messages, and for telling the members of a union apart."""
    info: types.Type
    """Describes the untagged encoding."""
    classes: tuple[type, ...]
    """The types of the values that the annotation names."""
    encodings: frozenset[object]
    """The msgpack types that it produces. Union members need no label if these are disjoint."""
    unchecked: frozenset[type] = frozenset()
    """Every value of these types `fits`."""
    may_fit = True
    """False if no value `fits`."""
    is_labelled = False
    """It is a union that encodes a value together with the name of its member."""

    def fits(self, values: list[Any]) -> bool:
        """Whether msgspec encodes all `values` correctly, so that `encode` can be skipped.

        This takes all values of one path together, which keeps the loops in C.
        """
        return self.unchecked.issuperset(map(type, values))

    def fits_one(self, value: Any) -> bool:
        """`fits` for a single value. Overrides make a typical call three times cheaper."""
        return self.fits([value])

    def fits_each(self, values: Collection[Any]) -> bool:
        """`fits` for the items of one container, by whichever way is faster."""
        if self.unchecked.issuperset(map(type, values)):
            return True
        return all(map(self.fits_one, values)) if len(values) < _FEW else self.fits(list(values))

    @abstractmethod
    def encode(self, value: Any) -> Any:
        """Convert `value` to input for `tags.write`. Raises `Mismatch`."""

    @abstractmethod
    def decode(self, tree: Any) -> Any:
        """Convert output of `tags.parse` to a value. Raises `Mismatch`."""

    def decode_all(self, trees: list[Any]) -> list[Any]:
        """`decode` for all values of one path. It is faster, but its errors lack their path."""
        return list(map(self.decode, trees))

    def encode_all(self, values: list[Any]) -> list[Any]:
        """`encode` for all values of one path. It is faster, and `tags.write` gives the same bytes.

        Its errors lack their path, and it may refuse unusual values that `encode` accepts.
        """
        return values if self.unchecked.issuperset(map(type, values)) else list(map(self.encode, values))

    def encode_each(self, values: list[Any], keys: list[Any] | None = None) -> list[Any]:
        """`encode` for the items of one container. An error names the item's key or position."""
        return _each(self.encode, values, keys)

    def meets_constraints(self, values: list[Any]) -> bool:  # noqa: ARG002 - most types have none
        """Whether encodable `values`, apart from their parts, satisfy the type's `msgspec.Meta`."""
        return True

    def with_parts(self, replace: Replace) -> Self:  # noqa: ARG002 - a single value has no parts
        """Return an equal converter that uses `replace(part)` for its items, keys and fields."""
        return self

    def member_for(self, cls: type) -> Converter | None:  # noqa: ARG002 - as above
        """Return the converter whose `part` checks each part of a `cls` alone, if there is one."""
        return None

    def part(self, key: Any) -> Converter | None:  # noqa: ARG002 - as above
        """Return the converter of the field, position or dict item `key`; None if it has none."""
        return None

    @property
    def keys(self) -> Converter | None:
        """The converter of a dict's keys."""
        return None

    def check_resized(self, container: Any) -> None:  # noqa: B027 - most types have no length
        """Raise `Mismatch` if a container that has gained or lost items no longer fits."""

    def _with(self, **attributes: Any) -> Self:
        made = copy(self)
        vars(made).update(attributes)
        return made

    def expected(self, found: object) -> Mismatch:
        name = found.name if type(found) is Tagged else type(found).__name__
        is_subclass = isinstance(found, self.classes) and type(found) not in self.classes
        advice = f"; it would arrive as `{self.name}`, so convert it or change the annotation" * is_subclass
        return Mismatch(f"Expected `{self.name}`, got `{name}`{advice}")


Replace = Callable[[Converter], Converter]


def _batches(values: list[Any]) -> Iterator[list[Any]]:
    return (values[start : start + _BATCH] for start in range(0, len(values), _BATCH))


def _each(convert: Callable[[Any], Any], values: Iterable[Any], keys: Iterable[Any] | None = None) -> list[Any]:
    """Convert `values`, adding the position or key of a failing one to the error."""
    done: list[Any] = []
    try:
        for value in values:
            done.append(convert(value))  # noqa: PERF401 - the partial result gives the position
    except Mismatch as error:
        raise error.within(f"[{len(done) if keys is None else list(keys)[len(done)]!r:.40}]") from error.__cause__
    return done


def attempt(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a constructor or hook, and report any failure as a `Mismatch`."""
    try:
        return function(*arguments)
    except (Mismatch, RecursionError):
        raise
    except Exception as error:
        raise Mismatch(str(error) or type(error).__name__) from error


class Native(Converter):
    """A single value of a type that msgspec supports."""

    def __init__(self, cls: type, hint: Any, substitutes: tuple[type, ...], options: Options) -> None:
        """`hint` is `cls` with its constraints. Values of `substitutes` are accepted and tagged."""
        self._takes_enums = cls in (int, str) and options.is_lenient
        self._takes_substitutes = cls is float or options.takes_substitutes  # an int is a valid float
        self.name, self.info, self.classes = cls.__name__, types.type_info(hint), (cls,)
        self._substitutes = substitutes
        self._decode = msgspec.msgpack.Decoder(hint).decode
        many: Any = list
        self._validate = None if hint is cls else msgspec.msgpack.Decoder(many[hint]).decode
        self._hint = hint
        self._as_is = cls if cls in PLAIN and hint is cls else None
        self._is_clock = cls in scalars.CLOCK_TYPES
        self.unchecked = frozenset(() if self._is_clock else self.classes)
        is_number = isinstance(self.info, types.EnumType) and all(type(each.value) is int for each in self.info.cls)
        self.encodings = frozenset([int if is_number else cls if cls in (int, float, bool, type(None)) else str])

    def fits(self, values: list[Any]) -> bool:
        if self._is_clock:
            return {*map(type, values)} <= {*self.classes} and scalars.need_no_tags(values)
        return super().fits(values)

    def meets_constraints(self, values: list[Any]) -> bool:
        try:
            if self._validate is not None:
                self._validate(write(values))
        except msgspec.ValidationError:
            return False
        return True

    def encode(self, value: Any) -> Any:
        cls = type(value)
        if cls in self.unchecked or (cls in self.classes and scalars.needs_no_tag(value)):
            return value
        if cls in self.classes or (cls in self._substitutes and self._takes_substitutes):
            return attempt(scalars.tagged, value)
        if self._takes_enums and isinstance(value, Enum) and type(value.value) in self.classes and value == value.value:
            return value.value
        raise self.expected(value)

    def encode_all(self, values: list[Any]) -> list[Any]:
        return values if self.fits(values) else list(map(self.encode, values))

    def decode(self, tree: Any) -> Any:
        if type(tree) is self._as_is:
            return tree
        if type(tree) is not Tagged:
            return attempt(self._decode, write(tree))
        scalar = scalars.BY_NAME.get(tree.name)
        if scalar is None or scalar.cls not in (*self.classes, *self._substitutes):
            raise self.expected(tree)
        attempt(self._decode, write(tree.content))  # checks the constraints
        return attempt(scalars.from_tag, tree)

    def decode_all(self, trees: list[Any]) -> list[Any]:
        kinds = {*map(type, trees)}
        if kinds <= {self._as_is}:
            return list(trees)
        found: list[Any] = super().decode_all(trees) if Tagged in kinds else attempt(self._decode_list, write(trees))
        return found

    @cached_property
    def _decode_list(self) -> Callable[[bytes], Any]:
        many: Any = list
        return msgspec.msgpack.Decoder(many[self._hint]).decode


class StoredEnum(Native):
    """An enum whose `_missing_` must not turn a stored value into another member."""

    def decode(self, tree: Any) -> Any:
        member = super().decode(tree)
        if getattr(member, "value", None) != tree:
            raise Mismatch(f"Invalid enum value {tree!r:.80}, which {self.name} would read as {member!r:.80}")
        return member

    def decode_all(self, trees: list[Any]) -> list[Any]:
        members = {tree: self.decode(tree) for tree in attempt(set, trees)}
        return list(map(members.__getitem__, trees))


class Choice(Converter):
    """A `Literal`."""

    def __init__(self, values: tuple[Any, ...]) -> None:
        self.name = f"Literal{list(values)!r:.80}"
        self.info = types.LiteralType(values)
        self.classes = tuple({type(each) for each in values})
        self.encodings = frozenset(self.classes)
        if not self.encodings <= {int, str, bool, type(None)}:
            raise TypeError(f"{self.name} may contain only None, booleans, integers and strings")
        self._values = {(type(each), each) for each in values}

    def fits(self, values: list[Any]) -> bool:
        return all(type(each) in self.encodings and (type(each), each) in self._values for each in values)

    def encode(self, value: Any) -> Any:
        if not self.fits([value]):
            raise Mismatch(f"Invalid enum value {value!r:.80}")
        return value

    def encode_all(self, values: list[Any]) -> list[Any]:
        return values if self.fits(values) else super().encode_all(values)

    def decode(self, tree: Any) -> Any:
        return self.encode(tree)


class Text(Converter):
    """A path or an IP address, encoded as a string."""

    encodings = frozenset([str])

    def __init__(self, cls: type, default: type, info: types.Type) -> None:
        """An untagged string is decoded as `default`, which is `cls` or a subclass of it."""
        self.name, self.info, self.classes = cls.__name__, info, (default,)
        self._accepted = {each for each in scalars.BY_CLASS if issubclass(each, cls)}

    def encode(self, value: Any) -> Any:
        if type(value) not in self._accepted:
            raise self.expected(value)
        return attempt(scalars.as_text if type(value) in self.classes else scalars.tagged, value)

    def decode(self, tree: Any) -> Any:
        if type(tree) is str:
            return attempt(self.classes[0], tree)
        scalar = scalars.BY_NAME.get(tree.name) if type(tree) is Tagged else None
        if scalar is None or scalar.cls not in self._accepted:
            raise self.expected(tree)
        return attempt(scalars.from_tag, tree)


class Registered(Converter):
    """A class with conversion functions; see `replog.register_type`."""

    def __init__(self, cls: type, custom: scalars.Custom, stored: Converter) -> None:
        self.name, self.info, self.classes, self.encodings = cls.__name__, stored.info, (cls,), stored.encodings
        self._custom, self._stored = custom, stored

    def encode(self, value: Any) -> Any:
        if type(value) not in self.classes:
            raise self.expected(value)
        stored = attempt(self._custom.encode, value)
        again = attempt(self._custom.decode, stored)
        has_equality = any("__eq__" in vars(base) for base in type(value).__mro__[:-1])
        pair = (again, value) if has_equality else (attempt(self._custom.encode, again), stored)
        if type(again) is not type(value) or _differs(*pair):
            raise Mismatch(f"{value!r:.80} would arrive as {again!r:.80}; check the functions registered for it")
        return self._stored.encode(stored)

    def decode(self, tree: Any) -> Any:
        return attempt(self._custom.decode, self._stored.decode(tree))

    def with_parts(self, replace: Replace) -> Self:
        return self._with(_stored=replace(self._stored))


def _differs(one: Any, other: Any) -> bool:
    """An `==` that returns something else than a bool, as an array's does, proves nothing."""
    return (one == other) is False and (other == other) is True


class Items(Converter):
    """A list, set, deque or variable-length tuple."""

    encodings = frozenset([list])

    def __init__(
        self, declared: type, cls: type, accepted: tuple[type, ...], item: Converter, info: Any, options: Options
    ) -> None:
        """An untagged array is decoded as `cls`. The other `accepted` containers are tagged."""
        self.name, self.info, self.classes = cls.__name__, info, (cls,)
        self._cls, self._accepted, self._item, self._options = cls, accepted, item, options
        self._encodable = {each for each in accepted if options.takes_substitutes or issubclass(each, declared)}

    def fits(self, values: list[Any]) -> bool:
        if not values:
            return True
        if self._cls is deque or {*map(type, values)} != {self._cls}:
            return False
        if self._cls in UNORDERED and self._options.sorts_sets and max(map(len, values)) > 1:
            return False
        return self._item.fits(list(chain.from_iterable(values)))

    def fits_one(self, value: Any) -> bool:
        is_ordered = type(value) is self._cls and self._cls in (list, tuple)
        return self._item.fits_each(value) if is_ordered else self.fits([value])

    def encode(self, value: Any) -> Any:
        cls = type(value)
        if cls not in self._encodable:
            raise self.expected(value)
        items = list(value)
        if not self._item.fits(items):
            items = self._item.encode_each(items)
        if cls in UNORDERED and self._options.sorts_sets:
            items.sort(key=write)
        details = [value.maxlen] if cls is deque and value.maxlen is not None else []
        return items if cls is self._cls and not details else Tagged(cls.__name__, items, *details)

    def encode_all(self, values: list[Any]) -> list[Any]:
        if self._cls not in (list, tuple) or {*map(type, values)} != {self._cls}:
            return super().encode_all(values)
        items = list(chain.from_iterable(values))
        if not self._item.may_fit:
            return _regrouped(list, self._item.encode_all(items), values)
        return values if self._item.fits(items) else super().encode_all(values)

    def decode(self, tree: Any) -> Any:
        cls, content, details = _container(self, tree, self._accepted)
        if type(content) not in (list, tuple):
            raise self.expected(content)
        _check_length(self.info, len(content))
        items = _each(self._item.decode, content)
        return attempt(cls, items, *details)

    def decode_all(self, trees: list[Any]) -> list[Any]:
        if {*map(type, trees)} != {list} or not self.meets_constraints(trees):
            return super().decode_all(trees)
        return _regrouped(self._cls, self._item.decode_all(list(chain.from_iterable(trees))), trees)

    def meets_constraints(self, values: list[Any]) -> bool:
        return _have_valid_lengths(self.info, values)

    def with_parts(self, replace: Replace) -> Self:
        return self._with(_item=replace(self._item))

    def member_for(self, cls: type) -> Converter | None:
        return self if cls in self._encodable else None

    def part(self, key: Any) -> Converter:  # noqa: ARG002 - all items are alike
        return self._item

    def check_resized(self, container: Any) -> None:
        _check_length(self.info, len(container))


def _regrouped(cls: Any, items: Iterable[Any], trees: list[Any]) -> list[Any]:
    """Divide `items` among containers that have the lengths of `trees`."""
    found: list[Any] = attempt(list, map(cls, map(islice, repeat(iter(items)), map(len, trees))))
    return found


def _container(converter: Converter, tree: Any, accepted: tuple[type, ...]) -> tuple[Any, Any, tuple[Any, ...]]:
    """The class, content and details of a container that may be tagged."""
    if type(tree) is not Tagged:
        return converter.classes[0], tree, ()
    cls = _CONTAINERS.get(tree.name)
    if cls not in accepted:
        raise converter.expected(tree)
    return cls, tree.content, tree.details


def _check_length(info: Any, length: int) -> None:
    if info.min_length is not None and length < info.min_length:
        raise Mismatch(f"Expected a length >= {info.min_length}")
    if info.max_length is not None and length > info.max_length:
        raise Mismatch(f"Expected a length <= {info.max_length}")


def _have_valid_lengths(info: Any, values: list[Any]) -> bool:
    if not values or (info.min_length is None and info.max_length is None):
        return True
    lengths = set(map(len, values))
    return min(lengths) >= (info.min_length or 0) and (info.max_length is None or max(lengths) <= info.max_length)


class FixedTuple(Converter):
    """A tuple with a type for each position."""

    name, classes, encodings = "tuple", (tuple,), frozenset([list])

    def __init__(self, items: Sequence[Converter], options: Options) -> None:
        self.info = types.TupleType(tuple(each.info for each in items))
        self._items = items
        self._encodable = (tuple, list) if options.takes_substitutes else (tuple,)

    def fits(self, values: list[Any]) -> bool:
        if not values:
            return True
        if {*map(type, values)} != {tuple} or {*map(len, values)} != {len(self._items)}:
            return False
        return all(item.fits([each[at] for each in values]) for at, item in enumerate(self._items))

    def encode(self, value: Any) -> Any:
        if type(value) not in self._encodable:
            raise self.expected(value)
        items = _each(lambda pair: pair[0].encode(pair[1]), self._paired(value))
        return items if type(value) is tuple else Tagged("list", items)

    def decode(self, tree: Any) -> Any:
        cls, content, _ = _container(self, tree, (tuple, list))
        if type(content) not in (list, tuple):
            raise self.expected(content)
        return cls(_each(lambda pair: pair[0].decode(pair[1]), self._paired(content)))

    def with_parts(self, replace: Replace) -> Self:
        return self._with(_items=list(map(replace, self._items)))

    def member_for(self, cls: type) -> Converter | None:
        return self if cls is tuple else None

    def part(self, key: Any) -> Converter | None:
        return self._items[key] if key < len(self._items) else None

    def _paired(self, values: Sequence[Any]) -> Iterable[tuple[Converter, Any]]:
        if len(values) != len(self._items):
            raise Mismatch(f"Expected `array` of length {len(self._items)}, got {len(values)}")
        return zip(self._items, values, strict=True)


class Map(Converter):
    """A dict, `OrderedDict`, `Counter`, `defaultdict` or `frozendict`."""

    encodings = frozenset([dict])

    def __init__(self, cls: type, key: Converter, value: Converter, info: Any, nested_in: Options | None) -> None:
        """`nested_in` is None for the root of a tree."""
        self.name, self.info, self.classes = cls.__name__, info, (cls,)
        self._key, self._value, self._nested_in = key, value, nested_in
        if cls is defaultdict:
            self._note_defaultdict()

    def _note_defaultdict(self) -> None:
        if self._nested_in is not None:
            self._nested_in.nests_defaultdict = True

    def fits(self, values: list[Any]) -> bool:
        if not values:
            return True
        return (
            {*map(type, values)} == {dict} == {*self.classes}
            and self._key.fits(list(chain.from_iterable(values)))
            and self._value.fits(list(chain.from_iterable(map(dict.values, values))))
        )

    def fits_one(self, value: Any) -> bool:
        return (
            self.classes == (type(value),) == (dict,)
            and self._key.fits_each(value)
            and self._value.fits_each(value.values())
        )

    def encode(self, value: Any) -> Any:
        cls = type(value)
        if cls not in MAPPINGS and cls not in self.classes:
            raise self.expected(value)
        keys, values = list(value), list(value.values())
        if not self._value.fits(values):
            values = self._value.encode_each(values, keys)
        if self._key.fits(keys):
            content: Any = dict(zip(keys, values, strict=True))
        else:
            content = Pairs(zip(self._key.encode_each(keys, keys), values, strict=True))
        if cls is not defaultdict:
            return content if cls in self.classes else Tagged(cls.__name__, content)
        self._note_defaultdict()
        factory = value.default_factory
        name = getattr(factory, "__name__", None)
        if _FACTORIES.get(name) is not factory:
            raise Mismatch(f"the default factory {factory!r:.80} cannot be encoded; use a built-in type such as list")
        return Tagged(cls.__name__, content, name)

    def encode_all(self, values: list[Any]) -> list[Any]:
        if {*map(type, values)} == {dict} == {*self.classes} and self._key.fits(keys := [*chain.from_iterable(values)]):
            items = list(chain.from_iterable(map(dict.values, values)))
            if not self._value.may_fit:
                return _regrouped(dict, zip(keys, self._value.encode_all(items), strict=True), values)
            if self._value.fits(items):
                return values
        return super().encode_all(values)

    def decode(self, tree: Any) -> Any:
        cls, content, details = _container(self, tree, MAPPINGS)
        if type(content) not in (dict, Pairs):
            raise self.expected(content)
        pairs = content.items()
        _check_length(self.info, len(pairs))
        keys = _each(self._key.decode, [key for key, _ in pairs])
        found = attempt(dict, zip(keys, _each(self._value.decode, [each for _, each in pairs], keys), strict=True))
        if cls is defaultdict:
            self._note_defaultdict()
            return defaultdict(attempt(_FACTORIES.__getitem__, *details) if details else None, found)
        return found if cls is dict else cls(found)

    def decode_all(self, trees: list[Any]) -> list[Any]:
        if not ({*map(type, trees)} == {dict} == {*self.classes} and self.meets_constraints(trees)):
            return super().decode_all(trees)
        keys = self._key.decode_all(list(chain.from_iterable(trees)))
        values = self._value.decode_all(list(chain.from_iterable(map(dict.values, trees))))
        return _regrouped(dict, zip(keys, values, strict=True), trees)

    def meets_constraints(self, values: list[Any]) -> bool:
        return _have_valid_lengths(self.info, values)

    def with_parts(self, replace: Replace) -> Self:
        return self._with(_key=replace(self._key), _value=replace(self._value))

    def member_for(self, cls: type) -> Converter | None:
        return self if cls in MAPPINGS or cls in self.classes else None

    def part(self, key: Any) -> Converter:  # noqa: ARG002 - all values are alike
        return self._value

    @property
    def keys(self) -> Converter:
        return self._key

    def check_resized(self, container: Any) -> None:
        _check_length(self.info, len(container))


class Record(Converter):
    """A class with fields (`replog.objects.encoding.records`), a `NamedTuple` or a `TypedDict`."""

    def __init__(self, hint: Any, options: Options) -> None:
        """`set_fields` completes it, because a field may refer to the class itself."""
        cls = get_origin(hint) or hint
        self.name, self.classes = cls.__name__, (dict if records.is_typed_dict(cls) else cls,)
        self._cls, self._options = cls, options
        self._fields: list[tuple[records.RecordField, Converter]] = []
        self._tag: Any = None
        self._tag_field: Any = None
        self._is_array = self._forbids_unknown = records.is_named_tuple(cls)
        self.info: Any
        if issubclass(cls, msgspec.Struct):
            config = cls.__struct_config__
            self._tag, self._tag_field = config.tag, config.tag_field
            self._is_array, self._forbids_unknown = config.array_like, config.forbid_unknown_fields
            self.info = types.StructType(hint, (), self._tag_field, self._tag, self._is_array, self._forbids_unknown)
        elif records.is_typed_dict(cls):
            self.info = types.TypedDictType(hint, ())
        else:
            self.info = (types.NamedTupleType if self._is_array else types.DataclassType)(hint, ())
        self.encodings = frozenset([list if self._is_array else dict])
        self.tag = None if self._tag is None else (self._tag_field, self._tag)

    def set_fields(self, fields: list[tuple[records.RecordField, Converter]]) -> None:
        self._fields = fields
        self._by_name = {field.name: (field, converter) for field, converter in fields}
        self._required = {field.name for field, _ in fields if field.is_required}
        self.info.fields = tuple(
            types.Field(field.name, field.encoded_name, converter.info, field.is_required)
            for field, converter in fields
        )
        cls = self._cls
        # msgspec does not know pydantic, and skips the private fields of attrs classes.
        self.may_fit = not records.is_model(cls) and not (
            hasattr(cls, "__attrs_attrs__") and any(name.startswith("_") for name in self._by_name)
        )
        # A stored value must not depend on a default, which the next version may change. msgspec
        # omits defaults on request, and those that an instance only inherits from its dataclass.
        is_state = self._options.role == "state"
        self.may_fit &= not (is_state and issubclass(cls, msgspec.Struct) and cls.__struct_config__.omit_defaults)
        self._inherited = [name for name in self._by_name if is_state and cls.__dictoffset__ and hasattr(cls, name)]
        # `__post_init__` restores attributes that are not fields; `survey` checks the state's.
        self._checks_attributes = (
            self._options.role != "state" and bool(cls.__dictoffset__) and records.is_record(cls)
        ) and records.post_init(cls) is None

    def fits(self, values: list[Any]) -> bool:
        if not values:
            return True
        # The batches end at the first that does not fit, but all records need their defaults.
        if len(values) > _BATCH and self._options.fits_in_batches and not self._options.stores_defaults:
            return all(map(self.fits, _batches(values)))
        if not self.may_fit or {*map(type, values)} != {*self.classes}:
            return False
        if dict in self.classes:
            return all(self._required <= each.keys() <= self._by_name.keys() for each in values) and all(
                converter.fits([each[field.name] for each in values if field.name in each])
                for field, converter in self._fields
            )
        if self._checks_attributes and not self._by_name.keys() >= {*chain.from_iterable(map(vars, values))}:
            return False
        for name in self._inherited:
            if not all(map(contains, map(vars, values), repeat(name))):
                default = getattr(self._cls, name)
                if not self._options.stores_defaults or hasattr(type(default), "__get__"):
                    return False
                for each in values:
                    vars(each).setdefault(name, default)
        try:
            return all(converter.fits([*map(attrgetter(field.name), values)]) for field, converter in self._fields)
        except AttributeError:
            return False

    def fits_one(self, value: Any) -> bool:
        if type(value) is not self._cls or not self.may_fit:
            return self.fits([value])
        if self._inherited and not all(map(value.__dict__.__contains__, self._inherited)):
            return self.fits([value])
        for field, converter in self._fields:
            part = getattr(value, field.name, msgspec.UNSET)
            if type(part) not in converter.unchecked and not converter.fits_one(part):
                return False
        return not self._checks_attributes or self._by_name.keys() >= value.__dict__.keys()

    def encode(self, value: Any) -> Any:
        if type(value) not in self.classes:
            raise self.expected(value)
        if self._checks_attributes:
            for name in vars(value).keys() - self._by_name.keys() - {"__orig_class__"}:
                if not isinstance(getattr(self._cls, name, None), cached_property):
                    raise Mismatch(f"`{name}` is not a field of {self.name} and would be lost; declare it")
        encoded = self._convert(records.values_of(value), "encode")
        if self._is_array:
            return [self._tag] * (self._tag is not None) + list(encoded.values())
        named = {self._by_name[name][0].encoded_name: each for name, each in encoded.items()}
        return named if self._tag is None else {self._tag_field: self._tag, **named}

    @cached_property
    def _encodes_by_column(self) -> bool:
        """In a recursive type, each level would repeat the work after an error."""
        is_plain_map = not self._is_array and self._tag is None and records.is_record(self._cls)
        return is_plain_map and self._options.role == "state" and not self._options.is_recursive

    def encode_each(self, values: list[Any], keys: list[Any] | None = None) -> list[Any]:
        if self._encodes_by_column and len(values) >= _FEW:
            # The slower way finds the path of an error. Writing at once frees each batch's tree.
            with suppress(AttributeError, TypeError, ValueError, OverflowError):
                trees = chain.from_iterable(map(self.encode_all, _batches(values)))
                return list(map(msgspec.Raw, map(write, trees)))
        return _each(self.encode, values, keys)

    def encode_all(self, values: list[Any]) -> list[Any]:
        if not self._encodes_by_column or {*map(type, values)} != {self._cls}:
            return super().encode_all(values)
        columns = {}
        for name in records.field_names(self._cls):
            field, converter = self._by_name[name]
            columns[field.encoded_name] = converter.encode_all([*map(attrgetter(name), values)])
        optional = {}
        if records.is_model(self._cls):
            optional = {records.UNSET_KEY: unset} if (unset := unset_fields(self._cls, values)) else {}
            for name, attribute in records.OPTIONAL_PARTS.items():
                if any(parts := [*map(attrgetter(attribute), values)]):
                    optional[name] = [self._by_name[name][1].encode(it) if it else msgspec.UNSET for it in parts]
        return as_maps(columns | optional, len(values))

    def decode(self, tree: Any) -> Any:
        return attempt(records.build, self._cls, self._convert(self._fields_in(tree), "decode"))

    def _fields_in(self, tree: Any) -> dict[str, Any]:
        if type(tree) not in ((list, tuple) if self._is_array else (dict,)):
            raise self.expected(tree)
        if self._is_array:
            names = [self._tag_field] * (self._tag is not None) + [field.encoded_name for field, _ in self._fields]
            given = dict(zip(chain(names, range(len(tree))), tree, strict=False))
        else:
            given = dict(tree)
        if self._tag is not None and given.pop(self._tag_field, self._tag) != self._tag:
            raise Mismatch(f"Expected the tag {self._tag!r}")
        known = {self._names[key]: each for key, each in given.items() if key in self._names}
        if self._forbids_unknown and len(known) < len(given):
            raise Mismatch(f"{self.name} has an unknown field")
        return known

    def with_parts(self, replace: Replace) -> Self:
        fields = [(field, replace(converter)) for field, converter in self._fields]
        return self._with(_fields=fields, _by_name={each[0].name: each for each in fields})

    def member_for(self, cls: type) -> Converter | None:
        return self if cls in self.classes else None

    def part(self, key: Any) -> Converter | None:
        return self._by_name[key][1] if key in self._by_name else None

    def check_resized(self, container: Any) -> None:
        """Only a `TypedDict` can gain or lose fields."""
        self._check_names(container.keys())

    def _check_names(self, names: Collection[str]) -> None:
        if missing := self._required.difference(names):
            raise Mismatch(f"Object missing required field `{min(missing)}`")
        for name in names:
            if name not in self._by_name:
                raise Mismatch(f"{name!r:.80} is not a field of {self.name} and would be lost; declare it")

    @cached_property
    def _names(self) -> dict[str, str]:
        return {field.encoded_name: field.name for field, _ in self._fields}

    def _convert(self, values: Mapping[str, Any], direction: str) -> dict[str, Any]:
        if not self._required <= values.keys() <= self._by_name.keys():
            self._check_names(values)
        converted = {}
        for name, value in values.items():
            try:
                converted[name] = getattr(self._by_name[name][1], direction)(value)
            except Mismatch as error:
                raise error.within(f".{name}") from error.__cause__
        return converted


class StoredRecord(Record):
    """A record whose fields are decoded as they were stored (`replog.objects.encoding.loading`)."""

    def decode(self, tree: Any) -> Any:
        fields = self._fields_in(tree)
        return self._load({name: [each] for name, each in self._convert(fields, "decode").items()}, [fields])[0]

    def decode_all(self, trees: list[Any]) -> list[Any]:
        if not trees:
            return []
        is_plain = {*map(type, trees)} == {dict} and self._fields_in(trees[0]).keys() == trees[0].keys()
        is_plain = is_plain and len({*map(tuple, trees)}) == 1 and all(map(eq, self._names, self._names.values()))
        rows = trees if is_plain else list(map(self._fields_in, trees))
        if not self._required <= rows[0].keys() or not (is_plain or len({*map(tuple, rows)}) == 1):
            return super().decode_all(trees)
        columns = {name: self._by_name[name][1].decode_all([*map(itemgetter(name), rows)]) for name in rows[0]}
        return self._load(columns, rows)

    def _load(self, columns: Columns, rows: list[dict[str, Any]]) -> list[Any]:
        def decode_again(name: str, at: int) -> tuple[Any, Any]:
            return self._by_name[name][1].decode(rows[at][name]), rows[at][name]

        load = partial(load_records, is_state=self._options.role == "state")
        found: list[Any] = attempt(load, self._cls, columns, len(rows), decode_again)
        return found


_tried: Final[ContextVar[dict[tuple[int, int], tuple[Any, Any]] | None]] = ContextVar("tried", default=None)
"""For the `id` of a union and of a value: that value, and its encoding or its `Mismatch`.

Without it, the work for a union that backtracks would double at each level of a recursive type.
"""


def _repeated(outcome: Any) -> Any:
    """Return an encoding, or raise a copy of a `Mismatch`, to whose path the callers add."""
    if isinstance(outcome, Mismatch):
        raise Mismatch(*outcome.args).within(outcome.path) from outcome.__cause__
    return outcome


def _skipping_none(convert_all: Callable[[list[Any]], list[Any]], values: list[Any]) -> list[Any]:
    converted = iter(convert_all([each for each in values if each is not None]))
    return [None if each is None else next(converted) for each in values]


class UnionMember(msgspec.Struct):
    """The base of the classes that describe a labelled member of a union."""


class Alternatives(Converter):
    """A union. If the encodings of its members overlap, a value is `[member's name, value]`."""

    def __init__(self, members: Sequence[Converter], options: Options, *, is_labelled: bool) -> None:
        self._options = options
        self.name = " | ".join("None" if each.name == "NoneType" else each.name for each in members)
        self.classes = tuple(cls for each in members for cls in each.classes)
        self._as_declared, self.is_labelled = members, is_labelled
        self._members = sorted(members, key=lambda each: float in each.classes)  # a float would read an int
        self._labels: dict[Converter, str] = {}
        if is_labelled:
            seen = Counter[str]()
            for each in members:
                seen[each.name] += 1
                if each.classes != (type(None),):
                    self._labels[each] = each.name + f"#{seen[each.name]}" * (seen[each.name] > 1)
        self._by_label = {label: each for each, label in self._labels.items()}
        bare = [each for each in members if each not in self._labels]
        self._by_class = {cls: each for each in bare for cls in each.classes}
        self.unchecked = frozenset[type]().union(*(each.unchecked for each in bare))
        self.encodings = frozenset[object]([list] * is_labelled).union(*(each.encodings for each in bare))
        self.info = types.UnionType(tuple(map(self._info_of, members)))
        arrays = sum(isinstance(each, Items | FixedTuple) for each in members)
        self._backtracks = arrays > 1 or sum(isinstance(each, Map) or dict in each.classes for each in members) > 1
        """A member may encode much of a value before it fails, and the next one starts again."""

    def _info_of(self, member: Converter) -> types.Type:
        label = self._labels.get(member)
        if label is None:
            return member.info
        fields = (types.Field("value", "value", member.info),)
        return types.StructType(
            msgspec.defstruct("Member", [], bases=(UnionMember,)), fields, "type", label, True, True
        )

    def fits(self, values: list[Any]) -> bool:
        for cls in {*map(type, values)} - self.unchecked:
            same = [each for each in values if type(each) is cls]
            if self._labels or not any(cls in each.classes and each.fits(same) for each in self._members):
                return False
        return True

    def fits_one(self, value: Any) -> bool:
        member = self._by_class.get(type(value))
        return self.fits([value]) if member is None else member.fits_one(value)

    def encode(self, value: Any) -> Any:
        # This is one method, since each frame per level lowers the depth that a value may have.
        tried = token = failure = None
        if self._backtracks:
            if (tried := _tried.get()) is None:
                token = _tried.set({})
            elif (known := tried.get((id(self), id(value)))) is not None:
                return _repeated(known[1])
        try:
            for member in sorted(self._members, key=lambda each: type(value) not in each.classes):
                try:
                    encoded = member.encode(value)
                except Mismatch as error:
                    failure = failure or (error if isinstance(value, member.classes) else None)
                else:
                    outcome = [self._labels[member], encoded] if member in self._labels else encoded
                    break
            else:
                outcome = failure or self.expected(value)
        finally:
            if token is not None:
                _tried.reset(token)
        if tried is not None:
            tried[id(self), id(value)] = value, outcome
        return _repeated(outcome) if isinstance(outcome, Mismatch) else outcome

    def encode_all(self, values: list[Any]) -> list[Any]:
        return (
            super().encode_all(values) if self._optional is None else _skipping_none(self._optional.encode_all, values)
        )

    @cached_property
    def _optional(self) -> Converter | None:
        """The member besides None, if there is only one."""
        others = [each for each in self._members if each.classes != (type(None),)]
        return others[0] if len(others) == 1 and not self._labels else None

    def decode(self, tree: Any) -> Any:
        if self._labels:
            match tree:
                case None if len(self._labels) < len(self._members):
                    return None
                case [str(label), content] if label in self._by_label:
                    return self._by_label[label].decode(content)
            raise self.expected(tree)
        failure, members = None, self._members
        if type(tree) in (int, float) and not self._options.misreads_numbers:
            members = sorted(members, key=lambda each: type(tree) not in each.encodings)
        for member in members:
            try:
                return member.decode(tree)
            except Mismatch as error:
                failure = failure or (error if error.path else None)
        raise failure or self.expected(tree)

    def decode_all(self, trees: list[Any]) -> list[Any]:
        return super().decode_all(trees) if self._optional is None else _skipping_none(self._optional.decode_all, trees)

    def meets_constraints(self, values: list[Any]) -> bool:
        own = {member: member.classes for member in self._members}
        if int not in self.classes:  # a float member then holds the ints
            own |= {member: (float, int) for member in self._members if float in member.classes}
        return all(member.meets_constraints([it for it in values if type(it) in own[member]]) for member in own)

    def member_for(self, cls: type) -> Converter | None:
        found = [member for each in self._members if (member := each.member_for(cls)) is not None]
        return found[0] if len(found) == 1 else None

    def with_parts(self, replace: Replace) -> Self:
        """The members are no parts: each must still refuse the values of the others."""
        return type(self)(
            [each.with_parts(replace) for each in self._as_declared], self._options, is_labelled=bool(self._labels)
        )


class Recursion(Converter):
    """An annotation inside itself, as in `type Tree = list[Tree] | int`.

    It is always the item of a container, and its shape is that of `Any`.
    """

    name, info, classes, encodings = "recursion", types.AnyType(), (), frozenset()
    target: Converter
    """Set once the annotation has been compiled."""

    def fits(self, values: list[Any]) -> bool:
        return self.target.fits(values)

    def encode(self, value: Any) -> Any:
        return self.target.encode(value)

    def decode(self, tree: Any) -> Any:
        return self.target.decode(tree)

    def with_parts(self, replace: Replace) -> Self:
        return self._with(target=replace(self.target))

    def member_for(self, cls: type) -> Converter | None:
        return self.target.member_for(cls)


class Anything(Converter):
    """`Any`: the standard types, with a tag on each value that msgpack has no type for.

    Application classes are refused. Decoding them would depend on what a node has imported.
    """

    name, info, classes, unchecked = "Any", types.AnyType(), (), PLAIN
    encodings = PLAIN | {list, dict}

    def __init__(self, options: Options) -> None:
        self._options = options
        self._items = Items(object, list, ORDERED + UNORDERED, self, types.ListType(self.info), options)
        self._map = Map(dict, self, self, types.DictType(self.info, self.info), options)

    def fits(self, values: list[Any]) -> bool:
        others = {*map(type, values)} - PLAIN
        return not others or (
            others <= {list, dict}
            and self._items.fits([each for each in values if type(each) is list])
            and self._map.fits([each for each in values if type(each) is dict])
        )

    def fits_one(self, value: Any) -> bool:
        return type(value) in PLAIN or (self._map if type(value) is dict else self._items).fits_one(value)

    def encode(self, value: Any) -> Any:
        cls = type(value)
        if cls in PLAIN:
            return value
        if cls is msgspec.msgpack.Ext and self._options.takes_extensions and 0 <= value.code != CODE:
            return value  # negative codes are reserved by msgpack
        if cls in scalars.BY_CLASS:
            return attempt(scalars.tagged, value)
        if cls in MAPPINGS:
            return self._map.encode(value)
        if cls in ORDERED or cls in UNORDERED:
            return self._items.encode(value)
        raise self.unsupported(cls)

    def unsupported(self, cls: type) -> Mismatch:
        return Mismatch(f"`{cls.__name__}` cannot be encoded as `Any`; name its type in the annotation")

    def decode(self, tree: Any) -> Any:
        cls = type(tree)
        if cls is Tagged and tree.name in scalars.BY_NAME:
            return attempt(scalars.from_tag, tree)
        if cls is Tagged:
            cls = _CONTAINERS.get(tree.name, list)
        elif cls is tuple:  # an untagged key
            return tuple(map(self.decode, tree))
        if cls in MAPPINGS or cls is Pairs:
            return self._map.decode(tree)
        return self._items.decode(tree) if cls in ORDERED or cls in UNORDERED else tree

    def with_parts(self, replace: Replace) -> Self:
        return self._with(_items=self._items.with_parts(replace), _map=self._map.with_parts(replace))

    def member_for(self, cls: type) -> Converter | None:
        return self._map.member_for(cls) or self._items.member_for(cls)
