"""A node that restarts from a snapshot has the very same state as the others."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from functools import cached_property
from io import BytesIO
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import pytest

import replog
import replog.testing
from replog.errors import SnapshotCorrupt, WrongClass
from replog.objects.machine import ObjectMachine
from replog.statemachine import CommandError
from tests.unit.objects.samples import alone, apply, snapshot


@dataclass
class Job:
    owner: str
    cost: float = 0.0
    inputs: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Event:
    name: str


@dataclass(frozen=True)
class Plan:
    steps: list[str] = field(default_factory=list)


@dataclass
class Guarded:
    size: int = 0

    def __setattr__(self, name: str, value: Any) -> None:
        assert name != "size" or value >= 0
        super().__setattr__(name, value)


@dataclass
class Counted:
    total: int
    left: int = field(init=False)

    def __post_init__(self) -> None:
        self.left = self.total


class Point(NamedTuple):
    x: float
    number: int


class Urgent(Job):
    pass


class Colour(StrEnum):
    RED = "red"


def _numbers() -> Iterator[int]:
    yield 1


class Board(replog.Replicated):
    """A state that can be spoilt in every way that no type checker sees, or that people ignore."""

    def __init__(self) -> None:
        self.jobs: dict[str, Job] = {"first": Job("ann")}
        self.running: list[Job] = []
        self.events: list[Event] = []
        self.last: Event | None = None
        self.words: dict[str, int] = {}
        self.name: str = ""
        self.count: int = 0
        self.total: float = 0
        self.at: datetime | None = None
        self.anything: Any = None
        self.plans: list[Plan] = []
        self.guarded: tuple[Guarded, ...] = ()
        self.point: Point = Point(0, 1)
        self.counted: list[Counted] = [Counted(3)]

    def _spoil(self, how: str) -> None:
        match how:
            case "one job in two places":
                self.running.append(self.jobs["first"])
            case "one list in two jobs":
                self.jobs["second"] = Job("bob", inputs=self.jobs["first"].inputs)
            case "one list in a frozen object in two places":
                self.plans = [Plan(["one"])] * 2
            case "one object with a setter of its own in two places":
                self.guarded = (Guarded(),) * 2
            case "a value that __post_init__ sets":
                self.counted[0].left -= 1
            case "an attribute that is no field":
                self.jobs["first"].started = 7  # type: ignore[attr-defined]
            case "a list in itself":
                self.anything = [1]
                self.anything.append(self.anything)
            case "a defaultdict":
                self.words = defaultdict(int)
            case "a subclass":
                self.jobs["second"] = Urgent("bob")
            case "an enum for a text":
                self.jobs["first"].owner = Colour.RED
            case "a tuple for anything":
                self.anything = {"a": [(1, 2)]}
            case "a time zone":
                self.at = datetime(2026, 7, 1, tzinfo=ZoneInfo("Europe/Berlin"))
            case "a text for a number":
                self.count = "3"  # type: ignore[assignment]
            case "a large number":
                self.count = 10**30
            case "half a character":
                self.name = "\ud800"
            case "an object":
                self.anything = object()
            case "a generator":
                self.anything = _numbers()

    @replog.command
    def spoil(self, how: str) -> None:
        self._spoil(how)

    @replog.command(undo=False)
    def spoil_for_good(self, how: str) -> None:
        self._spoil(how)

    @replog.command
    def note(self, name: str) -> int:
        """All of this is right."""
        event = Event(name)
        self.events += [event, event]
        self.last = event
        self.total = max(0, self.total)
        self.point = Point(0, len(self.events))
        self.at = datetime(2026, 7, 1, tzinfo=UTC)
        self.anything = {"a": [None, 1, 2.0, b"", True]}
        return len(self.events)


SPOILT = {
    "one job in two places": r"the same Job is stored in Board\.\S+ and in Board\..* a key",
    "one list in two jobs": r"the same list is stored twice in Board\.jobs\[\.\.\.\]\.inputs",
    "one list in a frozen object in two places": r"the same list is stored twice in Board\.plans\[\.\.\.\]\.steps",
    "one object with a setter of its own in two places": r"the same Guarded is stored twice in Board\.guarded",
    "a value that __post_init__ sets": r"Board\.counted would have another value after a restart.*__post_init__",
    "an attribute that is no field": r"Board\.jobs\[\.\.\.\]\.started is not a field of Job",
    "a list in itself": r"the same list is stored in Board\.anything and in Board\.anything\[\.\.\.\]",
    "a defaultdict": r"Board\.words: found defaultdict, but a snapshot would restore dict",
    "a subclass": r"Board\.jobs\[\.\.\.\]: found Urgent",
    "an enum for a text": r"Board\.jobs\[\.\.\.\]\.owner: found Colour, but a snapshot would restore str",
    "a tuple for anything": r"Board\.anything\[\.\.\.\]\[\.\.\.\]: found tuple, but a snapshot would restore list",
    "a time zone": r"Board\.at: found Europe/Berlin, but a snapshot would restore UTC",
    "a text for a number": r"Board\.count does not match its annotation: Expected `int`, got `str`",
    "a large number": r"Board\.count cannot be encoded",
    "half a character": r"Board\.name cannot be encoded",
    "an object": r"Board\.anything cannot be encoded: .*object",
    "a generator": r"Board\.anything cannot be encoded: .*generator",
}


@pytest.mark.parametrize(("how", "said"), SPOILT.items())
def test_a_command_that_spoils_the_state_raises_and_changes_nothing(how: str, said: str) -> None:
    board = Board()
    machine = alone(board)
    before = snapshot(machine)

    result = apply(machine, board.spoil, how)

    assert isinstance(result, CommandError)
    assert result.kind == "TypeError"
    with pytest.raises(TypeError, match=said):
        raise TypeError(result.message)
    assert apply(machine, board.note, "all is well") == 2
    assert board.jobs == {"first": Job("ann")}
    assert len(snapshot(machine)) > len(before)


@pytest.mark.parametrize(("how", "said"), SPOILT.items())
def test_a_state_that_was_spoilt_all_the_same_is_not_written_and_serves_on(how: str, said: str) -> None:
    board = Board()
    machine = alone(board)

    assert apply(machine, board.spoil_for_good, how) is None

    with pytest.raises((TypeError, SnapshotCorrupt), match=said):
        snapshot(machine)
    assert apply(machine, board.note, "still here") == 2
    assert apply(machine, board.note, "and again") == 4


def test_a_snapshot_brings_back_what_is_right() -> None:
    board, restored = Board(), Board()
    machine = alone(board)
    for name in ("one", "two"):
        apply(machine, board.note, name)

    ObjectMachine(restored).restore(BytesIO(snapshot(machine)))

    assert list(vars(restored).items()) == list(vars(board).items())


class Countdown(replog.Replicated):
    """It spoils its state in one of many calls, when nobody checks any more."""

    def __init__(self) -> None:
        self.left: int = 150
        self.held: Any = None

    @replog.command
    def tick(self) -> int:
        self.left -= 1
        if self.left == 0:
            self.held = _numbers()
        return self.left

    @replog.command
    def fail(self) -> None:
        self.left -= 7
        raise ValueError("not now")


def test_a_command_that_raises_is_taken_back_beside_values_that_cannot_be_copied() -> None:
    countdown = Countdown()
    machine = alone(countdown)
    while apply(machine, countdown.tick):
        pass

    failures = [apply(machine, countdown.fail).message for _ in range(3)]

    assert failures == ["not now"] * 3
    assert apply(machine, countdown.tick) == -1
    with pytest.raises(TypeError, match=r"Countdown\.held cannot be encoded"):
        snapshot(machine)


class Large(replog.Replicated):
    """Too large to be checked after each command."""

    def __init__(self) -> None:
        self.rows: dict[int, list[int]] = {number: [] for number in range(12_000)}
        self.words: set[int | str] = {"one", *range(12_000)}

    @replog.command
    def spoil(self) -> None:
        self.rows[-1] = self.rows[0]

    @replog.command
    def shrink(self) -> int:
        for number in range(1, 11_990):
            self.rows.pop(number, None)
            self.words.discard(number)
        return len(self.rows)


def test_who_makes_a_large_state_small_is_not_blamed_for_what_others_have_spoilt() -> None:
    large = Large()
    machine = alone(large)
    assert snapshot(machine)

    assert apply(machine, large.spoil) is None

    assert apply(machine, large.shrink) == 12
    with pytest.raises(TypeError, match=r"the same list is stored twice in Large\.rows"):
        snapshot(machine)


class Shared(replog.Replicated):
    def __init__(self) -> None:
        self.one: list[int] = []
        self.other: list[int] = self.one

    @replog.query
    def all(self) -> list[int]:
        return self.one


@dataclass
class Cart:
    prices: list[int]

    @cached_property
    def total(self) -> int:
        return sum(self.prices)


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.carts: list[Cart] = []

    @replog.query
    def totals(self) -> list[int]:
        return [cart.total for cart in self.carts]


class OfTheClass(replog.Replicated):
    ROWS = ["a", "b"]  # noqa: RUF012 - a constant
    jobs: dict[str, int] = {}  # noqa: RUF012 - this is the mistake

    @replog.query
    def all(self) -> dict[str, int]:
        return self.jobs


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (Shared, r"the same list is stored in Shared\.\w+ and in Shared\.\w+.*this is the initial state"),
        (Shop, r"Shop\.carts: Cart\.total is a cached_property; make it a method, or Cart frozen"),
        (OfTheClass, r"OfTheClass\.jobs: a dict in the class body .* set it in __init__"),
    ],
)
def test_a_state_that_begins_wrong_is_refused_when_the_node_is_made(wrong: type[replog.Replicated], said: str) -> None:
    with pytest.raises(WrongClass, match=said):
        ObjectMachine(wrong())


class Jobs(replog.Replicated):
    """Its queries change the state. Only the node that is asked would do so."""

    def __init__(self, count: int = 2) -> None:
        self.waiting: list[str] = ["a"] * count

    @replog.command
    def put(self, job: str) -> int:
        self.waiting.append(job)
        return len(self.waiting)

    @replog.query
    def all(self) -> list[str]:
        return self.waiting

    @replog.query
    def take(self) -> str:
        return self.waiting.pop()

    @replog.query
    def remember(self) -> int:
        self.count = len(self.waiting)
        return self.count

    @replog.query
    def fail(self) -> None:
        self.waiting.clear()
        raise ValueError


@pytest.mark.parametrize(
    ("query", "count", "error", "says"),
    [
        ("take", 2, WrongClass, r"Jobs\.take is read-only, and must not change the state"),
        ("take", 20_000, WrongClass, r"Jobs\.take is read-only, and must not change the state"),
        ("remember", 2, TypeError, r"Jobs\.count was set .* not by __init__"),
        ("fail", 2, ValueError, "^$"),
    ],
)
def test_a_query_that_changes_the_state_raises_and_changes_nothing(
    query: str, count: int, error: type[Exception], says: str
) -> None:
    jobs = Jobs()

    with replog.testing.cluster(lambda: Jobs(count)) as cluster:
        with pytest.raises(error, match=says):
            cluster.read(getattr(jobs, query))

        assert cluster.call(jobs.put, "b") == count + 1
        for node in cluster.nodes.values():
            assert cluster.run(node.read(jobs.all)) == ["a"] * count + ["b"]
