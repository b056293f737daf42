"""Comparing and converting shapes, and mistakes in declarations."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import pytest
from msgspec import Raw
from msgspec.msgpack import decode, encode

import replog
from replog.errors import WrongClass
from replog.objects import Counter
from replog.objects.conversion import UnknownField, downgrader, upgrade_large
from replog.objects.machine import ObjectMachine
from replog.objects.schema import bare, differences
from replog.objects.shapes import shape_of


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


MANY = range(20)
CONVERSIONS = [
    (Old, Old("a"), New, New("a")),
    (list[Old | None], [None, Old("a")], list[New | None], [None, New("a")]),
    (dict[Old, Old], {Old(str(n)): Old("v") for n in MANY}, dict[New, New], {New(str(n)): New("v") for n in MANY}),
    (tuple[int, Old], (1, Old("a")), tuple[int, New], (1, New("a"))),
    (frozenset[Old], frozenset([Old("a")]), frozenset[New], frozenset([New("a")])),
    (OldTree, OldTree("a", [OldTree("b", [OldTree("c")])]), NewTree, NewTree("a", [NewTree("b", [NewTree("c")])])),
    (list[OldCat | Dog], [OldCat("a"), Dog("b")], list[NewCat | Dog], [NewCat("a"), Dog("b")]),
    (dict[str, Point], {"a": Point(1, 2)}, dict[str, Cell], {"a": Cell(1, 2)}),
]


@pytest.mark.parametrize(("old", "old_value", "new", "new_value"), CONVERSIONS)
def test_values_are_converted_in_both_directions(old, old_value, new, new_value):
    upgraded = upgrade_large(Raw(encode(old_value)), shape(new), "")
    downgraded = downgrader(shape(new), bare(shape(old)))(Raw(encode(new_value)))

    assert (decode(upgraded, type=new), decode(downgraded, type=old)) == (new_value, old_value)
    assert not any(each.is_fatal for each in differences(bare(shape(old)), shape(new), ""))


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
        (int, float, set()),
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
        (lambda: [Counter(), replog.removed("Counter")], "`Counter` is claimed by both"),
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
