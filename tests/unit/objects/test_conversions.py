"""A value without its declared type is converted as in release 62e0f62, with a warning."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from io import BytesIO
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from msgspec.msgpack import Ext

import replog
from replog.cluster_version import VERSION_2, VERSION_4, VERSION_5
from replog.objects.binding import method_of
from replog.statemachine import CommandError
from tests.compat.support import deprecated
from tests.unit.objects.samples import Kind, alone, snapshot
from tests.unit.objects.test_values import Seasonal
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
    ("hint", "given", "delivered"),
    [
        (Item, {"name": "tea"}, Item("tea")),
        (Kind, "cash", Kind.CASH),
        (UUID, str(UUID(int=1)), UUID(int=1)),
        (list[str], ("b", "a"), ["b", "a"]),
        (list[str], {"a"}, ["a"]),
        (tuple[int, int], [1, 2], (1, 2)),
        (set[int], frozenset([1]), {1}),
        (bytes, bytearray(b"a"), b"a"),
        (Sequence[list[datetime]], ((TOKYO,),), ([TOKYO],)),
        (datetime, datetime(2026, 1, 1, 1, tzinfo=Seasonal()), datetime(2026, 1, 1, tzinfo=UTC)),
        (Any, [Item("tea"), Kind.CASH], [{"name": "tea"}, "cash"]),
    ],
)
def test_an_argument_is_converted_and_the_warning_names_the_calling_line(hint, given, delivered):
    machine = at_version(VERSION_4, held := holder(hint)())

    with deprecated(r"Converting an argument of Holder\.put is deprecated: .*`value"):
        payload = method_of(held.put).encode_exact(given)
    machine.apply_batch(1, 1, 0, [payload])

    assert exact(held.values) == exact([delivered])


@pytest.mark.parametrize(("hint", "given"), [(Sequence[int], (1,)), (Any, (1,)), (float, 1)])
def test_an_argument_that_has_its_declared_type_is_not_converted(hint, given):
    machine = at_version(VERSION_5, held := holder(hint)())

    assert exact(call(machine, held.put, given)) == exact(given)


@pytest.mark.parametrize(("hint", "given"), [(Item, PricedItem("tea", 1)), (set[int], [1, 1]), (int, "1")])
def test_an_argument_that_would_lose_content_or_has_no_conversion_is_refused(hint, given):
    with pytest.raises(TypeError, match=r"Holder\.put: Expected"):
        method_of(holder(hint)().put).encode_exact(given)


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


def test_a_result_is_converted_and_is_the_same_on_every_node():
    machine = at_version(VERSION_5, shop := Shop())

    with pytest.warns(DeprecationWarning, match=r"Converting the result of Shop\.add") as caught:
        results = call(machine, shop.add, "q"), call(machine, shop.add_all, "werty")

    assert results == ({"name": "q"}, sorted("qwerty"))
    assert {each.filename for each in caught} == {__file__}


def test_the_warning_filters_of_a_node_do_not_change_an_outcome():
    machine = at_version(VERSION_5, shop := Shop())

    with warnings.catch_warnings(record=True, action="error") as shown:
        assert [call(machine, shop.add, name) for name in "ab"] == [{"name": "a"}, {"name": "b"}]

    assert len(shown) == 1


def test_a_result_that_the_caller_could_not_decode_fails_the_command():
    machine = at_version(VERSION_5, shop := Shop())

    assert (call(machine, shop.add_and_count, "a").kind, shop.names) == ("TypeError", set())


def test_cluster_version_4_converts_the_result_of_a_query_but_not_of_a_command():
    machine = at_version(VERSION_4, shop := Shop())
    summary = method_of(shop.summary)

    assert (call(machine, shop.add, "a").kind, shop.names) == ("TypeError", set())
    with pytest.warns(DeprecationWarning, match=r"result of Shop\.summary"):
        assert summary.decode_result(machine.query(summary.encode_exact())) == {"kind": "cash"}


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


@pytest.mark.parametrize(
    ("result", "records"), [(PricedItem("tea", 3), 1), ({"name": "tea", "price": 3}, 1), (Item("tea"), 0)]
)
def test_a_converted_result_is_logged_once_although_python_hides_the_warning(result, records, caplog):
    class Menu(replog.Replicated):
        @replog.command
        def order(self) -> Item:
            return result

    machine = at_version(VERSION_5, menu := Menu())
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        assert [call(machine, menu.order) for _ in range(3)] == [Item("tea")] * 3

    assert caplog.text.count("the result of Menu.order is converted to its annotation") == records
