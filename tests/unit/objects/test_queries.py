"""A query leaves the state that it found, however often it has been called."""

from __future__ import annotations

import copy
from collections import defaultdict
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from io import BytesIO

import pytest

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.errors import QueryFailed, WrongClass
from replog.objects.binding import method_of
from replog.objects.default_keys import default_lengths
from tests.unit.objects.samples import apply, hosting, snapshot
from tests.unit.objects.test_rollback import CHANGES, Store
from tests.unit.objects.value_samples import exact

HARMLESS = {"nothing", "missing key", "index error", "scan without a change"}
LEAVE_EQUAL_VALUES = {"swap", "default", "by type", "alias attributes", "scan and alias equal rows"}
LEAVE_EQUAL_VALUES |= {"set an equal value of another type"}  # the values are floats already


def read(machine, method, *args):
    known = method_of(method)
    return known.decode_result(machine.query(known.encode_exact(*args)))


class Careless(Store):
    @replog.query
    def change(self, name: str) -> list[int]:
        CHANGES[name](self, 1)
        return list(self.numbers[:3])


@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
def test_each_kind_of_change_by_a_query_has_no_effect(version):
    machine = hosting(store := Careless(3), version)
    before = exact(copy.deepcopy(vars(store)))

    says = "must not change|not by __init__"
    for name in sorted(CHANGES.keys() - HARMLESS):
        is_refused = version == NEWEST_VERSION and name not in LEAVE_EQUAL_VALUES
        with pytest.raises((WrongClass, QueryFailed), match=says) if is_refused else nullcontext():
            read(machine, store.change, name)
        assert exact(vars(store)) == before, name


def test_a_query_that_assigns_an_equal_value_is_not_refused(monkeypatch):
    monkeypatch.setitem(CHANGES, "rebuild", lambda s, n: setattr(s, "numbers", sorted(s.numbers)))
    machine = hosting(store := Careless(3))

    assert read(machine, store.change, "rebuild") == [0, 1, 2]


@dataclass
class Team:
    scores: dict[str, int] = field(default_factory=lambda: defaultdict(int))


class Groups(replog.Replicated):
    def __init__(self) -> None:
        self.members: dict[int, list[str]] = defaultdict(list)
        self.counts: dict[int, defaultdict[str, int]] = {}
        self.teams: list[Team] = []

    @replog.command
    def grow(self, size: int) -> None:
        for each in range(len(self.teams), size):
            self.members[each].append("ann")
            self.counts[each] = defaultdict(int)
            self.teams.append(Team())

    @replog.query
    def missing(self) -> tuple[list[str], int, int]:
        return self.members[-1], self.counts[len(self.teams) - 1]["typo"], self.teams[-1].scores["typo"]


@pytest.mark.parametrize(("size", "is_restored"), [(1, False), (1_100, False), (1_100, True)])
@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
def test_reading_a_missing_key_of_a_defaultdict_gives_the_default_and_stores_nothing(
    size, is_restored, version, caplog
):
    machine = hosting(groups := Groups(), version)
    apply(machine, groups.grow, 1)
    apply(machine, groups.grow, size)
    if is_restored:
        body, machine = snapshot(machine), hosting(groups := Groups(), version)
        machine.restore(BytesIO(body))

    for _ in range(2):
        assert read(machine, groups.missing) == ([], 0, 0)

    assert (len(groups.members), groups.counts[size - 1], groups.teams[-1].scores) == (size, {}, {})
    assert not caplog.records


@dataclass(frozen=True)
class Square:
    side: int

    @cached_property
    def area(self) -> int:
        return self.side**2


class Label:
    def __init__(self, text: str) -> None:
        self.text = text


replog.register_type(Label, str, encode=lambda label: label.text, decode=Label)


class Drawing(replog.Replicated):
    def __init__(self) -> None:
        self.square = Square(2)
        self.label = Label("a")

    @replog.command
    def resize(self, side: int) -> None:
        self.square = Square(side)

    @replog.query
    def area(self) -> int:
        return self.square.area

    @replog.query
    def relabel(self) -> None:
        self.label.text = "b"


def test_a_cached_property_is_no_change():
    machine = hosting(drawing := Drawing())

    assert read(machine, drawing.area) == 4


def test_a_query_cannot_change_a_registered_type():
    machine = hosting(drawing := Drawing())

    with pytest.raises(WrongClass, match="must not change the state"):
        read(machine, drawing.relabel)

    assert drawing.label.text == "a"


def test_the_search_for_nested_defaultdicts_does_not_grow_with_the_state():
    state = {"votes": [[defaultdict(int)] for _ in range(20_000)], "few": [[defaultdict(int)]]}

    assert default_lengths(state.values()) == [(state["few"][0][0], 0)]
