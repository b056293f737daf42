"""A command takes effect in all the objects that it uses, or in none, and only once."""

from __future__ import annotations

import copy
import threading
import uuid
from collections import defaultdict
from contextlib import nullcontext
from dataclasses import dataclass
from io import BytesIO
from random import Random

import pytest

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.errors import WrongClass
from replog.objects import Dict, Queue, Set
from replog.objects.old_rules.shadow import ShadowCopy
from replog.statemachine import CommandError
from tests.support.object_states import shadowed
from tests.unit.objects.samples import alone, apply, encoded, hosting, snapshot, under_old_rules

WIRED = {}
"""Stands for the global variables of an application."""


@dataclass
class Item:
    count: int


class Stock(replog.Replicated):
    def __init__(self) -> None:
        self.items: dict[int, Item] = {number: Item(20) for number in range(3)}
        self.asked: defaultdict[int, int] = defaultdict(int)
        self.moves = 0

    @replog.command
    def take(self, number: int) -> int:
        if self.items[number % 4].count <= 0:
            raise ValueError("sold out")
        self.items[number % 4].count -= 1
        return self.moves

    @replog.command
    def refill(self, number: int) -> None:
        self.moves += 1
        self.items[number % 4].count += len(WIRED["shop"].orders) % 5

    @replog.query
    def item(self, number: int) -> Item:
        return self.items[number % 3]


def notify(number):
    WIRED["mails"].put(number)


class Receipt:
    def __init__(self, number):
        notify(number)


ROUTES = [
    lambda shop, n: shop.orders.append(n),
    lambda shop, n: shop.mails.put(n),
    lambda shop, n: shop.orders.append(shop.stock.take(n)),
    lambda shop, n: shop.orders.append(len(shop.mails) + (n in WIRED["seen"])),
    lambda shop, n: setattr(shop.stock.item(n), "count", n),
    lambda shop, n: setattr(shop.stock, "moves", shop.stock.moves + n),
    lambda shop, n: shop.stock.asked[n],
    lambda shop, n: [each.orders.append(n) for each in (WIRED["shop"], WIRED["outlet"]) if each is not shop],
    lambda shop, n: shop.stock.refill(n),
    lambda _, n: WIRED["shop"].orders.append(n),
    lambda _, n: WIRED["put"](n),
    lambda _, n: WIRED["seen"].add(n),
    lambda _, n: WIRED["seen"].pop() + n,
    lambda _, n: vars(WIRED["stock"])["asked"].update({n: n}),
    lambda _, n: notify(n),
    lambda _, n: Receipt(n),
    lambda _, n: list(map(WIRED["put"], [n])),
    lambda _, n: 1 // (n % 2),
    lambda _, n: 1 // (n % 3),
]


class Shop(replog.Replicated):
    def __init__(self, stock: Stock, mails: Queue[int]) -> None:
        self.stock: Stock = stock
        self.mails = mails
        self.orders: list[int] = []

    @replog.command
    def run(self, routes: list[int], number: int) -> int:
        for route in routes:
            ROUTES[route](self, number)
        return len(self.orders)

    @replog.command(undo=False)
    def post(self, number: int) -> None:
        self.mails.put(number)

    @replog.command
    def validate(self, number: int) -> None:
        if number not in WIRED["seen"] and not len(self.mails) + self.stock.asked[number]:
            self.stock.take(number)

    @replog.command
    def draw(self) -> None:
        self.mails.put(replog.random().randrange(10**9))

    def advance(self, time: int) -> None:
        self.mails.put_later(len(self.orders), 5)


class Relay(replog.Replicated):
    def __init__(self) -> None:
        self.count = 0

    @replog.command(undo=False)
    def post(self, number: int) -> None:
        self.count += 1
        notify(number + self.count)


def objects():
    stock, mails = Stock(), Queue[int]()
    shops = {"outlet": Shop(stock, mails), "shop": Shop(stock, mails)}
    return wired({"mails": mails, **shops, "stock": stock, "seen": Set[int](), "relay": Relay()})


def wired(named):
    WIRED.update(named, put=named["mails"].put)
    return named


def states(named):
    left_out = ("stock", "mails", "__orig_class__")
    return {name: {key: it for key, it in vars(each).items() if key not in left_out} for name, each in named.items()}


