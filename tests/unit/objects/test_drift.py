"""A rollback at cluster version 16 does not copy back a shadow copy that has drifted."""

from __future__ import annotations

import copy
import itertools
import time
from dataclasses import dataclass, field
from io import BytesIO
from random import Random

import pydantic
import pytest

import replog
from replog.objects import Dict
from replog.objects.copying import Copier
from replog.objects.old_rules.shadowed import CHECKED_CALLS
from tests.support.object_states import shadowed
from tests.support.sweeps import sweep
from tests.unit.objects.samples import apply, snapshot, under_old_rules

OUTSIDE = {}
"""Stands for a source of values that no search of the code recognizes."""


@pytest.fixture(autouse=True)
def outside():
    OUTSIDE.update(number=itertools.count(1).__next__, choice=Random(1).choice)


@dataclass
class Row:
    free: set[int | str] = field(default_factory=set)


class Hall(replog.Replicated):
    def __init__(self) -> None:
        self.free: set[int | str] = set()
        self.rows: dict[int, Row] = {0: Row()}
        self.seats: dict[int, int | str] = {}

    @replog.command
    def open(self, seats: list[int | str], is_nested: bool) -> None:
        (self.rows[0].free if is_nested else self.free).update(seats)

    @replog.command
    def book(self, customer: int, is_paid: bool = True) -> int | str:
        seat = self.seats[customer] = (self.free or self.rows[0].free).pop()
        if not is_paid:
            raise ValueError
        return seat

    @replog.command
    def draw(self, customer: int, is_paid: bool = True) -> int | str:
        seat = self.seats[customer] = OUTSIDE["choice"](sorted(self.free))
        self.free.remove(seat)
        if not is_paid:
            raise ValueError
        return seat

    @replog.command
    def cancel(self, customer: int) -> None:
        (self.free or self.rows[0].free).add(self.seats.pop(customer))


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("kind", [int, str])
@pytest.mark.parametrize("size", [2_000, 12_000])
def test_a_command_that_takes_any_member_of_a_set_is_rolled_back_exactly(size, kind, is_nested):
    machine, told = under_old_rules(hall := Hall()), {}
    apply(machine, hall.open, list(map(kind, range(size))), is_nested)
    for number in range(200):
        told[number] = apply(machine, hall.book, number)
        if number % 10 == 9:
            apply(machine, hall.cancel, number - 5)
            del told[number - 5]
        if number % 50 == 49:
            assert apply(machine, hall.book, -1, False).kind == "ValueError"
            assert hall.seats == told
        if number == 120:
            machine.restore(BytesIO(snapshot(machine)))

    assert sorted([*hall.free, *hall.rows[0].free, *told.values()]) == sorted(map(kind, range(size)))


def test_a_seat_that_was_drawn_at_random_is_not_sold_again(caplog):
    machine, told = under_old_rules(hall := Hall()), {}
    apply(machine, hall.open, list(range(1_200)), False)
    for number in range(600):
        told[number] = apply(machine, hall.draw, number)
        if number % 50 == 49:
            apply(machine, hall.draw, -1, False)

    assert hall.seats == told
    assert hall.free.isdisjoint(told.values())
    assert "Hall.free differs when the same commands run again" in caplog.text


@dataclass
class Ticket:
    code: int
    notes: list[str] = field(default_factory=list)


class Model(pydantic.BaseModel):
    code: int
    notes: list[str] = []


class Desk(replog.Replicated):
    def __init__(self, size: int, codes: Dict[int, int], kind: type = Ticket) -> None:
        self.codes = codes
        self.tickets: dict[int, Ticket | Model] = {-number: kind(code=0) for number in range(1, size)}
        self.history: list[int] = []
        self.failures = 0

    @replog.command
    def issue(self, key: int, varies: bool, is_shared: bool = False) -> None:
        code = OUTSIDE["number"]() if varies else 0
        self.tickets[key] = Ticket(code)
        self.history.append(code)
        if is_shared:
            self.codes.set(key, code)

    @replog.command
    def lottery(self, key: int) -> None:
        self.tickets[key] = Ticket(replog.random().randrange(10**9))

    @replog.command
    def fail(self, key: int, is_shared: bool = False) -> None:
        self.failures += 1
        self.tickets[key].notes.append("failed")
        self.tickets[10**6] = Ticket(0)
        self.history.append(0)
        if is_shared:
            self.codes.set(10**6, 0)
        raise ValueError

    @replog.command
    def spoil(self) -> None:
        self.failures = "no int"


