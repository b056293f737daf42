"""Arguments, results, state and exceptions are in a cluster what they are in a unit test."""

from __future__ import annotations

import asyncio
import errno
import sys
import types
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from io import BytesIO
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import replog
import replog.testing
from replog.cluster_version import VERSION_3, VERSION_4
from replog.errors import CommandFailed
from replog.objects import Dict, Set
from replog.objects.binding import method_of
from replog.objects.exceptions import exception_of, with_details
from replog.testing.shell import VirtualCluster, run
from tests.support.founding import found_without_the_rest
from tests.unit.objects.samples import NoMoney, alone, apply, snapshot
from tests.unit.objects.value_samples import Box, Colour, Order, annotated, exact, holder

TOKYO = datetime(2026, 3, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))


def at_version(version, objects):
    machine = alone(objects)
    machine.set_cluster_version(version)
    return machine


def call(machine, method, *args):
    known = method_of(method)
    (result,) = machine.apply_batch(1, 1, 0, [known.encode_exact(*args)])
    assert isinstance(result, bytes), result
    return known.decode_result(result)


@pytest.mark.long
@settings(max_examples=60)
@given(data=st.data())
def test_every_type_is_unchanged_as_an_argument_a_result_and_restored_state(data):
    hint, values = data.draw(annotated)
    value = data.draw(values)
    try:
        cls = holder(hint)
        machine = at_version(VERSION_4, original := cls())
    except replog.errors.WrongClass as error:
        assert "Cell is the key of a dict" in str(error)  # noqa: PT017 - the only annotation that is refused
        return
    echo = method_of(original.echo)

    assert exact(call(machine, original.put, value)) == exact(value)
    assert exact(echo.decode_result(machine.query(echo.encode_exact(value)))) == exact(value)
    at_version(VERSION_4, restored := cls()).restore(BytesIO(snapshot(machine)))
    assert exact(restored.values) == exact([value])


@dataclass
class Rejected(Exception):
    colour: Colour
    box: Box[int]


class Shop(replog.Replicated):
    def __init__(self) -> None:
        self.orders: dict[Path, Order] = {}
        self.by_day: dict[str, list[datetime]] = defaultdict(list)

    @replog.command
    def place(self, path: Path, order: Order, *, at: datetime = TOKYO) -> list[datetime]:
        self.orders[path] = order
        self.by_day[str(at.date())].append(at)
        return self.by_day[str(at.date())]

    @replog.query
    def order(self, path: Path) -> Order:
        return self.orders[path]

    @replog.query
    def untyped(self) -> Any:
        return Order(Number=1)

    @replog.command
    def reject(self) -> None:
        self.orders.clear()
        raise Rejected(Colour.RED, Box(1))


@pytest.mark.long
def test_nodes_and_clients_get_values_and_exceptions_unchanged_across_a_restart():
    shop, order = Shop(), Order(Number=1, note="x")

    async def main():
        async with VirtualCluster(Shop) as cluster, cluster.client() as client:
            changes = client.changes(shop, since=0)
            assert exact(await client.call(shop.place, Path("a"), order)) == exact([TOKYO])
            await cluster.nodes["n1"].read_barrier()
            await cluster.nodes["n1"].take_snapshot()
            await cluster.stop("n1")
            await cluster.start("n1")
            for caller in (client, *cluster.nodes.values()):
                with pytest.raises(Rejected) as raised:
                    await caller.call(shop.reject)
                assert raised.value == Rejected(Colour.RED, Box(1))
                assert exact(await caller.read(shop.order, Path("a"))) == exact(order)
                with pytest.raises(KeyError) as missing:
                    await caller.read(shop.order, Path("b"))
                assert missing.value.args == (Path("b"),)
                with pytest.raises(TypeError, match=r"result of Shop\.untyped cannot be encoded: `Order`"):
                    await caller.read(shop.untyped)
                with pytest.raises(TypeError, match=r"Shop\.place: Expected `Path`, got `str` - in `path`"):
                    await caller.call(shop.place, "a", order)
                assert await caller.wait_for(1, shop.order, Path("a"))
            assert exact(dict((await anext(changes)).arguments)) == exact(
                {"path": Path("a"), "order": order, "at": TOKYO}
            )

    run(main(), seed=1)


