"""Refactorings that keep stored data decodable, but would change its meaning on some nodes."""

import enum
from collections import defaultdict, deque
from contextlib import nullcontext
from copy import deepcopy
from dataclasses import field, make_dataclass
from decimal import Decimal
from typing import Any
from unittest.mock import patch

import msgspec
import pydantic
import pytest

import replog
from replog.errors import IncompatibleSchema, UpgradePending
from replog.objects.encoding.shapes import default_limits
from replog.objects.machine import ObjectMachine
from tests.integration.objects.test_evolution import virtual
from tests.unit.objects.releases import Fleet

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("old_versions")]

Status = enum.Enum("Status", "NEW PAID")
Inserted = enum.Enum("Status", "NEW HELD PAID")
Swapped = enum.Enum("Status", "PAID NEW")
Shortened = enum.Enum("Status", "PAID")
Appended = enum.Enum("Status", "NEW SETTLED SENT")
KEEPS_THE_LOG = "1"
"""A constant code version. A switch to another takes a snapshot, which replaces the log."""


def box(hint, initial, parameter=str, effect=lambda box, value: None):
    """A class with one attribute and one command."""

    def init(self):
        self.value = deepcopy(initial)

    def put(self, value):
        effect(self, value)

    put.__annotations__ = {"value": parameter, "return": None}
    members = {"__annotations__": {"value": hint}, "__init__": init, "put": replog.command(put)}
    return type("Box", (replog.Replicated,), members)


def append(box, value):
    box.value.append(value)


def listing(item):
    return box(list[item], [], item, append)


def printing(item):
    return box(list[str], [], item, lambda box, value: box.value.append(str(value)))


async def assert_refused(fleet, release, says):
    with pytest.raises(IncompatibleSchema, match=says):
        await fleet.deploy(release)


@pytest.mark.parametrize(
    ("old", "value", "new", "says"),
    [
        (Status, Status.PAID, Inserted, "value of PAID from 2 to 3"),
        (Status, Status.PAID, Swapped, "value of NEW from 1 to 2"),
        (Status, Status.NEW, Shortened, "value of PAID from 2 to 1"),
        (Decimal, Decimal("1.5"), Any, "from decimal to Any"),
        (Status, Status.PAID, Any, "to Any"),
        (tuple[int, int], (1, 2), Any, "to Any"),
    ],
)
@pytest.mark.parametrize("where", ["snapshot", "log"])
@virtual
async def test_a_type_that_would_misread_stored_values_is_refused(old, value, new, says, where):
    make = listing if where == "snapshot" else printing
    async with Fleet(before := make(old), count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, value)
        if where == "snapshot":
            await fleet.nodes["n1"].take_snapshot()

        await assert_refused(fleet, make(new), says)


@pytest.mark.parametrize(
    ("old", "value", "new", "now"),
    [(Status, Status.PAID, Appended, Appended.SETTLED), (dict[str, int | None], {"a": 1}, Any, {"a": 1})],
)
@virtual
async def test_a_type_that_keeps_the_stored_values_is_accepted(old, value, new, now):
    async with Fleet(before := listing(old), count=2) as fleet:
        await fleet.nodes["n1"].call(before().put, value)
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(listing(new))

        assert await fleet.state() == {"Box": {"value": [now]}}


@virtual
async def test_an_enum_that_was_renumbered_before_cluster_version_5_stays_as_it_was_read():
    async with Fleet(before := listing(Status), count=1, cluster_version_max=4) as fleet:
        await fleet.nodes["n1"].call(before().put, Status.NEW)
        await fleet.deploy(listing(Shortened))
        del fleet._node_options["cluster_version_max"]
        for _ in range(2):
            await fleet.deploy(listing(Shortened))

        assert await fleet.state() == {"Box": {"value": [Shortened.PAID]}}


@virtual
async def test_an_enum_from_before_cluster_version_5_is_protected_from_then_on():
    async with Fleet(before := listing(Status), count=1, cluster_version_max=4) as fleet:
        await fleet.nodes["n1"].call(before().put, Status.NEW)
        del fleet._node_options["cluster_version_max"]
        await fleet.deploy(before)

        await assert_refused(fleet, listing(Shortened), "value of PAID from 2 to 1")

        await fleet.deploy(before)
        assert await fleet.state() == {"Box": {"value": [Status.NEW]}}


