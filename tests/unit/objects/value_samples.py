"""Hypothesis strategies for annotations with matching values, and a strict comparison."""

from __future__ import annotations

import dataclasses
import ipaddress
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntFlag
from fractions import Fraction
from pathlib import Path, PurePath, PurePosixPath, PureWindowsPath
from typing import Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar, get_args
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
from hypothesis import strategies as st

import replog
from replog.objects.encoding.records import field_names
from replog.objects.encoding.scalars import register_type

T = TypeVar("T")
register_type(Fraction, str, encode=str, decode=Fraction)


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Access(IntFlag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Box(Generic[T]):
    held: T
    count: int = 0


@dataclasses.dataclass(frozen=True, slots=True)
class Cell:
    row: int
    at: date


@dataclasses.dataclass
class Tree:
    at: datetime
    children: list[Tree]


@attrs.define
class Crate(Generic[T]):
    held: T
    _secret: int = 0


class Packet(msgspec.Struct, Generic[T], tag=True, rename="upper", omit_defaults=True):
    held: T
    count: int = 0


class Row(msgspec.Struct, Generic[T], array_like=True):
    held: T


class Pair(NamedTuple, Generic[T]):
    held: T
    count: int = 0


class Options(TypedDict, Generic[T]):
    held: T
    count: NotRequired[int]


class Order(pydantic.BaseModel, extra="allow"):
    number: int = pydantic.Field(alias="Number")
    note: str = ""
    at: pydantic.AwareDatetime | None = None
    link: pydantic.HttpUrl | None = None
    password: pydantic.SecretStr | None = None
    parts: list[Order] = []
    _seen: int = 0

    @pydantic.field_validator("number")
    @classmethod
    def doubled(cls, number: int) -> int:
        return 2 * number


def _seen(order, count):
    order._seen = count
    return order


small = st.integers(-3, 3)
integers = st.integers(-(2**63), 2**64 - 1)
texts = st.text(max_size=4)
offsets = st.timedeltas(timedelta(hours=-23), timedelta(hours=23))
zones = st.one_of(
    st.none(),
    st.just(timezone(timedelta(0))),
    st.builds(timezone, offsets),
    st.builds(timezone, offsets, texts),
    st.sampled_from(["Asia/Tokyo", "Europe/Berlin", "Africa/Monrovia", "UTC"]).map(ZoneInfo),
)
datetimes = st.datetimes(timezones=zones)
paths = st.text("ab/.\\ é", max_size=6)
orders = st.builds(
    _seen,
    st.fixed_dictionaries(
        {"Number": small},
        optional={
            "note": texts,
            "at": st.just("2026-03-01T01:00:00+09:00"),
            "link": st.just("https://example.com/a"),
            "password": texts,
            "parts": st.just([{"Number": 1}]),
            "other": st.tuples(small),
        },
    ).map(Order.model_validate),
    small,
)

STANDARD = {
    type(None): st.none(),
    bool: st.booleans(),
    int: integers,
    float: st.floats(allow_nan=False) | small,
    str: texts,
    bytes: st.binary(max_size=4),
    datetime: datetimes,
    time: st.times(timezones=zones),
    date: st.dates(),
    timedelta: st.timedeltas(),
    UUID: st.uuids(),
    Decimal: st.decimals(allow_nan=False),
    Path: paths.map(Path),
    PurePath: paths.map(Path) | paths.map(PurePosixPath) | paths.map(lambda each: PureWindowsPath("C:/a" + each)),
    ipaddress.IPv4Address: st.ip_addresses(v=4) | st.just(ipaddress.IPv4Interface("10.0.0.1/8")),
    ipaddress.IPv6Address: st.ip_addresses(v=6),
    ipaddress.IPv6Network: st.ip_addresses(v=6).map(ipaddress.IPv6Network),
}
HASHABLE = STANDARD | {
    Colour: st.sampled_from(Colour),
    Access: st.integers(0, 3).map(Access),
    Literal["a", 1]: st.sampled_from(["a", 1]),
    Fraction: st.fractions(max_denominator=9),
    Cell: st.builds(Cell, small, st.dates()),
    tuple[int, datetime]: st.tuples(small, datetimes),
    frozenset[float]: st.frozensets(STANDARD[float], max_size=3),
}

_any_key = st.recursive(
    st.one_of(*STANDARD.values()),
    lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=2),
    max_leaves=3,
)


