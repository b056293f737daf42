"""A value arrives equal and of the same type, or is refused."""

from __future__ import annotations

import subprocess
import sys
from collections import defaultdict, deque
from dataclasses import dataclass, make_dataclass
from datetime import datetime, timedelta, tzinfo
from enum import StrEnum
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.errors import WrongClass
from replog.objects.encoding import tags
from replog.objects.encoding.scalars import register_type
from replog.objects.encoding.shapes import shape_of, type_of
from replog.objects.encoding.values import ValueCodec, describe
from tests.unit.objects.value_samples import (
    LEAVES,
    Access,
    Box,
    Cell,
    Colour,
    Options,
    Order,
    T,
    annotated,
    anything,
    exact,
)


def check(hint, value):
    for role in ("argument", "result", "state"):
        codec = ValueCodec("x", hint, role)
        data = codec.encode(value)
        assert exact(codec.decode(data)) == exact(value)
    if hint is not Access:  # its shape lists the single flags only
        msgspec.msgpack.decode(tags.untagged(data), type=type_of(codec.model.shape()))
    assert codec.model.shape() == shape_of(codec.model.root.info)


@pytest.mark.parametrize("hint", LEAVES, ids=str)
@settings(max_examples=8)
@given(data=st.data())
def test_every_supported_type_arrives_unchanged(hint, data):
    check(hint, data.draw(LEAVES[hint]))


@settings(max_examples=100)
@given(data=st.data())
def test_every_combination_of_types_arrives_unchanged(data):
    hint, values = data.draw(annotated)
    codec, value = ValueCodec("x", hint), data.draw(values)

    assert exact(codec.decode(codec.encode(value))) == exact(value)
    many = ValueCodec("x", list[hint])  # checked column by column
    assert exact(many.decode(many.encode([value] * 16))) == exact([value] * 16)


@settings(max_examples=100)
@given(data=st.data())
def test_a_value_of_any_other_type_arrives_unchanged_or_is_refused(data):
    hint, value = data.draw(annotated)[0], data.draw(anything | st.one_of(*LEAVES.values()))
    codec = ValueCodec("x", hint)
    try:
        arrived = codec.decode(codec.encode(value))
    except msgspec.ValidationError:
        return
    assert exact(arrived) == exact(value)


@settings(max_examples=100)
@given(data=st.data())
def test_malformed_data_raises_only_a_decode_error(data):
    hint, values = data.draw(annotated)
    codec = ValueCodec("x", hint)
    damaged = bytearray(codec.encode(data.draw(values)))
    damaged[data.draw(st.integers(0, len(damaged) - 1))] = data.draw(st.integers(0, 255))
    try:
        codec.decode(bytes(damaged))
    except msgspec.DecodeError:
        return


def test_a_value_that_needs_no_tag_has_the_encoding_of_earlier_releases():
    value = {"a": [Box((1, "x"))]}

    assert ValueCodec("x", dict[str, list[Box[tuple[int, str]]]]).encode(value) == msgspec.msgpack.encode(value)


def test_equal_results_have_equal_encodings():
    codec = ValueCodec("x", Any, "result")
    one, other = {0, 8}, {8, 0}

    assert list(one) != list(other)
    assert codec.encode([one]) == codec.encode([other])


class Word(StrEnum):
    YES = "yes"


@pytest.mark.parametrize("role", ["argument", "result", "response", "state"])
@pytest.mark.parametrize(("hint", "member"), [(str, Word.YES), (int | None, HTTPStatus.OK)])
def test_an_enum_member_does_not_pass_for_its_value(role, hint, member):
    with pytest.raises(ValueError, match=f"got `{type(member).__name__}`"):
        ValueCodec("x", hint, role).encode(member)


class Seasonal(tzinfo):
    def utcoffset(self, value):
        return None if value is None else timedelta(hours=value.month % 2)


@dataclass
class Doubling:
    number: int

    def __post_init__(self):
        self.number *= 2


class Rounded(float):
    pass


register_type(Rounded, int, encode=round, decode=Rounded)


def _with_attribute():
    box = Box(1)
    box.note = "lost"
    return box


