"""Old and new versions of an application in one cluster never have different states."""

from __future__ import annotations

from dataclasses import dataclass
from io import BytesIO
from typing import Any, NamedTuple

import msgspec
import pytest
from hypothesis import event, given, settings
from hypothesis import strategies as st

import replog
from replog.errors import ApplicationOutdated
from replog.objects.binding import method_of
from replog.objects.calls import encode
from replog.objects.evolution.versions import Announcement
from replog.objects.machine import ObjectMachine
from replog.statemachine import CommandError
from tests.unit.objects.samples import snapshot


class Shop(replog.Replicated):
    """Version 1."""

    def __init__(self) -> None:
        self.sold: dict[str, int] = {}

    @replog.command
    def sell(self, what: str, count: int) -> int:
        self.sold[what] = self.sold.get(what, 0) + count
        return self.sold[what]


class NewShop(replog.Replicated):
    """Version 2: a new command, and another parameter of the old one."""

    def __init__(self) -> None:
        self.sold: dict[str, int] = {}
        self.notes: list[str] = []

    @replog.command
    def sell(self, what: str, count: int, note: str = "") -> int:
        self.sold[what] = self.sold.get(what, 0) + count
        if note:
            self.notes.append(note)
        return self.sold[what]

    @replog.command(since=2)
    def give_back(self, what: str) -> None:
        self.sold[what] -= 1


def apply(machine: ObjectMachine, payload: bytes | Announcement) -> Any:
    if isinstance(payload, Announcement):
        return machine.announce(encode(payload))
    (result,) = machine.apply_batch(1, 1, 0, [payload])
    return result


class NewestShop(NewShop):
    """Version 3: one more parameter, and one with another default."""

    @replog.command
    def sell(self, what: str, count: int = 1, note: str = "", *, by: str = "") -> int:
        return super().sell(what, count, note + by)


class Members:
    """The nodes of a cluster, which apply one log. Each runs a version of the application."""

    def __init__(self, *versions: type[replog.Replicated]) -> None:
        self.log: list[bytes | Announcement] = []
        self.machines: dict[str, ObjectMachine] = {}
        self.stopped: dict[str, str] = {}
        """Why a node has ended."""
        self.names = [f"n{number}" for number in range(1, len(versions) + 1)]
        for name, version in zip(self.names, versions, strict=True):
            self.start(name, version)

    def start(self, name: str, version: type[replog.Replicated], *, from_snapshot: bool = False) -> None:
        """As a node does: take the state from a snapshot or from the log, and announce itself."""
        old = self.machines.get(name)
        machine = ObjectMachine(replog.named("Shop", version()))
        self.stopped.pop(name, None)
        try:
            if from_snapshot and old is not None:
                machine.restore(BytesIO(snapshot(old)))
            else:
                for each in self.log:
                    apply(machine, each)
        except ApplicationOutdated as error:
            self.stopped[name] = str(error)
        self.machines[name] = machine
        self.announce()

    def announce(self) -> None:
        """As a leader does that has heard of all nodes."""
        known = {name: machine.commands for name, machine in self.machines.items()}
        self.append(Announcement(self.names.copy(), known))

    def append(self, payload: bytes | Announcement) -> Any:
        """Apply it everywhere. Returns the result, which all must agree on."""
        self.log.append(payload)
        results = []
        for name, machine in self.machines.items():
            if name in self.stopped:
                continue
            try:
                result = apply(machine, payload)
            except ApplicationOutdated as error:
                self.stopped[name] = str(error)
            else:
                results.append(result.kind if isinstance(result, CommandError) else result)
        assert len(set(results)) <= 1, results
        return results[0] if results else None

    def states(self) -> list[dict[str, Any]]:
        return [vars(self.machines[name].hosted["Shop"].instance) for name in self.names if name not in self.stopped]


SELL = method_of(replog.named("Shop", Shop()).sell).encode("tea", 1)
SELL_NEW = method_of(replog.named("Shop", NewShop()).sell).encode("tea", 1, "cheap")
GIVE_BACK = method_of(replog.named("Shop", NewShop()).give_back).encode("tea")


def test_the_first_node_of_a_cluster_is_enough_to_use_the_commands_of_version_1() -> None:
    members = Members(NewShop)
    members.names.append("n2")  # it has never run

    assert members.append(SELL_NEW) == encode(1)
    assert members.append(GIVE_BACK) == encode(None)


class Place(NamedTuple):
    """It can stand in a set, and be the key of a dict."""

    x: int
    y: int


@dataclass(frozen=True)
class Visit:
    name: str
    after: frozenset[Visit] = frozenset()


