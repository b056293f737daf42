"""What a switch of the schema does to a state, also in a rollback."""

import enum
import shlex
from dataclasses import field, make_dataclass
from io import BytesIO

import attrs
import msgspec
import pydantic
import pytest

import replog
from replog.cluster_version import NEWEST_VERSION
from replog.errors import IncompatibleSchema
from replog.objects import Counter
from replog.objects.evolution.lineage import Generation
from replog.objects.machine import ObjectMachine
from tests.support.object_states import overwrite
from tests.unit.objects.samples import apply, snapshot


def shop(*declarations, migrate=None, version=2, **hints):
    """Return an object whose attributes are dicts of these types."""

    @replog.command
    def fail(self) -> None:
        for each in vars(self).values():
            each.clear()
        raise ValueError

    body = {"__annotations__": hints, "__init__": lambda self: vars(self).update({name: {} for name in hints})}
    body |= {"migrate": replog.migration(version)(migrate)} if migrate else {}
    cls = type("Shop", (replog.Replicated,), body | {"fail": fail})
    for each in declarations:
        each(cls)
    return cls()


def started(objects, after=None, discard=()):
    machine = ObjectMachine(objects)
    machine._replog_discard(discard)
    machine.set_cluster_version(NEWEST_VERSION)
    if after is not None:
        machine.restore(BytesIO(snapshot(after)))
    return machine


def switched(machine):
    known = {"n1": machine.known_commands()}
    if machine._replog_is_switch_due():
        machine.announce(machine._replog_schema_switch("n1", ["n1"], 0))
    if news := machine.announcement(["n1"], known, follows_code=True):
        machine.announce(news)
    return machine


def deployed(*arguments):
    return switched(started(*arguments))


def holding(instance, **values):
    machine = deployed(instance)
    overwrite(machine.own_hosted[0], **values)
    return machine


def _fill(order):
    order.tax = order.tax or order.net


ORDERS = {
    "dataclass": lambda tax: make_dataclass("Order", [("net", int), *[("tax", int, 0)] * tax]),
    "frozen": lambda tax: make_dataclass("Order", [("net", int), *[("tax", int, 0)] * tax], frozen=True),
    "factory": lambda tax: make_dataclass(
        "O", [("net", int), *[("tax", list | int, field(default_factory=list))] * tax]
    ),
    "hook": lambda tax: make_dataclass(
        "Order", [("net", int), *[("tax", int, 0)] * tax], namespace={"__post_init__": _fill} if tax else {}
    ),
    "attrs": lambda tax: attrs.make_class(
        "O", {it: attrs.field(default=0, type=int) for it in ["net", *["tax"] * tax]}
    ),
    "msgspec": lambda tax: msgspec.defstruct("Order", [("net", int), *[("tax", int, 0)] * tax]),
    "pydantic": lambda tax: pydantic.create_model("Order", **dict.fromkeys(["net", *["tax"] * tax], (int, 0))),
}


@pytest.mark.parametrize("kind", ORDERS)
def test_a_field_that_is_added_in_place_has_the_value_that_a_conversion_gives_it(kind, monkeypatch):
    old, new, found = ORDERS[kind](0), ORDERS[kind](1), []
    before = holding(shop(orders=dict[int, list[old | None]]), orders={1: [old(net=1), None]})
    for is_in_place in (kind not in ("frozen", "hook"), False):
        machine = started(instance := shop(orders=dict[int, list[new | None]]), before)
        hosted = machine.hosted["Shop"]
        overwrite(hosted, orders=(orders := instance.orders | {2: [new(net=2, tax=7)]}))  # a provisional value

        found.append(snapshot(switched(machine)))
        assert (hosted.instance.orders is orders) == is_in_place
        apply(machine, instance.fail)
        found.append(snapshot(machine))

        assert instance.orders[2] == [new(net=2)]
        monkeypatch.setattr(Generation, "resets", lambda *_: {})
    assert len(set(found)) == 1


NUMBERS = dict[int, int]


@pytest.mark.parametrize("discard", [[], ["Shop.ledger"]])
def test_renames_are_undone_after_their_declarations_were_deleted(discard):
    machine = holding(shop(orders=NUMBERS), orders={1: 2})
    machine = deployed(shop(replog.renamed_from(book="orders"), book=NUMBERS), machine)
    machine = deployed(shop(replog.renamed_from(ledger="book"), ledger=NUMBERS), machine)
    machine = deployed(shop(ledger=NUMBERS), machine)

    deployed(old := shop(orders=NUMBERS), machine, discard)

    assert vars(old) == {"orders": {1: 2}}


def copy_orders(self):
    self.totals = dict(self.orders)


def move_orders(self):
    self.totals, self.orders = self.orders, {}


