"""A value without its declared type is refused. Only logs up to version 16 convert a result."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from io import BytesIO
from pathlib import Path
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec.msgpack import Ext

import replog
from replog.cluster_version import VERSION_2, VERSION_4, VERSION_5, VERSION_16, VERSION_17
from replog.objects.binding import method_of
from replog.statemachine import CommandError
from tests.unit.objects.samples import Kind, alone, snapshot
from tests.unit.objects.test_values import Seasonal, Word
from tests.unit.objects.value_samples import exact, holder

TOKYO = datetime(2026, 3, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))


@dataclass
class Item:
    name: str


@dataclass
class PricedItem(Item):
    price: int


def at_version(version, objects):
    machine = alone(objects)
    machine.set_cluster_version(version)
    return machine


def call(machine, method, *args):
    known = method_of(method)
    (result,) = machine.apply_batch(1, 1, 0, [known.encode_exact(*args)])
    return result if isinstance(result, CommandError) else known.decode_result(result)


@pytest.mark.parametrize(
    ("hint", "given"),
    [
        (Item, {"name": "tea"}),
        (Item, PricedItem("tea", 1)),
        (Kind, "cash"),
        (str, Word.YES),
        (int, "1"),
        (int, True),
        (UUID, str(UUID(int=1))),
        (list[str], ("b", "a")),
        (list[str], {"a"}),
        (tuple[int, int], [1, 2]),
        (set[int], frozenset([1])),
        (bytes, bytearray(b"a")),
        (Sequence[list[datetime]], ((TOKYO,),)),
        (datetime, datetime(2026, 1, 1, 1, tzinfo=Seasonal())),
        (Any, Kind.CASH),
        (Any, [Item("tea")]),
    ],
)
def test_an_argument_of_another_type_is_refused_with_its_place_and_the_remedy(hint, given):
    with pytest.raises(TypeError, match=r"Holder\.put: .* in `value.*correct the value or its annotation"):
        method_of(holder(hint)().put).encode_exact(given)


@pytest.mark.parametrize(("hint", "given"), [(Sequence[int], (1,)), (Any, (1,)), (float, 1)])
def test_an_argument_that_has_its_declared_type_is_not_converted(hint, given):
    machine = at_version(VERSION_5, held := holder(hint)())

    assert exact(call(machine, held.put, given)) == exact(given)


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.names: set[str] = set()

    @replog.command
    def add(self, name: str):
        self.names.add(name)
        return Item(name)

    @replog.command
    def add_all(self, names: str) -> list[str]:
        self.names.update(names)
        return self.names

    @replog.command
    def add_and_count(self, name: str) -> int:
        self.names.add(name)
        return name

    @replog.query
    def summary(self) -> dict[str, Any]:
        return {"kind": Kind.CASH}

    @replog.query
    def first(self):
        return Item("tea")


@pytest.mark.parametrize("version", [VERSION_5, VERSION_16])
def test_an_earlier_log_converts_a_result_alike_on_every_node(version):
    machine = at_version(version, shop := Shop())

    assert (call(machine, shop.add, "q"), call(machine, shop.add_all, "werty")) == ({"name": "q"}, sorted("qwerty"))


@pytest.mark.parametrize("version", [VERSION_4, VERSION_17])
def test_a_command_whose_result_has_another_type_fails_and_changes_nothing(version):
    machine = at_version(version, shop := Shop())

    assert [call(machine, each, "a").kind for each in (shop.add, shop.add_all)] == ["TypeError"] * 2
    assert not shop.names


@pytest.mark.parametrize(("version", "expected"), [(VERSION_16, "yes"), (VERSION_17, CommandError)])
def test_only_an_earlier_log_returns_the_value_of_an_enum_for_a_str(version, expected):
    class Oracle(replog.Replicated):
        @replog.command
        def ask(self) -> tuple[str, Path]:
            return Word.YES, Path()

    result = call(at_version(version, oracle := Oracle()), oracle.ask)

    assert (type(result) if isinstance(result, CommandError) else result[0]) == expected


@pytest.mark.parametrize(("version", "expected"), [(VERSION_16, Decimal), (VERSION_17, int)])
def test_only_an_earlier_log_reads_an_int_as_the_decimal_of_its_union(version, expected):
    class Till(replog.Replicated):
        @replog.command
        def take(self, amount: Decimal | int | Path) -> str:
            return type(amount).__name__

        @replog.command
        def take_all(self, amounts: tuple[Decimal | int, Path]) -> str:
            return type(amounts[0]).__name__

    machine = at_version(version, till := Till())

    assert call(machine, till.take_all, (1, Path())) == expected.__name__
    assert call(machine, till.take, 1) == "int"


def test_a_result_that_the_caller_could_not_decode_fails_the_command():
    machine = at_version(VERSION_5, shop := Shop())

    assert (call(machine, shop.add_and_count, "a").kind, shop.names) == ("TypeError", set())


@pytest.mark.parametrize("version", [VERSION_16, VERSION_17])
def test_the_result_of_a_query_keeps_its_type_or_is_refused(version):
    machine = at_version(version, shop := Shop())
    summary = method_of(shop.summary)

    assert exact(summary.decode_result(machine.query(summary.encode_exact()))) == exact({"kind": Kind.CASH})
    with pytest.raises(replog.errors.QueryFailed, match="name its type in the annotation"):
        machine.query(method_of(shop.first).encode_exact())


def test_a_msgpack_extension_under_any_is_stored_and_returned():
    value, earlier = Ext(5, b"raw"), at_version(VERSION_2, holder(Any)())
    earlier.apply_batch(1, 1, 0, [method_of(earlier.own_objects[0].put).encode(value)])
    machine = at_version(VERSION_5, held := holder(Any)())
    echo = method_of(held.echo)

    machine.restore(BytesIO(snapshot(earlier)))
    machine.restore(BytesIO(snapshot(machine)))

    assert held.values == [value]
    assert echo.decode_result(machine.query(echo.encode_exact((value,)))) == (value,)


def test_cluster_version_4_refuses_a_command_that_stores_a_msgpack_extension():
    for version, count in ((VERSION_4, 0), (VERSION_5, 1)):
        machine = at_version(version, held := holder(Any)())

        machine.apply_batch(1, 1, 0, [method_of(held.put).encode(Ext(5, b"raw"))])

        assert len(held.values) == count
