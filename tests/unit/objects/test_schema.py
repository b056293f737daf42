"""Comparing and converting shapes, and mistakes in declarations."""

from __future__ import annotations

from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from enum import Enum
from itertools import count
from pathlib import Path
from random import random
from typing import Annotated, Any, Literal, NamedTuple

import attrs
import msgspec
import pydantic
import pytest
from msgspec import Raw
from msgspec.msgpack import decode, encode

import replog
from replog.errors import WrongClass
from replog.objects import Counter
from replog.objects.encoding.conversion import UnknownField, downgrader, upgrade_large
from replog.objects.encoding.defaults import default_text
from replog.objects.encoding.schema import bare, differences
from replog.objects.encoding.shapes import extends, shape_of
from replog.objects.encoding.tags import Tagged, write
from replog.objects.encoding.values import ValueCodec
from replog.objects.machine import ObjectMachine


def shape(hint):
    return shape_of(msgspec.inspect.type_info(hint), with_declarations=True)


@dataclass(frozen=True)
class Old:
    name: str = ""
    note: str = ""


@replog.renamed_from(title="name")
@replog.removed("note")
@dataclass(frozen=True)
class New:
    title: str = ""
    rank: int = 0


@dataclass
class OldTree:
    name: str
    children: list[OldTree] = field(default_factory=list)


@replog.renamed_from(title="name")
@dataclass
class NewTree:
    title: str
    children: list[NewTree] = field(default_factory=list)


class OldCat(msgspec.Struct, tag="cat"):
    name: str


@replog.renamed_from(title="name")
class NewCat(msgspec.Struct, tag="cat"):
    title: str


class Dog(msgspec.Struct, tag="dog"):
    name: str


class Point(NamedTuple):
    x: int
    y: int


@replog.renamed_from(row="y")
class Cell(NamedTuple):
    x: int
    row: int
    layer: int = 0


class Flipped(NamedTuple):
    y: int
    x: int


class Light(Enum):
    RED = "red"
    GREEN = "green"


@dataclass(frozen=True)
class Extended:
    rank: int = 0
    name: str = ""
    note: str = ""


MANY = range(20)
CONVERSIONS = [
    (Old, Old("a"), New, New("a")),
    (list[Old | None], [None, Old("a")], list[New | None], [None, New("a")]),
    (dict[Old, Old], {Old(str(n)): Old("v") for n in MANY}, dict[New, New], {New(str(n)): New("v") for n in MANY}),
    (tuple[int, Old], (1, Old("a")), tuple[int, New], (1, New("a"))),
    (frozenset[Old], frozenset([Old("a")]), frozenset[New], frozenset([New("a")])),
    (OldTree, OldTree("a", [OldTree("b", [OldTree("c")])]), NewTree, NewTree("a", [NewTree("b", [NewTree("c")])])),
    (list[OldCat | Dog], [OldCat("a"), Dog("b")], list[NewCat | Dog], [NewCat("a"), Dog("b")]),
    (list[Old], [Old("a"), Old("b")], list[Extended], [Extended(0, "a"), Extended(0, "b")]),
    (dict[int, Old], {n: Old("v") for n in MANY}, dict[int, Extended], {n: Extended(0, "v") for n in MANY}),
    (dict[Old, Old], {Old("k"): Old("v")}, dict[Extended, Extended], {Extended(0, "k"): Extended(0, "v")}),
    (dict[str, Point], {"a": Point(1, 2)}, dict[str, Cell], {"a": Cell(1, 2)}),
]


@pytest.mark.parametrize(("old", "old_value", "new", "new_value"), CONVERSIONS)
def test_values_are_converted_in_both_directions(old, old_value, new, new_value):
    upgraded = upgrade_large(Raw(encode(old_value)), shape(new), "")
    downgraded = downgrader(shape(new), bare(shape(old)))(Raw(encode(new_value)))

    assert (decode(upgraded, type=new), decode(downgraded, type=old)) == (new_value, old_value)
    assert not any(each.is_fatal for each in differences(bare(shape(old)), shape(new), ""))


def test_added_fields_are_dropped_also_from_tagged_records():
    convert = downgrader(shape(list[Extended]), bare(shape(list[Old])))
    plain, tagged = {"rank": 1, "name": "a"}, Tagged("dict", {"rank": 2, "name": "b"})

    assert bytes(convert(Raw(write([plain])))) == write([{"name": "a"}])
    assert bytes(convert(Raw(write([plain, tagged])))) == write([{"name": "a"}, Tagged("dict", {"name": "b"})])