def _cycle():
    value = []
    value += [value, value]
    return value


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (str, type("Markup", (str,), {})("a"), "Expected `str`, got `Markup`; it would arrive as `str`"),
        (Any, Word.YES, "`Word` cannot be encoded as `Any`"),
        (Word | Any, Word.YES, "`Word` cannot be encoded as `Any`"),
        (Any, {"a": [Box(1)]}, r"`Box` cannot be encoded as `Any`; name its type .* in `x\['a'\]\[0\]`"),
        (Box[int], {"held": 1}, "Expected `Box`, got `dict`"),
        (Box[int], _with_attribute(), "`note` is not a field of Box"),
        (list[Box[int]], [Box(1), Box("1")], r"Expected `int`, got `str` - in `x\[1\].held`"),
        (Options[int], {"held": 1, "other": 2}, "'other' is not a field of Options"),
        (list[int], {1, 2}, "Expected `list`, got `set`"),
        (datetime, datetime(2026, 1, 1, tzinfo=Seasonal()), "use a ZoneInfo or a fixed offset"),
        (dict[str, int], defaultdict(lambda: 1), "default factory .* cannot be encoded"),
        (Doubling, Doubling(1), "__post_init__ would change this value"),
        (Rounded, Rounded(1.5), "1.5 would arrive as 2.0"),
        (Any, _cycle(), "contains itself"),
        (Annotated[deque[int], msgspec.Meta(max_length=1)], deque([1, 2]), "length <= 1"),
    ],
)
def test_a_value_that_would_change_is_refused_with_the_reason(hint, value, message):
    codec = ValueCodec("x", hint)

    with pytest.raises(msgspec.ValidationError) as raised:
        codec.decode(codec.encode(value))

    with pytest.raises(ValueError, match=message):
        raise ValueError(describe(raised.value, "x"))


def test_an_unsupported_type_names_the_hook():
    with pytest.raises(WrongClass, match=r"x: the type list\[complex\] .* because of complex.*replog.register_type"):
        ValueCodec("x", list[complex])


def test_record_keys_survive_next_to_tagged_values():
    value = {Cell(1, datetime(2026, 1, 1).date()): Path("a")}  # noqa: DTZ001

    check(dict[Cell, Path], value)


def test_a_generic_class_inside_itself_is_not_taken_for_recursion():
    assert "Same" not in repr(ValueCodec("x", Box[Box[Path]]).model.shape())


class Cat(pydantic.BaseModel, frozen=True):
    kind: Literal["cat"] = "cat"


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


class Owner(pydantic.BaseModel, use_enum_values=True):
    pets: list[Annotated[Cat | Dog, pydantic.Field(discriminator="kind")]] = pydantic.Field(default_factory=list)
    colour: Colour = Colour.RED
    others: list[Colour] | None = None
    age: pydantic.PositiveInt = 1
    address: pydantic.IPvAnyAddress | None = None
    page: Page[Path] | None = None
    note: pydantic.JsonValue = None


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"pets": [{"kind": "dog"}, {"kind": "cat"}], "colour": "blue", "others": ["red"]},
        {"age": "3", "address": "::1", "page": {"items": ["a"]}, "note": {"a": [1, None]}},
    ],
)
def test_common_pydantic_idioms_arrive_unchanged(given):
    codec, owner = ValueCodec("x", Owner), Owner(**given)

    assert repr(codec.decode(codec.encode(owner))) == repr(owner)


def test_pydantic_validators_do_not_run_again():
    codec = ValueCodec("x", Order)

    assert codec.decode(codec.encode(Order(Number=2))).number == 4


def test_a_zone_that_this_host_lacks_keeps_its_key_and_offset_and_imports_nothing():
    codec = ValueCodec("x", datetime)
    known = datetime(2026, 3, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))
    data = codec.encode(known).replace(b"Asia/Tokyo", b"Etc/Nohere")
    modules = set(sys.modules)

    arrived = codec.decode(data)

    assert (arrived, arrived.hour, codec.encode(arrived)) == (known, 1, data)
    assert set(sys.modules) == modules


def test_pydantic_and_attrs_are_optional():
    program = "import sys, replog.objects.machine; assert not {'pydantic', 'attr', 'attrs'} & sys.modules.keys()"

    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize(("other", "order"), [(str, ["a", "b"]), (Path, ["b", "a"])])
def test_the_order_of_fields_in_a_shape_is_frozen_because_command_tags_hash_it(other, order):
    keyed = TypedDict("keyed", {"b": int, "a": other})  # noqa: UP013 - `other` is a variable
    record = make_dataclass("record", [("b", int, 0), ("a", other)], kw_only=True)

    for hint in (keyed, record):
        assert [field[0] for field in ValueCodec("x", hint).model.shape()[2:]] == order