Limits = make_dataclass("Limits", [("most", int, 5)])
MoreLimits = make_dataclass("Limits", [("most", int, 9), ("least", int, 0)])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ((deque[str], deque(maxlen=2)), (deque[str], deque(maxlen=3))),
        ((list[str], []), (deque[str], deque(maxlen=3))),
        ((dict[str, int], {}), (defaultdict[str, int], defaultdict(int))),
        ((int, 0), (int | None, None)),
        ((Limits, Limits()), (MoreLimits, MoreLimits())),
    ],
)
@virtual
async def test_a_node_that_replays_the_log_refuses_another_initial_value(old, new):
    async with Fleet(before := box(*old), count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, "")

        await assert_refused(fleet, box(*new), r"initial value of Box\.value")


@virtual
async def test_an_initial_value_may_gain_and_rename_fields():
    renamed = replog.renamed_from(top="most")(make_dataclass("Limits", [("top", int, 5), ("least", int, 0)]))
    async with Fleet(before := box(Limits, Limits()), count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, "")
        await fleet.deploy(box(renamed, renamed()))

        assert await fleet.state() == {"Box": {"value": renamed()}}


@virtual
async def test_ints_that_became_floats_have_one_type_on_all_nodes():
    def measuring(hint):
        return box(list[hint], [], str, lambda box, value: box.value.append(len(value)))

    async with Fleet(before := measuring(int), count=2) as fleet:
        await fleet.nodes["n1"].call(before().put, "tea")
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(measuring(float))

        assert [repr(each["Box"]["value"]) for each in await fleet.states()] == ["[3.0]"] * 2


def job_class(kind, *default):
    fields = [("name", str), *(("tries", int, each) for each in default)]
    if kind == "pydantic":
        return pydantic.create_model("Job", name=(str, ...), **({"tries": (int, *default)} if default else {}))
    if kind == "struct":
        return msgspec.defstruct("Job", fields, omit_defaults=True)
    return make_dataclass("Job", fields)


@pytest.mark.parametrize("kind", ["dataclass", "pydantic", "struct"])
@virtual
async def test_the_default_of_an_added_field_cannot_change_while_the_log_needs_it(kind):
    def jobs(*default):
        job = job_class(kind, *default)
        return box(list[job], [], str, lambda box, value: box.value.append(job(name=value)))

    async with Fleet(before := jobs(), count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, "backup")
        await fleet.deploy(jobs(1))

        await assert_refused(fleet, jobs(5), r"default of Box\.value\[\]\.tries changed from 1 to 5")

        await fleet.deploy(jobs(1))
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(jobs(5))
        assert (await fleet.state())["Box"]["value"][0].tries == 1


def rights(hint=None, default=None):
    """A list of users, whose field `rights` was added with this default."""
    user = make_dataclass("User", [("name", str), *([("rights", hint, default)] if hint else [])])
    return box(list[user], [], str, lambda box, value: box.value.append(user(value)))


@pytest.mark.parametrize("added_at", [4, 5])
@pytest.mark.parametrize(
    ("hint", "first", "second"),
    [
        (tuple[str, ...], ("read",), ("read", "write")),
        (tuple[str, ...] | None, None, ()),
        (list[str], field(default_factory=list), field(default_factory=lambda: ["write"])),
    ],
)
@virtual
async def test_a_container_as_the_default_of_an_added_field_cannot_change_either(hint, first, second, added_at):
    async with Fleet(before := rights(), count=1, cluster_version_max=added_at) as fleet:
        await fleet.nodes["n1"].call(before().put, "ann")
        with as_in_earlier_releases() if added_at == 4 else nullcontext():
            await fleet.deploy(rights(hint, first))
        del fleet._node_options["cluster_version_max"]
        await fleet.deploy(rights(hint, first))

        await assert_refused(fleet, rights(hint, second), r"default of Box\.value\[\]\.rights changed")

        await fleet.deploy(rights(hint, first))


def as_in_earlier_releases():
    """They record only the defaults that are single values."""

    def single_values(defaults):
        return default_limits({name: each for name, each in defaults.items() if each is None})

    return patch("replog.objects.encoding.shapes.default_limits", single_values)