def with_drift(size, *, is_shared=False):
    desk = Desk(size, codes := Dict[int, int]())
    machine = under_old_rules([desk, codes])
    for key in range(CHECKED_CALLS + 5):
        assert apply(machine, desk.issue, key, key >= CHECKED_CALLS, is_shared) is None
    return machine, desk, codes


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("size", sweep([1, 12_000]))
@pytest.mark.parametrize("key", [0, CHECKED_CALLS])
def test_a_failure_keeps_values_from_an_unrecognized_source(key, size, is_shared, caplog):
    machine, desk, codes = with_drift(size, is_shared=is_shared)
    apply(machine, desk.lottery, 500)
    apply(machine, desk.issue, 501, True, is_shared)
    acknowledged = copy.deepcopy([vars(desk), vars(codes)])

    assert apply(machine, desk.fail, key, is_shared).kind == "ValueError"

    assert [vars(desk), vars(codes)] == acknowledged
    assert "Desk.tickets differs when the same commands run again" in caplog.text


class Till(replog.Replicated):
    def __init__(self) -> None:
        self.paid: dict[int, int] = dict.fromkeys(range(12_000), 0)

    @replog.command
    def pay(self, key: int) -> None:
        self.paid[key] = int(time.time()) if key else 0

    @replog.command
    def cancel(self, key: int) -> None:
        del self.paid[key]
        raise ValueError


def test_a_failure_brings_back_the_second_that_an_earlier_command_has_stored(monkeypatch):
    machine = under_old_rules(till := Till())
    for _ in range(CHECKED_CALLS):
        apply(machine, till.pay, 0)
    monkeypatch.setattr(time, "time", lambda: 1000.5)
    apply(machine, till.pay, 7)
    monkeypatch.setattr(time, "time", lambda: 1004.5)

    assert apply(machine, till.cancel, 7).kind == "ValueError"

    assert till.paid[7] == 1000


def test_a_refused_call_keeps_values_from_an_unrecognized_source():
    machine, desk, _ = with_drift(1)
    acknowledged = copy.deepcopy(vars(desk))

    assert apply(machine, desk.spoil).kind == "TypeError"

    assert vars(desk) == acknowledged


def test_a_slow_failure_keeps_values_from_an_unrecognized_source():
    machine, desk, _ = with_drift(1)
    acknowledged = copy.deepcopy(vars(desk))
    shadowed(machine.hosted["Desk"]).is_copy_faster = lambda _: True

    apply(machine, desk.fail, 0)

    assert vars(desk) == acknowledged


@pytest.mark.long
@pytest.mark.parametrize("kind", [Ticket, Model])
def test_the_verification_copies_only_the_record_that_has_changed(kind, monkeypatch, caplog):
    desk = Desk(12_000, codes := Dict[int, int](), kind)
    machine, copied, one = under_old_rules([desk, codes]), [], Copier.one
    apply(machine, desk.issue, 0, False)
    acknowledged = copy.deepcopy(vars(desk))
    monkeypatch.setattr(Copier, "one", lambda self, value: copied.append(type(value)) or one(self, value))

    for _ in range(2):
        apply(machine, desk.fail, -6_000)

    assert vars(desk) == acknowledged
    assert copied.count(kind) == 4  # for the object and its shadow copy, in each rollback
    assert "ERROR" not in caplog.text


