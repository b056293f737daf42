"""What a replicated class may be, and what is said of one that cannot be encoded."""

from __future__ import annotations

import ast
import copy
import gc
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

import msgspec
import pytest

import replog
from replog.errors import WrongClass
from replog.objects.encoding.annotations import attribute_types
from replog.objects.machine import ObjectMachine
from tests.unit.objects.samples import Accounts, Flags, alone, apply, snapshot

T = TypeVar("T")


def test_a_replicated_class_is_a_plain_class_without_a_cluster() -> None:
    flags = Flags()

    assert flags.put("dark", True) is False
    assert flags.get("dark") is True
    assert vars(flags) == {"flags": {"dark": True}}


def test_an_object_of_a_node_cannot_be_changed_behind_the_log() -> None:
    flags = Flags()
    machine = alone(flags)

    with pytest.raises(RuntimeError, match=r"await node\.call\(flags\.put"):
        flags.put("dark", True)

    assert apply(machine, flags.put, "dark", True) is False
    assert flags.get("dark") is True


def test_a_copy_of_a_nodes_object_belongs_to_no_node() -> None:
    flags = Flags()
    alone(flags)

    copy.deepcopy(flags).put("dark", True)

    assert flags.get("dark") is False


@pytest.mark.parametrize("given", [Flags, [Flags], {"flags": Flags}])
def test_a_class_in_the_place_of_an_object_is_named(given: Any) -> None:
    with pytest.raises(TypeError, match=r"allowed: an object .* such as Flags\(\)"):
        ObjectMachine(given)


def test_an_object_belongs_to_one_node() -> None:
    flags = Flags()
    alone(flags)

    with pytest.raises(WrongClass, match=r"make a new Flags\(\)"):
        alone(flags)


class Untyped(replog.Replicated):
    def __init__(self) -> None:
        self.names = {}  # type: ignore[var-annotated]

    @replog.command
    def add(self, name: str) -> None: ...


class Locked(replog.Replicated):
    def __init__(self) -> None:
        self.check: Callable[[], None] = print

    @replog.command
    def add(self, name: str) -> None: ...


class Mistyped(replog.Replicated):
    def __init__(self) -> None:
        self.limit: int = "3"  # type: ignore[assignment]

    @replog.command
    def add(self, name: str) -> None: ...


class Stranger(replog.Replicated):
    @replog.command
    def add(self, name: str, when: Iterator[int]) -> None: ...


class Many(replog.Replicated):
    @replog.command
    def add(self, *names: str) -> None: ...


class Slow(replog.Replicated):
    @replog.command
    async def add(self, name: str) -> None: ...


class Yielding(replog.Replicated):
    @replog.command
    def add(self, name: str) -> Iterator[str]:
        yield name


class Giving(replog.Replicated):
    @replog.query
    def all(self) -> list[range]:
        return []


class Slotted(replog.Replicated):
    __slots__ = ("names",)

    @replog.command
    def add(self, name: str) -> None: ...


class Hidden(replog.Replicated):
    @property
    @replog.query
    def size(self) -> int:
        return 3


@dataclass(frozen=True)
class Place:
    x: int


class Keyed(replog.Replicated):
    @replog.command
    def add(self, heights: list[dict[tuple[Place, int], int]]) -> None: ...


class Silent(replog.Replicated):
    def add(self, name: str) -> None: ...


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (Untyped, r"Untyped\.names: cannot infer the type from a dict.*in __init__.*`names: dict\[str, int\] = "),
        (Locked, r"Locked\.check: the type .*Callable.* cannot be encoded"),
        (Mistyped, r"Mistyped\.limit cannot be encoded: Expected `int`, got `str`"),
        (Stranger, r"Stranger\.add: parameter `when`: the type .*Iterator\[int\] cannot be encoded"),
        (Many, r"Many\.add: `\*names` cannot be encoded"),
        (Slow, r"Slow\.add: a command is a plain function"),
        (Yielding, r"Yielding\.add: a command gives one result, and cannot `yield`"),
        (Giving, r"Giving\.all: the result: the type list\[range\] cannot be encoded, because of range"),
        (Slotted, r"Slotted: has __slots__ \(names\)"),
        (Hidden, r"Hidden\.size: a property cannot be a command or a query; make it a method"),
        (Keyed, r"Keyed\.add: parameter `heights`: Place is the key of a dict.* make Place a NamedTuple"),
        (Silent, r"Silent: has no @command"),
    ],
    ids=lambda value: value.__name__ if isinstance(value, type) else "",
)
def test_a_class_that_cannot_be_encoded_is_refused_by_name_at_once(wrong: type[replog.Replicated], said: str) -> None:
    with pytest.raises(WrongClass, match=said):
        ObjectMachine(wrong())


