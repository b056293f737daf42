"""A state of cluster version 16 reaches version 17 whole, with values that 17 would not store."""

from dataclasses import dataclass
from io import BytesIO

import pytest

import replog
from replog.cluster_version import VERSION_16, VERSION_17
from replog.objects.encoding.survey import survey
from replog.objects.old_rules.shadowed import CHECKED_CALLS
from tests.unit.objects.samples import apply, hosting, snapshot


@dataclass
class Order:
    city: str
    lines: list[int]


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.orders: dict[int, Order] = {}
        self.recent: list[Order] = []
        self.totals: list[int] = []
        self.visits: int = 0

    @replog.command
    def visit(self, spoils: bool) -> int:
        if spoils:
            self.orders[1] = self.orders[2] = Order("Oslo", [1])
            self.recent.append(self.orders[1])
            self.orders[3] = Order(None, [3, "three"])
            self.totals += [1, 2.5]
        self.visits += 1
        return self.visits

    @replog.command
    def add_line(self, number: int, line: int) -> None:
        self.orders[number].lines.append(line)
        self.totals.append(line)

    @replog.command
    def move(self, number: int, city: str) -> None:
        self.orders[number].city = city


VISITS = CHECKED_CALLS + 1
STATE = {
    "orders": {1: Order("Oslo", [1]), 2: Order("Oslo", [1]), 3: Order(None, [3, "three"])},
    "recent": [Order("Oslo", [1])],
    "totals": [1, 2.5],
    "visits": VISITS,
}


def restarted(machine):
    other = hosting(shop := Shop(), VERSION_17)
    other.restore(BytesIO(snapshot(machine)))
    return shop, other


@pytest.fixture(params=["upgraded", "restarted"])
def node(request):
    machine = hosting(shop := Shop(), VERSION_16)
    for call in range(1, VISITS + 1):  # version 16 checks only the first calls
        assert apply(machine, shop.visit, call == VISITS) == call
    assert shop.orders[1] is shop.orders[2] is shop.recent[0]
    machine.set_cluster_version(VERSION_17)
    return (shop, machine) if request.param == "upgraded" else restarted(machine)


def test_the_values_are_whole_and_no_longer_shared(node):
    shop, machine = node

    assert repr(vars(shop)) == repr(STATE)
    survey("Shop", vars(machine.hosted["Shop"].instance))  # it raises for an alias


def test_commands_change_the_other_parts_and_can_replace_a_mistyped_one(node):
    shop, machine = node

    assert apply(machine, shop.visit, False) == VISITS + 1
    assert [apply(machine, shop.add_line, number, 7) for number in (1, 3)] == [None, None]
    assert shop.orders[3] == Order(None, [3, "three", 7])
    assert apply(machine, shop.move, 3, "Rome") is None

    assert shop.orders == {1: Order("Oslo", [1, 7]), 2: Order("Oslo", [1]), 3: Order("Rome", [3, "three", 7])}
    assert (shop.recent, shop.totals) == (STATE["recent"], [1, 2.5, 7, 7])
    assert vars(restarted(machine)[0]) == vars(shop)


def test_a_command_cannot_add_such_values_any_more(node):
    shop, machine = node

    assert "a value cannot be stored" in apply(machine, shop.visit, True).message

    assert vars(shop) == STATE