@pytest.mark.parametrize(
    ("hint", "stored", "path"),
    [
        (list[Old], [{"name": "a"}, {"age": 3}], "x[].age"),
        (OldTree, {"name": "a", "children": [{"name": "b", "age": 3}]}, "x.age"),
        (New, {"name": "a", "title": "b"}, "x.name"),
        (Point, [1, 2, 3], "x.2"),
    ],
)
def test_a_stored_field_without_a_place_is_named(hint, stored, path):
    with pytest.raises(UnknownField) as caught:
        upgrade_large(Raw(encode(stored)), shape(hint), "x")

    assert str(caught.value) == path


@pytest.mark.parametrize(
    ("old", "new", "kinds"),
    [
        (int, float, {"widened"}),
        (int, int | None, set()),
        (list[int], tuple[int, ...], set()),
        (Literal["red"], Light, set()),
        (Light, str, set()),
        (dict[str, int], Any, set()),
        (Old, New, {"renamed", "removed", "added"}),
        (Light, Literal["red"], {"narrowed"}),
        (int | None, int, {"narrowed"}),
        (list[Any], list[str], {"narrowed"}),
        (int, Annotated[int, msgspec.Meta(ge=0)], {"narrowed"}),
        (float, int, {"changed"}),
        (int | None, str | None, {"changed"}),
        (list[int], set[int], {"changed"}),
        (dict[str, int], dict[int, int], {"changed"}),
        (tuple[int, int], tuple[int, int, int], {"changed"}),
        (OldCat, Dog, {"changed"}),
        (Point, Flipped, {"changed"}),
        (New, Old, {"missing", "added"}),
    ],
)
def test_each_change_of_a_type_is_classified(old, new, kinds):
    assert {each.kind for each in differences(bare(shape(old)), shape(new), "")} == kinds


def state_shape(hint):
    return ValueCodec("value", hint, "state").model.shape(with_declarations=True)


Empty = attrs.make_class("Empty", {})
AttrsBase = attrs.make_class("AttrsBase", {"x": attrs.field(type=int, default=1)})


class Action(Enum):
    NOTHING = 0

    def __repr__(self):
        return self.name  # as attrs prints its marker for a missing default


@pytest.mark.parametrize(
    ("record", "defaults"),
    [
        (Empty, None),
        (make_dataclass("Record", [("x", Empty, field(default_factory=Empty))]), {"x": "()"}),
        (make_dataclass("Record", [("x", int, 2), ("y", int, 3)], bases=(AttrsBase,)), {"x": "2", "y": "3"}),
        (msgspec.defstruct("Record", [("x", Action, Action.NOTHING)]), {"x": "0"}),
        (pydantic.create_model("Record", x=(Action, Action.NOTHING)), {"x": "0"}),
    ],
)
def test_a_schema_records_the_defaults_that_released_versions_record(record, defaults):
    assert state_shape(record)[1].get("defaults") == defaults


def with_default(kind, hint, make):
    """A record class with one field, whose default comes from the factory `make`."""
    if kind == "attrs":
        return attrs.make_class("Record", {"x": attrs.field(type=hint, factory=make)})
    if kind == "struct":
        return msgspec.defstruct("Record", [("x", hint, msgspec.field(default_factory=make))])
    if kind == "pydantic":
        return pydantic.create_model("Record", x=(hint, pydantic.Field(default_factory=make)))
    return make_dataclass("Record", [("x", hint, field(default_factory=make))])


Size = make_dataclass("Size", [("width", int, 1)])
Box = make_dataclass("Box", [("depth", int, 2), ("breadth", int, 1), ("id", float, field(default_factory=random))])


@pytest.mark.parametrize("kind", ["dataclass", "attrs", "struct", "pydantic"])
@pytest.mark.parametrize(
    ("old", "new", "is_changed"),
    [
        ((list[int], list), (list[int], lambda: [1]), True),
        ((dict[str, list[int]], lambda: {"a": [1]}), (dict[str, list[int]], lambda: {"a": [2]}), True),
        ((list[int], lambda: [*range(500)]), (list[int], lambda: [*range(501)]), True),
        ((Size, Size), (Size, lambda: Size(3)), True),
        ((list[int], lambda: [1]), (tuple[float, ...], lambda: (1.0,)), False),
        ((set[int], lambda: {0, 8}), (set[int], lambda: {8, 0}), False),
        ((Size, Size), (Box, Box), False),
        ((Size, lambda: Size(3)), (Box, lambda: Box(breadth=3)), False),
        ((list[float], lambda: [random()]), (list[float], lambda: [random()]), False),
    ],
)
def test_defaults_are_compared_by_their_contents(kind, old, new, is_changed):
    found = differences(state_shape(with_default(kind, *old)), state_shape(with_default(kind, *new)), "")

    assert any(each.kind == "default" for each in found) == is_changed


