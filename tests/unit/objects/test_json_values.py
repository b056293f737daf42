"""The JSON forms of arguments and results."""

import enum
import json
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest

from replog.objects.encoding.json_values import NotJson, from_json, parse, render, within
from replog.objects.encoding.values import ValueCodec


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    LOW = 1


@dataclass(frozen=True)
class Line:
    item: str
    count: int = 1


@dataclass
class Tree:
    name: str
    children: "list[Tree]" = field(default_factory=list)


class Point(NamedTuple):
    x: int
    y: int


class Row(TypedDict):
    day: date


class Cat(msgspec.Struct, tag=True, rename="camel"):
    pet_name: str


class Dog(msgspec.Struct, tag=True, rename="camel"):
    pet_name: str


@attrs.define
class Age:
    years: int = attrs.field(validator=attrs.validators.ge(0))


class User(pydantic.BaseModel):
    name: str = pydantic.Field(alias="userName", min_length=1)
    balance: Decimal = Decimal(0)


def read(hint, text):
    with within("x"):
        return from_json(hint, parse(text))


@pytest.mark.parametrize(
    ("hint", "text", "value"),
    [
        (bytes, '"AP8="', b"\0\xff"),
        (Decimal, '"1.10"', Decimal("1.10")),
        (float, '"-Infinity"', float("-inf")),
        (int | float, "2", 2),
        (UUID, '"00000000-0000-0000-0000-000000000005"', UUID(int=5)),
        (datetime, '"2026-01-02T03:04:05Z"', datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)),
        (datetime, '"2026-01-02T00:00:00+02:00"', datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=2)))),
        (time, '"03:04:05"', time(3, 4, 5)),
        (timedelta, '"PT90S"', timedelta(seconds=90)),
        (Path, '"a"', Path("a")),
        (IPv4Address, '"192.0.2.1"', IPv4Address("192.0.2.1")),
        (Colour | None, '"red"', Colour.RED),
        (Literal["a", 1], "1", 1),
        (set[int], "[2, 10]", {10, 2}),
        (frozenset[Line], '[{"item": "a", "count": 1}]', frozenset([Line("a")])),
        (tuple[int, date], '[1, "2026-01-02"]', (1, date(2026, 1, 2))),
        (tuple[int, ...], "[1, 2]", (1, 2)),
        (deque[int], "[1]", deque([1])),
        (dict[int, bool], '{"1": true}', {1: True}),
        (dict[str, int], '{"1": 1}', {"1": 1}),
        (dict[Level, Colour], '{"1": "red"}', {Level.LOW: Colour.RED}),
        (dict[date, float], '{"2026-01-02": 0.1}', {date(2026, 1, 2): 0.1}),
        (dict[tuple[int, str], None], r'{"[1,\"a\"]": null}', {(1, "a"): None}),
        (dict[int | str, int], '[[1, 1], ["1", 2]]', {1: 1, "1": 2}),
        (Counter[str], '{"a": 2}', Counter(a=2)),
        (OrderedDict[str, int], '{"a": 2}', OrderedDict(a=2)),
        (defaultdict[str, int], '{"a": 2}', defaultdict(None, a=2)),
        (Any, '{"a": [1, 0.5, null]}', {"a": [1, 0.5, None]}),
        (Tree, '{"name": "a", "children": [{"name": "b", "children": []}]}', Tree("a", [Tree("b")])),
        (Point, '{"x": 1, "y": 2}', Point(1, 2)),
        (Row, '{"day": "2026-01-02"}', {"day": date(2026, 1, 2)}),
        (Cat | Dog, '{"type": "Dog", "petName": "Rex"}', Dog("Rex")),
        (Age, '{"years": 3}', Age(3)),
        (list[User], '[{"userName": "ann", "balance": "0.10"}]', [User(userName="ann", balance=Decimal("0.10"))]),
        (pydantic.HttpUrl, '"https://example.com/"', pydantic.HttpUrl("https://example.com/")),
    ],
)
def test_a_value_has_one_form_in_both_directions(hint, text, value):
    found, codec = read(hint, text), ValueCodec("x", hint)

    assert (found, type(found)) == (value, type(value))
    assert json.loads(render(codec.decode(codec.encode(found)))) == json.loads(text)


def test_a_number_keeps_its_digits_as_a_decimal():
    assert str(read(Decimal, "0.10000000000000000001")) == "0.10000000000000000001"


@pytest.mark.parametrize(
    ("hint", "text", "path", "problem"),
    [
        (int, "true", "x", "expected int, got true"),
        (int, "1.5", "x", "expected int, got 1.5"),
        (str, r'"\ud800"', "x", "surrogates"),
        (str, "NaN", "x", "invalid JSON"),
        (float, "1e999", "x", "too large"),
        (bytes, '"?"', "x", "base64"),
        (Colour, '"blue"', "x", 'one of "red"'),
        (Level, "true", "x", "one of 1"),
        (int | None, '"1"', "x", "expected int"),
        (list[Line], '[{"item": "a", "cuont": 2}]', "x[0].cuont", "there are: item, count"),
        (Line | None, "{}", "x.item", "required"),
        (dict[int, int], '{"a": 1}', 'x["a"]', "expected int"),
        (dict[int, int], '{"1": 1, " 1": 2}', "x", "two keys are equal"),
        (tuple[int, int], "[1]", "x", "expected 2 items"),
        (Age, '{"years": -1}', "x", ">= 0"),
        (list[User], '[{"userName": ""}]', "x[0].userName", "at least 1 character"),
        (Any, '{"a": 1, "a": 2}', "x", "twice"),
        pytest.param(Any, "[" * 100_000, "x", "invalid JSON", id="nested"),
    ],
)
def test_an_error_leads_to_the_wrong_part(hint, text, path, problem):
    with pytest.raises(NotJson, match=problem) as caught:
        read(hint, text)
    assert caught.value.path == path


class Payment(pydantic.BaseModel):
    amounts: list[Decimal]


def test_a_model_gets_no_rounded_decimal():
    digits = "12345678901234567.89"
    with pytest.raises(NotJson, match=f"{digits}.* as a string"):
        from_json(Payment, parse(f'{{"amounts": [{digits}]}}'))

    payment = from_json(Payment, parse(f'{{"amounts": ["{digits}", 19.99]}}'))

    assert payment.amounts == [Decimal(digits), Decimal("19.99")]
