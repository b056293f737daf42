"""The digest of an object differs if its state does, and not for what varies between nodes."""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from io import BytesIO
from typing import Any, NamedTuple

import msgspec
import pytest

import replog
from replog.cluster_version import NEWEST_VERSION
from replog.objects.calls import encode
from replog.objects.encoding import tags
from replog.objects.evolution.versions import Announcement
from replog.objects.machine import ObjectMachine
from replog.statemachine.digests import finish
from tests.support.object_states import overwrite
from tests.unit.objects.samples import apply


@dataclass
class Item:
    weight: float = 0.0
    tags: set[int] = field(default_factory=set)
    steps: list[int] = field(default_factory=list)


@dataclass
class Tree:
    leaves: set[int]
    children: list["Tree"]


class Route(NamedTuple):
    stops: list[int]
    seen: set[int]


class Trip(msgspec.Struct, array_like=True, tag=True):
    stops: list[int]
    seen: set[int]


def hosting(hint, recorded=None):
    """`recorded`: the annotation in the cluster's schema, if that is another one."""

    class Holder(replog.Replicated):
        def __init__(self) -> None:
            self.value, self.other = None, 0

        @replog.command
        def clear(self) -> None:
            self.value.clear()

    Holder.__annotations__ = {"value": hint | None if hint is not Any else Any}
    machine = ObjectMachine(Holder())
    machine.set_cluster_version(NEWEST_VERSION)
    schemas = {"n1": (machine if recorded is None else hosting(recorded)).code.schema}
    machine.announce(encode(Announcement(["n1"], {"n1": machine.commands}, schemas, cluster_version=NEWEST_VERSION)))
    return machine


def parts_with(machine, **attributes):
    overwrite(machine.hosted["Holder"], **attributes)
    return finish(machine._replog_digest(0)).parts


def digest(hint, value, recorded=None):
    parts = parts_with(hosting(hint, recorded), value=value)
    return next(each for name, each in parts.items() if name.startswith("Holder.value"))


def whole_parts(hint, value, recorded=None):
    machine = hosting(hint, recorded)
    overwrite(machine.hosted["Holder"], value=value)
    return finish(machine._replog_whole_digest()).parts


def whole_digest(hint, value, recorded=None):
    return whole_parts(hint, value, recorded)["Holder.value"]


ONE, OTHER = [0, 8, 16], [16, 8, 0]  # they collide in a small set, so its order follows theirs
MANY = list(range(20_000))
PAIRS = [(0, 1), (1, 0)]  # so do these


@pytest.mark.parametrize(
    ("hint", "one", "other"),
    [
        (set[int], set(ONE), set(OTHER)),
        (dict[int, str], dict.fromkeys(ONE, ""), dict.fromkeys(OTHER, "")),
        (dict[int, int], dict.fromkeys(MANY, 1), dict.fromkeys(reversed(MANY), 1)),
        (dict[frozenset[int], int], {frozenset(ONE): 1}, {frozenset(OTHER): 1}),
        (set[frozenset[int]], {frozenset(ONE)}, {frozenset(OTHER)}),
        (list[Item], [Item(1, set(ONE))] * 1, [Item(1.0, set(OTHER))]),
        (tuple[int, set[int]], (1, set(ONE)), (1, set(OTHER))),
        (Tree, Tree(set(), [Tree(set(ONE), [])]), Tree(set(), [Tree(set(OTHER), [])])),
        (Any, {"key": [set(ONE)]}, {"key": [set(OTHER)]}),
        (defaultdict[str, set[int]], defaultdict(set, a=set(ONE)), defaultdict(set, a=set(OTHER))),
        (deque[set[int]], deque([set(ONE)]), deque([set(OTHER)])),
        (tuple[list[int], set[int]], (ONE, set(ONE)), (ONE, set(OTHER))),
        (Route, Route(ONE, set(ONE)), Route(ONE, set(OTHER))),
        (Trip, Trip(ONE, set(ONE)), Trip(ONE, set(OTHER))),
        (set[tuple[int, int]], {(1, 2)}, frozenset({(1, 2)})),
        (Route | frozenset[tuple[int, int]], frozenset(PAIRS), frozenset(PAIRS[::-1])),
        (tuple[tuple[int, int], Any], frozenset(PAIRS), frozenset(PAIRS[::-1])),
        (defaultdict[str, dict[str, int]], defaultdict(dict), defaultdict(dict, read={})),
        (dict[str, dict[str, int]], {"a": defaultdict(int)}, {"a": defaultdict(int, read=0)}),
        (list[int], set(ONE), set(OTHER)),
        (list[float], [1, 2.5, *MANY], [1.0, 2.5, *map(float, MANY)]),
    ],
)
def test_equal_states_have_equal_digests(hint, one, other):
    assert list(set(ONE)) != list(set(OTHER))
    assert digest(hint, one) == digest(hint, other)
    assert whole_digest(hint, one) == whole_digest(hint, other)