@virtual
async def test_a_log_in_which_a_default_became_a_container_before_cluster_version_5_still_opens():
    hint = tuple[str, ...] | None
    async with Fleet(before := rights(), count=1, cluster_version_max=4) as fleet:
        await fleet.nodes["n1"].call(before().put, "ann")
        with as_in_earlier_releases():
            for default in (None, ()):
                await fleet.stop()
                fleet.disks["n1"].remove("data/outcomes")
                await fleet.deploy(rights(hint, default))
        del fleet._node_options["cluster_version_max"]
        for _ in range(2):
            await fleet.deploy(rights(hint, ()))

        assert (await fleet.state())["Box"]["value"][0].rights == ()


@virtual
async def test_a_container_as_the_default_of_an_added_parameter_cannot_change_either():
    def tagging(default):
        class Box(listing(str)):
            @replog.command
            def put(self, value: str, tags: frozenset[str] = default) -> None:
                self.value.append(value)

        return Box

    async with Fleet(before := listing(str), count=1, code_version=KEEPS_THE_LOG) as fleet:
        await fleet.nodes["n1"].call(before().put, "tea")
        await fleet.deploy(tagging(frozenset("ba")))

        await assert_refused(fleet, tagging(frozenset("a")), r"put\(\)\.tags changed from {'a', 'b'} to {'a'}")


def repeating(default):
    class Box(replog.Replicated):
        def __init__(self) -> None:
            self.value: list[str] = []

        @replog.command
        def put(self, value: str, times: int = default) -> None:
            self.value += [value] * times

    return Box


@virtual
async def test_the_default_of_an_added_parameter_cannot_change_while_the_log_needs_it():
    async with Fleet(before := listing(str), count=1, code_version=KEEPS_THE_LOG) as fleet:
        await fleet.nodes["n1"].call(before().put, "tea")
        await fleet.deploy(repeating(1))

        await assert_refused(fleet, repeating(2), r"default of Box\.put\(\)\.times changed from 1 to 2")


@virtual
async def test_the_default_of_an_added_parameter_can_change_after_a_rollouts_snapshot():
    async with Fleet(before := listing(str), count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, "tea")
        await fleet.deploy(repeating(1))
        await fleet.deploy(repeating(2))

        assert await fleet.state() == {"Box": {"value": ["tea"]}}


@virtual
async def test_members_with_different_defaults_refuse_the_calls_that_depend_on_them():
    async with Fleet(before := listing(str), count=2) as fleet:
        await fleet.deploy(repeating(1))
        await fleet.deploy(repeating(2), "n1")

        with pytest.raises(UpgradePending):
            await fleet.nodes["n2"].call(before().put, "tea")
        await fleet.nodes["n1"].call(repeating(2)().put, "milk")
        await fleet.deploy(repeating(2))

        assert await fleet.state() == {"Box": {"value": ["milk", "milk"]}}


@virtual
async def test_a_renamed_field_of_a_model_stays_unset():
    def painting(model):
        return box(list[model], [], str, lambda box, value: box.value.append(model()))

    old = pydantic.create_model("Paint", colour=(str, ""))
    new = replog.renamed_from(color="colour")(pydantic.create_model("Paint", color=(str, "")))
    async with Fleet(before := painting(old), count=2) as fleet:
        await fleet.nodes["n1"].call(before().put, "")
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(painting(new))

        assert [each["Box"]["value"][0].model_fields_set for each in await fleet.states()] == [set()] * 2


@virtual
async def test_a_stored_dict_gets_the_factory_of_the_defaultdict_that_replaces_it():
    before = box(dict[str, list[str]], {}, str, lambda box, value: box.value.setdefault(value, []).append(value))
    after = box(defaultdict[str, list[str]], defaultdict(list), str, lambda box, value: box.value[value].append(value))
    async with Fleet(before, count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, "a")
        await fleet.nodes["n1"].take_snapshot()
        await fleet.deploy(after)
        await fleet.nodes["n1"].call(after().put, "b")

        assert await fleet.state() == {"Box": {"value": {"a": ["a"], "b": ["b"]}}}


@virtual
async def test_the_check_reports_a_changed_default_in_the_state():
    async with Fleet(before := box(list[job_class("dataclass", 1)], []), count=1) as fleet:
        await fleet.nodes["n1"].call(before().put, "")
        code = ObjectMachine(box(list[job_class("dataclass", 5)], [])()).code

        (finding,) = code.findings(fleet.nodes["n1"].state_machine.versions)

    assert str(finding).startswith("error: the default of Box.value[].tries changed from 1 to 5")
