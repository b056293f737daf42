"""A value that contradicts its annotation is stored by its runtime type, and reported."""

import http
from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import StrEnum
from fractions import Fraction
from io import BytesIO
from pathlib import Path
from types import ModuleType
from typing import Annotated, Any, Literal, NamedTuple, TypedDict

import msgspec
import pydantic
import pytest

import replog
from replog.cluster_version import VERSION_13, VERSION_14
from replog.errors import IncompatibleSchema, ReplogError, SnapshotCorrupt
from replog.objects.binding import method_of
from replog.objects.calls import encode
from replog.objects.evolution.versions import Announcement
from replog.objects.machine import ObjectMachine
from replog.statemachine.digests import finish
from replog.testing.shell import run
from tests import ROOT
from tests.support.object_states import overwrite
from tests.unit.objects.releases import Fleet
from tests.unit.objects.samples import apply, snapshot


@dataclass
class Order:
    cents: int
    city: str


class Urgent(Order):
    pass


class Colour(StrEnum):
    RED = "red"


class Point(NamedTuple):
    x: int


class Address(TypedDict):
    city: str


class User(pydantic.BaseModel):
    age: int = 0


@dataclass
class Chain:
    name: str
    rest: "Chain | None" = None


Positive = Annotated[int, msgspec.Meta(gt=0)]
NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
MISTYPED = [
    (str, None),
    (int, True),
    (dict[int, int], {1: 2.5, 2: 2.0, "3": 3, None: 4, (5,): 5}),
    (float, Decimal("1.10")),
    (Decimal, "1.10"),
    (str, NOON),
    (str, Colour.RED),
    (Colour, "red"),
    (int, http.HTTPStatus.OK),
    (Literal["a"], "b"),
    (Path, "/etc"),
    (list[int], {1}),
    (set[int], {None}),
    (tuple[int, int], (1, 2, 3)),
    (tuple[int, int], (1, None)),
    (list[Order], [Order(at, None if at == 20 else "Oslo") for at in range(40)]),
    (Order, {"cents": 1, "town": "Oslo"}),
    (Order, Urgent(1, None)),
    (Order | None, Order(1, None)),
    (Order | Chain, Chain("a", Chain(None))),
    (list[list[int] | list[str]], [["a"], [None], 3]),
    (Point, (1,)),
    (tuple[int], Point(1)),
    (Address, {}),
    (Address, {"city": "Oslo", "zip": 1}),
    (User, User.model_construct(age="old")),
    (Any, {"a": [Order(1, "Oslo"), User()], Colour.RED: (Point(1),)}),
    (list[int], defaultdict(list, a=[1])),
    (list[int], [2**64, -(10**30), 1j, Fraction(1, 3), range(3)]),
    (float | None, 10**30),
    (dict[str, Any], {"\ud800": ["\udfff"]}),
    (list[Positive], [1, -1]),
    (Positive | None, 0),
    (Annotated[list[Order], msgspec.Meta(max_length=0)], [Order(1, "Oslo")]),
    (float | Positive, 0),
]
FIXTURE = ROOT / "tests/data/compat/mistyped_values_14.msgpack"
"""The encodings of `MISTYPED` under cluster version 14."""


def holder(hint, *values, version=VERSION_14):
    """Return a machine whose attribute `list[hint]` holds `values`, and its object."""

    class Holder(replog.Replicated):
        held: list[hint]

        def __init__(self):
            self.held = []

        @replog.command
        def put(self, value: Any) -> None:
            self.held.append(value)

        @replog.query
        def everything(self) -> list[hint]:
            return self.held

    machine = ObjectMachine(instance := Holder())
    machine.set_cluster_version(version)
    announce(machine)
    instance.held += values
    return machine, instance


def announce(machine):
    commands, schemas = {"n1": machine.commands}, {"n1": machine.code.schema}
    machine.announce(encode(Announcement(["n1"], commands, schemas, cluster_version=machine.cluster_version)))


def restored(machine, hint):
    other, instance = holder(hint)
    other.restore(BytesIO(snapshot(machine)))
    return other, instance


def digest(machine):
    return {name: each for name, each in finish(machine._replog_digest(0)).parts.items() if "held" in name}


@pytest.mark.parametrize("case", range(len(MISTYPED)))
def test_a_mistyped_value_comes_back_unchanged(case):
    hint, value = MISTYPED[case]
    machine, _ = holder(hint, value)

    other, instance = restored(machine, hint)

    assert repr(instance.held) == repr([value])
    assert digest(other) == digest(machine) != {}
    assert machine._replog_mistyped_attributes() == ("Holder.held",)
    stored = msgspec.msgpack.decode(FIXTURE.read_bytes())[case]
    assert repr(machine.hosted["Holder"].state.decode({"held": msgspec.Raw(stored)})["held"]) == repr([value])


def lazy_package(cls):
    """Return a module that exports `cls` on first use, as it does in a new process."""
    package = ModuleType("lazy")

    def export(name):
        if name != cls.__name__:
            raise AttributeError(name)
        return vars(package).setdefault(name, cls)

    package.__getattr__ = export
    return package


