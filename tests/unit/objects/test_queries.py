"""A query leaves the state that it found, however often it has been called."""

from __future__ import annotations

import copy
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property
from io import BytesIO

import pytest

import replog
from replog.cluster_version import VERSION_5
from replog.errors import WrongClass
from replog.objects import hosted as hosting
from replog.objects.binding import method_of
from replog.objects.rollback.imprint import Imprint
from tests.unit.objects.samples import alone, apply, snapshot
from tests.unit.objects.test_rollback import CHANGES, Store
from tests.unit.objects.value_samples import exact

HARMLESS = {"nothing", "missing key", "index error", "scan without a change"}


@pytest.fixture
def few_checked_calls(monkeypatch):
    """Each checked call encodes the state twice, which is slow for a large one."""
    monkeypatch.setattr(hosting, "CHECKED_CALLS", 2)


def hosted(instance):
    machine = alone(instance)
    machine.set_cluster_version(VERSION_5)
    return machine


def read(machine, method, *args):
    known = method_of(method)
    return known.decode_result(machine.query(known.encode_exact(*args)))


def warm_up(machine, method, *args):
    for _ in range(hosting.CHECKED_CALLS):
        read(machine, method, *args)


class Careless(Store):
    @replog.query
    def change(self, name: str) -> list[int]:
        CHANGES[name](self, 1)
        return list(self.numbers[:3])

    @replog.query
    def descending(self, sorts: bool) -> list[int]:
        if sorts:
            self.numbers.sort(reverse=True)
        return self.numbers


class WithoutShadow(Careless):
    fail = share = None


@pytest.mark.parametrize("cls", [Careless, WithoutShadow])
@pytest.mark.usefixtures("few_checked_calls")
def test_each_kind_of_change_by_a_late_query_is_undone_and_logged_once(cls, caplog):
    machine = hosted(store := cls(3))
    warm_up(machine, store.change, "nothing")
    before = exact(copy.deepcopy(vars(store)))

    for name in sorted(CHANGES.keys() - HARMLESS):
        read(machine, store.change, name)
        assert exact(vars(store)) == before, name

    assert caplog.text.count("change is a query, and must not change the state") == 1


def test_each_kind_of_change_by_one_of_the_first_queries_raises():
    machine = hosted(store := Careless(3))
    before = exact(copy.deepcopy(vars(store)))
    same_encoding = {"swap", "set an equal value of another type"}

    for name in sorted(CHANGES.keys() - HARMLESS - same_encoding - {"default"}):
        with pytest.raises(WrongClass, match="must not change the state"):
            read(machine, store.change, name)
        assert exact(vars(store)) == before, name


def test_a_late_query_keeps_its_answer_although_its_change_is_undone():
    machine = hosted(store := Careless(3))
    warm_up(machine, store.descending, False)

    assert read(machine, store.descending, True) == [2, 1, 0]
    assert store.numbers == [0, 1, 2]


def test_a_query_that_assigns_an_equal_value_is_not_refused(monkeypatch):
    monkeypatch.setitem(CHANGES, "rebuild", lambda s, n: setattr(s, "numbers", sorted(s.numbers)))
    machine = hosted(store := Careless(3))

    assert read(machine, store.change, "rebuild") == [0, 1, 2]


@pytest.mark.usefixtures("few_checked_calls")
def test_a_change_that_cannot_be_undone_is_reported_as_such(caplog):
    machine = hosted(store := WithoutShadow(1_100))
    warm_up(machine, store.change, "nothing")

    read(machine, store.change, "append")

    assert "could not be undone" in caplog.text


@pytest.mark.usefixtures("few_checked_calls")
def test_in_a_large_state_assignments_and_changes_of_length_are_undone():
    machine = hosted(store := Careless(1_100))
    warm_up(machine, store.change, "nothing")
    before = exact(copy.deepcopy(vars(store)))

    for name in ("insert", "append", "pop", "delete", "add", "swap", "new attribute", "deleted attribute"):
        read(machine, store.change, name)

    assert exact(vars(store)) == before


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
@pytest.mark.usefixtures("few_checked_calls")
def test_reading_a_missing_key_of_a_defaultdict_gives_the_default_and_stores_nothing(size, is_restored, caplog):
    machine = hosted(groups := Groups())
    apply(machine, groups.grow, 1)
    apply(machine, groups.grow, size)
    if is_restored:
        body, machine = snapshot(machine), hosted(groups := Groups())
        machine.restore(BytesIO(body))

    for _ in range(hosting.CHECKED_CALLS + 2):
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
    machine = hosted(drawing := Drawing())

    assert read(machine, drawing.area) == 4


def test_one_of_the_first_queries_cannot_change_a_registered_type():
    machine = hosted(drawing := Drawing())

    with pytest.raises(WrongClass, match="must not change the state"):
        read(machine, drawing.relabel)

    assert drawing.label.text == "a"


def test_the_search_for_nested_defaultdicts_does_not_grow_with_the_state():
    state = {"votes": [[defaultdict(int)] for _ in range(20_000)], "few": [[defaultdict(int)]]}

    imprint = Imprint(state, 0, ["votes", "few"])

    assert imprint._defaultdicts == [state["few"][0][0]]


def totals(*, undo):
    class Totals(replog.Replicated):
        def __init__(self) -> None:
            self.totals: dict[int, int] = defaultdict(int, dict.fromkeys(range(25_000), 0))
            self.pending: list[int] = []

        @replog.command(undo=undo)
        def add(self, key: int) -> None:
            self.pending.append(key)

        @replog.query
        def get(self, key: int) -> int:
            while self.pending:
                self.totals[self.pending.pop()] += 1
            return self.totals[key]

    return Totals()


@pytest.mark.parametrize("key", [1, -1])
@pytest.mark.parametrize("undo", [True, False])
def test_a_change_to_a_large_state_is_undone_completely_or_not_at_all(undo, key):
    machine = hosted(lazy := totals(undo=undo))
    apply(machine, lazy.add, key)

    assert [read(machine, lazy.get, key) for _ in range(3)] == [1, 1, 1]
    assert (lazy.pending, lazy.totals.get(key, 0)) == (([key], 0) if undo else ([], 1))


@dataclass
class Page:
    hits: int = 0


def test_one_of_the_first_queries_cannot_change_one_of_thousands_of_records():
    class Pages(replog.Replicated):
        def __init__(self) -> None:
            self.pages: list[Page] = [Page() for _ in range(2_000)]

        @replog.query
        def visit(self) -> None:
            self.pages[-1].hits += 1

    machine = hosted(pages := Pages())

    with pytest.raises(WrongClass, match="must not change the state"):
        read(machine, pages.visit)
    assert pages.pages[-1].hits == 0
