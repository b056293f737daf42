"""A command that raises after a change which is not rolled back is logged."""

from contextlib import suppress
from dataclasses import dataclass

import pytest

import replog
from replog.objects import Queue
from replog.objects.rollback import partial_changes
from tests.unit.objects.samples import apply
from tests.unit.objects.test_several_objects import hosting


class Stock(replog.Replicated):
    def __init__(self) -> None:
        self.counts: dict[str, int] = {"nails": 1000}

    @replog.command(undo=False)
    def take(self, count: int, puts_back: bool = False) -> None:
        if count < 0:
            raise ValueError("negative")
        self.counts["nails"] -= count
        if self.counts["nails"] < 0:
            self.counts["nails"] += count if puts_back else 0
            raise ValueError("sold out")


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.stock, self.mails = Stock(), Queue[int]()

    @replog.command
    def order(self, count: int, catches: bool) -> None:
        with suppress(ValueError if catches else KeyError):
            self.stock.take(count)

    @replog.command(undo=False)
    def mail(self) -> None:
        self.mails.put(1)
        raise ValueError


@pytest.fixture
def shop():
    return Shop()


@pytest.fixture
def machine(shop):
    return hosting([shop, shop.stock, shop.mails])


def test_a_change_before_an_exception_without_undo_stays_and_is_logged_once(shop, machine, caplog):
    for _ in range(2):
        assert apply(machine, shop.stock.take, 2000).kind == "ValueError"
    assert shop.stock.counts == {"nails": -3000}
    (message,) = caplog.messages
    assert "Stock.take raised after a change" in message
    assert "undo=False" in message


def test_a_change_of_another_object_without_undo_is_logged(shop, machine, caplog):
    apply(machine, shop.mail)
    assert "Shop.mail raised after a change" in caplog.text


def test_a_change_before_a_caught_exception_stays_and_is_logged_once(shop, machine, caplog):
    for _ in range(2):
        assert apply(machine, shop.order, 2000, True) is None
    assert shop.stock.counts == {"nails": -3000}
    (message,) = caplog.messages
    assert "Shop.order caught an exception that Stock.take raised after a change" in message


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_late_failure_is_logged_when_it_repeats(shop, machine, caplog, is_nested):
    for count in [*[1] * 150, 2000, 2000]:
        apply(machine, shop.order if is_nested else shop.stock.take, count, is_nested)
    assert "Stock.take raised after a change" in caplog.text


def test_a_failure_that_leaves_no_change_is_not_logged(shop, machine, caplog):
    apply(machine, shop.stock.take, -1)
    apply(machine, shop.stock.take, 2000, True)
    apply(machine, shop.order, -1, True)
    apply(machine, shop.order, 2000, False)
    apply(machine, shop.order, 1, True)
    assert shop.stock.counts == {"nails": 999}
    assert not caplog.messages


def test_a_command_that_keeps_failing_is_not_watched_forever(shop, machine, monkeypatch):
    for _ in range(1200):
        apply(machine, shop.stock.take, -1)
    imprints = []
    monkeypatch.setattr(partial_changes, "Imprint", lambda *given: imprints.append(given))
    for _ in range(3):
        apply(machine, shop.stock.take, -1)
    assert not imprints


@dataclass
class Basket:
    items: list[int]

    def __eq__(self, other):
        self.items.sort()
        return self.items == sorted(other.items)


class Till(replog.Replicated):
    def __init__(self) -> None:
        self.baskets: list[Basket] = []

    @replog.command(undo=False)
    def replace(self, items: list[int], fails: bool) -> None:
        self.baskets = [Basket(items)]
        if fails:
            raise ValueError


@pytest.mark.parametrize(("items", "is_logged"), [([2, 1], False), ([3, 1], True), ([2, 1, 0], True)])
def test_watching_does_not_run_the_applications_comparison(caplog, items, is_logged):
    machine = hosting([till := Till()])
    apply(machine, till.replace, [2, 1], False)
    apply(machine, till.replace, items, True)
    assert till.baskets[0].items == items
    assert bool(caplog.messages) == is_logged


class CarefulStock(Stock):
    @replog.command(undo=False)
    def empty(self) -> None:
        saved = dict(self.counts)
        self.counts.clear()
        self.counts = saved
        raise ValueError


def test_a_command_that_restores_its_own_copy_is_not_logged(caplog):
    machine = hosting([stock := CarefulStock()])
    assert apply(machine, stock.empty).kind == "ValueError"
    assert not caplog.messages