@pytest.mark.parametrize("has_namesake", [False, True])
def test_a_restart_finds_a_class_that_its_package_exports_lazily(monkeypatch, has_namesake):
    size, other = StrEnum("Size", {"LARGE": "l"}), ModuleType("other")
    other.Size = StrEnum("Size", {"LITTLE": "l"}) if has_namesake else None
    monkeypatch.setitem(globals(), "lazy", package := lazy_package(size))
    monkeypatch.setitem(globals(), "other", other)
    stored = snapshot(holder(str, package.Size.LARGE)[0])

    monkeypatch.setitem(globals(), "lazy", lazy_package(size))
    machine, instance = holder(str)
    machine.restore(BytesIO(stored))

    assert instance.held[0] is size.LARGE


def test_no_snapshot_has_the_tag_while_a_member_may_not_know_it():
    machine, _ = holder(str, None, version=VERSION_13)
    with pytest.raises(TypeError, match="Expected `str`"):
        snapshot(machine)

    machine.set_cluster_version(VERSION_14)

    assert restored(machine, str)[1].held == [None]


def test_an_early_call_that_stores_a_mistyped_value_still_fails():
    machine, instance = holder(str)

    assert apply(machine, instance.put, None).kind == "TypeError"
    assert instance.held == []


@pytest.mark.parametrize(("old", "new", "value"), [(str, str | None, None), (int, float, 2.5), (int, Any, "a")])
def test_a_corrected_annotation_can_be_deployed_and_rolled_back(old, new, value):
    machine, _ = holder(old, value)

    corrected, instance = restored(machine, new)

    assert digest(corrected) == digest(machine)
    assert restored(corrected, old)[1].held == [value]
    announce(corrected)
    assert instance.held == [value]
    assert corrected._replog_mistyped_attributes() == ()


def test_a_corrected_annotation_with_another_encoding_is_no_divergence():
    machine, _ = holder(int, NOON)

    assert digest(restored(machine, int | datetime)[0]).keys().isdisjoint(digest(machine))


def test_renamed_fields_apply_to_records_and_not_to_a_dict_in_their_place():
    machine, _ = holder(globals()["Order"], globals()["Order"](1, None), {"city": 1}, [globals()["Order"](2, "Oslo")])

    @replog.renamed_from("Order", town="city")
    @dataclass
    class Order:
        cents: int
        town: str

    assert restored(machine, Order)[1].held == [Order(1, None), {"city": 1}, [Order(2, "Oslo")]]


def test_the_class_of_a_mistyped_value_can_be_deleted_once_the_value_is_replaced(monkeypatch):
    machine, instance = holder(str, Colour.RED)
    snapshot(machine)
    monkeypatch.delitem(globals(), "Colour")
    with pytest.raises((IncompatibleSchema, SnapshotCorrupt), match="is a `Colour`; keep that class until"):
        restored(machine, str)

    instance.held = ["red"]

    assert restored(machine, str)[1].held == ["red"]


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.orders: dict[int, Order] = {}

    @replog.command(undo=False)
    def order(self, number: int, address: dict[str, str]) -> None:
        self.orders[number] = Order(119, address.get("city"))


@replog.renamed_from("Shop")
class MigratedShop(Shop):
    @replog.migration(2)
    def double(self) -> None:
        for each in self.orders.values():
            each.cents *= 2


@pytest.mark.long
def test_a_mistyped_value_is_reported_and_survives_a_migration(caplog):
    async def scenario():
        async with Fleet(Shop) as fleet:
            await fleet.advance(2)
            for node in fleet.nodes.values():  # as an earlier cluster version may have stored it
                overwrite(node.state_machine.hosted["Shop"], orders={7: Order(200, None)})
            await fleet.nodes["n1"].call(Shop().order, 8, {"city": "Oslo"})
            await fleet.advance(5)
            assert [node.status().mistyped_attributes for node in fleet.nodes.values()] == [("Shop.orders",)] * 3
            assert caplog.text.count("Expected `str`, got `NoneType` - in `$[7].city`") == 3

            await fleet.deploy(MigratedShop)
            await fleet.advance(5)
            assert await fleet.state() == {"MigratedShop": {"orders": {7: Order(400, None), 8: Order(238, "Oslo")}}}

            await fleet.nodes["n1"].call(MigratedShop().order, 7, {"city": "Oslo"})
            await fleet.advance(5)
            assert fleet.nodes["n1"].status().mistyped_attributes == ()

    run(scenario())


def test_a_value_without_an_encoding_is_reported_until_a_command_replaces_it():
    async def scenario():
        async with Fleet(Shop, count=1) as fleet:
            node = fleet.nodes["n1"]
            # An earlier cluster version may have stored it.
            overwrite(node.state_machine.hosted["Shop"], orders={7: Order(1, (each for each in "a"))})
            await node.call(Shop().order, 8, {"city": "Oslo"})
            await fleet.advance(5)
            assert node.status().mistyped_attributes == ("Shop.orders",)
            with pytest.raises(ReplogError, match=r"`generator` has no encoding; replace .*orders\[7\]\.city"):
                await node.take_snapshot()

            await node.call(Shop().order, 7, {"city": "Oslo"})

            await node.take_snapshot()
            assert node.status().mistyped_attributes == ()

    run(scenario())


@pytest.mark.parametrize(
    ("hint", "value"),
    [(Order, Order(1, None)), (str, None), (int, Colour.RED), (int, 2**70), (User, User.model_construct(age="old"))],
)
def test_a_query_returns_a_mistyped_item_or_field_as_it_is(hint, value):
    machine, instance = holder(hint, value)
    method = method_of(instance.everything)
    assert repr(method.decode_result(machine.query(method.encode_exact()))) == repr([value])