def test_a_test_cluster_compares_states_with_the_new_types():
    with replog.testing.cluster(Shop) as cluster:
        assert cluster.call(Shop().place, Path("a"), Order(Number=1)) == [TOKYO]


class WithoutThirdNode(VirtualCluster):
    async def __aenter__(self):
        await found_without_the_rest(self, "n1", "n2")
        return self


@pytest.mark.long
@pytest.mark.usefixtures("old_versions")
def test_a_plain_call_from_before_cluster_version_4_keeps_its_rules_in_a_replay():
    values = Dict[str, Any]()

    async def main():
        cluster = VirtualCluster(Dict[str, Any], count=1, node_options={"cluster_version_max": 3})
        async with cluster:
            await asyncio.sleep(5)
            await cluster.nodes["n1"].propose(method_of(values.set).encode("pair", (1, 2)))
        del cluster._node_options["cluster_version_max"]
        async with cluster:
            assert await cluster.nodes["n1"].read(values.get, "pair") == [1, 2]

    run(main(), seed=1)


@pytest.mark.long
def test_calls_are_exact_although_a_member_has_never_been_up():
    values = Dict[str, Any]()

    async def main():
        async with WithoutThirdNode(Dict[str, Any]) as cluster, cluster.client() as client:
            for caller in (client, cluster.nodes["n1"]):
                await caller.call(values.set, "pair", (1, TOKYO))
                assert exact(await caller.call(values.pop, "pair")) == exact((1, TOKYO))

    run(main(), seed=1)


def test_a_plain_call_gets_the_result_and_message_of_earlier_releases():
    machine = at_version(VERSION_4, [values := Dict[str, Any](), members := Set[int]()])
    call(machine, values.set, "pair", (1, 2))

    (result,) = machine.apply_batch(1, 1, 0, [method_of(values.pop).encode("pair")])

    assert result == msgspec.msgpack.encode([1, 2])
    assert apply(machine, members.remove, 7).message == "7"


def test_a_set_argument_fills_a_replicated_set_in_one_order():
    machine = at_version(VERSION_4, members := Set[str]())

    call(machine, members.update, set("qwerty"))

    assert members.items() == sorted("qwerty")


class Total(replog.Replicated):
    def __init__(self) -> None:
        self.total: float = 0

    @replog.command
    def get(self) -> float:
        return self.total


def test_nodes_with_and_without_an_untagged_snapshot_agree_once_results_are_exact():
    replayed, restored = at_version(VERSION_3, Total()), at_version(VERSION_3, Total())
    restored.restore(BytesIO(snapshot(replayed)))

    for machine in (replayed, restored):
        machine.set_cluster_version(VERSION_4)

    assert exact(call(replayed, Total().get)) == exact(call(restored, Total().get))


def test_tagged_calls_and_state_follow_a_renamed_field():
    @dataclass
    class OldEvent:
        when: datetime

    @replog.renamed_from(at="when")
    @dataclass
    class Event:
        at: datetime

    class Old(replog.Replicated):
        events: list[OldEvent] | None = None

        @replog.command
        def put(self, events: Sequence[OldEvent]) -> None:
            self.events = events

    class New(replog.Replicated):
        events: list[Event] | None = None

        @replog.command
        def put(self, events: Sequence[Event], until: Any = (1, 2)) -> Any:
            self.events = events
            return until

    old = at_version(VERSION_4, {"it": Old()})
    old.announce(old.announcement(["n1"], {"n1": old.known_commands()}, VERSION_4))
    put = replog.named("it", Old()).put
    call(old, put, (OldEvent(TOKYO),))
    new = at_version(VERSION_4, {"it": (upgraded := New())})

    new.restore(BytesIO(snapshot(old)))
    assert exact(upgraded.events) == exact((Event(TOKYO),))
    (result,) = new.apply_batch(1, 1, 0, [method_of(put).encode_exact((OldEvent(TOKYO),) * 2)])
    assert exact(upgraded.events) == exact((Event(TOKYO),) * 2)
    assert method_of(upgraded.put).decode_result(result) == (1, 2)


# -- exceptions --


def transferred(error):
    failure = CommandFailed(type(error).__name__, with_details(error, globals()))
    assert len(failure.detail) <= 1024
    return exception_of(failure, globals(), is_exact=True)