@pytest.mark.parametrize(
    ("hint", "one", "other"),
    [
        (list[int], ONE, OTHER),
        (list[int], MANY, [*MANY[:-2], MANY[-1], MANY[-2]]),
        (deque[int], deque(ONE), deque(OTHER)),
        (dict[str, int], {"a": 1, "b": 2}, {"a": 2, "b": 1}),
        (dict[str, list[int]], {"a": MANY}, {"a": MANY[::-1]}),
        (dict[tuple[int, int], int], {(1, 2): 0}, {(2, 1): 0}),
        (list[Item], [Item(steps=ONE)], [Item(steps=OTHER)]),
        (list[Item], [Item(0.1)], [Item(0.2)]),
        (set[int], {1, 4}, {2, 3}),
        (Any, {"key": [1]}, {"key": [2]}),
        (float, 1e300, float("inf")),
        (tuple[list[int], set[int]], (ONE, set()), (OTHER, set())),
        (tuple[list[int], set[int]], (MANY, set()), (MANY[::-1], set())),
        (tuple[Any, list[int]], (None, ONE), (None, OTHER)),
        (Route, Route(ONE, set()), Route(OTHER, set())),
        (Trip, Trip(ONE, set()), Trip(OTHER, set())),
        (set[tuple[int, int]], frozenset({(1, 2)}), frozenset({(2, 1)})),
        (defaultdict[str, dict[str, int]], defaultdict(dict, a={"x": 0}), defaultdict(dict, a={"y": 0})),
        (dict[str, dict[str, int]], {"a": defaultdict(int)}, {"b": defaultdict(int)}),
        (defaultdict[str, dict[str, int | None]], defaultdict(dict, a={"x": 0}), defaultdict(dict, a={"x": None})),
        (list[int], [1], [1.5]),
        (list[int], [1.5], [2.5]),
    ],
)
def test_different_states_have_different_digests(hint, one, other):
    assert digest(hint, one) != digest(hint, other)
    assert whole_digest(hint, one) != whole_digest(hint, other)


def test_a_large_state_is_captured_at_once_and_digested_in_steps():
    machine = hosting(dict[int, int])
    overwrite(machine.hosted["Holder"], value=dict.fromkeys(MANY, 1))
    expected = finish(machine._replog_digest(0)).parts
    steps = machine._replog_digest(0)
    next(steps)
    assert apply(machine, machine.own_objects[0].clear) is None
    for _ in range(10):
        next(steps)
    assert finish(steps).parts == expected


@pytest.mark.parametrize("invalid", [{"value": object()}, {"value": 2**64}, {"undeclared": 1}])
def test_a_value_that_cannot_be_encoded_hides_no_other_attribute(invalid):
    one, other = (parts_with(hosting(int), other=each, **invalid) for each in (1, 2))

    assert one["Holder.other"] == parts_with(hosting(int), other=1)["Holder.other"] != other["Holder.other"]
    assert invalid.keys().isdisjoint(name.removeprefix("Holder.") for name in one)


@pytest.mark.parametrize(
    ("narrow", "wide", "value"),
    [
        (int, float, 1.5),
        (dict[str, list[int]], dict[str, list[int | None]], {"a": [1, None]}),
        (set[tuple[int, int]], set[tuple[int, float]], {(1, 2), (3, 0.5)}),
        (defaultdict[str, int], defaultdict[str, float], defaultdict(int, a=0.5, read=0)),
        (dict[datetime, int], dict[datetime, float], {datetime(2026, 1, 1, tzinfo=UTC): 0.5}),
        (tuple[int, list[int] | set[int]], tuple[float, list[int] | set[int]], (0.5, [1])),
    ],
)
def test_widening_an_annotation_to_fit_a_value_is_no_difference(narrow, wide, value):
    before, after = parts_with(hosting(narrow), value=value), parts_with(hosting(wide, narrow), value=value)

    assert before == after
    assert whole_parts(narrow, value) == whole_parts(wide, value, narrow)


def test_values_that_change_places_change_the_digest():
    """A plain sum of CRCs is the same for these."""
    one, other = {"acct7596": 28552, "acct6186": 50167}, {"acct7596": 50167, "acct6186": 28552}

    assert digest(dict[str, int], one) != digest(dict[str, int], other)
    assert whole_digest(dict[str, int], one) != whole_digest(dict[str, int], other)


@pytest.mark.parametrize(
    ("hint", "make"),
    [
        (dict[int, Item], lambda keys: {key: Item(key, {key}) for key in keys}),
        (dict[tuple[int, int], float], lambda keys: {(key, 1): float(key) for key in keys}),
        (dict[int, int], lambda keys: defaultdict(int, {key: key % 2 for key in keys})),
        (dict[str, list[int]], lambda keys: {"up": list(keys), "down": list(keys)[::-1], "none": []}),
        (Route, lambda keys: Route(list(keys), set(keys))),
        (Any, lambda keys: (set(keys), deque(keys))),
    ],
)
def test_a_large_value_is_decoded_in_slices_with_the_same_result(hint, make, monkeypatch):
    machine, sizes, parse = hosting(hint), [], tags.parse
    overwrite(machine.hosted["Holder"], value=make(range(8_000)))
    monkeypatch.setattr(tags, "parse", lambda data: sizes.append(len(data)) or parse(data))

    in_slices = finish(machine._replog_digest(0)).parts

    assert max(sizes) < 16 * 1024
    monkeypatch.setattr("replog.objects.digest._STEP_BYTES_MIN", 2**30)
    monkeypatch.setattr("replog.objects.encoding.slicing._ITEMS_MIN", 2**30)
    assert [*finish(machine._replog_digest(0)).parts.values()] == [*in_slices.values()]
    assert any(name.startswith("Holder.value") for name in in_slices)


@pytest.mark.parametrize("recorded", [None, list[int]])
def test_the_digest_of_a_snapshot_does_not_encode_the_state_again(recorded, monkeypatch):
    machine = hosting(list[float], recorded)
    overwrite(machine.hosted["Holder"], value=[1, 2])
    expected, writer = finish(machine._replog_digest(0)), machine.snapshot()
    state, encodings = machine.hosted["Holder"].state, []
    encode_in_steps = state.encode_in_steps
    monkeypatch.setattr(state, "encode_in_steps", lambda values: encodings.append(values) or encode_in_steps(values))

    assert finish(machine._replog_snapshot_digest(0, writer)) == expected
    writer.write(BytesIO())

    assert len(encodings) == 1
