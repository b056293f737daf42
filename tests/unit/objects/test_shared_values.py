"""A value that a command leaves in two objects becomes two values when the command ends."""

from __future__ import annotations

import copy
from collections import deque
from dataclasses import dataclass, field
from io import BytesIO
from random import Random

import msgspec
import pydantic
import pytest

import replog
from replog.cluster_version import NEWEST_VERSION, VERSION_16
from replog.objects import Dict
from replog.objects.encoding.survey import check_disjoint
from replog.objects.old_rules import joint, sharing
from replog.statemachine import CommandError
from tests.support.object_states import shadowed
from tests.unit.objects.samples import apply, hosting, snapshot, under_old_rules


@dataclass
class Order:
    lines: list[int] = field(default_factory=list)


class Model(pydantic.BaseModel):
    lines: list[int]


class Packed(msgspec.Struct):
    lines: list[int]


@dataclass(frozen=True, slots=True)
class Frozen:
    lines: list[int]


class Archive(replog.Replicated):
    def __init__(self, size: int) -> None:
        self.orders: dict[int, Order] = {number: Order([number]) for number in range(size)}
        self.recent: deque[Order] = deque()
        self.last: Order | None = None
        self.boxes: list[Model | Packed | Frozen | tuple[int, list[int]]] = []

    @replog.command
    def keep(self, key: int, order: Order) -> None:
        self.orders[key] = order

    @replog.command
    def mark(self, key: int) -> None:
        self.orders[key].lines.append(-1)

    @replog.query
    def find(self, key: int) -> Order:
        return self.orders[key]

    def stamp(self, order):
        order.lines.append(7)

    def keep_all(self, orders):
        self.recent.extend(orders)

    def box(self, kind, lines):
        makers = [Model.model_construct, Packed, Frozen, lambda lines: (0, lines)]
        self.boxes.append(makers[kind % 4](lines=lines))

    def fetch(self, shop, key):
        self.last = shop.find(key)

    def fill(self, found, key):
        found.append(self.orders[key])


def hand_over_and_clear(shop, key, _):
    batch = [shop.orders[key]]
    shop.archive.keep_all(batch)
    batch.clear()


def take_from_a_buffer(shop, key, _):
    shop.archive.fill(found := [], key)
    shop.orders[key] = found.pop()


def change_after_storing(shop, key, order):
    shop.archive.keep(key, order)
    shop.orders[key] = order
    order.lines.append(5)


def in_three_objects(shop, key, order):
    shop.orders[-key] = order
    shop.index.set(key, order)
    shop.archive.keep(key + 1, order)


THROUGH_METHODS = {
    "argument": lambda shop, key, order: shop.archive.keep(key, shop.orders.setdefault(-key, order)),
    "keyword": lambda shop, key, _: shop.archive.keep(key, order=shop.orders[key]),
    "part": lambda shop, key, _: shop.archive.keep(key, Order(shop.orders[key].lines)),
    "result": lambda shop, key, _: shop.orders.update({key: shop.archive.find(key)}),
    "part of a result": lambda shop, key, _: setattr(shop.orders[key], "lines", shop.archive.find(key).lines),
    "into a result": lambda shop, key, _: setattr(shop.archive.find(key), "lines", shop.orders[key].lines),
    "record": lambda shop, key, _: shop.archive.box(key, shop.orders[key].lines),
    "callback": lambda shop, key, _: shop.archive.fetch(shop, key),
    "assignment": lambda shop, key, _: setattr(shop.archive, "last", shop.orders[key]),
    "subscript": lambda shop, key, order: (shop.index.set(key, order), shop.orders.update({key: shop.index[key]})),
    "changed argument": lambda shop, key, _: shop.archive.stamp(shop.orders[key]),
    "changed result": lambda shop, key, _: shop.archive.find(key).lines.append(3),
    "changed later": change_after_storing,
    "cleared list": hand_over_and_clear,
    "buffer": take_from_a_buffer,
    "three objects": in_three_objects,
}
THROUGH_ATTRIBUTES = {
    "read": lambda shop, key, _: shop.orders.update({key: shop.archive.orders[key]}),
    "write": lambda shop, key, _: shop.archive.orders.update({key: shop.orders[key]}),
}
WAYS = THROUGH_METHODS | THROUGH_ATTRIBUTES


class Shop(replog.Replicated):
    def __init__(self, archive: Archive, index: Dict[int, Order], size: int) -> None:
        self.archive, self.index = archive, index
        self.orders: dict[int, Order] = {number: Order([-number]) for number in range(size)}

    @replog.command
    def run(self, way: str, key: int, order: Order, fails: bool = False) -> None:
        WAYS[way](self, key, order)
        if fails:
            raise ValueError

    @replog.command(undo=False)
    def run_unchecked(self, way: str, key: int, order: Order, fails: bool = False) -> None:
        self.run(way, key, order, fails)

    @replog.command
    def mark(self, key: int) -> None:
        self.orders[key].lines.append(-2)

    @replog.command
    def count(self, key: int) -> int:
        return len(self.archive.orders[key].lines)

    @replog.query
    def find(self, key: int) -> Order:
        return self.orders[key]

    def advance(self, time: int) -> None:
        self.archive.last = self.orders[time]


def objects(size):
    archive, index = Archive(size), Dict[int, Order]()
    return {"shop": Shop(archive, index, size), "archive": archive, "index": index}


def states(named):
    left_out = ("archive", "index", "__orig_class__")
    return {name: {key: it for key, it in vars(each).items() if key not in left_out} for name, each in named.items()}