@pytest.mark.parametrize("declarations", [[], [replog.removed(migrations=2)]])
@pytest.mark.parametrize("migrate", [move_orders, copy_orders])
def test_no_error_advises_discarding_the_only_copy_of_earlier_data(migrate, declarations):
    machine = holding(shop(orders=NUMBERS), orders={1: 2})
    machine = deployed(shop(orders=NUMBERS, totals=NUMBERS, migrate=migrate), machine)
    if migrate is copy_orders:
        machine = deployed(shop(replog.removed("orders", migrations=2), totals=NUMBERS), machine)

    with pytest.raises(IncompatibleSchema, match=r"migration\(3, previous=") as refusal:
        started(shop(*declarations, orders=NUMBERS), machine)

    assert "discard" not in str(refusal.value)


def test_a_migration_is_not_skipped_silently_after_its_data_was_discarded():
    machine = holding(shop(orders=NUMBERS), orders={1: 2})
    machine = deployed(shop(orders=NUMBERS, totals=NUMBERS, migrate=copy_orders), machine)
    machine = deployed(shop(replog.removed(migrations=2), orders=NUMBERS), machine, ["Shop.totals"])

    with pytest.raises(IncompatibleSchema, match=r"Shop\.totals was filled.*migration\(3\)"):
        deployed(shop(orders=NUMBERS, totals=NUMBERS, migrate=copy_orders), machine)

    deployed(new := shop(orders=NUMBERS, totals=NUMBERS, migrate=lambda it: copy_orders(it), version=3), machine)
    assert new.totals == {1: 2}


def test_a_discarded_member_overwrites_no_entry_and_joins_no_set():
    new, old = enum.Enum("Kind", ["A", "B", "C"]), enum.Enum("Kind", ["A", "B"])
    machine = holding(shop(by=dict[new, set[new]]), by={new.A: {new.B, new.C}, new.C: set()})

    deployed(instance := shop(by=dict[old, set[old]]), machine, ["Shop.by[]=A", "Shop.by[][] = A"])

    assert instance.by == {old.A: {old.B}}


def test_a_migration_may_read_another_object_but_not_change_it():
    apply(machine := deployed([shop(totals=NUMBERS), counter := Counter()]), counter.inc)

    with pytest.raises(IncompatibleSchema, match=r"changes Counter\.value, but a migration may only read"):
        deployed([shop(totals=NUMBERS, migrate=lambda _: counter.inc()), counter := Counter()], machine)
    assert counter.value == 1

    reading = shop(totals=NUMBERS, migrate=lambda self: self.totals.update({0: counter.get()}))
    deployed([reading, counter := Counter()], machine)
    assert reading.totals == {0: 1}


def test_a_migration_sees_no_provisional_value_of_another_object_and_may_have_moved_its_data():
    old, new = ORDERS["dataclass"](0), ORDERS["dataclass"](1)

    def add_up(self):
        self.totals = {0: sum(each.net + each.tax for each in sales.orders.values())}

    before = deployed({"sales": shop(orders=dict[int, old]), "books": shop()})
    sales, books = shop(orders=dict[int, new]), shop(totals=NUMBERS, migrate=add_up)
    machine = started({"sales": sales, "books": books}, before)
    overwrite(machine.hosted["sales"], orders={1: new(100, 20)})

    switched(machine)

    assert books.totals == {0: 100}
    with pytest.raises(IncompatibleSchema, match="books was migrated"):
        started({"sales": shop(orders=dict[int, new]), "books": shop()}, machine)


def test_the_hook_of_a_record_completes_the_records_inside_it_and_changes_nothing_else():
    def fill(basket):
        for each in basket.orders:
            each.tax, each.net = 5, 0

    old, new = ORDERS["dataclass"](0), ORDERS["dataclass"](1)
    plain = make_dataclass("Basket", [("orders", list[old])])
    filling = make_dataclass("Basket", [("orders", list[new])], namespace={"__post_init__": fill})
    machine = holding(shop(baskets=dict[int, plain]), baskets={1: plain([old(100)])})

    deployed(instance := shop(baskets=dict[int, filling]), machine)

    assert instance.baskets[1].orders == [new(100, 5)]


def test_the_first_error_of_a_rollback_has_the_whole_setting():
    new, old = enum.Enum("Kind", ["A", "B"]), enum.Enum("Kind", ["A"])
    machine = holding(shop(kinds=dict[int, new], totals=NUMBERS), kinds={1: new.B})
    with pytest.raises(IncompatibleSchema, match="REPLOG_DISCARD=") as refusal:
        started(shop(kinds=dict[int, old]), machine)
    (setting,) = shlex.split(str(refusal.value).partition("REPLOG_DISCARD=")[2])

    deployed(instance := shop(kinds=dict[int, old]), machine, setting.split(","))

    assert vars(instance) == {"kinds": {1: old.A}}
