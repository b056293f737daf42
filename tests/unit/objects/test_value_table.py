"""Each value of a table, under each annotation of another, arrives unchanged or is refused."""

import enum
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, LiteralString, NamedTuple, NewType, TypedDict, TypeVar, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest

from replog.errors import WrongClass
from replog.objects.encoding.json_values import NotJson, from_json, parse, render
from replog.objects.encoding.values import ValueCodec
from tests.unit.objects.value_samples import exact

Kind = enum.Enum("Kind", {"A": "a"})
Word = enum.StrEnum("Word", {"A": "a"})
Level = enum.IntEnum("Level", {"A": 1})
Untyped = namedtuple("Untyped", "x")  # noqa: PYI024 - its field has no annotation


@dataclass
class Base:
    x: int = 0


@dataclass
class Derived(Base):
    y: int = 0


class Point(NamedTuple):
    x: int


class Keyed(TypedDict):
    x: int


VALUES = [
    *(None, True, 0, 1, 2**53 + 1, 1.0, 1.5, "a", "1", "milk", "2026-01-01", b"a", bytearray(b"a")),
    *(Kind.A, Word.A, Level.A, Base(1), Derived(1, 2), Point(1), Untyped((1,))),
    *(type("Sub", (base,), {})(given) for base, given in ((str, "a"), (int, 1), (list, [1]), (dict, {"x": 1}))),
    *([1], (1,), {1}, frozenset({1}), deque([1]), [], (), {}, {"x": 1}, {1: 1}, {(1,): 1}, {True: 1}),
    *(OrderedDict(x=1), Counter(x=1), defaultdict(int, x=1), Decimal("1.10"), UUID(int=1), Path("a"), timedelta(1)),
    *(date(2026, 1, 1), datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))),
]
HINTS = [
    *(Any, object, None, bool, int, float, str, bytes, bytearray, Kind, Word, Level, Base, Derived, Point, Untyped),
    *(Keyed, list, list[int], list[float], tuple[int], tuple[int, ...], set[int], frozenset[int], deque[int], dict),
    *(dict[int, int], OrderedDict[str, int], Sequence[int], Collection[int], Mapping[str, int], Decimal, UUID, Path),
    *(date, datetime, timedelta, Literal[1], Literal["a"], LiteralString, NewType("Id", int), TypeVar("B", bound=int)),
]


def arrivals(hint, role, values):
    """Yield each of `values` that is accepted, and what arrives for it."""
    codec = ValueCodec("x", hint, role)
    for value in values:
        try:
            data = codec.encode(value)
        except msgspec.ValidationError:
            continue
        yield value, codec.decode(data) if role == "argument" else codec.load(data)


@pytest.mark.parametrize("role", ["argument", "result", "state"])
@pytest.mark.parametrize("hint", HINTS, ids=str)
def test_a_value_arrives_unchanged_or_is_refused(hint, role):
    found = list(arrivals(hint, role, VALUES))

    assert found
    assert [exact(arrived) for _, arrived in found] == [exact(value) for value, _ in found]


@pytest.mark.slow
@pytest.mark.parametrize("first", HINTS, ids=str)
def test_no_member_of_a_union_takes_the_value_of_another(first):
    for second in HINTS:
        union = Union[first, second]  # noqa: UP007 - not all annotations have `|`
        beside_path = [(each, Path()) for each in VALUES]  # msgspec cannot decode these
        for hint, values in (union, VALUES), (tuple[union, Path], beside_path):
            for value, arrived in arrivals(hint, "argument", values):
                assert exact(arrived) == exact(value), hint


@pytest.mark.parametrize("first", [bytes, date, UUID, Decimal, Path, Kind, timedelta])
def test_json_that_fits_a_converted_type_and_a_later_str_is_refused_until_it_names_one(first):
    (value,) = (each for each in VALUES if type(each) is (type(Path()) if first is Path else first))
    text = parse(render(value))

    for hint, tree in (first | str, text), (list[first] | list[str], [text]):
        with pytest.raises(NotJson, match="ambiguous"):
            from_json(hint, tree)
    assert exact(from_json(first | str, {"$type": first.__name__, "$value": text})) == exact(value)
    assert exact(from_json(first | str, {"$type": "str", "$value": text})) == exact(text)
    assert exact(from_json(str | first, text)) == exact(text)


def test_json_keeps_an_integer_that_a_float_would_round():
    assert from_json(float, 2**53 + 1) == 2**53 + 1


def test_a_record_that_is_also_a_container_is_refused():
    with pytest.raises(WrongClass, match="both fields and items"):
        ValueCodec("x", dataclass(type("Both", (list,), {"__annotations__": {"x": int}})))