def run_plainly(model, way, key):
    """The rule itself: the command is ordinary Python, and then each object is copied by itself."""
    model["shop"].run(way, key, Order([key]))
    for name, state in states(model).items():
        vars(model[name]).update(copy.deepcopy(state))


def assert_separate(machine, live, model):
    assert states(live) == states(model)
    check_disjoint({each.name: vars(each.instance) for each in machine.own_hosted})
    if machine.cluster_version > VERSION_16:
        return
    shadows = {each.name: it for each in machine.own_hosted if (it := shadowed(each).shadow) and it.catch_up()}
    check_disjoint(states(live) | {f"shadow of {name}": vars(each.instance) for name, each in shadows.items()})
    assert all(vars(each.instance) == vars(live[name]) for name, each in shadows.items())


@pytest.fixture
def passes(monkeypatch):
    """Has an item for each pass over whole states."""
    found, separate_all = [], sharing.separate_all
    for module in sharing, joint:
        monkeypatch.setattr(module, "separate_all", lambda *given: found.append(1) or separate_all(*given))
    return found


@pytest.mark.parametrize(
    ("size", "version"),
    [(20, VERSION_16), pytest.param(4_000, VERSION_16, marks=pytest.mark.long), (20, NEWEST_VERSION)],
)
@pytest.mark.parametrize("way", WAYS)
def test_each_object_ends_with_its_own_copy(way, size, version):
    machine, model = hosting(live := objects(size), version), objects(size)

    for key in 3, 8, 13, 18:
        assert apply(machine, live["shop"].run, way, key, Order([key])) is None
        model["shop"].run(way, key, Order([key]))

    assert_separate(machine, live, model)


@pytest.mark.parametrize("way", THROUGH_METHODS)
def test_a_value_that_passes_through_a_method_needs_no_pass_over_the_state(way, passes):
    machine = under_old_rules(live := objects(300))

    for key in 30, 80, 130:
        assert apply(machine, live["shop"].run, way, key, Order([key])) is None

    assert not passes


def test_a_command_that_only_reads_a_large_attribute_is_searched_once(passes, caplog):
    machine = under_old_rules(live := objects(4_000))

    assert [apply(machine, live["shop"].count, key) for key in range(5)] == [1] * 5

    assert len(passes) == 1
    assert not caplog.text


@pytest.mark.long
def test_a_restarted_node_knows_which_commands_share_through_an_attribute():
    machine = under_old_rules(live := objects(4_000))
    apply(machine, live["shop"].run, "read", 1, Order())
    stored, machine = snapshot(machine), under_old_rules(live := objects(0))
    machine.restore(BytesIO(stored))

    apply(machine, live["shop"].run, "read", 2, Order())

    check_disjoint(states(live))


def test_a_reference_from_outside_the_state_changes_nothing():
    machine, model = under_old_rules(live := objects(300)), objects(300)
    held = live["shop"].orders[50]

    apply(machine, live["shop"].run, "keyword", 50, Order())

    run_plainly(model, "keyword", 50)
    assert_separate(machine, live, model)
    assert held is live["shop"].orders[50]


def test_a_timer_shares_no_value():
    machine = under_old_rules(live := objects(20))

    machine.advance(5)

    assert live["archive"].last == live["shop"].orders[5]
    check_disjoint(states(live))


def test_a_failed_command_that_replaced_a_value_by_an_equal_one_shares_nothing():
    machine = under_old_rules(live := objects(20))

    assert isinstance(apply(machine, live["shop"].run, "keyword", 0, Order(), fails=True), CommandError)

    assert_separate(machine, live, objects(20))


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(n, marks=pytest.mark.long) for n in range(3, 30))])
def test_generated_commands_agree_with_the_rule_through_restarts(seed, caplog):
    random, size = Random(seed), 20 if seed % 2 else 150
    machine, model = under_old_rules(live := objects(size)), objects(size)
    apply(machine, live["shop"].run, "read", 1, Order())
    run_plainly(model, "read", 1)
    for _ in range(60):
        way, key, fails = random.choice([*WAYS]), random.randrange(1, 20), random.random() < 0.2
        method = "run" if way in THROUGH_ATTRIBUTES else random.choice(["run", "run_unchecked"])
        assert bool(apply(machine, getattr(live["shop"], method), way, key, Order([key]), fails)) == fails
        if not fails or method == "run_unchecked":
            run_plainly(model, way, key)
        name = random.choice(["shop", "archive"])
        apply(machine, live[name].mark, key)
        model[name].mark(key)
        assert_separate(machine, live, model)
        if random.random() < 0.1:
            stored, machine = snapshot(machine), under_old_rules(live := objects(0))
            machine.restore(BytesIO(stored))
    assert "ERROR" not in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("version", [14, 15])
def test_an_earlier_version_takes_snapshots_and_the_upgrade_separates_its_values(version):
    machine, model = hosting(live := objects(4_000), version), objects(4_000)
    assert apply(machine, live["shop"].run, "keyword", 1, Order()) is None
    assert live["shop"].orders[1] is live["archive"].orders[1]
    restarted = hosting(restored := objects(0), version)
    restarted.restore(BytesIO(snapshot(machine)))
    run_plainly(model, "keyword", 1)
    model["shop"].mark(1)

    for each, named in (machine, live), (restarted, restored):
        each.set_cluster_version(16)
        apply(each, named["shop"].mark, 1)

        assert_separate(each, named, model)