class Map(replog.Replicated):
    """Version 1."""

    def __init__(self) -> None:
        self.calls: int = 0

    @replog.command
    def mark(self, places: set[Place], visits: frozenset[Visit], heights: dict[Place, int]) -> int:
        self.calls += len(places) + len(visits) + len(heights)
        return self.calls


class NewMap(Map):
    """Version 2."""

    @replog.command
    def mark(self, places: set[Place], visits: frozenset[Visit], heights: dict[Place, int], colour: str = "red") -> int:
        self.colour = colour
        return super().mark(places, visits, heights)

    colour: str = ""


def test_a_new_version_reads_old_calls_with_sets_of_objects_and_objects_as_keys() -> None:
    members = Members(Map, Map, Map)
    mark = method_of(replog.named("Shop", Map()).mark)
    members.start("n1", NewMap)

    assert members.append(
        mark.encode({Place(1, 2)}, frozenset([Visit("ann", frozenset([Visit("bob")]))]), {Place(3, 4): 5})
    ) == encode(3)
    assert [each["calls"] for each in members.states()] == [3] * 3


def test_a_new_command_is_refused_until_every_member_has_it() -> None:
    members = Members(Shop, Shop, Shop)
    members.append(SELL)

    members.start("n1", NewShop)
    members.start("n2", NewShop)
    refused = members.append(GIVE_BACK), members.append(SELL_NEW)
    members.start("n3", NewShop)

    assert refused == ("UpgradePending", "UpgradePending")
    assert members.append(GIVE_BACK) == encode(None)
    assert members.append(SELL_NEW) == encode(1)
    assert members.append(SELL) == encode(2), "a caller with the old version is still understood"
    assert members.states() == [{"sold": {"tea": 2}, "notes": ["cheap"]}] * 3


@pytest.mark.parametrize("order", [(Shop, Shop, NewShop), (Shop, NewShop, NewShop), (NewShop, NewShop, NewShop)])
def test_rubbish_that_looks_like_a_call_of_another_version_stops_no_node(order: tuple[Any, ...]) -> None:
    members = Members(Shop, Shop, Shop)
    for name, version in zip(members.names, order, strict=True):
        members.start(name, version)
    tags = [msgspec.msgpack.decode(call)[0] for call in (SELL, SELL_NEW, GIVE_BACK)]

    for tag in tags:
        for arguments in ([], ["tea"], [1, 1], ["tea", "one"], ["tea", 1, 1], ["tea", 1, "cheap", 1], [["tea"], {}]):
            assert members.append(encode([tag, *arguments])) in ("UnknownCall", "UpgradePending", "KeyError")

    assert not members.stopped
    assert members.append(SELL) == encode(1)


class NamedShop(Shop):
    """Version 1 of a command with a parameter that needs its name."""

    @replog.command
    def price(self, what: str, *, euros: int) -> list[Any]:
        return [what, euros]


class NewNamedShop(NamedShop):
    """There are more parameters, in front of the old one and behind it."""

    @replog.command
    def price(self, what: str, color: str = "green", *, euros: int, cents: int = 0) -> list[Any]:
        return [what, euros]


def test_parameters_are_not_mixed_up_when_one_is_added_in_front_of_those_with_names() -> None:
    members = Members(NamedShop, NamedShop)
    members.start("n1", NewNamedShop)
    call: Any = replog.named("Shop", NewNamedShop())
    new = method_of(call.price).encode("tea", euros=3)

    assert members.append(new) == "UpgradePending"
    old = members.machines["n1"].in_older_words(new)
    assert old is not None
    assert members.append(old) == encode(["tea", 3])
    assert members.machines["n1"].in_older_words(method_of(call.price).encode("tea", euros=3, cents=5)) is None
    members.start("n2", NewNamedShop)
    assert members.append(old) == encode(["tea", 3])
    assert not members.stopped


def test_a_removed_member_keeps_nobody_from_upgrading() -> None:
    members = Members(NewShop, Shop)
    assert members.append(GIVE_BACK) == "UpgradePending"

    members.names.remove("n2")
    del members.machines["n2"]
    members.announce()

    members.append(SELL_NEW)
    assert members.append(GIVE_BACK) == encode(None)


def test_a_node_that_is_put_back_to_an_older_version_stops_and_says_so() -> None:
    members = Members(NewShop, NewShop)

    members.start("n2", Shop)
    assert not members.stopped
    members.append(GIVE_BACK)

    assert "the cluster uses Shop.give_back, which this version" in members.stopped["n2"]
    members.start("n2", NewShop)
    members.append(SELL_NEW)
    assert members.states() == [{"sold": {"tea": 1}, "notes": ["cheap"]}] * 2
    members.start("n2", Shop, from_snapshot=True)
    assert "Shop.notes is stored" in members.stopped["n2"]