@pytest.mark.parametrize("decorator", [replog.command, replog.query])
@pytest.mark.parametrize("other", [property, classmethod, staticmethod, partial])
def test_a_decorator_says_that_it_belongs_right_above_a_method(decorator: Any, other: Any) -> None:
    with pytest.raises(WrongClass, match="right above the `def` of a method"):
        decorator(other(print))


def test_types_may_be_defined_in_a_function() -> None:
    class Place(replog.Replicated):
        pass

    class Seat(replog.Replicated):
        row: int = 0

        def __init__(self) -> None:
            self.taken: dict[str, tuple[int, int]] = {}

        @replog.command
        def take(self, name: str, seat: tuple[int, int] = (1, 1)) -> None:
            self.taken[name] = seat

    seat = Seat()
    machine = alone(seat)
    apply(machine, seat.take, "ann")
    restored = Seat()
    ObjectMachine(restored).restore(_source(snapshot(machine)))

    assert restored.taken == {"ann": (1, 1)}
    assert Place().__repr__() == "<Place>"


class Box(replog.Replicated, Generic[T]):
    def __init__(self) -> None:
        self.held: list[T] = []

    @replog.command
    def put(self, item: T) -> T:
        self.held.append(item)
        return item


class Numbers(Box[int]):
    pass


@pytest.mark.parametrize("box", [Box[int](), Numbers()], ids=["made with a type", "subclass with a type"])
def test_a_generic_class_checks_the_types_that_it_was_made_with(box: Box[Any]) -> None:
    machine = alone(box)

    assert apply(machine, box.put, 3) == 3
    with pytest.raises(TypeError, match="Expected `int`, got `str` - in `item`"):
        apply(machine, box.put, "3")


def test_several_objects_have_the_names_of_their_classes_or_their_own() -> None:
    assert {"Flags", "Accounts"} < ObjectMachine([Flags(), Accounts()]).hosted.keys()
    assert {"eu", "us"} < ObjectMachine({"eu": Flags(), "us": Flags()}).hosted.keys()
    assert {"eu", "Flags"} < ObjectMachine([replog.named("eu", Flags()), Flags()]).hosted.keys()
    with pytest.raises(WrongClass, match="two objects Flags"):
        ObjectMachine([Flags(), Flags()])


def _source(body: bytes) -> Any:
    from io import BytesIO

    return BytesIO(body)


def test_annotations_are_read_while_the_garbage_collector_parses_source() -> None:
    """The finalizer of a failed task formats a traceback, for which Python parses the source."""

    class Counts(replog.Replicated):
        def __init__(self) -> None:
            self.counts: dict[str, int] = {}

    def parse(phase, info, depth=20):
        return parse(phase, info, depth - 1) if depth else ast.parse("1")

    thresholds = gc.get_threshold()
    gc.callbacks.append(parse)
    gc.set_threshold(5, 1_000_000)
    try:
        hints = attribute_types(Counts(), {})
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(parse)

    assert hints == {"counts": dict[str, int]}
    assert gc.isenabled()


def test_a_parameter_may_be_called_type() -> None:
    class Events(replog.Replicated):
        @replog.command
        def add(self, type: str, count: int = 2) -> str:  # noqa: A002
            return type * count

    events = Events()

    assert apply(alone(events), events.add, type="a") == "aa"


def test_a_parameter_may_have_a_mutable_struct_as_its_default() -> None:
    class Options(msgspec.Struct):
        count: int = 1

    class Events(replog.Replicated):
        @replog.command
        def add(self, options: Options = Options()) -> int:  # noqa: B008
            options.count += 1
            return options.count

    events = Events()
    machine = alone(events)

    assert [apply(machine, events.add) for _ in range(2)] == [2, 2]
