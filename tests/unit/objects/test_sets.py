"""A set has another order in each process, and the nodes agree all the same."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
import pytest

import replog
from replog.objects.copying import Copier
from replog.objects.encoding.values import ValueCodec
from replog.objects.evolution.initial_values import InitialValue
from replog.statemachine import CommandError
from replog.testing import check_state_machine, encode_call
from tests.unit.objects.samples import alone, apply, encoded, hosting, snapshot


@dataclass(frozen=True)
class Team:
    members: frozenset[int]


class Teams(replog.Replicated):
    """Sets within keys. Their order is not the same in all processes, nor after a restart."""

    def __init__(self) -> None:
        self.points: dict[frozenset[int], float] = {}
        self.ranks: dict[Team, int] = {}

    @replog.command
    def add(self, members: dict[frozenset[int], str]) -> dict[int, list[Team]]:
        for each in members:
            self.points[each] = 1.0
            self.ranks[Team(each)] = 1
        return {len(self.ranks): [Team(each) for each in members]}


def test_the_order_of_a_set_decides_neither_over_a_command_nor_over_its_result() -> None:
    one, other = (frozenset(order) for order in ((7, 15), (15, 7)))  # CPython keeps these as they came
    results = []
    for members in (one, other):
        teams = Teams()
        machine = alone(teams)

        results += machine.apply_batch(1, 1, 0, [encoded(teams.add, {members: "new"})])

        assert teams.points == {one: 1}
        assert snapshot(machine)

    assert results == [msgspec.msgpack.encode({1: [{"members": [7, 15]}]})] * 2


@pytest.mark.long
def test_the_suite_for_state_machines_tries_states_with_numbers_and_sets_as_keys() -> None:
    calls = [encode_call(Teams().add, {frozenset(members): "new"}) for members in ((1, 2), (7, 15), ())]

    assert check_state_machine(Teams, calls, seeds=0, processes=False).cuts > 2


class Draw(replog.Replicated):
    """Its winner is another one in each process."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self.groups: dict[frozenset[str], set[str]] = {}

    @replog.command
    def enter(self, names: list[str]) -> None:
        self.names.update(names)
        self.groups[frozenset(names)] = set(names)

    @replog.command
    def take(self) -> str:
        return self.names.pop()


def test_a_command_that_depends_on_the_order_of_a_set_raises_on_a_single_node() -> None:
    draw = Draw()
    machine = alone(draw)
    names = [f"name {number}" for number in range(30)]

    assert apply(machine, draw.enter, names) is None
    assert apply(machine, draw.enter, names[:3]) is None
    taken = [apply(machine, draw.take) for _ in range(10)]  # one of them may be the same by chance
    refused = [each for each in taken if isinstance(each, CommandError)]

    assert "sort what comes out of a set" in refused[0].message
    assert len(draw.names) == len(names) - len(taken) + len(refused)


class Listed(replog.Replicated):
    """Its state is the same on every node, and what it says is not."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    @replog.command
    def add(self, names: list[str]) -> list[str]:
        self.names.update(names)
        return list(self.names)

    @replog.command
    def add_sorted(self, names: list[str]) -> list[str]:
        self.names.update(names)
        return sorted(self.names)

    @replog.command
    def add_all(self, names: list[str]) -> set[str]:
        self.names.update(names)
        return self.names


class Pairs(replog.Replicated):
    """Of two sets neither may be the smaller one, so Python does not sort them."""

    def __init__(self) -> None:
        self.pairs: set[frozenset[str]] = set()

    @replog.command
    def add(self, names: list[str]) -> set[frozenset[str]]:
        self.pairs.update(frozenset({one, other}) for one in names for other in names)
        return self.pairs


def test_a_command_may_return_a_set_of_sets() -> None:
    pairs, names = Pairs(), [f"name {number}" for number in range(10)]

    found = apply(alone(pairs), pairs.add, names)

    assert len(found) == 55


def test_a_command_that_lists_a_set_of_the_state_gets_it_sorted() -> None:
    machine = hosting(listed := Listed())
    names = [f"name {number}" for number in range(30)]

    assert apply(machine, listed.add_sorted, names) == sorted(names)
    assert sorted(apply(machine, listed.add_all, names)) == sorted(names)
    assert apply(machine, listed.add, ["one more"]) == sorted([*names, "one more"])


def test_a_copy_of_a_frozenset_of_immutable_values_keeps_its_order() -> None:
    """A rollback or a rerun would otherwise change what a later command reads from it."""
    cells = frozenset()
    for number in range(30):
        cells |= {(number, number * 7 % 5)}
        assert list(Copier().one(cells)) == list(cells)


DESCRIBED = msgspec.Meta(description="Who may enter.")


@pytest.mark.parametrize(
    ("hint", "make"),
    [
        (set[int], set),
        (Annotated[set[int], DESCRIBED], set),
        (Annotated[Any, DESCRIBED], set),
        (list[Annotated[frozenset[int], DESCRIBED]], lambda order: [frozenset(order)]),
        (Annotated[Team | None, DESCRIBED], lambda order: Team(frozenset(order))),
    ],
)
def test_nodes_agree_on_an_initial_value_that_has_a_set(hint, make):
    """Otherwise the attribute is left out of the comparison of their states."""
    codec = ValueCodec("Teams.members", hint, "state")
    one, same, other = (InitialValue(codec, make(order)).record for order in ((7, 15), (15, 7), (7, 8)))

    assert one == same != other


@pytest.mark.parametrize("hint", [set[int], set[int] | None], ids=["same type", "wider type"])
def test_an_initial_set_that_was_recorded_unsorted_is_still_compared(hint):
    record = bytes.fromhex("3e1fdb0acc2550b5920801")  # {8, 1}, written by 0.8.0
    old, new = (ValueCodec("Teams.members", Annotated[each, DESCRIBED], "state") for each in (set[int], hint))
    shapes = old.model.shape(), new.model.shape()

    assert not InitialValue(new, {1, 8}).differs(record, *shapes)
    assert InitialValue(new, {1, 9}).differs(record, *shapes)