class Outer:
    class Inner(LookupError):
        def __init__(self, *, code):
            super().__init__("failed", code)
            self.code = code


@pytest.mark.parametrize(
    "error",
    [
        ValueError(),
        ValueError("x" * 900),
        ValueError("text\x1fwith the separator"),
        KeyError((1, TOKYO)),
        NoMoney("ann", 3),
        Outer.Inner(code=Colour.RED),
        FileNotFoundError(errno.ENOENT, "gone", "a.txt"),
        ExceptionGroup("two", [ValueError(1), NoMoney("bob", 1)]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_keeps_its_class_arguments_and_attributes(error):
    arrived = transferred(error)

    assert (type(arrived), repr(arrived.args), str(arrived)) == (type(error), repr(error.args), str(error))
    assert vars(arrived) == vars(error)


class Applicant(pydantic.BaseModel):
    age: int = pydantic.Field(0, ge=0)
    marks: list[int] = []
    name: str = ""

    @pydantic.field_validator("name")
    @classmethod
    def refuse(cls, _name):
        raise ValueError("{taken}")


def validation_error(**fields):
    with pytest.raises(pydantic.ValidationError) as raised:
        Applicant(**fields)
    return raised.value


def test_a_validation_error_of_pydantic_keeps_its_class_and_its_errors():
    error = validation_error(age=-1, marks=[1, "x"], name="ann")

    arrived = transferred(error)

    assert (type(arrived), str(arrived), arrived.json()) == (type(error), str(error), error.json())


@pytest.mark.parametrize("marks", [["x"] * 100, ["x" * 5000], [object()]], ids=["many", "large", "unencodable"])
def test_a_validation_error_that_cannot_travel_whole_keeps_its_first_locations(marks):
    arrived = transferred(validation_error(marks=marks))

    assert arrived.errors()[0]["loc"] == ("marks", 0)
    assert "could not transfer" in arrived.__notes__[0]


def test_a_validation_error_from_an_earlier_cluster_version_keeps_its_class_and_text():
    message = with_details(validation_error(age=-1), globals(), cluster_version=13)

    arrived = exception_of(CommandFailed("ValidationError", message), globals(), is_exact=True)

    assert type(arrived) is pydantic.ValidationError
    assert "greater than or equal to 0" in arrived.errors()[0]["msg"]


def test_the_details_of_a_validation_error_have_the_format_of_cluster_version_14():
    message = (
        "\x1flQKSvHB5ZGFudGljX2NvcmUuX3B5ZGFudGljX2NvcmWvVmFsaWRhdGlvbkVycm9ykpMAqUFwcGxpY2FudMCTAJWyZ3JlYXRlcl90"
        "aGFuX2VxdWFskaNhZ2XZKklucHV0IHNob3VsZCBiZSBncmVhdGVyIHRoYW4gb3IgZXF1YWwgdG8gMP+SomdlAMCAkA=="
    )

    (found,) = exception_of(CommandFailed("ValidationError", message), globals(), is_exact=True).errors()

    assert (found["type"], found["loc"], found["input"]) == ("greater_than_equal", ("age",), -1)


def test_the_parts_of_an_exception_that_cannot_travel_are_named():
    error = ValueError("no")
    error.small, error.large, error.odd = 1, "x" * 2000, object()

    arrived = transferred(error)

    assert (type(arrived), arrived.args, arrived.small) == (ValueError, ("no",), 1)
    assert arrived.__notes__[0].endswith("odd, large")


def test_no_module_is_imported_for_an_exception(tmp_path, monkeypatch):
    (tmp_path / "not_loaded.py").write_text("class Oops(Exception): pass")
    monkeypatch.syspath_prepend(tmp_path)
    lazy = types.ModuleType("lazy")
    lazy.__getattr__ = lambda _: __import__("not_loaded").Oops
    monkeypatch.setitem(sys.modules, "lazy", lazy)

    for module in ("not_loaded", "lazy"):
        arrived = transferred(type("Oops", (Exception,), {"__module__": module})("text"))
        assert (type(arrived), str(arrived)) == (CommandFailed, "Oops: text")
    assert "not_loaded" not in sys.modules