def _mappings(keys, values):
    plain = st.dictionaries(keys, values, max_size=3)
    return plain | plain.map(OrderedDict) | plain.map(lambda each: defaultdict(list, each))


def _sequences(items):
    lists = st.lists(items, max_size=3)
    return lists | lists.map(tuple) | st.builds(deque, lists, st.none() | st.integers(0, 4))


anything = st.recursive(
    _any_key | st.binary(max_size=2).map(bytearray) | st.sets(_any_key, max_size=3),
    lambda inner: _sequences(inner) | _mappings(_any_key, inner),
    max_leaves=5,
)
LEAVES = HASHABLE | {
    Any: anything,
    bytearray: st.binary(max_size=4).map(bytearray),
    Order: orders,
    pydantic.RootModel[list[int]]: st.lists(small, max_size=2).map(pydantic.RootModel[list[int]]),
    Tree: st.builds(Tree, datetimes, st.lists(st.builds(Tree, datetimes, st.builds(list)), max_size=2)),
    Counter[str]: texts.map(Counter),
}
_keys = st.sampled_from(list(HASHABLE.items()))


def _containing(inner):
    """Each `(annotation, strategy)` that wraps those of `inner`."""

    def wrappers(one, other, key):
        (hint, values), (other_hint, others), (key_hint, keys) = one, other, key
        union = hint | other_hint
        return st.sampled_from(
            [
                (list[hint], st.lists(values, max_size=3)),
                (Sequence[hint], _sequences(values)),
                (deque[hint], st.builds(deque, st.lists(values, max_size=3), st.none() | st.just(3))),
                (tuple[hint, ...], st.lists(values, max_size=3).map(tuple)),
                (tuple[hint, other_hint], st.tuples(values, others)),
                (set[key_hint], st.sets(keys, max_size=3)),
                (dict[key_hint, hint], st.dictionaries(keys, values, max_size=3)),
                (Mapping[key_hint, hint], _mappings(keys, values)),
                (hint | None if hint is not type(None) else hint, values | st.none()),
                (union, anything if Any in get_args(union) else values | others),  # Any absorbs the others
                *((cls[hint], st.builds(cls, values, small)) for cls in (Box, Crate, Packet, Pair)),
                (Row[hint], st.builds(Row, values)),
                (Options[hint], st.fixed_dictionaries({"held": values}, optional={"count": small})),
            ]
        )

    return st.tuples(inner, inner, _keys).flatmap(lambda each: wrappers(*each))


annotated = st.recursive(st.sampled_from(list(LEAVES.items())), _containing, max_leaves=4)


def exact(value):
    """A form of `value` whose equality includes types, order, time zones and folds."""
    cls = type(value)
    if isinstance(value, dict):
        content = [(exact(key), exact(each)) for key, each in value.items()], getattr(value, "default_factory", None)
    elif isinstance(value, set | frozenset):
        content = sorted(map(exact, value), key=repr)
    elif isinstance(value, list | tuple | deque):
        content = [exact(each) for each in value], getattr(value, "maxlen", None)
    elif isinstance(value, pydantic.BaseModel):
        content = value, sorted(value.model_fields_set), exact(value.model_extra)
    elif field_names(cls):
        content = [exact(getattr(value, name)) for name in field_names(cls)]
    else:
        content = repr(value)
    return cls, content


def holder(hint):
    """A replicated class that stores and returns one value of type `hint`."""

    class Holder(replog.Replicated):
        __annotations__ = {"values": list[hint]}

        def __init__(self):
            self.values = []

        def put(self, value):
            self.values.append(value)
            return value

        def echo(self, value):
            return value

        put.__annotations__ = echo.__annotations__ = {"value": hint, "return": hint}  # noqa: RUF012
        put, echo = replog.command(put), replog.query(echo)

    return Holder