def test_a_factory_of_single_values_is_not_called_for_the_schema():
    numbers = count()
    inner = with_default("dataclass", int, numbers.__next__)
    shape(with_default("dataclass", inner, inner))

    assert next(numbers) == 0


def test_a_factory_that_depends_on_anything_outside_is_not_called_for_the_schema():
    numbers, channels = count(), {"mail", "sms"}
    numbered = with_default("dataclass", int, numbers.__next__)
    factories = [
        (Size, lambda: Size(next(numbers))),
        (list[int], lambda: [next(numbers) for _ in range(2)]),
        (list[numbered], lambda: [numbered()]),
        (list[str], lambda: list(channels)),
    ]

    for hint, make in factories:
        assert "defaults" not in state_shape(with_default("dataclass", hint, make))[1]
    assert next(numbers) == 0


def test_a_path_is_compared_as_a_default():
    old, new = (state_shape(make_dataclass("Record", [("x", Path, Path(each))])) for each in "ab")

    assert [each.detail for each in differences(old, new, "")] == ["from <'a'> to <'b'>"]


def counter(*decorators, **methods):
    cls = type("Tally", (Counter,), methods)
    for each in decorators:
        cls = each(cls)
    return cls()


def step(version, **options):
    return replog.migration(version, **options)(lambda _: None)


@pytest.mark.parametrize(
    ("make", "says"),
    [
        (lambda: counter(replog.renamed_from(old="value")), "names `old`, which does not exist"),
        (lambda: counter(replog.renamed_from), "takes names as strings"),
        (lambda: counter(replog.removed), "takes names as strings"),
        (lambda: replog.renamed_from("Old")(Counter()), r"use replog\.named"),
        (lambda: [counter(replog.renamed_from("Counter")), Counter()], "`Counter` is claimed by both"),
        (lambda: [counter(replog.renamed_from("Old")), replog.removed("Old")], "`Old` is claimed by both"),
        (lambda: counter(a=replog.renamed_from("get")(replog.query(lambda _: 1))), "`get` is claimed by both"),
        (lambda: counter(a=step(2), b=step(2)), "two migrations to version 2"),
        (lambda: counter(a=step(2), b=step(4)), "the migration to version 3 is missing"),
        (lambda: step(1), r"as in @migration\(2\)"),
        (lambda: replog.migration(lambda _: None), r"as in @migration\(2\)"),
        (lambda: step(2, previous=Counter), r"takes \(self\), or \(self, old\)"),
        (lambda: counter(a=replog.migration(2, previous=int)(lambda _, __: None)), "cannot create the previous object"),
    ],
)
def test_a_mistaken_declaration_is_refused_before_the_node_starts(make, says):
    with pytest.raises(WrongClass, match=says):
        ObjectMachine(make())


def test_a_reference_to_another_enclosing_record_is_no_extension():
    def tree(levels_up):
        return ["Map", {}, ["branch", True, ["Map", {}, ["children", True, ["List", {}, ["Same", {}, levels_up]]]]]]

    assert extends(tree(1), tree(1))
    assert not extends(tree(2), tree(1))


def test_the_text_of_a_default_has_no_memory_address():
    class Zone(tzinfo):
        def utcoffset(self, _):
            return timedelta(hours=1)

    here, there = (datetime(2026, 1, 1, tzinfo=Zone()) for _ in range(2))

    assert default_text([here]) == default_text([there])
    assert "2026" in default_text(here.replace(tzinfo=UTC))
    assert "2026" in default_text(here.replace(tzinfo=None))


def test_a_record_is_comparable_if_only_an_unmodified_field_has_a_memory_address():
    class Zone(tzinfo):
        pass

    plan = make_dataclass("Plan", [("seats", int, 1), ("start", datetime, datetime(2026, 1, 1, tzinfo=Zone()))])

    assert default_text(plan(seats=5)) == "(5)"