class Pool(replog.Replicated):
    """Each failing command changes a ticket, and leaves an equal one in its former place."""

    def __init__(self, size: int) -> None:
        self.waiting: list[Ticket] = [Ticket(0) for _ in range(size)]
        self.by_key: dict[int, Ticket] = {key: Ticket(0) for key in range(size)}
        self.current: Ticket = Ticket(0)
        self.count = 0

    @replog.command
    def succeed(self) -> None:
        self.count += 1

    @replog.command
    def fail(self, place: str) -> None:
        self.count += 1
        if place == "list":
            self.waiting.pop(0).notes.append("failed")
        elif place == "dict":
            self.by_key[0].notes.append("failed")
            self.by_key[0] = Ticket(0)
        elif place == "attribute":
            self.current.notes.append("failed")
            self.current = Ticket(0)
        raise ValueError

    @replog.command
    def overflow(self) -> None:
        self.count += 1
        for ticket in self.waiting[: OUTSIDE["number"]()]:  # each run gets further
            ticket.notes.append("failed")
        raise RecursionError


@pytest.mark.parametrize("place", ["list", "dict", "attribute", "overflow"])
def test_a_later_rollback_does_not_bring_back_the_change_of_a_failed_command(place):
    machine = under_old_rules(pool := Pool(2_000))
    for _ in range(CHECKED_CALLS + 1):
        apply(machine, pool.succeed)
    acknowledged = copy.deepcopy(vars(pool))

    apply(machine, *((pool.overflow,) if place == "overflow" else (pool.fail, place)))
    assert vars(pool) == acknowledged
    apply(machine, pool.fail, "nowhere")
    assert vars(pool) == acknowledged


class Tree(replog.Replicated):
    def __init__(self) -> None:
        self.trail: list[int] = []

    @replog.command
    def walk(self, is_cycle: bool) -> None:
        self._visit(is_cycle)

    def _visit(self, is_cycle):
        self.trail.append(1)
        if is_cycle:
            self._visit(is_cycle)


def test_a_recursion_that_overflows_at_another_depth_on_the_copy_is_rolled_back(caplog):
    machine = under_old_rules(tree := Tree())
    for _ in range(CHECKED_CALLS + 1):
        apply(machine, tree.walk, False)

    apply(machine, tree.walk, True)

    assert (len(tree.trail), "differs" in caplog.text) == (CHECKED_CALLS + 1, False)


@dataclass
class Job:
    attempts: int = field(default=0, init=False)  # only the class has this attribute


class Label(pydantic.BaseModel, frozen=True, extra="allow"):
    pass


class Board(replog.Replicated):
    def __init__(self) -> None:
        self.jobs: list[Job] = [Job(), Job()]
        self.labels: list[Label] = [Label(notes=[]), Label(notes=[])]

    @replog.command
    def mark(self) -> None:
        self.jobs[0].is_marked = True
        raise ValueError

    @replog.command
    def share(self) -> None:
        self.labels[1] = self.labels[0]
        raise ValueError


def test_a_rollback_removes_an_undeclared_attribute_from_a_record_that_inherits_a_default():
    machine = under_old_rules(board := Board())
    apply(machine, board.mark)
    assert not hasattr(board.jobs[0], "is_marked")


def test_a_rollback_separates_frozen_models_with_mutable_extra_fields():
    machine = under_old_rules(board := Board())
    apply(machine, board.share)
    assert board.labels[0].notes is not board.labels[1].notes


class Archive(replog.Replicated):
    def __init__(self) -> None:
        self.tickets: list[Ticket] = [Ticket(0)]

    @replog.command
    def note(self, is_refused: bool) -> None:
        self.tickets[0].notes.append("noted")
        if is_refused:
            raise ValueError


class Office(Archive):
    def __init__(self, archive: Archive) -> None:
        super().__init__()
        self.archive = archive

    @replog.command
    def share(self) -> None:
        self.archive.tickets[0].notes = self.tickets[0].notes
        raise ValueError


def test_a_failed_command_leaves_no_value_in_the_shadow_copies_of_two_objects(caplog):
    office = Office(archive := Archive())
    machine = under_old_rules([office, archive])
    for each in [office, archive] * (CHECKED_CALLS + 1):
        apply(machine, each.note, False)
    apply(machine, office.share)
    for each in office, archive:
        apply(machine, each.note, False)
    acknowledged = copy.deepcopy([office.tickets, archive.tickets])

    for each in office, archive:
        apply(machine, each.note, True)

    assert [office.tickets, archive.tickets] == acknowledged
    assert "ERROR" not in caplog.text