def random_call(random):
    number = random.randrange(12)
    if random.random() < 0.6:
        routes = random.choices(range(len(ROUTES)), k=random.randint(1, 3))
        return random.choice(["shop", "outlet"]), "run", (routes, number)
    calls = ["stock.take", "stock.refill", "mails.put", "mails.get", "seen.remove", "shop.post", "relay.post"]
    return *random.choice(calls).split("."), (number,)


@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
@pytest.mark.parametrize("seed", [*range(2), *(pytest.param(n, marks=pytest.mark.long) for n in range(2, 12))])
def test_generated_commands_leave_what_plain_objects_have(seed, version, caplog):
    random, model, live = Random(seed), objects(), objects()
    machine = hosting(live, version)
    for time in range(1, 50):
        calls, failures = [random_call(random) for _ in range(random.randint(1, 6))], []
        for name, method, arguments in calls:
            before = copy.deepcopy(model)
            try:
                getattr(wired(model)[name], method)(*arguments)
            except (LookupError, ValueError, ZeroDivisionError):
                model = before
            failures.append(model is before)
        wired(live)
        payloads = [encoded(getattr(live[name], method), *arguments) for name, method, arguments in calls]
        assert [isinstance(each, CommandError) for each in machine.apply_batch(1, 1, time, payloads)] == failures
        if random.random() < 0.2:
            machine.advance(time)
            for each in model.values():
                each.advance(time)
        assert states(live) == states(model), calls
        if version == VERSION_16:  # no guard is left
            assert list(map(type, live.values())) == list(map(type, model.values()))
        if random.random() < 0.1:
            stored, machine = snapshot(machine), hosting(live := objects(), version)
            machine.restore(BytesIO(stored))
    assert "ERROR" not in caplog.text


def test_a_refusal_after_reading_other_objects_needs_no_rollback(monkeypatch):
    machine, rollbacks = under_old_rules(live := objects()), []
    monkeypatch.setattr(ShadowCopy, "undo", lambda *arguments: rollbacks.append(arguments))

    assert apply(machine, live["shop"].validate, 3).kind == "KeyError"

    assert not rollbacks
    assert not live["stock"].asked


def test_an_object_that_no_other_uses_gets_no_shadow_copy():
    machine = under_old_rules(live := objects())
    apply(machine, live["shop"].run, [1], 1)

    assert shadowed(machine.hosted["seen"]).shadow is None


def test_a_rollback_keeps_the_random_values_that_another_object_was_given():
    machine = hosting(live := objects())
    apply(machine, live["shop"].draw)
    before = copy.deepcopy(states(live))

    apply(machine, live["shop"].run, [1, -1], 0)

    assert len(live["mails"]) == 1
    assert states(live) == before


def test_another_thread_reads_the_live_state_during_a_repeated_run(monkeypatch):
    machine, sizes = under_old_rules(live := objects()), []

    def read_elsewhere(*_):
        thread = threading.Thread(target=lambda: sizes.append(len(live["mails"])))
        thread.start()
        thread.join()

    monkeypatch.setitem(WIRED, "put", read_elsewhere)
    apply(machine, live["shop"].run, [10, 1], 1)

    assert (sizes[0], set(sizes[1:])) == (0, {1})


class Careless(replog.Replicated):
    def __init__(self, index) -> None:
        self.index = index
        self.items: list[Item] = []

    @replog.command
    def add(self, mistake: str) -> None:
        self.items.append(item := Item(1))
        if mistake == "stub":
            WIRED["stub"].set(0, Item(1))
        elif mistake == "scratch":
            Dict().set(0, item)
        else:
            values = {"alias": item, "type": "a", "function": notify, "chance": Item(uuid.uuid4().int % 2**60)}
            self.index.set(0, values[mistake])


@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
@pytest.mark.parametrize(
    ("mistake", "size", "says"),
    [
        ("chance", 6_000, "does not do the same on every node"),
        ("function", 0, "Dict.data"),
        ("chance", 0, "does not do the same on every node"),
    ],
)
def test_a_mistake_fails_at_its_first_use_and_changes_nothing(mistake, size, says, version):
    careless, WIRED["stub"] = Careless(index := Dict[int, Item]()), Dict()
    careless.items = [Item(0) for _ in range(size)]

    assert says in apply(hosting([careless, index], version), careless.add, mistake).message

    assert (len(careless.items), len(index), len(WIRED["stub"])) == (size, 0, 0)