class OtherShop(replog.Replicated):
    """Its author has changed a parameter's type, and forgotten that the log has old calls."""

    def __init__(self) -> None:
        self.sold: dict[str, int] = {}

    @replog.command
    def sell(self, what: int, count: int) -> int:
        return 0


def test_a_version_that_cannot_read_the_calls_in_the_log_stops_and_says_what_to_do() -> None:
    members = Members(Shop)
    members.append(SELL)

    members.start("n1", OtherShop)

    assert "a call of Shop.sell with other parameters" in members.stopped["n1"]
    assert "give the changed one a new name" in members.stopped["n1"]


NODES, VERSIONS = st.sampled_from(["n1", "n2", "n3"]), st.sampled_from([Shop, NewShop, NewestShop])
CALLS = [SELL, SELL_NEW, GIVE_BACK, method_of(replog.named("Shop", NewestShop()).sell).encode("tea", by="ann")]
RUBBISH = [encode([*msgspec.msgpack.decode(call)[:-1], *more]) for call in CALLS for more in ((), (1, 2), ("", ""))]


@pytest.mark.long
@given(
    first=st.lists(VERSIONS, min_size=3, max_size=3),
    steps=st.lists(
        st.one_of(st.sampled_from(CALLS), st.sampled_from(RUBBISH), st.tuples(NODES, VERSIONS, st.booleans())),
        min_size=5,
        max_size=25,
    ),
)
@settings(max_examples=60)
def test_whatever_is_upgraded_and_put_back_in_any_order_no_two_states_differ(
    first: list[type[replog.Replicated]], steps: list[Any]
) -> None:
    members = Members(*first)

    for step in steps:
        if isinstance(step, bytes):
            event(f"result {members.append(step)!r:.16}")
        else:
            name, version, from_snapshot = step
            members.start(name, version, from_snapshot=from_snapshot and name not in members.stopped)
        event(f"stopped {len(members.stopped)}")
        states = members.states()
        for key in ("sold", "notes"):
            assert len({repr(state[key]) for state in states if key in state}) <= 1, states


def test_what_no_member_can_read_any_more_is_refused_also_by_those_who_come_with_it_later() -> None:
    members = Members(NewShop)
    members.names += ["n2", "n3"]
    members.start("n2", Shop)
    members.start("n3", Shop)
    members.start("n1", Shop)

    assert members.append(SELL_NEW) == "UpgradePending"
    members.start("n1", NewShop)

    assert not members.stopped
    assert [state["sold"] for state in members.states()] == [{}] * 3


@dataclass
class Order:
    what: str


@dataclass
class NewOrder:
    what: str
    color: str = "green"


def order_shop(order: Any) -> type[replog.Replicated]:
    class Orders(replog.Replicated):
        def __init__(self) -> None:
            self.orders: list[order] = []

        @replog.command
        def add(self, one: order) -> None:
            self.orders.append(one)

    return Orders


def test_a_field_that_was_added_to_a_dataclass_is_not_lost_on_a_node_that_was_put_back() -> None:
    old, new = order_shop(Order), order_shop(NewOrder)
    members = Members(new, new)
    call: Any = replog.named("Shop", new())
    members.append(method_of(call.add).encode(NewOrder("tea", "black")))

    members.start("n2", old, from_snapshot=True)
    assert "Shop.orders[].color is stored" in members.stopped["n2"]
    members.start("n2", old)

    assert "a call of Shop.add with other parameters" in members.stopped["n2"]


def test_a_node_of_the_new_version_can_leave_out_a_new_field_that_has_its_default() -> None:
    members = Members(order_shop(Order), order_shop(Order))
    members.start("n1", order_shop(NewOrder))
    call: Any = replog.named("Shop", order_shop(NewOrder)())
    new = method_of(call.add).encode(NewOrder("tea"))

    assert members.append(new) == "UpgradePending"
    old = members.machines["n1"].in_older_words(new)
    assert old is not None
    assert members.append(old) == encode(None)

    assert [state["orders"] for state in members.states()] == [[NewOrder("tea")], [Order("tea")]]
    assert members.machines["n1"].in_older_words(method_of(call.add).encode(NewOrder("tea", "black"))) is None


def test_before_any_announcement_a_call_is_to_be_tried_again() -> None:
    (result,) = ObjectMachine(replog.named("Shop", Shop())).apply_batch(1, 1, 0, [SELL])

    assert isinstance(result, CommandError)
    assert result.kind == "NotAnnounced"


@pytest.mark.parametrize("payload", [encode(["Nothing.put:000000", 1]), encode(["Shop.steal:000000"])])
def test_calls_that_no_node_knows_are_refused_alike(payload: bytes) -> None:
    members = Members(Shop, NewShop)

    assert members.append(payload) in ("UnknownCall", "UpgradePending")
    assert not members.stopped