@pytest.mark.parametrize(
    ("mistake", "says"),
    [
        ("alias", "the same Item is stored in Careless.items[...] and in Dict.data[...]"),
        ("type", "Dict.data cannot be encoded"),
        ("stub", "does not host. To use another object"),
    ],
)
def test_cluster_version_15_refuses_what_later_ones_allow(mistake, says):
    careless, WIRED["stub"] = Careless(index := Dict[int, Item]()), Dict()

    assert says in apply(hosting([careless, index], version=15), careless.add, mistake).message

    assert (len(careless.items), len(index), len(WIRED["stub"])) == (0, 0, 0)


def test_a_log_of_version_16_replays_a_command_on_an_object_that_is_not_hosted():
    careless, WIRED["stub"] = Careless(index := Dict[int, Item]()), Dict()
    machine = hosting([careless, index], version=16)

    assert [apply(machine, careless.add, "stub") for _ in range(2)] == [None, None]

    assert (len(careless.items), len(WIRED["stub"])) == (2, 1)


def test_version_16_stores_and_logs_a_mistyped_value_for_another_object(caplog):
    careless = Careless(index := Dict[int, Item]())
    machine = under_old_rules([careless, index])

    assert apply(machine, careless.add, "type") is None

    machine.restore(BytesIO(snapshot(machine)))
    assert index[0] == "a"
    assert "Dict.data holds a value that contradicts its annotation" in caplog.text


def test_a_command_may_use_an_object_that_it_has_created(caplog):
    careless = Careless(index := Dict[int, Item]())

    assert apply(hosting([careless, index]), careless.add, "scratch") is None
    assert not caplog.text


@pytest.mark.parametrize("held", [Queue[int](), [Queue[int]()]])
def test_an_object_inside_the_state_is_refused_with_the_supported_way(held):
    with pytest.raises(WrongClass, match=r"Careless\.index.*give both to the node"):
        alone(Careless(held))


def test_a_new_cluster_that_lacks_a_member_repeats_no_effect():
    class Unwired(replog.Replicated):
        def __init__(self) -> None:
            self.orders: list[int] = []

        run = Shop.run

    machine = hosting(wired({"shop": (shop := Unwired()), "mails": Queue[int]()}), version=2)
    for number in range(9):
        apply(machine, shop.run, [0, 10, -1], number)

    assert shop.orders == [job.item for job in WIRED["mails"].jobs.values()] == [1, 2, 4, 5, 7, 8]


class Desk(replog.Replicated):
    def __init__(self, other) -> None:
        self.other = other
        self.items: list[Item] = []
        self.readers: set[int] = {1, 8, 64, 515}

    @replog.command
    def notify_all(self) -> None:
        for each in self.readers:
            self.other.put(each)

    @replog.command(undo=False)
    def share(self) -> None:
        self.items.append(item := Item(1))
        self.other.put(item) if isinstance(self.other, Queue) else self.other.set(0, item)

    @replog.query
    def peek(self, moves: int) -> int:
        self.other.moves += moves
        return self.other.asked[1]


def test_version_16_keeps_the_order_of_a_set_from_another_object():
    desk = Desk(mails := Queue[int]())

    assert "does not do the same" in apply(under_old_rules([desk, mails]), desk.notify_all).message


@pytest.mark.parametrize("version", [VERSION_16, NEWEST_VERSION])
@pytest.mark.parametrize("moves", [0, 1])
def test_a_query_leaves_the_other_objects_as_they_were(moves, version):
    desk = Desk(stock := Stock())
    is_refused = moves and version == NEWEST_VERSION

    with pytest.raises(WrongClass, match=r"has changed Stock\.moves") if is_refused else nullcontext():
        hosting([desk, stock], version).query(encoded(desk.peek, moves))

    assert vars(stock) == vars(Stock())


def test_a_queue_takes_a_copy_of_the_item_that_another_object_puts():
    desk = Desk(mails := Queue[Item]())

    apply(hosting([desk, mails]), desk.share)

    assert mails.jobs[1].item == desk.items[0]
    assert mails.jobs[1].item is not desk.items[0]


def test_the_first_call_that_uses_another_object_copies_no_large_state(monkeypatch):
    live, copies = objects(), []
    live["shop"].orders = list(range(11_000))
    machine = under_old_rules(live)
    monkeypatch.setattr(
        shadowed(machine.hosted["shop"]).shadow.instance, "orders", _Watched(live["shop"].orders, copies)
    )

    assert apply(machine, live["shop"].run, [1], 1) == 11_000

    assert not copies


class _Watched(list):
    def __init__(self, items, copies):
        super().__init__(items)
        self.__deepcopy__ = lambda _: copies.append(self) or list(self)
